"""Transactions over several groups, as one group executes their steps."""

from __future__ import annotations

import msgspec
import pytest

from redraft.accel.scan import key_slot
from redraft.base.apply_format import CLAIM_MS, KEPT_FREE_MS
from redraft.base.resp import encode_request
from redraft.commands.blocking.reserved_keys import ReservedKeys
from redraft.commands.blocking.wait_conditions import WaitCondition
from redraft.commands.context import Context
from redraft.commands.reply import OK, REFUSED
from redraft.commands.semantics import RELEASE_0_2, RELEASE_0_3
from redraft.commands.transaction import encode_exec
from redraft.replica.state.execute import execute_batch
from redraft.replica.state.group_transactions import (
    ALL,
    CHANGED,
    LOCKED,
    NO,
    RESERVED,
    SOME,
    UNKNOWN,
    UNMET,
    YES,
    decode_replies,
    encode_branches,
    encode_step,
)
from redraft.storage.engine.value_record import LIST
from redraft.storage.keyspace import group_votes
from redraft.storage.keyspace.group_votes import Branch, GroupVotes, Phase, TransactionId, Vote
from redraft.topology.slots import SLOTS, encode_ranges
from redraft.transactions.requests.split_commands import for_slots
from tests.rules import checks, transaction_rules
from tests.support.commands.transaction_steps import ONE, TWO, Group, branch


@pytest.fixture
def group() -> Group:
    """A group with all slots."""
    return Group()


def test_transaction_is_executed_at_its_end(group: Group) -> None:
    """Nothing changes before COMMIT, which has the same reply each time."""
    assert group.prepare(ONE, "SET a 1", "INCR a") == YES
    assert not group.ctx.keyspace.key_count
    for _ in range(2):
        assert group.commit(ONE) == [OK, b":2\r\n"]
    assert group.read("GET", "a") == b"$1\r\n2\r\n"


@checks(transaction_rules.FIRST_VOTE_IS_FINAL)
def test_first_vote_counts(group: Group) -> None:
    """Who is asked before it has voted votes no, for good; a yes can't be taken back either."""
    assert group.step(b"ASK", ONE) == NO
    assert group.prepare(ONE, "SET a 1") == NO
    assert group.step(b"COMMIT", ONE) == UNKNOWN
    assert group.prepare(TWO, "SET a 2") == YES
    assert group.step(b"ASK", TWO) == YES


@checks(transaction_rules.YES_KEPT_UNTIL_ALL_COMMIT)
def test_yes_is_kept_until_all_groups_have_committed(group: Group) -> None:
    """Another group may ask for it until FORGET."""
    group.prepare(ONE, "SET a 1")
    group.step(b"COMMIT", ONE)
    assert group.step(b"ASK", ONE) == YES
    assert group.step(b"FORGET", ONE, TWO.encode()) == OK
    assert not group.ctx.keyspace.transactions.votes


@checks(transaction_rules.LOCKED_KEYS_NOT_SERVED)
def test_locked_keys_are_not_served(group: Group) -> None:
    """Neither for reads nor for writes, and their keys don't expire; others are."""
    group.apply("SET", "a", "1", "PX", "10")
    group.prepare(ONE, "GET a")
    group.now_ms += 100
    for words in (("GET", "a"), ("SET", "a", "2"), ("MGET", "a", "b"), ("DEL", "{a}2", "a")):
        assert group.apply(*words) == REFUSED
    execute = encode_exec([(1, 2, encode_request([b"SET", b"a", b"2"]))], ())
    assert group.apply(*execute) == REFUSED
    assert group.read("GET", "a") == REFUSED
    assert group.apply("SET", "b", "2") == OK
    assert group.apply("SET", "{a}2", "2") == OK
    assert group.prepare(TWO, "SET a 2") == REFUSED
    assert group.ctx.keyspace.next_deadline_ms() is None
    assert group.commit(ONE) == [b"$1\r\n1\r\n"]  # at the time of the vote
    assert group.apply("GET", "a") == b"$-1\r\n"


