"""The node of `--at`, with the running command's login and TLS options, for `redraft.transfer.client`."""

from __future__ import annotations

from redraft.base.address import parse_address
from redraft.base.errors import ConfigError
from redraft.cli.credentials import HOW_TO_LOG_IN, given_credentials
from redraft.cli.tls_options import given_context, given_server_name
from redraft.transfer.client import Endpoint

TIMEOUT_SECONDS_MAX = 1_000_000


def node_endpoint(at: str, timeout_s: float) -> Endpoint:
    """Return how to reach the node at `HOST:PORT`; raises ConfigError."""
    if not 0 < timeout_s <= TIMEOUT_SECONDS_MAX:
        raise ConfigError(f"--timeout must be above 0 and at most {TIMEOUT_SECONDS_MAX:,} seconds.")
    address = parse_address(at)
    given = given_credentials(address)
    login = (given.user, given.password) if given else ()
    return Endpoint(address, login, given_context(), given_server_name(), timeout_s, login_hint=HOW_TO_LOG_IN)
