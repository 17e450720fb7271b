"""Two clusters in memory for the tests of the follower."""

from __future__ import annotations

import pytest

from tests.support.backup.two_sites import Sites


@pytest.fixture
def sites(tmp_path, monkeypatch, caplog):
    with Sites(tmp_path, monkeypatch) as started:
        yield started
    assert not [each for each in caplog.get_records("call") if each.exc_info]


@pytest.fixture
def pair(sites):
    return sites.add(size=1, log_tail_bytes=0), sites.add(size=1, groups=2)


@pytest.fixture
def small_pair(sites):
    return sites.add(size=1, groups=1), sites.add(size=1, groups=1)
