"""Elections: votes, pre-votes, CheckQuorum and leases."""

from __future__ import annotations

import pytest

from redraft.raft.core import RaftOptions, Role
from redraft.raft.entry import EntryKind, HardState
from redraft.raft.messages import AppendEntries, AppendReply, RequestVote, VoteReply
from tests.rules import checks, raft_rules
from tests.support.raft.group import TIMEOUT_MS, Group, raft_of, sent

LEASE = RaftOptions(election_timeout_ms=TIMEOUT_MS, lease=True)


def ask(
    term: int, index: int = 0, last_term: int = 0, *, pre: bool = False, transfer: bool = False
) -> RequestVote:
    return RequestVote(term, pre, index, last_term, transfer)


def heartbeat(term: int, index: int = 0, last_term: int = 0) -> AppendEntries:
    return AppendEntries(term, index, last_term, 0, ())


# ---- campaigning (Raft §5.2) ----


def test_election_starts_after_one_to_two_timeouts() -> None:
    """Randomized election timeouts (Raft §5.2)."""
    for draw in (0.0, 0.3, 0.99):
        raft = raft_of(draw=draw)
        deadline = TIMEOUT_MS * (1 + draw)
        assert raft.next_deadline_ms() == deadline
        raft.tick(deadline - 1)
        assert raft.role is Role.FOLLOWER
        raft.tick(deadline)
        assert raft.role is Role.PRE_CANDIDATE


def test_election_of_a_sole_voter_or_a_new_group_needs_no_timeout() -> None:
    """The sole voter leads only once its vote is durable; in a new group the pre-vote comes first."""
    alone = raft_of(1, 1, voters=1)
    alone.campaign_early(0.0)
    assert (alone.role, alone.term) == (Role.CANDIDATE, 2)
    new = raft_of()
    new.campaign_early(0.0)
    assert sent(new) == [(2, ask(1, pre=True)), (3, ask(1, pre=True))]


@checks(raft_rules.NO_EARLY_CAMPAIGN)
@pytest.mark.parametrize(("voters", "term", "may_vote_from_ms"), [(3, 1, 0.0), (3, 0, 100.0), (1, 1, 100.0)])
def test_election_is_not_early_where_a_lease_may_rely_on_the_node(
    voters: int, term: int, may_vote_from_ms: float
) -> None:
    """A node that has known a term, or has restarted, may have promised to wait."""
    raft = raft_of(voters=voters, term=term, may_vote_from_ms=may_vote_from_ms, options=LEASE)
    raft.campaign_early(0.0)
    assert (raft.role, raft.term, sent(raft)) == (Role.FOLLOWER, term, [])


def test_election_of_a_sole_voter_waits_for_the_leader_that_is_leaving() -> None:
    """That one leads, and may hold a lease, until the configuration without it is committed."""
    raft = raft_of(1, voters=1, options=LEASE)
    raft.step(2, heartbeat(1, 1, 1), 0.0)
    raft.campaign_early(1.0)
    assert (raft.role, raft.term, raft.leader_id) == (Role.FOLLOWER, 1, 2)


def test_election_prevote_changes_neither_term_nor_vote() -> None:
    """Neither of the candidate nor of the voter (thesis §9.6)."""
    asker, asked = raft_of(node_id=1), raft_of(node_id=2)
    asker.tick(2000.0)
    messages = sent(asker)
    assert messages == [(2, ask(1, pre=True)), (3, ask(1, pre=True))]
    asked.step(1, messages[0][1], 2000.0)
    assert sent(asked) == [(1, VoteReply(1, True, True))]
    for raft in (asker, asked):
        assert raft.log.hard_state == HardState(0, 0)


@checks(raft_rules.DURABLE_VOTES)
def test_election_own_vote_is_durable_before_votes_are_requested() -> None:
    """RequestVote reveals the candidate's vote for itself, so it is sent after a sync (figure 2)."""
    raft = raft_of()
    raft.tick(2000.0)
    raft.take_output()
    raft.step(2, VoteReply(1, True, True), 2001.0)
    output = raft.take_output()
    assert output is not None
    assert output.wrote
    assert output.messages == []
    assert output.messages_after_sync == [(2, ask(1)), (3, ask(1))]
    assert raft.log.hard_state == HardState(1, 1)


@checks(raft_rules.DURABLE_VOTES)
def test_election_vote_is_durable_before_it_is_sent() -> None:
    """A vote lost in a crash could be given twice (figure 2)."""
    raft = raft_of()
    raft.step(2, ask(1), 2000.0)
    output = raft.take_output()
    assert output is not None
    assert output.wrote
    assert output.messages == []
    assert output.messages_after_sync == [(2, VoteReply(1, False, True))]
    assert raft.log.hard_state == HardState(1, 2)


