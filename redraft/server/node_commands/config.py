"""CONFIG: the settings under Redis's names.

All settings of `Config` are shown, with dashes for underscores and sizes as plain numbers; those marked live
can be set.  Some settings of Redis that tools ask for have a fixed value here.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from redraft.accel.glob import compile_pattern
from redraft.acl.rules import with_password
from redraft.base.config import Config
from redraft.base.errors import ConfigError
from redraft.base.setting_types import SIZE
from redraft.base.settings import SETTING_BY_NAME, SETTINGS
from redraft.commands.errors import CommandError, wrong_arity
from redraft.server import open_files
from redraft.server.handler import Handler, Reply
from redraft.server.node_commands.acl import change_users
from redraft.server.resp_encoder import OK, Value
from redraft.topology.users import DEFAULT_USER
from redraft.transport.security import RELOADABLE

if TYPE_CHECKING:
    from redraft.server.connection import Connection

FIXED = {
    "appendfsync": "always",
    "appendonly": "yes",
    "io-threads": "1",
    "maxmemory-policy": "noeviction",
    "save": "",
}
_ALIASES = {"lua-time-limit": "busy-reply-threshold"}
_LIMIT = "client-output-buffer-limit"
_LIMIT_FIELDS = {
    "normal": (
        "client_output_buffer_limit",
        "client_output_buffer_soft_limit",
        "client_output_buffer_soft_seconds",
    ),
    "pubsub": (
        "pubsub_output_buffer_limit",
        "pubsub_output_buffer_soft_limit",
        "pubsub_output_buffer_soft_seconds",
    ),
}
_ELSEWHERE = frozenset((*_LIMIT_FIELDS["normal"], *_LIMIT_FIELDS["pubsub"], "listen"))


def parameters(connection: Connection) -> dict[str, str]:
    """Return all parameters with their values as text."""
    config = connection.front.config
    shown = dict(FIXED)
    for setting in SETTINGS:
        if setting.name in _ELSEWHERE or setting.secret:
            continue
        value = getattr(config, setting.name)
        shown[_public(setting.name)] = str(value) if setting.kind is SIZE else setting.show(value)
    logins = connection.front.logins
    shown["protected-mode"] = "yes" if logins.is_protected else "no"
    if not logins.needs_password:  # of a password only the hash is known
        shown["requirepass"] = ""
    shown["bind"] = config.host
    shown["port"] = str(config.port if config.plain_ports else 0)
    shown[_LIMIT] = " ".join(
        " ".join((kind, *(str(getattr(config, name)) for name in fields)))
        for kind, fields in _LIMIT_FIELDS.items()
    )
    shown["cluster-enabled"] = "yes" if connection.port.cluster_enabled else "no"
    return shown | {alias: shown[name] for alias, name in _ALIASES.items()}


def _public(name: str) -> str:
    return name.replace("_", "-")


def _get(connection: Connection, args: list[bytes]) -> Value:
    shown = parameters(connection)
    patterns = [pattern.lower() for pattern in args[2:]]
    found = {
        name for name in shown if any(compile_pattern(pattern).match(name.encode()) for pattern in patterns)
    }
    return {name: shown[name] for name in sorted(found)}


def sets_password(args: list[bytes]) -> bool:
    """Whether a CONFIG SET has the parameter `requirepass`, which is the cluster's and not this node's."""
    return any(name.lower() == b"requirepass" for name in args[2::2])


def _set_password(connection: Connection, args: list[bytes]) -> Reply:
    if len(args) > 4:
        raise _failed("requirepass", "it changes the whole cluster, so set it by a command of its own")
    return change_users(
        connection,
        args,
        lambda users: users | {DEFAULT_USER: with_password(users[DEFAULT_USER], args[3])},
        lambda: OK,
    )


def _set(connection: Connection, args: list[bytes]) -> Value | Reply:
    if len(args) % 2:
        raise CommandError(wrong_arity(b"config|set"))
    if sets_password(args):
        return _set_password(connection, args)
    shown = parameters(connection)
    changes: dict[str, object] = {}
    for raw_name, raw_value in zip(args[2::2], args[3::2], strict=True):
        name, value = raw_name.decode("utf-8", "replace").lower(), raw_value.decode("utf-8", "replace")
        if name not in shown:
            raise CommandError(
                f"ERR Unknown option or number of arguments for CONFIG SET - '{_quoted(raw_name)}'"
            )
        fields = _changes(_ALIASES.get(name, name), value, shown[name])
        if fields.keys() & changes.keys():
            raise _failed(name, "duplicate parameter")
        changes |= fields
    try:
        config = connection.front.config.changed(**changes) if changes else connection.front.config
    except ConfigError as error:
        raise _failed(args[2].decode("utf-8", "replace"), str(error)) from None
    possible = open_files.clients_max()
    if "maxclients" in changes and config.maxclients > possible:
        why = "The operating system is not able to handle the specified number of clients, try with"
        raise _failed("maxclients", f"{why} {possible}")
    if reloaded := [name for name in changes if name in RELOADABLE]:
        try:
            connection.front.security.update(config)
        except ConfigError as error:
            raise _failed(_public(reloaded[0]), f"Unable to update TLS configuration. {error}") from None
    _apply(connection, config)
    return OK


def _changes(name: str, value: str, now: str) -> dict[str, object]:
    """Return the fields of Config that a parameter changes; none for a fixed one that is set to its value."""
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
        if kind in _LIMIT_FIELDS:  # there are no clients of the other kinds
            changes.update(zip(_LIMIT_FIELDS[kind], words[at + 1 : at + 4], strict=True))
    return changes


def _quoted(name: bytes) -> str:
    return name[:128].decode("utf-8", "replace")


def _failed(name: str, why: str) -> CommandError:
    return CommandError(f"ERR CONFIG SET failed (possibly related to argument '{name}') - {why}")


def _apply(connection: Connection, config: Config) -> None:
    if config is not connection.front.config:
        connection.front.reconfigure(config)


def _resetstat(connection: Connection, _args: list[bytes]) -> Value:
    connection.front.reset_counters()
    connection.front.logins.denials.totals.clear()
    return OK


def _rewrite(_connection: Connection, _args: list[bytes]) -> Value:
    raise CommandError("ERR The server is running without a config file")


SUBCOMMANDS: dict[bytes, Handler] = {
    b"get": _get,
    b"resetstat": _resetstat,
    b"rewrite": _rewrite,
    b"set": _set,
}
