"""Turns the settings of a test into the environment of its nodes, after checking them."""

from __future__ import annotations

import difflib
import os
import sysconfig
from collections.abc import Mapping
from pathlib import Path
from typing import Final

import redraft
from redraft.base.configuration.config_loader import load_config
from redraft.base.configuration.setting_types import as_text
from redraft.base.configuration.settings import SETTING_BY_NAME
from redraft.base.errors import ConfigError

RESERVED: Final = frozenset((
    "listen", "advertise", "announce", "previous_address", "cluster", "join", "dir", "processes",
    "primary_port", "replica_port", "peer_port", "plain_ports", "logfile",
))  # fmt: skip
"""The settings that tests may not pass, because this package chooses addresses, files and processes."""


def checked_settings(settings: Mapping[str, object] | None) -> dict[str, str]:
    """Validate settings and return them as strings, with underscores in their names.  Raises ValueError."""
    checked = {name.replace("-", "_"): as_text(value) for name, value in (settings or {}).items()}
    for name in checked:
        if name not in SETTING_BY_NAME:
            close = difflib.get_close_matches(name, SETTING_BY_NAME, n=1)
            hint = f": did you mean {close[0]}?" if close else "."
            raise ValueError(f"redraft has no setting {name!r}{hint}")
        if name in RESERVED:
            raise ValueError(f"The setting {name} can't be passed, because redraft.testing chooses it.")
    try:
        load_config(checked)
    except ConfigError as error:
        raise ValueError(str(error)) from None
    return checked


def node_environment(settings: Mapping[str, str]) -> dict[str, str]:
    """Return this process's environment with these settings and no others.

    A node imports the same redraft as this process, even if that is not the installed one.
    """
    foreign = ("REDRAFT_", "NOTIFY_SOCKET")
    environment = {name: value for name, value in os.environ.items() if not name.startswith(foreign)}
    root = Path(redraft.__file__).resolve().parents[1]
    if root != Path(sysconfig.get_path("platlib")).resolve():
        environment["PYTHONPATH"] = os.pathsep.join(filter(None, (str(root), os.environ.get("PYTHONPATH"))))
    return environment | {SETTING_BY_NAME[name].variable: value for name, value in settings.items()}