def test_election_winner_proposes_a_noop() -> None:
    """A leader commits an entry of its own term first, for which ReadIndex waits (Raft §8, thesis §6.4)."""
    group = Group.of(3)
    group.now = 2000.0
    leader = group[1]
    leader.tick(group.now)
    group.deliver(lambda envelope: not isinstance(envelope[2], AppendEntries))
    assert leader.role is Role.LEADER
    assert not leader.committed_in_term
    first = leader.log.slice(1, 2, 0)[0]
    assert (first.term, first.index, first.kind) == (1, 1, EntryKind.NOOP)
    group.now += TIMEOUT_MS
    leader.tick(group.now)
    group.deliver()
    assert leader.committed_in_term
    assert leader.commit_index == 1


def test_election_sole_voter_leads_after_its_first_timeout() -> None:
    """Its vote and entries count once they are durable."""
    raft = raft_of(voters=1)
    raft.tick(2000.0)
    assert raft.role is Role.CANDIDATE
    output = raft.take_output()
    assert output is not None
    assert output.wrote
    raft.durable(*output.stable)
    assert raft.role is Role.LEADER
    output = raft.take_output()
    assert output is not None
    assert raft.commit_index == 0
    raft.durable(*output.stable)
    assert raft.commit_index == 1


def test_election_own_vote_of_an_earlier_term_does_not_count() -> None:
    """It may be reported late by the disk."""
    raft = raft_of(voters=1)
    raft.tick(2000.0)
    output = raft.take_output()
    assert output is not None
    raft.tick(4000.0)
    raft.durable(*output.stable)
    assert (raft.role, raft.term) == (Role.CANDIDATE, 2)


def test_election_candidate_follows_the_leader_of_its_term() -> None:
    """AppendEntries of its term or a newer one makes a candidate a follower (Raft §5.2 (b))."""
    raft = raft_of()
    raft.tick(2000.0)
    raft.step(2, VoteReply(1, True, True), 2000.0)
    assert raft.role is Role.CANDIDATE
    raft.step(3, heartbeat(1), 2001.0)
    assert (raft.role, raft.leader_id, raft.term) == (Role.FOLLOWER, 3, 1)


def test_election_after_a_split_vote_starts_a_new_term() -> None:
    """Without a winner, a candidate starts another term after a random time (Raft §5.2 (c))."""
    group = Group.of(4)
    group.now = 2000.0
    for node in (1, 2):
        group[node].tick(group.now)
        group[node].step(3, VoteReply(1, True, True), group.now)
        group[node].step(4, VoteReply(1, True, True), group.now)
    group.deliver(lambda envelope: (envelope[0] + envelope[1]) % 2 == 0 or envelope[0] < 3 > envelope[1])
    assert group.leaders() == []
    group.advance(2 * TIMEOUT_MS)
    assert len(group.leaders()) == 1
    assert group[group.leaders()[0]].term > 1


def test_election_ignores_late_and_foreign_votes() -> None:
    """Only votes of this term and round, from voters, count."""
    raft = raft_of(term=4, voters=5)
    raft.tick(2000.0)
    raft.step(2, VoteReply(5, True, True), 2000.0)
    raft.step(3, VoteReply(5, True, True), 2000.0)
    assert (raft.role, raft.term) == (Role.CANDIDATE, 5)
    sent(raft)
    for sender, reply in (
        (2, VoteReply(4, False, True)),  # of an earlier term
        (3, VoteReply(5, True, True)),  # a pre-vote
        (9, VoteReply(5, False, True)),  # a stranger
        (4, VoteReply(5, False, False)),
        (5, VoteReply(5, False, True)),
        (5, VoteReply(5, False, True)),  # twice
    ):
        raft.step(sender, reply, 2001.0)
    assert raft.role is Role.CANDIDATE
    raft.step(2, VoteReply(5, False, True), 2002.0)
    assert raft.role is Role.LEADER


# ---- whom to vote for ----


@checks(raft_rules.ELECTION_RESTRICTION)
@pytest.mark.parametrize("pre", [False, True])
@pytest.mark.parametrize(
    ("index", "term", "granted"),
    [(2, 3, False), (3, 3, True), (4, 3, True), (9, 2, False), (1, 4, True), (0, 0, False)],
)
def test_election_vote_needs_an_up_to_date_log(pre: bool, index: int, term: int, granted: bool) -> None:
    """The log with the later last term is more up-to-date, then the longer one (Raft §5.4.1)."""
    raft = raft_of(1, 2, 3, node_id=3)
    raft.step(1, ask(7, index, term, pre=pre), 2000.0)
    expected_term = 3 if pre and not granted else 7
    assert sent(raft) == [(1, VoteReply(expected_term, pre, granted))]


