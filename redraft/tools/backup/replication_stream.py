"""Feeds a Redis replica: a consistent RDB file, followed by every later write of the cluster exactly once.

This process loads a backup and keeps applying the logs to it, like an extra replica of every group.
Committed entries are the same on all nodes, so a failover doesn't affect the stream.  The logs are read no
faster than the Redis replica consumes them.  If a gap is unavoidable, the stream raises an error and the
replica must resynchronize.  A standby cluster uses the same `UnitStream` (`redraft.tools.standby.following`).
"""

from __future__ import annotations

import math
import shutil
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import closing, contextmanager
from functools import partial
from pathlib import Path
from typing import Any, Final, TypeVar

from redraft.base.limits import PUBLISHED_BYTES_MAX
from redraft.base.resp import encode_request
from redraft.commands.semantics import NEWEST
from redraft.node.snapshots.backup_pins import PIN_MS
from redraft.raft.entry import Entry
from redraft.raft.history import Position
from redraft.storage.archive.frames import entries_of
from redraft.tools.backup.download import pinned_backup
from redraft.tools.backup.export import exported_records
from redraft.tools.backup.followed_history import FollowedHistory, noticing_divergence
from redraft.tools.backup.group_replay import GroupReplay
from redraft.tools.backup.manifest import read_manifest
from redraft.tools.backup.merged_logs import WORD_BYTES, MergedLogs, SavedMerge, StreamError
from redraft.tools.backup.propagation import Effect
from redraft.tools.backup.recipient import Recipient
from redraft.tools.backup.sources import LAG_S_MAX, ROUND_S, Sources
from redraft.tools.backup.state import BackupState, open_backup
from redraft.tools.client import Client, Command, Endpoint, RefusedError, TransferError, UnavailableError
from redraft.tools.transfer.rdb_file import write_rdb
from redraft.topology.state import TOPOLOGY_GROUP

PING_S: Final = 10.0
"""The interval between PINGs on an idle stream.  A replica disconnects after `repl-timeout` of silence."""
RENEW_S: Final = PIN_MS / 1000 / 10
"""The interval at which the stream renews its request that the nodes retain their logs."""
MISSES_MAX: Final = 7
"""The number of nodes to try before treating log entries as lost.

One node may retain what others have compacted.
"""
_KEPT: Final = "-kept"

T = TypeVar("T")


@contextmanager
def repeating(action: Callable[[], None], interval_s: float) -> Iterator[None]:
    """Call `action` periodically in a background thread for the duration of the block."""
    done = threading.Event()

    def repeat() -> None:
        while not done.wait(interval_s):
            action()

    thread = threading.Thread(target=repeat)
    thread.start()
    try:
        yield
    finally:
        done.set()
        thread.join()


@contextmanager
def open_stream(
    endpoint: Endpoint,
    path: Path,
    connect: Callable[[Endpoint], Client],
    recipient: Recipient,
    sleep: Callable[[float], None] = time.sleep,
) -> Iterator[ReplicationStream]:
    """Write an RDB file of the cluster, and yield the replication stream that follows it.

    The working copy of the keys is stored beside the file.  Raises RedraftError or OSError.
    """
    backup = path.with_name("backup")
    with (
        closing(Sources(endpoint, connect)) as sources,
        pinned_backup(sources, backup, endpoint.timeout_s, sleep, spreads=False) as name,
    ):
        cluster = LogReader(sources, name, read_manifest(backup).indexes, endpoint.timeout_s, sleep)
        with repeating(cluster.renew_pins, RENEW_S), open_backup(backup, path.parent) as state:
            shutil.rmtree(backup)
            # Include keys that look expired at the backup's time, because a group may still extend their TTL.
            state.unix_ms = 0
            with path.open("wb") as file:
                write_rdb(file, exported_records(state, recipient), state.libraries())
            yield ReplicationStream(state, cluster, recipient)


def release_pins(sources: Sources, name: str) -> None:
    """Let the nodes compact all that they retain for the `LogReader` of this name."""
    sources.release(name)
    sources.release(name + _KEPT)


