"""A command, block or script over several groups has one time, although the clock of group 1 is ahead."""

from __future__ import annotations

from dataclasses import replace

import pytest

from redraft.search.cluster import groups
from redraft.simulation.scenarios.clocks import put_ahead, twin_is_removed_early
from redraft.simulation.scenarios.stage import Stage
from redraft.simulation.scenarios.transactions import RECOVERED_MS, step
from redraft.simulation.workloads.single_commands import tags_of_group
from redraft.simulation.world.server import items_of
from redraft.storage.keyspace.keyspace import ExpiredKeyError
from redraft.transactions import whole_reads
from redraft.transactions.commit.protocol import Commit
from redraft.transactions.reads import lookups
from redraft.transactions.requests.transaction import Transaction
from tests.rules import checks, raft_rules
from tests.support.server.harness import Site, request

pytestmark = pytest.mark.slow

NIL, ZERO, AHEAD_MS = b"$-1\r\n", b":0\r\n", 80
BOTH = "EVAL return{redis.call('%s',%s[2]),redis.call('%s',%s[1])} %d $1 $2"
DECLARED, UNDECLARED = BOTH % ("get", "KEYS", "get", "KEYS", 2), BOTH % ("get", "ARGV", "get", "ARGV", 0)
STRINGS = "MULTI; SET $1 v PX 200; SET $2 v PX 200; EXEC"
FIELDS = (
    "MULTI; HSET $1 f v g v; HSET $2 f v g v; HPEXPIRE $1 200 FIELDS 1 f; HPEXPIRE $2 200 FIELDS 1 f; EXEC"
)
WAYS = {
    "mixed commit": {},
    "ordinary commit": {},
    "no prediction": {(Commit, "predict"): lambda _commit: None},
    "single read": {(lookups, "queue_of"): lambda *_: None},
    "locked read": {
        (lookups, "queue_of"): lambda *_: None,
        (Transaction, "waits_for_locks"): True,
    },
}


def play(script, **changes):
    shape = replace(twin_is_removed_early.shape, **changes)
    Stage(1, replace(twin_is_removed_early, shape=shape, script=script)).execute()


def words_of(stage, line):
    for group in (1, 2):
        line = line.replace(f"${group}", "twin" + tags_of_group(stage.cluster, group)[0].decode())
    return [each.encode().split() for each in line.split(";")]


def call(stage, line):
    return stage.call(2, *words_of(stage, line))[-1]


def expire_first(stage, creation):
    """Create the twins, and wait until only the clock of group 1 has passed their expiry time."""
    call(stage, creation)
    stage.wait(130)
    put_ahead(stage, AHEAD_MS)


@checks(raft_rules.ONE_TIME_ACROSS_GROUPS)
@pytest.mark.parametrize(
    ("way", "creation", "line", "reply"),
    [
        ("mixed commit", STRINGS, "MULTI; EXPIRE $1 9; EXPIRE $2 9; EXEC", ZERO),
        ("ordinary commit", STRINGS, "MULTI; EXPIRE $1 9; EXPIRE $2 9; EXEC", ZERO),
        ("no prediction", FIELDS, "MULTI; HDEL $1 f; HDEL $2 f; EXEC", ZERO),
        ("", STRINGS, "MGET $1 $2", NIL),
        ("", FIELDS, "MULTI; HGET $1 f; HGET $2 f; EXEC", NIL),
        ("single read", STRINGS, "GET $1; MGET $1 $2", NIL),
        ("locked read", STRINGS, "MGET $1 $2", NIL),
        ("", STRINGS, DECLARED, NIL),
        ("", STRINGS, UNDECLARED, NIL),
        ("", STRINGS, "MULTI; RENAMENX $1 $2; EXEC; MULTI; EXISTS $1; COPY $2 $1; EXEC", ZERO),
    ],
)
def test_keys_that_expire_together_vanish_together(way, creation, line, reply, monkeypatch):
    def script(stage):
        expire_first(stage, creation)
        assert items_of(call(stage, line)) == [reply] * 2
        assert call(stage, "HGET $2 f" if creation == FIELDS else "GET $2") == NIL

    for (owner, name), value in WAYS.get(way, {}).items():
        monkeypatch.setattr(owner, name, value)
    play(script, mixes_writes=way != "ordinary commit")


