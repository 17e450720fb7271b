"""Ships the committed entries of this node's replicas to the archive (docs/operating/backup.md).

Followers archive as well as leaders, so a failover needs no handover, and one node's files can fill the gaps
in another's.  A thread does the writing, so a slow archive doesn't delay clients.

A gap, or *hole*, is counted only if entries are known to be missing.  A group's archive may start at any
index, because its replica may come from a split or a snapshot, or predate the archive.

Requests to an object store cost money, so a node without new entries *rests*: it rarely writes *watermarks*,
which record how far each group's log had got at a given time.  A restore needs recent watermarks for every
group, so the nodes that do write include those of all groups.  The entries with which a standby asks for the
time, its *stamps*, don't end a rest.

The archive may end in another history than this node's.  Each replica's log is then archived from its start.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from functools import partial
from math import inf
from typing import Final

import msgspec
import trio

from redraft.base.limits import KIB, MIB, TICK_MS
from redraft.node.runtime.context import NodeContext
from redraft.node.runtime.questions import Answer, Question, Submit
from redraft.raft.history import History, Position
from redraft.replica.replica import Replica
from redraft.replica.state.stored_reads import NOW, LastChange, decode_answer, encode_fetch
from redraft.storage.archive.frames import Frame, Kind, Provenance, Stop, Watermark, encode_entries
from redraft.storage.archive.writer import ArchiveWriter
from redraft.topology.records import Topology

INTERVAL_S: Final = 0.5
BUCKET_INTERVAL_S: Final = 1.0
RESTING_INTERVAL_MS: Final = 60_000
SURVEYED_GROUPS_PER_S: Final = 64
"""The rate at which a node asks all groups for their watermarks.

With more groups than this, a node can't cover the others in each upload, so it rests only if all are idle.
"""
ANSWER_S: Final = 0.15
"""How long a write to the archive waits for the groups' watermarks.  Late ones go into the next write."""
LAST_ANSWER_S: Final = 0.5
"""How long a stopping node waits for the last watermarks, which never come if the quorum has stopped too."""
STOP_S: Final = 5.0
"""How long a stopped node waits for its last write to the archive."""
RETRY_S: Final = 2.0
AWAITED_LAG_S_MAX: Final = 10.0
"""The archive lag above which a replica that has moved away is dropped without waiting for the archive."""
FRAME_BYTES: Final = 256 * KIB
"""The bytes of log entries that the archiver reads in one turn of the event loop."""
SYNC_BYTES: Final = 8 * MIB
"""The bytes of log entries that the archiver writes with one sync or one upload."""

log = logging.getLogger("redraft.node")


def _frames_of(watermarks: Mapping[int, Watermark]) -> list[Frame]:
    return [Frame(Kind.WATERMARKS, msgspec.msgpack.encode([*watermarks.values()]))] if watermarks else []