def test_abort_unlocks_and_changes_nothing(group: Group) -> None:
    """It may come more than once, and before the vote."""
    assert group.step(b"ABORT", ONE) == OK
    group.prepare(TWO, "SET a 1")
    for _ in range(2):
        assert group.step(b"ABORT", TWO) == OK
    assert group.read("EXISTS", "a") == b":0\r\n"


@checks(transaction_rules.VOTE_CHECKS_WATCHED_KEYS)
def test_vote_depends_on_watched_keys_and_the_condition(group: Group) -> None:
    """A no of this kind leaves nothing behind."""
    since = group.ctx.keyspace.index
    group.apply("SET", "a", "1")
    assert group.prepare(ONE, "SET b 1", watched=[(b"a", since)]) == CHANGED
    assert group.prepare(ONE, "SET a 2", absent=[b"a"]) == UNMET
    assert not group.ctx.keyspace.transactions.votes
    assert group.prepare(ONE, "SET b 1", watched=[(b"a", since + 1)]) == YES


@checks(transaction_rules.VOTES_IN_SNAPSHOTS)
def test_votes_survive_their_encoding(group: Group, monkeypatch: pytest.MonkeyPatch) -> None:
    """As in a snapshot: with locks and claims, and in several parts if they are large."""
    monkeypatch.setattr(group_votes, "PART_BYTES", 0)
    group.prepare(ONE, "SET a 1")
    group.prepare(TransactionId(1, 1, 2), "SET c 1")
    group.claim(TWO, "SET b 1")
    votes = group.ctx.keyspace.transactions
    copy = GroupVotes()
    parts = list(votes.parts())
    assert len(parts) > 2
    for part in parts:
        copy.load(part)
    assert (copy.votes, copy.locked, copy.claims) == (votes.votes, votes.locked, votes.claims)
    assert set(copy.locked) == {key_slot(b"a"), key_slot(b"c")}


@pytest.mark.parametrize(("part_bytes", "count"), [(22, 2), (23, 1)])
def test_votes_have_the_same_parts_as_in_release_0_6(
    monkeypatch: pytest.MonkeyPatch, part_bytes: int, count: int
) -> None:
    """The digests would differ otherwise.  That release counts 23 bytes for this vote."""
    monkeypatch.setattr(group_votes, "PART_BYTES", part_bytes)
    (votes := GroupVotes()).set(ONE, Vote(Phase.PREPARED, [1], branches=[Branch([1], [], [])]))
    assert len(list(votes.parts())) == count


def test_no_is_not_kept_for_a_process_that_has_ended(group: Group) -> None:
    """Its PREPARE can't come any more, and nobody would let the group forget the answer."""
    group.ctx.keyspace.transactions.has_ended = lambda origin, _incarnation: origin == ONE.origin
    for transaction in (ONE, TWO):
        assert group.step(b"ASK", transaction) == NO
    assert list(group.ctx.keyspace.transactions.votes) == [TWO]


@pytest.mark.parametrize("as_ranges", [True, False])
def test_whole_slots_are_locked_by_commands_on_the_whole_keyspace(group: Group, as_ranges: bool) -> None:
    """Nobody can execute anything on them, and no other transaction may have locked a key."""
    ranges = [(0, SLOTS - 1)]
    flush = Branch([], [], [for_slots(ranges, [b"FLUSHALL"])], whole_slots=True, ranges=encode_ranges(ranges))
    flush = flush if as_ranges else Branch(list(range(SLOTS)), [], flush.requests, whole_slots=True)
    group.apply("SET", "b", "1")
    assert group.prepare(ONE, "SET a 1") == YES
    assert group.vote(TWO, ALL, flush) == REFUSED
    group.step(b"ABORT", ONE)
    assert group.vote(TWO, ALL, flush) == YES
    stored = group.ctx.keyspace.transactions.encode()
    (copy := GroupVotes()).load(stored)
    assert len(copy.locked) == SLOTS
    assert copy.encode() == stored
    (fields,) = msgspec.msgpack.decode(stored)[0][-1][1][4]
    assert len(stored) < 200 if as_ranges else len(fields) == 7  # Release 0.5 has seven fields.
    assert group.read("GET", "b") == REFUSED
    assert group.prepare(TransactionId(3, 1, 1), "SET a 1") == REFUSED
    group.step(b"COMMIT", TWO)
    assert group.read("GET", "b") == b"$-1\r\n"


