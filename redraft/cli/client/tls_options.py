"""The TLS options of the commands that connect to a node, named as in redis-cli."""

from __future__ import annotations

import ssl
from pathlib import Path
from typing import Any, Final

from redraft.cli.client.kept_options import KeptOptions
from redraft.cli.client.local_path import LocalPath
from redraft.cli.client.own_node import needs_tls, node_context, own_node
from redraft.node.transport.certificates import load_authorities, load_certificate

_FILE: Final = {"type": LocalPath(), "metavar": "FILE"}
_DECLARED: Final[dict[str, dict[str, Any]]] = {
    "tls": {"is_flag": True, "help": "Connect with TLS. The next four options imply this."},
    "cacert": {**_FILE, "help": "The CA that signed the nodes' certificates. Default: the system's CAs."},
    "cert": {**_FILE, "help": "The client certificate."},
    "key": {**_FILE, "help": "The client certificate's private key, if it is in a separate file."},
    "sni": {"metavar": "NAME", "help": "The name in the nodes' certificates. Default: their host names."},
}


# The TLS options are eager, because the default of --at depends on them.
tls_options: Final = KeptOptions(
    {
        f"--{name}": {"envvar": f"REDRAFT_{name.upper()}", "is_eager": True, **details}
        for name, details in _DECLARED.items()
    }
)


def has_tls_options() -> bool:
    return any(tls_options.given.values())


def uses_tls() -> bool:
    """Return whether the running command connects with TLS."""
    node = own_node()
    return has_tls_options() or (node is not None and needs_tls(node))


def client_context(cacert: Path | None, cert: Path | None, key: Path | None) -> ssl.SSLContext:
    """Return a client TLS context, with the system's CAs if `cacert` is None.  Raises ConfigError."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    if cacert:
        load_authorities(context, cacert)
    else:
        context.load_default_certs()
    if cert:
        load_certificate(context, cert, key, "")
    return context


def given_context() -> ssl.SSLContext | None:
    """Return the running command's TLS context, or None if TLS is off.  Raises ConfigError."""
    if not uses_tls():
        return None
    given, node = tls_options.given, own_node()
    if node is not None and node.tls_port and not (given["cacert"] or given["cert"] or given["sni"]):
        return node_context(node)
    return client_context(given["cacert"], given["cert"], given["key"])


def given_server_name() -> str | None:
    return tls_options.given.get("sni")
