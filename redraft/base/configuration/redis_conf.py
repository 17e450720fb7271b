"""Translates the directives of a redis.conf into redraft's settings.

Invariant: every directive is applied, rejected, or named in a warning.  Only those that
`redraft.base.configuration.redis_settings` lists as harmless get a mere warning.
"""

from __future__ import annotations

import difflib
import re
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Final

from redraft.base.address import Address
from redraft.base.configuration.redis_conf_syntax import Directive
from redraft.base.configuration.redis_settings import (
    ALIASES,
    BUFFER_LIMITS,
    DATA_FILES,
    FILE_ONLY,
    FIXED,
    IGNORED,
    IMMUTABLE,
    RESTRICTED,
    refusal,
)
from redraft.base.configuration.setting_types import (
    NAMES,
    OPTIONAL_DIRECTORY,
    OPTIONAL_PATH,
    PERCENTILES,
    SAVE_POINTS,
    Setting,
    local_path,
)
from redraft.base.configuration.settings import SETTING_BY_NAME
from redraft.base.errors import ConfigError

_NO_EFFECT_HINTS: Final = {
    "daemonize": "the node stays in the foreground",
    "masterauth": "nodes authenticate each other with cluster-secret-file",
    "syslog-enabled": "messages go to logfile or stderr",
}
_LOWERED: Final = ("maxclients", "maxmemory_samples", "tcp_backlog")
"""The settings that Redis or the kernel also lower, so that a value above redraft's maximum is no error."""
_OPTIONAL_IPV6: Final = ("-::1", "-::*", "-::")
"""The addresses of `bind` that the stock files add where they are available.  Clients fall back to IPv4."""
_WILDCARDS: Final = {"*": "0.0.0.0", "::*": "::"}  # noqa: S104 - what the file asks for
_BUNDLED_MODULE: Final = re.compile(r"(.*/)?(redisbloom|redisearch|rejson|redistimeseries)\.so")
"""The modules that Redis 8's packages load by default, whether or not they are used."""
_BUFFER_LIMIT: Final = "client-output-buffer-limit"


def redis_conf_settings(
    directives: Iterable[Directive], default_host: str
) -> tuple[dict[str, object], tuple[str, ...]]:
    """Translate directives into (settings and DATA_FILES by name, warnings).  May raise ConfigError."""
    lines: dict[str, Directive] = {}
    notes: list[str] = []
    for directive in directives:
        if directive.name == "user":  # `redraft.node.control.acl_file` reads the `user` lines.
            continue
        if directive.name == "loadmodule" and _BUNDLED_MODULE.fullmatch(_text(directive)):
            notes.append(f"{directive.place}: no module is loaded; JSON and Bloom filters are built in")
            continue
        if directive.name == "save" and "save" in lines and _text(directive):
            lines["save"] = directive._replace(words=lines["save"].words + directive.words)
            continue
        for each in _buffer_limits(directive) if directive.name == _BUFFER_LIMIT else [directive]:
            lines[ALIASES.get(each.name, each.name)] = each  # The last occurrence wins.
    values: dict[str, object] = {
        setting.name: _value(_within_limits(lines.pop(name), setting, notes), setting)
        for name in list(lines)
        if (setting := SETTING_BY_NAME.get(name.replace("-", "_"))) is not None
    }
    replication = lines.pop("tls-replication", None)
    if replication is not None and _value(replication, SETTING_BY_NAME["tls_cluster"]).lower() == "yes":
        values["tls_cluster"] = "yes"
    notes += _set_address(values, lines, default_host)
    _set_paths(values)
    values |= {name: _text(lines.pop(name)) for name in DATA_FILES if name in lines}
    return values, (*notes, *_unused(lines))


def _text(line: Directive) -> str:
    return " ".join(line.words)


def _value(line: Directive, setting: Setting) -> str:
    text = _text(line)
    if len(line.words) > 1 and setting.kind not in (NAMES, PERCENTILES, SAVE_POINTS):
        raise ConfigError(
            f"{line.place}: {line.name} takes one value: quote a value with spaces, and put comments on "
            "their own lines."
        )
    if setting.secret and text != text.strip():
        raise ConfigError(f"{line.place}: {line.name} can't begin or end with white space.")
    try:
        setting.read(text)
    except ConfigError as error:
        raise ConfigError(f"{line.place}: {str(error).replace(setting.flag, line.name)}") from None
    return text


