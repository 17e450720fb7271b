"""Elections: votes, pre-votes and CheckQuorum (Raft §5.2, §5.4.1; thesis §4.2.3, §6.2, §9.6).

A campaign has two rounds.  The pre-vote changes no state.  Only a node that could win increments its term, so
a node that was partitioned does not disturb the others when it returns.

Invariant: a node votes once per term, and a vote is durable before it is sent or counted.  This includes a
candidate's vote for itself.
"""

from __future__ import annotations

from msgspec.structs import astuple

from redraft.base.rare_states import reached
from redraft.raft import log_handover
from redraft.raft.log_view import is_up_to_date
from redraft.raft.membership import may_campaign
from redraft.raft.messages import AppendEntries, RequestVote, TimeoutNow, VoteReply
from redraft.raft.quorum import VoteResult
from redraft.raft.replication import begin_term
from redraft.raft.state import NEVER_MS, Role, State


def tick_election(state: State, now_ms: float) -> None:
    """Campaign when the election timer expires (§5.2), or when the last campaign had no result."""
    if now_ms >= state.deadline_ms:
        state.consult_liveness()
    if now_ms < state.deadline_ms:
        return
    if now_ms < state.may_vote_from_ms:
        reached("a promise delays a campaign")
        # Voting for itself could also break a promise that this node made before its restart.
        state.deadline_ms = state.may_vote_from_ms + state.random() * state.options.leader_lost_delay_ms
        return
    if may_campaign(state):
        campaign(state, now_ms)
    else:
        state.become_follower(state.term, 0, now_ms)
        state.restart_timer(now_ms)
        if state.is_uninitialized:
            log_handover.offer_to_voters(state)


def on_leader_lost(state: State, now_ms: float) -> None:
    """Campaign soon after losing the link to the leader.  The pre-vote shows whether others lost theirs.

    This does nothing if leases are enabled, because they rely on no node campaigning early.
    """
    if state.options.lease or state.role is not Role.FOLLOWER:
        return
    state.leave_role()
    state.heard_ms = NEVER_MS
    state.deadline_ms = min(state.deadline_ms, now_ms + state.random() * state.options.leader_lost_delay_ms)


def campaign_early(state: State, now_ms: float) -> None:
    """Expire the election timer now, unless it protects a leader or a lease.

    A sole voter has no other leader to wait for, and a replica in term 0 has never supported a leader.  The
    node still waits after a restart (`may_vote_from_ms`).  It also waits for a leader that is removing
    itself, which leads until the sole voter's configuration is committed.
    """
    if state.role not in (Role.FOLLOWER, Role.PRE_CANDIDATE) or state.is_sticky(now_ms):
        return
    is_alone = state.configuration.count_votes({state.node_id: True}) is VoteResult.WON
    if is_alone or state.term == 0:
        state.deadline_ms = now_ms
        tick_election(state, now_ms)


def campaign(state: State, now_ms: float) -> None:
    """Start a pre-vote for the next term."""
    assert state.role is not Role.LEADER
    state.leave_role()
    state.role = Role.PRE_CANDIDATE
    _request_votes(state, now_ms, state.term + 1, pre_vote=True, transfer=False)


def start_election(state: State, now_ms: float, *, transfer: bool) -> None:
    """Increment the term, vote for this node and request the other votes (§5.2)."""
    assert state.role is not Role.LEADER
    state.leave_role()
    state.role = Role.CANDIDATE
    state.save(state.term + 1, state.node_id)
    _request_votes(state, now_ms, state.term, pre_vote=False, transfer=transfer)


def _request_votes(state: State, now_ms: float, term: int, *, pre_vote: bool, transfer: bool) -> None:
    state.deadline_ms = now_ms + state.options.campaign_retry_ms * (1.0 + state.random())
    last_index = state.log.last_index
    request = RequestVote(term, pre_vote, last_index, state.log.term(last_index), transfer)
    for peer in state.configuration.nodes:
        if peer == state.node_id or not state.configuration.is_voter(peer):
            continue
        if pre_vote:
            state.send(peer, request)
        else:
            # The request reveals this node's vote for itself, which must be durable (figure 2).
            state.send_after_sync(peer, request)
    if pre_vote:
        _record_vote(state, state.node_id, True, now_ms)


def on_durable(state: State, saved_term: int) -> None:
    """Count a candidate's vote for itself, now that the vote in `saved_term` is durable.

    If the vote counted earlier, a sole voter could lead a term, crash, and lead the same term again.
    """
    if saved_term == state.term and state.node_id not in state.votes:
        _record_vote(state, state.node_id, True, state.now_ms)


