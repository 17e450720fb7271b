"""ReadIndex batches: ids of their own, nothing readable early, nothing lost when leadership ends."""

from __future__ import annotations

from redraft.replica.proposals import CLUSTERDOWN
from redraft.replica.read_index import ReadIndexQueue
from redraft.replica.request import Request
from tests.rules import checks, raft_rules


class RecordedRead(Request):
    """A read that keeps its replies."""

    __slots__ = ("replies",)

    def __init__(self) -> None:
        super().__init__(1, b"r", 1, 2, write=False)
        self.replies: list[bytes] | None = None

    def complete(self, replies: list[bytes]) -> None:
        assert self.replies is None, "a request is answered once"
        self.replies = replies


@checks(raft_rules.READ_WAITS_FOR_APPLY)
def test_read_waits_for_the_read_index_to_be_applied() -> None:
    """A confirmed read is executed only when last_applied has reached its index (thesis §6.4)."""
    queue = ReadIndexQueue(unconfirmed_max=2)
    queue.pending.append(RecordedRead())
    queue.begin(1, 10, 0, 0.0)
    assert queue.take_ready(100) is None, "not confirmed yet"
    queue.confirm(1)
    assert queue.take_ready(9) is None
    assert queue.take_ready(10) is not None


@checks(raft_rules.READ_NEEDS_FRESH_ROUND)
def test_read_is_confirmed_only_by_its_round_or_a_later_one() -> None:
    """An older round was sent before the read came: it proves nothing about now."""
    queue = ReadIndexQueue(unconfirmed_max=2)
    queue.pending.append(RecordedRead())
    queue.begin(5, 10, 0, 0.0)
    queue.confirm(4)
    assert queue.take_ready(100) is None


def test_reads_collect_while_others_are_unconfirmed() -> None:
    """There is a limit of unconfirmed batches; what comes meanwhile is one batch."""
    queue = ReadIndexQueue(unconfirmed_max=1)
    queue.pending.append(RecordedRead())
    queue.begin(1, 1, 0, 0.0)
    queue.pending.extend([RecordedRead(), RecordedRead()])
    assert not queue.has_room()
    queue.confirm(1)
    assert queue.has_room()
    queue.begin(2, 1, 0, 0.0)
    assert len(queue.unconfirmed[-1].requests) == 2


def test_reads_are_pending_again_after_a_change_of_leader() -> None:
    """An answer of the old leadership is ignored; its reads keep their order."""
    queue = ReadIndexQueue(unconfirmed_max=2)
    old, new = RecordedRead(), RecordedRead()
    queue.pending.append(old)
    queue.begin(1, 0, 0, 0.0)
    queue.pending.append(new)
    queue.reset()
    assert queue.pending == [old, new]
    queue.set_read_index(1, 7, 0, 0)
    assert queue.take_ready(100) is None


@checks(raft_rules.READ_NEEDS_FRESH_ROUND)
def test_late_answer_of_the_old_leader_does_not_confirm_a_round_with_its_number() -> None:
    """The node has asked as a follower, and has then become the leader and committed more."""
    queue = ReadIndexQueue(unconfirmed_max=2)
    queue.pending.append(RecordedRead())
    queue.begin(63, 0, 0, 0.0)
    queue.reset()
    queue.begin(63, 88, 0, 0.0)
    queue.set_read_index(63, 70, 0, 0)
    assert queue.take_ready(100) is None
    queue.confirm(63)
    assert queue.ready[0].read_index == 88


def test_followers_get_the_read_index_of_when_they_asked() -> None:
    """A follower's request is confirmed with the leader's batch, and gets its index and clock."""
    queue = ReadIndexQueue(unconfirmed_max=2)
    queue.followers.append((3, 44))
    queue.begin(1, 12, 99, 0.0)
    (batch,) = queue.confirm(1)
    assert (batch.followers, batch.read_index, batch.clock_ms) == ([(3, 44)], 12, 99)


def test_read_fails_with_clusterdown_when_no_leader_confirms_it_in_time() -> None:
    """A read that waited too long had no effect and is safe to retry, wherever it waited."""
    queue = ReadIndexQueue(unconfirmed_max=2)
    unconfirmed, ready, pending = RecordedRead(), RecordedRead(), RecordedRead()
    queue.pending.append(ready)
    queue.begin(1, 50, 0, 0.0)
    queue.confirm(1)
    queue.pending.append(unconfirmed)
    queue.begin(2, 50, 0, 0.0)
    queue.pending.append(pending)
    queue.time_out(5000, 4000)
    assert [request.replies for request in (unconfirmed, ready, pending)] == [[CLUSTERDOWN]] * 3


def test_batch_is_forgotten_when_all_its_reads_have_timed_out() -> None:
    """When its index is applied at last, there is nothing left to execute."""
    queue = ReadIndexQueue(unconfirmed_max=2)
    queue.pending.append(RecordedRead())
    queue.begin(1, 0, 0, 0.0)
    queue.set_read_index(1, 50, 0, 0)
    queue.pending.append(RecordedRead())
    queue.begin(2, 0, 0, 0.0)
    queue.time_out(5000, 4000)
    queue.set_read_index(2, 50, 0, 0)
    assert queue.take_ready(100) is None


def test_ready_reads_become_pending_again_unless_they_must_stay() -> None:
    queue = ReadIndexQueue(unconfirmed_max=2)
    leaves, stays, later = RecordedRead(), RecordedRead(), RecordedRead()
    queue.pending += [leaves, stays]
    queue.begin(1, 0, 0, 0.0)
    queue.set_read_index(1, 50, 0, 0)
    queue.pending.append(later)
    queue.reset_ready(lambda read: read is stays)
    assert queue.pending == [leaves, later]
    assert queue.take_ready(50).requests == [stays]
