"""Commands on a workspace reply, and leave behind, what they do when a group executes them."""

from __future__ import annotations

from contextlib import ExitStack, closing
from itertools import chain
from pathlib import Path
from random import Random

import pytest

from redraft.accel.scan import key_slot
from redraft.accel.words import split_request
from redraft.base.databases import prefix_of
from redraft.base.resp import CommandError, error
from redraft.commands.context import Context
from redraft.replica.state import stored_reads
from redraft.replica.state.execute import execute_batch
from redraft.replica.state.write_sets import KeyWrite, encode_write_set
from redraft.storage.engine import native_overlay
from redraft.storage.engine.disk_engine import DiskEngine
from redraft.storage.engine.native_overlay import NativeOverlay
from redraft.storage.engine.overlay import OverlayEngine
from redraft.storage.engine.value_record import collection_id, with_id
from redraft.storage.keyspace import budget
from redraft.storage.keyspace.keyspace import Keyspace
from redraft.storage.stores import registry
from redraft.transactions.workspace import scratch, workspace
from tests.rules import checks, transaction_rules
from tests.support.campaign import seeds
from tests.support.commands.executors import new_context, without_packing
from tests.support.commands.oracle import items_of
from tests.support.server.fake_node import FakeNode, FakeReplica
from tests.support.server.harness import Site, request

KEYS = ("a", "a", "a", "b", "{a}2", "c")
FORMS = (
    "set K M; append K M; setrange K 2000000 M; getrange K N N; strlen K; setbit K N 1;"
    "mset K M K M; pfadd K M",
    "hset K M N M N M N; hdel K M M; hincrby K M N; hgetall K; hscan K 0 count 3; hmget K M M",
    "rpush K M M M M; lpush K M M; lpop K; rpop K 2; lrange K N N; linsert K before M M; lrem K N M;"
    "lset K N M; lmove K K left right; sort K alpha get * store K; ltrim K 1 -2; lpos K M rank -1",
    "sadd K M M M M; srem K M; smove K K M; sunionstore K K K; sdiff K K; smembers K; sintercard 2 K K",
    "zadd K N M N M N M N M; zadd K N M N M N M; zpopmin K; zpopmax K 2; zrange K N N; zrevrange K N N;"
    "zrank K M; zcount K N N; zrevrangebyscore K inf N limit N N; zrangebyscore K N inf limit N N;"
    "zunionstore K 2 K K",
    "xadd K * M M; xadd K maxlen 5 * M M; xgroup create K g 0 mkstream;"
    "xreadgroup group g M count 2 streams K >;"
    "xautoclaim K g M 0 0; xpending K g; xinfo stream K full; xgroup delconsumer K g M; xgroup setid K g 0",
)
RARE = "del K; rename K K; copy K K replace; expire K N; persist K; pttl K; object encoding K; dbsize; incr K"
EXECUTE_EACH = """
local replies, at = {}, 1
while ARGV[at] do
  replies[#replies + 1] = redis.pcall(unpack(ARGV, at + 1, at + ARGV[at]))
  at = at + ARGV[at] + 1
end
return replies"""


def command(rng: Random, forms: str) -> bytes:
    """Return a random request."""
    makers = {
        "K": lambda: rng.choice(KEYS),
        "M": lambda: f"m{rng.randrange(40)}",
        "N": lambda: rng.randint(-3, 15),
    }
    form = rng.choice((RARE if rng.random() < 0.08 else forms).split(";"))
    return request(*(str(makers[word]()) if word in makers else word for word in form.split()))


def stored(keyspace: Keyspace, key: bytes) -> object:
    """Return a key's record and members, without the id of its collection."""
    record = keyspace.engine.get(key_slot(key), key)
    if record is None or not collection_id(record):
        return record
    return with_id(record, 1), keyspace.engine.members(key_slot(key), collection_id(record)).range()


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(1, 20))
@pytest.mark.parametrize("engine", ["hash", *registry.STORES])
def test_workspace_agrees_with_direct_execution(engine: str, seed: int, tmp_path: Path) -> None:
    """For all types, packed or not, with replicas of the groups or without."""
    rng, node, direct = Random(f"{engine}{seed}"), FakeNode(), new_context()
    with ExitStack() as stack:
        for group, context in node.contexts.items() if engine != "hash" else ():
            opened = DiskEngine(registry.opener(engine)(tmp_path / str(group)), 1 << 20)
            node.contexts[group] = Context(
                Keyspace(stack.enter_context(closing(opened)), context.keyspace.slots)
            )
        client = stack.enter_context(Site(node)).client()
        for forms in FORMS:
            for step in range(12):
                requests = [command(rng, forms) for _ in range(rng.choice((1, 4, 20)))]
                requests[:0] = [] if step else [request("flushall")]
                groups = rng.sample(list(node.contexts), rng.randint(0, 3))
                node.replicas = {group: FakeReplica(node.contexts[group].keyspace) for group in groups}
                with without_packing() if rng.random() < 0.8 else ExitStack():
                    direct.begin(now_ms=node.unix_ms, write=True)
                    expected = execute_batch(direct, b"".join(requests), [(len(requests), 2)])
                    client.send(request("multi") + request("eval", "", "0") + b"".join(requests))
                    client.expect(b"+OK\r\n" + b"+QUEUED\r\n" * (1 + len(requests)))
                    assert items_of(client.ask("exec").partition(b"\n")[2])[1:] == expected, requests
                for key in {key.encode() for key in KEYS}:
                    own = node.contexts[node.group_of_slot[key_slot(key)]].keyspace
                    assert stored(own, key) == stored(direct.keyspace, key)
                assert (
                    sum(each.keyspace.data_bytes for each in node.contexts.values())
                    == direct.keyspace.data_bytes
                )


