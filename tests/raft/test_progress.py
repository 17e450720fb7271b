"""Flow control: what a leader sends to one follower, and when."""

from __future__ import annotations

from redraft.raft.core import Raft, RaftOptions, Role
from redraft.raft.entry import Entry, EntryKind
from redraft.raft.messages import AppendEntries, AppendReply, VoteReply
from redraft.raft.progress import ProgressState
from redraft.simulation.core.memory_log import MemoryLog
from tests.support.raft.group import raft_of, sent

SMALL = RaftOptions(inflight_appends_max=3, inflight_bytes_max=100, append_bytes_max=40)


def leader_of(*terms: int, options: RaftOptions = SMALL) -> Raft:
    raft = raft_of(*terms, options=options)
    raft.tick(2000.0)
    raft.step(2, VoteReply(raft.term + 1, True, True), 2000.0)
    sent(raft)
    raft.step(2, VoteReply(raft.term, False, True), 2000.0)
    assert raft.role is Role.LEADER
    return raft


def to(raft: Raft, peer: int) -> list[AppendEntries]:
    return [m for receiver, m in sent(raft) if receiver == peer and isinstance(m, AppendEntries)]


def ack(raft: Raft, index: int, peer: int = 2) -> None:
    raft.step(peer, AppendReply(raft.term, True, index, 0, 0), 2001.0)


def replicating() -> Raft:
    """A leader whose follower 2 has entry 1."""
    raft = leader_of()
    sent(raft)
    ack(raft, 1)
    return raft


def indexes(messages: list[AppendEntries]) -> list[list[int]]:
    return [[entry.index for entry in message.entries] for message in messages]


def test_probe_sends_one_append_at_a_time() -> None:
    """It is not known yet where the logs match."""
    raft = leader_of()
    assert indexes(to(raft, 2)) == [[1]]
    raft.propose(EntryKind.BATCHES, b"x")
    assert to(raft, 2) == []
    ack(raft, 1)
    assert raft.progress[2].state is ProgressState.REPLICATE
    assert indexes(to(raft, 2)) == [[2]]


def test_replicate_pipelines_appends_up_to_a_limit() -> None:
    """Pipelining with a limited number of appends (thesis §10.2.1)."""
    raft = replicating()
    for size in (1, 1, 1, 1, 1):
        raft.propose(EntryKind.BATCHES, b"x" * size)
        raft.step(3, AppendReply(raft.term, True, 0, 0, 0), 2001.0)
    raft.take_output()
    for index in range(7, 12):
        raft.propose(EntryKind.BATCHES, b"x")
        messages = to(raft, 2)
        assert indexes(messages) == ([[index]] if index < 9 else [])
    ack(raft, 6)
    assert indexes(to(raft, 2)) == [[9, 10, 11]]


def test_replicate_limits_bytes_in_flight() -> None:
    """A few large entries fill the window too."""
    raft = replicating()
    for _ in range(4):
        raft.propose(EntryKind.BATCHES, b"x" * 60)
    assert indexes(to(raft, 2)) == [[2], [3]]
    assert raft.progress[2].inflight_bytes == 120
    ack(raft, 2)
    assert indexes(to(raft, 2)) == [[4]]
    assert raft.progress[2].inflight_bytes == 120


def test_committed_entries_have_a_smaller_window() -> None:
    """A follower that catches up must not fill its link."""
    raft = leader_of(options=RaftOptions(catch_up_bytes_max=100, append_bytes_max=60))
    sent(raft)
    ack(raft, 1)
    for _ in range(5):
        raft.propose(EntryKind.BATCHES, b"x" * 60)
    assert indexes(to(raft, 2)) == [[2], [3], [4], [5], [6]]
    raft.durable(6, raft.term, raft.term)
    ack(raft, 6)
    assert raft.commit_index == 6
    ack(raft, 1, peer=3)
    assert indexes(to(raft, 3)) == [[2], [3]]
    ack(raft, 2, peer=3)
    assert indexes(to(raft, 3)) == [[4]]


def test_replicate_limits_the_size_of_an_append() -> None:
    """A larger entry is sent alone."""
    raft = replicating()
    for size in (20, 20, 1, 99, 1):
        raft.propose(EntryKind.BATCHES, b"x" * size)
    assert indexes(to(raft, 2)) == [[2, 3], [4], [5]]
    ack(raft, 5)
    assert indexes(to(raft, 2)) == [[6]]


def test_replicate_returns_to_probe_on_a_rejection() -> None:
    """A message was lost.  The follower's hint tells where to continue."""
    raft = replicating()
    for _ in range(3):
        raft.propose(EntryKind.BATCHES, b"x")
        to(raft, 2)
    raft.step(2, AppendReply(raft.term, False, 3, 1, 1), 2001.0)
    progress = raft.progress[2]
    assert (progress.state, progress.next_index, progress.inflight_bytes) == (ProgressState.PROBE, 2, 0)
    assert indexes(to(raft, 2)) == [[2, 3, 4]]


