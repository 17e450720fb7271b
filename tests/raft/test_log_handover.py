"""A replica that has the best log but may not campaign doesn't block elections."""

from __future__ import annotations

import pytest

from redraft.raft.configuration import Configuration
from redraft.raft.core import Raft, RaftOptions
from redraft.raft.entry import Entry, EntryKind
from redraft.raft.messages import AppendEntries, OfferEntries, RequestEntries, RequestVote, VoteReply
from tests.rules import checks, raft_rules
from tests.support.raft.group import TIMEOUT_MS, Group, discarded, raft_of, sent


def terms(raft: Raft) -> list[int]:
    return [raft.log.term(index) for index in range(1, raft.last_index + 1)]


def run_without(node_id: int, *rafts: Raft) -> Group:
    group = Group(*rafts)
    group.disconnected.add(node_id)
    group.advance(8 * TIMEOUT_MS)
    return group


def append_configuration(raft: Raft, configuration: Configuration) -> None:
    last = raft.last_index
    entry = Entry(raft.term, last + 1, EntryKind.CONFIGURATION, configuration.encode())
    raft.step(2, AppendEntries(raft.term, last, raft.log.term(last), 0, (entry,)), 0.0)
    sent(raft)


@pytest.mark.parametrize("own", [(1, 1), (1, 1, 2), (1, 1, 1, 1, 1, 1, 1, 1), (1, 1, 2, 3, 3, 3)])
@pytest.mark.parametrize("append_bytes", [1, 1000])
@checks(raft_rules.BEST_LOG_IS_HANDED_OVER)
def test_voter_leads_with_the_log_of_the_replica_without_a_state(
    own: tuple[int, ...], append_bytes: int
) -> None:
    """The lost leader of term 4 may have committed its entries, so they must all be kept."""
    voter, stale = raft_of(*own), discarded(1, 1, 2, 2, 4, 4, compacted=1, node_id=3)
    stale.options = RaftOptions(election_timeout_ms=TIMEOUT_MS, append_bytes_max=append_bytes)
    assert run_without(2, voter, stale).leaders() == [1]
    assert terms(voter) == [1, 1, 2, 2, 4, 4, voter.term]
    assert voter.commit_index == 7


@checks(raft_rules.BEST_LOG_IS_HANDED_OVER)
def test_learner_is_told_that_it_has_become_a_voter() -> None:
    learner, stale = raft_of(1, node_id=4), discarded(1, compacted=1, node_id=3)
    for raft in (learner, stale):
        append_configuration(raft, Configuration((1, 2, 3), learners=(4,)))
    append_configuration(stale, Configuration((2, 3, 4)))
    group = Group(learner, stale)
    group.disconnected |= {1, 2}
    group.advance(8 * TIMEOUT_MS)
    assert group.leaders() == [4]


@checks(raft_rules.BEST_LOG_IS_HANDED_OVER)
def test_learner_corrects_a_candidate_that_counts_it_as_a_voter() -> None:
    """Node 1 denies node 3, and needs node 4, whose log has replaced the joint configuration."""
    first, third, learner = raft_of(1), raft_of(1, node_id=3), raft_of(1, 2, node_id=4)
    append_configuration(first, Configuration((3, 4), outgoing=(1, 2, 3)))
    assert run_without(2, first, third, learner).leaders()
    assert terms(first)[:2] == [1, 2]
    assert first.commit_index == 3


@checks(raft_rules.BEST_LOG_IS_HANDED_OVER)
def test_replica_that_can_campaign_or_has_lost_its_log_offers_nothing() -> None:
    damaged = discarded(1, 1, compacted=2)
    damaged.votes_uninitialized = False
    for raft in (raft_of(1, 1), damaged):
        raft.step(2, RequestVote(2, True, 1, 1, False), 0.0)
        assert sent(raft) == [(2, VoteReply(1, True, False))]


@checks(raft_rules.BEST_LOG_IS_HANDED_OVER)
def test_nothing_is_offered_to_a_log_that_ends_before_the_compacted_entries() -> None:
    raft = discarded(1, 1, 1, compacted=2)
    raft.step(2, RequestEntries(1, 1, 1), 0.0)
    assert sent(raft) == []


@checks(raft_rules.BEST_LOG_IS_HANDED_OVER)
def test_replica_truncates_only_in_a_new_term() -> None:
    """The leader of its term may still count on its acknowledgements."""
    raft = raft_of(1, 1, term=5)
    raft.step(3, OfferEntries(2, 2, 1, 1, (Entry(2, 2, EntryKind.NOOP, b""),)), 0.0)
    assert (terms(raft), raft.term, raft.commit_index, sent(raft)) == ([1, 2], 6, 0, [])


@checks(raft_rules.BEST_LOG_IS_HANDED_OVER)
def test_offer_replaces_neither_committed_entries_nor_a_better_log_nor_that_of_a_follower() -> None:
    follower = raft_of(1, 1, term=5)
    follower.leader_claimed(2, 5, 0.0)
    for raft in (raft_of(1, 1, term=5, applied_index=2), raft_of(1, 3), follower):
        before = terms(raft)
        raft.step(3, OfferEntries(2, 2, 1, 1, (Entry(2, 2, EntryKind.NOOP, b""),)), 0.0)
        assert (terms(raft), sent(raft)) == (before, [])


def test_offer_of_a_log_that_lacks_a_committed_entry_gets_no_answer() -> None:
    """Its last term is newer, but older than that of the leader that committed the entry (figure 8)."""
    raft = raft_of(1, 2, term=5, applied_index=2)
    raft.step(3, OfferEntries(3, 3, 2, 1, (Entry(3, 3, EntryKind.NOOP, b""),)), 0.0)
    assert (terms(raft), sent(raft)) == ([1, 2], [])
