"""Groups that take part in slot migrations, without Raft: entries are applied to a keyspace directly."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

import msgspec

from redraft.base.resp import encode_request
from redraft.commands.context import Context
from redraft.replica.state.execute import execute_batch
from redraft.replica.state.migration.imported_keys import Operation, encode_operations
from redraft.replica.state.migration.migration_commands import MigrationStatus
from redraft.storage.engine.hash_engine import HashEngine
from redraft.storage.engine.interface import Engine
from redraft.storage.engine.value_record import collection_id
from redraft.storage.keyspace.keyspace import Keyspace
from redraft.topology.slots import encode_ranges, ranges_of

NOW_MS = 1_700_000_000_000
Requests = Sequence[Sequence[bytes]]


def encode_slots(slots: Iterable[int]) -> bytes:
    """Return slots as requests name them."""
    return encode_ranges(ranges_of(slots))


class Group:
    """One replica of a group; each call is one entry or one read."""

    def __init__(self, slots: Iterable[int], engine: Engine | None = None) -> None:
        self.ctx = Context(Keyspace(engine or HashEngine(), slots, (0, 0, 0)))
        self.now_ms = NOW_MS

    @property
    def keyspace(self) -> Keyspace:
        """The group's keyspace."""
        return self.ctx.keyspace

    def entry(self, *connections: Requests, deny_oom: bool = False) -> list[bytes]:
        """Execute the requests of some connections in one entry; return all replies."""
        self.keyspace.index += 1
        floor_ms = self.keyspace.ownership.clock_ms if self.keyspace.ownership is not None else 0
        self.now_ms = max(self.now_ms, floor_ms)
        self.ctx.begin(now_ms=self.now_ms, write=True, seed=self.keyspace.index, deny_oom=deny_oom)
        return self._carry_out(connections)

    def read(self, *connections: Requests) -> list[bytes]:
        """Execute the requests of some connections as reads."""
        self.ctx.begin(now_ms=self.now_ms, write=False)
        return self._carry_out(connections)

    def ask(self, line: str) -> bytes:
        """Execute one request in an entry; return its reply."""
        return self.entry([line.encode().split()])[0]

    def move(self, step: str, *arguments: object) -> bytes:
        """Execute a REDRAFT MOVE command."""
        words = [each if isinstance(each, bytes) else str(each).encode() for each in arguments]
        return self.entry([[b"REDRAFT", b"MOVE", step.encode(), *words]])[0]

    def imports(
        self, move: int, slots: Iterable[int], attempt: int, number: int, *operations: Operation
    ) -> bytes:
        """Execute an IMPORT."""
        return self.move("IMPORT", move, encode_slots(slots), attempt, number, encode_operations(operations))

    def accept(self, move: int, attempt: int, count: int, clock_ms: int = 0, made: int = 0) -> bytes:
        """Execute an ACCEPT."""
        return self.move("ACCEPT", move, attempt, count, msgspec.msgpack.encode((clock_ms, made)))

    def status(self, move: int) -> MigrationStatus:
        """Execute a STATUS."""
        reply = self.read([[b"REDRAFT", b"MOVE", b"STATUS", b"%d" % move]])[0]
        return msgspec.msgpack.decode(reply.partition(b"\r\n")[2][:-2], type=MigrationStatus)

    def _carry_out(self, connections: Sequence[Requests]) -> list[bytes]:
        data = b"".join(encode_request(request) for requests in connections for request in requests)
        replies = execute_batch(self.ctx, data, [(len(requests), 2) for requests in connections])
        if self.ctx.bugs:
            raise AssertionError(f"a handler raised in {connections!r}") from self.ctx.bugs[0]
        return replies


def contents(
    keyspace: Keyspace, slots: Iterable[int]
) -> dict[tuple[int, bytes], tuple[bytes, list[tuple[bytes, bytes]]]]:
    """Return the records of some slots with their members."""
    engine = keyspace.engine
    found = {}
    for slot in slots:
        for key, record in engine.items(slot):
            number = collection_id(record)
            found[slot, key] = record, engine.members(slot, number).range() if number else []
    return found
