"""The episodes of drawn entries find a broken law without a model or a scenario."""

from __future__ import annotations

import pytest

from redraft.replica.state import eviction
from redraft.simulation.campaign import Failure, Search, Way, run_seed
from redraft.simulation.state import run
from redraft.storage.keyspace.keyspace import Keyspace


def nothing(*_arguments: object) -> None:
    pass


def all_keys(_keyspace: Keyspace, keys: list[bytes]) -> list[bytes]:
    return keys


@pytest.mark.slow
@pytest.mark.parametrize(
    ("owner", "name", "complaint"),
    [
        (Keyspace, "undo_command", "journal|has failed, but changed"),
        (Keyspace, "has_changed", "WATCH misses"),
        (Keyspace, "free_dropped", "journal"),
        (eviction, "without_uploads", "eviction.py"),
    ],
)
def test_search_finds_function_that_does_nothing(monkeypatch, owner, name, complaint):
    monkeypatch.setattr(run, "EPISODES", 0)
    monkeypatch.setattr(owner, name, all_keys if owner is eviction else nothing)
    results = (run_seed(seed, Search(Way.STATE)) for seed in range(1, 10))
    failure = next(each for each in results if isinstance(each, Failure))
    assert any(each in failure.what for each in complaint.split("|"))