def _record_vote(state: State, voter: int, granted: bool, now_ms: float) -> None:
    state.votes[voter] = granted
    result = state.configuration.count_votes(state.votes)
    if result is VoteResult.WON:
        if state.role is Role.PRE_CANDIDATE:
            start_election(state, now_ms, transfer=False)
        else:
            begin_term(state, now_ms)
    elif result is VoteResult.LOST:
        # Leave the retry timer running, since another candidate may win before it expires.
        state.leave_role()
        state.role = Role.FOLLOWER


def on_request_vote(state: State, sender: int, message: RequestVote, now_ms: float) -> None:
    """Grant or deny a candidate's request for a vote or a pre-vote."""
    term, pre_vote, last_log_index, last_log_term, transfer = astuple(message)
    if term < state.term:
        # The candidate must learn the newer term, or it would ask forever (figure 2, RequestVote 1).
        _reply(state, sender, VoteReply(state.term, pre_vote, False))
        return
    if not transfer and (now_ms < state.may_vote_from_ms or state.is_sticky(now_ms)):
        _reject_disruptive(state, sender, pre_vote)
        return
    if term > state.term and not pre_vote:
        state.become_follower(term, 0, now_ms)
    free = term > state.term or (state.voted_for in (0, sender) and state.leader_id in (0, sender))
    is_outdated = not is_up_to_date(state.log, last_log_index, last_log_term)
    if state.abstains or not free or is_outdated:
        _reply(state, sender, VoteReply(state.term, pre_vote, False))
        if is_outdated:
            log_handover.offer(state, sender, last_log_index, last_log_term)
        return
    if pre_vote:
        # Give the candidate time to win, or two nodes that lost the leader together would split the vote.
        not_before_ms = now_ms + state.options.leader_lost_delay_ms
        state.deadline_ms = max(state.deadline_ms, not_before_ms)
    else:
        if state.voted_for != sender:
            state.save(term, sender)
        state.restart_timer(now_ms)
    _reply(state, sender, VoteReply(term, pre_vote, True))


def _reply(state: State, sender: int, reply: VoteReply) -> None:
    if reply.pre_vote:
        state.send(sender, reply)
    else:
        state.send_after_sync(sender, reply)


def _reject_disruptive(state: State, sender: int, pre_vote: bool) -> None:
    """Deny a vote without adopting its term, while in contact with a leader or a quorum (thesis §4.2.3).

    A leader replies with an empty append, so that the candidate follows it again.  A candidate with a higher
    term rejects that append and thereby forces an election, without which it could never rejoin.  A candidate
    that was removed from the group gets no append.
    """
    if state.role is Role.LEADER and sender in state.configuration.nodes:
        prev_index = state.log.last_index
        prev_term = state.log.term(prev_index)
        state.send(sender, AppendEntries(state.term, prev_index, prev_term, state.commit_index, ()))
    elif pre_vote:
        state.send(sender, VoteReply(state.term, True, False))


def on_vote_reply(state: State, sender: int, message: VoteReply, now_ms: float) -> None:
    """Count a vote or a pre-vote, unless it belongs to an earlier campaign."""
    term, pre_vote, granted = astuple(message)
    if term > state.term and not (pre_vote and granted):
        state.learn_term(sender, term, now_ms)
    elif pre_vote and state.role is Role.PRE_CANDIDATE:
        if term == state.term + 1 if granted else term == state.term:
            _record_vote(state, sender, granted, now_ms)
    elif not pre_vote and state.role is Role.CANDIDATE and term == state.term:
        _record_vote(state, sender, granted, now_ms)


def on_timeout_now(state: State, message: TimeoutNow, now_ms: float) -> None:
    """Accept a leadership transfer by starting an election without a pre-vote (thesis §3.10)."""
    if message.term == state.term and state.role is Role.FOLLOWER and may_campaign(state):
        start_election(state, now_ms, transfer=True)


def check_quorum(state: State, contact_ms: float, now_ms: float) -> None:
    """Step down as leader after an election timeout without contact with a quorum (thesis §6.2)."""
    if state.role is not Role.LEADER:
        return
    # A sole voter's contact time is infinite.  Cap it, because more voters may be added later.
    state.quorum_contact_ms = max(state.quorum_contact_ms, min(contact_ms, now_ms))
    if now_ms - state.quorum_contact_ms >= state.options.election_timeout_ms:
        reached("a leader loses its quorum")
        state.become_follower(state.term, 0, now_ms)
