"""The node that carries out a transaction over several groups: which steps it sends, whatever they reply."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import msgspec
import pytest

from redraft.accel.scan import key_slot
from redraft.accel.words import split_request
from redraft.base.resp import encode_request, error
from redraft.commands.errors import KEYS_KEPT_LOCKED, NO_QUORUM, REPLIES_TOO_LARGE
from redraft.commands.reply import OK, REFUSED, bulk
from redraft.node.chores import RECOVERY_MS
from redraft.node.runtime.questions import Answer, Round
from redraft.node.transport.node_messages import Unlocked
from redraft.replica.request import Request
from redraft.replica.state.group_transactions import CHANGED, NO, YES
from redraft.replica.state.stored_reads import ConflictError
from redraft.simulation.world.stand_ins import bare_coordinator
from redraft.storage.keyspace.group_votes import Branch, Phase
from redraft.topology.records import MigrationRecord
from redraft.transactions.commit.lock_waits import LOCK_WAIT_MS_MAX, RENEW_MS
from redraft.transactions.commit.protocol import Branches, Commit, Replies
from redraft.transactions.commit.recovery import ABANDONED_MS, SLOW_MS
from redraft.transactions.commit.steps import FORGET_MS
from redraft.transactions.requests.outcomes import AbortError
from redraft.transactions.requests.transaction import LockedError, Retries
from tests.rules import checks, transaction_rules
from tests.support.node.cluster_in_memory import RecordedRequest
from tests.support.node.large_requests import started
from tests.support.server.fake_node import FakeNode

LOST = error(NO_QUORUM)
BRANCHES = {group: [Branch([slot], [b"key"], [])] for group, slot in ((1, 0), (2, 8000))}
EXECUTED = bulk(msgspec.msgpack.encode([OK]))


def carry_out(run: Run, branches: Branches, locked: Branches | None) -> None:
    """Try until the time is up; with `locked`, these keys are locked first."""
    retries = Retries(run.node, 1)
    try:
        while run.result is None:
            run.tries += 1
            commit = Commit(run.coordinator.steps, retries)
            try:
                if locked is not None:
                    commit.lock(locked)
                if branches:
                    commit.vote(branches, in_order=retries.waits_for_locks and locked is None)
                    run.result = commit.commit()
                else:
                    commit.unlock()
                    run.result = {}
            except LockedError as conflict:
                retries.wait_for_next(conflict)
    except ConflictError:
        run.result = CHANGED
    except AbortError as failure:
        run.result = failure.reply


class Run:
    """One transaction over groups 1 and 2, whose steps the test answers unless it brings a node."""

    def __init__(
        self, branches: Branches = BRANCHES, locked: Branches | None = None, node: Any = None
    ) -> None:
        self.node = node or FakeNode()
        self.coordinator = bare_coordinator(self.node)
        self.sent: dict[tuple[str, int], Request] = {}
        self.result: Replies | bytes | None = None
        if node is None:
            self.coordinator.steps._submit = self._take
        self.tries = 0
        self.coordinator.node.scheduler.spawn(carry_out, self, branches, locked)

    def _take(self, request: Request) -> None:
        step = split_request(request.data)[2].decode(), request.group
        assert step not in self.sent, "the last one was not answered"
        self.sent[step] = request

    def answer(self, step: str, group: int, reply: bytes) -> None:
        self.sent.pop((step, group)).complete([reply])

    def steps(self) -> Sequence[tuple[str, int]]:
        """The steps without an answer, after a moment."""
        self.node.clock_ms += 10
        self.node.tick(self.node.clock_ms)
        return sorted(self.sent)


@pytest.fixture
def run() -> Run:
    return Run()


@checks(transaction_rules.OUTCOME_FOLLOWS_VOTES)
def test_commit_follows_a_yes_of_all_groups(run: Run) -> None:
    """Then the client gets the replies, and the groups may forget the transaction."""
    assert run.steps() == [("PREPARE", 1), ("PREPARE", 2)]
    run.answer("PREPARE", 2, YES)
    assert run.steps() == [("PREPARE", 1)]
    run.answer("PREPARE", 1, YES)
    assert run.steps() == [("COMMIT", 1), ("COMMIT", 2)]
    run.answer("COMMIT", 1, EXECUTED)
    assert run.result is None
    run.answer("COMMIT", 2, EXECUTED)
    assert run.result == {1: [OK], 2: [OK]}
    run.node.clock_ms += 1000
    assert run.steps() == [("FORGET", 1), ("FORGET", 2)]


@checks(transaction_rules.OUTCOME_FOLLOWS_VOTES)
@pytest.mark.parametrize("reply", [LOST, error(REPLIES_TOO_LARGE)])
def test_lost_vote_is_asked_for(run: Run, reply: bytes) -> None:
    """The group may have voted yes, and another node may commit the transaction."""
    run.answer("PREPARE", 1, YES)
    run.answer("PREPARE", 2, reply)
    assert run.steps() == [("ASK", 2)]
    run.answer("ASK", 2, LOST)
    assert run.steps() == [("ASK", 2)]
    run.answer("ASK", 2, YES)
    assert run.steps() == [("COMMIT", 1), ("COMMIT", 2)]


def test_lost_commit_is_sent_again(run: Run) -> None:
    """It is decided, so it must be executed."""
    for group in (1, 2):
        run.answer("PREPARE", group, YES)
    run.answer("COMMIT", 1, LOST)
    run.answer("COMMIT", 2, EXECUTED)
    assert run.steps() == [("COMMIT", 1)]
    run.answer("COMMIT", 1, EXECUTED)
    assert run.result == {1: [OK], 2: [OK]}


def test_no_unlocks_the_others(run: Run) -> None:
    """The client gets the reason."""
    run.answer("PREPARE", 1, YES)
    run.answer("PREPARE", 2, CHANGED)
    assert run.steps() == [("ABORT", 1)]
    assert run.result == CHANGED


def test_locked_slots_are_waited_for_in_order(run: Run) -> None:
    """The second try holds the locks of lower groups, and has a place in the queue for the next one."""
    run.answer("PREPARE", 1, REFUSED)
    run.answer("PREPARE", 2, YES)
    assert sorted(run.sent) == [("ABORT", 2), ("PREPARE", 1)]
    run.answer("ABORT", 2, OK)
    run.answer("PREPARE", 1, REFUSED)
    assert run.steps() == [("CLAIM", 1)]
    run.answer("CLAIM", 1, YES)
    assert run.steps() == [("PREPARE", 1)]
    run.answer("PREPARE", 1, YES)
    assert sorted(run.sent) == [("PREPARE", 2)]
    run.answer("PREPARE", 2, YES)
    assert ("COMMIT", 1) in run.sent


def test_claim_is_renewed_and_dropped(run: Run) -> None:
    """Without the data of the transaction; and the next try must not meet the claim of this one."""
    run.answer("PREPARE", 1, YES)
    run.answer("PREPARE", 2, REFUSED)
    run.answer("ABORT", 1, OK)
    run.answer("PREPARE", 1, YES)
    run.answer("PREPARE", 2, REFUSED)
    run.answer("CLAIM", 2, OK)
    assert not run.steps()
    run.node.clock_ms += RENEW_MS
    assert run.steps() == [("CLAIM", 2)]
    run.node.clock_ms += LOCK_WAIT_MS_MAX
    run.answer("CLAIM", 2, OK)
    assert run.steps() == [("ABORT", 1), ("ABORT", 2), ("PREPARE", 1)]


@pytest.mark.parametrize(("places", "keeps_locks"), [((3, 2, 1, 0), True), ((3, 3, 3, 3), False)])
def test_lower_groups_stay_locked_only_while_the_own_queue_advances(run: Run, places, keeps_locks) -> None:
    """The queues for other keys of the group always do."""
    del run.node.replicas[2]
    run.answer("PREPARE", 1, YES)
    run.answer("PREPARE", 2, REFUSED)
    run.answer("ABORT", 1, OK)
    run.answer("PREPARE", 1, YES)
    run.answer("PREPARE", 2, REFUSED)
    for grants, place in enumerate(places, start=1):
        if ("ABORT", 1) not in run.steps():
            run.coordinator.on_unlocked(2, Unlocked([], grants, {run.tries: place}))
            run.node.clock_ms += RENEW_MS
            run.answer("CLAIM", 2, OK)
    assert (("ABORT", 1) not in run.steps()) == keeps_locks


def test_slots_that_have_migrated_are_looked_for_at_once(run: Run) -> None:
    """Their old group refuses them for good."""
    run.answer("PREPARE", 1, YES)
    run.answer("PREPARE", 2, REFUSED)
    run.answer("ABORT", 1, OK)
    run.answer("PREPARE", 1, YES)
    run.node.group_of_slot = [3 if group == 2 else group for group in run.node.group_of_slot]
    run.answer("PREPARE", 2, REFUSED)
    assert run.steps() == [("ABORT", 1), ("PREPARE", 1)]
    assert run.tries == 3


def test_slots_that_stay_locked_end_the_transaction(run: Run) -> None:
    """Nothing was executed, and nothing is left locked."""
    run.answer("PREPARE", 1, YES)
    while run.result is None:
        for step, group in run.steps():
            run.answer(step, group, REFUSED if group == 2 and step == "PREPARE" else YES)
    assert run.result == error(KEYS_KEPT_LOCKED)
    assert not {step for step, _ in run.steps()} & {"PREPARE", "COMMIT"}


@pytest.mark.parametrize("is_lost", [False, True])
def test_group_that_has_answered_somebody_else_means_no(run: Run, is_lost: bool) -> None:
    """Another node took this one for dead.  The groups may forget that, unless a PREPARE is under way."""
    run.answer("PREPARE", 1, LOST if is_lost else YES)
    run.answer("PREPARE", 2, NO)
    assert ("ABORT", 1) in run.sent
    run.node.clock_ms += FORGET_MS
    steps = {step for step, _ in run.steps()}
    assert "COMMIT" not in steps
    assert ("FORGET" in steps) != is_lost


def test_replies_that_are_too_large_to_be_forwarded_end_the_transaction(run: Run) -> None:
    """It is executed, and to ask again would not help."""
    for group in (1, 2):
        run.answer("PREPARE", group, YES)
    run.answer("COMMIT", 1, EXECUTED)
    run.answer("COMMIT", 2, error(REPLIES_TOO_LARGE))
    assert run.result == error(REPLIES_TOO_LARGE)


@pytest.mark.parametrize("answers", [True, False])
def test_committed_transaction_of_a_dead_node_is_soon_forgotten(answers: bool) -> None:
    """Its slots can't migrate before; a node that lives may still want the replies."""
    dead = FakeNode(node_id=2)
    Run(node=dead)
    votes = [dead.contexts[group].keyspace.transactions.votes for group in (1, 2)]
    assert all(votes)
    leader = FakeNode(node_id=1, contexts=dead.contexts)
    bare_coordinator(leader)
    if not answers:
        leader.silent_ms[2] = 5000.0
    for now_ms in range(0, int(ABANDONED_MS + 2 * RECOVERY_MS + 2 * FORGET_MS), 50):
        leader.clock_ms = now_ms
        leader.tick(now_ms)
    assert [bool(each) for each in votes] == [answers, answers]