@pytest.mark.parametrize("is_locked", [False, True])
@pytest.mark.parametrize("is_removed", [False, True])
@pytest.mark.parametrize(
    ("line", "reply"),
    [
        ("KEYS twin*", b"*0\r\n"),
        ("FT.SEARCH i * LIMIT 0 0", b"*1\r\n:0\r\n"),
        ("MULTI; FT.SEARCH i * LIMIT 0 0; EXEC", b"*1\r\n*1\r\n:0\r\n"),
    ],
)
def test_listing_or_query_finds_no_twin_of_an_expired_key(line, reply, is_removed, is_locked, monkeypatch):
    def script(stage):
        assert call(stage, "FT.CREATE i PREFIX 1 twin SCHEMA f TAG") == b"+OK\r\n"
        call(stage, "FT.SEARCH i *")
        expire_first(stage, "MULTI; HSET $1 f v; HSET $2 f v; PEXPIRE $1 200; PEXPIRE $2 200; EXEC")
        if is_removed:
            assert call(stage, "EXISTS $1") == ZERO
        assert call(stage, line) == reply
        assert call(stage, "EXISTS $2") == ZERO

    if is_locked:
        monkeypatch.setattr(whole_reads, "WRITE_TRIES", 0)
        monkeypatch.setattr(groups, "OPTIMISTIC_TRIES", 0)
    play(script, search=True)


@pytest.mark.parametrize("way", ["", "single read", "locked read"])
def test_block_sets_and_shows_the_same_time_to_live(way, monkeypatch):
    def script(stage):
        for name in ("PEXPIRETIME", "PTTL"):
            put_ahead(stage, AHEAD_MS)
            call(stage, "MULTI; SET $1 1 EX 10; SET $2 1 EX 10; EXEC")
            first, second = items_of(call(stage, f"MULTI; {name} $1; {name} $2; EXEC"))
            assert first == second != b":-2\r\n"

    for (owner, name), value in WAYS.get(way, {}).items():
        monkeypatch.setattr(owner, name, value)
    play(script)


@pytest.mark.parametrize("mixes_writes", [False, True])
def test_recovery_commits_at_the_time_of_the_latest_vote(mixes_writes):
    def script(stage):
        put_ahead(stage, AHEAD_MS)
        stage.process(3).server.call(words_of(stage, "MULTI; SET $1 1 EX 99; SET $2 1 EX 99; EXEC"), bool)
        stage.stall_at(step(b"COMMIT"))
        stage.restart(3)
        stage.reconnect()
        stage.wait(RECOVERED_MS, lambda: not stage.replica(2, 2).transactions.locked)
        assert call(stage, "PEXPIRETIME $1") == call(stage, "PEXPIRETIME $2") != b":-2\r\n"

    play(script, mixes_writes=mixes_writes)


@pytest.mark.parametrize("mixes_writes", [False, True])
def test_watched_key_that_expires_by_another_clock_fails_the_transaction(mixes_writes):
    def script(stage):
        expire_first(stage, STRINGS)
        assert call(stage, "WATCH $2; MULTI; SET $1 new; EXPIRE $2 9; EXEC") == b"*-1\r\n"

    play(script, mixes_writes=mixes_writes)


@pytest.mark.parametrize("line", ["MULTI; GET $1; GETEX $2; EXEC", "MGET $1 $2", DECLARED])
def test_clock_that_is_far_ahead_ends_no_key_of_another_group(line):
    def script(stage):
        call(stage, "MULTI; SET $1 v EX 2; SET $2 v EX 2; EXEC")
        put_ahead(stage, 3000)
        assert sorted(items_of(call(stage, line))) == [NIL, b"$1\r\nv\r\n"]
        assert int(call(stage, "PTTL $2")[1:]) > 1500

    play(script)


def test_keys_lists_both_twins_or_neither():
    """They expire after one group has listed its keys, and before the other does."""
    with Site() as site:
        client, execute = site.client(), site.node.execute

        def after_removal(read):
            try:
                execute(read)
            except ExpiredKeyError:
                read.write = True  # An entry removes the expired keys.
                execute(read)

        site.node.execute = after_removal
        for key in "bc":
            client.ask("SET", key, "1", "PXAT", str(site.node.unix_ms + 100))
        site.node.held = True
        client.send(request("KEYS", "*"))
        site.node.release(count=1)
        site.node.unix_ms += 200
        site.node.held = False
        site.node.release()
        site.tick()
        client.expect(b"*0\r\n")
