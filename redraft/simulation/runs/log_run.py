"""Runs of the write-ahead log alone, against a model, with over a hundred recoveries in each.

Groups append, overwrite, compact and vote, while the log's threads take steps in any order.  The process is
stopped, killed or loses power before any change to a file, also while it recovers.  Calls fail and the disk
fills up.  Copies of the disk lose power or are damaged along the way.

- A running log always reads as its model does.
- Recovery finds all groups as of one flush, no older than the last that was reported as durable or recovered.
- A damaged log does the same or is refused, and no other log is refused.
"""

from __future__ import annotations

import errno
import random
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace

from redraft.base.errors import CorruptionError, DirectoryError, StorageFailedError
from redraft.simulation.checkers.group_log_model import GroupLogModel, State, change, state_of
from redraft.simulation.faults.damage import damage
from redraft.simulation.runs.run import Summary
from redraft.simulation.world.disk import BOUNDLESS, CALLS, FailingCalls, SimulatedFileSystem
from redraft.simulation.world.log_capture import capture_logs
from redraft.simulation.world.machine import LOG, LOG_END, LOG_OPTIONS, KilledError, segments_on
from redraft.simulation.world.violations import Checker, ViolationError
from redraft.storage.wal import WriteAheadLog

LOGS = 4
STARTS = 12
"""A run has LOGS logs with different options, and starts each this many times."""
GROUPS = (0, 1, 2)
TRIAL_PROBABILITY = 0.03
"""The probability that a copy of the disk is recovered after a step."""


class LogRun:
    def __init__(self, seed: int, trace: Callable[[str], None] | None = None) -> None:
        self.seed = seed
        self._trace = trace or (lambda _line: None)

    def execute(self) -> Summary:
        """Run to the end and return statistics.  Raise ViolationError, or whatever exception a bug causes."""
        started_s, summary, rng = time.process_time(), Summary(self.seed), random.Random(self.seed)
        with capture_logs(None):
            for _ in range(LOGS):
                history = _History(rng, summary, self._trace)
                for _ in range(STARTS):
                    history.run_process()
        summary.cpu_s = time.process_time() - started_s
        return summary


