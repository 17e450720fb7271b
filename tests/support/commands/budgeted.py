"""Applies entries with the smallest memory budget on several engines, which must agree."""

from __future__ import annotations

from redraft.base.apply_format import REQUEST_MEMORY_BYTES_MIN
from redraft.base.long_reply import whole
from redraft.base.resp import encode_request
from redraft.commands import semantics, transaction
from redraft.raft.entry import Entry, EntryKind
from redraft.replica.apply import Applier
from redraft.replica.request_batch import encode_batch, encode_payload, mark
from redraft.storage.engine.hash_engine import HashEngine
from redraft.storage.keyspace.budget import EXCEEDED
from redraft.storage.keyspace.keyspace import Keyspace
from redraft.topology.slots import SLOTS
from tests.support.commands.executors import check_counts
from tests.support.commands.replicated import contents
from tests.support.storage.python_engines import PythonHashEngine


class Replicas:
    """Replicas with the engine in C, its twin and any other engines, whose replies and counts must agree."""

    def __init__(self, *others, version=semantics.NEWEST, on_disk=False) -> None:
        engines = HashEngine(), PythonHashEngine(), *others
        self.appliers = [Applier(Keyspace(engine, range(SLOTS)), None) for engine in engines]
        self.version, self.on_disk = version, on_disk

    def contents(self):
        """Return the keys with their members, after checking that all replicas have the same."""
        one, *others = (contents(each.keyspace) for each in self.appliers)
        assert all(each == one for each in others)
        for each in self.appliers:
            check_counts(each.keyspace)
        return one

    def apply(self, *requests: str | bytes) -> list[bytes]:
        index = self.appliers[0].applied_index + 1
        data = b"".join(each if isinstance(each, bytes) else request(each) for each in requests)
        batch = encode_batch(1, 1, index, index, True, [mark(len(requests), 2)], [data])
        payload = encode_payload(
            1000,
            7,
            False,
            [batch],
            self.version,
            memory_bytes_max=REQUEST_MEMORY_BYTES_MIN,
            on_disk=self.on_disk,
        )
        entry = Entry(index=index, term=1, kind=EntryKind.BATCHES, data=payload)
        one, *others = (
            (
                list(map(whole, each.apply_entries([entry])[0].replies)),
                each.keyspace.counts,
                each.keyspace.budget.steps_left,
                each.keyspace.budget.batch_end,
                each.keyspace.collections_made,
            )
            for each in self.appliers
        )
        assert others == [one] * len(others)
        return one[0]

    def assert_discards(self, *lines: str) -> None:
        before = self.appliers[0].keyspace.counts
        (reply,) = self.apply(multi("SET first 1", *lines, "SET last 1"))
        assert reply.startswith(b"-EXECABORT"), reply[:100]
        assert EXCEEDED in reply
        assert self.appliers[0].keyspace.counts == before


def request(line: str) -> bytes:
    return encode_request(line.encode().split())


def multi(*lines: str) -> bytes:
    return encode_request(transaction.encode_exec([(len(lines), 2, b"".join(map(request, lines)))], ()))


def numbers(count: int, first: int = 0) -> str:
    return " ".join(map(str, range(first, first + count)))
