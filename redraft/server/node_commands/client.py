"""CLIENT: names, lists, pauses and kills connections."""

from __future__ import annotations

from collections.abc import Iterable
from functools import partial

from redraft.base.resp import CommandError
from redraft.commands import arguments
from redraft.commands.arguments import timeout_in_milliseconds
from redraft.commands.errors import SYNTAX, subcommand_syntax
from redraft.node.transport.client_messages import ClientCommand
from redraft.server.clients.connection_set import ID_STEP
from redraft.server.clients.waiting import BlockedOn
from redraft.server.protocol.resp_encoder import OK, Text, Value
from redraft.server.sessions.client_filters import parse_filters
from redraft.server.sessions.client_list import describe
from redraft.server.sessions.handler import ClusterCommand, Handler, ask_peers, on_all_nodes, peers_for
from redraft.server.sessions.moving import has_state
from redraft.server.sessions.session import Services, Session


def check_name(name: bytes) -> bytes:
    """Return a client name unchanged, or raise CommandError unless it is printable ASCII without spaces."""
    if any(not 0x21 <= byte <= 0x7E for byte in name):
        raise CommandError("ERR Client names cannot contain spaces, newlines or special characters.")
    return name


def _id(connection: Session, _args: list[bytes]) -> Value:
    return connection.number


def _getname(connection: Session, _args: list[bytes]) -> Value:
    return connection.name or None


def _setname(connection: Session, args: list[bytes]) -> Value:
    connection.name = check_name(args[2])
    return OK


def _setinfo(connection: Session, args: list[bytes]) -> Value:
    option, value = args[2].lower(), args[3]
    if option not in (b"lib-name", b"lib-ver"):
        raise CommandError(b"ERR Unrecognized option '%b'" % args[2])
    if any(not 0x21 <= byte <= 0x7E for byte in value):
        raise CommandError(b"ERR %b cannot contain spaces, newlines or special characters." % option)
    if option == b"lib-name":
        connection.lib_name = value
    else:
        connection.lib_version = value
    return OK


def _capa(connection: Session, args: list[bytes]) -> Value:
    """CLIENT CAPA capability ...: record REDIRECT, and ignore unknown capabilities.

    REDIRECT has no effect, because every node accepts writes.
    """
    if any(word.lower() == b"redirect" for word in args[2:]):
        connection.capabilities = "r"
    return OK


def _maint_notifications(connection: Session, args: list[bytes]) -> Value:
    """CLIENT MAINT_NOTIFICATIONS ON|OFF [moving-endpoint-type TYPE]: ask for MOVING messages.

    Every type but `none` gets the announced address.  `none` asks for a message without an address, on which
    a client would only come back here, so it gets no message.
    """
    match [word.lower() for word in args[2:]]:
        case [b"on" | b"off" as switch]:
            kind = b""
        case [b"on" | b"off" as switch, b"moving-endpoint-type", kind]:
            if kind not in (b"internal-ip", b"internal-fqdn", b"external-ip", b"external-fqdn", b"none"):
                raise CommandError(
                    "ERR moving-endpoint-type must be internal-ip, internal-fqdn, external-ip, external-fqdn "
                    "or none"
                )
        case _:
            raise CommandError(SYNTAX)
    connection.wants_moving = switch == b"on" and kind != b"none"
    connection.asked_with_state = has_state(connection)
    return OK


def _info(connection: Session, _args: list[bytes]) -> Value:
    return Text(describe(connection) + "\n")


def _owners(connection: Session, ids: Iterable[int] | None) -> list[int]:
    """Return the other nodes that a command covers: those that issued these client ids, or all."""
    wanted = None if ids is None else {number % ID_STEP for number in ids}
    peers = peers_for(connection)
    return [peer for peer in peers if wanted is None or peer % ID_STEP in wanted]


def _list(connection: Session, args: list[bytes]) -> Value:
    here = _list_here(connection.front, args, connection)
    ids = parse_filters(connection.front, args[2:], kills=False).ids
    others = ask_peers(connection, _owners(connection, ids), ClientCommand(args))
    return Text(b"".join([here, *others]).decode(errors="surrogateescape"))


def _list_here(front: Services, args: list[bytes], me: Session | None = None) -> bytes:
    found = parse_filters(front, args[2:], kills=False).choose(front, me)
    return "".join(f"{describe(each)}\n" for each in found).encode(errors="surrogateescape")


