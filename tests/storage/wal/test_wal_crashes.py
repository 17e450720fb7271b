"""Power failures at any system call: no durable state is lost, and states are not mixed."""

from __future__ import annotations

import random
from dataclasses import replace

import pytest

from redraft.base.errors import CorruptionError
from redraft.simulation.checkers.group_log_model import GroupLogModel, change, state_of
from redraft.simulation.runs.log_run import LogRun
from redraft.simulation.world.disk import SimulatedFileSystem
from redraft.simulation.world.violations import ViolationError
from tests.storage.wal.small_log import DIRECTORY, SMALL, let_go, opened
from tests.support.campaign import runs, seeds
from tests.support.storage.faulty_file_system import FaultyFileSystem

GROUPS = (1, 2, 3)


OPTIONS = replace(
    SMALL, segment_bytes=16 << 10, first_segment_bytes=8 << 10, reserve_bytes=2 << 10, cache_bytes=4 << 10
)


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(2, 40))
def test_random_collections_and_crashes_lose_nothing(seed: int) -> None:
    assert LogRun(seed).execute().counts["recovery_of_the_log"] > 50


@pytest.mark.parametrize("call", ["sync", "sync_directory"])
def test_run_of_the_log_notices_missing_syncs(call: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(SimulatedFileSystem, call, lambda *_arguments: None)
    with pytest.raises(ViolationError):
        LogRun(1).execute()


def test_bit_flipped_in_a_collected_log_is_refused_or_harmless() -> None:
    """A flipped bit anywhere in a cleanly closed log is refused, or hit no live record."""
    seed = 31
    chance = random.Random(seed)
    print(f"seed {seed}")
    refused = harmless = 0
    files = FaultyFileSystem(seed)
    models = {group: GroupLogModel() for group in GROUPS}
    log = opened(files, OPTIONS)
    for _ in range(200):
        group = chance.choice(GROUPS)
        change(chance, models[group], log.group(group))
        log.collect(chance.choice([1000, 10_000]))
        log.sync()
    log.close()
    names = files.names(DIRECTORY)
    saved = {name: files.read_file(name) for name in names}
    flips = runs(50, 150)
    for _ in range(flips):
        for name in files.names(DIRECTORY):
            files.remove(DIRECTORY / name)
        for name, content in saved.items():
            fd = files.create(DIRECTORY / name)
            files.write(fd, content, 0)
            files.sync(fd)
            files.close(fd)
        name = chance.choice(names)
        files.flip(name, chance.randrange(len(saved[name])), chance.randrange(8))
        try:
            log = opened(files, OPTIONS)
        except CorruptionError as error:
            refused += name in str(error)
        else:
            harmless += 1
            assert [state_of(log.group(group)) for group in GROUPS] == [
                model.state() for model in models.values()
            ]
            let_go(log)
    assert refused + harmless == flips, "each refusal names the file"
    assert refused > flips // 15
