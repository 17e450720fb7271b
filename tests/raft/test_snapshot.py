"""Snapshots in the core (Raft §7, figure 13): when they are needed, and what they do to the log."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from redraft.raft.configuration import Configuration
from redraft.raft.core import Raft, Role
from redraft.raft.entry import Entry, EntryKind
from redraft.raft.log_view import CompactedError
from redraft.raft.messages import (
    AppendEntries,
    AppendReply,
    InstallSnapshot,
    InstallSnapshotReply,
    RequestVote,
    VoteReply,
)
from redraft.raft.progress import ProgressState
from redraft.raft.replication import PADDING_ENTRIES_MAX
from redraft.simulation.core.memory_log import MemoryLog
from tests.rules import checks, raft_rules
from tests.support.raft.figures import terms_of
from tests.support.raft.group import TIMEOUT_MS, Group, discarded, raft_of, sent

THREE = Configuration((1, 2, 3))


def piece(term: int, index: int, snapshot_term: int) -> InstallSnapshot:
    """Any chunk of a snapshot.  The core uses only its index and term."""
    return InstallSnapshot(term, index, snapshot_term, 1, 0, b"s")


def log_of(raft: Raft) -> MemoryLog:
    assert isinstance(raft.log, MemoryLog)
    return raft.log


# ---- the follower: is it wanted? ----


def test_snapshot_of_an_older_term_is_rejected() -> None:
    """The sender gets the newer term (figure 13, rule 1)."""
    raft = raft_of(1, term=5)
    assert not raft.on_install_snapshot(2, piece(4, 9, 1), 0.0)
    assert sent(raft) == [(2, VoteReply(5, True, False))]
    assert raft.leader_id == 0


def test_snapshot_sender_is_followed() -> None:
    """Its term is adopted and its sender followed, also by a candidate (figure 2, §5.2)."""
    raft = raft_of(1, term=2)
    raft.tick(2 * TIMEOUT_MS)
    assert raft.role is Role.PRE_CANDIDATE
    assert raft.on_install_snapshot(2, piece(4, 9, 3), 2 * TIMEOUT_MS)
    assert (raft.role, raft.term, raft.leader_id) == (Role.FOLLOWER, 4, 2)
    assert raft.log.hard_state.term == 4
    assert raft.deadline_ms > 3 * TIMEOUT_MS


@checks(raft_rules.SNAPSHOT_FROM_FORMER_LEADER)
def test_snapshot_of_a_former_leader_waits_for_its_term() -> None:
    """The leader of term 3 may have another entry 9 than the one of term 2 that term 4 has committed."""
    raft = raft_of(1, term=3)
    assert not raft.takes_snapshot(piece(4, 9, 2))
    assert raft.takes_snapshot(piece(3, 9, 2))
    assert (raft.term, raft.leader_id, sent(raft)) == (3, 0, [])


def test_snapshot_chunks_reset_the_election_timer() -> None:
    """Every chunk counts as contact with the leader."""
    raft = raft_of(1, term=2)
    for step in range(1, 20):
        now = step * TIMEOUT_MS / 2
        raft.on_install_snapshot(2, piece(4, 9, 3), now)
        raft.tick(now)
    assert raft.role is Role.FOLLOWER


def test_snapshot_below_the_commit_index_is_acknowledged() -> None:
    """The leader continues from there at once."""
    raft = raft_of(1, 1, 1, applied_index=2)
    assert not raft.on_install_snapshot(2, piece(1, 2, 1), 0.0)
    assert sent(raft) == [(2, AppendReply(1, True, 2, 0, 0))]


def test_snapshot_that_matches_the_log_commits_it() -> None:
    """If the entry at its index has its term, the log has everything (figure 13, rule 6)."""
    raft = raft_of(1, 1, 2, 2)
    assert not raft.on_install_snapshot(2, piece(3, 3, 2), 0.0)
    assert raft.commit_index == 3
    assert terms_of(log_of(raft)) == [1, 1, 2, 2]
    assert sent(raft) == [(2, AppendReply(3, True, 3, 0, 2))]


def test_snapshot_that_conflicts_with_the_log_is_accepted() -> None:
    """An entry with another term at its index was never committed."""
    raft = raft_of(1, 1, 1, 1)
    assert raft.on_install_snapshot(2, piece(3, 3, 2), 0.0)
    assert sent(raft) == []


# ---- the follower: restore ----


def test_restore_replaces_the_log() -> None:
    """The configuration is part of it, and the leader gets a reply (figure 13, rule 7; thesis §5.1)."""
    raft = raft_of(1, 1, 1, 1)
    raft.on_install_snapshot(2, piece(3, 9, 2), 0.0)
    sent(raft)
    assert raft.restore(9, 2, Configuration((1, 2, 4)))
    assert (raft.log.first_index, raft.last_index, raft.commit_index) == (10, 9, 9)
    assert (raft.configuration, raft.configuration_index) == (Configuration((1, 2, 4)), 9)
    output = raft.take_output()
    assert output is not None
    assert output.wrote
    assert output.messages == []
    assert output.messages_after_sync == [(2, AppendReply(3, True, 9, 0, 2))]


def test_restore_keeps_entries_after_a_matching_one() -> None:
    """ "Retain log entries following it", including configurations (figure 13, rule 6)."""
    raft = raft_of(1, 1)
    raft.on_install_snapshot(2, piece(3, 4, 2), 0.0)
    joint = Configuration((1, 2, 4), (1, 2, 3))
    entries = (
        Entry(2, 3, EntryKind.NOOP, b""),
        Entry(2, 4, EntryKind.BATCHES, b""),
        Entry(3, 5, EntryKind.CONFIGURATION, joint.encode()),
    )
    raft.step(2, AppendEntries(3, 2, 1, 0, entries), 0.0)
    assert raft.restore(4, 2, THREE)
    assert (raft.log.first_index, raft.last_index, raft.commit_index) == (5, 5, 4)
    assert [raft.configuration_at(index) for index in (4, 5)] == [THREE, joint]


def test_restore_is_refused_if_the_log_has_caught_up() -> None:
    """The log has caught up meanwhile, so log and state stay."""
    raft = raft_of(1, 1)
    raft.on_install_snapshot(2, piece(3, 4, 3), 0.0)
    entries = tuple(Entry(3, index, EntryKind.BATCHES, b"") for index in (3, 4, 5))
    raft.step(2, AppendEntries(3, 2, 1, 5, entries), 0.0)
    assert not raft.restore(4, 3, THREE)
    assert (raft.log.first_index, raft.commit_index) == (1, 5)


def test_restore_makes_a_candidate_a_follower() -> None:
    """It requested votes for its old log."""
    raft = raft_of(1, 1)
    raft.on_install_snapshot(2, piece(3, 9, 2), 0.0)
    raft.tick(3 * TIMEOUT_MS)
    raft.step(3, VoteReply(4, True, True), 3 * TIMEOUT_MS)
    assert raft.role is Role.CANDIDATE
    assert raft.restore(9, 2, THREE)
    assert (raft.role, raft.term, raft.leader_id, raft.commit_index) == (Role.FOLLOWER, 4, 0, 9)


def test_restore_is_refused_by_a_leader() -> None:
    """It was elected meanwhile, so its log has everything (Leader Completeness)."""
    raft = raft_of(1, 1)
    raft.on_install_snapshot(2, piece(3, 9, 2), 0.0)
    raft.tick(3 * TIMEOUT_MS)
    raft.step(3, VoteReply(4, True, True), 3 * TIMEOUT_MS)
    sent(raft)
    raft.step(3, VoteReply(4, False, True), 3 * TIMEOUT_MS)
    assert raft.role is Role.LEADER
    assert not raft.restore(2, 1, THREE)


def test_restore_sends_no_reply_without_a_leader() -> None:
    """The next leader asks."""
    raft = raft_of(1)
    raft.on_install_snapshot(2, piece(3, 9, 2), 0.0)
    sent(raft)
    raft.leader_lost(1.0)
    assert raft.restore(9, 2, THREE)
    assert sent(raft) == []


def test_start_uses_the_configuration_of_the_snapshot() -> None:
    """Only later configurations in the log replace it."""
    old, new = Configuration((1, 2)), Configuration((1, 2), (), (3,))
    log = MemoryLog([Entry(1, i, EntryKind.CONFIGURATION, c.encode()) for i, c in ((5, old), (6, new))])
    log = MemoryLog(log.entries, base=(4, 1))
    for applied_index, expected in ((4, new), (5, new), (6, THREE)):
        raft = Raft(
            node_id=1,
            configuration=THREE,
            log=log,
            options=raft_of().options,
            random=lambda: 0.5,
            now_ms=0.0,
            applied_index=applied_index,
        )
        assert raft.configuration == expected
        assert raft.commit_index == applied_index


def test_start_without_the_snapshot_before_the_log_is_a_bug() -> None:
    """Its entries cannot be applied.  Only an uninitialized replica may start like this."""
    with pytest.raises(AssertionError, match="the log starts after"):
        Raft(
            node_id=1,
            configuration=THREE,
            log=MemoryLog(base=(4, 1)),
            options=raft_of().options,
            random=lambda: 0.5,
            now_ms=0.0,
        )


# ---- the leader ----


def behind(*, size: int = 3) -> tuple[Group, Raft]:
    """Node 1 leads, and its log starts after the last entry of node 3."""
    group = Group.of(size)
    leader = group.elect(1)
    group.disconnected.add(3)
    for _ in range(4):
        leader.propose(EntryKind.BATCHES, b"x")
        group.deliver()
    leader.log.compact(4)
    group.disconnected.clear()
    return group, leader


def test_follower_far_behind_gets_a_snapshot_and_continues() -> None:
    """ "The leader must occasionally send snapshots to followers that lag behind" (§7)."""
    group, leader = behind()
    leader.peer_reset(3)
    group.deliver()
    assert list(group.snapshots) == [5]
    assert group[3].log.first_index == 6
    assert leader.progress[3].state is ProgressState.REPLICATE
    leader.propose(EntryKind.BATCHES, b"x")
    group.deliver()
    assert group[3].last_index == 6


def test_follower_gets_a_snapshot_that_the_log_continues() -> None:
    """`snapshot_index` is at least where the log starts."""
    _, leader = needs_snapshot()
    with pytest.raises(CompactedError):
        leader.log.slice(4, 5, 1)
    assert leader.log.slice(5, 6, 1)
    assert leader.progress[3].snapshot_index == 4


def needs_snapshot() -> tuple[Group, Raft]:
    """Node 3 needs a snapshot, and the driver has the request."""
    group, leader = behind()
    leader.peer_reset(3)
    output = leader.take_output()
    assert output is not None
    assert output.needs_snapshot == [3]
    return group, leader


def test_follower_is_sent_nothing_else_during_a_snapshot() -> None:
    """Neither entries, nor commit_index, nor probes, however long it takes."""
    group, leader = needs_snapshot()
    group.disconnected.add(3)
    leader.propose(EntryKind.BATCHES, b"x")
    group.deliver(lambda envelope: envelope[1] != 3 or isinstance(envelope[2], InstallSnapshot))
    leader.tick(group.now + 10 * TIMEOUT_MS)
    assert 3 not in [to for to, _ in sent(leader)]


def test_link_reset_during_a_snapshot_is_handled_by_the_driver() -> None:
    """The driver knows what has arrived.  The core sends nothing."""
    _, leader = needs_snapshot()
    leader.peer_lost(3)
    leader.peer_reset(3)
    assert leader.take_output() is None
    assert leader.on_install_snapshot_reply(3, InstallSnapshotReply(1, 4, 1, 1, False), 0.0)
    leader.step(3, AppendReply(1, True, 5, 0, 0), 0.0)
    assert leader.progress[3].state is ProgressState.REPLICATE


def test_snapshot_that_is_outdated_on_arrival_is_replaced() -> None:
    """The log was compacted further while it was sent, and its report was lost.  (Found by a simulation.)

    The follower, asked with a piece of the old one again, answers that it has that; the leader waited for
    more for ever.
    """
    _, leader = needs_snapshot()
    leader.log.compact(5)
    leader.step(3, AppendReply(1, True, 4, 0, 0), 0.0)
    output = leader.take_output()
    assert output is not None
    assert output.needs_snapshot == [3]
    assert leader.progress[3].snapshot_index == 5


def test_snapshot_reply_matters_only_while_one_is_sent() -> None:
    """It must be of this term, from a follower that waits for a snapshot."""
    _, leader = needs_snapshot()
    reply = InstallSnapshotReply(1, 4, 1, 1, False)
    assert leader.on_install_snapshot_reply(3, reply, 0.0)
    assert not leader.on_install_snapshot_reply(3, replace(reply, term=0), 0.0)
    assert not leader.on_install_snapshot_reply(2, reply, 0.0)
    assert not leader.on_install_snapshot_reply(9, reply, 0.0)
    leader.snapshot_finished(3, 4)
    assert not leader.on_install_snapshot_reply(3, reply, 0.0)


def test_snapshot_for_an_uninitialized_replica_contains_its_membership() -> None:
    """It must contain the configuration that added the replica."""
    group = Group.of(3)
    leader = group.elect(1)
    group.add(4)
    group.disconnected |= {2, 3}
    index = leader.change((1, 2, 3), (4,))
    group.deliver()
    assert leader.progress[4].state is ProgressState.SNAPSHOT
    assert leader.progress[4].snapshot_index == index
    assert group.snapshots == {}
    group.disconnected.clear()
    leader.peer_reset(2)
    group.deliver()
    assert group.snapshots == {index: leader.configuration}
    assert not group[4].is_uninitialized


def test_snapshot_for_an_uninitialized_replica_covers_its_lost_log() -> None:
    """The snapshot must contain everything that the replica acknowledged."""
    group = Group.of(3)
    leader = group.elect(1)
    leader.propose(EntryKind.BATCHES, b"x")
    group.deliver()
    leader.step(3, AppendReply(1, False, 0, 2, 1), 0.0)
    assert leader.progress[3].snapshot_index == 2
    assert leader.progress[3].match_index == 0


def test_idle_leader_extends_its_log_to_the_end_of_a_longer_lost_one() -> None:
    """It appends a limited number of entries, and more only when those are committed."""
    group = Group.of(3)
    leader, lost_index = group.elect(1), PADDING_ENTRIES_MAX + 10
    leader.step(3, AppendReply(1, False, 0, lost_index, 1), 0.0)
    for last_index in (1 + PADDING_ENTRIES_MAX, lost_index):
        assert leader.next_deadline_ms() <= leader.now_ms
        leader.tick(leader.now_ms)
        leader.tick(leader.now_ms)
        assert leader.log.last_index == last_index
        group.deliver()
        assert leader.commit_index == last_index
    leader.tick(leader.now_ms)
    assert leader.log.last_index == lost_index


# ---- a replica that has discarded its state ----


@checks(raft_rules.DISCARDED_STATE_KEEPS_VOTE)
def test_only_a_replica_that_lacks_a_committed_entry_may_discard_its_state() -> None:
    """Otherwise it might be the only one that has the data."""
    raft = raft_of(1, 1, 2)
    assert [raft.may_discard(piece(3, *end)) for end in ((3, 2), (3, 3), (4, 2))] == [False, True, True]
    assert not discarded(1, 1, 2, compacted=1).may_discard(piece(3, 4, 2))


@checks(raft_rules.DISCARDED_STATE_KEEPS_VOTE)
def test_replica_without_its_state_votes_by_its_log_and_never_campaigns() -> None:
    raft = discarded(1, 1, compacted=2)
    entry = Entry(1, 3, EntryKind.CONFIGURATION, THREE.encode())
    raft.step(2, AppendEntries(1, 2, 1, 0, (entry,)), 0.0)
    assert sent(raft) == [(2, AppendReply(1, True, 3, 0, 0))]
    raft.tick(10 * TIMEOUT_MS)
    assert (raft.role, raft.configuration) == (Role.FOLLOWER, Configuration())
    assert not any(isinstance(message, RequestVote) for _peer, message in sent(raft))
    for last_index, is_granted in ((2, False), (3, True)):
        raft.step(3, RequestVote(2, False, last_index, 1, False), 10 * TIMEOUT_MS)
        assert sent(raft)[-1] == (3, VoteReply(2, False, is_granted))


@checks(raft_rules.DISCARDED_STATE_KEEPS_VOTE)
@pytest.mark.parametrize("known_commit", [0, 3])
def test_new_leader_refills_the_replica_without_which_it_cannot_commit(known_commit: int) -> None:
    """The replica's uncommitted entries go further than the leader's log, which may not know its commits."""
    stale = discarded(1, 1, 1, 1, 1, 1, 1, 1, compacted=2, node_id=3)
    group = Group(raft_of(1, 1, 1, 2, node_id=2, applied_index=known_commit), stale)
    group.disconnected.add(1)
    leader = group.elect(2)
    group.advance(2 * TIMEOUT_MS)
    assert not stale.is_uninitialized
    assert leader.commit_index == stale.commit_index == stale.last_index == 5


@checks(raft_rules.DISCARDED_STATE_KEEPS_VOTE)
def test_leader_that_knows_of_no_commit_refills_a_replica_whose_log_is_whole() -> None:
    """There is no snapshot of an empty log."""
    stale = discarded(1, compacted=0, node_id=3)
    group = Group(raft_of(1, 1, node_id=2), stale)
    group.disconnected.add(1)
    leader = group.elect(2)
    leader.propose(EntryKind.BATCHES, b"")
    group.advance(2 * TIMEOUT_MS)
    assert not stale.is_uninitialized
    assert leader.commit_index == stale.commit_index == 4
