"""Runs of the write-ahead log alone, against a model, with over a hundred recoveries in each.

Groups append, overwrite, compact and vote, while the log's threads take steps in any order.  The process is
stopped, killed or loses power before any change to a file.  Calls fail and the disk fills up.  All of that
also happens while it recovers.  Copies of the disk lose power or are damaged along the way, before or after
they are opened.  Any of the log's limits may be tiny.

- A running log always reads as its model does.
- Recovery finds all groups as of one flush, no older than the last that was reported as durable or recovered.
- A damaged log does the same or is refused, and no other log is refused.
- The files that a log names are all that it needs, and its counts of bytes are right.
- After a failed write or sync a log writes nothing more, and a closed one has no file open.
"""

from __future__ import annotations

import errno
import random
import time
from collections.abc import Callable
from contextlib import AbstractContextManager, ExitStack, nullcontext, suppress
from dataclasses import replace
from functools import partial
from itertools import accumulate

from redraft.accel.record import RECORD_HEADER_BYTES
from redraft.base.errors import CorruptionError, DirectoryError, StorageFailedError
from redraft.raft.log_view import CompactedError
from redraft.simulation.checkers.group_log_model import GroupLogModel, State, change, state_of
from redraft.simulation.faults.damage import damage
from redraft.simulation.runs.run import Summary
from redraft.simulation.world.disk import BOUNDLESS, CALLS, FailingCalls, SimulatedFileSystem
from redraft.simulation.world.log_capture import capture_logs
from redraft.simulation.world.machine import KilledError
from redraft.simulation.world.node_files import LOG, LOG_END, LOG_OPTIONS, segments_on
from redraft.simulation.world.patching import replaced
from redraft.simulation.world.violations import Checker, ViolationError
from redraft.storage.wal import (
    GroupLog,
    WalOptions,
    WriteAheadLog,
    entry_cache,
    garbage_collector,
    group_log,
    pending_batch,
    segment_allocator,
    segment_index,
    write_ahead_log,
)
from redraft.storage.wal.segment_format import DATA_START

LOGS = 20
STARTS = 10
"""A run has LOGS logs with different options, and starts each this many times."""
GROUPS = (0, 1, 2)
TRIAL_PROBABILITY = 0.03
"""The probability that a copy of the disk is recovered after a step."""
LIMITS = (
    (entry_cache, "APPENDS_MAX", 3),
    (garbage_collector, "ADDRESSES_MAX", 55),
    (garbage_collector, "CHECK_STEPS", 1),
    (garbage_collector, "CHUNK", 2),
    (garbage_collector, "CLOSED_SEGMENTS_MAX", 2),
    (garbage_collector, "PREFETCH_STEPS_MAX", 2),
    (group_log, "GAP_BYTES_MAX", 100),
    (pending_batch, "BATCH_RECORDS_MAX", 2),
    (segment_allocator, "UNFILLED_FREE_SEGMENTS_MIN", 0),
    (segment_index, "OPEN_READERS_MAX", 2),
    (WalOptions, "next_segment_bytes", lambda _options, _log_bytes: 8 << 10),
    (write_ahead_log, "FREED_ENTRIES_MAX", 1),
)
"""The limits that a log of a few kilobytes would never reach, each with a value that it does reach."""
ERRORS = (errno.ENOSPC, errno.EIO, errno.EMFILE)


class LogRun:
    def __init__(self, seed: int, trace: Callable[[str], None] | None = None) -> None:
        self.seed = seed
        self._trace = trace or (lambda _line: None)

    def execute(self) -> Summary:
        """Run to the end and return statistics.  Raise ViolationError, or whatever exception a bug causes."""
        started_s, summary, rng = time.process_time(), Summary(self.seed), random.Random(self.seed)
        with capture_logs(None):
            files = _Disk(rng)
            for _ in range(LOGS):
                with ExitStack() as stack:
                    for module, name, value in rng.sample(LIMITS, rng.randint(0, len(LIMITS))):
                        self._trace(f"{name} is {value}")
                        stack.enter_context(replaced(module, **{name: value}))
                    history = _History(rng, summary, self._trace, foreign=files)
                    for _ in range(STARTS):
                        history.run_process()
                    files = history.files
        summary.cpu_s = time.process_time() - started_s
        return summary


