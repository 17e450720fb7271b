"""Which blocked requests a group's leader wakes, and in which order."""

from __future__ import annotations

import random
from collections.abc import Sequence

import pytest

from redraft.accel.scan import key_slot
from redraft.base.resp import encode_request
from redraft.commands.blocking.reserved_keys import RESERVED_MS_MAX
from redraft.commands.blocking.wait_conditions import UNLIMITED, BlockingCommand, WaitCondition
from redraft.replica.apply import Applier
from redraft.replica.request_batch import encode_batch, mark
from redraft.replica.state.execute import execute_batch
from redraft.replica.state.write_sets import KeyWrite, encode_write_set
from redraft.replica.wait_queue import SWEPT_KEYS_MAX, WOKEN_MS_MAX, Ticket, WaitQueue
from redraft.storage.engine.value_record import LIST, STREAM, ZSET
from redraft.storage.keyspace.group_votes import Phase, TransactionId, Vote
from redraft.storage.keyspace.slot_ownership import SlotOwnership
from tests.rules import checks, request_rules
from tests.support.campaign import seeds
from tests.support.commands.executors import new_context


class State:
    """A group's state, one entry a call."""

    def __init__(self) -> None:
        self.context = new_context()
        self.applier = Applier(self.context.keyspace, None)  # type: ignore[arg-type]
        self.now_ms = 0.0
        self.queue = WaitQueue(lambda: self.now_ms)
        self.reserved: list[bytes] = []
        """The keys that the last entry would have reserved."""

    def woken(self) -> list[Ticket]:
        """The requests that are woken now."""
        return [waiter.ticket for waiter in self.queue.take_woken(self.applier)]

    def do(self, line: str) -> bytes:
        """Carry out a command as the next entry."""
        index = self.applier.applied_index = self.context.keyspace.index = self.applier.applied_index + 1
        self.context.begin(now_ms=index, write=True)
        words = line.encode().split()
        batch = encode_batch(1, 1, index, 0, False, [mark(1, 2)], [encode_request(words)])
        self.reserved = [each.key for each in self.queue.reserve([batch], index)]
        (reply,) = execute_batch(self.context, encode_request(words), [(1, 2)])
        return reply

    def available(self, line: str) -> int:
        """For how many requests like this one there is something at its first key."""
        (condition, *_) = conditions(line)
        return self.applier.count_available(key_slot(condition.key), condition)


def conditions(line: str) -> Sequence[WaitCondition]:
    """The conditions that a command waits for."""
    return BlockingCommand(line.encode().split()).conditions


def add(queue: WaitQueue, ticket: Ticket, since_ms: float, line: str) -> None:
    """Let a request wait."""
    queue.add(ticket, BlockingCommand(line.encode().split()), since_ms, 0)


def test_conditions_name_the_key_and_the_type() -> None:
    """Requests that compete for the same elements have equal conditions."""
    assert conditions("BLPOP a b a 0") == [WaitCondition(b"a", LIST), WaitCondition(b"b", LIST)]
    assert conditions("BLMPOP 0 2 a b LEFT COUNT 3") == conditions("BRPOP a b 5")
    assert (
        conditions("BLMOVE a b LEFT LEFT 0") == conditions("BRPOPLPUSH a c 0") == [WaitCondition(b"a", LIST)]
    )
    assert conditions("BZMPOP 0 1 a MIN") == conditions("BZPOPMAX a 0") == [WaitCondition(b"a", ZSET)]
    assert conditions("XREAD BLOCK 0 STREAMS s 5-1") == [
        WaitCondition(b"s", STREAM, bytes([0] * 7 + [5] + [0] * 7 + [1]))
    ]
    assert conditions("XREADGROUP GROUP g c BLOCK 0 STREAMS s >") == [WaitCondition(b"s", STREAM, group=b"g")]