def test_late_rejections_are_ignored() -> None:
    """The logs may match there by now.  Each append of a pipeline is rejected."""
    raft = replicating()
    raft.propose(EntryKind.BATCHES, b"x")
    to(raft, 2)
    ack(raft, 2)
    raft.step(2, AppendReply(raft.term, False, 1, 0, 0), 2001.0)
    raft.step(2, AppendReply(raft.term, False, 2, 0, 0), 2001.0)
    progress = raft.progress[2]
    assert (progress.state, progress.match_index, progress.next_index) == (ProgressState.REPLICATE, 2, 3)
    for _ in range(3):
        raft.propose(EntryKind.BATCHES, b"x")
        to(raft, 2)
    raft.step(2, AppendReply(raft.term, False, 3, 2, 1), 2001.0)
    raft.step(2, AppendReply(raft.term, False, 4, 2, 1), 2001.0)
    assert indexes(to(raft, 2)) == [[3, 4, 5]], "probed once"


def test_late_acknowledgements_are_ignored() -> None:
    """match_index never decreases within a term, so a lower acknowledgement is a late one."""
    raft = replicating()
    raft.propose(EntryKind.BATCHES, b"x")
    ack(raft, 2)
    ack(raft, 1)
    assert raft.progress[2].match_index == 2


def test_link_reset_resends_unacknowledged_entries() -> None:
    """Unacknowledged messages of the old link may be lost."""
    raft = replicating()
    for _ in range(3):
        raft.propose(EntryKind.BATCHES, b"x")
        to(raft, 2)
    ack(raft, 2)
    raft.peer_reset(2)
    assert indexes(to(raft, 2)) == [[3, 4]]


def test_follower_that_missed_the_election_needs_no_snapshot() -> None:
    """It has acknowledged nothing in this term, but has all that the leader has compacted."""
    raft = leader_of(1, 1, 1, 1)
    sent(raft)
    assert isinstance(raft.log, MemoryLog)
    raft.peer_lost(2)
    ack(raft, 5, peer=3)
    raft.log.compact(3)
    raft.peer_reset(2)
    assert [probe.prev_log_index for probe in to(raft, 2)] == [5]
    raft.step(2, AppendReply(raft.term, False, 5, 4, 1), 2001.0)
    assert indexes(to(raft, 2)) == [[5]]


def test_compacted_entries_are_replaced_by_a_snapshot() -> None:
    """The follower needs compacted entries: the driver gets a request, and nothing else is sent."""
    raft = leader_of(1, 1, 1, 1)
    sent(raft)
    assert isinstance(raft.log, MemoryLog)
    ack(raft, 5, peer=3)
    raft.log.compact(3)
    raft.step(2, AppendReply(raft.term, False, 4, 0, 0), 2001.0)
    output = raft.take_output()
    assert output is not None
    assert (output.needs_snapshot, output.messages) == ([2], [])
    assert (raft.progress[2].state, raft.progress[2].snapshot_index) == (ProgressState.SNAPSHOT, 3)
    raft.propose(EntryKind.BATCHES, b"x")
    assert to(raft, 2) == []
    raft.snapshot_finished(2, 3)
    assert indexes(to(raft, 2)) == [[4, 5, 6]]


def test_failed_snapshot_is_requested_again() -> None:
    """The follower is probed again, and still needs compacted entries."""
    raft = leader_of(1, 1, 1, 1)
    sent(raft)
    assert isinstance(raft.log, MemoryLog)
    raft.log.compact(3)
    raft.step(2, AppendReply(raft.term, False, 4, 0, 0), 2001.0)
    sent(raft)
    raft.snapshot_finished(2, 0)
    output = raft.take_output()
    assert output is not None
    assert output.needs_snapshot == [2]


def test_snapshot_ends_with_an_acknowledgement_beyond_it() -> None:
    """An acknowledgement replaces the driver's report."""
    raft = leader_of(1, 1, 1, 1)
    sent(raft)
    assert isinstance(raft.log, MemoryLog)
    raft.log.compact(3)
    raft.step(2, AppendReply(raft.term, False, 4, 0, 0), 2001.0)
    sent(raft)
    ack(raft, 2)
    assert raft.progress[2].state is ProgressState.SNAPSHOT
    ack(raft, 3)
    assert raft.progress[2].state is ProgressState.REPLICATE


def test_new_entries_are_not_read_from_the_log() -> None:
    """New entries are shared by all followers that are up to date."""
    raft = leader_of()
    sent(raft)
    ack(raft, 1)
    ack(raft, 1, peer=3)
    raft.peer_lost(3)
    raft.propose(EntryKind.BATCHES, b"a")
    sent(raft)
    raft.peer_reset(3)
    raft.propose(EntryKind.BATCHES, b"b")
    messages = {receiver: message for receiver, message in sent(raft) if isinstance(message, AppendEntries)}
    assert messages[2].entries == (Entry(1, 3, EntryKind.BATCHES, b"b"),)
    assert indexes([messages[3]]) == [[2, 3]]


def test_compacted_log_does_not_probe_forever() -> None:
    """A follower whose last term is missing from a compacted log needs a snapshot."""
    raft = leader_of(3, 3, 3, 3)
    sent(raft)
    assert isinstance(raft.log, MemoryLog)
    raft.log.compact(3)
    raft.step(2, AppendReply(raft.term, False, 4, 3, 2), 2001.0)
    output = raft.take_output()
    assert output is not None
    assert output.needs_snapshot == [2]
