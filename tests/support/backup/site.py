"""A cluster in memory that can be backed up, and archives its log."""

from __future__ import annotations

import itertools

import hiredis
import trio

from redraft.base.address import Address
from redraft.commands.rdb.payload import PayloadReader
from redraft.storage.archive.encryption import NO_KEYS
from redraft.storage.archive.writer import ArchiveWriter
from redraft.tools.backup.chain import Chain
from redraft.tools.backup.download import take_backup
from redraft.tools.backup.point_in_time import Replay, read_archive
from redraft.tools.backup.recipient import Recipient
from redraft.tools.backup.replication_stream import open_stream
from redraft.tools.backup.state import open_backup
from redraft.tools.client import Client, Endpoint, UnavailableError
from tests.support.server.served_cluster import ServedCluster
from tests.support.transfer.loaded import founded, loaded

BALANCER = 0
"""In place of a node's number: an address that leads to each node in turn."""


class Site(ServedCluster):
    """`before_call(node, words)` runs before each request of a backup."""

    def __init__(self, path, **settings):
        self.backup_dir, self.archive_dir = path / "backup", path / "archive"
        super().__init__(**{"archive_dir": self.archive_dir} | settings)
        self.before_call = lambda node, words: None
        self.balanced = itertools.cycle(self.fronts)
        """The nodes that connections to `BALANCER` reach."""
        self.writers = {
            number: ArchiveWriter(self.archive_dir, "in memory", number) for number in self.fronts
        }
        for writer in self.writers.values():
            writer.recover()

    def endpoint(self, at):
        return Endpoint(Address("127.0.0.1", 7000 + at), timeout_s=10)

    def connect(self, endpoint):
        return _Client(endpoint, self)

    def back_up(self, at=1, since=None):
        return take_backup(
            self.endpoint(at),
            self.backup_dir,
            since=since and Chain(since),
            connect=self.connect,
            sleep=lambda seconds: self.run(int(seconds * 1000)),
        )

    def back_up_changes(self, name):
        """Take the next backup of a chain, beside the last one."""
        since, self.backup_dir = self.backup_dir, self.backup_dir.with_name(name)
        return self.back_up(since=since)

    def stream(self, at=1, recipient=None):
        """Return a context with the replication stream of a node."""
        self.backup_dir.mkdir()
        return open_stream(
            self.endpoint(at),
            self.backup_dir / "dump.rdb",
            self.connect,
            recipient or Recipient(),
            lambda seconds: self.run(int(seconds * 1000)),
        )

    def ship(self, *numbers):
        for number in numbers or self.writers:
            archiver = self.cluster.nodes[number].archiver
            archiver.ask_for_watermarks()
            self.run(40)
            trio.run(archiver.write_all, self.writers[number])

    def start_rolled_back(self, number):
        self.start(number)
        writer = self.writers[number] = ArchiveWriter(self.archive_dir, "in memory", number)
        self.cluster.nodes[number].archiver.resume(writer.recover(), writer.timelines)

    def restored(self, to_ms=0, work_dir=None, keys=NO_KEYS):
        """Return the strings as of the backup, of a time, or of the archive's end (None)."""
        with open_backup(self.backup_dir, work_dir) as state:
            if to_ms != 0:
                replay = Replay(state, read_archive(state, [self.archive_dir], to_ms, keys))
                replay.advance(to_ms)
                replay.settle()
            records = list(state.records())
            assert loaded(state.loadable()) == founded(state) == sorted(records)
        strings = {each.key.decode(): PayloadReader(each.payload[1:]).string().decode() for each in records}
        assert len(strings) == len(records)
        return strings


class _Client(Client):
    def __init__(self, endpoint, site):
        super().__init__(endpoint)
        self._site, self._number, self._client, self._front = site, 0, None, None

    def __enter__(self):
        return self

    def close(self):
        self._client = None

    def send(self, requests):
        if self._client is not None and self._front is not self._site.fronts[self._number]:
            self.close()
            raise UnavailableError("The node has restarted.")
        if self._client is None:  # as with a real client, a request after `close` opens a new connection
            number = self.endpoint.address.port - 7000
            self._number = next(self._site.balanced) if number == BALANCER else number
            self._client, self._front = self._site.client(self._number), self._site.fronts[self._number]
        reader = hiredis.Reader()
        reader.feed(requests)
        self._requests = [
            [int(word) if word.isdigit() and len(word) < 20 else word.decode() for word in words]
            for words in iter(reader.gets, False)
        ]

    def receive(self, _count):
        return list(map(self._execute, self._requests))

    def _execute(self, words):
        try:
            self._site.before_call(self._number, words[1:])
            if self._number in self._site.cluster.paused:
                raise UnavailableError("No node answers.")
            if self._front is not self._site.fronts[self._number]:
                raise UnavailableError("The node has restarted.")
        except UnavailableError:
            self.close()
            raise
        return _as_bytes(self._client.call(*words))


def _as_bytes(reply):
    if isinstance(reply, list):
        return list(map(_as_bytes, reply))
    return reply.encode("latin-1") if isinstance(reply, str) else reply