def test_available_elements_are_counted() -> None:
    """Elements for one each, entries for all, new entries of a group for one at a time."""
    state = State()
    for line in ("RPUSH l a b c", "ZADD z 1 a 2 b", "XADD s 5-1 a 1", "XGROUP CREATE s g 0", "SET v 1"):
        state.do(line)
    expected = {
        "BLPOP l 0": 3,
        "BLPOP none 0": 0,
        "BLPOP z 0": 0,
        "BZPOPMIN z 0": 2,
        "BZPOPMIN v 0": 0,
        "XREAD BLOCK 0 STREAMS s 0": UNLIMITED,
        "XREAD BLOCK 0 STREAMS s 5-0": UNLIMITED,
        "XREAD BLOCK 0 STREAMS s 5-1": 0,
        "XREAD BLOCK 0 STREAMS none 0": 0,
        "XREADGROUP GROUP g c BLOCK 0 STREAMS s >": 1,
        "XREADGROUP GROUP other c BLOCK 0 STREAMS s >": UNLIMITED,
        "XREADGROUP GROUP g c BLOCK 0 STREAMS none >": UNLIMITED,
    }
    assert {line: state.available(line) for line in expected} == expected
    state.do("XREADGROUP GROUP g c STREAMS s >")
    state.do("XADD s 6-1 a 1")
    state.do("XDEL s 6-1")
    assert not state.available("XREADGROUP GROUP g c BLOCK 0 STREAMS s >")
    assert not state.available("XREAD BLOCK 0 STREAMS s 5-1")


@checks(request_rules.ONE_WAKE_UP_PER_ELEMENT)
def test_as_many_requests_are_woken_as_there_are_elements() -> None:
    """Those that have waited longest, in whatever order they came; others only when there is more."""
    queue = (state := State()).queue
    for ticket, since_ms in ((1, 30.0), (2, 10.0), (3, 20.0), (4, 40.0)):
        add(queue, (7, ticket), since_ms, "BLPOP l 0")
    assert state.woken() == []
    state.do("RPUSH l a b")
    assert state.woken() == [(7, 2), (7, 3)]
    state.do("SET other 1")
    assert state.woken() == []
    state.do("RPUSH l c")
    assert state.woken() == [(7, 1)]


@checks(request_rules.ONE_WAKE_UP_PER_ELEMENT)
def test_request_that_takes_nothing_makes_room_for_the_next() -> None:
    """Its client or its node is gone; one that waits again keeps its place."""
    queue = (state := State()).queue
    state.do("RPUSH l a")
    for node, since_ms in ((1, 1.0), (2, 2.0), (3, 3.0)):
        add(queue, (node, 9), since_ms, "BLPOP l m 0")
    assert state.woken() == [(1, 9)]
    queue.drop((1, 9))
    assert state.woken() == [(2, 9)]
    state.do("LPOP l")
    add(queue, (2, 9), 2.0, "BLPOP l m 0")
    assert state.woken() == []
    state.do("RPUSH m a")
    assert state.woken() == [(2, 9)]
    queue.drop((2, 9))
    queue.drop((3, 9))
    queue.drop((3, 9))
    assert state.woken() == []
    assert not queue
    assert not queue._queues
    assert not queue._by_slot


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(7, 20))
def test_no_request_waits_for_what_is_there(seed: int) -> None:
    """Once all woken requests have been carried out, there are no elements left, or no requests for them."""
    print("seed", seed)
    rng, queue = random.Random(seed), (state := State()).queue
    lines: dict[Ticket, str] = {}
    woken: list[Ticket] = []
    keys = "abc"
    for step in range(400):
        choice = rng.random()
        if choice < 0.3:
            ticket = (rng.randrange(3), step)
            lines[ticket] = f"BLPOP {' '.join(rng.sample(keys, rng.randint(1, 3)))} 0"
            add(queue, ticket, rng.random(), lines[ticket])
        elif choice < 0.6:
            state.do(f"RPUSH {rng.choice(keys)} {' '.join('x' * rng.randint(1, 3))}")
        elif choice < 0.7:
            state.do(f"{rng.choice(['LPOP', 'DEL'])} {rng.choice(keys)}")
        elif choice < 0.75 and lines:
            ticket = rng.choice(list(lines))
            queue.drop(ticket)
            del lines[ticket]
            woken = [each for each in woken if each != ticket]
        elif choice < 0.78:
            node = rng.randrange(3)
            for number in queue.tickets_of(node):
                queue.drop((node, number))
            lines = {ticket: line for ticket, line in lines.items() if ticket[0] != node}
            woken = [ticket for ticket in woken if ticket[0] != node]
        elif woken:
            ticket = woken.pop(rng.randrange(len(woken)))
            if state.do(lines[ticket]) == b"*-1\r\n":
                add(queue, ticket, rng.random(), lines[ticket])
            else:
                queue.drop(ticket)
                del lines[ticket]
        found = state.woken()
        assert not set(found) & set(woken)
        woken += found
        for key in keys:
            length = int(state.do(f"LLEN {key}")[1:])
            asleep = [ticket for ticket, line in lines.items() if ticket not in woken and key in line[5:]]
            assert not asleep or length <= len(woken)
    assert len(queue) == len(lines)