class _History:
    """The life of one log, across its processes."""

    def __init__(self, rng: random.Random, summary: Summary, trace: Callable[[str], None]) -> None:
        self._rng, self._summary, self._trace = rng, summary, trace
        self._files = SimulatedFileSystem(rng)
        self._older = self._files.copy(rng)
        self._options = replace(
            LOG_OPTIONS,
            segment_bytes=rng.choice((8, 16, 32)) << 10,
            first_segment_bytes=rng.choice((4, 8)) << 10,
            reserve_bytes=2 << 10,
            bulk_sync_bytes=rng.choice((512, 4096, 1 << 20)),
            cache_bytes=rng.choice((0, 4 << 10, 1 << 20)),
            read_bytes=rng.choice((4, 64)) << 10,
        )
        self._weights = [rng.choice((1, 5, 25)) for _group in GROUPS]
        self._size_max = rng.choice((300, 1000, 2000, 6000))
        self._models = [GroupLogModel() for _group in GROUPS]
        self._flushes = [(0, [each.state() for each in self._models])]
        """The states that recovery may find, each with the sequence number of its flush."""
        self._effects_until_crash = 0
        self._may_fail = False
        trace(f"a new log has {self._options}")

    def run_process(self) -> None:
        """Recover the log, and use it until the process ends."""
        rng, files = self._rng, self._files
        self._summary.process_starts += 1
        self._effects_until_crash = rng.choice((0, 0, rng.randint(1, 25), rng.randint(1, 200)))
        files.effect, files.on_name_change = self._effect, lambda *_change: self._try_power_cut(0.1)
        files.sync_fails_in = rng.choice((0, 0, 0, rng.randint(1, 30)))
        files.capacity, files.failing = BOUNDLESS, None
        self._may_fail = files.sync_fails_in > 0
        try:
            log, found = self._recover(files, "a restart")
            self._flushes, self._models = [(log.sequence, found)], list(map(GroupLogModel.of, found))
            pace = rng.choice((0.1, 0.5, 0.9))
            for _ in range(rng.choice((0, 3, 30, 150))):
                self._step(log, pace)
            if rng.random() < 0.3:
                self._close(log)
        except KilledError:
            self._trace("killed before an effect")
        except (StorageFailedError, DirectoryError, CorruptionError) as error:
            if isinstance(error, CorruptionError) or not self._may_fail:
                raise ViolationError(Checker.RECOVERY, f"the disk is sound, but {error}") from error
            self._trace(f"stopped: {error}")
        finally:
            files.close_event_fds()
        power = rng.random() < 0.5
        self._trace("the power fails" if power else "the process ends")
        files.crash(power=power)

    def _effect(self) -> None:
        self._effects_until_crash -= 1
        if not self._effects_until_crash:
            raise KilledError

    def _step(self, log: WriteAheadLog, pace: float) -> None:
        rng = self._rng
        self._summary.events += 1
        self._summary.virtual_ms += rng.choice((1, 10, 300))
        (group,) = rng.choices(GROUPS, self._weights)
        if rng.random() < 0.8 and log.has_room(3 * self._size_max):
            change(rng, self._models[group], log.group(group), self._size_max)
        if rng.random() < 0.6:
            self._flush(log)
            log.collect(rng.choice((1000, 10_000)))
            if rng.random() < 0.5:
                log.maintain(self._summary.virtual_ms)
        if rng.random() < 0.4:
            log._allocator.step()
        if rng.random() < pace:
            log._writer.step()
        if rng.random() < 0.6:
            self._durable(log.take_durable())
        if rng.random() < 0.2:
            is_right = state_of(log.group(group := rng.choice(GROUPS))) == self._models[group].state()
            Checker.LOGS.require(is_right, f"group {group} reads something else than it has written")
        if rng.random() < 0.01:
            self._change_fault()
        self._try_power_cut(TRIAL_PROBABILITY)
        if (
            rng.random() < TRIAL_PROBABILITY and not self._may_fail
        ):  # A failing disk may leave the mark behind.
            self._try_damage(power=False)

    def _flush(self, log: WriteAheadLog) -> None:
        self._flushes.append((log.flush(), [each.state() for each in self._models]))
        self._trace(f"batch {log.sequence} is flushed: {_brief(self._flushes[-1][1])}")

    def _durable(self, sequence: int) -> None:
        self._trace(f"batch {sequence} is durable")
        while len(self._flushes) > 1 and self._flushes[1][0] <= sequence:
            del self._flushes[0]

    def _close(self, log: WriteAheadLog) -> None:
        self._effects_until_crash = 0
        self._flush(log)
        self._files.event_fds.remove(log.fileno())
        log.close()
        self._durable(log.sequence)
        if not self._may_fail:
            self._try_damage(power=True)

    def _change_fault(self) -> None:
        rng, files = self._rng, self._files
        self._may_fail = True
        if not files.works:
            files.capacity, files.failing = BOUNDLESS, None
        elif rng.random() < 0.5:
            files.capacity = files.used + rng.randrange(8 << 10)
        else:
            names = frozenset(rng.sample(CALLS, 3)) - {"open", "read"}
            files.failing = FailingCalls(names, rng.choice((errno.ENOSPC, errno.EIO)), rng.choice((1.0, 0.3)))
        self._trace("the disk works" if files.works else "the disk is full or failing")

    def _try_power_cut(self, probability: float) -> None:
        if self._rng.random() < probability:
            self._try(self._files.copy(self._rng, power=True), "a power cut")

    def _try_damage(self, *, power: bool) -> None:
        rng, files = self._rng, self._files.copy(self._rng, power=power)
        what = damage(files, self._older, rng.choice(segments_on(self._files)), rng)
        if segments_on(files):  # A node checks for itself that it has a log.
            with suppress(CorruptionError):
                self._try(files, what)
        self._older = self._files.copy(rng)

    def _try(self, files: SimulatedFileSystem, after: str) -> None:
        try:
            self._recover(files, after)
        finally:
            files.close_event_fds()

    def _recover(self, files: SimulatedFileSystem, after: str) -> tuple[WriteAheadLog, list[State]]:
        self._trace(f"recovery after {after}")
        self._summary.counts["recovery_of_the_log"] += 1
        log = WriteAheadLog.open(LOG, self._options, files, mark=LOG_END)
        found = [state_of(log.group(group)) for group in GROUPS]
        Checker.RECOVERY.require(
            any(found == states for _sequence, states in self._flushes),
            f"after {after}, the log differs from every flush since the last durable one:"
            f" recovered {_brief(found)}, durable {_brief(self._flushes[0][1])}",
        )
        return log, found


def _brief(states: list[State]) -> str:
    return "; ".join(
        f"{len(each.entries)} from {each.first_index}, {tuple(each.hard_state)}" for each in states
    )
