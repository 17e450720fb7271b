"""Writes and transactions with keys in several groups: what one Redis replies and stores."""

from __future__ import annotations

import pytest

from redraft.accel.scan import key_slot
from redraft.base.resp import error
from redraft.commands.errors import OVER_MEMORY, TRANSACTION_TOO_LARGE, exec_aborted
from redraft.replica.request import Request
from redraft.server.clients.blocked_clients import RETRY_MS_MAX
from redraft.transactions import coordinator
from tests.rules import checks, transaction_rules
from tests.support.commands.oracle import Oracle
from tests.support.server.harness import Site, request
from tests.support.server.several_groups import WRITES, commands, groups_of, key_of

COMMANDS = """
    MSET a 1 b 2 c 3 d 4 | MGET a b c d | MSETNX a 9 new 1 | MSETNX new:1 1 new:2 2 new:3 3
    MGET new new:1 new:2 new:3 | DEL a b none new:1 | UNLINK c c d | MSET a 1 b | RENAME s:1 s:9 | GET s:9
    RENAME s:9 s:1 | RENAMENX s:1 s:2 | RENAME none s:1 | RENAMENX s:1 s:8 | RENAME s:8 s:1 | COPY s:1 s:7
    COPY s:1 s:2 | COPY s:1 s:2 REPLACE | MGET s:1 s:2 s:7 | SMOVE set:1 set:2 a | SMOVE set:1 set:2 none
    SCARD set:1 | SCARD set:2 | SMOVE set:1 s:1 b | SINTERSTORE out set:1 set:2 set:3
    SUNIONSTORE out:2 set:1 set:2 set:3 | SCARD out | SCARD out:2 | SDIFFSTORE out none set:1 | EXISTS out
    ZUNIONSTORE zout 3 z:1 z:2 z:3 WEIGHTS 1 2 3 | ZRANGE zout 0 -1 WITHSCORES | ZINTERSTORE zout 2 z:1 z:2
    ZCARD zout | ZRANGESTORE zout:2 z:1 0 1 | ZDIFFSTORE zout:3 2 z:1 z:2 | ZRANGE zout:3 0 -1
    PFMERGE hll:out hll:1 hll:2 hll:3 | PFCOUNT hll:out | PFMERGE hll:out s:1 | BITOP OR bits s:1 s:3 s:4
    GET bits | BITOP NOT bits s:1 | STRLEN bits | RPUSH l:1 a b c d | LMOVE l:1 l:2 LEFT RIGHT
    RPOPLPUSH l:1 l:2 | LRANGE l:2 0 -1 | LMOVE l:9 l:2 LEFT LEFT | LMPOP 3 l:8 l:9 l:1 LEFT COUNT 2
    ZMPOP 2 none z:1 MIN | EXISTS l:1 | LMOVE l:1 s:1 LEFT LEFT | LMOVE l:2 s:1 LEFT LEFT
    SORT set:3 STORE sorted | LRANGE sorted 0 -1 | MSET w:x 3 w:y 1 w:z 2 | RPUSH by x y z none
    SORT by BY w:* | SORT by BY w:* GET # GET w:* | SORT by BY w:* GET h:*->f STORE sorted:2 | HSET h:x f 1
    SORT by BY w:* GET h:*->f STORE sorted:2 | LRANGE sorted:2 0 -1 | SORT_RO by BY w:* DESC
    SORT by BY nosort GET # | SORT s:1 BY w:* | SORT by BY w:* LIMIT x y | SORT by BY h:* | SORT_RO by GET h:*
    XADD x:1 1-1 a 1 | XADD x:2 1-1 a 1 | XREAD STREAMS x:1 x:2 x:3 0 0 0 | XREAD COUNT 1 STREAMS x:1 x:2 0 9
    XREAD STREAMS x:1 x:2 9 9 | XREAD STREAMS x:1 s:1 0 0 | XREAD STREAMS x:1 x:2 0 bad | RPUSH l:1 a b c d
    BLMOVE l:1 l:2 LEFT LEFT 0 | BRPOPLPUSH l:1 l:2 0 | BLMOVE l:1 l:2 LEFT LEFT x
    BLMOVE l:1 s:1 LEFT LEFT 0 | SMOVE none s:1 a | SMOVE s:1 set:1 a | LMOVE none s:1 LEFT LEFT
    LMPOP 2 s:1 l:1 LEFT | ZMPOP 2 s:1 z:1 MIN
    LMPOP 2 none l:1 BAD | LMPOP 2 none l:1 LEFT COUNT 9 | LMPOP 3 none l:8 l:9 LEFT | ZMPOP 2 none z:9 MAX
    XREAD BLOCK 1 STREAMS x:1 x:2 0 0 | GEOADD g 1 1 x 2 2 y
    GEOSEARCHSTORE g:2 g FROMLONLAT 1 1 BYRADIUS 500 km | ZCARD g:2 | XGROUP CREATE x:1 grp 0
    XGROUP CREATE x:2 grp 0 | XREADGROUP GROUP grp me STREAMS x:1 x:2 > > | XLEN x:1
    XREADGROUP GROUP grp me STREAMS x:1 x:3 > > | RPUSH {b}q 1 | RPUSH {a}q 2 | BLPOP {a}none {b}q {a}q 0
"""
TRANSACTIONS = """
    SET a 1 | INCR b | INCR c | MGET a b c
    MSET a 5 b 6 | GET a | INCR b | PING | DEL a b
    RPUSH l:1 x y z | LMOVE l:1 l:2 LEFT LEFT | LRANGE l:1 0 -1 | LRANGE l:2 0 -1
    DBSIZE | SET new:1 1 | DBSIZE | INCR new:2 | DBSIZE
    RPUSH by x y z | MSET w:x 3 w:y 2 w:z 1 | SORT by BY w:* GET # GET w:* | SET w:x 9 | SORT by BY w:*
    LMOVE l:1 l:2 LEFT LEFT | BLMOVE l:1 l:2 LEFT LEFT 0 | BLPOP l:9 0 | XREAD STREAMS x:1 x:2 0 0
    SET a 1 | FLUSHALL | SET b 1 | KEYS * | RANDOMKEY | DBSIZE
    SET a 1 | FLUSHALL BAD | DBSIZE
    SET a 1 | RENAME a b | DBSIZE | FLUSHALL | RENAME b a | MSETNX a 1 b 2 | KEYS a | COPY a c | DBSIZE
    FLUSHALL BAD | RENAME a b | DEL c | RANDOMKEY
    RPUSH {a}l 1 2 | MSET {a}1 9 {a}2 8 b 1 | SORT {a}l BY {a}*
    GET b | SORT_RO {a}l BY {a}*
    FLUSHDB | DBSIZE | RANDOMKEY
    SET a 1 | OBJECT ENCODING b | XGROUP CREATE c grp 0 MKSTREAM | XINFO GROUPS c | SINTERCARD x b c
    RPUSH l:1 a | SADD set:1 a | SADD set:2 b
    RENAME none a | SET a 1 | INCR l:2 | MSETNX a 1 b 1 | MSETNX q 1 r 1 | SUNIONSTORE u set:1 set:2
"""


