"""What a Redis replica gets: an RDB file of one instant, then every later write of the cluster, once.

This process loads a backup and goes on applying the logs to it, as one more replica of every group would.
Committed entries are the same on all nodes, so a failover changes nothing here.  It reads no faster than
the replica does.  Where it can't go on without a gap it raises, and the replica has to start again.
"""

from __future__ import annotations

import shutil
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Final, TypeVar

from redraft.base.limits import PUBLISHED_BYTES_MAX
from redraft.base.resp import encode_request
from redraft.node.snapshots.backup_pins import PIN_MS
from redraft.raft.entry import Entry
from redraft.storage.archive.frames import entries_of
from redraft.tools.backup.download import pinned_backup
from redraft.tools.backup.export import exported_records
from redraft.tools.backup.group_replay import GroupReplay
from redraft.tools.backup.manifest import read_manifest
from redraft.tools.backup.merged_logs import WORD_BYTES, MergedLogs
from redraft.tools.backup.propagation import Effect
from redraft.tools.backup.recipient import Recipient
from redraft.tools.backup.sources import Sources
from redraft.tools.backup.state import BackupState, open_backup
from redraft.tools.client import Client, Endpoint, TransferError, UnavailableError
from redraft.tools.transfer.rdb_file import write_rdb
from redraft.topology.state import TOPOLOGY_GROUP

ROUND_S: Final = 0.025
"""How often the groups are asked for new entries."""
PING_S: Final = 10.0
"""A replica that gets nothing for its `repl-timeout` disconnects."""
LAG_S_MAX: Final = 5.0
"""A node that lacks a committed entry for so long is not asked any more."""
RENEW_S: Final = PIN_MS / 1000 / 10
"""How often the nodes are told that their logs are still needed."""

T = TypeVar("T")


@contextmanager
def repeating(action: Callable[[], None], interval_s: float) -> Iterator[None]:
    """Within it, a thread calls `action` after each interval."""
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
    """Write the RDB file; the copy of the keys is kept beside it.  Raises a RedraftError or OSError."""
    backup = path.with_name("backup")
    with pinned_backup(endpoint, backup, connect, sleep) as (sources, name):
        cluster = _Cluster(sources, name, read_manifest(backup).indexes, endpoint.timeout_s, sleep)
        with repeating(cluster.renew_pins, RENEW_S), open_backup(backup, path.parent) as state:
            shutil.rmtree(backup)
            state.unix_ms = 0  # the groups may still prolong a key that has expired by this clock
            with path.open("wb") as file:
                write_rdb(file, exported_records(state, recipient), state.libraries())
            yield ReplicationStream(state, cluster, recipient)


class _Cluster:
    """Reads logs from whichever node has them."""

    def __init__(
        self,
        sources: Sources,
        name: str,
        indexes: dict[int, int],
        timeout_s: float,
        sleep: Callable[[float], None],
    ) -> None:
        self._sources = sources
        self._name = name
        self._timeout_s = timeout_s
        self._sleep = sleep
        self._needed_after = dict(indexes)
        self._connections_lock = threading.Lock()
        self._failure: TransferError | None = None
        """Of a renewal; the next read raises it."""

    def renew_pins(self) -> None:
        """Keep the nodes from dropping their logs while the file is made, sent and loaded, however long."""
        with self._connections_lock:
            try:
                if self._failure is None:
                    self._renew_pins()
            except TransferError as error:
                self._failure = error

    def _renew_pins(self) -> None:
        for group in self._needed_after.keys() & self._sources.groups:
            node, after = self._sources.node_of(group), self._needed_after[group]
            with suppress(UnavailableError):  # another node is asked next time
                self._sources.call(node, "BACKUP-LOG", self._name, group, after, after)

    def news(self) -> tuple[dict[int, int], list[list[bytes]]]:
        """Return an entry of each group that is after all acknowledged writes, and the published messages."""
        pairs, messages = self._retry(lambda: self._sources.first.call("REDRAFT", "BACKUP-NEWS"))
        return dict(pairs), messages

    def entries(self, group: int, after: int, last: int) -> list[Entry]:
        """Return the next ones."""
        return self._retry(partial(self._read_entries, group, after, last))

    def _read_entries(self, group: int, after: int, last: int) -> list[Entry]:
        if group not in self._sources.groups:
            self._sources.refresh()
        self._needed_after[group] = after
        node, deadline = self._sources.node_of(group), time.monotonic() + LAG_S_MAX
        while time.monotonic() < deadline:
            _, body = self._sources.call(node, "BACKUP-LOG", self._name, group, after, last)
            if entries := entries_of(body, after + 1):
                return entries
            self._sleep(ROUND_S)
        self._sources.avoid(node)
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
            except UnavailableError:
                if time.monotonic() >= deadline:
                    raise
            has_failed = True
            self._sleep(4 * ROUND_S)