@checks(transaction_rules.LOCKS_IN_ARRIVAL_ORDER)
def test_keys_are_locked_in_the_order_of_the_claims(group: Group) -> None:
    """So a transaction that waits for many keys gets them, however busy they are."""
    third, fourth = TransactionId(3, 1, 1), TransactionId(4, 1, 1)
    group.prepare(ONE, "SET a 1")
    for waiting in (TWO, third, TWO):  # who renews its claim keeps its place
        group.claim(waiting, "SET a 2", "SET b 2")
    group.step(b"COMMIT", ONE)
    assert group.apply("SET", "b", "1") == OK
    for waiting in (third, fourth):
        assert group.prepare(waiting, "SET b 1") == REFUSED
    assert group.prepare(fourth, "SET {b}2 1") == YES
    assert group.prepare(TWO, "SET b 2") == YES
    group.step(b"ABORT", TWO)
    assert group.prepare(TransactionId(4, 1, 2), "SET b 1") == REFUSED
    group.now_ms += CLAIM_MS
    assert group.prepare(TransactionId(4, 1, 2), "SET b 1") == YES


@pytest.mark.parametrize(("version", "reply"), [(RELEASE_0_2, REFUSED), (RELEASE_0_3, RESERVED)])
def test_nobody_is_told_to_queue_for_a_reserved_key(group: Group, version: int, reply: bytes) -> None:
    """The places of such transactions would keep the woken client from its element."""
    keyspace = group.ctx.keyspace
    group.apply("RPUSH", "a", "job")
    group.claim(ONE, "LPOP a")
    keyspace.reserve(ReservedKeys(Context(keyspace), [WaitCondition(b"a", LIST)]))
    group.ctx.begin(now_ms=group.now_ms, write=True, version=version)
    lock = encode_step(b"LOCK", TWO.encode(), encode_branches([branch("LLEN a")]))
    assert execute_batch(group.ctx, encode_request(lock), [(1, 2)]) == [reply]


def test_claim_ends_with_its_transaction(group: Group) -> None:
    """One that gives up is in nobody's way, not even in that of its own next try."""
    group.claim(ONE, "SET a 1")
    assert group.prepare(TWO, "SET a 1") == REFUSED
    group.step(b"ABORT", ONE)
    assert group.prepare(TWO, "SET a 1") == YES


def test_slots_are_kept_free_for_other_commands(group: Group) -> None:
    """For a moment no transaction may lock their keys, even if it has waited for long."""
    group.claim(ONE, "SET a 1", "SET b 1")
    group.apply(*encode_step(b"KEEPFREE", encode_ranges([(key_slot(b"a"), key_slot(b"a"))])))
    assert group.prepare(ONE, "SET a 1") == REFUSED
    assert group.prepare(ONE, "SET b 1") == YES
    group.step(b"ABORT", ONE)
    group.now_ms += KEPT_FREE_MS
    assert group.prepare(ONE, "SET a 1") == YES


def test_locked_keys_are_read_and_then_written(group: Group) -> None:
    """As of one moment, for others see neither of the two."""
    group.apply("SET", "a", "1", "PX", "10")
    assert decode_replies(group.step(b"LOCK", ONE, encode_branches([branch("GET a")]))) == [b"$1\r\n1\r\n"]
    group.now_ms += 100
    assert group.apply("SET", "a", "9") == REFUSED
    assert group.apply("SET", "{a}2", "9") == OK
    assert group.step(b"COMMIT", ONE) == UNKNOWN
    assert group.vote(ONE, LOCKED, branch("SET a 2")) == YES
    assert group.step(b"ASK", ONE) == YES
    assert group.commit(ONE) == [OK]
    assert group.apply("GET", "a") == b"$1\r\n2\r\n"


