"""How `redraft import` reaches a running server: its URL, and the options that begin with `--source-`."""

from __future__ import annotations

import os
import re
from typing import Any, Final
from urllib.parse import unquote, urlsplit

import click

from redraft.base.address import Address
from redraft.base.configuration.config_loader import read_password
from redraft.cli.client.kept_options import KeptOptions
from redraft.cli.client.local_path import LocalPath
from redraft.cli.client.tls_options import client_context
from redraft.tools.client import Endpoint

_USES_TLS: Final = {"redis": False, "valkey": False, "rediss": True, "valkeys": True}
_HOW_TO_LOG_IN: Final = (
    "Put the user in the URL, and supply the password with --source-askpass, --source-password-file or "
    "REDRAFT_SOURCE_PASSWORD."
)
_HOW_TO_USE_TLS: Final = "If that is a TLS port, use rediss://."
_FILE: Final = {"type": LocalPath(), "metavar": "FILE"}
_DECLARED: Final[dict[str, dict[str, Any]]] = {
    "askpass": {"is_flag": True, "help": "Ask for the source's password."},
    "password-file": {
        **_FILE,
        "help": "Read the source's password from a file. Default: REDRAFT_SOURCE_PASSWORD.",
    },
    "cacert": {**_FILE, "help": "The CA that signed the source's certificate. Default: the system's CAs."},
    "cert": {**_FILE, "help": "The client certificate for the source."},
    "key": {**_FILE, "help": "The client certificate's private key, if it is in a separate file."},
    "sni": {"metavar": "NAME", "help": "The name in the source's certificate. Default: its host name."},
}
source_options: Final = KeptOptions({f"--source-{name}": details for name, details in _DECLARED.items()})


def is_server(source: str) -> bool:
    """Return whether an import source names a server: a non-bucket URL, or a HOST:PORT that is not a file."""
    return bool(re.match(r"(?is)(?!\s*(s3|gs|az)://).*://", source)) or (
        bool(re.fullmatch(r"[^/]+:\d+", source)) and not os.path.lexists(source)
    )


def source_endpoint(source: str, timeout_s: float, options: dict[str, Any]) -> Endpoint:
    """Return the source server's endpoint.  Error messages omit the URL, which may contain a password."""
    wrong = click.BadParameter(
        "expected redis://[USER@]HOST[:PORT], or rediss:// for TLS", param_hint="SOURCE"
    )
    try:
        url = urlsplit(source.strip() if "://" in source else f"redis://{source}")
        port = 6379 if url.port is None else url.port
    except ValueError:
        raise wrong from None
    if url.scheme not in _USES_TLS or not url.hostname or not port or url.query or url.fragment:
        raise wrong
    if url.path.strip("/"):
        raise click.BadParameter("all databases are imported: end the URL with the port", param_hint="SOURCE")
    if options["source_askpass"]:
        password = click.prompt("Password of the source", hide_input=True, err=True)
    elif options["source_password_file"]:
        password = read_password(options["source_password_file"])
    else:
        password = unquote(url.password or "") or os.environ.get("REDRAFT_SOURCE_PASSWORD", "")
    login = (unquote(url.username), password) if url.username else (password,) if password else ()
    cacert, cert, key, name = (options[f"source_{each}"] for each in ("cacert", "cert", "key", "sni"))
    tls = client_context(cacert, cert, key) if any((_USES_TLS[url.scheme], cacert, cert, key, name)) else None
    return Endpoint(
        Address(url.hostname, port), login, tls, name, timeout_s, "source", _HOW_TO_LOG_IN, _HOW_TO_USE_TLS
    )