class WithHandlers:
    """Replaces `NativeOverlay`, so that a workspace gets the engine on which no command runs in C."""

    def __new__(cls, *arguments):
        return OverlayEngine(*arguments)


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(3, 60))
def test_script_does_the_same_in_c_as_with_handlers(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """In any database, with declared keys or not, and for a user who may not use all keys and commands."""
    rng, keys = Random(seed), ("a", "{a}2", prefix_of(1) + b"a")
    frequent = (
        "get K; set K N; set K M px N; incr K; del K K; exists K; expire K N; hget K M; select N; llen K;"
        "get; mset K K K K; rpoplpush K K"
    )
    rules = ("+@all;~*", "+@all;-hget;~a;~{a}*;%R~b", "+@all;~c;~a;(+@write ~[ab])")[seed % 3].split(";")
    with Site() as in_c, Site() as other:
        sides = [(in_c, in_c.client(), NativeOverlay), (other, other.client(), WithHandlers)]
        for _site, client, _overlay in sides:
            assert client.ask("ACL", "SETUSER", "app", "on", "nopass", "&*", *rules) == b"+OK\r\n"
            assert client.ask("AUTH", "app", "any") == b"+OK\r\n"
        for forms in [*FORMS, frequent, frequent] * 8:
            commands = [split_request(command(rng, rng.choice((forms, frequent)))) for _ in range(6)]
            commands.append([rng.choice((b"incr", b"del")), rng.choice(keys)])
            words = [word for each in commands for word in (str(len(each)), *each)]
            declared, database, results = keys[: rng.randrange(3)], rng.choice("001"), []
            for site, client, overlay in sides:
                monkeypatch.setattr(workspace, "NativeOverlay", overlay)
                site.node.unix_ms += 3
                client.ask("SELECT", database)
                reply = client.ask("EVAL", EXECUTE_EACH, str(len(declared)), *declared, *words)
                if b"-ERR" in reply:
                    _remove_expired(site, database)
                stats, keyspaces = site.front.stats, [each.keyspace for each in site.node.contexts.values()]
                calls = {name: (each.calls, each.failed_calls) for name, each in stats.totals.items()}
                names = [prefix_of(number) + key.encode() for number in (0, 1) for key in KEYS]
                state = [stored(each, name) for each in keyspaces for name in names]
                results.append((reply, state, [each.counts for each in keyspaces], calls, stats.offsets))
            assert results[0] == results[1], commands


def _remove_expired(site: Site, database: str) -> None:
    """C loads a key before it finds an argument invalid, so only its commit may find that key expired."""
    client = site.client()
    client.ask("SELECT", database)
    for key in KEYS:
        client.ask("SETRANGE", key, "0", "")


@checks(transaction_rules.WATCH_MISSES_NO_CHANGE)
@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(2, 40))
def test_watch_sees_a_script_as_it_sees_its_commands(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """Also if they cancel each other out."""
    rng, keys = Random(seed), sorted(set(KEYS))
    undoing = "del K; del K K; rename K K; move K 1; flushall; flushdb; swapdb 0 1; pexpire K N; set K M px N"
    monkeypatch.setattr(workspace, "NativeOverlay", NativeOverlay if seed % 2 else WithHandlers)
    with Site() as together, Site() as apart:
        sides = [(site.client(), [site.client() for _ in keys]) for site in (together, apart)]
        for forms in FORMS * 20:
            commands = [split_request(command(rng, rng.choice((forms, undoing)))) for _ in range(4)]
            words = [word for each in commands for word in (str(len(each)), *each)]
            results = []
            for (client, watchers), sent in zip(
                sides, ([["EVAL", EXECUTE_EACH, "0", *words]], commands), strict=True
            ):
                for watcher, key in zip(watchers, keys, strict=True):
                    watcher.ask("WATCH", key)
                for each in sent:
                    client.ask(*each)
                results.append([(each.ask("MULTI"), each.ask("EXEC"))[1] for each in watchers])
            assert results[0] == results[1], commands


@checks(transaction_rules.WATCH_MISSES_NO_CHANGE)
def test_watch_sees_a_key_that_expires_before_its_commit(site: Site) -> None:
    client, watcher = site.client(), site.client()
    watcher.ask("WATCH", "a")
    site.node.held = True
    client.send(request("EVAL", "return redis.call('set', KEYS[1], 1, 'px', 1)", "1", "a"))
    while b"WRITESET" not in site.node.waiting[0].data:
        site.node.release(1)
        site.cycle()
    site.node.held, site.node.unix_ms = False, site.node.unix_ms + 2
    site.node.release()
    client.expect(b"+OK\r\n")
    watcher.ask("MULTI")
    assert watcher.ask("EXEC") == b"*-1\r\n"


def test_workspace_leaves_nothing_behind(site: Site) -> None:
    """Its tables are used again, also after a script that was aborted."""
    client = site.client()
    client.ask("SADD", "a", *(f"m{number}" for number in range(200)))
    spoil = "redis.call('sadd', 'a', 'x') redis.call('copy', 'a', 'b') local function f() pcall(f) end f()"
    assert client.ask("EVAL", spoil, "0").endswith(b"Not executed\r\n")
    script = "redis.call('sdiffstore', 'b', 'a') return redis.call('sismember', 'b', 'x')"
    assert client.ask("EVAL", script, "0") == b":0\r\n"
    assert client.ask("SCARD", "b") == b":200\r\n"
    for tables in chain.from_iterable(native_overlay._idle.values()):
        assert (tables.cache.used_slots(), tables.memtable.used_slots()) == ([], [])


def test_next_script_gets_a_ready_context_without_the_counts_of_the_last(site: Site) -> None:
    client, script = site.client(), "redis.call('select', 1) redis.call('get', 1) redis.call('sadd', 2, 1)"
    client.ask("EVAL", script, "0")
    used = scratch._idle[-1]
    context = scratch.take_context(OverlayEngine(None))
    keyspace = context.keyspace
    assert context is used
    assert (keyspace.misses, keyspace.key_count, keyspace.databases.keys) == (0, 0, {})
    assert (context.usage, context.prefetch, keyspace.collections_made) == (None, None, scratch.NEW_IDS)


def test_commands_on_all_keys_see_the_writes_of_the_script(site: Site) -> None:
    """KEYS, SCAN, DBSIZE and RANDOMKEY."""
    client = site.client()
    client.ask("MSET", "a", "", "b", "")
    script = """
    redis.call('del', 'a') redis.call('set', 'c', '')
    local found, cursor = redis.call('keys', '*'), 0
    repeat
      local page = redis.call('scan', cursor, 'type', 'string')
      cursor, found[#found + 1] = page[1], table.concat(page[2])
    until cursor == '0'
    return table.concat(found) .. redis.call('dbsize') .. redis.call('del', 'b') .. redis.call('randomkey')"""
    assert client.ask("EVAL", script, "0") == b"$7\r\nbcbc21c\r\n"


def test_a_script_gets_the_error_of_a_group_that_refuses_a_random_key(site: Site, monkeypatch) -> None:
    def refuse(_ctx, _words):
        raise CommandError("ERR refused")

    monkeypatch.setitem(stored_reads._ON_WHOLE_KEYSPACE, b"randomkey", refuse)
    assert site.client().ask("EVAL", "return redis.pcall('randomkey')", "0") == b"-ERR refused\r\n"


@pytest.mark.parametrize("call", ["call('keys', '*')", "pcall('keys', '*')", "call('scan', 0, 'count', 900)"])
def test_a_script_writes_nothing_if_a_group_refuses_to_list_its_keys(site: Site, monkeypatch, call) -> None:
    client = site.client()
    for number in range(300):
        client.ask("SET", f"key{number}", "")
    monkeypatch.setattr("redraft.commands.context.REQUEST_STEPS_MAX", 50)
    monkeypatch.setattr(budget, "REQUEST_STEPS_MAX", 50)
    monkeypatch.setattr(budget, "BATCH_STEPS", 20)
    reply = client.ask("EVAL", f"redis.call('set', 'a', '') redis.{call}", "0")
    assert reply == error(budget.TOO_MUCH_WORK)
    assert client.ask("EXISTS", "a") == b":0\r\n"


def test_write_set_has_its_golden_bytes() -> None:
    """It is in logs."""
    writes = [KeyWrite(b"k", None), KeyWrite(b"l", b"r", [b"n"], [b"v"], is_new=True)]
    assert encode_write_set(7, [b"k"], writes) == request(
        "REDRAFT", "WRITESET", "7", b"\x91\xc4\x01k",
        b"\x92\x95\xc4\x01k\xc0\x90\x90\xc2\x95\xc4\x01l\xc4\x01r\x91\xc4\x01n\x91\xc4\x01v\xc3",
    )  # fmt: skip
    assert encode_write_set(7, [], [], (), 99) == request("REDRAFT", "WRITESET", "7:99", b"\x90", b"\x90")
