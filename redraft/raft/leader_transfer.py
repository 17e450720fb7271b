"""Leadership transfer (thesis §3.10): wait until the target has the whole log, then tell it to campaign.

During a transfer the leader accepts no proposals.  After an election timeout it gives up and resumes.  A
transfer ends the lease for the rest of the term, because voters support the target even if they have just
heard from the leader.  For the same reason, it waits until the followers' read leases have ended.
"""

from __future__ import annotations

from redraft.base.rare_states import reached
from redraft.raft import read_leases
from redraft.raft.messages import TimeoutNow
from redraft.raft.state import State


def begin_transfer(state: State, target: int, now_ms: float) -> None:
    """Start to transfer leadership to `target`, which must be another voter in the newest configuration."""
    assert target in state.progress
    assert target in state.configuration.voters
    state.transferring_to = target
    state.transferred_in_term = True
    state.transfer_deadline_ms = now_ms + state.options.election_timeout_ms
    read_leases.revoke(state)
    try_transfer(state)


def try_transfer(state: State) -> None:
    """Tell the target of the leadership transfer to campaign, if its log is up to date."""
    progress = state.progress[state.transferring_to]
    if progress.match_index == state.log.last_index and not state.grants:
        state.send(state.transferring_to, TimeoutNow(state.term))
        if not state.configuration.is_voter(state.node_id):
            # A removed leader gets neither a vote request nor appends from the next leader.
            state.become_follower(state.term, 0, state.now_ms)


def abort_transfer(state: State) -> None:
    """Abandon a leadership transfer, and step down if this node is no longer a voter."""
    reached("a leadership transfer is abandoned")
    state.transferring_to = 0
    if state.is_settled and not state.configuration.is_voter(state.node_id):
        state.become_follower(state.term, 0, state.now_ms)


def transfer_to_best_voter(state: State) -> None:
    """Hand leadership to the reachable voter with the longest log, or step down if none is reachable."""
    if state.transferring_to:
        return
    candidates = [voter for voter in state.configuration.voters if state.progress[voter].reachable]
    if candidates:
        target = max(candidates, key=lambda voter: state.progress[voter].match_index)
        begin_transfer(state, target, state.now_ms)
    else:
        state.become_follower(state.term, 0, state.now_ms)
