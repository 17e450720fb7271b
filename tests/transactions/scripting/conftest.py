"""Fixtures of the tests of scripts."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.support.server.harness import Site


@pytest.fixture
def site() -> Iterator[Site]:
    """Three groups; the keys a, b and c are each in another one."""
    with Site() as site:
        yield site