@pytest.mark.parametrize("proto", [2, 3])
def test_writes_in_several_groups_do_what_redis_does(site: Site, redis_server: Oracle, proto: int) -> None:
    """All commands with several keys, wherever these are."""
    client = site.client()
    client.ask("HELLO", str(proto))
    redis_server.reset(proto)
    names: set[str] = set()
    several = 0
    for words in commands(WRITES) + commands(COMMANDS):
        expected = redis_server.ask([word.encode() for word in words])
        assert client.ask(*words) == expected, words
        names.update(words[1:])
        several += len(groups_of(site, words[1:])) > 1
    assert several > 40
    _assert_same_keys(site, redis_server, names)


@checks(transaction_rules.KEYSPACE_COMMANDS_LOCK_ALL)
@pytest.mark.parametrize("proto", [2, 3])
def test_transactions_over_several_groups_do_what_redis_does(
    site: Site, redis_server: Oracle, proto: int
) -> None:
    """With commands for one group each, and with ones that combine keys."""
    client = site.client()
    client.ask("HELLO", str(proto))
    redis_server.reset(proto)
    names: set[str] = set()
    for words in commands(WRITES):
        assert client.ask(*words) == redis_server.ask([word.encode() for word in words])
    for line in TRANSACTIONS.strip().splitlines():
        for words in (["MULTI"], *commands(line), ["EXEC"]):
            assert client.ask(*words) == redis_server.ask([word.encode() for word in words]), words
            names.update(words[1:])
    _assert_same_keys(site, redis_server, names)


