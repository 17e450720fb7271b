"""Recorded log entries of the release with their results: the file format, and today's results.

A recorded log begins with an empty group that owns all slots, or with the topology of a new cluster.  The
release encoded and applied the entries.  Recorded are the replies to each request batch and, at intervals, a
digest of the group's state (for the topology group: the topology itself).
"""

from __future__ import annotations

import lzma
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import hiredis
import msgspec

from redraft.base.long_reply import whole
from redraft.raft.entry import Entry
from redraft.replica.apply import Applier
from redraft.replica.digest import DigestBuilder
from redraft.replica.request_batch import decode_batches
from redraft.replica.snapshot_conversion import encode_checkpoint
from redraft.replica.topology_applier import TopologyApplier
from redraft.simulation.core.memory_log import MemoryLog
from redraft.storage.engine.disk_engine import DiskEngine
from redraft.storage.engine.hash_engine import HashEngine
from redraft.storage.keyspace.keyspace import Keyspace
from redraft.storage.stores import registry
from redraft.topology.records import decode_topology, encode_topology
from redraft.topology.slots import SLOTS

FILE: Final = Path(__file__).parent / "data" / "entries.msgpack.xz"

Answer = tuple[int, int, int, list[bytes]]
"""The origin, incarnation and sequence of a request batch, and its replies."""


class Applied(msgspec.Struct, array_like=True):
    """One entry and its results; `state` is a digest or a topology, empty where none was taken."""

    kind: int
    data: bytes
    answers: list[Answer]
    state: bytes


class RecordedLog(msgspec.Struct):
    """The entries of one group from index 1 on; `founding` is a topology group's initial topology."""

    name: str
    founding: bytes
    entries: list[Applied]


def save(logs: list[RecordedLog]) -> None:
    """Write the data file."""
    FILE.write_bytes(lzma.compress(msgspec.msgpack.encode(logs), preset=9 | lzma.PRESET_EXTREME))


def load() -> list[RecordedLog]:
    """Read the data file."""
    return msgspec.msgpack.decode(lzma.decompress(FILE.read_bytes()), type=list[RecordedLog])


def apply_today(log: RecordedLog, engine: str, directory: Path) -> Iterator[Applied]:
    """Apply a log's entries with today's code; yield each with its results."""
    view = MemoryLog()
    applier: Applier
    if log.founding:
        applier = TopologyApplier(decode_topology(log.founding), view)
    else:
        kept = HashEngine() if engine == "hash" else DiskEngine(registry.opener(engine)(directory))
        applier = Applier(Keyspace(kept, range(SLOTS), (0, 0, 0)), view)
    for index, recorded in enumerate(log.entries, start=1):
        view.append([Entry(1, index, recorded.kind, recorded.data)])
        answers = [
            (*batch, list(map(whole, replies)))
            for *batch, replies in map(msgspec.structs.astuple, applier.apply_slice(index, 1))
        ]
        state = state_of(applier) if recorded.state else b""
        yield Applied(recorded.kind, recorded.data, answers, state)
    applier.keyspace.engine.close()


def state_of(applier: Applier) -> bytes:
    """Return the topology, or a digest of a group's state; an engine on disk writes a checkpoint for it."""
    if isinstance(applier, TopologyApplier):
        return encode_topology(applier.topology)
    engine = applier.keyspace.engine
    if isinstance(engine, DiskEngine):
        engine.begin_checkpoint(encode_checkpoint(applier, 1, 1, b""))
        engine.write_checkpoint()
        engine.finish_checkpoint()
    builder = DigestBuilder(applier)
    builder.open()
    while not builder.finished:
        builder.step(1000)
    return builder.hexdigest.encode()


def check(log: RecordedLog, engine: str, directory: Path) -> None:
    """Assert that today's results are the recorded ones.

    Error messages of the topology group may differ: only people read them.
    """
    applied = apply_today(log, engine, directory)
    for index, (ours, recorded) in enumerate(zip(applied, log.entries, strict=True), start=1):
        where = f"entry {index} of log {log.name!r}"
        assert [answer[:3] for answer in ours.answers] == [answer[:3] for answer in recorded.answers], where
        if ours.answers != recorded.answers:
            requests = [log.name] if log.founding else requests_of(recorded)
            different = [
                f"{request!s:.500}: {our!r:.500}, the release's {its!r:.500}"
                for request, our, its in zip(requests, replies_of(ours), replies_of(recorded), strict=True)
                if our != its and not (log.founding and our[:5] == its[:5] == b"-ERR ")
            ]
            assert not different, f"{where}: {different}"
        assert ours.state == recorded.state, f"state after {where}"


def replies_of(applied: Applied) -> list[bytes]:
    """Return all replies of an entry."""
    return [reply for *_, replies in applied.answers for reply in replies]


def requests_of(applied: Applied) -> list[object]:
    """Return the requests of an entry that have replies."""
    answered = {answer[:3] for answer in applied.answers}
    reader = hiredis.Reader()
    for batch in decode_batches(applied.data):
        if (batch.origin, batch.incarnation, batch.sequence) in answered:
            reader.feed(batch.commands)
    return list(iter(reader.gets, False))
