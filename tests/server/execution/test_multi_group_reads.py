"""Reads of keys in several groups: as one Redis replies, and as of one instant."""

from __future__ import annotations

import dataclasses
import random
from collections.abc import Sequence

import pytest

from redraft.base.resp import error
from redraft.commands import context
from redraft.commands.errors import (
    INTERNAL_ERROR,
    KEYS_TOO_LARGE,
    REPLY_TOO_LARGE,
    SLOT_UNSERVED,
    TRANSACTION_REPLIES_TOO_LARGE,
)
from redraft.commands.table.all_commands import COMMANDS_BY_NAME
from redraft.replica.proposals import CLUSTERDOWN
from redraft.replica.request import Request
from redraft.server.execution import queued_commands
from redraft.topology.slots import SLOTS
from redraft.transactions.workspace import workspace
from tests.rules import checks, transaction_rules
from tests.support.campaign import seeds
from tests.support.commands.executors import set_native_limits
from tests.support.commands.oracle import Oracle
from tests.support.server.harness import Site, request
from tests.support.server.several_groups import WRITES, commands, groups_of, key_of

READS = """
    MGET s:1 s:2 none s:3 set:1 s:1 | EXISTS s:1 s:1 set:2 none x:1 | TOUCH s:1 s:2 s:3 none
    SUNION set:1 set:2 set:3 | SINTER set:1 set:2 set:3 | SDIFF set:1 set:2 none | SINTER set:1 none set:2
    SINTERCARD 3 set:1 set:2 set:3 LIMIT 1 | SINTERCARD 2 set:1 set:4 | SINTERCARD 0 set:1 set:2 set:3
    SUNION set:1 s:1 set:2 | SUNION none none:2 none:3
    ZUNION 3 z:1 z:2 z:3 WITHSCORES | ZINTER 2 z:1 z:2 WEIGHTS 2 3 AGGREGATE MAX WITHSCORES
    ZDIFF 3 z:1 z:2 z:3 WITHSCORES | ZINTERCARD 3 z:1 z:2 z:3 | ZUNION 2 z:1 set:1 WITHSCORES
    ZUNION 3 z:1 z:2 z:3 NONSENSE | ZUNION 2 z:1 h:1
    PFCOUNT hll:1 hll:2 hll:3 | PFCOUNT hll:1 s:1 hll:2 | LCS s:1 s:3 | LCS s:1 s:3 LEN | LCS s:1 set:1
    XREAD COUNT 1 STREAMS x:1 x:2 x:3 1-1 0 0 | XREAD STREAMS x:1 x:2 x:3 $ 9 9
"""


@pytest.fixture
def keys(site: Site) -> tuple[str, str]:
    """Two keys of different groups."""
    first = "k0"
    return first, next(key for n in range(99) if len(groups_of(site, (first, key := f"k{n}"))) == 2)


@pytest.mark.parametrize("proto", [2, 3])
@pytest.mark.parametrize("replicas", [True, False], ids=["all replicas here", "none here"])
def test_reads_of_several_groups_reply_like_redis(
    site: Site, redis_server: Oracle, proto: int, replicas: bool
) -> None:
    """Alone and in a transaction, whether this node has replicas of the groups or not."""
    if not replicas:
        site.node.replicas.clear()
    client = site.client()
    client.ask("HELLO", str(proto))
    redis_server.reset(proto)
    for words in commands(WRITES):
        assert client.ask(*words) == redis_server.ask([word.encode() for word in words])
    reads = commands(READS)
    replies = [client.ask(*words) for words in reads]
    expected = [redis_server.ask([word.encode() for word in words]) for words in reads]
    for words, reply, other in zip(reads, replies, expected, strict=True):
        assert _in_any_order(words, reply) == _in_any_order(words, other), words
    client.send(b"".join(request(*words) for words in (["MULTI"], *reads, ["PING"], ["EXEC"])))
    assert client.reply() == b"+OK\r\n"
    for _ in range(len(reads) + 1):
        assert client.reply() == b"+QUEUED\r\n"
    assert client.reply() == b"*%d\r\n%b+PONG\r\n" % (len(reads) + 1, b"".join(replies))


