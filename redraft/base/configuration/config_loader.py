"""Loads the configuration from defaults, a file, REDRAFT_* variables and flags, in rising priority.

An unknown key in a TOML file is an error, so that a typo can't silently select a default.  Unknown variables
only cause a warning (`unknown_variables`), because other programs share the environment, unless they name a
setting of Redis that would have an effect.  The variables that Kubernetes sets for Services are ignored.
"""

from __future__ import annotations

import codecs
import difflib
import re
import tomllib
from collections.abc import Mapping
from functools import partial
from pathlib import Path
from typing import Any

from redraft.base.address import Address, join_host_port, parse_address
from redraft.base.configuration.config import Config
from redraft.base.configuration.redis_conf import redis_conf_settings
from redraft.base.configuration.redis_conf_syntax import Directive, directives_in, is_redis_conf
from redraft.base.configuration.redis_settings import ALIASES, DATA_FILES, IMMUTABLE, refusal
from redraft.base.configuration.setting_types import as_text
from redraft.base.configuration.settings import SETTING_BY_NAME, SETTINGS
from redraft.base.configuration.toml_errors import explain_toml_error
from redraft.base.container import service_variables
from redraft.base.errors import ConfigError

OTHER_VARIABLES = frozenset(
    {"REDRAFT_CONFIG", "REDRAFT_CFLAGS", "REDRAFT_LDFLAGS", "REDRAFT_AT"}
    | {"REDRAFT_USER", "REDRAFT_PASSWORD", "REDRAFT_PASSWORD_FILE", "REDRAFT_RECIPIENT", "REDRAFT_IDENTITY"}
    | {"REDRAFT_TLS", "REDRAFT_CACERT", "REDRAFT_CERT", "REDRAFT_KEY", "REDRAFT_SNI"}
)
DEFAULT_LISTEN: Address = SETTING_BY_NAME["listen"].default
ALL_INTERFACES = "0.0.0.0"  # noqa: S104 - a published port does not reach a container's loopback address
LISTEN_PARTS = ("bind", "port")
"""Redis's names for the host and the port of `listen`.  They are flags and TOML keys, but not settings."""


def load_config(
    flags: Mapping[str, object] | None = None,
    *,
    file: Path | None = None,
    environ: Mapping[str, str] | None = None,
) -> Config:
    """Build the configuration from all sources, or raise ConfigError.  Flags set to None are ignored."""
    return Config(**read_settings(flags, file=file, environ=environ))


def read_settings(
    flags: Mapping[str, object] | None = None,
    *,
    file: Path | None = None,
    environ: Mapping[str, str] | None = None,
    bind: str | None = None,
    port: int | None = None,
) -> dict[str, Any]:
    """Return the keyword arguments for a `Config`, without yet checking how the settings combine.

    `bind` and `port` override the host and the port of `listen`.
    """
    environ = environ or {}
    if file is None and environ.get("REDRAFT_CONFIG"):
        file = Path(environ["REDRAFT_CONFIG"])
    variables = environ.keys() - service_variables(environ)
    given = {name: value for name, value in (flags or {}).items() if value is not None}
    values = _from_variables({name: environ[name] for name in sorted(variables)}) | given
    is_contained = SETTING_BY_NAME["container"].read(values.get("container", False))
    host = ALL_INTERFACES if is_contained else DEFAULT_LISTEN.host
    in_file, notes, user_lines = _read_file(file, host) if file is not None else ({}, (), ())
    bind_in_file, port_in_file = (in_file.pop(name, None) for name in LISTEN_PARTS)
    redis_files = _take_redis_files(in_file, values)
    read = {name: SETTING_BY_NAME[name].read(value) for name, value in (in_file | values).items()}
    if read.get("archive_dir") and read.get("archive_recipients") == ():
        # An empty text is what a failed lookup of the key leaves, whereas TOML's [] is written on purpose.
        if (in_file | values)["archive_recipients"] != []:
            raise ConfigError(
                "archive_recipients is empty: set it to a public key. To archive without encryption, "
                "write archive_recipients = [] in a TOML file."
            )
        notes += ("the archive is not encrypted, because archive_recipients is an empty list",)
    default_listen = DEFAULT_LISTEN._replace(host=ALL_INTERFACES) if read.get("container") else DEFAULT_LISTEN
    read["listen_given"] = "listen" in read or bind is not None or bind_in_file is not None
    read.setdefault("listen", default_listen)
    if port_in_file in (0, "0") and read.get("tls_port"):
        raise ConfigError("Here, port = 0 chooses a free port. To serve only TLS, set plain_ports = false.")
    if "listen" not in values:
        read["listen"] = _with_parts(read["listen"], bind_in_file, port_in_file)
    if bind is not None or port is not None:
        given["listen"] = read["listen"] = _with_parts(read["listen"], bind, port)
    if read.get("container"):
        read |= _container_addresses(read)
    for name in ("cluster_secret", "cluster_other_secret"):
        secret_file = read.get(f"{name}_file")
        if secret_file is not None and not read.get(name):
            read[name] = read_secret(secret_file)
    return dict(
        read,
        groups_given="groups" in read,
        flags=tuple((name, str(value)) for name, value in given.items() if not SETTING_BY_NAME[name].secret),
        file=file.absolute() if file else None,
        notes=notes,
        user_lines=user_lines,
        redis_files=redis_files,
    )


