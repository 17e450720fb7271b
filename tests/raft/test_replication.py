"""Log replication and commitment, many from the figures of the paper."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from redraft.raft.core import Raft, RaftOptions, Role
from redraft.raft.entry import Entry, EntryKind
from redraft.raft.messages import AppendEntries, AppendReply, InstallSnapshot, RequestVote, VoteReply
from redraft.simulation.core.memory_log import MemoryLog
from tests.rules import checks, raft_rules
from tests.support.raft.figures import entries_of, terms_of
from tests.support.raft.group import TIMEOUT_MS, Group, raft_of, sent

PARTS = EntryKind.BATCHES


def append(term: int, prev: int, prev_term: int, *terms: int, commit: int = 0) -> AppendEntries:
    entries = tuple(Entry(t, index, PARTS, b"") for index, t in enumerate(terms, prev + 1))
    return AppendEntries(term, prev, prev_term, commit, entries)


def log_of(raft: Raft) -> list[int]:
    assert isinstance(raft.log, MemoryLog)
    return terms_of(raft.log)


def lead(raft: Raft, now: float = 2000.0) -> Raft:
    """Make one of three nodes the leader by votes from the test, and discard its messages."""
    raft.tick(now)
    raft.step(2, VoteReply(raft.term + 1, True, True), now)
    sent(raft)
    raft.step(2, VoteReply(raft.term, False, True), now)
    assert raft.role is Role.LEADER
    return raft


# ---- the follower (Raft §5.3) ----


@checks(raft_rules.ONLY_SYNCED_ENTRIES_COUNT)
def test_append_is_acknowledged_only_once_durable() -> None:
    """ "Updated on stable storage before responding to RPCs" (figure 2)."""
    raft = raft_of()
    raft.step(2, append(1, 0, 0, 1, 1), 10.0)
    output = raft.take_output()
    assert output is not None
    assert output.wrote
    assert output.messages == []
    assert output.messages_after_sync == [(2, AppendReply(1, True, 2, 0, 0))]


def test_append_acknowledgements_are_merged() -> None:
    """Appends that arrive together are acknowledged together."""
    raft = raft_of()
    raft.step(2, append(1, 0, 0, 1), 10.0)
    raft.step(2, append(1, 1, 1, 1), 10.0)
    raft.step(2, append(1, 0, 0, 1), 10.0)
    assert sent(raft) == [(2, AppendReply(1, True, 2, 0, 0))]


def test_leader_steps_down_for_a_follower_whose_snapshot_outlasted_its_term() -> None:
    """A later leader has committed entries of an earlier term, which this leader never had (figure 8)."""
    leader = lead(raft_of(1, term=2))
    leader.step(2, AppendReply(leader.term, True, leader.last_index + 1, 0, 0), 10.0)
    assert (leader.leader_id, leader.commit_index) == (0, 0)


@pytest.mark.parametrize(
    "message",
    [append(2, 1, 1), append(2, 1, 1, 2), append(2, 1, 1, 2, 2), InstallSnapshot(2, 1, 1, 1, 0, b"s")],
)
def test_deposed_leader_does_not_count_a_snapshot_of_other_entries(
    message: AppendEntries | InstallSnapshot,
) -> None:
    """Entry 2 of term 1 was committed in term 3, which the follower had not synced when it crashed."""
    leader, follower = lead(raft_of(1)), raft_of(1, 1, node_id=2, applied_index=2)
    leader.propose(PARTS, b"")
    sent(leader)
    if isinstance(message, InstallSnapshot):
        follower.on_install_snapshot(1, message, 10.0)
    else:
        follower.step(1, message, 10.0)
    ((_to, reply),) = sent(follower)
    leader.step(2, reply, 2010.0)
    assert (leader.leader_id, leader.commit_index, log_of(follower)) == (0, 0, [1, 1])


@pytest.mark.parametrize("prev", [0, 2])
def test_rejection_of_an_old_append_does_not_mislead_a_leader_that_was_elected_again(prev: int) -> None:
    """It would ask for a snapshot that a leader without a commit can't send, or rewind the follower."""
    leader, follower = lead(raft_of(1, 1)), raft_of(1, 1, node_id=2, term=2)
    sent(leader)
    follower.step(1, append(1, prev, min(prev, 1)), 2000.0)
    [(_, rejection)] = sent(follower)
    leader.step(2, rejection, 2000.0)
    assert (leader.role, leader.term) == (Role.LEADER, 2)
    assert (leader.progress[2].state.name, leader.progress[2].next_index) == ("PROBE", 3)