def _in_any_order(words: Sequence[str], reply: bytes) -> bytes | list[bytes]:
    """Redis returns the members of sets in an order of its own."""
    return sorted(reply.split(b"\r\n")) if words[0] in {"SUNION", "SINTER", "SDIFF"} else reply


@checks(transaction_rules.CROSS_GROUP_READ_IS_ATOMIC)
@pytest.mark.parametrize("replicas", [True, False], ids=["all replicas here", "none here"])
@pytest.mark.parametrize("seed", seeds(2, 5))
def test_reads_are_of_one_instant(
    site: Site, keys: tuple[str, str], seed: int, replicas: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A writer increments one key, then the other: no read finds the second one ahead of the first."""
    rng = random.Random(seed)
    # Otherwise the reader would lock the keys in the end.
    monkeypatch.setattr("redraft.transactions.coordinator.READ_TRIES", 1000)
    if not replicas:
        site.node.replicas.clear()
    first, second = keys
    reader, writer = site.client(), site.client()
    writer.ask("MSET", first, "0")
    writer.ask("MSET", second, "0")
    site.node.held = True
    counts = set()
    written = 0
    for _ in range(40):
        reader.send(request("MGET", second, first))
        while not reader.read():
            if not site.node.waiting or rng.random() < 0.3:
                writer.send(request("INCR", first if written % 2 == 0 else second))
                written += 1
                site.node.release(last_first=True, count=1)
                assert writer.reply() == b":%d\r\n" % ((written + 1) // 2)
                if not site.node.waiting:  # After many conflicts, the read pauses until the next tick.
                    site.tick(1)
            else:
                site.node.release(count=1)
        _, _, behind, _, ahead, _ = reader.reply().split(b"\r\n")
        assert 0 <= int(ahead) - int(behind) <= 1, "a torn read"
        counts.add(int(ahead))
    assert len(counts) > 5


@pytest.mark.parametrize("name", ["MGET", "EXISTS"])
def test_keys_that_keep_changing_are_locked(site: Site, keys: tuple[str, str], name: str) -> None:
    site.node.held = True
    client, writer = site.client(), site.client()
    site.node.submitted = []
    client.send(request(name, *keys))
    rounds = 0
    while not client.read():
        writer.send(request("INCR", keys[0]))
        site.node.release(last_first=True, count=1)
        site.node.release()
        site.tick(100)
        rounds += 1
    assert client.reply().startswith(b"*2\r\n$" if name == "MGET" else b":1")
    assert any(b"LOCK" in data for _, data, _, _ in site.node.submitted)
    assert rounds < 20
    site.node.held = False
    site.node.release()
    assert client.ask("EXISTS", *keys) == b":1\r\n"
    assert not any(context.keyspace.transactions.locked for context in site.node.contexts.values())


def test_large_keys_are_not_combined(
    site: Site, keys: tuple[str, str], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Over the limit a command that combines them gets an error, others do not."""
    monkeypatch.setattr(workspace, "TRANSACTION_BYTES_MAX", 1000)
    client = site.client()
    for key in keys:
        client.ask("SET", key, "x" * 600)
    assert client.ask("LCS", *keys) == error(KEYS_TOO_LARGE)
    assert len(client.ask("MGET", *keys)) > 1200


def test_error_of_one_group_is_the_reply(
    site: Site, keys: tuple[str, str], monkeypatch: pytest.MonkeyPatch
) -> None:
    """MGET has no part to merge then, and the connection goes on."""
    monkeypatch.setattr(context, "REPEATED_BYTES_MAX", 1000)
    set_native_limits(monkeypatch, read_bytes=1000)
    client = site.client()
    client.ask("SET", keys[0], "x" * 600)
    assert client.ask("MGET", *keys, keys[0]) == error(REPLY_TOO_LARGE)
    assert client.ask("EXISTS", *keys) == b":1\r\n"


@pytest.mark.parametrize("replicas", [True, False], ids=["all replicas here", "none here"])
def test_commands_without_keys_need_no_watch(site: Site, replicas: bool) -> None:
    """They are executed by a group that may have none of the keys."""
    if not replicas:
        site.node.replicas.clear()
    second, third = (key_of(site, group) for group in (2, 3))
    client = site.client()
    help_text = client.ask("OBJECT", "HELP")
    client.send(request("MULTI") + request("EXISTS", second, third) + request("OBJECT", "HELP"))
    client.expect(b"+OK\r\n" + b"+QUEUED\r\n" * 2)
    assert client.ask("EXEC") == b"*2\r\n:0\r\n" + help_text


def test_local_commands_of_a_transaction_have_a_limit_of_replies(
    site: Site, keys: tuple[str, str], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Whether it reads several groups or not."""
    monkeypatch.setattr(queued_commands, "TRANSACTION_REPLIES_BYTES_MAX", 1500)
    monkeypatch.setattr(queued_commands, "BUNDLE_BYTES", 1000)  # A batch's limit is far below it too.
    client, echo = site.client(), request("ECHO", "x" * 1000)
    replies = echo[echo.index(b"$1000") :] * 2 + error(TRANSACTION_REPLIES_TOO_LARGE)
    for read in (keys, keys[:1]):
        client.send(request("MULTI") + request("EXISTS", *read) + echo * 3)
        client.expect(b"+OK\r\n" + b"+QUEUED\r\n" * 4)
        client.connection.leave_fast_path()  # whose own limits are far below the real one
        assert client.ask("EXEC") == b"*4\r\n:0\r\n" + replies


def test_bug_of_a_command_ends_that_command_only(
    site: Site, keys: tuple[str, str], monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """As everywhere, its reply is an error, and the log names the bug."""
    client = site.client()
    client.ask("SADD", keys[0], "a")

    def fail(*_arguments: object) -> bytes:
        raise ZeroDivisionError

    monkeypatch.setitem(
        COMMANDS_BY_NAME, b"sunion", dataclasses.replace(COMMANDS_BY_NAME[b"sunion"], handler=fail)
    )
    assert client.ask("SUNION", *keys) == error(INTERNAL_ERROR)
    assert "ZeroDivisionError" in caplog.text
    assert client.ask("PING") == b"+PONG\r\n"


def test_counts_of_a_pipeline_are_executed_together(site: Site, keys: tuple[str, str]) -> None:
    """One round for all of them, as for a pipeline of other reads."""
    client = site.client()
    client.ask("SET", keys[0], "x")
    client.ask("SET", keys[1], "x")
    site.node.submitted = []
    client.send(request("EXISTS", *keys) * 30 + request("TOUCH", *keys, "none") + request("GET", "none"))
    client.expect(b":2\r\n" * 31 + b"$-1\r\n")
    assert len(site.node.submitted) == 2


def test_counts_of_a_pipeline_fail_for_themselves(site: Site) -> None:
    """A group without a leader concerns only those with its keys, however long they have waited."""
    one, two, three = (key_of(site, group) for group in (1, 2, 3))
    execute_request = site.node.execute

    def fail(request: Request) -> None:
        if request.group == 3:
            site.node.clock_ms += site.node.config.leader_wait_ms / 2
            request.fail(CLUSTERDOWN)
        else:
            execute_request(request)

    site.node.execute = fail  # type: ignore[method-assign]
    client = site.client()
    good, bad = request("EXISTS", one, two), request("EXISTS", one, three)
    client.send(good + bad + good + bad + good)
    site.tick()  # The failures have used up a time slice, after which a batch pauses.
    client.expect(b":0\r\n" + CLUSTERDOWN + b":0\r\n" + CLUSTERDOWN + b":0\r\n")
    assert client.ask("PING") == b"+PONG\r\n"


def test_counts_of_slots_that_no_group_serves_are_errors(site: Site, keys: tuple[str, str]) -> None:
    """Each gets its own, however many there are."""
    site.node.group_of_slot = [0] * SLOTS
    client = site.client()
    client.send(request("EXISTS", *keys) * 500)
    client.expect(error(SLOT_UNSERVED) * 500)