class LogReader:
    """Reads the groups' committed log entries from whichever node has them, within one history."""

    def __init__(
        self,
        sources: Sources,
        name: str,
        indexes: Mapping[int, int],
        timeout_s: float,
        sleep: Callable[[float], None],
        on_outage: Callable[[UnavailableError], None] = lambda _error: None,
    ) -> None:
        self._sources = sources
        self.name = name
        self._timeout_s = timeout_s
        self._sleep, self._on_outage = sleep, on_outage
        self.received = dict(indexes)
        """Maps each group to the index of the last entry that has arrived."""
        self._kept_after: Mapping[int, int] = {}
        self._history = FollowedHistory(sources)
        self._ahead: dict[int, list[Entry]] = {}
        """Maps each group to its prefetched log entries."""
        self._connections_lock = threading.Lock()
        self._failure: TransferError | None = None
        """The error from a background renewal of log retention, which the next read raises."""

    def renew_pins(self) -> None:
        """Renew log retention on the nodes, so that writing and loading the RDB file can take any time."""
        with self._connections_lock:
            try:
                if self._failure is None:
                    self._read_each(self.received)
                    self._renew_kept()
            except TransferError as error:
                self._failure = error

    @property
    def holders(self) -> dict[int, int]:
        """Maps each group to the node that retains its log."""
        return {group: self._sources.node_of(group) for group in self.received}

    def keep_after(self, indexes: Mapping[int, int]) -> None:
        """Make the nodes retain the logs after these indexes, even once they have been read."""
        with self._connections_lock:
            self._kept_after = indexes
            self._renew_kept()

    def _renew_kept(self) -> None:
        self._call_each({group: (self.name + _KEPT, group, at, at) for group, at in self._kept_after.items()})

    def _call_each(self, arguments: dict[int, Command]) -> dict[int, Any]:
        return self._sources.call_each({group: ("BACKUP-LOG", *each) for group, each in arguments.items()})

    def _read_each(self, lasts: dict[int, int]) -> None:
        after, anchor = self.received, self._history.anchor
        requests: dict[int, Command] = {
            group: (self.name, group, after[group], last, *anchor(group)) for group, last in lasts.items()
        }
        for group, (index, body, *_) in self._call_each(requests).items():
            if index > after[group]:
                self._ahead[group] = self._note_arrival(group, entries_of(body, after[group] + 1))

    def _note_arrival(self, group: int, entries: list[Entry]) -> list[Entry]:
        self.received[group] = entries[-1].index
        return entries

    def read_ahead(self, known: dict[int, int]) -> None:
        """Prefetch the next entries of all groups in one round trip.  `entries` retries any failed reads."""
        behind = {group for group, after in self.received.items() if after < known.get(group, 0)}
        with self._connections_lock:
            self._read_each({group: known[group] for group in behind - self._ahead.keys()})

    def indexes(self, positions: Mapping[int, Position], *, stamps: bool) -> dict[int, int]:
        """Return, for each group, a log index that covers all acknowledged writes.

        With `stamps`, each group first logs an entry with its current time.  Like `cut` and `news`, this
        raises DivergedError unless `positions` lie in the cluster's history.
        """
        # The cluster postpones its switch to a new release for a reader that doesn't know the new version.
        call = partial(self._call, "BACKUP-NEWS", *(("STAMP", "KNOWS", NEWEST) if stamps else ()))
        return dict(self._retry(lambda: self._history.ask(call, positions))[0])

    def cut(self, positions: Mapping[int, Position]) -> dict[int, int]:
        """Return the indexes of a new consistent cut, for which all slots are locked briefly."""
        call = partial(self._call, "BACKUP-INSTANT")
        return dict(self._retry(lambda: self._history.ask(call, positions, ends_at=2))[2])

    def news(self, positions: Mapping[int, Position]) -> tuple[dict[int, int], list[list[bytes]]]:
        """Return each group's log index that covers all acknowledged writes, and new Pub/Sub messages."""
        indexes, messages = self._retry(
            lambda: self._history.ask(partial(self._sources.first.call, "REDRAFT", "BACKUP-NEWS"), positions)
        )
        return indexes, messages

    def _call(self, *words: str | int) -> Any:
        return self._sources.call(self._sources.node_of(TOPOLOGY_GROUP), *words)

    def entries(self, group: int, after: int, last: int) -> list[Entry]:
        """Return a group's next batch of entries in (`after`, `last`].

        Raises StreamError if they are gone.
        """
        if group in self._ahead:
            return self._ahead.pop(group)
        for _ in range(MISSES_MAX):
            try:
                return self._retry(partial(self._read_entries, group, after, last))
            except RefusedError as error:
                if not error.reply.startswith("GONE"):
                    raise
                self._sources.avoid(self._sources.node_of(group), group)
        raise StreamError(f"The log of group {group} was compacted beyond entry {after + 1}.")

    def _read_entries(self, group: int, after: int, last: int) -> list[Entry]:
        if group not in self._sources.groups and group not in self._sources.refresh():
            raise StreamError(f"Group {group} was merged away before its log was read.")
        return self._note_arrival(group, self._fetch(group, after, last))

    def _fetch(self, group: int, after: int, last: int) -> list[Entry]:
        node, deadline = self._sources.node_of(group), time.monotonic() + LAG_S_MAX
        words: Command = "BACKUP-LOG", self.name, group, after, last, *self._history.anchor(group)
        while time.monotonic() < deadline:
            with noticing_divergence():
                _, body, *_ = self._sources.call(node, *words)
            if entries := entries_of(body, after + 1):
                return entries
            self._sleep(ROUND_S)
        self._sources.avoid(node)
        if self._timeout_s == math.inf:  # A rolled-back log may never reach the entry.
            self._history.ask(partial(self._call, "BACKUP-NEWS"), {})
        raise UnavailableError(f"Node {node} lags behind in group {group}.")

    def _retry(self, attempt: Callable[[], T]) -> T:
        deadline, has_failed = time.monotonic() + self._timeout_s, False
        while True:
            try:
                with self._connections_lock:
                    if self._failure is not None:
                        raise self._failure
                    if has_failed:
                        self._sources.refresh()
                    return attempt()
            except UnavailableError as error:
                if time.monotonic() >= deadline:
                    raise
                self._on_outage(error)
            has_failed = True
            self._sleep(4 * ROUND_S)