def test_deposed_leader_does_not_count_such_a_snapshot_that_a_follower_has_passed_on() -> None:
    """The sender has lost the later term in its crash, so the receiver doesn't learn of it either."""
    leader, follower = lead(raft_of(1)), raft_of(1, node_id=2)
    leader.propose(PARTS, b"")
    sent(leader)
    follower.step(1, append(2, 1, 1), 10.0)
    sent(follower)
    assert follower.takes_snapshot(InstallSnapshot(2, 2, 1, 1, 0, b"s"))
    assert follower.restore(2, 1, follower.configuration)
    ((_to, reply),) = sent(follower)
    leader.step(2, reply, 2010.0)
    assert (leader.leader_id, leader.commit_index) == (0, 0)


def test_append_of_an_old_term_is_rejected() -> None:
    """ "Reply false if term < currentTerm" (figure 2, AppendEntries 1)."""
    raft = raft_of(term=3)
    raft.step(2, append(2, 0, 0, 2), 10.0)
    assert sent(raft) == [(2, VoteReply(3, True, False))]
    assert raft.leader_id == 0


@checks(raft_rules.LOG_MATCHING)
@pytest.mark.parametrize(
    ("terms", "matched"),
    [
        ((1, 1, 1, 4, 4, 5, 5, 6, 6), None),  # (a) lacks an entry
        ((1, 1, 1, 4), None),  # (b) lacks many
        ((1, 1, 1, 4, 4, 5, 5, 6, 6, 6, 6), 10),  # (c) has one too many
        ((1, 1, 1, 4, 4, 5, 5, 6, 6, 6, 7, 7), 10),  # (d) has others after
        ((1, 1, 1, 4, 4, 4, 4), None),  # (e) both
        ((1, 1, 1, 2, 2, 2, 3, 3, 3, 3, 3), None),  # (f) both
    ],
)
def test_append_repairs_every_log_of_figure_7(terms: tuple[int, ...], matched: int | None) -> None:
    """Whatever the follower's log, the leader's first entry of term 8 makes them equal (figure 7)."""
    leader_terms = (1, 1, 1, 4, 4, 5, 5, 6, 6, 6)
    leader, follower = lead(raft_of(*leader_terms, term=7)), raft_of(*terms, node_id=3)
    group = Group(leader, follower)
    rounds: list[AppendReply] = []

    def note(envelope: tuple[int, int, object]) -> bool:
        if envelope[1] == 2:
            return False
        if isinstance(envelope[2], AppendReply):
            rounds.append(envelope[2])
        return True

    group.rafts[2] = raft_of(node_id=2)
    group.deliver(note)
    assert log_of(follower) == log_of(leader) == [*leader_terms, 8]
    assert rounds[0].success is (matched is not None)
    assert len([reply for reply in rounds if not reply.success]) <= 2, "a hint skips whole terms"


def test_append_hint_skips_all_entries_of_newer_terms_at_once() -> None:
    """At most one rejection per term, not one per entry (Raft §5.3)."""
    raft = raft_of(*[1] * 3, *[3] * 50, node_id=3)
    raft.step(1, append(4, 40, 2, 4), 10.0)
    assert sent(raft) == [(1, AppendReply(4, False, 40, 3, 1))]


@checks(raft_rules.LOG_MATCHING)
def test_append_that_is_late_truncates_nothing() -> None:
    """Only a conflict removes entries.  A late append may end before the log does (Raft §5.3)."""
    raft = raft_of(1, 1, 1)
    raft.step(2, append(1, 0, 0, 1, 1), 10.0)
    assert log_of(raft) == [1, 1, 1]
    assert sent(raft) == [(2, AppendReply(1, True, 2, 0, 0))]
    raft.step(2, append(2, 1, 1, 2), 10.0)
    assert log_of(raft) == [1, 2]


def test_append_writes_only_what_is_new() -> None:
    """Entries that are in the log are not written again."""
    raft = raft_of(1, 1)
    raft.step(2, append(1, 0, 0, 1, 1), 10.0)
    output = raft.take_output()
    assert output is not None
    assert not output.wrote


def test_append_commits_only_up_to_its_last_entry() -> None:
    """min(leaderCommit, last new entry): later ones may be of a dead leader (figure 2, AppendEntries 5)."""
    raft = raft_of(1, 1, 1, 1)
    raft.step(2, append(3, 2, 1, commit=4), 10.0)
    assert raft.commit_index == 2
    raft.step(2, append(3, 2, 1, 3, commit=1), 10.0)
    assert raft.commit_index == 2, "and it never falls"