class _Disk(SimulatedFileSystem):
    """A disk whose page cache may lack what is to be read."""

    def prefetch(self, _fd: int, _length: int, _offset: int) -> bool:
        if (draw := self._rng.random()) < 0.1:
            raise OSError(errno.EOPNOTSUPP, "the file system can't tell")
        return draw < 0.6

    def pwrite(self, fd: int, data: memoryview, offset: int) -> int:
        is_used = offset >= DATA_START and any(self._open[fd].cache[offset : offset + len(data)])
        Checker.LOGS.require(not is_used, "a batch overwrites something other than zeros")
        return super().pwrite(fd, data, offset)


class _History:
    """The life of one log, across its processes."""

    def __init__(
        self, rng: random.Random, summary: Summary, trace: Callable[[str], None], *, foreign: _Disk
    ) -> None:
        """`foreign` has another log, whose files may be mistaken for those of this one."""
        self._rng, self._summary, self._trace, self._foreign = rng, summary, trace, foreign
        self.files = _Disk(rng)
        self.files.overwrite(f"{LOG}/notes.txt", b"This is no part of the log.")
        self._older = self.files.copy(rng)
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
        self._has_hiccups = rng.random() < 0.2
        trace(f"a new log has {self._options}")

    def run_process(self) -> None:
        """Recover the log, and use it until the process ends."""
        rng, files = self._rng, self.files
        self._summary.process_starts += 1
        self._effects_until_crash = rng.choice((0, 0, rng.randint(1, 25), rng.randint(1, 200)))
        files.effect, files.on_name_change = self._effect, lambda *_change: self._try_power_cut(0.1)
        files.sync_fails_in = rng.choice((0, 0, 0, rng.randint(1, 30)))
        files.capacity, files.failing = BOUNDLESS, None
        self._may_fail = files.sync_fails_in > 0
        if rng.random() < 0.2:
            self._change_fault()
        log = None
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
            if log is not None:
                self._abandon(log)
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
        with self._hiccup():
            if rng.random() < 0.8 and rng.choice((log.has_room, log.has_reserved_room))(3 * self._size_max):
                self._change(log, group)
        with self._hiccup():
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
            group = rng.choice(GROUPS)
            self._check_reads(log.group(group), self._models[group])
        if rng.random() < 0.03:
            log.entry_cache.limit(rng.choice((0, 4 << 10, 1 << 20)))
            self._check_accounts(log)
        if rng.random() < 0.02:
            self._change_fault()
        self._try_power_cut(TRIAL_PROBABILITY)
        if (
            rng.random() < TRIAL_PROBABILITY and not self._may_fail
        ):  # A failing disk may leave the mark behind.
            self._try_damage(power=False)

    def _hiccup(self) -> AbstractContextManager[None]:
        """Let calls fail for a moment.  A lasting fault would mostly hit the writer before anything else."""
        rng = self._rng
        if not (self._has_hiccups and rng.random() < 0.3):
            return nullcontext()
        self._may_fail, error = True, rng.choices(ERRORS, (3, 1, 3))[0]
        return replaced(self.files, failing=FailingCalls(frozenset(("reserve", "write")), error, 1.0))

    def _change(self, log: WriteAheadLog, group: int) -> None:
        """Change a group.  If that fills a batch, the log flushes by itself, even between two entries."""
        sequence, before = log.sequence, [each.state() for each in self._models]
        change(self._rng, model := self._models[group], log.group(group), self._size_max)
        if log.sequence > sequence:
            self._flushes.append((sequence + 1, before))
            for count, entry in enumerate(model.entries, 1):
                if entry not in before[group].entries:
                    part = replace(model, entries=model.entries[:count]).state()
                    self._flushes.append((log.sequence + 1, [*before[:group], part, *before[group + 1 :]]))

    def _check_reads(self, view: GroupLog, model: GroupLogModel) -> None:
        size = self._rng.randrange(1, 3 * self._size_max)
        tails = accumulate(len(entry.data) for entry in reversed(model.entries))
        tail_count = min(1 + sum(total < size for total in tails), len(model.entries))
        terms = [model.base_term, *(entry.term for entry in model.entries), 0]
        Checker.LOGS.require(
            state_of(view) == model.state()
            and list(map(view.term, range(model.base, model.last + 2))) == terms
            and view.tail_index(size) == model.last - tail_count,
            f"group {view.group} reads something else than it has written",
        )
        for read in (lambda: view.term(model.base - 1), lambda: view.slice(model.base, model.last + 1, size)):
            with suppress(CompactedError):
                raise ViolationError(Checker.LOGS, f"group {view.group} has compacted {read()}, but reads it")

    def _check_accounts(self, log: WriteAheadLog) -> None:
        files, require, paths = self.files, Checker.LOGS.require, set(map(str, log.paths()))
        least = sum(RECORD_HEADER_BYTES + len(entry.data) for each in self._models for entry in each.entries)
        require(0 <= log.live_bytes - least <= 2 * len(GROUPS) * RECORD_HEADER_BYTES, "live_bytes is wrong")
        require(log.groups() == list(GROUPS) and not log.has_group(len(GROUPS)), "the log has other groups")
        cached = [entry for view in map(log.group, GROUPS) for entry in view._cached[view._evicted :]]
        cost = log.entry_cache.cost(len(cached), sum(len(entry.data) for entry in cached))
        require(log.entry_cache.bytes == cost, "the cache has miscounted its entries")
        require(log.disk_bytes > 0, "the log takes no space")
        require(log.free_bytes() is not None or files.failing is not None, "the free space is unknown")
        if log.progress()[0] == log.sequence and not self._may_fail:
            named = files.copy(self._rng)
            for path in sorted(set(segments_on(files)) - paths):
                named.overwrite(path, None)
            self._try(named, "the loss of the files that the log doesn't name")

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
        self._shut(log)
        self._durable(log.sequence)
        if not self._may_fail:
            self._try_damage(power=True)

    def _abandon(self, log: WriteAheadLog) -> None:
        """Use and close a log after an error, as a node may while it stops."""
        self._effects_until_crash = 0
        self._flushes.append((log.sequence + 1, [each.state() for each in self._models]))
        if log._writer.error():
            self.files.effect = lambda: Checker.DURABILITY.require(False, "a log writes after it has failed")
        for call in (log.take_durable, log.flush, partial(self._shut, log), log.close):
            with suppress(StorageFailedError):
                call()

    def _shut(self, log: WriteAheadLog) -> None:
        if log.fileno() in self.files.event_fds:
            self.files.event_fds.remove(log.fileno())
        try:
            log.close()
        finally:
            Checker.LOGS.require(not self.files._open, "a closed log has files open")

    def _change_fault(self) -> None:
        rng, files = self._rng, self.files
        self._may_fail = True
        if not files.works:
            files.capacity, files.failing = BOUNDLESS, None
        elif rng.random() < 0.5:
            files.capacity = files.used + rng.randrange(rng.choice((8, 32)) << 10)
        else:
            names = frozenset(rng.sample(CALLS, rng.choice((1, 3, 6))))
            files.failing = FailingCalls(names, rng.choice(ERRORS), rng.choice((1.0, 0.3)))
        self._trace("the disk works" if files.works else "the disk is full or failing")

    def _try_power_cut(self, probability: float) -> None:
        if self._rng.random() < probability:
            self._try(self.files.copy(self._rng, power=True), "a power cut")

    def _try_damage(self, *, power: bool) -> None:
        rng, files = self._rng, self.files.copy(self._rng, power=power)
        path, draw = rng.choice(segments_on(self.files)), rng.random()
        if draw < 0.15:
            self._try_rot(files)
        elif draw < 0.3:
            self._try_mix_up(files, rng.choice((path, path, str(LOG_END))))
        else:
            what = damage(files, self._older, path if draw < 0.9 else str(LOG_END), rng)
            if segments_on(files):  # A node checks for itself that it has a log.
                with suppress(CorruptionError):
                    self._try(files, what)
        self._older = self.files.copy(rng)

    def _try_mix_up(self, files: _Disk, path: str) -> None:
        """Replace a file with that of another log, or with another of this log."""
        source = self._rng.choice((files, self._foreign))
        other = (
            path
            if source.content(path) and source is not files
            else self._rng.choice(source.paths() or [path])
        )
        if source.content(other):
            files.overwrite(path, source.content(other))
            with suppress(CorruptionError, DirectoryError):
                self._try(files, f"{path} is replaced with a file that was {other}")

    def _try_rot(self, files: _Disk) -> None:
        """Damage an entry while the log is open, by a flipped bit or by a write that goes astray."""
        try:
            log, found = self._recover(files, "a restart")
            view = log.group(group := self._rng.choice(GROUPS))
            if not (addresses := view.addresses(view.first_index, view.last_index + 1)):
                return
            (segment, offset), (home, source) = map(log._segments.locate, self._rng.choices(addresses, k=2))
            fd, content = files.open(path := log._segments.path(segment)), files.content(str(path)) or b""
            flipped, astray = bytes([content[offset] ^ 1]), content[source : source + 2 * self._size_max]
            files.write(fd, astray if home == segment else flipped, offset)
            with suppress(CorruptionError):
                Checker.LOGS.require(state_of(view) == found[group], f"group {group} reads a damaged entry")
        finally:
            files.close_event_fds()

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