class UnitStream:
    """Produces the writes made after a backup, in rounds, as atomic lists of commands.

    A round emits the completed writes that were committed when the previous round began.  Any write
    acknowledged before one of them started is known by then, and so can be ordered first.
    """

    def __init__(
        self,
        state: BackupState,
        cluster: LogReader,
        *,
        standby_semantics: int,
        saved: SavedMerge | None = None,
    ) -> None:
        self._state = state
        self._cluster = cluster
        self.logs = MergedLogs(self._split_off, standby_semantics=standby_semantics)
        self._known: dict[int, int] = {}
        """Maps each group to the highest log index known to be committed."""
        self.due: dict[int, int] = {}
        """Maps each group to its commit index from the previous round, which this round must reach."""
        self.logs.follow(state.topology)
        for group, replay in state.groups.items():
            if group != TOPOLOGY_GROUP:
                self.logs.add(group, replay)
        if saved is not None:
            self.logs.restore(saved)

    def news(self, *, stamps: bool) -> dict[int, int]:
        """Return the commit indexes for the next round."""
        return self._cluster.indexes(self._state.positions(), stamps=stamps)

    @property
    def is_drained(self) -> bool:
        """Whether the groups have applied exactly the entries that are due, and all writes were emitted."""
        return self.logs.has_passed(self.due) and self._state.indexes_by_group() == self.due

    def begin_round(self, known: dict[int, int], *, is_cut: bool = False) -> bool:
        """Start a round with new commit indexes, adding and removing groups as the topology requires.

        If `known` is a consistent cut, the round goes all the way to it.  Return whether the topology group
        applied any entries.
        """
        state, self.due, self._known = self._state, known if is_cut else self._known, known
        self._cluster.read_ahead(known)
        topology = state.groups[TOPOLOGY_GROUP]
        before = topology.applier.applied_index
        topology.follow(self._entries(TOPOLOGY_GROUP, before))
        while topology.step():
            self.logs.follow(state.topology)
        for record in state.new_groups():
            self.logs.add(record.group_id, state.add_group(record))
        for group in state.dropped_groups():
            if self.logs.remove(group):
                del state.groups[group]
        return topology.applier.applied_index != before

    def units(self) -> Iterator[list[Effect]]:
        """Yield this round's writes as atomic lists of commands."""
        self._supply_entries()
        yield from self.logs.units(self.due)

    def units_through(self, taken: Mapping[int, int]) -> Iterator[list[Effect]]:
        """Yield the writes up to an earlier run's value of `MergedLogs.taken`."""
        self._supply_entries()
        yield from self.logs.units_through(taken)

    def apply_ahead(self) -> None:
        """Prepare later units from the entries that have already arrived."""
        self.logs.apply_ahead(self._cluster.received)

    def _supply_entries(self) -> None:
        for group, replay in list(self._state.groups.items()):
            if replay.next_ms is None:
                replay.follow(self._entries(group, replay.applier.applied_index))

    def _split_off(self, parent: GroupReplay, migration: int, group: int) -> GroupReplay:
        child = self._state.split_off(parent, migration, group)
        child.follow(self._entries(group, child.applier.applied_index))
        return child

    def _entries(self, group: int, after: int) -> Iterator[Entry]:
        while after < (last := self._known.get(group, 0)):
            entries = self._cluster.entries(group, after, last)
            after = entries[-1].index
            yield from entries


