"""Writes settings into the configuration file (CONFIG REWRITE); comments and all other lines stay."""

from __future__ import annotations

import os
import re
import shutil
import tempfile
from collections.abc import Iterable
from pathlib import Path

import tomlkit
from tomlkit.exceptions import TOMLKitError

from redraft.base.config import Config
from redraft.base.config_loader import read_text
from redraft.base.errors import ConfigError
from redraft.base.settings import SETTING_BY_NAME


def rewrite_config(path: Path, config: Config, names: Iterable[str]) -> None:
    """Replace the file by one with the current values of these settings, as UTF-8; raises ConfigError."""
    path = path.resolve()
    try:
        document = tomlkit.parse(read_text(path, "The configuration file"))
        spelled = {key.replace("-", "_").lower(): key for key in document}
        for name in sorted(names):
            text = SETTING_BY_NAME[name].show(getattr(config, name))
            document[spelled.get(name, name)] = int(text) if re.fullmatch(r"0|-?[1-9][0-9]*", text) else text
        _replace(path, document.as_string().encode())
    except (OSError, TOMLKitError) as error:
        raise ConfigError(f"The configuration file {path} can't be rewritten: {error}.") from None


def _replace(path: Path, data: bytes) -> None:
    descriptor, draft = tempfile.mkstemp(dir=path.parent, prefix=path.name)
    try:
        with os.fdopen(descriptor, "wb") as file:
            shutil.copymode(path, draft)
            file.write(data)
            file.flush()
            os.fsync(descriptor)
        os.replace(draft, path)
    finally:
        Path(draft).unlink(missing_ok=True)
    directory = os.open(path.parent, os.O_RDONLY)
    try:
        os.fsync(directory)
    finally:
        os.close(directory)