def _setting_of(variable: str) -> str:
    """Return the name that Redis would have for a REDRAFT_* variable's setting."""
    name = variable.removeprefix("REDRAFT_").lower().replace("_", "-")
    return ALIASES.get(name, name) if variable.startswith("REDRAFT_") and variable.isupper() else ""


def _from_variables(environ: Mapping[str, str]) -> dict[str, object]:
    """Return the settings and DATA_FILES that variables set, also under aliases.  May raise ConfigError."""
    values: dict[str, object] = {}
    for variable, value in environ.items():
        if reason := refusal(name := _setting_of(variable), value):
            raise ConfigError(f"{variable} {reason}. Remove the variable.")
        if name in DATA_FILES or name.replace("-", "_") in SETTING_BY_NAME:
            values[name.replace("-", "_")] = value
    return values | {each.name: environ[each.variable] for each in SETTINGS if each.variable in environ}


def _take_redis_files(in_file: dict[str, object], overrides: dict[str, object]) -> tuple[Path, ...]:
    """Remove the DATA_FILES from both, and return where Redis would have its data, the AOF first.

    Redis's `dir` is the data directory or, if that has its default name, also the directory above it.
    """
    rdb, folder, aof = (str(overrides.pop(name, in_file.pop(name, IMMUTABLE[name]))) for name in DATA_FILES)
    setting = SETTING_BY_NAME["dir"]
    own = setting.read(overrides.get("dir", in_file.get("dir", setting.default)))
    in_file_dir = setting.read(in_file.get("dir", own))
    directories = (own, *(each.parent for each in (own, in_file_dir) if each.name == setting.default.name))
    return tuple(each / name for each in directories for name in (f"{folder}/{aof}.manifest", aof, rdb))


def _with_parts(listen: Address, bind: object, port: object) -> Address:
    """Replace the host and the port of an address, unless they are None.  May raise ConfigError."""
    host = listen.host if bind is None else as_text(bind)
    if re.search(r"[\s,]|^[^:]*:\d+$", host):
        raise ConfigError(f'bind takes one host without a port, or * for all addresses, not "{host}".')
    where = join_host_port(host.strip("[]"), listen.port if port is None else port)
    return parse_address(where, any_port=True)._replace(given_peer_port=listen.given_peer_port)


def in_container(environ: Mapping[str, str]) -> bool:
    """Return whether REDRAFT_CONTAINER is on, as in the container image.  May raise ConfigError."""
    setting = SETTING_BY_NAME["container"]
    return bool(setting.read(environ.get(setting.variable, False)))


def _container_addresses(read: Mapping[str, Any]) -> dict[str, object]:
    """Return the default `advertise` and `published` settings for a node in a container.

    A container gets a new name and IP address each time it is created, so a node with no peers outside its
    container identifies itself by the loopback address.
    """
    listen: Address = read["listen"]
    others = [each for each in (*read.get("cluster", ()), read.get("join")) if each is not None]
    if not listen.is_wildcard or read.get("advertise") or not all(each.is_loopback for each in others):
        return {}
    own = listen._replace(host="::1" if ":" in listen.host else DEFAULT_LISTEN.host)
    return {"advertise": own, "published": not read.get("announce")}


