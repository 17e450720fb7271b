"""The executor: batches, failures, the memory limit, time and random numbers."""

from __future__ import annotations

import dataclasses

import pytest

from redraft.base.resp import CommandError, encode_request
from redraft.commands import context
from redraft.commands.context import Context
from redraft.commands.gates import SIGNED_STREAM_COUNTS
from redraft.commands.strings import string_commands
from redraft.commands.table.all_commands import COMMAND_IDS, COMMANDS
from redraft.replica.state import execute
from redraft.replica.state.execute import execute_batch
from redraft.storage.engine.hash_engine import HashEngine
from redraft.storage.keyspace.expiry import expire_due
from redraft.storage.keyspace.keyspace import ExpiredKeyError, Keyspace
from redraft.topology.slots import SLOTS
from tests.rules import checks, raft_rules, request_rules, storage_rules
from tests.support.commands.executors import check_counts, set_native_limits
from tests.support.commands.oracle import execute_one
from tests.support.storage.python_engines import PythonHashEngine

NOW_MS = 1_700_000_000_000


@pytest.fixture(params=[True, False], ids=["fast", "handlers"])
def ctx(request: pytest.FixtureRequest) -> Context:
    """A context for writing, with and without the executor's fast branches."""
    engine = HashEngine() if request.param else PythonHashEngine()
    made = Context(Keyspace(engine, range(SLOTS)))  # type: ignore[arg-type]
    made.begin(now_ms=NOW_MS, write=True)
    return made


def ask(ctx: Context, line: str) -> bytes:
    """Execute one request."""
    return execute_one(ctx, line.encode().split())


def test_execute_batch_replies_in_the_protocol_of_each_run(ctx: Context) -> None:
    """A batch has requests of several connections; replies are in order."""
    data = b"".join(
        encode_request(line.split())
        for line in [b"GET a", b"GET a", b"SET a 1", b"GET a", b"MGET b", b"MGET b"]
    )
    replies = execute_batch(ctx, data, [(1, 2), (1, 3), (3, 2), (1, 3)])
    assert replies == [b"$-1\r\n", b"_\r\n", b"+OK\r\n", b"$1\r\n1\r\n", b"*1\r\n$-1\r\n", b"*1\r\n_\r\n"]


def test_execute_batch_accepts_an_empty_batch(ctx: Context) -> None:
    """It has no replies."""
    assert execute_batch(ctx, b"", []) == []


@pytest.mark.parametrize("proto", [2, 3])
def test_execute_batch_ignores_wrong_bytes_after_bulk_strings(ctx: Context, proto: int) -> None:
    """Like Redis, it does not check the two bytes after a bulk string, but never returns them."""
    loose = b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$5\r\nhelloXY" + b"*3\r\n$3\r\nSET\r\n$1\r\nj\r\n$5\rZhello\r\n"
    assert execute_batch(ctx, loose, [(2, proto)]) == [b"+OK\r\n"] * 2
    assert ask(ctx, "GET k") == ask(ctx, "GET j") == b"$5\r\nhello\r\n"
    assert ask(ctx, "MGET k j") == b"*2\r\n" + b"$5\r\nhello\r\n" * 2
    check_counts(ctx.keyspace)


@checks(storage_rules.BUG_FAILS_ONLY_ITS_COMMAND)
def test_execute_undoes_a_handler_that_raises(ctx: Context, monkeypatch: pytest.MonkeyPatch) -> None:
    """A bug affects its own command only: it is undone, reported, and the batch continues."""

    def broken(ctx: Context, args: list[bytes]) -> bytes:
        string_commands.mset(ctx, [b"MSET", b"{t}a", b"new", b"{t}b", b"new"])
        ctx.keyspace.remove(ctx.slot_of(b"{t}c"), b"{t}c")
        raise ZeroDivisionError

    ask(ctx, "MSET {t}a 1 {t}c 3")
    ask(ctx, "EXPIRE {t}c 100")
    rows = dict(execute._PLAIN)
    pfcount = next(number for number, row in rows.items() if row.name == b"pfcount")
    monkeypatch.setitem(execute._PLAIN, pfcount, dataclasses.replace(rows[pfcount], handler=broken))
    data = (
        encode_request([b"SET", b"x", b"1"])
        + encode_request([b"PFCOUNT", b"{t}a"])
        + encode_request([b"GET", b"x"])
    )
    assert execute_batch(ctx, data, [(3, 2)]) == [b"+OK\r\n", b"-ERR internal error\r\n", b"$1\r\n1\r\n"]
    assert [type(bug) for bug in ctx.bugs] == [ZeroDivisionError]
    assert ask(ctx, "MGET {t}a {t}b {t}c") == b"*3\r\n$1\r\n1\r\n$-1\r\n$1\r\n3\r\n"
    assert ask(ctx, "TTL {t}c") == b":100\r\n"
    check_counts(ctx.keyspace)