def reserved(state: State, line: str) -> list[bytes]:
    """The keys that an entry with this command reserves."""
    state.do(line)
    state.woken()
    return state.reserved


def test_entry_reserves_the_keys_that_it_names_or_that_have_elements() -> None:
    """Until the woken client has left, or has taken too long."""
    queue = (state := State()).queue
    add(queue, (1, 1), 0, "BLPOP a 0")
    assert state.woken() == []
    assert reserved(state, "RPUSH b a") == []
    assert reserved(state, "LMOVE b a LEFT LEFT") == [b"a"]
    assert reserved(state, "SET b x") == [b"a"]
    state.now_ms += RESERVED_MS_MAX + 1
    assert reserved(state, "LLEN a") == []
    queue.drop((1, 1))
    state.now_ms = 0
    assert reserved(state, "LPOP a") == []


@checks(request_rules.RESERVATIONS_LIMITED)
def test_request_that_comes_to_a_backlog_has_no_claim() -> None:
    """Else each refused try would cause the next refusal.  A consumer waits for its turn without one."""
    queue = (state := State()).queue
    for line in ("RPUSH a x y", "XGROUP CREATE s g 0 MKSTREAM", "XADD s * f v", "XADD s * f v"):
        state.do(line)
    add(queue, (1, 1), 0, "BLPOP a 0")
    for number in (2, 3):
        add(queue, (1, number), number, "XREADGROUP GROUP g c BLOCK 0 STREAMS s >")
    assert state.woken() == [(1, 1), (1, 2)]
    assert reserved(state, "EXISTS a s") == []


def test_consumer_that_a_later_claim_has_barred_gets_a_claim() -> None:
    """Else it would be woken and refused forever, and the later consumer would stay behind it."""
    queue, read = (state := State()).queue, "XREADGROUP GROUP g c BLOCK 0 STREAMS s >"
    state.do("XGROUP CREATE s g 0 MKSTREAM")
    add(queue, (1, 2), 2, read)
    assert state.woken() == []
    state.do("XADD s * f v")
    add(queue, (1, 1), 1, read)
    assert state.woken() == [(1, 1)]
    assert reserved(state, "EXISTS s") == [b"s"]
    add(queue, (1, 1), 1, read)
    assert [(each.ticket, each.has_claim) for each in queue.take_woken(state.applier)] == [((1, 1), True)]


def test_requests_that_come_together_to_too_few_elements_all_have_claims() -> None:
    """Else the claim of the second would have the try of the first refused."""
    queue = (state := State()).queue
    state.do("RPUSH a x")
    for number in (1, 2):
        add(queue, (1, number), number, "BLPOP a 0")
    assert [(each.ticket, each.has_claim) for each in queue.take_woken(state.applier)] == [((1, 1), True)]


@checks(request_rules.LOCKS_STARVE_NO_WAITER)
def test_request_behind_a_lock_has_a_claim_and_is_woken_in_the_end() -> None:
    """So no further transaction shares the lock; and its node can ask for its other keys."""
    queue = (state := State()).queue
    state.do("RPUSH a x y")
    vote = Vote(Phase.PREPARED, [key_slot(b"a")], [b"a"])
    state.applier.keyspace.transactions.set(TransactionId(1, 1, 1), vote)
    add(queue, (1, 1), 0, "BLPOP a 0")
    for state.now_ms, expected in ((0, []), (RESERVED_MS_MAX, []), (RESERVED_MS_MAX + 1, [(1, 1)])):
        assert state.woken() == expected
        assert reserved(state, "SET b x") == [b"a"]