def test_election_one_vote_per_term() -> None:
    """The same candidate may get its vote again (Raft §5.2)."""
    raft = raft_of()
    for candidate, granted in ((2, True), (3, False), (2, True)):
        raft.step(candidate, ask(1), 2000.0)
        assert sent(raft) == [(candidate, VoteReply(1, False, granted))]


@checks(raft_rules.DURABLE_VOTES)
def test_election_vote_survives_a_restart() -> None:
    """votedFor is persistent (figure 2)."""
    raft = raft_of(term=5, voted_for=2)
    raft.step(3, ask(5), 2000.0)
    assert sent(raft) == [(3, VoteReply(5, False, False))]


@pytest.mark.parametrize("pre", [False, True])
def test_election_candidate_of_an_old_term_learns_the_term(pre: bool) -> None:
    """ "Reply false if term < currentTerm" (figure 2, RequestVote 1)."""
    raft = raft_of(term=5)
    raft.step(2, ask(4, pre=pre), 2000.0)
    assert sent(raft) == [(2, VoteReply(5, pre, False))]


def test_election_candidate_with_an_old_log_does_not_reset_the_timer() -> None:
    """A candidate that cannot win must not delay others that can."""
    raft = raft_of(1, 1)
    deadline = raft.next_deadline_ms()
    raft.step(2, ask(7, 1, 1), 100.0)
    assert raft.term == 7
    assert raft.next_deadline_ms() == deadline
    raft.step(3, ask(8, 2, 1), 100.0)
    assert raft.next_deadline_ms() > deadline


# ---- stickiness, PreVote and CheckQuorum (thesis §4.2.3, §6.2, §9.6) ----


def test_election_node_in_contact_with_its_leader_ignores_candidates() -> None:
    """It neither votes nor adopts the term within an election timeout (thesis §4.2.3)."""
    raft = raft_of()
    raft.step(2, heartbeat(1), 1000.0)
    sent(raft)
    raft.step(3, ask(9), 1000.0 + TIMEOUT_MS - 1)
    assert (raft.term, raft.leader_id, sent(raft)) == (1, 2, [])
    raft.step(3, ask(9, pre=True), 1000.0 + TIMEOUT_MS - 1)
    assert sent(raft) == [(3, VoteReply(1, True, False))]
    raft.step(3, ask(9), 1000.0 + TIMEOUT_MS)
    assert (raft.term, raft.voted_for) == (9, 3)


def test_election_heartbeats_keep_an_idle_leader() -> None:
    """A leader that sends no appends is followed as long as its node sends heartbeats."""
    heard = [0.0]
    raft = raft_of(
        leader_contact_ms=lambda leader, term: heard[0] if (leader, term) == (2, 1) else float("-inf")
    )
    raft.step(2, heartbeat(1), 100.0)
    sent(raft)
    heard[0] = 5000.0
    raft.tick(5100.0)
    assert raft.role is Role.FOLLOWER
    assert raft.next_deadline_ms() == 5000.0 + TIMEOUT_MS * 1.5
    raft.step(3, ask(9), 5000.0 + TIMEOUT_MS - 1)
    assert raft.term == 1
    raft.tick(raft.next_deadline_ms())
    assert raft.role is Role.PRE_CANDIDATE


def test_election_returning_node_does_not_disturb() -> None:
    """A partitioned node returns without a higher term, and follows the leader again (thesis §9.6)."""
    group = Group.of(3)
    leader = group.elect(1)
    group.disconnected.add(3)

    def run(ms: float) -> None:
        for _ in range(int(ms / 100)):
            group.advance(100.0)
            leader.quorum_contact(group.now, group.now)
            group[2].leader_heard(group.now)

    run(10_000.0)
    assert group[3].role is Role.PRE_CANDIDATE
    assert group[3].term == 1
    group.disconnected.clear()
    run(2 * TIMEOUT_MS)
    assert (group.leaders(), leader.term) == ([1], 1)
    assert (group[3].role, group[3].leader_id) == (Role.FOLLOWER, 1)


def test_election_node_in_a_higher_term_makes_the_leader_step_down() -> None:
    """Its leader cannot replicate to it, so an election is needed, or the node could never rejoin."""
    group = Group.of(3)
    leader = group.elect(1)
    group[3].become_follower(7, 0, group.now)
    for _ in range(20):
        group.advance(100.0)
        for node in group.leaders():
            group[node].quorum_contact(group.now, group.now)
    assert len(group.leaders()) == 1
    assert leader.term > 7
    assert len({raft.term for raft in group.rafts.values()}) == 1