@pytest.mark.slow
@pytest.mark.parametrize("line", [
    "RPUSH {t}l 8 9", "LPUSH {t}l 8 9", "LPOP {t}l 2", "RPOP {t}l 2", "LTRIM {t}l 1 2", "LREM {t}l 0 1",
    "LINSERT {t}l BEFORE 2 x", "LINSERT {t}l AFTER 3 x", "SPOP {t}s 2", "ZPOPMIN {t}z 2", "COPY {t}z {t}new",
    "ZREMRANGEBYRANK {t}z 0 1", "ZUNIONSTORE {t}z 2 {t}z {t}s", "ZUNIONSTORE {t}new 2 {t}z {t}s",
    "SUNIONSTORE {t}s {t}s {t}s2", "SORT {t}l STORE {t}l", "ZRANGESTORE {t}new {t}z 0 -1",
])  # fmt: skip
def test_execute_undoes_members_written_together(ctx: Context, line: str) -> None:
    """Whatever a command has done to collections, undoing it restores the members and the counts."""
    for before in ("RPUSH {t}l 1 2 3 1 5 1", "SADD {t}s a b c", "SADD {t}s2 x", "ZADD {t}z 1 a -0 b 3 c"):
        ask(ctx, before)
    dumps = "".join(f"DUMP {{t}}{key}|" for key in ("l", "s", "s2", "z", "new")).split("|")[:-1]
    contents = [ask(ctx, dump) for dump in dumps]
    words = line.encode().split()
    handler = COMMANDS[COMMAND_IDS[words[0].lower()]].handler
    assert handler is not None
    assert handler(ctx, words)[:1] != b"-"
    ctx.keyspace.undo_command()
    assert [ask(ctx, dump) for dump in dumps] == contents
    check_counts(ctx.keyspace)


@pytest.mark.parametrize("line", [
    "ZUNIONSTORE {t}new 4 {t}z {t}z {t}z {t}z", "SUNION {t}s {t}s {t}s {t}s", "SINTER {t}s {t}s {t}s {t}s",
    "SDIFF {t}s {t}s2 {t}s2 {t}s2 {t}s2", "PFMERGE {t}p {t}p", "SORT {t}l BY {t}* GET {t}* GET {t}*",
    "SRANDMEMBER {t}s -20", "HRANDFIELD {t}h -20",
])  # fmt: skip
def test_execute_refuses_what_would_take_minutes(
    ctx: Context, monkeypatch: pytest.MonkeyPatch, line: str
) -> None:
    """A command that visits too many members is not begun; in entries of version 1 there is no limit."""
    monkeypatch.setattr(context, "REQUEST_STEPS_MAX", 15)
    for before in (
        "RPUSH {t}l 1 2 3 4 5",
        "SADD {t}s a b c d e",
        "SADD {t}s2 x y z p q",
        "HSET {t}h f v",
        "ZADD {t}z 1 a 2 b 3 c 4 d 5 e",
    ):
        assert ask(ctx, before)[:1] == b":"
    ctx.begin(now_ms=NOW_MS, write=True)
    assert ask(ctx, line).startswith(b"-ERR This request exceeds the request budget")
    ctx.begin(now_ms=NOW_MS, write=True, version=6)
    assert ask(ctx, line).startswith(b"-ERR The command has to visit too many members")
    ctx.begin(now_ms=NOW_MS, write=True, version=1)
    assert ask(ctx, line)[:1] != b"-"


