"""Power failures at any system call: no durable state is lost, and states are not mixed."""

from __future__ import annotations

import contextlib
import random
from collections.abc import Callable
from dataclasses import replace

import pytest

from redraft.base.errors import CorruptionError
from redraft.storage.wal import WriteAheadLog
from tests.storage.wal.group_log_model import GroupLogModel, State, change, state_of
from tests.storage.wal.small_log import DIRECTORY, SMALL, let_go, opened
from tests.support.campaign import runs, seeds, stride
from tests.support.storage.faulty_file_system import FaultyFileSystem

GROUPS = (1, 2, 3)


class History:
    """The states that may be found after a crash: those after each flush since the last durable one."""

    def __init__(self, log: WriteAheadLog, models: dict[int, GroupLogModel]) -> None:
        self._models = models
        self._states: list[tuple[int, list[State]]] = []
        self.durable = 0
        self.flushed(log.flush())

    def flushed(self, sequence: int) -> None:
        """Record the state after a flush."""
        self._states.append((sequence, [model.state() for model in self._models.values()]))

    def only(self, sequence: int) -> None:
        """Later crashes must leave the state that was found."""
        self._states = [(sequence, [model.state() for model in self._models.values()])]

    def check(self, log: WriteAheadLog) -> None:
        """Assert that the log is in one of these states, and set the models to it."""
        found = [state_of(log.group(group)) for group in self._models]
        allowed = [state for sequence, state in self._states if sequence >= self.durable]
        allowed.append(self._states[-1][1])
        assert found in allowed, f"not a state since batch {self.durable}"
        for model, state in zip(self._models.values(), found, strict=True):
            model.base, model.base_term = state.first_index - 1, state.base_term
            model.entries, model.hard_state = list(state.entries), state.hard_state


class PowerCutError(Exception):
    """A simulated power failure."""


def cut_at(files: FaultyFileSystem, count: int) -> None:
    """Fail the power before the count-th call that changes the disk."""
    left = count

    def before_change() -> None:
        nonlocal left
        left -= 1
        if left <= 0:
            raise PowerCutError

    files.before_change = before_change


def live(
    chance: random.Random, log: WriteAheadLog, history: History, models: dict[int, GroupLogModel], steps: int
) -> None:
    """Change groups, flush, write and collect garbage, and record the states."""
    for _ in range(steps):
        group = chance.choice(list(models))
        change(chance, models[group], log.group(group))
        if chance.random() < 0.6:
            # What a step of the collection flushes changes no state: it has that of the flush before it.
            history.flushed(log.flush())
            log.collect(chance.choice([1000, 10_000]))
            log._end_bulk()
            history.flushed(log.flush())
        if chance.random() < 0.6:
            log.step()
            history.durable = log.take_durable()


def fresh_disk(seed: int) -> tuple[FaultyFileSystem, random.Random]:
    """Return a simulated disk and a random generator."""
    print(f"seed {seed}")
    return FaultyFileSystem(seed), random.Random(seed)


OPTIONS = replace(
    SMALL, segment_bytes=16 << 10, first_segment_bytes=8 << 10, reserve_bytes=2 << 10, cache_bytes=4 << 10
)


def crash_and_check(
    files: FaultyFileSystem, log: WriteAheadLog, history: History, crash: Callable[[], None], starts: int = 0
) -> WriteAheadLog:
    """Crash, restart several times, and check that the log is in an expected state.

    The state found by one start may have been used, so each later start must find it too.
    """
    let_go(log)
    files.before_change = lambda: None
    crash()
    for _ in range(starts):
        cut_at(files, files.random.randrange(1, 60))
        with contextlib.suppress(PowerCutError):
            log = WriteAheadLog.open(DIRECTORY, OPTIONS, files)
            history.check(log)
            history.only(log.flush())
            log.step()
            let_go(log)
        files.before_change = lambda: None
        crash()
    log = opened(files, OPTIONS)
    history.check(log)
    return log


@pytest.mark.parametrize("seed", seeds(3, 40))
def test_random_collections_and_crashes_lose_nothing(seed: int) -> None:
    """Random operations with a power failure at any call leave a state of the model."""
    files, chance = fresh_disk(seed)
    models = {group: GroupLogModel() for group in GROUPS}
    log = opened(files, OPTIONS)
    for _ in range(8):
        history = History(log, models)
        history.durable = log.take_durable()
        cut_at(files, chance.randrange(10, 400))
        with contextlib.suppress(PowerCutError):
            live(chance, log, history, models, 150)
        crash = chance.choice([files.crash, files.crash, files.kill])
        log = crash_and_check(files, log, history, crash, starts=chance.choice([0, 0, 1, 5]))
    let_go(log)


@pytest.mark.slow
@pytest.mark.parametrize("keep", ["nothing", "all", "some"])
def test_power_cut_before_any_call_of_a_collection_is_harmless(keep: str) -> None:
    """The same run fails before each call that changes the disk, by default before every fourth."""
    count = apart = stride(4)
    done = False
    while not done:
        files, chance = FaultyFileSystem(7), random.Random(7)
        models = {group: GroupLogModel() for group in GROUPS}
        log = opened(files, OPTIONS)
        history = History(log, models)
        cut_at(files, count)
        try:
            live(chance, log, history, models, 70)
            done = True
        except PowerCutError:
            count += apart
        log = crash_and_check(files, log, history, lambda files=files: files.crash(keep))  # type: ignore[misc]
        let_go(log)
    assert count > 150


def test_power_cut_during_recovery_is_harmless() -> None:
    """Recovery itself may be interrupted repeatedly.  It removes only what is not needed."""
    for seed in seeds(1, 15):
        files, chance = fresh_disk(seed)
        models = {group: GroupLogModel() for group in GROUPS}
        log = opened(files, OPTIONS)
        history = History(log, models)
        live(chance, log, history, models, 150)
        let_go(log)
        files.crash()
        for count in range(1, 12):
            cut_at(files, count)
            with contextlib.suppress(PowerCutError):
                let_go(WriteAheadLog.open(DIRECTORY, OPTIONS, files))
            files.before_change = lambda: None
            files.crash()
        log = opened(files, OPTIONS)
        history.check(log)
        let_go(log)


def test_bit_flipped_in_a_collected_log_is_refused_or_harmless() -> None:
    """A flipped bit anywhere in a cleanly closed log is refused, or hit no live record."""
    seed = 31
    chance = random.Random(seed)
    print(f"seed {seed}")
    refused = harmless = 0
    files = FaultyFileSystem(seed)
    models = {group: GroupLogModel() for group in GROUPS}
    log = opened(files, OPTIONS)
    live(chance, log, History(log, models), models, 200)
    log.close()
    names = files.names(DIRECTORY)
    saved = {name: files.content(name) for name in names}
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