def _assert_same_keys(site: Site, redis_server: Oracle, names: set[str]) -> None:
    client = site.client()
    for name in names:
        for command in ("TYPE", "EXISTS", "TTL"):
            assert client.ask(command, name) == redis_server.ask([command.encode(), name.encode()]), name


@pytest.mark.parametrize(
    ("fill", "move"), [("RPUSH", "RPOPLPUSH a b"), ("SADD", "SMOVE a b 7"), ("RPUSH", "LMPOP 2 b a LEFT")]
)
@pytest.mark.parametrize("replicas", [True, False], ids=["all replicas here", "none here"])
def test_transaction_that_moves_an_element_copies_no_key(
    site: Site, fill: str, move: str, replicas: bool
) -> None:
    """What it sends does not grow with the collection."""
    client = site.client()
    client.ask(fill, "a", *map(str, range(3000)))
    if not replicas:
        site.node.replicas.clear()
    site.node.submitted = []
    client.send(b"".join(request(*words) for words in commands(f"MULTI | {move} | INCR c | EXEC")))
    assert [client.reply() for _ in range(4)][-1].endswith(b"\r\n:1\r\n")
    assert sum(len(data) for _, data, _, _ in site.node.submitted) < 3000
    assert client.ask("LLEN" if fill == "RPUSH" else "SCARD", "a") == b":2999\r\n"


def test_consumer_without_replicas_does_not_ask_for_each_entry(site: Site) -> None:
    """It takes over the entries that are pending for another one, and delivers the others as new."""
    client = site.client()
    for key in "ab":
        for number in range(1, 101):
            client.ask("XADD", key, f"{number}-1", "f", "v")
        client.ask("XGROUP", "CREATE", key, "g", "50-1")
        client.ask("XREADGROUP", "GROUP", "g", "other", "COUNT", "2", "STREAMS", key, ">")
        client.ask("XGROUP", "SETID", key, "g", "0")
    site.node.replicas.clear()
    site.node.submitted = []
    assert client.ask("XREADGROUP", "GROUP", "g", "me", "STREAMS", "a", "b", ">", ">").count(b"-1\r\n") == 200
    assert len(site.node.submitted) < 60
    for key in "ab":
        pending = client.ask("XPENDING", key, "g")
        assert pending.startswith(b"*4\r\n:100\r\n")
        assert pending.endswith(b"*1\r\n*2\r\n$2\r\nme\r\n$3\r\n100\r\n")


def test_read_that_meets_an_expired_key_removes_it_without_a_vote(site: Site) -> None:
    """Else a later leader with a slower clock could show it again."""
    client = site.client()
    for key in "ab":
        client.ask("SADD", key, key)
    client.ask("PEXPIRE", "a", "10")
    site.node.unix_ms += 10
    site.node.submitted = []
    assert client.ask("SUNION", "a", "b") == b"*1\r\n$1\r\nb\r\n"
    assert not any(b"PREPARE" in data for _, data, _, _ in site.node.submitted)
    site.node.unix_ms -= 10
    assert client.ask("EXISTS", "a") == b":0\r\n"