def _within_limits(line: Directive, setting: Setting, notes: list[str]) -> Directive:
    """Clamp a directive in _LOWERED to redraft's maximum, adding a warning if it was higher."""
    if setting.high is None or setting.name not in _LOWERED:
        return line
    with suppress(ValueError):
        if setting.kind.parse(_text(line)) > setting.high:
            notes.append(f"{line.place}: {line.name} is lowered to its maximum, {setting.show(setting.high)}")
            return line._replace(words=[str(setting.high)])
    return line


def _buffer_limits(line: Directive) -> Iterable[Directive]:
    """Split a `client-output-buffer-limit` line into one directive per setting."""
    for at in range(0, len(line.words), 4):
        kind, *limits = (word.lower() for word in line.words[at : at + 4])
        if len(limits) != 3 or kind not in (*BUFFER_LIMITS, "replica", "slave"):
            raise ConfigError(f"{line.place}: write {line.name} normal|pubsub|replica HARD SOFT SECONDS.")
        if kind not in BUFFER_LIMITS:
            yield line._replace(name=f"{line.name} replica")
        for name, limit in zip(BUFFER_LIMITS.get(kind, ()), limits, strict=False):
            yield Directive(name.replace("_", "-"), [limit], line.place)


def _set_address(values: dict[str, object], lines: dict[str, Directive], default_host: str) -> list[str]:
    """Derive `listen` from `bind` and `port`, unless it is set explicitly.  Return any warnings."""
    default = SETTING_BY_NAME["listen"].default
    port = int(_value(lines["port"], SETTING_BY_NAME["peer_port"])) if "port" in lines else default.port
    if not port:
        values["plain_ports"] = "no"
        port = int(str(values.get("tls_port", 0))) or default.port
        del lines["port"]
    if "listen" in values:
        return []
    lines.pop("port", None)
    bind = lines.pop("bind", None)
    if bind is None:
        values["listen"] = address = Address(default_host, port)
        note = f"the file has no bind, so the node listens on {default_host}, not on all interfaces"
        return [] if address.is_wildcard else [note]
    needed = [word for word in bind.words if word not in _OPTIONAL_IPV6] or bind.words
    host = needed[0].removeprefix("-")
    if len(set(needed)) > 1 or not re.fullmatch(r"[\w.:%*-]+", host):
        raise ConfigError(
            f"{bind.place}: a node binds only one address: keep the one that clients use, or write `bind *`."
        )
    values["listen"] = Address(_WILDCARDS.get(host, host), port)
    return [f"{bind.place}: a node binds only one address: using {host}"] if needed != bind.words else []


def _set_paths(values: dict[str, object]) -> None:
    """Resolve paths relative to `dir`, as Redis does.  The node keeps its own data in a subdirectory."""
    directory = Path(str(values.get("dir", "")))
    for name, value in values.items():
        if SETTING_BY_NAME[name].kind in (OPTIONAL_PATH, OPTIONAL_DIRECTORY) and value:
            values[name] = directory / local_path(str(value))
    values["dir"] = directory / SETTING_BY_NAME["dir"].default


def _unused(lines: dict[str, Directive]) -> list[str]:
    """Return warnings for unused directives.  Raise ConfigError for any that is not known to be harmless."""
    notes, others = [], []
    known = {*FIXED, *IGNORED, *IMMUTABLE, *RESTRICTED, "bind", "port", f"{_BUFFER_LIMIT} replica"}
    for name, line in lines.items():
        if name in _NO_EFFECT_HINTS and _text(line).lower() not in ("", "no"):
            notes.append(f"{line.place}: {name} has no effect: {_NO_EFFECT_HINTS[name]}")
        elif name in known or name.replace("-", "_") in known or FILE_ONLY.fullmatch(name):
            others.append(line.name)
        else:
            names = {*known, "include", "user", *(each.replace("_", "-") for each in SETTING_BY_NAME)}
            close = difflib.get_close_matches(name, sorted(names), n=1, cutoff=0.8)
            hint = f"did you mean {close[0]}?" if close else "remove it, if you can do without its effect."
            raise ConfigError(f"{line.place}: {name} is not a setting of redraft: {hint}")
        if reason := refusal(name, _text(line)):
            raise ConfigError(f"{line.place}: {line.name} {reason}. Remove the line.")
    return [*notes, f"these Redis settings have no effect: {', '.join(others)}"] if others else notes
