"""Fixtures of the front end's tests."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing

import pytest

from tests.support.commands.oracle import Oracle
from tests.support.server.harness import Site
from tests.support.server.served_cluster import ServedCluster


@pytest.fixture
def site() -> Iterator[Site]:
    """Three groups, all led here."""
    with Site() as site:
        yield site


@pytest.fixture(scope="session")
def redis_server() -> Iterator[Oracle]:
    """A redis-server to compare words with."""
    with closing(Oracle(databases=16)) as oracle:
        yield oracle


@pytest.fixture
def served() -> Iterator[ServedCluster]:
    """Three nodes with three groups."""
    with ServedCluster() as served:
        yield served