@pytest.mark.parametrize("step", [b"ASK", b"ABORT"])
def test_lock_is_no_vote(group: Group, step: bytes) -> None:
    """Who asks ends it, and then there can't be a yes any more."""
    group.step(b"LOCK", ONE, encode_branches([branch("GET a")]))
    group.step(step, ONE)
    assert not group.ctx.keyspace.transactions.locked
    assert group.vote(ONE, LOCKED) == NO


@checks(transaction_rules.BRANCH_SKIPPED_EVERYWHERE)
def test_branches_with_locked_keys_are_left_out(group: Group) -> None:
    """The vote names them until it is forgotten; COMMIT also skips those that other groups have left out."""
    group.prepare(ONE, "SET a 1")
    parts = branch("SET b 2"), branch("SET c 2", "SET a 2"), branch("SET d 2"), branch("INCR b")
    assert group.vote(TWO, ALL, *parts) == REFUSED
    assert group.vote(TWO, SOME, parts[1]) == REFUSED
    assert group.vote(TWO, SOME, *parts) == b"+YES 1\r\n"
    assert (group.read("EXISTS", "c"), group.read("EXISTS", "d")) == (b":0\r\n", REFUSED)
    assert group.commit(TWO, b"1", b"2") == [OK, b":3\r\n"]
    assert group.step(b"ASK", TWO) == b"+YES 1\r\n"
    assert (group.read("EXISTS", "c", "d"), group.read("EXISTS", "a")) == (b":0\r\n", REFUSED)


@checks(transaction_rules.COMMIT_AS_OF_VOTE)
def test_commit_does_not_depend_on_the_limits_of_its_entry(group: Group) -> None:
    """Other groups execute their parts, so memory is judged by the vote, and others' work does not count."""
    group.apply("RPUSH", "a", "2", "1")
    group.prepare(ONE, "SET b 1", "SORT a")
    steps = [
        encode_step(b"COMMIT", ONE.encode()),
        encode_step(b"PREPARE", TWO.encode(), ALL, b"1,2", encode_branches([branch("SET c 1")])),
    ]
    group.ctx.begin(now_ms=group.now_ms + 5, write=True, deny_oom=True)
    group.ctx.keyspace.budget.steps_left = 0
    committed, vote = execute_batch(group.ctx, b"".join(map(encode_request, steps)), [(1, 2)] * 2)
    assert decode_replies(committed) == [OK, b"*2\r\n$1\r\n1\r\n$1\r\n2\r\n"]
    assert vote.startswith(b"-OOM")
    assert group.ctx.now_ms == group.now_ms + 5


def test_slots_are_kept_free_for_everybody_who_asks(group: Group) -> None:
    """One who waits for other slots does not take the place of the first."""
    for key in (b"a", b"b"):
        group.apply(*encode_step(b"KEEPFREE", b"%d" % key_slot(key)))
    assert group.prepare(ONE, "SET a 1") == group.prepare(ONE, "SET b 1") == REFUSED


def test_slot_is_locked_until_its_last_transaction_has_ended(group: Group) -> None:
    """Several may have keys in it, and each more than one."""
    for number in range(3):
        assert (
            group.prepare(TransactionId(1, 1, number), f"SET {{a}}{number} 1", f"GET {{a}}x{number}") == YES
        )
    for number in range(3):
        assert group.read("GET", "{a}2") == REFUSED
        group.commit(TransactionId(1, 1, number))
    assert not group.ctx.keyspace.transactions.locked


def test_group_that_locks_nothing_does_not_vote_yes() -> None:
    """A merge would not wait for that vote, and a group that is gone counts as a no."""
    group = Group()
    assert group.vote(ONE, SOME, branch("SET k v")) == YES
    assert group.vote(TWO, SOME, branch(), branch("SET k w")) == REFUSED
    assert TWO not in group.ctx.keyspace.transactions.votes
