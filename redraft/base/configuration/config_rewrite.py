"""Writes settings to the configuration file for CONFIG REWRITE, preserving comments and other lines."""

from __future__ import annotations

import re
from collections.abc import Iterable
from pathlib import Path

import tomlkit
from tomlkit.exceptions import TOMLKitError

from redraft.base.configuration.config import Config
from redraft.base.configuration.config_loader import read_text
from redraft.base.configuration.redis_conf_syntax import is_redis_conf, quoted
from redraft.base.configuration.redis_settings import BUFFER_LIMITS
from redraft.base.configuration.settings import SETTING_BY_NAME
from redraft.base.errors import ConfigError
from redraft.base.files import replace_file


def rewrite_config(path: Path, config: Config, names: Iterable[str]) -> None:
    """Atomically rewrite the file as UTF-8 with the named settings updated.  May raise ConfigError."""
    path = path.resolve()
    try:
        text = read_text(path, "The configuration file")
        rewrite = _as_redis_conf if is_redis_conf(path, text) else _as_toml
        replace_file(path, rewrite(text, config, sorted(names)).encode())
    except (OSError, TOMLKitError) as error:
        raise ConfigError(f"The configuration file {path} can't be rewritten: {error}.") from None


def _shown(config: Config, name: str) -> str:
    return SETTING_BY_NAME[name].show(getattr(config, name))


def _as_toml(text: str, config: Config, names: list[str]) -> str:
    document = tomlkit.parse(text)
    spelled = {key.replace("-", "_").lower(): key for key in document}
    for name in names:
        value = _shown(config, name)
        document[spelled.get(name, name)] = int(value) if re.fullmatch(r"0|-?[1-9][0-9]*", value) else value
    return document.as_string()


def _as_redis_conf(text: str, config: Config, names: list[str]) -> str:
    """Move the settings to the end, where they override aliases and included files."""
    newline = "\r\n" if "\r\n" in text else "\n"
    text = re.sub(r"\r(?!\n)", newline, text)
    text += "" if text.endswith("\n") else newline
    for head, words in dict(_directive(config, name) for name in names).items():
        # Keep a buffer limit line that covers several client classes, since the others still need it.
        rest = r"(?:[ \t]+\S+){3}[ \t]*" if len(words) > 1 else r"[ \t][^\r\n]*"
        text = re.sub(rf"(?im)^[ \t]*{head}{rest}\r?\n", "", text)
        text += " ".join((head, *map(quoted, words))) + newline
    return text


def _directive(config: Config, name: str) -> tuple[str, list[str]]:
    """Return a setting's directive as Redis spells it, and the directive's arguments."""
    for kind, fields in BUFFER_LIMITS.items():
        if name in fields:
            return f"client-output-buffer-limit {kind}", [_shown(config, field) for field in fields]
    if name == "log_level":
        return "loglevel", [config.log_level.replace("info", "notice").replace("error", "nothing")]
    value = getattr(config, name)
    return name.replace("_", "-"), [
        str(value.absolute()) if isinstance(value, Path) else _shown(config, name)
    ]
