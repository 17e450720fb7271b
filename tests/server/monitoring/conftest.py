"""The fixture of these tests."""

import pytest

from tests.support.server.watched_cluster import WatchedCluster


@pytest.fixture
def site():
    with WatchedCluster() as cluster:
        yield cluster
