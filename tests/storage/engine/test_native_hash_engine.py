"""The engine in C and its commands, against the Python twin and the handlers."""

from __future__ import annotations

import gc
import re
import sys
import tracemalloc
from random import Random

import pytest

from redraft.accel.scan import key_slot
from redraft.base.apply_format import FLAT_BYTES_MAX, LONG_READ_BYTES
from redraft.base.resp import encode_request
from redraft.commands import semantics
from redraft.commands.command import CommandKind
from redraft.commands.rdb.payload import add_footer
from redraft.commands.reply import REFUSED
from redraft.commands.table.all_commands import COMMANDS_BY_NAME
from redraft.commands.transaction import encode_exec
from redraft.replica.state.execute import execute_batch
from redraft.replica.state.execute_native import Limits, execute_native
from redraft.replica.state.write_sets import KeyWrite, encode_write_set
from redraft.storage.engine.hash_engine import LAZY_FREE_MAX, HashEngine
from redraft.storage.engine.value_record import with_deadline
from redraft.storage.keyspace.keyspace import NO_SINGLE_SLOT
from tests.support.campaign import seeds
from tests.support.commands.executors import executed, new_context
from tests.support.storage import twins
from tests.support.storage.twins import COMMANDS_IN_C, names_in_c


def in_c(ctx, data, count):
    """Return the replies to some requests, with b"declined" for those that need Python."""
    handlers = [lambda *_: b"declined"] * 2
    return execute_native(ctx, ctx.keyspace.engine.table, data, [(count, 2)], *handlers, checks_slots=False)[
        0
    ]


@pytest.mark.slow
def test_commands_in_c_do_what_their_handlers_do():
    """Replies, records, members, counts, deadlines, random numbers and what WATCH sees are equal."""
    for seed in seeds(60, 1000):
        print("seed", seed)
        twins.compare_commands(Random(seed), 25)


@pytest.mark.slow
def test_write_sets_in_c_do_what_their_handler_does():
    """With conflicts, deadlines, databases, members, and collections that they replace."""
    for seed in seeds(30, 1000):
        print("seed", seed)
        twins.compare_write_sets(Random(seed), 60)


def test_usual_write_set_is_applied_in_c():
    """It would also be right if C declined all."""
    ctx = new_context()
    ctx.begin(now_ms=1, write=True)
    executed(ctx, [[b"SET", b"a", b"1"]], 2)
    data = encode_write_set(
        ctx.keyspace.index, [b"a", b"b"], [KeyWrite(b"a", None), KeyWrite(b"b", b":1\r\n")]
    )
    assert in_c(ctx, data, 1) == [b"+OK\r\n"]
    for seed in (1, 2):  # a new list, and then a changed one; another key of its slot has changed
        ctx.keyspace.index += 1
        executed(ctx, [[b"SET", b"{a}2", b"1"]], 2)
        write = twins.random_list_write(Random(seed), b"a", ctx.keyspace, 1000)
        assert write.is_new == (seed == 1)
        ctx.keyspace.index += 1
        executed(ctx, [[b"SET", b"{a}2", b"2"]], 2)
        assert in_c(ctx, encode_write_set(ctx.keyspace.index - 1, [b"a"], [write]), 1) == [b"+OK\r\n"]


