"""A node's current certificates and cluster secrets, which can be replaced while it runs.

An update takes effect completely or not at all.  Existing connections keep their TLS context.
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
"""The TLS and secret settings that can be reloaded without a restart."""


class Security:
    """Holds the TLS contexts and secrets in use.  Raises ConfigError if the certificates are unusable.

    Only the RELOADABLE settings in `config` are kept up to date.
    """

    def __init__(self, config: Config) -> None:
        self.config = self._loaded = config
        self.contexts = load_contexts(config)
        self._watchers: list[Callable[[], None]] = []

    def watch(self, changed: Callable[[], None]) -> None:
        """Call `changed` now and after each change."""
        self._watchers.append(changed)
        changed()

    def forget_watchers(self) -> None:
        """Drop the change callbacks of a stopped node, before another node starts in this process."""
        self._watchers.clear()

    def update(self, config: Config) -> None:
        """Apply new settings and reload the certificates, for CONFIG SET.  Raises ConfigError."""
        self.contexts, self.config = load_contexts(config), config
        for changed in self._watchers:
            changed()

    def reload(self, loaded: Config) -> None:
        """Reload the certificates on SIGHUP, and apply only the settings edited since the last load.

        Renewing a certificate therefore doesn't undo an earlier CONFIG SET.
        """
        before = _reloadable(self._loaded)
        edited = {name: value for name, value in _reloadable(loaded).items() if value != before[name]}
        self.update(dataclasses.replace(self.config, **edited))
        self._loaded = loaded

    def applied_to(self, config: Config) -> Config:
        """Return a copy of `config` with the TLS and secret settings that are currently in use."""
        return dataclasses.replace(config, **_reloadable(self.config))


def _reloadable(config: Config) -> dict[str, Any]:
    return {name: getattr(config, name) for name in RELOADABLE}