@pytest.mark.parametrize(("source", "keeps_free"), [(1, True), (1, False), (3, True)])
def test_committed_transaction_is_soon_forgotten_if_a_migration_waits(source: int, keeps_free: bool) -> None:
    """The coordinator lives but may have given up, and no other transaction can use the slots meanwhile."""
    origin = FakeNode(node_id=2)
    Run(node=origin)
    keyspace = origin.contexts[1].keyspace
    if keeps_free:
        keyspace.transactions.keep_free([0], until_ms=1 << 60)
    leader = FakeNode(node_id=1, contexts=origin.contexts)
    leader.migrations = (MigrationRecord(1, ((0, 0),), source, target=2),)
    bare_coordinator(leader)
    for now_ms in range(0, int(ABANDONED_MS + 2 * RECOVERY_MS + 2 * FORGET_MS), 50):
        leader.clock_ms = now_ms
        leader.tick(now_ms)
    assert keyspace.transactions.concern([0]) != (source == 1 and keeps_free)


@pytest.mark.parametrize("phase", [Phase.PREPARED, Phase.COMMITTED])
def test_transaction_of_a_restarted_node_is_soon_ended(phase: Phase) -> None:
    """The node answers heartbeats again, but has not written to these groups since its restart."""
    old = FakeNode(node_id=2)
    old.held = phase is Phase.PREPARED
    Run(node=old)
    if old.held:
        old.release(1)
    votes = old.contexts[1].keyspace.transactions.votes
    assert [vote.phase for vote in votes.values()] == [phase]
    leader = FakeNode(node_id=1, contexts=old.contexts)
    leader.incarnations[2] = 2
    bare_coordinator(leader)
    for now_ms in range(0, int(ABANDONED_MS + 2 * RECOVERY_MS + 2 * FORGET_MS), 50):
        leader.clock_ms = now_ms
        leader.tick(now_ms)
    assert not votes