@pytest.mark.parametrize(
    "script",
    [
        f"SET K {2**63 - 2}, INCR K, INCR K, SET K {1 - 2**63}, DECR K, DECR K, DECRBY K {-(2**63)}",
        f"HSET K f {2**63 - 2} g x, HINCRBY K f 1, HINCRBY K f 1, HINCRBY K g 1, HINCRBY K h x",
        *(f"SET K v PX 1, {command} K2 K" for command in ("MGET", "EXISTS", "DEL")),
        f"SET K v PX {2**63 - 2}, SET K w PX {2**63 - 2}, PEXPIRE K {2**63 - 4}, PEXPIRE K {2**63 - 4}",
        f"ZADD K 1 m, ZADD K 1 m, ZADD K {'9' * 32} m, ZSCORE K m, ZADD K -inf m, ZSCORE K m",
        f"ZADD K 1 {'m' * 65} -0 m, ZSCORE K m, ZADD K 0 m, ZPOPMIN K",
        *(
            f"XADD K {last} f v, XADD K * f v, XADD K * f v"
            for last in (f"9-{2**63 - 1}", f"9-{2**64 - 1}", f"{2**63}-0")
        ),
        "SET K LONG EX 9, GET K, MGET K, EXPIRE K 5",
        *(f"SETBIT K {8 * FLAT_BYTES_MAX - at} 1, APPEND K x, APPEND K y, GETBIT K 1" for at in (0, 1, 9)),
        "HSET K f LONG, HGET K f, RPUSH K2 LONG, LRANGE K2 0 0, LPOP K2",
    ],
)
def test_commands_in_c_at_the_edges(script):
    """Overflows, expired keys, writes that change nothing and long values are rare in random commands."""
    script = script.replace(" K", " {tag}").replace("LONG", "v" * (LONG_READ_BYTES + 1))
    twins.compare_lines(script.split(","))


@pytest.mark.parametrize(
    ("command", "member", "limit"),
    [
        ("HSET", "{} v", Limits().hash_fields),
        ("RPUSH", "{}", Limits().list_elements),
        ("SADD", "{}", Limits().set_integers),
        ("SADD", "m{}", Limits().set_members),
        ("ZADD", "1 {}", Limits().zset_members),
    ],
)
def test_collections_are_unpacked_at_the_same_size(command, member, limit):
    """The last members are added one by one."""
    members = [member.format(number) for number in range(limit + 2)]
    twins.compare_lines([f"{command} {{tag}} {added}" for added in (" ".join(members[:-3]), *members[-3:])])


@pytest.mark.parametrize("read", [2**63 - 1, -1])
def test_group_reads_on_when_its_count_of_entries_overflows(read):
    """The count is unknown from then on."""
    ctx = new_context()
    ctx.begin(now_ms=5, write=True)
    lines = [
        "XADD s 1-1 f v",
        f"XSETID s 1-1 ENTRIESADDED {2**63 - 1}",
        f"XGROUP CREATE s g 0 ENTRIESREAD {read}",
    ]
    lines += ["XADD s 2-1 f v", "XREADGROUP GROUP g c STREAMS s >", "XINFO GROUPS s"]
    *_, entries, info = executed(ctx, [line.encode().split() for line in lines], 2)
    assert b"1-1" in entries
    assert b"2-1" in entries
    assert b"entries-read\r\n$-1\r\n" in info


def test_xadd_in_c_does_not_wrap_the_count_of_entries():
    """A restored stream may have the highest one; the handler then fails, and so must all replicas."""
    ctx = new_context()
    ctx.begin(now_ms=5, write=True)
    dump = executed(ctx, [b"XADD s 1-1 f v".split(), [b"DUMP", b"s"]], 2)[1].partition(b"\n")[2]
    highest = add_footer(dump[:-14] + b"\x81" + b"\xff" * 8 + b"\0")
    assert executed(ctx, [[b"RESTORE", b"t", b"0", highest]], 2) == [b"+OK\r\n"]
    xadd = encode_request(b"XADD t * f v".split())
    assert in_c(ctx, xadd, 1) == [b"declined"]


def test_randomkey_does_not_list_a_large_slot(monkeypatch):
    """Both engines choose the same keys, from all over the slot."""
    replies = []
    for ctx in (new_context(), new_context(fast=False)):
        ctx.begin(now_ms=1, write=True)
        ctx.keyspace.slots = [key_slot(b"a")]
        executed(ctx, [[b"SET", b"{a}%d" % number, b"v"] for number in range(600)], 2)
        monkeypatch.setattr(ctx.keyspace.engine, "items", None)
        replies.append(executed(ctx, [[b"RANDOMKEY"]] * 300, 2))
    assert replies[0] == replies[1]
    assert len(set(replies[0])) > 200


