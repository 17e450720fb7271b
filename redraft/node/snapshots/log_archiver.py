"""Ships the committed entries of this node's replicas to the archive (docs/operating/backup.md).

Followers archive as well as leaders, so a failover needs no handover, and one node's files can fill the gaps
in another's.  A thread does the writing, so a slow archive doesn't delay clients.

A gap, or *hole*, is counted only if entries are known to be missing.  A group's archive may start at any
index, because its replica may come from a split or a snapshot, or predate the archive.

Requests to an object store cost money, so a node without new entries *rests*: it rarely writes *watermarks*,
which record how far each group's log had got at a given time.  A restore needs recent watermarks for every
group, so the nodes that do write include those of all groups.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection, Iterator, Mapping
from functools import partial
from math import inf
from typing import Final

import msgspec
import trio

from redraft.base.limits import KIB, MIB
from redraft.commands import semantics
from redraft.node.runtime.context import NodeContext
from redraft.node.runtime.questions import Answer, Question, Submit
from redraft.replica.replica import Replica
from redraft.replica.state.stored_reads import INDEX_REQUEST, decode_answer
from redraft.storage.archive.frames import Frame, Kind, Watermark, encode_entries
from redraft.storage.archive.writer import ArchiveWriter

INTERVAL_S: Final = 0.5
BUCKET_INTERVAL_S: Final = 1.0
RESTING_INTERVAL_MS: Final = 60_000
RESTING_GROUPS_MAX: Final = 64
"""The most groups for which one node collects all watermarks.

With more, that would cost too much, so each node covers only its own groups and uploads even when idle.
"""
ANSWER_S: Final = 0.15
"""How long a write to the archive waits for the groups' watermarks.  Late ones go into the next write."""
RETRY_S: Final = 2.0
AWAITED_LAG_S_MAX: Final = 10.0
"""The archive lag above which a replica that has moved away is dropped without waiting for the archive."""
FRAME_BYTES: Final = 256 * KIB
"""The bytes of log entries that the archiver reads in one turn of the event loop."""
SYNC_BYTES: Final = 8 * MIB
"""The bytes of log entries that the archiver writes with one sync or one upload."""

log = logging.getLogger("redraft.node")