class ReplicationStream(UnitStream):
    """The stream of commands that a Redis replica receives after the RDB file."""

    def __init__(self, state: BackupState, cluster: LogReader, recipient: Recipient) -> None:
        super().__init__(state, cluster, standby_semantics=0)
        self._encoder = Encoder(recipient)
        self._libraries = state.libraries_by_name()
        self._messages: list[list[bytes]] = []
        """Pub/Sub messages that wait for the writes acknowledged before they were published."""

    def send(self, write: Callable[[bytes], object], flush: Callable[[], object]) -> None:
        """Stream commands to the replica until an error occurs."""
        sent_at = time.monotonic()
        while True:
            began_at = time.monotonic()
            for data in self.round():
                write(data)
                sent_at = began_at
            if began_at - sent_at >= PING_S:
                write(encode_request([b"PING"]))
                sent_at = began_at
            flush()
            time.sleep(max(0.0, began_at + ROUND_S - time.monotonic()))

    def round(self) -> Iterator[bytes]:
        """Yield one polling round's encoded function changes, writes and Pub/Sub messages."""
        known, messages = self._cluster.news(self._state.positions())
        if self.begin_round(known) and (new := self._state.libraries_by_name()) != self._libraries:
            old, self._libraries = self._libraries, new
            commands = [[b"DELETE", name] for name, code in old.items() if new.get(name) != code]
            commands += [[b"LOAD", code] for name, code in new.items() if old.get(name) != code]
            yield self._encoder.encode([Effect(None, [b"FUNCTION", *words]) for words in commands])
        yield from map(self._encoder.encode, self.units())
        if self.logs.has_passed(self.due):
            yield from (self._encoder.encode([Effect(None, words)]) for words in self._messages)
            self._messages = messages
        elif sum(len(word) + WORD_BYTES for words in self._messages for word in words) <= PUBLISHED_BYTES_MAX:
            self._messages += messages
        elif messages:
            raise StreamError("Too many published messages wait for earlier writes.")


class Encoder:
    """Encodes commands for a Redis replica, adding SELECT and MULTI/EXEC where needed."""

    def __init__(self, recipient: Recipient) -> None:
        self._recipient = recipient
        self._database: int | None = None

    def encode(self, unit: list[Effect]) -> bytes:
        """Encode a list of commands that the replica must execute atomically."""
        commands = [*self._select(unit[0])]
        if len(unit) == 1:
            commands.append(unit[0].words)
        else:
            commands.append([b"MULTI"])
            for effect in unit:
                commands += (*self._select(effect), effect.words)
            commands.append([b"EXEC"])
        return b"".join(map(encode_request, map(self._recipient.command, commands)))

    def _select(self, effect: Effect) -> Iterable[list[bytes]]:
        database = (self._database or 0) if effect.database is None else effect.database
        if database == self._database:
            return ()
        self._database = database
        return ([b"SELECT", b"%d" % database],)