@pytest.mark.slow
def test_members_in_c_are_those_of_the_twin():
    """Through splits and merges of nodes, also of those that copies share."""
    for seed in seeds(6, 100):
        print("seed", seed)
        twins.compare_members(Random(seed), 30)


def test_commands_in_c_agree_with_the_command_table():
    """C does not read the table: it takes its commands in entries of every version, with their arities."""
    rows = re.findall(r"ROW\((\w+), (\w+), \w+, (\d+), (\w+),", COMMANDS_IN_C.read_text())
    newer = names_in_c(of_expiring_hashes=True)
    assert len(rows) == len(names_in_c() | newer) == COMMANDS_IN_C.read_text().count("ROW(")
    for name, kind, least, most in rows:
        command = COMMANDS_BY_NAME[name.encode()]
        assert command.semantics == semantics.OLDEST or name in newer, name
        assert (command.kind is CommandKind.WRITE) == (kind != "READS"), name
        assert (command.cost.member_steps, command.cost.is_light) == (1, kind != "HEAVY"), name
        assert all(command.accepts(2 + int(count.replace("MANY", "999"))) for count in (least, most)), name


def test_every_command_in_c_is_compared():
    """A new one needs a form in `tests.support.storage.twins`."""
    forms = (*twins.READS.values(), *twins.WRITES.values(), twins.ON_ANY_KEY)
    heads = [head for some in forms for form in some for head in form.split()[0].split("/")]
    assert {"get"} < names_in_c() <= {head.partition("_")[0].lower() for head in heads}


EVERYDAY = """
    SET k 1 NX GET PX 9,SET k 2 XX KEEPTTL,SET k 3 PXAT 99,SETEX k 9 4,PSETEX k 9 5,SETNX k 6,GETSET k 7,
    GET k,GETEX k EX 9,STRLEN k,INCR k,DECR k,INCRBY k 2,DECRBY k 2,TTL k,PTTL k,PERSIST k,GETDEL k,
    MSET a 1 b 2,MGET a b h,EXISTS a h,TYPE z,EXPIRE h 9 NX,PEXPIRE l 9 GT,EXPIREAT s 9,PEXPIREAT z 99,
    HSET h f LONG,HMSET h f v,HSETNX h g v,HINCRBY h n 1,HGET h 1,HMGET h 1 x,HEXISTS h 1,HLEN h,HGETALL h,
    HKEYS h,HVALS h,HINCRBYFLOAT h n 0.000126,INCRBYFLOAT k -1.5,
    APPEND k x,SETBIT k 99 1,GETBIT k 99,PFADD p a b,HDEL h 1,
    LPUSH l a b,RPUSH l LONG c,LPUSHX l d,RPUSHX l e f g h,LLEN l,LRANGE l 0 99,LINDEX l -1,LPOS l 1,
    LSET l 0 LONG,LINSERT l AFTER c i,
    LREM l -1 1,LTRIM l 1 -1,LPOP l,RPOP l 2,BLPOP a2 l 1,BRPOP l 0.5,LMOVE l m LEFT RIGHT,RPOPLPUSH l m,
    BRPOPLPUSH l m 1,BLMOVE m l LEFT LEFT 1,
    SADD s a LONG,SISMEMBER s 1,SMISMEMBER s 1 b,SCARD s,SMEMBERS s,SREM s 1,SRANDMEMBER s,SPOP s,
    ZADD z GT CH 2 LONG 1e3 b 3 c 4 d 5 e -inf f,ZINCRBY z 0.5 1,ZSCORE z 1,ZMSCORE z 1 x,ZCARD z,ZRANK z 1,
    ZREVRANK z 1,ZCOUNT z -inf (9,ZRANGE z 9 0 BYSCORE REV LIMIT 1 2,ZREVRANGE z 0 9 WITHSCORES,
    ZRANGEBYSCORE z 0 +inf LIMIT 0 9,ZREVRANGEBYSCORE z 9 0,ZREM z 1,ZPOPMIN z,ZPOPMAX z 2,BZPOPMIN z 1,
    BZPOPMAX z 1,ZREMRANGEBYRANK z 0 0,ZREMRANGEBYSCORE z 0 2,
    ZADD n 0 a 0 b,ZLEXCOUNT n - +,ZRANGEBYLEX n [a (b,ZREVRANGEBYLEX n + (a,ZREMRANGEBYLEX n - [a,
    ZRANDMEMBER z,HRANDFIELD h,BITCOUNT k,GETRANGE k 0 -1,SUBSTR k 1 2,
    XADD x MAXLEN ~ 200 * f v,XADD y 5-1 f v,XLEN x,XRANGE x - + COUNT 5,XREVRANGE x + -,XREAD STREAMS x 0,
    XREADGROUP GROUP g c COUNT 5 BLOCK 9 STREAMS x >,XAUTOCLAIM x g c 600 0-0 COUNT 9,XACK x g 1-0,
    XDEL x 1-1,XTRIM x MINID 1-2,DEL h l,UNLINK s z x
"""


