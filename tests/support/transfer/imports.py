"""Fixtures and steps for imports from a real redis-server."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

import pytest

from redraft.cli.main import run
from redraft.tools.client import Client
from redraft.tools.transfer import follower
from redraft.tools.transfer.psync_import import PsyncImport
from redraft.tools.transfer.replication import ReplicationLink
from redraft.tools.transfer.reporter import SILENT
from redraft.tools.transfer.source import Source
from redraft.tools.transfer.target import Target
from tests.support.cluster.harness import Cluster
from tests.support.transfer.real_redis import client_of, running

Output = pytest.CaptureFixture[str]


@pytest.fixture
def node(cluster: Cluster) -> Iterator[Client]:
    with client_of(cluster.nodes[0].port) as client:
        client.call("FUNCTION", "FLUSH")
        yield client
        client.call("FUNCTION", "FLUSH")


@pytest.fixture
def source(tmp_path: Path) -> Iterator[Client]:
    with running(tmp_path) as client:
        yield client


def at(node: Client, *words: object) -> int:
    return run([*map(str, words), "--at", str(node.endpoint.address)])


def send(client: Client, commands: str) -> None:
    client.call_all([each.split() for each in commands.split(";")])


@contextmanager
def following(source: Client, node: Client) -> Iterator[follower.Follower]:
    """Load a snapshot; the test decides when commands are applied."""
    with closing(ReplicationLink(source.endpoint)) as link:
        link.request_snapshot()
        yield PsyncImport(link, Source(source, 0), Target(node), SILENT).load_snapshot()


def catch_up(applying: follower.Follower, source: Client) -> None:
    while applying.position.offset < Source(source, 0).offset(applying.position.history):
        applying.advance()