def _read_file(path: Path, host: str) -> tuple[dict[str, object], tuple[str, ...], tuple[Directive, ...]]:
    """Read a TOML file or a redis.conf into (settings, warnings to log, `user` lines).

    `host` is the address to listen on if a redis.conf has no `bind`.
    """
    read = partial(read_text, what="The configuration file")
    text = read(path)
    if is_redis_conf(path, text):
        lines = list(directives_in(path, text, read))
        return *redis_conf_settings(lines, host), tuple(line for line in lines if line.name == "user")
    return _toml_settings(path, text), (), ()


def user_lines_in(path: Path) -> tuple[Directive, ...]:
    """Reread a configuration file and return its `user` lines.  May raise ConfigError."""
    read = partial(read_text, what="The configuration file")
    text = read(path)
    lines = directives_in(path, text, read) if is_redis_conf(path, text) else ()
    return tuple(line for line in lines if line.name == "user")


def read_secret(path: Path) -> str:
    """Read the cluster secret from a file, stripping white space.  May raise ConfigError."""
    if not (secret := read_text(path, "The cluster secret file").strip()):
        raise ConfigError(
            f"The cluster secret file {path} is empty: openssl rand -hex 32 makes a good secret."
        )
    return secret


def read_password(path: Path) -> str:
    """Return the password in a file, without surrounding white space; raises ConfigError."""
    lines = read_text(path, "The password file").strip().splitlines()
    if len(lines) != 1:
        raise ConfigError(f"The password file {path} has {len(lines)} lines: it must have just the password.")
    return lines[0]


def read_text(path: Path, what: str) -> str:
    """Read a UTF-8 file, or a UTF-16 file with a byte-order mark, and strip the mark.

    On failure, raise a ConfigError whose message starts with `what`.
    """
    try:
        data = path.read_bytes()
    except OSError as error:
        raise ConfigError(f"{what} {path} can't be read: {error.strerror}.") from None
    is_utf16 = data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))
    try:
        text = data.decode("utf-16" if is_utf16 else "utf-8-sig")
    except UnicodeDecodeError as error:
        line = data.count(b"\n", 0, error.start) + 1
        raise ConfigError(f"{what} {path} is not UTF-8 text (line {line}): save it as UTF-8.") from None
    if "\0" in text:
        raise ConfigError(f"{what} {path} has NUL characters, as UTF-16 text has: save it as UTF-8.")
    return text


def unknown_variables(environ: Mapping[str, str]) -> list[str]:
    """Return the REDRAFT_* variables that are not settings."""
    others = {name for name in environ if name.startswith("REDRAFT_")} - service_variables(environ)
    known = {*DATA_FILES, *SETTING_BY_NAME}
    return sorted(
        name for name in others - OTHER_VARIABLES if _setting_of(name).replace("-", "_") not in known
    )


def settings_in_file(path: Path) -> dict[str, object]:
    """Return a TOML file's values, keyed by setting name or by LISTEN_PARTS.  May raise ConfigError."""
    return _toml_settings(path, read_text(path, "The configuration file"))


def _toml_settings(path: Path, text: str) -> dict[str, object]:
    try:
        table = tomllib.loads(text)
    except tomllib.TOMLDecodeError as error:
        explanation = explain_toml_error(text, error, {*SETTING_BY_NAME, *LISTEN_PARTS})
        raise ConfigError(f"The configuration file {path} is not valid TOML: {explanation}") from None
    values: dict[str, object] = {}
    for key, value in table.items():
        name = key.replace("-", "_").lower()
        if name not in SETTING_BY_NAME and name not in LISTEN_PARTS:
            close = difflib.get_close_matches(name, SETTING_BY_NAME, n=1)
            hint = (
                f"did you mean {close[0]}?"
                if close
                else "docs/reference/configuration.md lists all settings."
            )
            raise ConfigError(f"The configuration file {path} sets {key}, which is not a setting: {hint}")
        if name in values:
            raise ConfigError(f"The configuration file {path} sets {name} twice: keep one of them.")
        values[name] = value
    return values