@pytest.mark.slow
@pytest.mark.parametrize("size", [0, 3, 600])
@pytest.mark.parametrize("version", semantics.RELEASED)
@pytest.mark.parametrize("form", ["alone", "in a transaction", "expired"])
def test_everyday_commands_need_no_handler(size, version, form):
    """On new, packed and large collections; otherwise the comparison would compare Python with itself."""
    ctx = new_context()
    ctx.begin(now_ms=1, write=True, version=version)
    adding = (b"SET k %d", b"HSET h %d v", b"RPUSH l %d", b"SADD s %d", b"ZADD z 1.5 %d", b"XADD x * f %d")
    executed(ctx, [(each % number).split() for each in adding for number in range(size)], 2)
    executed(ctx, [b"XGROUP CREATE x g 0 MKSTREAM".split()], 2)
    if form == "expired":
        executed(ctx, [[b"PEXPIRE", key, b"1"] for key in b"k h l s z".split()], 2)
        ctx.begin(now_ms=2, write=True, version=version)
    lines = [line.replace("LONG", "v" * 300).encode().split() for line in EVERYDAY.split(",")]
    assert {words[0].lower().decode() for words in lines} == names_in_c()
    if version == semantics.RELEASE_0_4:  # Its entries charge for LPOS as only the handler does.
        lines.remove([b"LPOS", b"l", b"1"])
    data = b"".join(map(encode_request, lines))
    if form == "in a transaction":
        for words in lines:
            request = encode_request(words)
            (reply,) = in_c(ctx, encode_request(encode_exec([(1, 2, request)], [(b"other", 1)])), 1)
            if COMMANDS_BY_NAME[words[0].lower()].cost.is_light:
                assert reply.startswith(b"*1\r\n"), words
            else:  # Python admits the transaction, and hands its commands back
                assert reply == b"declined" != in_c(ctx, request, 1)[0], words
    else:
        replies = in_c(ctx, data, len(lines))
        assert [words for words, reply in zip(lines, replies, strict=True) if reply == b"declined"] == []


