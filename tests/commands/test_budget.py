"""The budget of a request: what exceeds it fails as a whole, and alike with and without C."""

from __future__ import annotations

from random import Random

import pytest

from redraft.base.apply_format import MEMBER_BYTES, REQUEST_MEMORY_BYTES_MIN
from redraft.base.limits import MIB
from redraft.base.resp import encode_request
from redraft.commands import semantics, transaction
from redraft.commands.rdb.payload import SparseString, add_footer
from redraft.commands.reply import POSTPONED
from redraft.replica.request_batch import decode_header, encode_payload
from redraft.replica.state import admission, rehearsal
from redraft.storage.engine.overlay import OverlayEngine
from redraft.storage.keyspace import budget
from redraft.storage.keyspace.budget import EXCEEDED
from tests.support.campaign import seeds
from tests.support.commands.budgeted import Replicas, multi, numbers
from tests.support.storage.twins import Commands

FILTER = "BF.RESERVE f 0.001 1000000000"


def adds(count: int) -> list[str]:
    return [f"BF.MADD f {numbers(200, 200 * nth)}" for nth in range(count)]


@pytest.fixture(params=[semantics.RELEASE_0_4, semantics.NEWEST])
def replicas(request) -> Replicas:
    return Replicas(version=request.param)


@pytest.mark.slow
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
    ("RPUSH a " + "x" * 500_000, ["SORT a ALPHA STORE d", "LMOVE d e LEFT LEFT"] * 40),
], ids=range(11))  # fmt: skip
def test_a_transaction_that_builds_too_much_writes_nothing(replicas, before, lines):
    replicas.apply(before)
    replicas.assert_discards(*lines)


@pytest.mark.slow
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


@pytest.mark.slow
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


def test_a_transaction_that_counts_too_many_sketches_writes_nothing():
    """Each key of PFCOUNT takes memory, even if it doesn't exist."""
    replicas = Replicas(version=semantics.NEWEST)
    replicas.assert_discards("PFCOUNT" + " none" * 2000)
    assert replicas.apply(multi("SET k 1", "PFCOUNT" + " none" * 300)) == [b"*2\r\n+OK\r\n:0\r\n"]


def test_a_small_payload_may_not_unpack_beyond_the_budget(replicas):
    payload = add_footer(b"\0" + SparseString(100 * MIB, []).encode())
    assert EXCEEDED in replicas.apply(encode_request([b"RESTORE", b"k", b"0", payload]))[0]


@pytest.mark.slow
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
    monkeypatch.delattr(admission, "rehearse")
    assert replicas.apply(multi(*lines))[0].startswith(b"*%d\r\n" % len(lines))


@pytest.mark.parametrize(("given", "stored"), [(16, 16), (23, 16), (24, 24), (300, 256), (1 << 30, 1 << 19)])
def test_an_entry_carries_the_leaders_memory_limit(given, stored):
    header = decode_header(encode_payload(1, 2, True, [], semantics.NEWEST, memory_bytes_max=given * MIB))
    assert (header.memory_bytes_max, header.deny_oom) == (stored * MIB, True)


@pytest.mark.parametrize(("before", "line"), [
    (f"RPUSH k {numbers(1000)}", "LPOS k none"),
    ("GEOADD k" + "".join(f" 1 1 {n}" for n in range(100)), "GEORADIUS k 1 1 1 km COUNT 1"),
], ids=["lpos", "geo"])  # fmt: skip
def test_searches_take_more_steps_only_in_entries_of_release_0_4(monkeypatch, before, line):
    replicas = Replicas(version=semantics.RELEASE_0_4)
    monkeypatch.setattr(budget, "REQUEST_STEPS_MAX", 200_000)
    monkeypatch.setattr(budget, "BATCH_STEPS", 1000)
    monkeypatch.setattr(admission, "REQUEST_STEPS_MAX", 200_000)
    replicas.apply(before)
    replicas.assert_discards(*[line] * 100)
    assert EXCEEDED not in replicas.apply(multi(line, line))[0]
    replicas.version = semantics.NEWEST
    assert EXCEEDED not in replicas.apply(multi(*[line] * 100))[0]


