"""CONFIG: reads and changes settings under their Redis names.

The fields of `Config` are shown with dashes for underscores, and with sizes as plain numbers.  Those marked
`live` can be set.  A change to a `cluster_wide` setting goes through the topology group, and any other change
goes to all processes of the machine.  On the client port it also goes to all other nodes, unless it names a
file.  `redraft.base.configuration.redis_settings` lists Redis's other names.
"""

from __future__ import annotations

import logging
import re
from functools import partial

from redraft.accel.glob import compile_pattern
from redraft.base.configuration.config import Config
from redraft.base.configuration.config_rewrite import rewrite_config
from redraft.base.configuration.redis_settings import (
    ALIASES,
    BUFFER_LIMITS,
    DIRECTIVES,
    FIXED,
    HIDDEN,
    IGNORED,
    IMMUTABLE,
    RESTRICTED,
    refusal,
)
from redraft.base.configuration.setting_types import OPTIONAL_DIRECTORY, OPTIONAL_PATH, SIZE
from redraft.base.configuration.settings import SETTING_BY_NAME, SETTINGS
from redraft.base.errors import ConfigError
from redraft.base.locality import zone_of
from redraft.base.resp import CommandError
from redraft.commands.acl.rules import with_password
from redraft.commands.errors import wrong_arity
from redraft.commands.gates import (
    ONE_SERVER,
)
from redraft.node.runtime.scheduler import Event
from redraft.node.transport.client_messages import ChangedSettings, SharedChanges
from redraft.node.transport.security import RELOADABLE
from redraft.replica.topology_applier import topology_request
from redraft.server.clients.waiting import BlockedOn
from redraft.server.node_commands.acl import change_users
from redraft.server.node_commands.info.cluster_probes import client_port_mode
from redraft.server.node_commands.info.server_version import hello_version
from redraft.server.ports import open_files
from redraft.server.protocol.resp_encoder import OK, Value
from redraft.server.sessions.handler import (
    Handler,
    Reply,
    ask_peers,
    call_groups,
    in_task,
    on_all_nodes,
    peers_for,
    reply_when,
    save_file,
)
from redraft.server.sessions.session import Services, Session
from redraft.topology.state import TOPOLOGY_GROUP, ChangeSettings
from redraft.topology.users import DEFAULT_USER

SPREAD_MS_MAX = 2000.0
"""How long CONFIG SET waits for a cluster-wide change to reach all responsive nodes."""
VALUE_BYTES_MAX = 4096

log = logging.getLogger("redraft.server")

_LIMIT = "client-output-buffer-limit"
_FILES = frozenset(each.name for each in SETTINGS if each.kind in {OPTIONAL_PATH, OPTIONAL_DIRECTORY})
_ELSEWHERE = frozenset((*BUFFER_LIMITS["normal"], *BUFFER_LIMITS["pubsub"], "listen"))


def parameters(connection: Session) -> dict[str, str]:
    """Return all CONFIG GET parameters, with their values as text."""
    config = connection.front.config
    shown = {name: only.value for name, only in RESTRICTED.items() if name not in DIRECTIVES}
    shown |= FIXED | IMMUTABLE | IGNORED | connection.front.ignored_settings
    shown |= {"tls-key-file-pass": "", "tls-client-key-file-pass": ""}  # Passphrases are never shown.
    for setting in SETTINGS:
        if setting.name in _ELSEWHERE or setting.secret:
            continue
        value = getattr(config, setting.name)
        shown[_public(setting.name)] = str(value) if setting.kind is SIZE else setting.show(value)
    logins = connection.front.logins
    shown["protected-mode"] = "yes" if logins.is_protected else "no"
    shown["client-port-mode"] = client_port_mode(connection.front)
    shown["hello-version"] = hello_version(connection.front)
    if not logins.needs_password:  # A password can't be shown, because only its hash is stored.
        shown["requirepass"] = ""
    shown["availability-zone"] = zone_of(config.locality)
    shown["bind"] = config.host
    shown["port"] = str(config.machine_port if config.plain_ports else 0)
    shown["tls-port"] = str(config.machine_tls_port)
    shown[_LIMIT] = " ".join(
        " ".join((kind, *(str(getattr(config, name)) for name in fields)))
        for kind, fields in BUFFER_LIMITS.items()
    )
    shown["cluster-enabled"] = "yes" if connection.port.cluster_enabled else "no"
    shown |= {alias: shown[name] for alias, name in ALIASES.items()}
    return shown | {"loglevel": config.log_level.replace("info", "notice")}


def _public(name: str) -> str:
    return name.replace("_", "-")


def _get(connection: Session, args: list[bytes]) -> Value:
    shown = parameters(connection)
    patterns = [pattern.lower() for pattern in args[2:]]
    found = {
        name for name in shown if any(compile_pattern(pattern).match(name.encode()) for pattern in patterns)
    }
    return {name: shown[name] for name in sorted(found) if name not in HIDDEN or name.encode() in patterns}