class LogArchiver:
    """Tracks how much of each replica's log is archived, and archives the rest."""

    def __init__(
        self,
        context: NodeContext,
        replicas: Mapping[int, Replica],
        submit: Submit,
        topology: Callable[[], Topology],
    ) -> None:
        self._context = context
        self._replicas = replicas
        self._submit = submit
        self._topology = topology
        self._asked: set[int] = set()
        self._watermarks: dict[int, Watermark] = {}
        self._watermarks_asked_ms: dict[int, float] = {}
        self._answers: dict[int, History] = {}
        """The history of each group's latest watermark."""
        self._changed_indexes: dict[int, int] = {}
        self._written = Provenance()
        self._covered_ms: dict[int, float] = {}
        """When each group's last archived watermark was requested."""
        self._entries_ms = self._changed_ms = -inf
        """When new entries were last found on this node, and in any group's watermark."""
        self._surveyed_ms = self._rested_ms = -inf
        self._withheld: dict[int, Watermark] = {}
        """The latest watermarks that an idle node has not uploaded.

        They go into the next write, because newer watermarks may refer to entries that never reach the
        archive.
        """
        self.positions: dict[int, int] = {}
        """Maps each group to the index of its last entry that is durable in the archive."""
        self._unchecked: dict[int, Position] = {}
        """The recovered positions that are not yet known to lie in this node's history."""
        self._is_awaited = False
        """Whether a replica that has moved away waits for the next write."""
        self._stopped, self._finished = trio.Event(), trio.Event()
        self.complete_ms = context.now_ms()
        """The last time at which the archive contained every applied entry."""
        self.failure = ""
        self.holes = 0
        self._hole_starts: dict[int, int] = {}

    def pinned_index(self, group: int) -> int | None:
        """Return the index after which the archive still needs a group's log, or None if it is disabled."""
        if not self._context.config.archive_dir:
            return None
        self._check_position(group)
        return 0 if group in self._unchecked else self.positions.get(group, 0)

    def resume(self, positions: dict[int, int], timelines: Mapping[int, int]) -> None:
        """Continue after the entries that the archive has, if they turn out to be of this node's history."""
        self.positions = positions
        self._unchecked = {group: Position(at, timelines.get(group, 0)) for group, at in positions.items()}

    def _check_position(self, group: int, committed_index: float = inf) -> None:
        """Check a recovered position, unless the replica only lags behind it."""
        position, replica = self._unchecked.get(group), self._replicas.get(group)
        if position is None or replica is None:
            return
        if not replica.applier.applied_index < position.index <= committed_index:
            del self._unchecked[group]
            if committed_index < position.index or not replica.applier.history.contains(position):
                log.info(
                    "group %d: archiving the log again, since the archive may end in another history", group
                )
                self.positions[group] = min(position.index, replica.raft.log.first_index - 1)

    def ask_for_watermarks(self, other_groups: Collection[int] = ()) -> None:
        """Ask the local groups and `other_groups` for their current log index and time.

        The answers appear as watermarks in the next write.
        """
        for group in sorted({*self._replicas, *other_groups} - self._asked):
            self._asked.add(group)
            known = self._written.answered.get(group)
            request = encode_fetch(NOW, LastChange(known.last_index if known else 0))
            then = partial(self._answered, group, self._context.now_ms())
            self._submit(Question(group, request, then, write=False))

    def _answered(self, group: int, asked_ms: float, answer: Answer) -> None:
        self._asked.discard(group)
        if not answer.is_done:
            return
        read = decode_answer(answer.reply)
        self._check_position(group, read.index)
        self._answers[group], index = msgspec.convert(read.found, tuple[History, int])
        if index > self._changed_indexes.get(group, 0):
            self._changed_indexes[group], self._changed_ms = index, asked_ms
        # Watermarks use the leader's clock, like entries.
        unix_ms = read.clock_ms - read.clock_offset_ms - (self._context.now_ms() - asked_ms)
        self._watermarks[group] = Watermark(group, index, int(unix_ms))
        self._watermarks_asked_ms[group] = asked_ms

    def _entry_frames(self, histories: Mapping[int, History]) -> Iterator[Frame]:
        """Yield the unarchived entries up to the ends of `histories`.  The node may run between frames."""
        for group, replica in [(group, self._replicas[group]) for group in histories]:
            index, end = self.positions.get(group, 0), histories[group].last_index
            while self._replicas.get(group) is replica:
                first = max(index + 1, replica.raft.log.first_index)
                if first > end:
                    break
                if first > (wanted := index + 1 if index else replica.opened_log.start):
                    self._note_hole(group, wanted)
                entries = replica.applied_entries(first, end + 1, FRAME_BYTES)
                index = entries[-1].index
                yield Frame(Kind.ENTRIES, encode_entries(entries), group, first, index)

    def needs_log(self, replica: Replica) -> bool:
        """Return whether a replica should be kept because its last entries are about to be archived.

        The replica that replaces it can't archive the entries that precede its snapshot.
        """
        is_needed = (
            self._context.config.archive_dir is not None
            and self._lacks(replica, replica.applier.applied_index)
            and self._overdue_s() < AWAITED_LAG_S_MAX
        )
        self._is_awaited |= is_needed
        return is_needed

    def _lacks(self, replica: Replica, index: int) -> bool:
        """Return whether a replica's log has an entry that the archive doesn't."""
        self._check_position(group := replica.group.group_id)
        return max(self.positions.get(group, 0), replica.raft.log.first_index - 1) < index

    def before_log_loss(self, replica: Replica) -> None:
        """Count a hole if a replica's log is about to be discarded while the archive is lagging behind it."""
        group, opened = replica.group.group_id, replica.opened_log
        if self.pinned_index(group) is None or self._overdue_s() <= RETRY_S:
            return
        index = self.positions.get(group, 0)
        # Until the archive's positions are known, assume that it has all entries from before the restart.
        wanted = index + 1 if index else opened.start if self.positions else opened.stop
        if wanted <= replica.applier.applied_index:
            self._note_hole(group, wanted)

    def _note_hole(self, group: int, first: int) -> None:
        if self._hole_starts.get(group) != first:
            self._hole_starts[group] = first
            self.holes += 1
            log.warning("group %d: this node's archive has a hole starting at entry %d", group, first)

    def _lag_s(self) -> float:
        return (self._context.now_ms() - self.complete_ms) / 1000

    def _overdue_s(self) -> float:
        return self._lag_s() - self._context.config.archive_interval_ms / 1000

    async def ship(
        self, writer: ArchiveWriter, wake: Callable[[], None], all_groups: Collection[int]
    ) -> None:
        """Archive new entries until `finish` is called.

        `wake` triggers the node's flush cycle, and `all_groups` must be a live view of the cluster's groups.
        """
        while not self._finished.is_set():
            try:
                positions = await trio.to_thread.run_sync(writer.recover, abandon_on_cancel=True)
                self.resume(positions, writer.timelines)
                while not self._stopped.is_set():
                    began_s, groups = trio.current_time(), all_groups if writer.is_in_bucket else ()
                    self.ask_for_watermarks(groups if self._begins_survey(len(groups)) else ())
                    wake()
                    await self._pause(ANSWER_S)
                    await self.write_all(writer, groups)
                    await self._wait_for_round(
                        began_s, BUCKET_INTERVAL_S if writer.is_in_bucket else INTERVAL_S
                    )
                await self.write_last(writer)
                self._finished.set()
            except OSError as error:
                if (why := error.strerror or str(error)) != self.failure:
                    directory = self._context.config.archive_dir
                    log.error("the log can't be archived in %s, will retry: %s", directory, why)
                self.failure = why
                await (trio.sleep if self._stopped.is_set() else self._pause)(RETRY_S)

    async def _pause(self, duration_s: float) -> None:
        with trio.move_on_after(duration_s):
            await self._stopped.wait()

    async def _wait_for_round(self, began_s: float, default_s: float) -> None:
        """Wait for the end of the interval, or until the logs should be freed or a watermark is urgent."""
        least_bytes = self._log_bytes()
        while not self._stopped.is_set():
            config = self._context.config
            left_s = began_s + (config.archive_interval_ms / 1000 or default_s) - trio.current_time()
            await self._pause(max(0, min(left_s, default_s)))
            least_bytes = min(least_bytes, log_bytes := self._log_bytes())
            is_large = log_bytes - least_bytes >= min(SYNC_BYTES, config.log_bytes_max // 2)
            if left_s <= default_s or is_large or self._is_awaited or self._needs_watermarks():
                return

    def _needs_watermarks(self) -> bool:
        """Return whether a local group lacks its first watermark, or may be gone after the interval.

        The first watermarks date a new history.  A restore can't pass a merge without the source's last one.
        """
        return not self._replicas.keys() <= self._covered_ms.keys() or any(
            each.dropping and each.group_id in self._replicas for each in self._topology().groups
        )

    def _log_bytes(self) -> int:
        return sum(replica.raft.log.bytes for replica in self._replicas.values())

    def _begins_survey(self, group_count: int) -> bool:
        """Return whether to ask all groups.  After a rest, a node covers the others until they notice."""
        now_ms, period_ms = self._context.now_ms(), 1000 * group_count / SURVEYED_GROUPS_PER_S
        is_due = (
            group_count <= SURVEYED_GROUPS_PER_S
            or now_ms - self._surveyed_ms >= period_ms
            or self._rested_ms < self.complete_ms <= self._rested_ms + 2 * period_ms
        )
        if is_due:
            self._surveyed_ms = now_ms
        return is_due

    def _may_rest(self, groups: Collection[int]) -> bool:
        """Return whether all groups have recently archived watermarks that are newer than the last change."""
        now_ms = self._context.now_ms()
        for replica in self._replicas.values():
            index = replica.applier.applied_index if self._is_awaited else replica.changed_index
            if self._lacks(replica, index):
                self._entries_ms = now_ms
        changed_ms = self._changed_ms if len(groups) > SURVEYED_GROUPS_PER_S else -inf
        covered_ms = min((self._covered_ms.get(group, -inf) for group in groups), default=-inf)
        return covered_ms > max(self._entries_ms, changed_ms, now_ms - RESTING_INTERVAL_MS)

    async def write_all(
        self, writer: ArchiveWriter, groups: Collection[int] = (), last: Sequence[Frame] = ()
    ) -> None:
        """Write new entries and watermarks.  Given the cluster's `groups`, an idle node skips the write."""
        began_ms, watermarks, asked_ms = self._context.now_ms(), self._watermarks, self._watermarks_asked_ms
        rests = self._may_rest(groups)
        self._watermarks, self._watermarks_asked_ms, self._is_awaited = {}, {}, False
        if rests:
            self._withheld |= watermarks
            self._rested_ms = began_ms
        else:
            await self._write_entries(writer, [*_frames_of(watermarks), *last])
            self._covered_ms |= asked_ms
        if self.failure:
            log.info("log archiving has resumed")
        self.complete_ms, self.failure = began_ms, ""

    async def _write_entries(self, writer: ArchiveWriter, last: list[Frame]) -> None:
        """Write all unarchived entries, followed by the frames `last`."""
        applied = {
            group: replica.applier.history.since(self.pinned_index(group) or 0)
            for group, replica in self._replicas.items()
            if not replica.raft.is_uninitialized
        }
        provenance = Provenance(applied, self._answers.copy(), self._context.config.archive_interval_ms)
        gathered, size, self._withheld = _frames_of(self._withheld), 0, {}
        for frame in self._entry_frames(applied):
            if size >= SYNC_BYTES:
                await self._write(writer, gathered, provenance)
                gathered, size = [], 0
            gathered.append(frame)
            size += len(frame.body)
            await trio.lowlevel.checkpoint()
        if gathered or last:
            await self._write(writer, [*gathered, *last], provenance)

    async def _write(self, writer: ArchiveWriter, frames: list[Frame], provenance: Provenance) -> None:
        await trio.to_thread.run_sync(writer.append, frames, provenance, abandon_on_cancel=True)
        self.positions |= {frame.group: frame.last for frame in frames if frame.kind == Kind.ENTRIES}
        self._written = provenance

    # ---- stopping ----

    async def ask_last(self, wake: Callable[[], None], all_groups: Collection[int]) -> None:
        """Get watermarks that follow the last writes of this node's clients, while the node still runs."""
        with trio.move_on_after(LAST_ANSWER_S):
            self.ask_for_watermarks(all_groups)
            while self._asked or any(
                replica.applier.applied_index < self._changed_indexes.get(group, 0)
                for group, replica in self._replicas.items()
            ):
                wake()
                await trio.sleep(TICK_MS / 1000)

    async def finish(self) -> None:
        """Let `ship` archive the rest, for at most STOP_S.  The node must have stopped running."""
        self._stopped.set()
        with trio.move_on_after(STOP_S):
            await self._finished.wait()
            return
        why = self.failure or f"it did not answer within {STOP_S:g} s"
        log.warning("the archive may lack this node's last writes until the node starts again: %s", why)

    async def write_last(self, writer: ArchiveWriter) -> None:
        """Write the remaining entries and the final state of each replica."""
        for group, replica in self._replicas.items():
            self._check_position(group, replica.raft.last_index)
        stops = list(map(self._stop_of, self._replicas.values()))
        await self.write_all(writer, last=[Frame(Kind.STOP, msgspec.msgpack.encode(stops))])

    def _stop_of(self, replica: Replica) -> Stop:
        raft, applier = replica.raft, replica.applier
        return Stop(
            replica.group.group_id,
            raft.node_id,
            raft.configuration.voters if raft.is_settled else (),
            applier.applied_index,
            raft.last_index,
            applier.clock_ms - applier.clock_offset_ms,
            int(self._context.clock.wall_ms()),
        )

    def info(self) -> dict[str, object]:
        """Return the archive's fields for the persistence section of INFO."""
        is_enabled = self._context.config.archive_dir is not None
        return {
            "archive_enabled": int(is_enabled),
            "archive_lag_seconds": int(self._lag_s()) * is_enabled,
            "archive_last_status": "err" if self.failure else "ok",
            "archive_holes": self.holes,
        }
