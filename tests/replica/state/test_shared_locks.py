"""Transactions over several groups that lock a key together."""

from __future__ import annotations

import random

import pytest

from redraft.commands.reply import OK, REFUSED
from redraft.replica.state.group_transactions import SOME, YES, encode_branches
from redraft.storage.keyspace.group_votes import GroupVotes, TransactionId
from tests.rules import checks, transaction_rules
from tests.support.campaign import seeds
from tests.support.commands.transaction_steps import ONE, TWO, Group, branch

THREE = TransactionId(3, 1, 1)


@pytest.mark.parametrize(
    ("first", "second", "vote"),
    [
        ("HSET k a 1", "HSET k b 1", YES),
        ("HSET k a b", "HDEL k b", YES),
        ("ZADD k NX 1 a", "ZADD k 1 b", YES),
        ("SADD k a", "SREM k b", YES),
        ("HSET k b 1 a 1", "HDEL k a", REFUSED),
        ("ZADD k NX 1 a", "ZREM k a", REFUSED),
        ("HSET k a 1", "SADD k b", REFUSED),
        ("HSET k a 1", "HLEN k", REFUSED),
        ("DEL k", "HSET k a 1", REFUSED),
        ("RPUSH k a", "RPUSH k b", REFUSED),
    ],
)
def test_only_writes_of_different_members_share_a_key(first: str, second: str, vote: bytes) -> None:
    """Any others depend on their order."""
    group = Group()
    assert group.prepare(ONE, first) == YES
    assert group.prepare(TWO, second) == vote


def test_key_is_not_shared_if_anything_depends_on_all_of_it() -> None:
    """A deadline, WATCH, a script's lock, or a transaction that waits for it."""
    group = Group()
    group.apply("HSET", "expiring", "a", "1")
    group.apply("EXPIRE", "expiring", "100")
    assert group.prepare(ONE, "HSET expiring a 1", "HSET k a 1") == YES
    assert group.prepare(TWO, "HSET expiring b 1") == REFUSED
    assert group.prepare(TWO, "HSET k b 1", watched=[(b"k", 99)]) == REFUSED
    assert group.step(b"LOCK", TWO, encode_branches([branch("HSET k b 1")])) == REFUSED
    assert group.vote(TWO, SOME, branch("HSET k a 2"), branch("HSET k b 1")) == b"+YES 0\r\n"
    assert group.claim(THREE, "DEL k") == OK
    assert group.prepare(TransactionId(4, 1, 1), "HSET k c 1") == REFUSED


@checks(transaction_rules.SHARED_LOCKS_COMMUTE)
def test_shared_key_is_locked_until_the_last_transaction_ends() -> None:
    """Also after a snapshot."""
    group = Group()
    assert group.prepare(ONE, "HSET k a 1") == group.prepare(TWO, "HSET k b 1", "HSET k c 1") == YES
    loaded = GroupVotes()
    loaded.load(group.ctx.keyspace.transactions.encode())
    loaded.remove(ONE)
    assert loaded.locks((), [b"k"])
    group.commit(TWO)
    assert group.read("HLEN", "k") == REFUSED
    group.commit(ONE)
    assert group.read("HLEN", "k") == b":3\r\n"


@pytest.mark.slow
@checks(transaction_rules.SHARED_LOCKS_COMMUTE)
@pytest.mark.parametrize("seed", seeds(3, 100))
def test_transactions_with_a_yes_commute(seed: int) -> None:
    """Two groups that commit them in opposite orders give the same replies, and end with the same members."""
    rng, groups = random.Random(seed), (Group(), Group())
    forms = ["HSET h {} {}", "HDEL h {} {}", "ZADD z GT CH {} {}", "ZREM z {}", "SADD s {}", "SREM s {} {}"]
    forms += ["SADD h {}", "HLEN h", "DEL z", "HSET h {}", "ZADD z XX INCR {} {}"]
    for number in range(200):
        prepared = []
        for origin in range(1, 5):
            lines = [rng.choice(forms).format(*rng.choices(range(6), k=2)) for _ in range(rng.randint(1, 2))]
            transaction = TransactionId(origin, 1, number)
            if {group.prepare(transaction, *lines) for group in groups} == {YES}:
                prepared.append(transaction)
        replies = {each: groups[0].commit(each) for each in prepared}
        assert replies == {each: groups[1].commit(each) for each in reversed(prepared)}
        for read in (("HMGET", "h", *"012345"), ("ZRANGE", "z", "0", "-1", "WITHSCORES"), ("SMEMBERS", "s")):
            assert groups[0].read(*read) == groups[1].read(*read)