def test_append_below_the_commit_index_needs_no_old_entries() -> None:
    """Committed entries are equal in all logs (§5.4.3), so they may be compacted."""
    raft = raft_of(1, 1, 1, 1, applied_index=3)
    assert isinstance(raft.log, MemoryLog)
    raft.log.compact(3)
    raft.step(2, append(1, 0, 0, 1, 1), 10.0)
    assert sent(raft) == [(2, AppendReply(1, True, 3, 0, 0))]
    raft.step(2, append(1, 1, 1, 1, 1, 1, 1), 10.0)
    assert sent(raft) == [(2, AppendReply(1, True, 5, 0, 0))]
    assert raft.last_index == 5


def test_append_does_not_change_committed_entries() -> None:
    """Entries up to commit_index are never truncated (figure 3)."""
    raft = raft_of(1, 1, applied_index=2)
    raft.step(2, append(2, 0, 0, 2, 2, 2), 10.0)
    assert log_of(raft) == [1, 1]
    raft.step(2, append(2, 0, 0, 1, 1, 2), 10.0)
    assert log_of(raft) == [1, 1, 2]


def test_append_of_two_leaders_in_one_term_is_a_bug() -> None:
    """At most one leader per term (Election Safety, figure 3)."""
    raft = raft_of()
    raft.step(2, append(1, 0, 0), 10.0)
    with pytest.raises(AssertionError, match="two leaders"):
        raft.step(3, append(1, 0, 0), 10.0)


# ---- the leader ----


def test_leader_sends_before_its_log_is_durable() -> None:
    """The leader writes in parallel with its followers (thesis §10.2.1)."""
    group = Group.of(3)
    leader = group.elect(1)
    leader.propose(PARTS, b"x")
    output = leader.take_output()
    assert output is not None
    assert output.wrote
    assert [to for to, _ in output.messages] == [2, 3]
    assert output.stable == (2, 1, 1)


def test_leader_commits_without_its_own_disk() -> None:
    """A majority of followers is enough.  The leader counts itself once durable (thesis §10.2.1)."""
    group = Group.of(3)
    leader = group.elect(1)
    group.slow_disks[1] = []
    leader.propose(PARTS, b"x")
    group.deliver(lambda envelope: envelope[1] != 3)
    assert leader.commit_index == 1
    group.deliver()
    group.sync(1)
    assert leader.commit_index == 2


@checks(raft_rules.ONLY_SYNCED_ENTRIES_COUNT)
def test_leader_with_a_majority_of_slow_disks_does_not_commit() -> None:
    """Nothing is committed that a crash could lose."""
    group = Group.of(3)
    leader = group.elect(1)
    group.slow_disks.update({1: [], 2: []})
    leader.propose(PARTS, b"x")
    group.deliver()
    assert leader.commit_index == 1
    group.sync(2)
    group.deliver()
    assert leader.commit_index == 2


def test_leader_of_five_needs_three() -> None:
    """A majority including itself."""
    group = Group.of(5)
    leader = group.elect(1)
    group.disconnected.update({3, 4, 5})
    leader.propose(PARTS, b"x")
    group.deliver()
    assert leader.commit_index == 1
    group.disconnected.remove(5)
    leader.peer_reset(5)
    group.deliver()
    assert leader.commit_index == 2


def test_leader_ignores_syncs_of_an_older_term() -> None:
    """That entry may be truncated since, and only entries of the current term are committed by counting."""
    raft = lead(raft_of(1, 1, 1))
    raft.durable(3, 1, raft.term)
    assert raft.own_match_index == 0


@checks(raft_rules.COMMIT_IN_OWN_TERM)
def test_leader_commits_older_entries_only_with_one_of_its_term() -> None:
    """An entry of an older term on a majority may still be overwritten (figure 8, §5.4.2)."""
    leader = lead(raft_of(1, 2, term=3))  # (c): S1 leads in term 4, entry 2 of term 2 comes to a majority
    sent(leader)
    leader.step(2, AppendReply(4, True, 2, 0, 0), 2001.0)
    leader.step(3, AppendReply(4, True, 2, 0, 0), 2001.0)
    assert leader.commit_index == 0
    leader.step(2, AppendReply(4, True, 3, 0, 0), 2002.0)  # (e): with its own entry both are safe
    assert leader.commit_index == 3


def test_leader_steps_down_on_a_newer_term() -> None:
    """A higher term in any message makes it a follower (figure 2, all servers)."""
    raft = lead(raft_of())
    raft.step(2, AppendReply(9, False, 0, 0, 0), 2001.0)
    assert (raft.role, raft.term, raft.leader_id) == (Role.FOLLOWER, 9, 0)
    assert raft.progress == {}
    assert not raft.committed_in_term