def test_commit_names_the_branches_that_any_group_has_left_out(run: Run) -> None:
    """Also those of a vote that had to be asked for."""
    run.answer("PREPARE", 1, b"+YES 0 2\r\n")
    run.answer("PREPARE", 2, LOST)
    run.answer("ASK", 2, b"+YES 2 3\r\n")
    for group in (1, 2):
        assert split_request(run.sent["COMMIT", group].data)[4:] == [b"0", b"2", b"3"]


@checks(transaction_rules.NO_RETRY_AFTER_LOST_VOTE)
@pytest.mark.parametrize("reply", [NO, REFUSED])
def test_lost_vote_that_may_be_forgotten_is_not_tried_again(run: Run, reply: bytes) -> None:
    """Others may have committed the transaction meanwhile: it would be executed twice."""
    run.answer("PREPARE", 1, YES)
    run.answer("PREPARE", 2, LOST)
    run.answer("ASK", 2, reply)
    assert (run.result, run.tries) == (LOST, 1)


@checks(transaction_rules.READ_LOCKS_CONFIRMED)
@pytest.mark.parametrize(("writes", "step"), [({}, "UNLOCK"), ({2: BRANCHES[2]}, "PREPARE")])
def test_group_that_was_only_read_confirms_its_locks(writes: Branches, step: str) -> None:
    """Its leader may have ended them before the next group was locked."""
    run = Run(writes, locked=BRANCHES)
    for group in (1, 2):
        run.answer("LOCK", group, EXECUTED)
    run.answer(step, 1, NO)
    run.answer(step, 2, YES)
    assert (run.result, run.tries) == (None, 2)


