"""The replicator's connection, which outlasts outages, full clusters and renewed credentials."""

from __future__ import annotations

import socket
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from typing import Any, Final

from redraft.base.configuration.config_loader import read_password
from redraft.base.errors import ConfigError
from redraft.commands.errors import OVER_MEMORY
from redraft.tools.client import RETRY_LAST_SECONDS, Client, Endpoint, T, UnavailableError
from redraft.tools.standby.role import ChangedClusterError

LOGIN_PAUSE_S: Final = 2.0
"""The pause after a refused password, because nodes delay the logins of a client that fails often."""
_FULL: Final = (OVER_MEMORY.decode(), "MISCONF ")


class PatientClient(Client):
    """A client that retries forever, rotating through the alternative endpoints in `spares`."""

    def __init__(
        self, endpoint: Endpoint, on_outage: Callable[[UnavailableError], None], *, is_proven: bool = True
    ) -> None:
        """`is_proven` says that the login has worked before, so a refusal may be a renewal in progress."""
        super().__init__(endpoint)
        self.spares: list[Endpoint] = []
        self._on_outage, self._is_proven = on_outage, is_proven

    def retry(self, attempt: Callable[[], T]) -> T:
        """Repeat `attempt` while the cluster is unavailable or full."""
        while True:
            try:
                return attempt()
            except UnavailableError as error:
                self.close()
                self._on_outage(error)
            self.endpoint, *self.spares = *self.spares, self.endpoint
            time.sleep(RETRY_LAST_SECONDS / (2 + len(self.spares)))

    def checked(self, reply: Any, subject: str = "") -> Any:
        """Check a reply, treating a lack of space or an outdated password file as a temporary outage."""
        if not isinstance(reply, Exception):
            return reply
        if any(text in str(reply) for text in _FULL):
            raise UnavailableError(f"The {self.endpoint} is full: {reply}")
        if str(reply).startswith("NOTOWNER"):
            raise ChangedClusterError(f"The {self.endpoint} no longer knows this replicator.")
        if str(reply).startswith("WRONGPASS") and self._is_proven and (path := self.endpoint.password_file):
            time.sleep(LOGIN_PAUSE_S)
            raise UnavailableError(f"The {self.endpoint} refuses the password in {path}.")
        return super().checked(reply, subject)

    def error_for(self, error: Exception, is_connecting: bool) -> Exception:
        """Treat every failure of a connection as an outage, because another node may work."""
        return UnavailableError(str(super().error_for(error, is_connecting)))

    def _connected(self) -> socket.socket:
        if self._socket is None:
            self.endpoint = renewed(self.endpoint)
        return super()._connected()


def renewed(endpoint: Endpoint) -> Endpoint:
    """Reread an endpoint's password and certificates.  A file that is being replaced keeps its old value."""
    if (path := endpoint.password_file) and endpoint.login:
        with suppress(ConfigError):
            endpoint = replace(endpoint, login=(*endpoint.login[:-1], read_password(path)))
    if endpoint.load_tls:
        with suppress(ConfigError):
            endpoint = replace(endpoint, tls=endpoint.load_tls())
    return endpoint