def test_leader_ignores_acknowledgements_of_another_term() -> None:
    """They may be late ones from an earlier leadership."""
    raft = lead(raft_of(1, 1, term=3))
    sent(raft)
    raft.step(2, AppendReply(3, True, 2, 0, 0), 2001.0)
    assert raft.progress[2].match_index == 0


def test_leader_shares_a_message_between_followers() -> None:
    """It is encoded once."""
    group = Group.of(3)
    leader = group.elect(1)
    for _ in range(3):
        leader.propose(PARTS, b"x")
    output = leader.take_output()
    assert output is not None
    assert len(output.messages) == 2
    (_, first), (_, second) = output.messages
    assert first is second
    assert isinstance(first, AppendEntries)
    assert len(first.entries) == 3, "what is proposed in one cycle travels together"


def test_leader_overwrites_conflicting_entries() -> None:
    """The follower's conflicting entries are removed.  The leader's log does not change (Raft §5.3)."""
    group = Group.of(3)
    old = group.elect(1)
    group.disconnected.add(1)
    for _ in range(5):
        old.propose(PARTS, b"lost")
    group.deliver()
    new = group.elect(2)
    new.propose(PARTS, b"kept")
    group.disconnected.clear()
    new.peer_reset(1)
    group.deliver()
    group.advance(100.0)
    assert log_of(old) == log_of(new) == [1, 2, 2]
    assert {raft.commit_index for raft in group.rafts.values()} == {3}
    assert (old.role, old.leader_id) == (Role.FOLLOWER, 2)


def test_leader_brings_a_restarted_follower_up_to_date() -> None:
    """Unacknowledged entries that it lost are sent again."""
    group = Group.of(3)
    leader = group.elect(1)
    group.disconnected.add(3)
    for _ in range(5):
        leader.propose(PARTS, b"x")
    group.deliver()
    group.rafts[3] = raft_of(1, node_id=3)
    group.disconnected.clear()
    leader.peer_reset(3)
    group.deliver()
    assert log_of(group[3]) == log_of(leader)


# ---- commit notices and idleness ----


def test_commit_notice_waits_for_the_next_append_or_tick() -> None:
    """A message for each commit would wake followers twice."""
    group = Group.of(3)
    leader = group.elect(1)
    group.advance(60.0)
    leader.propose(PARTS, b"x")
    group.deliver()
    assert (leader.commit_index, group[2].commit_index) == (2, 1)
    assert leader.next_deadline_ms() <= group.now
    leader.propose(PARTS, b"y")
    group.deliver()
    assert group[2].commit_index == 2
    group.advance(20.0)
    assert group[2].commit_index == 3


def test_commit_notice_can_be_forced() -> None:
    """A read on the follower may wait for it."""
    group = Group.of(3)
    leader = group.elect(1)
    leader.send_commit_index(2)
    group.deliver()
    assert (group[2].commit_index, group[3].commit_index) == (1, 0)
    leader.send_commit_index(2)
    assert leader.take_output() is None


def test_idle_leader_needs_no_tick() -> None:
    """Once all followers are up to date, a group costs nothing."""
    group = Group.of(3)
    leader = group.elect(1)
    group.advance(60.0)
    assert leader.next_deadline_ms() == float("inf")
    leader.propose(PARTS, b"x")
    leader.take_output()
    assert group.now < leader.next_deadline_ms() <= group.now + leader.options.retry_ms


def test_leader_sends_nothing_to_an_unreachable_follower() -> None:
    """An unreachable follower costs nothing.  On a new link it is probed at once."""
    group = Group.of(3)
    leader = group.elect(1)
    group.disconnected.add(3)
    leader.peer_lost(3)
    leader.propose(PARTS, b"x")
    group.deliver()
    group.advance(60.0)
    assert leader.next_deadline_ms() == float("inf")
    group.disconnected.clear()
    leader.peer_reset(3)
    group.deliver()
    assert log_of(group[3]) == [1, 1]


def test_lost_append_is_detected_by_a_probe() -> None:
    """A follower whose reply is overdue is probed, without sending the entries again."""
    group = Group.of(3)
    leader = group.elect(1)
    group.advance(60.0)
    leader.propose(PARTS, b"x")
    group.deliver(lambda envelope: envelope[1] != 3)
    seen: list[AppendEntries] = []

    def note(envelope: tuple[int, int, object]) -> bool:
        if envelope[1] == 3 and isinstance(envelope[2], AppendEntries):
            seen.append(envelope[2])
        return True

    group.now += TIMEOUT_MS
    leader.tick(group.now)
    group.deliver(note)
    assert [len(message.entries) for message in seen] == [0, 1]
    assert log_of(group[3]) == [1, 1]


