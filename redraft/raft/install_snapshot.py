"""InstallSnapshot on the follower (Raft §7, figure 13).

The driver stores the chunks.  It asks the core whether each one is needed and reports when the snapshot is
durable.  Only then may the log discard the entries that it covers.  The leader's side is in `replication`.

Invariant: a snapshot contains only committed entries.  So it never removes a committed entry, nor entries
that follow a matching one (figure 13, rule 6).

A replica without room for a snapshot may *discard* its state first.  The driver then creates a new core that
is uninitialized, but has the same log and `votes_uninitialized`.

- It votes as before.  Raft's safety rests on logs, terms and votes, which it has kept.
- It discards only if its log lacks a committed entry, so at that moment a quorum has newer data.
- It never campaigns.  If its log later becomes the best, it passes that on instead (`log_handover`).
- Its commit_index stays at the start of its log.  It applies nothing, and takes any snapshot from there on,
  however far its uncommitted entries go.
"""

from __future__ import annotations

from redraft.base.rare_states import reached
from redraft.raft.configuration import Configuration
from redraft.raft.follower import (
    acknowledge_committed,
    follow,
    reject_stale_term,
    reject_uninitialized,
)
from redraft.raft.log_view import matches_term
from redraft.raft.membership import is_removed
from redraft.raft.messages import InstallSnapshot
from redraft.raft.state import Role, State


def on_install_snapshot(state: State, sender: int, message: InstallSnapshot, now_ms: float) -> bool:
    """Return True if the driver should store a snapshot chunk, or else queue a reply and return False."""
    if message.term < state.term:
        reject_stale_term(state, sender)
        return False
    follow(state, sender, message.term, now_ms)
    if takes_snapshot(state, message):
        return True
    if state.is_uninitialized:
        reject_uninitialized(state, sender)
    else:
        # The log already contains the snapshot's entries, and the snapshot proves them committed.
        state.commit_index = max(state.commit_index, message.index)
        acknowledge_committed(state, sender)
    return False


def takes_snapshot(state: State, message: InstallSnapshot) -> bool:
    """Return whether a replica has use for a snapshot, whoever sends it, and has reached the sender's term.

    The leader of an earlier term may have other entries than the snapshot (figure 8).  It would take the
    acknowledgement of the snapshot for one of its own entries.
    """
    index = message.index
    if message.term > state.term:
        return False
    if state.is_uninitialized:
        return index >= state.commit_index
    return 0 < state.stalled_index <= index or (
        index > state.commit_index and not matches_term(state.log, index, message.snapshot_term)
    )


def may_discard(state: State, message: InstallSnapshot) -> bool:
    """Return whether a replica may discard its state to make room for a snapshot."""
    return (
        not state.is_uninitialized
        and state.role is not Role.LEADER
        and message.index > state.commit_index
        and not matches_term(state.log, message.index, message.snapshot_term)
    )


def may_restore(state: State, index: int, configuration: Configuration) -> bool:
    """Return whether a snapshot can be restored without losing acknowledged entries.

    A leader restores none, and an uninitialized replica only a snapshot that lists it as a member.
    """
    if state.is_uninitialized:
        return index >= state.commit_index and state.node_id in configuration.nodes
    return state.role is not Role.LEADER and (index > state.commit_index or 0 < state.stalled_index <= index)


def restore(state: State, index: int, term: int, configuration: Configuration) -> bool:
    """Replace the log up to (index, term) with a durable snapshot, or return False if it is stale."""
    if not may_restore(state, index, configuration):
        return False
    assert configuration.voters
    if state.role is not Role.FOLLOWER:
        reached("a candidate restores a snapshot")
        state.become_follower(state.term, 0, state.now_ms)
    later: list[tuple[int, Configuration]] = []
    if matches_term(state.log, index, term):
        reached("a restored snapshot matches the log")
        state.log.compact(index)
        later = [known for known in state.configurations if known[0] > index]
    else:
        state.log.restore(index, term)
    state.set_configurations(index, configuration, later)
    state.commit_index = max(state.commit_index, index)
    state.stalled_index, state.wants_snapshot = 0, False
    state.wrote = True
    if state.leader_id:
        acknowledge_committed(state, state.leader_id)
    return True


def may_retire(state: State, index: int, term: int) -> bool:
    """Return whether this node's removal from the group is committed, so that its log may be emptied."""
    return state.role is not Role.LEADER and (is_removed(state) or _joined_before(state, index, term))


def retire(state: State, index: int, term: int) -> bool:
    """Empty the log of a removed replica.  Only term, vote and the position of its commit_index remain.

    (index, term) is a committed entry as of which the node is not a member, according to the group's leader.
    Both are 0 if the replica's own log shows the removal.  Returns False if the node may be a member (again).
    If the node is added later, its replica continues from this state (`State.is_uninitialized`).
    """
    if not may_retire(state, index, term):
        return False
    reached("a removed replica empties its log")
    if index <= state.commit_index:
        index, term = state.commit_index, state.log.term(state.commit_index)
    state.log.restore(index, term)
    state.set_configurations(index, Configuration(), [])
    state.commit_index = index
    state.become_follower(state.term, 0, state.now_ms)
    state.wrote = True
    return True


def _joined_before(state: State, index: int, term: int) -> bool:
    """Return whether every locally known configuration is at or before the committed entry (index, term).

    A configuration with a higher index but an earlier term was never committed (Leader Completeness).
    """
    known = state.configuration_index
    known_term = state.log.term(max(known, state.log.first_index - 1))
    return index > 0 and (known_term, known) <= (term, index)
