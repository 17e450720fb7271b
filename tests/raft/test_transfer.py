"""Leadership transfer (thesis §3.10)."""

from __future__ import annotations

import pytest

from redraft.raft.core import Role
from redraft.raft.entry import EntryKind
from redraft.raft.messages import AppendEntries, RequestVote, TimeoutNow
from tests.rules import checks, raft_rules
from tests.support.raft.group import TIMEOUT_MS, Group


def test_transfer_to_an_up_to_date_node_takes_one_round() -> None:
    """Without timeout and pre-vote, and voters ignore their contact with the leader."""
    group = Group.of(3)
    leader = group.elect(1)
    for node in (2, 3):
        group[node].leader_heard(group.now)
    leader.transfer(3, group.now)
    group.deliver()
    assert group.leaders() == [3]
    assert (leader.role, leader.leader_id, leader.term) == (Role.FOLLOWER, 3, 2)


def test_transfer_waits_until_the_target_has_the_whole_log() -> None:
    """Otherwise the target could not win (thesis §3.10, steps 1 and 2)."""
    group = Group.of(3)
    leader = group.elect(1)
    leader.propose(EntryKind.BATCHES, b"x")
    group.deliver(lambda envelope: envelope[1] != 2)
    leader.transfer(2, group.now)
    output = leader.take_output()
    assert output is None or not any(isinstance(m, TimeoutNow) for _, m in output.messages)
    leader.peer_reset(2)
    group.deliver()
    assert group.leaders() == [2]
    assert group[2].last_index == 3


def test_transfer_refuses_proposals() -> None:
    """Otherwise the target might never have the whole log."""
    group = Group.of(3)
    leader = group.elect(1)
    leader.transfer(2, group.now)
    with pytest.raises(AssertionError):
        leader.propose(EntryKind.BATCHES, b"x")


@checks(raft_rules.TRANSFER_ENDS_LEASE)
def test_transfer_is_aborted_after_an_election_timeout() -> None:
    """The target may be down.  The leader resumes, but without a lease in this term."""
    group = Group.of(3)
    leader = group.elect(1)
    group.advance(60.0)
    group.disconnected.add(2)
    leader.transfer(2, group.now)
    assert leader.next_deadline_ms() <= group.now + TIMEOUT_MS
    group.advance(TIMEOUT_MS)
    assert leader.role is Role.LEADER
    assert leader.transferring_to == 0
    assert leader.transferred_in_term
    leader.propose(EntryKind.BATCHES, b"x")
    group.deliver()
    assert leader.commit_index == 2


def test_transfer_allows_a_lease_in_the_next_term() -> None:
    """`transferred_in_term` is reset in a new term."""
    group = Group.of(3)
    group.elect(1).transfer(2, group.now)
    group.deliver()
    group[2].transfer(1, group.now)
    group.deliver()
    assert group.leaders() == [1]
    assert not group[1].transferred_in_term


def test_transfer_request_marks_its_votes() -> None:
    """With the flag, voters ignore their contact with the leader for this election only."""
    group = Group.of(3)
    group.elect(1)
    seen: list[RequestVote] = []

    def note(envelope: tuple[int, int, object]) -> bool:
        if isinstance(envelope[2], RequestVote):
            seen.append(envelope[2])
        return True

    group[1].transfer(2, group.now)
    group.deliver(note)
    assert {(message.pre_vote, message.transfer) for message in seen} == {(False, True)}


def test_transfer_ignores_a_late_timeout_now() -> None:
    """TimeoutNow of an older term, or to a leader, has no effect."""
    group = Group.of(3)
    group.elect(1)
    group.elect(2)
    for node in (2, 3):
        group[node].step(1, TimeoutNow(1), group.now)
    assert group.leaders() == [2]
    assert group[3].role is Role.FOLLOWER
    assert {raft.term for raft in group.rafts.values()} == {2}


def test_transfer_with_a_lost_message_changes_nothing() -> None:
    """Without TimeoutNow nobody campaigns."""
    group = Group.of(3)
    leader = group.elect(1)
    leader.transfer(2, group.now)
    group.deliver(lambda envelope: not isinstance(envelope[2], TimeoutNow))
    leader.quorum_contact(group.now, group.now)
    leader.tick(group.now + TIMEOUT_MS)
    leader.propose(EntryKind.BATCHES, b"x")
    group.deliver(lambda envelope: isinstance(envelope[2], AppendEntries) or envelope[1] == 1)
    assert leader.commit_index == 2