def test_expiry_survives_a_rename_between_groups(site: Site) -> None:
    """The copy has the deadline of the original."""
    client = site.client()
    client.ask("SET", "s:1", "v", "PX", "100000")
    assert len(groups_of(site, ["s:1", "s:3"])) == 2
    assert client.ask("RENAME", "s:1", "s:3") == b"+OK\r\n"
    assert client.ask("PTTL", "s:3") == b":100000\r\n"


@checks(transaction_rules.VOTE_CHECKS_WATCHED_KEYS)
def test_watched_keys_of_several_groups(site: Site) -> None:
    """A change of any of them fails EXEC, which executes nothing then; without one it succeeds."""
    client, other = site.client(), site.client()
    assert len(groups_of(site, ["a", "b", "c"])) > 1
    for change in (None, "a", "b", "c"):
        assert client.ask("WATCH", "a", "b", "c") == b"+OK\r\n"
        if change is not None:
            other.ask("SET", change, "1")
        for words in (["MULTI"], ["SET", "a", "x"], ["SET", "b", "x"]):
            client.ask(*words)
        assert client.ask("EXEC") == (b"*2\r\n+OK\r\n+OK\r\n" if change is None else b"*-1\r\n")
        assert client.ask("MGET", "a", "b").count(b"x") == (2 if change is None else 0)
        client.ask("DEL", "a", "b")
    client.ask("WATCH", "a")  # and a command that combines keys
    client.ask("WATCH", "b")
    other.ask("SET", "a", "2")
    client.send(request("MULTI") + request("RENAME", "a", "b") + request("EXEC"))
    client.expect(b"+OK\r\n+QUEUED\r\n*-1\r\n")
    assert client.ask("GET", "a") == b"$1\r\n2\r\n"


def test_watch_counts_a_write_of_the_same_value(site: Site) -> None:
    """Also by a command that combines keys, as in Redis; a key that it has only read has not changed."""
    client, other = site.client(), site.client()
    other.ask("SADD", "a", "x")
    other.ask("SUNIONSTORE", "b", "a", "c")
    for watched, reply in (("b", b"*-1\r\n"), ("a", b"*0\r\n")):
        client.ask("WATCH", watched)
        other.ask("SUNIONSTORE", "b", "a", "c")
        client.ask("MULTI")
        assert client.ask("EXEC") == reply, watched


def test_sort_whose_patterns_have_its_tag_is_not_combined(site: Site) -> None:
    """All keys are in one group, which may sort any number of elements."""
    client = site.client()
    client.ask("RPUSH", "{t}l", "a", "b")
    client.ask("MSET", "{t}w:a", "2", "{t}w:b", "1", "w:a", "1", "w:b", "2")
    site.node.submitted = []
    sort = ("SORT", "{t}l", "BY", "{t}w:*", "GET", "#", "GET", "x{t}:*->f")
    assert client.ask(*sort) == b"*4\r\n$1\r\nb\r\n$-1\r\n$1\r\na\r\n$-1\r\n"
    assert [data for _, data, _, _ in site.node.submitted] == [request(*sort)]
    for pattern in ("w:*", "{t*}w:a", "{u}w:*"):
        site.node.submitted = []
        client.ask("SORT", "{t}l", "BY", pattern)
        assert all(b"FETCH" in data for _, data, _, _ in site.node.submitted)


@checks(transaction_rules.READ_LOCKS_HELD_UNTIL_WRITE)
@pytest.mark.parametrize("name", ["LMOVE", "RENAME", "SORT"])
def test_combined_keys_that_keep_changing_are_locked(site: Site, name: str) -> None:
    """So the command is executed however busy the keys are, and nothing is left locked."""
    source, destination = (key_of(site, group) for group in (1, 2))
    writer, client = site.client(), site.client()
    writer.ask("RPUSH", source, "x")
    words = {
        "LMOVE": (source, destination, "LEFT", "LEFT"),
        "RENAME": (source, destination),
        "SORT": (source, "BY", "w:*", "ALPHA", "STORE", destination),
    }
    site.node.held = True
    client.send(request(name, *words[name]))
    pushed = 0
    while not client.read():
        assert pushed < 30
        pushed += 1
        writer.send(request("RPUSH", source, "y"))
        site.node.release(last_first=True, count=1)
        site.node.release()
        site.tick(1)
    site.node.held = False
    site.node.release()
    site.tick()
    assert client.reply()[:1] in b"+$:"
    assert pushed > 3
    moved, left = (int(client.ask("LLEN", key)[1:]) for key in (destination, source))
    writer.read()
    assert (moved, left) == (1, pushed) if name == "LMOVE" else moved + left >= pushed
    assert not any(context.keyspace.transactions.locked for context in site.node.contexts.values())


