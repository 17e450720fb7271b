"""Fixtures of the cluster tests."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.cluster.harness import Cluster


@pytest.fixture(scope="package")
def shared_cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Three nodes and three groups for many tests, which use it by way of `cluster`."""
    with Cluster(tmp_path_factory.mktemp("cluster")) as started:
        yield started


@pytest.fixture
def cluster(shared_cluster: Cluster) -> Cluster:
    """The shared cluster without keys, all nodes running.

    A test may kill, stop and restart nodes.  One that adds or removes some or migrates slots starts its own.
    """
    shared_cluster.start()
    with shared_cluster.client(0) as client:
        client.flushall()
    return shared_cluster


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    """Where a test that breaks things starts a cluster of its own."""
    return tmp_path
