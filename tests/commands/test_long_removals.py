"""Commands that remove or shift more members than the request budget could hold at once."""

from __future__ import annotations

import tracemalloc

import pytest

from redraft.base.apply_format import WRITE_SLICE_BYTES
from redraft.base.limits import MIB
from redraft.commands import semantics
from redraft.commands.collections import collection
from redraft.storage.engine.interface import Cached
from redraft.storage.keyspace.budget import EXCEEDED
from tests.support.commands.budgeted import Replicas, multi
from tests.support.commands.executors import set_native_limits
from tests.support.storage.engines import engine_factory, write_checkpoint

COUNT = 300
FAT = "x" * 70_000
BUILDS = {
    "l": lambda fat: (
        [f"RPUSH l {n % 7 if n % 50 == 9 else f'{n}{fat}'}" for n in range(COUNT)] + ["LSET l 280 2"]
    ),
    "z": lambda fat: [f"ZADD z {n} {n}{fat}" for n in range(COUNT)],
    "lex": lambda fat: [f"ZADD lex 0 {n:03}{fat}" for n in range(COUNT)],
    "x": lambda fat: (
        [f"XADD x {n + 1}-0 f {fat}" for n in range(COUNT)]
        + ["XGROUP CREATE x g 0", *["XREADGROUP GROUP g c COUNT 10 STREAMS x >"] * 25]
    ),
    "j": lambda fat: ['JSON.SET j $ {"a":[],"b":1}', *[f'JSON.ARRAPPEND j $.a "{fat}"'] * 90],
}
TRIMS = [
    "LTRIM l -10 -1", "LTRIM l 140 149", "ZREMRANGEBYRANK z 3 -4", "ZREMRANGEBYSCORE z 5 +inf",
    "ZREMRANGEBYLEX lex - (295", "XTRIM x MAXLEN 5", "XADD x MINID 296 400-0 f v",
]  # fmt: skip
OTHERS = [
    "LREM l 0 2", "LREM l 1 4", "LREM l -1 5", "LINSERT l BEFORE 4 a", "LINSERT l AFTER 5 a", "LPOS l 0",
    "ZREMRANGEBYRANK z 0 -1", "XTRIM x MAXLEN 5 DELREF", "XGROUP DESTROY x g", "XGROUP DELCONSUMER x g c",
    "JSON.DEL j $.a", "JSON.CLEAR j $.a", "JSON.ARRTRIM j $.a 0 0",
]  # fmt: skip


def filled(replicas: Replicas, line: str, fat: str = FAT) -> Replicas:
    """Store the value that a command works on, and take it out of the caches of disk engines."""
    key = next(word for word in line.split() if word in BUILDS)
    for each in BUILDS[key](fat):
        assert not replicas.apply(each)[0].startswith(b"-")
    replicas.apply(f"EXPIRE {key} 100")
    for applier in replicas.appliers:
        if (engine := applier.keyspace.engine).on_disk:
            write_checkpoint(engine)
            engine.evict(Cached.COLLECTIONS, 0)
    return replicas


def without_budget(line: str, fat: str = FAT):
    """Return the replies and the data that release 0.3 has after a command."""
    older = Replicas(version=semantics.RELEASE_0_3)
    del older.appliers[1:]
    return filled(older, line, fat).apply(line), older.contents()


@pytest.fixture
def disk(tmp_path):
    engine = engine_factory("btree")(tmp_path)
    yield engine
    engine.close()


@pytest.mark.slow
@pytest.mark.parametrize("line", TRIMS + OTHERS)
def test_removing_more_than_the_budget_works(line):
    replicas = filled(Replicas(), line)
    assert (replicas.apply(line), replicas.contents()) == without_budget(line)


@pytest.mark.slow
@pytest.mark.parametrize("line", ["LTRIM l -40 -1", "XTRIM x MAXLEN 40", "XTRIM x MAXLEN 40 DELREF"])
def test_a_disk_engine_loads_one_slice_at_a_time(disk, line):
    replicas = Replicas(disk, on_disk=True)
    del replicas.appliers[:2]
    filled(replicas, line)
    disk.limit_caches(2 * MIB)
    tracemalloc.start()
    try:
        (reply,) = replicas.apply(multi(line))
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert reply in {b"*1\r\n+OK\r\n", b"*1\r\n:260\r\n"}
    assert MIB < peak < 4 * WRITE_SLICE_BYTES


@pytest.fixture
def large_tombstones(monkeypatch):
    """Let 300 tombstones exceed the budget, in Python and in C."""
    monkeypatch.setattr(collection, "LOADED_MEMBER_BYTES", 300_000)
    set_native_limits(monkeypatch, loaded_member_bytes=300_000)


@pytest.mark.slow
@pytest.mark.parametrize("line", TRIMS)
@pytest.mark.usefixtures("large_tombstones")
def test_the_rest_is_copied_if_a_disk_engine_has_no_room_for_tombstones(disk, monkeypatch, line):
    monkeypatch.setitem(
        BUILDS, "x", lambda _fat: [f"XADD x {n + 1}-0 f v" for n in range(COUNT)] + ["XGROUP CREATE x g 0"]
    )
    replicas = filled(Replicas(disk, on_disk=True), line, "v")
    before = replicas.appliers[0].keyspace.collections_made
    assert (replicas.apply(line), replicas.contents()) == without_budget(line, "v")
    assert replicas.appliers[0].keyspace.collections_made == before + 1


@pytest.mark.slow
@pytest.mark.parametrize(
    "line", ["LTRIM l 150 -1", "LREM l 0 2", "ZREMRANGEBYRANK z 0 150", "XADD x MAXLEN 150 400-0 f v"]
)
@pytest.mark.usefixtures("large_tombstones")
def test_a_disk_engine_refuses_what_it_can_neither_delete_nor_copy(disk, line):
    replicas = filled(Replicas(disk, on_disk=True), line, "v")
    before = replicas.contents()
    assert EXCEEDED in replicas.apply(line)[0]
    assert replicas.contents() == before
    assert b"-OOM" not in replicas.apply(multi(line, "SET a 1"))[0], "half a transaction"


@pytest.mark.slow
@pytest.mark.parametrize("line", ["LTRIM l -10 -1", "LREM l 0 2", "ZREMRANGEBYRANK z 3 -4", "JSON.DEL j $.a"])
def test_entries_of_release_0_4_are_still_refused(line):
    assert EXCEEDED in filled(Replicas(version=semantics.RELEASE_0_4), line).apply(line)[0]


def test_removed_elements_are_not_charged_as_shifted_ones():
    replicas = Replicas(on_disk=True)
    replicas.apply("RPUSH l" + f" {FAT}" * COUNT + " last")
    assert replicas.apply(f"LREM l 0 {FAT}", "LLEN l") == [b":%d\r\n" % COUNT, b":1\r\n"]