# ---- a whole group against many histories ----


def test_logs_are_equal_after_changes_of_leader() -> None:
    """Leaders change while entries are partly replicated.  In the end all logs are equal and committed."""
    group = Group.of(5)
    for turn in range(12):
        leader = group.elect(turn % 5 + 1)
        cut = {(turn + 2) % 5 + 1, (turn + 3) % 5 + 1} - {leader.node_id}
        group.disconnected = cut
        for _ in range(turn % 3 + 1):
            leader.propose(PARTS, b"%d" % turn)
        group.deliver()
        group.disconnected = set()
        for node in group.leaders():
            for peer in cut:
                group[node].peer_reset(peer)
        group.deliver()
    group.advance(2 * TIMEOUT_MS)
    logs = {tuple(log_of(raft)) for raft in group.rafts.values()}
    assert len(logs) == 1
    assert {raft.commit_index for raft in group.rafts.values()} == {group[1].last_index}


def test_vote_request_is_sent_after_its_log_is_durable() -> None:
    """The last entry in a vote request is durable when the request is sent."""
    raft = raft_of(1, 1)
    raft.step(2, append(1, 2, 1, 1), 10.0)
    raft.leader_lost(11.0)
    raft.tick(2000.0)
    raft.step(3, VoteReply(2, True, True), 2000.0)
    output = raft.take_output()
    assert output is not None
    assert output.messages_after_sync[-1] == (3, RequestVote(2, False, 3, 1, False))


def test_options_with_contradicting_limits_are_refused() -> None:
    """The relations between limits are checked."""
    from redraft.base.errors import ConfigError

    for wrong in (
        {"election_timeout_ms": 0.0},
        {"inflight_appends_max": 0},
        {"append_bytes_max": 0},
        {"append_bytes_max": 2, "inflight_bytes_max": 1},
    ):
        with pytest.raises(ConfigError):
            RaftOptions(**wrong)


def test_logs_use_the_notation_of_figure_7() -> None:
    """The notation of these tests."""
    assert terms_of(MemoryLog(entries_of(1, 1, 2))) == [1, 1, 2]


# ---- spare followers ----


def with_deferred_entries(options: RaftOptions | None = None) -> tuple[Group, Raft]:
    """Return a group whose leader has committed three entries without node 3."""
    group = Group.of(3, options)
    leader = group.elect(1)
    for _ in range(3):
        leader.propose(PARTS, b"1234")
        leader.defer({3})
        group.deliver()
    assert leader.commit_index == leader.last_index == group[3].last_index + 3
    return group, leader


def test_spare_follower_gets_its_entries_in_one_append_with_the_next_tick() -> None:
    _group, leader = with_deferred_entries()
    assert leader.next_deadline_ms() <= leader.now_ms
    leader.tick(leader.now_ms)
    (message,) = [message for to, message in sent(leader) if to == 3]
    assert isinstance(message, AppendEntries)
    assert (len(message.entries), message.commit_index) == (3, leader.last_index)


@pytest.mark.parametrize(
    "cause",
    [
        Raft.send_deferred,
        lambda leader: leader.send_commit_index(3),
        lambda leader: leader.peer_reset(3),
        lambda leader: leader.transfer(3, leader.now_ms),
        lambda leader: leader.change((1, 3)),
        lambda leader: leader.propose(PARTS, b"12345"),
    ],
    ids=["late quorum", "read", "new link", "transfer", "membership", "size"],
)
def test_spare_follower_gets_its_entries_before_the_tick(cause: Callable[[Raft], object]) -> None:
    group, leader = with_deferred_entries(RaftOptions(TIMEOUT_MS, deferred_bytes_max=16))
    committed = leader.commit_index
    cause(leader)
    group.deliver()
    assert group[3].commit_index >= committed


def test_follower_that_has_lost_entries_counts_for_nothing_until_it_has_them_again() -> None:
    group = Group.of(3)
    leader = group.elect(1)
    index = leader.propose(PARTS, b"acknowledged")
    group.deliver()
    group.rafts[2] = raft_of(leader.term, node_id=2)
    leader.peer_reset(2)
    group.deliver(lambda envelope: not getattr(envelope[2], "entries", ()))
    assert leader.durable_index(2) == 0
    assert (leader.take_lost_index(2), leader.take_lost_index(2)) == (index, 0)
    group.advance(4 * TIMEOUT_MS)
    assert group[2].last_index == leader.durable_index(2) == index