class ReplicationStream:
    """The commands after the RDB file."""

    def __init__(self, state: BackupState, cluster: _Cluster, recipient: Recipient) -> None:
        self._state = state
        self._cluster = cluster
        self._logs = MergedLogs(self._split_off)
        self._encoder = Encoder(recipient)
        self._libraries = state.libraries_by_name()
        self._known: dict[int, int] = {}
        """By group, the last entry that is known to be committed."""
        self._messages: list[list[bytes]] = []
        """They follow the writes that were acknowledged before they were published."""
        self._logs.follow(state.topology)
        for group, replay in state.groups.items():
            if group != TOPOLOGY_GROUP:
                self._logs.add(group, replay)

    def send(self, write: Callable[[bytes], object], flush: Callable[[], object]) -> None:
        """Go on until something fails."""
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
        """Yield the writes that were committed when the round before began, as far as they have ended.

        Whatever was acknowledged before one of them began is known by now, so it can be put first.
        """
        due, (self._known, messages) = self._known, self._cluster.news()
        yield from map(self._encoder.encode, self._follow_topology())
        for group, replay in list(self._state.groups.items()):
            if replay.next_ms is None:
                replay.follow(self._entries(group, replay.applier.applied_index))
        yield from map(self._encoder.encode, self._logs.units(due))
        if self._logs.has_passed(due):
            yield from (self._encoder.encode([Effect(None, words)]) for words in self._messages)
            self._messages = messages
        elif sum(len(word) + WORD_BYTES for words in self._messages for word in words) <= PUBLISHED_BYTES_MAX:
            self._messages += messages

    def _split_off(self, parent: GroupReplay, migration: int, group: int) -> GroupReplay:
        child = self._state.split_off(parent, migration, group)
        child.follow(self._entries(group, child.applier.applied_index))
        return child

    def _entries(self, group: int, after: int) -> Iterator[Entry]:
        while after < (last := self._known.get(group, 0)):
            entries = self._cluster.entries(group, after, last)
            after = entries[-1].index
            yield from entries

    def _follow_topology(self) -> Iterator[list[Effect]]:
        """Add and remove groups, and yield the changes of functions."""
        state = self._state
        topology = state.groups[TOPOLOGY_GROUP]
        before = topology.applier.applied_index
        topology.follow(self._entries(TOPOLOGY_GROUP, before))
        while topology.step():
            self._logs.follow(state.topology)
        for record in state.new_groups():
            self._logs.add(record.group_id, state.add_group(record))
        for group in state.dropped_groups():
            if self._logs.remove(group):
                del state.groups[group]
        if topology.applier.applied_index != before:
            old, new = self._libraries, state.libraries_by_name()
            self._libraries = new
            commands = [[b"DELETE", name] for name, code in old.items() if new.get(name) != code]
            commands += [[b"LOAD", code] for name, code in new.items() if old.get(name) != code]
            if commands:
                yield [Effect(None, [b"FUNCTION", *words]) for words in commands]


class Encoder:
    """Adds SELECT, and MULTI and EXEC."""

    def __init__(self, recipient: Recipient) -> None:
        self._recipient = recipient
        self._database: int | None = None

    def encode(self, unit: list[Effect]) -> bytes:
        """Return the requests for commands that are executed at once."""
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