@pytest.mark.slow
@pytest.mark.parametrize("lines", [
    ["LREM queue 0 #"], ["LPOS queue #"], ["LINSERT queue BEFORE 9 #"],
    ["LMOVE queue busy LEFT LEFT", "LREM busy 1 #"], ["SUNIONSTORE both set other", "SCARD both"],
    ["SORT set LIMIT 0 9"], ["BITFIELD bits INCRBY u8 ## 1"], ["FLUSHDB", "SET a #"],
    ["HGETEX hash EX 99 FIELDS 1 f#"],
], ids=lambda lines: lines[0].split()[0])  # fmt: skip
def test_a_long_transaction_on_large_values_is_executed_only_once(monkeypatch, lines):
    replicas = Replicas()
    replicas.apply(f"RPUSH queue {numbers(5000)}", f"SADD set {numbers(1000)}")
    replicas.apply("HSET hash f " + "x" * 3 * MIB)
    monkeypatch.delattr(admission, "rehearse")
    all_lines = [str(nth).join(line.rsplit("#", 1)) for nth in range(50) for line in lines]
    (reply,) = replicas.apply(multi(*all_lines))
    assert reply.startswith(b"*%d\r\n" % len(all_lines))
    assert b"-ERR" not in reply


@pytest.mark.parametrize(("before", "line"), [
    ("SET k a", "SETBIT k 9#000 1"), ("SET k a", "SETRANGE k 1#00 abc"),
    ("SET k a", "BITFIELD k SET u8 1#000 1"), ("JSON.SET k $ {}", "JSON.SET k $.f# 1"),
    (f"BF.INSERT k CAPACITY 10 ITEMS {numbers(3000)}", "BF.ADD k v#"),
], ids=["setbit", "setrange", "bitfield", "json", "bloom"])  # fmt: skip
def test_many_edits_of_one_value_are_executed_only_once(monkeypatch, before, line):
    replicas, rehearsed = Replicas(version=semantics.RELEASE_0_5), []
    del replicas.appliers[1:]
    replicas.apply(before)
    monkeypatch.setattr(admission, "rehearse", lambda ctx, *_: rehearsed.append(ctx.semantics))
    for replicas.version in semantics.RELEASE_0_5, semantics.NEWEST:
        (reply,) = replicas.apply(multi(*(line.replace("#", str(nth)) for nth in range(500))))
        assert reply.startswith(b"*500\r\n")
    assert rehearsed == [semantics.RELEASE_0_5]


@pytest.mark.parametrize(("before", "line"), [
    ("SET k a", "BITFIELD k SET u8 0 1 INCRBY u8 8000000 1"),
    (f"JSON.SET k $ {'[' * 5}0{(',0' * 900 + ']') * 5}", f"JSON.SET k ${'[0]' * 5} 1"),
    ("JSON.SET k $ " + '{"a":' * 100 + f"[0{',0' * 1500}]" + "}" * 100, f"JSON.SET k ${'.a' * 100}[0] 1"),
], ids=["bitfield", "arrays", "objects"])  # fmt: skip
def test_edits_that_reach_over_many_pieces_pay_for_all_of_them(monkeypatch, before, line):
    monkeypatch.setattr(budget, "REQUEST_STEPS_MAX", 2_000_000)
    monkeypatch.setattr(budget, "BATCH_STEPS", 1000)
    replicas = Replicas()
    del replicas.appliers[1:]
    replicas.apply(before)
    replicas.assert_discards(*[line] * 150)


def test_adds_pay_for_the_layers_that_earlier_ones_have_made(monkeypatch):
    monkeypatch.setattr(budget, "REQUEST_STEPS_MAX", 400_000)
    monkeypatch.setattr(budget, "BATCH_STEPS", 1000)
    replicas = Replicas()
    del replicas.appliers[1:]
    replicas.apply("BF.RESERVE k 0.01 1 EXPANSION 1")
    replicas.assert_discards(*(f"BF.ADD k {nth}" for nth in range(200)))