@checks(raft_rules.CHECK_QUORUM)
def test_election_leader_without_a_quorum_steps_down() -> None:
    """An election timeout after its last contact with a quorum (CheckQuorum, thesis §6.2)."""
    raft = Group.of(3).elect(1)
    start = raft.quorum_contact_ms
    raft.quorum_contact(start + 100, start + 500)
    raft.quorum_contact(start + 50, start + 100 + TIMEOUT_MS - 1)
    assert raft.role is Role.LEADER
    raft.quorum_contact(start + 100, start + 100 + TIMEOUT_MS)
    assert (raft.role, raft.leader_id, raft.term) == (Role.FOLLOWER, 0, 1)
    assert raft.next_deadline_ms() > start + 100 + 2 * TIMEOUT_MS


def test_election_starts_early_after_a_broken_link_to_the_leader() -> None:
    """The leader is down, so followers need not wait for an election timeout."""
    raft = raft_of()
    raft.step(2, heartbeat(1), 1000.0)
    sent(raft)
    raft.leader_lost(1001.0)
    assert raft.leader_id == 0
    assert 1001.0 <= raft.next_deadline_ms() <= 1001.0 + raft.options.leader_lost_delay_ms
    raft.step(3, ask(2), 1002.0)
    assert raft.voted_for == 3


def test_election_broken_link_to_one_follower_only_changes_nothing() -> None:
    """The others are in contact with the leader, so the pre-vote fails and the follower returns to it."""
    group = Group.of(3)
    group.elect(1)
    group[3].leader_lost(group.now)
    group.advance(300.0)
    assert (group.leaders(), group[1].term, group[3].leader_id) == ([1], 1, 1)


def test_election_of_two_candidates_rarely_splits_the_vote() -> None:
    """A node that granted a pre-vote waits before it campaigns itself."""
    raft = raft_of()
    raft.step(2, heartbeat(1), 1000.0)
    raft.leader_lost(1001.0)
    raft.step(3, ask(2, pre=True), 1002.0)
    assert raft.next_deadline_ms() == 1002.0 + raft.options.leader_lost_delay_ms


# ---- leases (docs/internals/rules.md, "Reads and leases") ----


def test_election_with_leases_a_broken_link_changes_nothing() -> None:
    """A lease relies on nobody campaigning early."""
    raft = raft_of(options=LEASE)
    raft.step(2, heartbeat(1), 1000.0)
    deadline = raft.next_deadline_ms()
    raft.leader_lost(1001.0)
    assert (raft.leader_id, raft.next_deadline_ms()) == (2, deadline)


@checks(raft_rules.NO_VOTE_DURING_LEASE)
@pytest.mark.parametrize(("config", "voted_for"), [(LEASE, 0), (None, 3)])
def test_election_with_leases_keeps_the_promise_in_a_new_term(
    config: RaftOptions | None, voted_for: int
) -> None:
    """A node that learns a higher term still keeps its promise to the leader with the lease."""
    raft = raft_of(options=config)
    raft.step(2, heartbeat(1), 1000.0)
    raft.step(3, AppendReply(5, False, 0, 0, 0), 1001.0)
    assert (raft.term, raft.leader_id) == (5, 0)
    raft.step(3, ask(5), 1002.0)
    assert raft.voted_for == voted_for
    raft.step(3, ask(5), 1000.0 + TIMEOUT_MS)
    assert raft.voted_for == 3


@checks(raft_rules.NO_VOTE_DURING_LEASE)
def test_election_with_leases_counts_heartbeats() -> None:
    """Heartbeats alone renew the lease of an idle leader, and count after a change of term too."""
    heard = [100.0]
    raft = raft_of(options=LEASE, leader_contact_ms=lambda leader, term: heard[0])
    raft.step(2, heartbeat(1), 100.0)
    heard[0] = 5000.0
    raft.step(3, AppendReply(5, False, 0, 0, 0), 5001.0)
    raft.step(3, ask(5), 5000.0 + TIMEOUT_MS - 1)
    assert raft.voted_for == 0


@checks(raft_rules.VOTE_DELAYED_AFTER_RESTART)
def test_election_restarted_node_waits_before_it_votes() -> None:
    """It does not know its promises before the crash, so it waits until they have expired."""
    raft = raft_of(may_vote_from_ms=3000.0)
    raft.step(2, ask(1), 2999.0)
    assert (raft.term, sent(raft)) == (0, [])
    raft.tick(2999.0)
    assert raft.role is Role.FOLLOWER, "nor for itself"
    assert raft.next_deadline_ms() >= 3000.0
    raft.step(2, ask(1), 3000.0)
    assert raft.voted_for == 2
