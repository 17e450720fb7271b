"""A node's current certificates and cluster secrets, which can be replaced while it runs.

An update takes effect completely or not at all.  Existing connections keep their TLS context.
"""

from __future__ import annotations

import dataclasses
import logging
from collections.abc import Callable
from typing import Any, Final

import trio

from redraft.base.configuration.config import Config
from redraft.base.configuration.security_settings import TLS
from redraft.base.configuration.settings import SETTINGS
from redraft.base.errors import ConfigError
from redraft.base.files import file_versions
from redraft.node.transport.certificates import TlsContexts, load_contexts

RELOADABLE: Final = (
    *(each.name for each in SETTINGS if each.section == TLS and (each.live or each.secret)),
    *("cluster_secret", "cluster_secret_file", "cluster_other_secret", "cluster_other_secret_file"),
)
"""The TLS and secret settings that can be reloaded without a restart."""
CHECK_S: Final = 2.0
"""How often the certificate files are checked for changes."""
SETTLE_S: Final = 0.5
"""How long changed files must stay the same, because half of a chain or a CA bundle may look valid."""

log = logging.getLogger("redraft.node")


class Security:
    """Holds the TLS contexts and secrets in use.  Raises ConfigError if the certificates are unusable.

    Only the RELOADABLE settings in `config` are kept up to date.
    """

    def __init__(self, config: Config) -> None:
        self.config = self._loaded = config
        self._versions, self.contexts = _load(config)
        self._updated = trio.Event()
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
        self._use(config, *_load(config))

    def _use(self, config: Config, versions: object, contexts: TlsContexts) -> None:
        self.config, self._versions, self.contexts = config, versions, contexts
        self._updated.set()
        self._updated = trio.Event()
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

    async def follow_files(self) -> None:
        """Reload the certificates whenever their files change, and retry until they are usable."""
        failure = ""
        while True:
            while self.config.tls_cert_file is None:
                await self._updated.wait()
            await trio.sleep(CHECK_S)
            try:
                await self._renew()
                failure = ""
            # RuntimeError means that no thread could be started.
            except (ConfigError, OSError, RuntimeError) as error:
                if failure != str(error):
                    log.warning("keeping the current certificates, because the reload failed: %s", error)
                failure = str(error)

    async def _renew(self) -> None:
        config, updated = self.config, self._updated
        seen = await trio.to_thread.run_sync(_versions, config, abandon_on_cancel=True)
        if seen != self._versions:
            await trio.sleep(SETTLE_S)
            versions, contexts = await trio.to_thread.run_sync(_load, config, abandon_on_cancel=True)
            if versions == seen and not updated.is_set():  # SIGHUP or CONFIG SET may have come first.
                self._use(config, versions, contexts)
                log.info("reloaded the certificates, because their files have changed")

    def applied_to(self, config: Config) -> Config:
        """Return a copy of `config` with the TLS and secret settings that are currently in use."""
        return dataclasses.replace(config, **_reloadable(self.config))


def _versions(config: Config) -> object:
    own = config.tls_cert_file, config.tls_key_file, config.tls_client_cert_file, config.tls_client_key_file
    return file_versions((*own, config.tls_ca_cert_file, config.tls_ca_cert_dir))


def _load(config: Config) -> tuple[object, TlsContexts]:
    """Note the files' versions before reading them, so that a change in between isn't missed."""
    return _versions(config), load_contexts(config)


def _reloadable(config: Config) -> dict[str, Any]:
    return {name: getattr(config, name) for name in RELOADABLE}
