"""Gives a long-running command endpoints whose password files and certificates it can read again."""

from __future__ import annotations

import ssl
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from pathlib import Path

import click

from redraft.base.address import Address
from redraft.base.local_login import LOCAL_LOGIN
from redraft.cli.client.credentials import given_credentials, login_options
from redraft.cli.client.node_client import node_endpoint
from redraft.cli.client.tls_options import client_context, given_context
from redraft.cli.data.source_options import source_endpoint, source_options
from redraft.tools.client import Endpoint


def renewable_endpoints(source: str, address: Address, timeout_s: float) -> tuple[Endpoint, Endpoint]:
    """Return the endpoints of the running command's source and node."""
    # A replicator checks the cluster's role instead of its ID, because it may fill an empty replacement.
    return _source(source, timeout_s), replace(renewable_node(address, timeout_s), cluster=None)


def _source(source: str, timeout_s: float) -> Endpoint:
    given = source_options.given
    path = None if given["source_askpass"] else given["source_password_file"]
    load_tls = partial(client_context, given["source_cacert"], given["source_cert"], given["source_key"])
    return _renewable(source_endpoint(source, timeout_s, given), path, load_tls)


def renewable_node(address: Address, timeout_s: float) -> Endpoint:
    context, given, login = click.get_current_context(), login_options.given, given_credentials(address)
    path = None if given["askpass"] else given["password_file"]
    if login is not None and login.directory is not None:
        path = login.directory / LOCAL_LOGIN

    def load_tls() -> ssl.SSLContext | None:
        with context.scope(cleanup=False):  # The caller may be another thread.
            return given_context()

    return _renewable(node_endpoint(address, timeout_s), path, load_tls)


def _renewable(
    endpoint: Endpoint, path: Path | None, load_tls: Callable[[], ssl.SSLContext | None]
) -> Endpoint:
    is_file = path is not None and path.is_file()  # A pipe can be read only once.
    return replace(
        endpoint, password_file=path if is_file else None, load_tls=load_tls if endpoint.tls else None
    )