def test_groups_without_memory(site: Site) -> None:
    """As with keys of one group: a command is refused with OOM, a transaction is aborted because of it."""
    client, refusal = site.client(), error(OVER_MEMORY)
    site.front.coordinator.steps._submit = lambda step: step.complete([refusal])
    assert client.ask("MSET", "a", "1", "b", "2", "c", "3") == refusal
    client.send(
        request("MULTI") + request("SET", "a", "1") + request("SET", "b", "2") + request("SET", "c", "3")
    )
    client.expect(b"+OK\r\n" + b"+QUEUED\r\n" * 3)
    assert client.ask("EXEC") == error(exec_aborted(OVER_MEMORY))


def test_writes_of_a_pipeline_are_executed_together(site: Site) -> None:
    """As one transaction: each by itself would take as long as all of them."""
    client, keys = site.client(), ("a", "b", "c")
    site.node.submitted = []
    writes = request("MSET", "a", "1", "b", "2", "c", "3") + request("DEL", *keys) + request("UNLINK", *keys)
    client.send(writes * 9 + request("MSET", "a", "1", "b") + request("MSET", "a", "1", "b", "2", "c", "3"))
    wrong = b"-ERR wrong number of arguments for 'mset' command\r\n"
    client.expect(b"+OK\r\n:3\r\n:0\r\n" * 9 + wrong + b"+OK\r\n")
    steps = [data for _, data, _, _ in site.node.submitted if b"PREPARE" in data]
    assert len(steps) == len(groups_of(site, keys))


def test_deletions_of_a_pipeline_need_no_memory(site: Site) -> None:
    """They are executed although the writes beside them are refused."""
    client, refusal = site.client(), error(OVER_MEMORY)
    client.ask("MSET", "a", "1", "b", "2", "c", "3")
    submit = site.front.coordinator.steps._submit

    def refuse(step: Request) -> None:
        if b"PREPARE" in step.data and b"SET" in step.data:
            step.complete([refusal])
        else:
            submit(step)

    site.front.coordinator.steps._submit = refuse
    client.send(
        request("DEL", "a", "b", "none")
        + request("MSET", "a", "1", "b", "2", "c", "3")
        + request("DEL", "a", "b", "c")
    )
    client.expect(b":2\r\n" + refusal + b":1\r\n")


@checks(transaction_rules.LOCKED_KEYS_NOT_SERVED)
def test_locked_keys_are_released(site: Site) -> None:
    """Nothing is left of a transaction once all groups have forgotten it."""
    client = site.client()
    client.ask("MSET", "a", "1", "b", "2", "c", "3")
    votes = [context.keyspace.transactions.votes for context in site.node.contexts.values()]
    assert sum(map(len, votes)) == len(groups_of(site, ["a", "b", "c"]))
    assert all(
        key_slot(b"a") not in context.keyspace.transactions.locked for context in site.node.contexts.values()
    )
    site.tick(100)
    assert not any(votes)


