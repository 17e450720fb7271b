"""Commands on the connection itself: PING, AUTH, HELLO, RESET, READONLY, QUIT and others."""

from __future__ import annotations

from contextlib import suppress

from redraft.base.locality import zone_of
from redraft.base.resp import CommandError
from redraft.commands.errors import SYNTAX, wrong_arity
from redraft.commands.table.claims import VERSIONS
from redraft.server.node_commands.client import check_name
from redraft.server.node_commands.info.server_version import hello_version, module_list
from redraft.server.protocol.resp_encoder import OK, Status, Text, Value
from redraft.server.sessions import authentication, subscriptions
from redraft.server.sessions.handler import Handler
from redraft.server.sessions.session import Session
from redraft.topology.users import DEFAULT_USER

_AUTH_NOT_CONFIGURED = (
    "ERR AUTH <password> called without any password configured for the default user. "
    "Are you sure your configuration is correct?"
)
_HELLO_WITHOUT_LOGIN = (
    "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO <proto> AUTH "
    "<user> <pass> option can be used to authenticate the client and select the RESP protocol version at the "
    "same time"
)
_LOGO = (
    "  _ __ ___   __| |_ __ __ _ / _| |_ \n"
    " | '__/ _ \\ / _` | '__/ _` | |_| __|\n"
    " | | |  __/| (_| | | | (_| |  _| |_ \n"
    " |_|  \\___| \\__,_|_|  \\__,_|_|  \\__|\n"
)


def ping(connection: Session, args: list[bytes]) -> Value:
    """PING [message].  In subscriber mode, the reply has the form of a pub/sub message."""
    if len(args) > 2:
        raise CommandError(wrong_arity(b"ping"))
    if connection.subscriber_mode:
        return [b"pong", args[1] if len(args) == 2 else b""]
    return args[1] if len(args) == 2 else Status("PONG")


def echo(_connection: Session, args: list[bytes]) -> Value:
    return args[1]


def time_(connection: Session, _args: list[bytes]) -> Value:
    """TIME: return the cluster time, by which keys expire, in seconds and microseconds."""
    seconds, microseconds = divmod(int(connection.front.node.wall_ms() * 1000), 1_000_000)
    return [str(seconds), str(microseconds)]


def lolwut(_connection: Session, _args: list[bytes]) -> Value:
    return Text(f"{_LOGO}\nRedis ver. {VERSIONS.redis}\n")


def select(connection: Session, args: list[bytes]) -> Value:
    connection.database = connection.databases.select(args[1])
    return OK


def auth(connection: Session, args: list[bytes]) -> Value:
    """AUTH [user] password."""
    check_auth(connection, args)
    authentication.log_in(connection, args[1] if len(args) == 3 else DEFAULT_USER, args[-1], args[0])
    return OK


def check_auth(connection: Session, args: list[bytes]) -> None:
    """Raise CommandError if an AUTH fails before its password is looked at."""
    if len(args) > 3:
        raise CommandError(SYNTAX)
    if len(args) == 2 and connection.front.logins.users[DEFAULT_USER].record.nopass:
        raise CommandError(_AUTH_NOT_CONFIGURED)


def credentials(args: list[bytes]) -> tuple[bytes, bytes] | None:
    """Return the user name and password with which a command logs in, or None if it isn't a login."""
    command = args[0].lower()
    if command == b"auth":
        return args[1] if len(args) == 3 else DEFAULT_USER, args[-1]
    if command == b"hello":
        with suppress(CommandError):
            return parse_hello(args, 2, b"")[2]
    return None


def parse_hello(args: list[bytes], proto: int, name: bytes) -> tuple[int, bytes, tuple[bytes, bytes] | None]:
    """Parse HELLO into (RESP version, client name, credentials or None).  May raise CommandError.

    `proto` and `name` are the connection's current values, which serve as defaults.
    """
    at, login = 2, None
    if len(args) > 1:
        try:
            proto = int(args[1])
        except ValueError:
            raise CommandError("ERR Protocol version is not an integer or out of range") from None
        if proto not in (2, 3):
            raise CommandError("NOPROTO unsupported protocol version")
    while at < len(args):
        option, left = args[at].lower(), len(args) - at - 1
        if option == b"auth" and left >= 2:
            login = args[at + 1], args[at + 2]
            at += 3
        elif option == b"setname" and left >= 1:
            name = check_name(args[at + 1])
            at += 2
        else:
            raise CommandError(b"ERR Syntax error in HELLO option '%b'" % args[at])
    return proto, name, login


def hello(connection: Session, args: list[bytes]) -> Value:
    """HELLO [version [AUTH user password] [SETNAME name]].  An error leaves the connection unchanged."""
    proto, name, login = parse_hello(args, connection.proto, connection.name)
    if login is not None:
        authentication.log_in(connection, *login, args[0])
    if connection.user is None and not authentication.is_open_sentinel(connection):
        raise CommandError(_HELLO_WITHOUT_LOGIN)
    connection.proto, connection.name = proto, name
    subscriptions.update_subscriber_mode(connection)
    port, zone = connection.port, zone_of(connection.front.config.locality)
    return {
        "server": "redis",
        "version": hello_version(connection.front),
        "proto": proto,
        "id": connection.number,
        "mode": port.mode,
        "role": "replica" if port.reported_role == "slave" else port.reported_role,
        "modules": module_list(),
        **({"availability_zone": zone} if zone else {}),
    }


def reset(connection: Session, _args: list[bytes]) -> Value:
    """RESET: return to the state of a new connection."""
    connection.reset()
    return Status("RESET")


def quit_(connection: Session, _args: list[bytes]) -> Value:
    """QUIT: close the connection after the reply."""
    connection.close_after_reply()
    return OK


def readonly(connection: Session, _args: list[bytes]) -> Value:
    """READONLY: let replicas answer this client's reads, which remain linearizable."""
    connection.set_readonly(on=True)
    return OK


def readwrite(connection: Session, _args: list[bytes]) -> Value:
    """READWRITE: undo READONLY."""
    connection.set_readonly(on=False)
    return OK


def asking(_connection: Session, _args: list[bytes]) -> Value:
    """ASKING: do nothing.  There are no ASK redirects, because commands on a migrating slot wait instead."""
    return OK


HANDLERS: dict[bytes, Handler] = {
    b"asking": asking,
    b"auth": auth,
    b"echo": echo,
    b"hello": hello,
    b"lolwut": lolwut,
    b"ping": ping,
    b"quit": quit_,
    b"readonly": readonly,
    b"readwrite": readwrite,
    b"reset": reset,
    b"select": select,
    b"time": time_,
}
