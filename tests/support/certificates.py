"""A CA for tests, whose certificates are files."""

from __future__ import annotations

import ssl
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import trustme

from tests.support.cluster.ports import HOST, LOCALHOST


class Authority:
    """A new CA in `directory`; `file` has its own certificate."""

    def __init__(self, directory: Path) -> None:
        directory.mkdir(exist_ok=True)
        self._ca = trustme.CA()
        self._issued = 0
        self.file = directory / "ca.crt"
        self._ca.cert_pem.write_to_path(self.file)

    def issue(self, *hosts: str, expired: bool = False) -> Path:
        """Return a file with a new certificate for `hosts`, by default the tests' own, and its key."""
        self._issued += 1
        path = self.file.with_name(f"{self._issued}.pem")
        end = datetime(2001, 1, 1, tzinfo=UTC) if expired else None
        issued = self._ca.issue_cert(*(hosts or (HOST, LOCALHOST)), not_after=end)
        issued.private_key_and_cert_chain_pem.write_to_path(path)
        return path

    def settings(self, **others: object) -> dict[str, Any]:
        """Return the settings of a node with a new certificate."""
        return {"tls_cert_file": self.issue(), "tls_ca_cert_file": self.file, **others}

    def context(self, certificate: Path | None, *, server_side: bool = False) -> ssl.SSLContext:
        """Return a context that trusts this CA, and presents any certificate."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER if server_side else ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname = False
        context.load_verify_locations(self.file)
        if certificate is not None:
            context.load_cert_chain(certificate)
        return context