def sets_password(args: list[bytes]) -> bool:
    """Return whether a CONFIG SET includes `requirepass`, which changes the whole cluster's default user."""
    return any(name.lower() == b"requirepass" for name in args[2::2])


def _set_password(connection: Session, args: list[bytes]) -> Value:
    if len(args) > 4:
        raise _failed("requirepass", "it changes the whole cluster, so set it by a command of its own")
    return change_users(
        connection,
        args,
        lambda users: users | {DEFAULT_USER: with_password(users[DEFAULT_USER], args[3])},
    )


@in_task
def _set(connection: Session, args: list[bytes]) -> Value | Reply:
    if len(args) % 2:
        raise CommandError(wrong_arity(b"config|set"))
    if sets_password(args):
        return _set_password(connection, args)
    front = connection.front
    changes, ignored = _parse(connection, args)
    config = _checked(front, changes, _quoted(args[2]))
    stored = {name: getattr(config, name) for name in changes if SETTING_BY_NAME[name].cluster_wide}
    own = {name: value for name, value in changes.items() if name not in stored}
    if not stored or not connection.may_wait:
        for name in (name for name, value in stored.items() if value != getattr(front.config, name)):
            raise _failed(_public(name), "it changes the whole cluster, so it can't be part of a transaction")
        _change(connection, own, ignored)
        return OK
    command = ChangeSettings(
        tuple((name, SETTING_BY_NAME[name].show(value)) for name, value in stored.items())
    )
    [epoch] = call_groups(connection, [(TOPOLOGY_GROUP, topology_request(command))], write=True)
    front.machine_settings.changed(stored)
    _change(connection, own, ignored)
    front.clients.audit.finish(connection, b"+OK")  # The change holds even if the client leaves now.
    return reply_when(
        connection, BlockedOn.PEERS, partial(_has_spread, front, int(epoch[1:])), lambda: OK, SPREAD_MS_MAX
    )


def _has_spread(front: Services, epoch: int) -> bool:
    node = front.node
    node.progress.ask()
    answering = {each.node_id for each in node.members if node.heartbeat.contact(each.node_id).answers}
    return answering <= node.progress.nodes_at(TOPOLOGY_GROUP, epoch)


def _parse(connection: Session, args: list[bytes]) -> tuple[dict[str, object], dict[str, str]]:
    """Parse CONFIG SET into changes to `Config` fields, and parameters that are accepted but ignored."""
    shown, seen = parameters(connection), set()
    changes: dict[str, object] = {}
    ignored: dict[str, str] = {}
    for raw_name, raw_value in zip(args[2::2], args[3::2], strict=True):
        given, value = _quoted(raw_name).lower(), raw_value.decode("utf-8", "replace")
        name = ALIASES.get(given, given)
        if name not in shown:
            raise CommandError(
                f"ERR Unknown option or number of arguments for CONFIG SET - '{_quoted(raw_name)}'"
            )
        if name in seen and name != _LIMIT:
            raise _failed(given, "duplicate parameter")
        seen.add(name)
        if name in IGNORED or name in FIXED:
            _check_ignored(name, value)
            ignored |= {name: value} if value != shown[name] else {}
        elif name in RESTRICTED:
            if value != shown[name] and (reason := refusal(name, value) or _varying(name, shown[name])):
                raise _failed(given, f"it {reason}")
        else:
            changes |= _changes(name, value, shown[name])
    return changes, ignored


def _varying(name: str, now: str) -> str:
    """Return why a RESTRICTED setting can't return to its default, if redraft's own settings decide it."""
    return "" if now == RESTRICTED[name].value else f"can't be changed: {RESTRICTED[name].advice}"


def _check_ignored(name: str, value: str) -> None:
    if len(value) > VALUE_BYTES_MAX:
        raise _failed(name, "argument is too long")
    if (IGNORED | FIXED)[name].lstrip("-").isdigit() and not re.fullmatch(r"(?i)-?\d+[kmg]?b?", value):
        raise _failed(name, "argument couldn't be parsed into an integer")


def _checked(front: Services, changes: dict[str, object], blamed: str) -> Config:
    try:
        config = front.config.changed(**changes)
    except ConfigError as error:
        named = (name for name in map(_public, changes) if f"--{name} " in str(error))
        raise _failed(next(named, blamed), str(error)) from None
    possible = open_files.clients_max() * max(1, config.processes)
    if "maxclients" in changes and config.maxclients > possible:
        why = "The operating system is not able to handle the specified number of clients, try with"
        raise _failed("maxclients", f"{why} {possible}")
    return config