def _kill(connection: Session, args: list[bytes]) -> Value:
    words = [*args[:2], b"addr", args[2], b"skipme", b"no"] if len(args) == 3 else args
    wanted = parse_filters(connection.front, words[2:], kills=True)
    found = wanted.choose(connection.front, connection)
    for each in found:
        if each is not connection:
            each.close()
    try:
        peers = _owners(connection, wanted.ids)
        count: int = len(found) + sum(
            ask_peers(connection, peers, ClientCommand(words), partial(_late, words))
        )
    finally:
        if connection in found:
            connection.close_after_reply()
    if len(args) == 3 and not count:
        raise CommandError("ERR No such client")
    return OK if len(args) == 3 else count


def _kill_here(front: Services, args: list[bytes]) -> int:
    found = parse_filters(front, args[2:], kills=True).choose(front, None)
    for each in found:
        each.close()
    return len(found)


def _late(kill: list[bytes], late_ms: float) -> list[bytes] | None:
    """Limit a CLIENT KILL to the clients that existed at its time.  One that goes by times is dropped."""
    if {b"maxage", b"idle"}.isdisjoint(word.lower() for word in kill):
        return [*kill, b"maxage", b"%d" % max(1, late_ms // 1000)]
    return None


def _unblock(connection: Session, args: list[bytes]) -> Value:
    """CLIENT UNBLOCK client-id [TIMEOUT|ERROR]."""
    connection.block(
        BlockedOn.PEERS
    )  # With the usual reason, two clients that name each other would both wait.
    if _unblock_here(connection.front, args, may_wait=connection.may_wait):
        return 1
    return int(any(ask_peers(connection, _owners(connection, [int(args[2])]), ClientCommand(args))))


def _unblock_here(front: Services, args: list[bytes], *, may_wait: bool = True) -> int:
    reason = args[3].lower() if len(args) > 3 else b"timeout"
    if reason not in (b"timeout", b"error"):
        raise CommandError("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR")
    if (target := front.connections.get(arguments.integer(args[2]))) is None:
        return 0
    return int(front.blocked_clients.unblock(target, with_error=reason == b"error", may_wait=may_wait))


def _pause(connection: Session, args: list[bytes]) -> Value:
    """CLIENT PAUSE timeout [WRITE|ALL]: reply once the commands that had already started have ended."""
    pause = connection.front.pause

    def rest(late_ms: float) -> list[bytes] | None:
        left_ms = int(args[2]) - late_ms
        return [*args[:2], b"%d" % left_ms, *args[3:]] if left_ms > 0 and pause.is_on else None

    connection.block(BlockedOn.PEERS)
    _begin_pause(connection.front, args)
    ask_peers(connection, peers_for(connection), ClientCommand(args), rest)
    pause.await_quiet()
    return OK


def _pause_here(front: Services, args: list[bytes]) -> None:
    _begin_pause(front, args)
    front.pause.await_quiet()


def _begin_pause(front: Services, args: list[bytes]) -> None:
    if len(args) > 4:
        raise CommandError(subcommand_syntax(b"CLIENT", args[1]))
    mode = args[3].lower() if len(args) == 4 else b"all"
    if mode not in {b"all", b"write"}:
        raise CommandError("ERR CLIENT PAUSE mode must be WRITE or ALL")
    front.pause.begin(timeout_in_milliseconds(args[2], 0), writes_only=mode == b"write")


def _switch(arg: bytes) -> bool:
    if arg.lower() not in (b"on", b"off"):
        raise CommandError(SYNTAX)
    return arg.lower() == b"on"


def _no_evict(connection: Session, args: list[bytes]) -> Value:
    connection.no_evict = _switch(args[2])
    return OK


def _no_touch(connection: Session, args: list[bytes]) -> Value:
    connection.no_touch = _switch(args[2])
    return OK


def _reply(connection: Session, args: list[bytes]) -> Value:
    """CLIENT REPLY ON|OFF|SKIP.  OFF and SKIP suppress their own replies too."""
    this_and_later = -1 << connection.replies_ahead
    match args[2].lower():
        case b"on":
            connection.muted &= ~this_and_later
        case b"off":
            connection.muted |= this_and_later
        case b"skip":
            connection.muted |= 0b11 << connection.replies_ahead
        case _:
            raise CommandError(SYNTAX)
    return OK


SUBCOMMANDS: dict[bytes, Handler] = {
    b"capa": _capa,
    b"getname": _getname,
    b"id": _id,
    b"info": _info,
    b"kill": ClusterCommand(_kill, _kill_here),
    b"list": ClusterCommand(_list, _list_here, is_text=True),
    b"maint_notifications": _maint_notifications,
    b"no-evict": _no_evict,
    b"no-touch": _no_touch,
    b"pause": ClusterCommand(_pause, _pause_here),
    b"reply": _reply,
    b"setinfo": _setinfo,
    b"setname": _setname,
    b"unblock": ClusterCommand(_unblock, _unblock_here),
    b"unpause": on_all_nodes(lambda front, _args: front.pause.end()),
}