def test_c_checks_the_slots_of_all_keys(monkeypatch):
    """While other slots are not served, transactions and commands on several slots stay in C.

    They also do so behind a command that needs its handler.
    """
    ctx = new_context()
    ctx.begin(now_ms=1, write=True)
    executed(ctx, [[b"SET", b"a", b"1"]], 2)
    ctx.keyspace.foreign = frozenset([key_slot(b"foreign")])
    ctx.keyspace.guarded = {*ctx.keyspace.foreign, *NO_SINGLE_SLOT}

    def requests(key):
        mset = [b"MSET", b"a", b"2", key, b"3"]
        return [mset, encode_exec([(2, 2, encode_request([b"INCR", b"a"]) + encode_request(mset))], [])]

    for request in requests(b"foreign"):
        assert executed(ctx, [[b"GET", b"a"], request, [b"GET", b"a"]], 2) == [b"$1\r\n1\r\n", *[REFUSED] * 2]
    monkeypatch.delattr("redraft.replica.state.execute._execute_checked")
    replies = executed(ctx, [[b"BITCOUNT", b"c"], *requests(b"b")], 2)
    assert replies == [b":0\r\n", b"+OK\r\n", b"*2\r\n:3\r\n+OK\r\n"]


@pytest.mark.parametrize("count", [-1, 0, 1])
def test_searches_in_long_lists_visit_whole_batches(count):
    """As their handlers do, whose limit on visits is part of the semantics."""
    pushes = [f"RPUSH {{tag}} {' '.join(map(str, range(first, first + 900)))}" for first in (0, 300, 600)]
    searches = [f"LPOS {{tag}} {element} RANK {count or 2}" for element in (0, 310, 1499, 2000)]
    twins.compare_lines([*pushes, *searches, *(f"LREM {{tag}} {count} {each}" for each in (700, 310, 1199))])


def test_sums_of_decimals_are_rounded_alike():
    """With 64 bits, also where they cancel, differ much in size, or lie halfway between two results."""
    for seed in seeds(3, 300):
        print("seed", seed)
        rng = Random(seed)

        def decimal(rng=rng):
            digits = rng.choice(("0123456789", "09", "05", "0001"))
            whole, fraction = (
                "".join(rng.choices(digits, k=rng.choice((1, 1, 3, 17, 18, 19, 20)))) for _ in "ab"
            )
            halves = f"{rng.randrange(1 << 19) / (1 << 19):.19f}"[2:]
            return f"{rng.choice(('', '-'))}{whole}.{rng.choice(('', fraction, fraction, halves))}"

        lines = [
            f"{rng.choice(('SET', 'INCRBYFLOAT', 'INCRBYFLOAT'))} {{tag}} {decimal()}" for _ in range(300)
        ]
        twins.compare_lines(lines)


def test_consumer_groups_with_many_pending_entries():
    """XAUTOCLAIM stops after its attempts, and the count of read entries is lost and found again."""
    adding = [f"XADD K {number} f v" for number in range(1, 30)]
    script = (
        "XGROUP CREATE K g 0,XGROUP CREATE K h 3,XREADGROUP GROUP g c COUNT 25 STREAMS K >,"
        "XAUTOCLAIM K g c 99 0 COUNT 1,XAUTOCLAIM K g c 99 (15 COUNT 1,XAUTOCLAIM K g c 3 24,XDEL K 27 2,"
        "XAUTOCLAIM K g c 99 0,XACK K g 3 3 4 26,XREADGROUP GROUP g d STREAMS K >,XTRIM K MINID 28,"
        "XREADGROUP GROUP h c COUNT 1 STREAMS K >,XGROUP SETID K g 0,XREADGROUP GROUP g c STREAMS K >"
    )
    lines = [line.replace(" K", " {tag}") for line in (*adding, *script.split(","))]
    twins.compare_lines(lines)


@pytest.mark.slow
def test_engine_in_c_leaks_no_memory():
    """All that an engine and its batches allocate is freed with it."""

    def traced_after_a_run():
        for seed in range(5):
            twins.compare_commands(Random(seed), 8)
            twins.compare_write_sets(Random(seed), 10)
        twins.compare_members(Random(1), 4)
        # Python's method cache keeps some of the names that C has looked up, depending on their addresses.
        (sys._clear_internal_caches if sys.version_info >= (3, 13) else sys._clear_type_cache)()
        gc.collect()
        return tracemalloc.get_traced_memory()[0]

    tracemalloc.start()
    try:
        first = traced_after_a_run()
        assert traced_after_a_run() - first < 2000
    finally:
        tracemalloc.stop()


