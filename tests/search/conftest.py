"""Provides a cluster in this process, with three nodes and three groups, for tests that leave it healthy."""

from __future__ import annotations

import pytest

from tests.support.server.served_cluster import ServedCluster


@pytest.fixture(scope="module")
def shared_site():
    with ServedCluster() as site:
        yield site


@pytest.fixture
def client(shared_site):
    """The client speaks RESP2 to node 1.  The cluster has no keys and no indexes."""
    client = shared_site.client()
    assert client.call("FLUSHALL") == "OK"
    return client