def test_execute_limits_the_commands_of_an_entry_together(
    ctx: Context, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Several commands, also in a transaction, that are too much together; the next entry starts anew."""
    monkeypatch.setattr(context, "REQUEST_STEPS_MAX", 12)
    ask(ctx, "HSET h 1 1 2 2 3 3 4 4 5 5")
    ctx.begin(now_ms=NOW_MS, write=True)
    replies = execute_batch(ctx, encode_request([b"HKEYS", b"h"]) * 3, [(3, 2)])
    assert [reply[:1] for reply in replies] == [b"*", b"*", b"-"]
    ctx.begin(now_ms=NOW_MS, write=False)
    assert ask(ctx, "HKEYS h")[:1] == b"*"


@checks(request_rules.LEADER_DECIDES_MEMORY_LIMIT)
def test_execute_propagates_memory_errors(ctx: Context, monkeypatch: pytest.MonkeyPatch) -> None:
    """They concern this machine alone, so they must not become replies."""

    def starved(payload: bytes) -> bytes:
        raise MemoryError

    monkeypatch.setattr(string_commands, "bulk", starved)
    ask(ctx, "INCR a")
    with pytest.raises(MemoryError):
        ask(ctx, "GETRANGE a -9 -1")  # C declines a range that starts before the string.


def test_execute_refuses_denyoom_commands_over_the_limit(ctx: Context) -> None:
    """Over maxmemory they return -OOM, while reads and deletions are executed."""
    ask(ctx, "MSET a 1 b 2")
    ctx.begin(now_ms=NOW_MS, write=True, deny_oom=True)
    full = b"-OOM command not allowed when used memory > 'maxmemory'.\r\n"
    for line in ("SET a 2", "INCR a", "APPEND a x", "MSET a 2", "COPY a c", "RESTORE a 0 x"):
        assert ask(ctx, line) == full, line
    assert ask(ctx, "GET a") == b"$1\r\n1\r\n"
    assert ask(ctx, "DEL a") == b":1\r\n"
    assert ask(ctx, "EXPIRE b 10") == b":1\r\n"
    assert ask(ctx, "SET a") == b"-ERR wrong number of arguments for 'set' command\r\n"


@checks(raft_rules.KEYS_EXPIRE_THROUGH_LOG)
def test_execute_read_of_an_expired_key_raises(ctx: Context) -> None:
    """A read cannot remove the key; the exception has the deadline that an entry must apply first."""
    ask(ctx, "SET k v PX 100")
    for line in (
        "GET k",
        "EXISTS k",
        "TTL k",
        "MGET a k",
        "KEYS *",
        "RANDOMKEY",
        "STRLEN k",
        "TYPE k",
        "DUMP k",
    ):
        ctx.begin(now_ms=NOW_MS + 99, write=False)
        ask(ctx, line)
        ctx.begin(now_ms=NOW_MS + 100, write=False)
        with pytest.raises(ExpiredKeyError) as met:
            ask(ctx, line)
        assert met.value.deadline_ms == NOW_MS + 100
    assert ctx.keyspace.key_count == 1
    assert expire_due(ctx.keyspace, NOW_MS + 100, 10) == 1
    assert ask(ctx, "GET k") == b"$-1\r\n"


def test_execute_write_removes_an_expired_key(ctx: Context) -> None:
    """In an entry the key has expired by the entry's clock, also for reads."""
    expectations = [
        ("GET k", b"$-1\r\n"), ("DEL k", b":0\r\n"), ("INCR k", b":1\r\n"), ("SETNX k v", b":1\r\n"),
        ("EXISTS k", b":0\r\n"), ("APPEND k x", b":1\r\n"), ("PERSIST k", b":0\r\n"), ("SET k 1", b"+OK\r\n"),
        ("KEYS *", b"*0\r\n"), ("RENAME k j", b"-ERR no such key\r\n"), ("SET k v KEEPTTL", b"+OK\r\n"),
        ("RENAMENX o k", b":1\r\n"), ("COPY o k", b":1\r\n"), ("MSETNX k 1 j 1", b":1\r\n"),
        ("RANDOMKEY", b"$-1\r\n"),
    ]  # fmt: skip
    for line, reply in expectations:
        ctx.begin(now_ms=NOW_MS, write=True)
        ask(ctx, "FLUSHALL")
        ask(ctx, "SET k 7 PX 100")
        if " o " in line:
            ask(ctx, "SET o 1")
        ctx.begin(now_ms=NOW_MS + 100, write=True)
        assert ask(ctx, line) == reply, line
        assert ask(ctx, "TTL k") in (b":-1\r\n", b":-2\r\n"), line
        check_counts(ctx.keyspace)


def test_execute_write_in_a_batch_of_reads_is_a_bug(ctx: Context) -> None:
    """It has no effect."""
    ctx.begin(now_ms=NOW_MS, write=False)
    for line in ("SET a 1", "INCR a", "DEL a", "EXPIRE a 1"):
        assert ask(ctx, line) == b"-ERR internal error\r\n"
    assert [type(bug) for bug in ctx.bugs] == [AssertionError] * 4
    assert ctx.keyspace.key_count == 0


@checks(storage_rules.APPLY_IS_DETERMINISTIC)
def test_execute_random_choices_depend_on_the_seed_only(ctx: Context) -> None:
    """The same seed and state give the same choice, another seed another one."""
    for number in range(100):
        ask(ctx, f"SET key:{number} v")

    def chosen(seed: int) -> list[bytes]:
        ctx.begin(now_ms=NOW_MS, write=True, seed=seed)
        return [ask(ctx, "RANDOMKEY") for _ in range(20)]

    assert chosen(1) == chosen(1) != chosen(2)
    assert len(set(chosen(3))) > 10


def test_execute_random_choices_of_reads_differ(ctx: Context) -> None:
    """Reads have no seed: successive batches choose different keys."""
    for number in range(100):
        ask(ctx, f"SET key:{number} v")
    chosen = set()
    for _ in range(20):
        ctx.begin(now_ms=NOW_MS, write=False)
        chosen.add(ask(ctx, "RANDOMKEY"))
    assert len(chosen) > 10


def test_command_error_texts_stay_on_one_line() -> None:
    """Line ends in a request must not end the error."""
    assert CommandError(b"ERR unknown command 'a\r\n+OK'").reply == b"-ERR unknown command 'a  +OK'\r\n"


def test_execute_runs_must_match_the_data(ctx: Context) -> None:
    """Otherwise replies would go to the wrong connections."""
    with pytest.raises(AssertionError):
        execute_batch(ctx, encode_request([b"GET", b"a"]), [(2, 2)])


def test_batch_ends_when_its_replies_pass_the_limit(ctx: Context) -> None:
    """With the reply that passes it; small ones do not count, so that SET costs nothing."""
    value = b"x" * 1000
    commands = [[b"SET", b"a", value], [b"GET", b"a"], [b"INCR", b"n"], [b"GET", b"a"], [b"INCR", b"n"]]
    data = b"".join(map(encode_request, commands))
    ctx.begin(now_ms=NOW_MS, write=True, reply_bytes_max=1500)
    replies = execute_batch(ctx, data, [(2, 2), (3, 3)])
    assert [reply[:4] for reply in replies] == [b"+OK\r", b"$100", b":1\r\n", b"$100"]
    assert ctx.reply_bytes_left < 0
    assert ask(ctx, "GET n") == b"$1\r\n1\r\n"
    ctx.begin(now_ms=NOW_MS, write=False, reply_bytes_max=1500)
    assert len(execute_batch(ctx, encode_request([b"GET", b"a"]) * 5, [(5, 2)])) == 2


def test_commands_that_repeat_values_have_a_limit(ctx: Context, monkeypatch: pytest.MonkeyPatch) -> None:
    """A short command could make a reply of any size; in entries of older releases all replicas do so."""
    monkeypatch.setattr(context, "REPEATED_BYTES_MAX", 10_000)
    set_native_limits(monkeypatch, read_bytes=10_000)
    value = "x" * 1000
    for line in (f"SET a {value}", f"HSET h a {value}", f"SADD s {value}", "RPUSH l" + " a" * 20):
        ask(ctx, line)
    commands = ["MGET" + " a" * 20, "HMGET h" + " a" * 20, "SRANDMEMBER s -20", "SORT l BY none GET *"]
    for line in commands:
        assert ask(ctx, line) == b"-ERR The reply is too large; ask for fewer values at a time\r\n", line
    ctx.begin(now_ms=NOW_MS, write=True, version=1)
    for line in commands:
        assert len(ask(ctx, line)) > 20_000, line


@pytest.mark.parametrize(
    ("semantics", "count"), [(SIGNED_STREAM_COUNTS - 1, 2**63), (SIGNED_STREAM_COUNTS, -(2**63))]
)
def test_xinfo_wraps_its_counts_around(ctx: Context, semantics: int, count: int) -> None:
    ctx.semantics = semantics
    for line in (
        b"XADD s 1-1 f v",
        b"XSETID s 1-1 ENTRIESADDED %d" % (2**63 - 1),
        b"XGROUP CREATE s g 1-1 ENTRIESREAD 0",
        b"XADD s 2-1 f v",
    ):
        ask(ctx, line.decode())
    assert b"lag\r\n:%d\r\n" % count in ask(ctx, "XINFO GROUPS s")
    assert ask(ctx, "XINFO STREAM s FULL").count(b":%d\r\n" % count) == 2
