"""Read leases: a leader shares its lease with the followers that have readers.

This follows "Paxos Quorum Leases" (Moraru and others, 2014).  A *holder* knows that its log has every
committed entry, so it can read without asking the leader.  The rules are:

1. A grant ends no later than the leader's own lease, so no other leader is elected while it lasts.  If the
   leader steps down, its followers keep their promises, and it doesn't vote itself until its grants end.
2. The leader commits an entry only after every holder has received it.  A holder reports that before it
   syncs, so its disk delays no write.
3. The grant carries its length.  The leader counts it from the arrival of the request.  The holder counts it
   from the sending, and shortens it by the drift of the clocks.
4. A holder reads only once its log reaches the index in the grant, which covers all earlier commits.
5. The leader revokes all grants before it changes the configuration or transfers its leadership.  Neither
   takes effect until each grant is released or has run out.

Two more rules keep a holder from delaying writes for longer than one lease:

6. The leader grants or renews a lease only when the follower has every entry from before its request.  That
   also proves that the follower's log has no entries that the leader's lacks.
7. A holder that has kept a commit waiting for long gets no further lease for BARRED_TIMEOUTS.

The messages rely on the order of a link.  Losing one costs only time.
"""

from __future__ import annotations

from math import inf, nextafter
from typing import Final

from msgspec.structs import replace

from redraft.base.rare_states import reached
from redraft.raft.messages import LeaseGrant, LeaseRequest, ReleaseLease, RevokeLease
from redraft.raft.state import FOLLOWER, LEADER, Grant, Offer, State

BARRED_TIMEOUTS: Final = 10
"""The number of election timeouts for which a follower gets no lease after it has held up writes."""
OVERDUE_SHARE: Final = 0.2
"""A holder has held up writes if a commit has waited for it for this share of an election timeout."""

# ---- the leader ----


def on_request(state: State, sender: int, message: LeaseRequest, until_ms: float, clock_ms: int) -> None:
    """Offer a voter the rest of the leader's own lease, which ends at `until_ms`."""
    if state.role is not LEADER or message.term != state.term or not _may_grant(state, sender):
        return
    earlier = state.offers.get(sender)
    if earlier is None or earlier.until_ms <= state.now_ms:  # A distant follower must get time to catch up.
        grant = LeaseGrant(state.term, message.asked_ms, until_ms - state.now_ms, 0, clock_ms)
        state.offers[sender] = Offer(grant, until_ms, state.log.last_index)
        on_received(state, sender, 0)


def _may_grant(state: State, peer: int) -> bool:
    return (
        state.committed_in_term
        and state.is_settled
        and not state.transferred_in_term
        and state.configuration.is_voter(peer)
        and state.progress[peer].barred_until_ms <= state.now_ms
    )


def on_received(state: State, peer: int, index: int) -> None:
    """Record that a follower has the entries up to `index`, and grant the offer that has waited for them."""
    if (grant := state.grants.get(peer)) is not None and not grant.is_revoked:
        if index > grant.index:
            _end_wait(state, peer, grant)
        index = grant.index = max(grant.index, index)
    offer = state.offers.get(peer)
    if offer is None or (index := max(index, state.durable_index(peer))) < offer.index:
        return
    del state.offers[peer]
    if offer.until_ms > state.now_ms:
        grant = state.grants.setdefault(peer, Grant(offer.until_ms, max(index, state.commit_index)))
        grant.until_ms = max(grant.until_ms, offer.until_ms)
        state.send(peer, replace(offer.message, index=grant.index))


def limit_commit(state: State, stored_index: int) -> int:
    """Return how many of the entries that a quorum has stored every holder has received."""
    index = stored_index
    for grant in state.grants.values():
        if grant.index < stored_index:
            index, grant.awaited_ms = min(index, grant.index), min(grant.awaited_ms, state.now_ms)
    return index


def _end_wait(state: State, peer: int, grant: Grant) -> None:
    timeout_ms = state.options.election_timeout_ms
    if state.now_ms - grant.awaited_ms > OVERDUE_SHARE * timeout_ms and peer in state.progress:
        state.progress[peer].barred_until_ms = state.now_ms + BARRED_TIMEOUTS * timeout_ms
        state.offers.pop(peer, None)
    grant.awaited_ms = inf


def revoke(state: State) -> None:
    """Ask all holders to release their leases.  No further entry is committed until the leases have ended."""
    state.offers.clear()
    for peer, grant in state.grants.items():
        reached("a leader revokes a read lease")
        grant.is_revoked = True
        state.send(peer, RevokeLease(state.term))


def on_release(state: State, peer: int) -> bool:
    """Forget a follower's offer and grant, and return whether it had a grant."""
    state.offers.pop(peer, None)
    if (grant := state.grants.pop(peer, None)) is not None:
        _end_wait(state, peer, grant)
    return grant is not None


def expire(state: State) -> bool:
    """Forget the grants that have run out, and return whether there were any."""
    ended = [peer for peer, grant in state.grants.items() if grant.until_ms <= state.now_ms]
    for peer in ended:
        _end_wait(state, peer, state.grants.pop(peer))
    return bool(ended)


def next_end_ms(state: State) -> float:
    """Return when the next grant runs out, or infinity."""
    return min([grant.until_ms for grant in state.grants.values()], default=inf)


# ---- a follower ----


def request(state: State) -> None:
    """Ask the leader for a lease, or for a longer one."""
    assert state.role is FOLLOWER
    state.lease_asked_ms = state.now_ms
    state.send(state.leader_id, LeaseRequest(state.term, state.now_ms))


def on_grant(state: State, sender: int, message: LeaseGrant) -> None:
    """Accept a lease, unless this follower has released its leases since it asked for that one.

    The leader relies on earlier acknowledgements for rule 6, but a disk may have lost those entries since.
    """
    is_awaited = state.lease_accepted_from_ms <= message.asked_ms <= state.lease_asked_ms
    has_leaders_log = state.log.term(state.log.last_index) == message.term
    if is_awaited and has_leaders_log and (sender, message.term) == (state.leader_id, state.term):
        state.lease = message


def release(state: State) -> None:
    """Give up the lease and all that were asked for, so that the leader needn't wait for this follower."""
    state.lease, state.lease_accepted_from_ms = None, nextafter(state.lease_asked_ms, inf)
    if state.role is FOLLOWER and state.leader_id:
        state.send(state.leader_id, ReleaseLease(state.term))


def end_ms(state: State, drift: float) -> float:
    """Return until when the follower's log has all committed entries, if clocks differ by at most `drift`."""
    lease = state.lease
    if lease is None or state.log.last_index < lease.index:
        return -inf
    return lease.asked_ms + lease.length_ms * (1 - drift)
