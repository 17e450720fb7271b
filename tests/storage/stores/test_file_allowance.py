"""The stores of a process divide its open files."""

from __future__ import annotations

import resource

import pytest

from redraft.storage.stores.file_allowance import STORE_FILES_MIN, FileAllowance


def allowance(monkeypatch: pytest.MonkeyPatch, limit: int, stores: int) -> FileAllowance:
    """Return that of a node that starts with so many stores."""
    monkeypatch.setattr(resource, "getrlimit", lambda _kind: (limit, limit))
    files = FileAllowance()
    files.plan(clients=10_000, stores=stores)
    return files


@pytest.mark.parametrize("at_start", [0, 3, 128])
def test_stores_leave_the_files_of_clients_alone(monkeypatch: pytest.MonkeyPatch, at_start: int) -> None:
    """Also those that come later; those of the start get alike, and a closed one's files are used again."""
    files = allowance(monkeypatch, 65_536, at_start)
    granted = [files.take(store) for store in range(256)]
    assert sum(granted) <= 65_536 - 10_000
    assert min(granted) > STORE_FILES_MIN
    assert all(abs(each - granted[0]) <= 1 for each in granted[:at_start])
    for store in range(256):
        files.release(store)
    assert files.take(0) == granted[0]


def test_low_limit_is_logged_once(monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture) -> None:
    """RocksDB needs some files in any case."""
    files = allowance(monkeypatch, 1024, 128)
    assert {files.take(store) for store in range(128)} == {STORE_FILES_MIN}
    assert caplog.text.count("ulimit -n") == 1


@pytest.mark.parametrize("at_start", [0, 1])
def test_first_store_may_have_all_the_data(monkeypatch: pytest.MonkeyPatch, at_start: int) -> None:
    assert allowance(monkeypatch, 65_536, at_start).take(0) > 6000