@pytest.mark.parametrize("other", ["5", "-5", "x" * 20, "9" * 30])
@pytest.mark.parametrize("at", [0, 20, 40])
def test_one_far_offset_in_a_run_of_edits_is_noticed(other, at):
    lines = [f"SETBIT k {other} 1", "SETBIT other 1 1"] * 20
    lines.insert(at, "SETBIT k 4000000000 1")
    Replicas().assert_discards("SET a 1", *lines, "GET a")


@pytest.mark.parametrize("removal", ["DEL k", "FLUSHALL", "RENAME k other"])
def test_edits_pay_again_for_a_value_that_was_removed(monkeypatch, removal):
    rehearsed = []
    monkeypatch.setattr(admission, "rehearse", lambda *_: rehearsed.append(1))
    Replicas().apply(multi(*["SETBIT k 8000000 1", removal] * 40))
    assert rehearsed


def test_long_elements_count_as_work_in_a_transaction(monkeypatch):
    monkeypatch.setattr(budget, "REQUEST_STEPS_MAX", 200_000)
    monkeypatch.setattr(budget, "BATCH_STEPS", 1000)
    replicas = Replicas()
    replicas.apply("RPUSH k" + f" {'x' * MIB}" * 4)
    replicas.assert_discards(*["LREM k 0 none"] * 100)


def test_a_rehearsal_counts_each_copy_of_a_renamed_list():
    replicas, half = Replicas(), f" {'x' * 100_000}" * 10
    replicas.apply(f"RPUSH a{half}{' gone' * 40}{half}")
    replicas.assert_discards(*["LREM a 1 gone", "RENAME a b", "LREM b 1 gone", "RENAME b a"] * 20)


def test_a_rehearsal_runs_its_commands_in_c(monkeypatch):
    replicas = Replicas()
    del replicas.appliers[1:]
    replicas.apply(f"RPUSH queue {numbers(5000)}")
    opened = []
    monkeypatch.setattr("redraft.commands.lists.list_commands.find_list", lambda *each: opened.append(each))
    assert replicas.apply(multi("PFMERGE a b", "LREM queue 0 9")) == [b"*2\r\n+OK\r\n:1\r\n"]
    assert not opened


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(8, 400))
def test_a_rehearsal_measures_the_same_with_and_without_c(monkeypatch, seed):
    """Otherwise one replica could refuse a transaction that another executes."""
    sizes, end_command = [], rehearsal._Footprint.end_command

    def measure(footprint, row, keys):
        records, keyspace = end_command(footprint, row, keys), footprint._keyspace
        sizes[-1].append(
            (row.name, footprint.size, keyspace.budget.steps_left, keyspace.engine.source.record_bytes)
        )
        return records

    def rehearse(ctx, requests, execute):
        sizes.append([])
        with monkeypatch.context() as patch:
            if ctx.keyspace.engine.native_table is None:
                patch.setattr(rehearsal, "NativeOverlay", lambda source: OverlayEngine(source, MEMBER_BYTES))
            rehearsal.rehearse(ctx, requests, execute)

    monkeypatch.setattr(rehearsal._Footprint, "end_command", measure)
    monkeypatch.setattr(admission, "admit", rehearse)
    replicas, commands = Replicas(), Commands(Random(seed))
    for _ in range(10):
        requests = b"".join(commands.request(write=True) for _ in range(40))
        replicas.apply(encode_request(transaction.encode_exec([(40, 2, requests)], ())))
    assert len(sizes) == 20
    assert sizes[::2] == sizes[1::2]


def test_a_command_that_can_no_longer_be_undone_is_not_refused() -> None:
    spent = budget.RequestBudget(steps=1, bytes_max=1)
    spent.is_final = True
    spent.build(MIB)
    assert (spent.steps_left < 0, spent.refusal) == (True, b"")
