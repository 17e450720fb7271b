"""AppendEntries on the follower (Raft §5.3): check consistency, truncate, append, advance commit_index.

Invariant: entries up to commit_index are never truncated.  Acknowledgements are sent after the log is synced.
"""

from __future__ import annotations

from redraft.base.rare_states import reached
from redraft.raft.entry import Entry
from redraft.raft.log_view import find_conflict_by_term
from redraft.raft.membership import configurations_in, update_configurations
from redraft.raft.messages import AppendEntries, AppendReply, Received, VoteReply
from redraft.raft.state import FOLLOWER, LEADER, State


def on_append_entries(state: State, sender: int, message: AppendEntries, now_ms: float) -> None:
    """Handle an AppendEntries from the leader of the current term or of a newer term."""
    if message.term > state.term or state.role is not FOLLOWER or state.leader_id != sender:
        follow(state, sender, message.term, now_ms)
    elif now_ms > state.heard_ms:
        state.heard_ms = now_ms
        state.deadline_ms = now_ms + state.timeout_ms

    if state.wants_snapshot or (state.is_uninitialized and not _helps_to_commit(state, message)):
        reject_uninitialized(state, sender)
        return
    prev_index, prev_term, entries = message.prev_log_index, message.prev_log_term, message.entries
    log = state.log
    last_index = log.last_index
    if prev_index < state.commit_index:
        # Skip committed entries: they match a current leader's (Raft §5.4.3), and may be compacted here.
        known = state.commit_index - prev_index
        if known >= len(entries) or entries[known - 1].term != log.term(state.commit_index):
            acknowledge_committed(state, sender)
            return
        entries = entries[known:]
        prev_index = state.commit_index
    elif prev_index > last_index or log.term(prev_index) != prev_term:
        # §5.3: "Reply false if log doesn't contain an entry at prevLogIndex whose term matches prevLogTerm".
        hint_index, hint_term = find_conflict_by_term(log, prev_index, prev_term, state.commit_index)
        state.send_after_sync(sender, AppendReply(state.term, False, prev_index, hint_index, hint_term))
        return

    match_index = prev_index + len(entries)
    if entries:
        assert entries[0].index == prev_index + 1
        if prev_index < last_index:
            entries = new_entries(state, entries)
        if entries:
            found = configurations_in(entries)
            log.append(entries)
            if found or state.configurations[-1][0] >= entries[0].index:
                update_configurations(state, entries[0].index, found)
            state.wrote = True
            if state.lease is not None:
                state.send(sender, Received(state.term, match_index))
    # Commit "min(leaderCommit, index of last new entry)", since later entries may not be the leader's.
    commit_index = message.commit_index if message.commit_index < match_index else match_index
    if commit_index > state.commit_index and not state.is_uninitialized:
        state.commit_index = commit_index
    acknowledge(state, sender, match_index)


def _helps_to_commit(state: State, message: AppendEntries) -> bool:
    """Return whether an uninitialized replica should take an append instead of asking for a snapshot.

    It can use only a snapshot that reaches its log, lists it and has at least one entry.  A leader that has
    restarted may not know that so much is committed, and may need this replica's acknowledgement to find out.
    """
    return state.votes_uninitialized and message.commit_index < max(state.configuration_index, 1)


def new_entries(state: State, entries: tuple[Entry, ...]) -> tuple[Entry, ...]:
    """Return `entries` without the prefix that the log already contains.

    A delayed append may end before the log does, so only a conflict may truncate the log (§5.3).
    """
    log = state.log
    last_index = log.last_index
    for position, entry in enumerate(entries):
        if entry.index > last_index:
            return entries[position:]
        if log.term(entry.index) != entry.term:
            assert entry.index > state.commit_index, "an append conflicts with a committed entry"
            reached("a follower replaces conflicting entries")
            return entries[position:]
    return ()


def acknowledge(state: State, sender: int, match_index: int) -> None:
    """Queue an acknowledgement, merging it with the previous one if that has not been sent yet."""
    awaiting_sync = state.messages_after_sync
    if awaiting_sync:
        to, last = awaiting_sync[-1]
        if to == sender and isinstance(last, AppendReply) and last.success and last.term == state.term:
            if last.match_index < match_index:
                awaiting_sync[-1] = (to, AppendReply(state.term, True, match_index, 0, 0))
            return
    awaiting_sync.append((sender, AppendReply(state.term, True, match_index, 0, 0)))


def acknowledge_committed(state: State, sender: int) -> None:
    """Acknowledge the committed entries without having compared them with the leader's.

    A snapshot can become durable before the term in which its entries were committed.  After a crash, the
    replica may therefore follow a deposed leader that has other entries (figure 8).  That leader can tell
    from the last entry's term.
    """
    index = state.commit_index
    if (term := state.log.term(index)) == state.term:
        acknowledge(state, sender, index)
    else:
        state.send_after_sync(sender, AppendReply(state.term, True, index, 0, term))


def reject_stale_term(state: State, sender: int) -> None:
    """Send the current term to a stale leader, so that it steps down (figures 2 and 13, rule 1).

    The answer is a denied pre-vote, which says nothing about the log.  The sender may lead the current term
    by now, and would take an AppendReply for the answer to one of this term's appends.
    """
    reached("a follower rejects a deposed leader")
    state.send_after_sync(sender, VoteReply(state.term, pre_vote=True, granted=False))


def reject_uninitialized(state: State, sender: int) -> None:
    """Ask the leader for a snapshot, because this replica is uninitialized or stalled.

    The request is a rejection of index 0, which every initialized log matches.  Its hint is the entry that
    the snapshot must cover: the stalled entry, or the end of the log that the replica lost.
    """
    index = state.stalled_index or state.commit_index
    state.send_after_sync(sender, AppendReply(state.term, False, 0, index, state.log.term(index)))


def follow(state: State, leader_id: int, term: int, now_ms: float) -> None:
    """Follow the leader of `term`, which must be at least the current term."""
    if term > state.term or state.role is not FOLLOWER or state.leader_id != leader_id:
        two_leaders = term == state.term and (state.role is LEADER or state.leader_id)
        assert not two_leaders, f"two leaders in term {term}: {state.leader_id} and {leader_id}"
        state.become_follower(term, leader_id, now_ms)
    else:
        state.hear_leader(now_ms)
