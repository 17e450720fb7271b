"""The node of `--at`, with the running command's login and TLS options, for `tools.transfer.client`."""

from __future__ import annotations

from redraft.base.address import parse_address
from redraft.base.errors import ConfigError
from redraft.cli.client.credentials import HOW_TO_LOG_IN, Credentials, cluster_credentials, given_credentials
from redraft.cli.client.own_node import own_node
from redraft.cli.client.tls_options import given_context, given_server_name
from redraft.tools.transfer.client import Endpoint

TIMEOUT_SECONDS_MAX = 1_000_000


def node_endpoint(at: str, timeout_s: float) -> Endpoint:
    """Return how to reach the node at `HOST:PORT`; raises ConfigError."""
    if not 0 < timeout_s <= TIMEOUT_SECONDS_MAX:
        raise ConfigError(f"--timeout must be above 0 and at most {TIMEOUT_SECONDS_MAX:,} seconds.")
    address = parse_address(at)
    return Endpoint(
        address,
        _words(given_credentials(address)),
        given_context(),
        given_server_name(),
        timeout_s,
        login_hint=HOW_TO_LOG_IN,
        cluster_login=None if own_node() is None else _words(cluster_credentials()),
    )


def _words(credentials: Credentials | None) -> tuple[str, ...]:
    return (credentials.user, credentials.password) if credentials else ()
