"""Finds the node in the current container, so that commands run there need no flags.

The node's settings say where it listens and whether it needs TLS.  They are loaded as the node loaded them:
from the environment, and from the flags and config file path that the node saved in its data directory.  The
command's own options take priority, and a command aimed at another node uses none of these settings.
"""

from __future__ import annotations

import os
import ssl
from pathlib import Path
from typing import Final

import click
import msgspec

from redraft.base.address import Address, parse_address
from redraft.base.configuration.config import Config
from redraft.base.configuration.config_loader import in_container, load_config
from redraft.base.errors import ConfigError
from redraft.base.local_login import FLAGS
from redraft.cli.client.kept_options import command_state
from redraft.node.transport.certificates import load_authorities, load_certificate

_OWN_NODE: Final = "redraft.own_node"


def own_node() -> Config | None:
    """Return the settings of the container's node if the running command targets that node, or else None."""
    return command_state().get(_OWN_NODE)


def choose_node(context: click.Context, at: str | None, *, tls: bool) -> str | None:
    """Return the address that a command should contact, or None to use the default.

    `at` is the value of --at, and `tls` says whether any TLS option was given.
    """
    config = _load()
    if config is None:
        return at
    port = config.tls_port if config.tls_port and (tls or needs_tls(config)) else config.port
    host = config.host
    if config.listen.is_wildcard:
        host = "::1" if ":" in host else "127.0.0.1"
    given = Address(host, port) if at is None else parse_address(at)
    if given.port == port and given.host in (host, "localhost", config.own_address.host):
        context.meta[_OWN_NODE] = config
    return given.client if at is None else at


def _load() -> Config | None:
    if not in_container(os.environ) or not (directory := os.environ.get("REDRAFT_DIR")):
        return None
    path = Path(directory, FLAGS)  # The flags file is missing early in the node's first start.
    try:
        flags = msgspec.json.decode(path.read_bytes(), type=dict[str, str]) if path.exists() else {}
        file = flags.pop("config", None)
        return load_config(flags, file=Path(file) if file else None, environ=os.environ)
    except (
        OSError,
        msgspec.MsgspecError,
        ConfigError,
    ):  # A config file is unreadable or is being edited.
        return None


def needs_tls(config: Config) -> bool:
    """Return whether the CLI should use TLS: the node has no plain ports, or peer traffic uses TLS."""
    return bool(config.tls_port) and (not config.plain_ports or config.tls_cluster == "yes")


def node_context(config: Config) -> ssl.SSLContext:
    """Return a client TLS context built from a node's certificate files.  Raises ConfigError.

    The context trusts the node's own certificate and its CA.  Like the nodes, it doesn't verify host names.
    """
    assert config.tls_cert_file is not None
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    load_authorities(context, config.tls_cert_file)
    if config.has_tls_ca:
        load_authorities(context, config.tls_ca_cert_file, config.tls_ca_cert_dir)
    if config.tls_client_cert_file is not None:
        files = config.tls_client_cert_file, config.tls_client_key_file, config.tls_client_key_file_pass
        load_certificate(context, *files)
    elif config.tls_auth_clients == "yes":
        load_certificate(context, config.tls_cert_file, config.tls_key_file, config.tls_key_file_pass)
    return context