def test_commands_of_several_clients_share_a_batch(site: Site) -> None:
    """Each client gets its own replies, in its protocol."""
    clients = [site.client() for _ in range(3)]
    clients[2].ask("HELLO", "3")
    clients[2].send(request("MULTI") + request("INCR", "{a}n") + request("LPOP", "{b}n"))
    clients[2].expect(b"+OK\r\n" + b"+QUEUED\r\n" * 2)
    for lines, replies, requests in (
        ("MSET a 1 b 2 | DEL {a}x {b}x | EXEC", [b"+OK\r\n", b":0\r\n", b"*2\r\n:1\r\n_\r\n"], 4),
        ("MGET {a}x b | MGET {b}x a", [b"*2\r\n$-1\r\n$1\r\n2\r\n", b"*2\r\n$-1\r\n$1\r\n1\r\n"], 2),
    ):
        site.node.submitted = []
        for client, words in zip(clients, commands(lines), strict=False):
            client.sock.sendall(request(*words))
        assert [client.reply() for client in clients[: len(replies)]] == replies
        assert len(site.node.submitted) == requests


def test_mset_is_answered_after_the_votes(site: Site) -> None:
    """And not before all of them."""
    client = site.client()
    site.node.held = True
    client.send(request("MSET", "a", "1", "b", "2"))
    site.node.release(1)
    assert client.read() == b""
    site.node.release(1)
    client.expect(b"+OK\r\n")
    assert [b"COMMIT" in step.data for step in site.node.waiting] == [True, True]


def test_write_over_the_limit_locks_nothing(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    """Those beside it in the pipeline are executed."""
    monkeypatch.setattr(coordinator, "TRANSACTION_BYTES_MAX", 1000)
    client = site.client()
    site.node.submitted = []
    client.send(request("DEL", "a", "b") + request("MSET", "a", "1", "b", "x" * 1000))
    client.expect(b":0\r\n" + error(TRANSACTION_TOO_LARGE))
    assert not any(b"SET" in data for _, data, _, _ in site.node.submitted)


@checks(transaction_rules.KEYSPACE_READS_WAIT_FOR_LOCKS)
@pytest.mark.parametrize("renames", [1, 2])
def test_dbsize_sees_no_half_of_a_transaction(site: Site, renames: int) -> None:
    """A key moves between a group that has counted and one that has not."""
    client, writer, node = site.client(), site.client(), site.node
    keys = [key_of(site, 1), key_of(site, 3)]
    writer.ask("SET", keys[0], "x")
    node.held = True
    client.send(request("DBSIZE"))
    while not client.read():
        is_count = not node.waiting[0].write and b"DBSIZE" in node.waiting[0].data
        node.release(1)
        if is_count and renames and node.waiting[0].group == 2:
            node.held, renames = False, renames - 1
            assert writer.ask("RENAME", *keys) == b"+OK\r\n"
            node.held, keys = True, keys[::-1]
    client.expect(b":1\r\n")


def test_pop_takes_the_first_key_as_of_one_instant(site: Site) -> None:
    """The first key gets an element after it was found empty, and then the second one does."""
    client, writer = site.client(), site.client()
    site.node.held = True
    client.send(request("BLPOP", "a", "b", "0"))
    site.tick(RETRY_MS_MAX)  # no key seems to exist, so its first try is this one, on all keys
    site.node.release(1)  # the first key's group, for the workspace
    site.node.held = False
    writer.ask("RPUSH", "a", "1")
    writer.ask("RPUSH", "b", "2")
    site.node.release()
    client.expect(b"*2\r\n$1\r\na\r\n$1\r\n1\r\n")


def test_commands_for_different_groups_of_the_same_nodes_share_a_batch(site: Site) -> None:
    """A group has an empty branch for a client that does not need it."""
    one, two, three = (key_of(site, group) for group in (1, 2, 3))
    writer, deleter = site.client(), site.client()
    writer.ask("SET", three, "1")
    site.tick()
    site.node.submitted = []
    writer.sock.sendall(request("MSET", one, "1", two, "2"))
    deleter.sock.sendall(request("DEL", "{" + two + "}x", three))
    assert (writer.reply(), deleter.reply()) == (b"+OK\r\n", b":1\r\n")
    assert sum(b"PREPARE" in data for _, data, _, _ in site.node.submitted) == 3
    assert writer.ask("EXISTS", one, two, three) == b":2\r\n"
