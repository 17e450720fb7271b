"""The budget of a request: what exceeds it fails as a whole, and alike with and without C."""

from __future__ import annotations

import pytest

from redraft.base.limits import MIB, REQUEST_MEMORY_BYTES_MIN
from redraft.base.long_reply import whole
from redraft.base.resp import encode_request
from redraft.commands import semantics, transaction
from redraft.commands.rdb.payload import SparseString, add_footer
from redraft.commands.reply import POSTPONED
from redraft.raft.entry import Entry, EntryKind
from redraft.replica.apply import Applier
from redraft.replica.request_batch import decode_header, encode_batch, encode_payload, mark
from redraft.replica.state import rehearsal
from redraft.storage.engine.hash_engine import HashEngine
from redraft.storage.keyspace import budget
from redraft.storage.keyspace.budget import EXCEEDED
from redraft.storage.keyspace.keyspace import Keyspace
from redraft.topology.slots import SLOTS
from tests.support.storage.python_engines import PythonHashEngine

FILTER = "BF.RESERVE f 0.001 1000000000"


class Replicas:
    """Two replicas, one with the engine in C, whose replies and counts must agree."""

    def __init__(self) -> None:
        self.appliers = [
            Applier(Keyspace(new(), range(SLOTS)), None) for new in (HashEngine, PythonHashEngine)
        ]
        self.version = semantics.NEWEST

    def apply(self, *requests: str | bytes) -> list[bytes]:
        index = self.appliers[0].applied_index + 1
        data = b"".join(each if isinstance(each, bytes) else request(each) for each in requests)
        batch = encode_batch(1, 1, index, index, True, [mark(len(requests), 2)], [data])
        payload = encode_payload(
            1000, 7, False, [batch], self.version, memory_bytes_max=REQUEST_MEMORY_BYTES_MIN
        )
        entry = Entry(index=index, term=1, kind=EntryKind.BATCHES, data=payload)
        one, other = (
            (
                list(map(whole, each.apply_entries([entry])[0].replies)),
                each.keyspace.counts,
                each.keyspace.budget.steps_left,
            )
            for each in self.appliers
        )
        assert one == other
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


def adds(count: int) -> list[str]:
    return [f"BF.MADD f {numbers(200, 200 * nth)}" for nth in range(count)]


@pytest.fixture
def replicas() -> Replicas:
    return Replicas()


@pytest.mark.parametrize(("before", "lines"), [
    (FILTER, adds(20)),
    ("BF.ADD f 1", ["DEL f", FILTER, *adds(20)]),
    ("BF.ADD f 1", ["FLUSHALL", FILTER, *adds(20)]),
    ("BF.ADD f 1", ["FLUSHDB", FILTER, *adds(20)]),
    ("BF.ADD f 1", ["SWAPDB 0 1", FILTER, *adds(20)]),
    ("SET a 1", [f"SETBIT {n} 50000000 1" for n in range(4)]),
    ("SET a 1", [f"SETBIT {n} 500000 1" for n in range(400)]),
    ("SET a 1", ["SETRANGE a 3000000 x", *(f"COPY a {n}" for n in range(8))]),
    (f"SADD s {numbers(20_000)}", [f"SUNIONSTORE {n} s" for n in range(8)]),
    (f"SADD s {numbers(20_000)}", ["RENAME s t", *(f"COPY t {n}" for n in range(8))]),
], ids=range(10))  # fmt: skip
def test_a_transaction_that_builds_too_much_writes_nothing(replicas, before, lines):
    replicas.apply(before)
    replicas.assert_discards(*lines)


@pytest.mark.parametrize(("before", "line"), [
    (f"JSON.SET k $ [{numbers(100).replace(' ', ',')}]", "JSON.NUMINCRBY k $[?(@>=0)] 1"),
    (f"RPUSH k {numbers(5000)}", "LREM k 0 none"),
    (f"RPUSH k {numbers(1000)}", "SORT k LIMIT 0 1"),
    ("SET k 1", "SWAPDB 1 2"),
], ids=["json", "lrem", "sort", "swapdb"])  # fmt: skip
def test_a_transaction_that_works_too_much_writes_nothing(replicas, monkeypatch, before, line):
    monkeypatch.setattr(budget, "REQUEST_STEPS_MAX", 200_000)
    monkeypatch.setattr(budget, "BATCH_STEPS", 1000)
    replicas.apply(before)
    replicas.assert_discards(*[line] * 100)
    assert replicas.apply(multi(line, line))[0].startswith(b"*2\r\n")
    first, second = replicas.apply(multi(line), line)
    assert (first[:1] != b"-", second) == (True, POSTPONED)


@pytest.mark.parametrize("line", [
    "SETBIT k 4000000000 1", "SETRANGE k 500000000 x", "BITFIELD k SET u8 0 1 SET u8 4000000000 1",
    "BITOP OR k" + " text" * 30, "MGET" + " text" * 30, "HMGET hash" + " f" * 30,
    "HRANDFIELD hash -30 WITHVALUES",
    "SORT list" + " GET #" * 100, "LRANGE long 0 -1", "DUMP long",
    "LPOP long 20", f"BF.MADD f {numbers(2000)}",
    "JSON.SET k $ [" + "{}," * 200_000 + "1]",
], ids=lambda line: line.split()[0])  # fmt: skip
def test_a_command_that_needs_too_much_memory_is_refused(replicas, line):
    fat = "x" * MIB
    replicas.apply(FILTER, f"SET text {fat}", f"HSET hash f {fat}", f"RPUSH list {numbers(5000)}")
    replicas.apply("RPUSH long" + f" {fat}" * 10)
    before = replicas.appliers[0].keyspace.counts
    assert replicas.apply(line)[0].startswith(b"-OOM This request exceeds the request budget of 16 MiB")
    assert replicas.appliers[0].keyspace.counts == before


