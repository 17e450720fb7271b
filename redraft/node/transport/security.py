"""The certificates and cluster secrets that a node uses now; they change while it runs.

A change takes effect as a whole or not at all.  Connections keep the context that they were made with.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable
from typing import Any, Final

from redraft.base.configuration.config import Config
from redraft.base.configuration.security_settings import TLS
from redraft.base.configuration.settings import SETTINGS
from redraft.node.transport.certificates import load_contexts

RELOADABLE: Final = (
    *(each.name for each in SETTINGS if each.section == TLS and (each.live or each.secret)),
    *("cluster_secret", "cluster_secret_file", "cluster_other_secret", "cluster_other_secret_file"),
)
"""The settings that a running node can take over."""


class Security:
    """Of `config` only the RELOADABLE settings are kept current.  Raises ConfigError."""

    def __init__(self, config: Config) -> None:
        self.config = self._loaded = config
        self.contexts = load_contexts(config)
        self._watchers: list[Callable[[], None]] = []

    def watch(self, changed: Callable[[], None]) -> None:
        """Call `changed` now and after each change."""
        self._watchers.append(changed)
        changed()

    def forget_watchers(self) -> None:
        """The node that has watched has ended, and another one follows in this process."""
        self._watchers.clear()

    def update(self, config: Config) -> None:
        """Use these settings, and read the certificates again (CONFIG SET); raises ConfigError."""
        self.contexts, self.config = load_contexts(config), config
        for changed in self._watchers:
            changed()

    def reload(self, loaded: Config) -> None:
        """Like `update`, with what was edited since the configuration was last loaded (SIGHUP).

        So the renewal of a certificate does not undo a CONFIG SET.
        """
        before = _reloadable(self._loaded)
        edited = {name: value for name, value in _reloadable(loaded).items() if value != before[name]}
        self.update(dataclasses.replace(self.config, **edited))
        self._loaded = loaded

    def applied_to(self, config: Config) -> Config:
        """Return `config` with the settings that are in force here."""
        return dataclasses.replace(config, **_reloadable(self.config))


def _reloadable(config: Config) -> dict[str, Any]:
    return {name: getattr(config, name) for name in RELOADABLE}