def _changes(name: str, value: str, now: str) -> dict[str, object]:
    """Return the `Config` fields that a parameter changes.

    An immutable parameter may only be set to its current value, `now`, which changes nothing.
    """
    if name == _LIMIT:
        return _limit_changes(value)
    setting = SETTING_BY_NAME.get(name.replace("-", "_"))
    if setting is not None and setting.live:
        return {setting.name: value}
    if value == now:
        return {}
    raise _failed(name, "can't set immutable config")


def _limit_changes(value: str) -> dict[str, object]:
    words = value.split()
    if len(words) % 4 or not words:
        raise _failed(_LIMIT, "Wrong number of arguments in buffer limit configuration.")
    changes: dict[str, object] = {}
    for at in range(0, len(words), 4):
        kind = words[at].lower()
        if kind not in ("normal", "slave", "replica", "pubsub"):
            raise _failed(_LIMIT, "Invalid client class specified in buffer limit configuration.")
        if kind in BUFFER_LIMITS:  # The replica class has no limits of its own here.
            changes.update(zip(BUFFER_LIMITS[kind], words[at + 1 : at + 4], strict=True))
    return changes


def _quoted(name: bytes) -> str:
    return name[:128].decode("utf-8", "replace")


def _failed(name: str, why: str) -> CommandError:
    return CommandError(f"ERR CONFIG SET failed (possibly related to argument '{name}') - {why}")


def _change(connection: Session, changes: dict[str, object], ignored: dict[str, str]) -> None:
    """Change the settings of this process, of the machine's other processes, and then of the other nodes."""
    front, names = connection.front, [*changes, *(ignored.keys() & IGNORED.keys())]
    _apply(front, changes, ignored)
    front.machine_settings.changed(names)
    peers = peers_for(connection, ONE_SERVER)
    shared = front.shared_settings.share(name for name in names if peers and name not in _FILES)
    connection.block(BlockedOn.PEERS)
    front.machine_settings.tell((errors := Event[dict[int, bytes]]()).set)
    ask_peers(connection, peers if shared.changes else (), shared)
    for number, error in errors.result().items():
        # Only some processes have changed, so the audit log records an unknown outcome.
        front.clients.audit.finish(connection, b"")
        raise CommandError(
            b"%b (in process %d; the others have the new value)" % (error[1:].rstrip(), number)
        )


def take_changes(front: Services, message: ChangedSettings) -> int | bytes:
    """Apply the settings that a sibling process has changed.  Return 0, or an error reply."""
    try:
        front.machine_settings.take(message, partial(_apply_from_peer, front))
    except CommandError as failure:
        return failure.reply
    return 0


def take_shared_changes(front: Services, peer: int, message: SharedChanges) -> int | bytes:
    """Apply the settings that were changed for all nodes.  Return 0, or an error reply."""
    return front.shared_settings.take(peer, message, partial(_apply_from_peer, front))


def _apply_from_peer(front: Services, values: dict[str, str]) -> None:
    ignored = {name: value for name, value in values.items() if name not in SETTING_BY_NAME}
    own = [name for name in values if name not in ignored and not SETTING_BY_NAME[name].cluster_wide]
    try:
        _apply(front, {name: values[name] for name in own}, ignored)
    except CommandError as failure:
        log.warning("this node rejected a setting that another one changed: %s", failure)
        raise


def _apply(front: Services, changes: dict[str, object], ignored: dict[str, str]) -> None:
    """Validate and apply changed settings in this process only."""
    config = _checked(front, changes, _public(next(iter(changes), "")))
    if reloaded := [name for name in changes if name in RELOADABLE]:
        try:
            front.security.update(config)
        except ConfigError as error:
            raise _failed(_public(reloaded[0]), f"Unable to update TLS configuration. {error}") from None
    if changes:
        front.reconfigure(config)
    if "log_level" in changes:
        logging.getLogger("redraft").setLevel(config.log_level.upper())
    for name, value in ignored.items():
        log.info("CONFIG SET %s has no effect here (docs/reference/configuration.md)", name)
        if name in IGNORED:
            front.ignored_settings[name] = value


def _resetstat(front: Services, _args: list[bytes]) -> None:
    front.counters.reset(front.now_ms)
    front.stats.reset()
    front.logins.denials.totals.clear()


def _rewrite(front: Services, _args: list[bytes]) -> None:
    if (path := front.config.file) is None:
        raise CommandError("ERR The server is running without a config file")

    def rewrite() -> None:
        names = front.machine_settings.stamps.keys() & SETTING_BY_NAME.keys()
        rewrite_config(path, front.config, names)

    try:
        save_file(front, rewrite)
    except ConfigError as error:
        raise CommandError(f"ERR Rewriting config file: {error}") from None
    front.shared_settings.rewritten(front.config)


SUBCOMMANDS: dict[bytes, Handler] = {
    b"get": _get,
    b"resetstat": on_all_nodes(_resetstat),
    b"rewrite": on_all_nodes(_rewrite, since=ONE_SERVER),
    b"set": _set,
}