@pytest.mark.parametrize("line", [
    "XCLAIM x g c 0" + " 1-1" * 30, "HGETEX h FIELDS 30" + " f" * 30,
    "XREADGROUP GROUP g c STREAMS" + " x" * 30 + " 0" * 30,
], ids=lambda line: line.split()[0])  # fmt: skip
def test_a_write_that_repeats_a_value_is_refused_in_a_transaction_too(replicas, line):
    fat = "x" * MIB
    replicas.apply(f"HSET h f {fat}", f"XADD x 1-1 f {fat}", "XGROUP CREATE x g 0")
    replicas.apply("XREADGROUP GROUP g c STREAMS x >")
    assert EXCEEDED in replicas.apply(line)[0]
    replicas.assert_discards(line)


def test_a_small_payload_may_not_unpack_beyond_the_budget(replicas):
    payload = add_footer(b"\0" + SparseString(100 * MIB, []).encode())
    assert EXCEEDED in replicas.apply(encode_request([b"RESTORE", b"k", b"0", payload]))[0]


def test_one_long_member_does_not_make_a_union_expensive(replicas):
    replicas.apply(f"SADD ids {numbers(20_000)}", "SADD long " + "x" * MIB)
    assert replicas.apply("SUNIONSTORE a ids long", "ZUNIONSTORE b 2 long ids") == [b":20001\r\n"] * 2


def test_a_pipeline_that_builds_much_goes_on_in_a_later_entry(replicas):
    replies = replicas.apply(*(f"SETBIT {n} 500000 1" for n in range(2000)))
    assert set(replies) == {b":0\r\n", POSTPONED}
    assert replicas.appliers[0].keyspace.data_bytes < 40 * MIB


def test_the_replies_of_writes_in_a_transaction_are_limited(replicas):
    replicas.apply("RPUSH l " + "x" * MIB)
    (reply,) = replicas.apply(multi(*["RPOPLPUSH l l"] * 30, "INCR n"))
    assert len(reply) < REQUEST_MEMORY_BYTES_MIN
    assert replicas.apply("INCR n") == [b":2\r\n"]


def test_entries_of_release_0_3_have_no_budget_for_memory(replicas):
    replicas.version = semantics.RELEASE_0_3
    assert replicas.apply(multi(*(f"SETBIT {n} 50000000 1" for n in range(4)))) == [b"*4\r\n" + b":0\r\n" * 4]


def test_a_rehearsal_leaves_no_trace(replicas):
    lines = f"SADD s {numbers(600)}", "SPOP s 5", "SORT s LIMIT 0 9 STORE l", "RENAME l m", "LRANGE m 0 -1"
    older = Replicas()
    older.version = semantics.RELEASE_0_3
    assert replicas.apply(multi(*lines)) == older.apply(multi(*lines))
    assert replicas.appliers[0].keyspace.collections_made == older.appliers[0].keyspace.collections_made


@pytest.mark.parametrize("lines", [
    ["HSET job a 1", "LREM queue 1 job", "EXPIRE job 5"] * 20,
    [f'JSON.SET {n} $ {{"a":[1,2],"b":"c"}}' for n in range(100)],
    [f"BF.ADD f {n}" for n in range(100)],
    ["ZADD a 1 x", "ZUNIONSTORE c 2 a b", "EXPIRE c 5"],
], ids=["jobs", "json", "bloom", "union"])  # fmt: skip
def test_everyday_transactions_are_not_rehearsed(replicas, monkeypatch, lines):
    monkeypatch.delattr(rehearsal, "_rehearse")
    assert replicas.apply(multi(*lines))[0].startswith(b"*%d\r\n" % len(lines))


@pytest.mark.parametrize(("given", "stored"), [(16, 16), (23, 16), (24, 24), (300, 256), (1 << 30, 1 << 19)])
def test_an_entry_carries_the_leaders_memory_limit(given, stored):
    header = decode_header(encode_payload(1, 2, True, [], semantics.NEWEST, memory_bytes_max=given * MIB))
    assert (header.memory_bytes_max, header.deny_oom) == (stored * MIB, True)


@pytest.mark.parametrize(("before", "line"), [
    (f"RPUSH k {numbers(1000)}", "LPOS k none"),
    ("GEOADD k" + "".join(f" 1 1 {n}" for n in range(100)), "GEORADIUS k 1 1 1 km COUNT 1"),
], ids=["lpos", "geo"])  # fmt: skip
def test_searches_in_python_take_more_steps_for_each_member(replicas, monkeypatch, before, line):
    monkeypatch.setattr(budget, "REQUEST_STEPS_MAX", 200_000)
    monkeypatch.setattr(budget, "BATCH_STEPS", 1000)
    monkeypatch.setattr(rehearsal, "ESTIMATED_BYTES_MAX", 4 * 200_000)
    replicas.apply(before)
    replicas.assert_discards(*[line] * 100)
    assert EXCEEDED not in replicas.apply(multi(line, line))[0]