class LogArchiver:
    """Tracks how much of each replica's log is archived, and archives the rest."""

    def __init__(
        self,
        context: NodeContext,
        replicas: Mapping[int, Replica],
        submit: Submit,
    ) -> None:
        self._context = context
        self._replicas = replicas
        self._submit = submit
        self._asked: set[int] = set()
        self._watermarks: dict[int, Watermark] = {}
        self._watermarks_asked_ms: dict[int, float] = {}
        self._entries_ms = self._covered_ms = -inf
        """When new entries were last found, and when the last archived watermarks were requested."""
        self._withheld: list[Frame] = []
        """The latest watermarks that an idle node has not uploaded.

        They go into the next write, because newer watermarks may refer to entries that never reach the
        archive.
        """
        self.positions: dict[int, int] = {}
        """Maps each group to the index of its last entry that is durable in the archive."""
        self.complete_ms = context.now_ms()
        """The last time at which the archive contained every applied entry."""
        self.failure = ""
        self.holes = 0
        self._hole_starts: dict[int, int] = {}

    def pinned_index(self, group: int) -> int | None:
        """Return the index after which the archive still needs a group's log, or None if it is disabled."""
        return self.positions.get(group, 0) if self._context.config.archive_dir else None

    def ask_for_watermarks(self, other_groups: Collection[int] = ()) -> None:
        """Ask the local groups and `other_groups` for their current log index and time.

        The answers appear as watermarks in the next call of `frames`.
        """
        if self._context.semantics >= semantics.RELEASE_0_2:
            for group in sorted({*self._replicas, *other_groups} - self._asked):
                self._asked.add(group)
                self._submit(
                    Question(
                        group,
                        INDEX_REQUEST,
                        partial(self._answered, group, self._context.now_ms()),
                        write=False,
                    )
                )

    def _answered(self, group: int, asked_ms: float, answer: Answer) -> None:
        self._asked.discard(group)
        if answer.is_done:
            read = decode_answer(answer.reply)  # Watermarks use the leader's clock, like entries.
            unix_ms = read.clock_ms - read.clock_offset_ms - (self._context.now_ms() - asked_ms)
            self._watermarks[group] = Watermark(group, read.index, int(unix_ms))
            self._watermarks_asked_ms[group] = asked_ms

    def frames(self) -> Iterator[Frame]:
        """Yield the entries and watermarks that are not yet archived.  The node may run between frames."""
        watermarks, self._watermarks = list(self._watermarks.values()), {}
        for group, replica in list(self._replicas.items()):
            index, end = self.positions.get(group, 0), replica.applier.applied_index
            while self._replicas.get(group) is replica:
                first = max(index + 1, replica.raft.log.first_index)
                if first > end:
                    break
                if first > (wanted := index + 1 if index else replica.opened_log.start):
                    self._note_hole(group, wanted)
                entries = replica.applied_entries(first, end + 1, FRAME_BYTES)
                index = entries[-1].index
                yield Frame(Kind.ENTRIES, encode_entries(entries), group, first, index)
        if watermarks:
            yield Frame(Kind.WATERMARKS, msgspec.msgpack.encode(watermarks))

    def needs_log(self, replica: Replica) -> bool:
        """Return whether a replica should be kept because its last entries are about to be archived.

        The replica that replaces it can't archive the entries that precede its snapshot.
        """
        index = self.pinned_index(replica.group.group_id)
        return (
            index is not None
            and max(index, replica.raft.log.first_index - 1) < replica.applier.applied_index
            and self._lag_s() < AWAITED_LAG_S_MAX
        )

    def before_log_loss(self, replica: Replica) -> None:
        """Count a hole if a replica's log is about to be discarded while the archive is lagging behind it."""
        group, opened = replica.group.group_id, replica.opened_log
        if (index := self.pinned_index(group)) is None or self._lag_s() <= RETRY_S:
            return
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

    async def ship(
        self, writer: ArchiveWriter, wake: Callable[[], None], all_groups: Collection[int]
    ) -> None:
        """Archive new entries forever.

        `wake` triggers the node's flush cycle, and `all_groups` must be a live view of the cluster's groups.
        """
        interval_s = BUCKET_INTERVAL_S if writer.is_in_bucket else INTERVAL_S
        while True:
            try:
                self.positions = await trio.to_thread.run_sync(writer.recover, abandon_on_cancel=True)
                while True:
                    next_round = trio.current_time() + interval_s
                    may_rest = writer.is_in_bucket and len(all_groups) <= RESTING_GROUPS_MAX
                    groups = all_groups if may_rest else ()
                    self.ask_for_watermarks(groups)
                    wake()
                    await trio.sleep(ANSWER_S)
                    await self._write_all(writer, groups)
                    await trio.sleep_until(next_round)
            except OSError as error:
                if (why := error.strerror or str(error)) != self.failure:
                    directory = self._context.config.archive_dir
                    log.error("the log can't be archived in %s, will retry: %s", directory, why)
                self.failure = why
                await trio.sleep(RETRY_S)

    async def _write_all(self, writer: ArchiveWriter, groups: Collection[int]) -> None:
        """Write new entries and watermarks to the archive.

        The write is skipped if `groups` is not empty and all of them have recently archived watermarks that
        are newer than this node's last entries.
        """
        began_ms, size = self._context.now_ms(), 0
        covered_ms = min((self._watermarks_asked_ms.pop(group, -inf) for group in groups), default=-inf)
        gathered: list[Frame] = []
        for frame in self.frames():
            if size >= SYNC_BYTES:
                await self._write(writer, gathered)
                gathered, size = [], 0
            if frame.kind == Kind.ENTRIES:
                self._entries_ms = self._context.now_ms()
            gathered.append(frame)
            size += len(frame.body)
            await trio.lowlevel.checkpoint()
        if self._covered_ms > max(self._entries_ms, began_ms - RESTING_INTERVAL_MS):
            self._withheld = gathered
        elif gathered:
            await self._write(writer, gathered)
            self._covered_ms = covered_ms
        if self.failure:
            log.info("log archiving has resumed")
        self.complete_ms, self.failure = began_ms, ""

    async def _write(self, writer: ArchiveWriter, frames: list[Frame]) -> None:
        frames, self._withheld = [*self._withheld, *frames], []
        self.positions = await trio.to_thread.run_sync(writer.append, frames, abandon_on_cancel=True)

    def info(self) -> dict[str, object]:
        """Return the archive's fields for the persistence section of INFO."""
        is_enabled = self._context.config.archive_dir is not None
        return {
            "archive_enabled": int(is_enabled),
            "archive_lag_seconds": int(self._lag_s()) * is_enabled,
            "archive_last_status": "err" if self.failure else "ok",
            "archive_holes": self.holes,
        }
