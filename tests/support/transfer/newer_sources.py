"""Fixtures that start Redis 8 and Valkey 9 as the sources of imports."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from redraft.tools.client import Client
from tests.support import redis_server
from tests.support.redis_server import REDIS_8, VALKEY_9
from tests.support.transfer.real_redis import running


@pytest.fixture(params=[REDIS_8, VALKEY_9])
def program(request: pytest.FixtureRequest) -> str:
    return redis_server.program(request.param)


@pytest.fixture
def source(program: str, tmp_path: Path) -> Iterator[Client]:
    flags = ("--appendonly", "yes", "--appendfsync", "no", "--aof-timestamp-enabled", "yes")
    with running(tmp_path, *flags, program=program) as client:
        yield client