def test_garbage_does_not_pile_up_between_ticks():
    """Clients that fill and delete collections pay for freeing them."""
    ctx = new_context()
    ctx.begin(now_ms=1, write=True)
    for _ in range(20):
        executed(ctx, [*[[b"RPUSH", b"k", *[b""] * 100]] * 10, [b"DEL", b"k"]], 2)
    assert not ctx.keyspace.engine.table.free_garbage(1000)


def test_garbage_does_not_pile_up_behind_large_members():
    engine = HashEngine()
    for number in range(1, 21):
        engine.members(0, number).put(b"piece", bytes(64 << 10))
        engine.drop_members(0, number)
    assert not engine.table.free_garbage(1)


def test_engine_takes_over_the_garbage_of_a_read_view():
    """So closing the view does not free a deleted collection at once."""
    engine, names = HashEngine(), [b"%d" % number for number in range(3 * LAZY_FREE_MAX)]
    engine.load_members(0, 1, names, names)
    view = engine.open_read_view()
    engine.drop_members(0, 1)
    assert not engine.lazy_free()
    view.read(len(names))
    engine.close_read_view()
    assert engine.lazy_free()
    assert not engine.table.free_garbage(len(names))


@pytest.mark.parametrize("count", [1, 500], ids=["in the root", "in leaves"])
def test_values_of_the_same_size_do_not_overwrite_those_of_a_read_view(count):
    ctx = new_context()
    ctx.begin(now_ms=1, write=True)
    keys = [b"{tag}%d" % number for number in range(count)]
    executed(ctx, [[b"SET", key, b"old"] for key in keys], 2)
    view = ctx.keyspace.engine.open_read_view()
    for value in (b"new", b"end"):
        executed(ctx, [[b"SET", key, value] for key in keys], 2)
    assert [record for chunk in view.read(1000) for record in chunk.records] == [b"$3\r\nold\r\n"] * count
    assert [ctx.keyspace.engine.get(key_slot(key), key) for key in keys] == [b"$3\r\nend\r\n"] * count


def test_long_values_are_not_copied():
    """So STRLEN of a long string takes as long as of a short one."""
    engine, record = HashEngine(), bytes(100_000)
    engine.put(0, b"k", record)
    assert engine.get(0, b"k") is record


def test_paused_slots_keep_their_deadlines():
    """Also those that are set meanwhile; a deleted slot has none."""
    engine = HashEngine()
    queue = engine.expiry_queue
    engine.put(1, b"a", with_deadline(b":1\r\n", 20))
    engine.put(2, b"b", with_deadline(b":1\r\n", 30))
    queue.pause([1])
    engine.put(1, b"c", with_deadline(b":1\r\n", 10))
    assert queue.first() == (30, 2, b"b")
    queue.pause_slots([2])
    assert queue.first() == (10, 1, b"c")
    engine.delete_slots([1])
    assert queue.first() is None


@pytest.mark.parametrize(
    "arguments", [(-1, b"k", b"v"), (16384, b"k", b"v"), (0, "k", b"v"), (0, b"k", 1), (0, b"k")]
)
def test_wrong_arguments_raise_exceptions(arguments):
    """And change nothing."""
    engine = HashEngine()
    with pytest.raises((IndexError, TypeError)):
        engine.put(*arguments)
    assert engine.table.used_slots() == []


def test_truncated_requests_are_not_executed():
    """C reads nothing past the end of a batch."""
    ctx, request = new_context(), encode_request([b"SET", b"key", b"value"])
    ctx.begin(now_ms=1, write=True)
    for end in range(len(request)):
        with pytest.raises(AssertionError, match="do not match"):
            execute_batch(ctx, request[:end], [(1, 2)])
    assert ctx.keyspace.key_count == 0