def test_locks_are_renewed_until_a_group_has_no_leader() -> None:
    """Then they are given up, although that group has not answered yet."""
    run = Run({}, locked=BRANCHES)
    run.answer("LOCK", 1, EXECUTED)
    run.node.clock_ms += RENEW_MS
    assert run.steps() == [("LOCK", 2), ("RENEW", 1), ("RENEW", 2)]
    run.answer("RENEW", 1, OK)
    run.node.led_by[2] = 0
    assert [step for step, group in run.steps() if group == 1] == ["ABORT"]


def test_no_vote_is_asked_for_after_the_locks_were_given_up(monkeypatch) -> None:
    """A full disk makes the ABORT late: it could undo one group's yes, and the other group would commit."""
    read = Round([2])
    lock = Commit.lock
    monkeypatch.setattr(Commit, "lock", lambda *arguments: (lock(*arguments), read.result()))
    run = Run(locked=BRANCHES)
    for group in BRANCHES:
        run.answer("LOCK", group, EXECUTED)
    run.node.led_by[2] = 0
    assert run.steps() == [("ABORT", 1), ("ABORT", 2)]
    run.sent.clear()
    run.node.led_by[2] = 1
    read.take(2, Answer(OK))
    assert ({step for step, _group in run.sent}, run.tries) == ({"ABORT", "LOCK"}, 2)


def test_group_is_overdue_only_until_its_own_answer() -> None:
    """Writes that need a group which has merely had an election would wait as long as for a lost one."""
    run = Run(locked=BRANCHES)
    run.node.led_by |= {1: 0, 2: 0}
    run.steps()
    run.answer("LOCK", 1, EXECUTED)
    run.steps()
    assert run.coordinator.steps.overdue == [2]


def test_higher_group_is_unlocked_during_a_wait_and_locked_only_after_its_answer() -> None:
    run = Run(locked=BRANCHES)
    run.answer("LOCK", 2, EXECUTED)
    run.answer("LOCK", 1, REFUSED)
    run.answer("CLAIM", 1, YES)
    assert run.steps() == [("UNLOCK", 2)]
    run.answer("UNLOCK", 2, YES)
    assert run.steps() == [("LOCK", 1), ("LOCK", 2)]


def test_lost_vote_is_not_waited_for_after_a_no(run: Run) -> None:
    """The group may be down for long, and its vote can change nothing."""
    run.answer("PREPARE", 1, CHANGED)
    run.answer("PREPARE", 2, LOST)
    assert (run.result, run.steps()) == (CHANGED, [("ABORT", 2)])