def test_woken_request_that_stays_silent_makes_room_for_the_next() -> None:
    queue = (state := State()).queue
    for node in (1, 2):
        add(queue, (node, 1), node, "BLPOP a 0")
    state.do("RPUSH a x")
    assert state.woken() == [(1, 1)]
    for state.now_ms, expected in ((WOKEN_MS_MAX, []), (WOKEN_MS_MAX + 1, [(2, 1)])):
        queue.sweep(state.applier)
        assert state.woken() == expected


@checks(request_rules.IDLE_WAITERS_ARE_CHEAP)
def test_idle_requests_cost_writes_of_other_keys_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    """Even in the same slot: their keys are neither looked at nor reserved."""
    queue = (state := State()).queue
    for number in range(1000):
        add(queue, (1, number), 0, f"BLPOP {{t}}{number} 0")
    state.woken()
    looked_at, count = [], Applier.count_available
    monkeypatch.setattr(
        Applier, "count_available", lambda *args: looked_at.append(args[2].key) or count(*args)
    )
    assert reserved(state, "SET {t}other {t}7") == []
    assert reserved(state, "MSET {t}other 1 {t}more 2") == []
    assert looked_at == []
    assert reserved(state, "RPUSH {t}7 x") == looked_at == [b"{t}7"]


@checks(request_rules.IDLE_WAITERS_ARE_CHEAP)
def test_sweep_finds_changes_that_name_no_key() -> None:
    """Some keys in each tick."""
    queue = (state := State()).queue
    state.do("XGROUP CREATE s g 0 MKSTREAM")
    add(queue, (1, 0), 0, "XREADGROUP GROUP g c BLOCK 0 STREAMS s >")
    for number in range(SWEPT_KEYS_MAX):
        add(queue, (2, number), 0, f"BLPOP {number} 0")
    state.woken()
    state.do("FLUSHALL")
    for expected in ([], [(1, 0)]):
        queue.sweep(state.applier)
        assert state.woken() == expected


def test_request_is_passed_over_while_one_of_its_slots_is_not_served() -> None:
    state, slots = State(), {key_slot(b"a"), key_slot(b"b")}
    add(state.queue, (1, 1), 1, "BLPOP a b 0")
    add(state.queue, (1, 2), 2, "BLPOP a 0")
    state.do("RPUSH a x y")
    state.context.keyspace.set_ownership(SlotOwnership(slots - {key_slot(b"b")}))
    assert state.woken() == [(1, 2)]
    state.context.keyspace.set_ownership(SlotOwnership(slots))
    assert state.woken() == [(1, 1)]


@pytest.mark.parametrize(
    ("unapplied", "is_locked", "is_reserved"),
    [
        ("XGROUP CREATE s g $", False, False),
        ("XADD s * f v", False, True),
        ("RENAME t{s} s", False, True),
        pytest.param(encode_write_set(0, [b"s"], [KeyWrite(b"s", b"")]), False, True, id="write set"),
        ("PING", True, True),
    ],
)
def test_trim_awaits_a_reader_whose_entry_the_leader_may_not_have_applied(unapplied, is_locked, is_reserved):
    """A follower may have applied that entry, and have answered the client that now trims."""
    queue = (state := State()).queue
    add(queue, (1, 1), 0, "XREAD BLOCK 0 STREAMS s 0")
    if is_locked:
        vote = Vote(Phase.PREPARED, [key_slot(b"s")], [b"s"])
        state.applier.keyspace.transactions.set(TransactionId(1, 1, 1), vote)
    for index, each in enumerate([unapplied, "XTRIM s MAXLEN 0"], start=1):
        request = each if isinstance(each, bytes) else encode_request(each.encode().split())
        batch = encode_batch(1, 1, index, 0, False, [mark(1, 2)], [request])
        reserved = queue.reserve([batch], index, state.applier)
    assert bool(reserved) == is_reserved