def test_vote_that_stays_unknown_is_left_to_the_leaders(run: Run) -> None:
    """The coordinator sends neither COMMIT nor ABORT."""
    run.answer("PREPARE", 1, YES)
    run.node.clock_ms += run.node.config.request_timeout_ms + 1
    run.answer("PREPARE", 2, LOST)
    assert (run.result, run.steps(), run.coordinator.steps.active) == (LOST, [], set())


@pytest.mark.parametrize("answers", [True, False])
def test_coordinator_that_answers_has_time_for_a_large_step(answers: bool) -> None:
    """If the leader of the other group asked for the missing vote, that would be a no each time."""
    slow = FakeNode(node_id=2)
    slow.held = True
    run = Run(node=slow)
    slow.release(1)
    leader = FakeNode(node_id=1, contexts=slow.contexts)
    bare_coordinator(leader)
    if not answers:
        leader.silent_ms[2] = 5000.0
    for now_ms in range(0, int(3 * ABANDONED_MS), 50):
        leader.clock_ms = now_ms
        leader.tick(now_ms)
    slow.held = False
    slow.release()
    assert run.tries == (1 if answers else 2)


@checks(transaction_rules.ABANDONED_TRANSACTIONS_FINISHED)
def test_replies_are_kept_for_a_node_whose_transaction_others_have_ended() -> None:
    """It was only slow."""
    slow = FakeNode(node_id=2)
    slow.held = True
    run = Run(node=slow)
    slow.release()
    leader = FakeNode(node_id=1, contexts=slow.contexts)
    bare_coordinator(leader)
    for now_ms in range(0, int(SLOW_MS + 3 * ABANDONED_MS), 50):
        leader.clock_ms = now_ms
        leader.tick(now_ms)
    assert [vote.phase for vote in slow.contexts[1].keyspace.transactions.votes.values()] == [Phase.COMMITTED]
    slow.release()
    assert run.result == {1: [], 2: []}


@pytest.mark.parametrize(("other", "is_gone"), [(4, True), (5, False)])
def test_unknown_group_means_no_only_if_it_is_gone(other: int, is_gone: bool) -> None:
    """One with a new id may have been split off just now, and have voted yes."""
    origin = FakeNode(node_id=2)
    origin.held = True
    Run({1: BRANCHES[1], other: BRANCHES[2]}, node=origin)
    origin.execute(next(step for step in origin.waiting if step.group == 1))
    leader = FakeNode(node_id=1, contexts=origin.contexts)
    bare_coordinator(leader)
    leader.silent_ms[2], leader.is_gone = 5000.0, lambda group: group < 5
    leader.transactions.steps._submit = lambda step: (
        step.fail(REFUSED) if step.group == other else leader.submit(step)
    )
    for now_ms in range(0, int(2 * ABANDONED_MS), 250):
        leader.clock_ms = now_ms
        leader.tick(now_ms)
    assert bool(origin.contexts[1].keyspace.transactions.locked) != is_gone


@checks(transaction_rules.COMMIT_MAY_USE_LOG_RESERVE)
def test_transaction_is_committed_although_all_disks_fill_up_after_the_votes() -> None:
    """Its keys could not be read until there is space again; other writes don't slip in with it."""
    cluster = started(groups=2)
    node, others = cluster.nodes[1], []
    groups = {node.topology.group_of_slot[key_slot(key)]: key for key in (b"a", b"b")}
    assert len(groups) == 2
    submit, commits = node.api.submit, []

    def among_other_writes(step: Request) -> None:
        others.append(RecordedRequest(step.group, [[b"INCR", b"{%b}n" % groups[step.group]]], write=True))
        submit(step)
        submit(others[-1])

    node.api.submit = lambda step: (commits.append if b"COMMIT" in step.data else submit)(step)
    branches = {
        group: [Branch([key_slot(key)], [key], [encode_request([b"INCR", key])])]
        for group, key in groups.items()
    }
    run = Run(branches, node=node.api)
    cluster.run(100)
    for each in cluster.nodes.values():
        each._log.full = True
    cluster.run(300)
    run.coordinator.steps._submit = among_other_writes
    for step in commits:
        among_other_writes(step)
    assert cluster.run(500, until=lambda: run.result is not None)
    assert run.result == {group: [b":1\r\n"] for group in groups}
    assert cluster.run(1000, until=lambda: not node.replicas[1].applier.keyspace.transactions.votes)
    assert not any(request.replies == [b":1\r\n"] for request in others)
