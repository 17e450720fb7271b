"""Mutations of the followers' read leases."""

from __future__ import annotations

from collections.abc import Iterator

from msgspec.structs import replace

from redraft.node.peers.group_leaders import GroupLeaders
from redraft.node.requests.leased_reads import LeasedReads, LeasedView
from redraft.raft import read_leases
from redraft.raft.messages import LeaseGrant, LeaseRequest
from redraft.raft.state import State
from redraft.replica.replica import Replica
from redraft.replica.unapplied_writes import UnappliedWrites
from redraft.simulation.mutations.registry import mutation
from redraft.simulation.world.patching import replaced
from redraft.transactions.workspace.read_set import ReadSet

_on_request, _on_grant = read_leases.on_request, read_leases.on_grant
_on_received, _end_ms = read_leases.on_received, read_leases.end_ms


@mutation("a grant ends no later than the leader's own lease")
def grant_outlasts_own_lease() -> Iterator[None]:
    def on_request(state: State, sender: int, message: LeaseRequest, _until_ms: float, clock_ms: int) -> None:
        _on_request(state, sender, message, state.now_ms + 4 * state.options.election_timeout_ms, clock_ms)

    with replaced(read_leases, on_request=on_request):
        yield


@mutation("a leader that steps down doesn't vote until its grants have ended")
def vote_despite_grants() -> Iterator[None]:
    with replaced(State, outwait_grants=lambda _state: None):
        yield


@mutation("a follower's promise not to vote outlasts its leader's claim")
def promise_ends_with_claim() -> Iterator[None]:
    with replaced(GroupLeaders, keep_promises=lambda *_: None):
        yield


@mutation("an entry is committed only after every holder has received it")
def commit_without_holders() -> Iterator[None]:
    with replaced(read_leases, limit_commit=lambda _state, index: index):
        yield


@mutation("a holder counts its lease from the sending of its request")
def lease_counted_from_grant() -> Iterator[None]:
    def on_grant(state: State, sender: int, message: LeaseGrant) -> None:
        late_ms = state.now_ms - message.asked_ms
        _on_grant(state, sender, replace(message, length_ms=message.length_ms + late_ms))

    with replaced(read_leases, on_grant=on_grant):
        yield


@mutation("a holder shortens its lease by the drift of the clocks")
def holder_ignores_drift() -> Iterator[None]:
    with replaced(read_leases, end_ms=lambda state, _drift: _end_ms(state, 0.0)):
        yield


@mutation("a follower ignores the grants that it asked for before it released its lease")
def released_grant_accepted() -> Iterator[None]:
    with replaced(read_leases, on_grant=lambda state, _sender, message: setattr(state, "lease", message)):
        yield


@mutation("a holder reads only once its log reaches the index in the grant")
def grant_index_ignored() -> Iterator[None]:
    def on_grant(state: State, sender: int, message: LeaseGrant) -> None:
        _on_grant(state, sender, replace(message, index=0))

    with replaced(read_leases, on_grant=on_grant):
        yield


@mutation("a transfer waits until the revoked leases have ended")
def revoked_leases_forgotten() -> Iterator[None]:
    with replaced(read_leases, revoke=lambda state: state.grants.clear()):
        yield


@mutation("a lease is renewed only when the holder has every entry from before its request")
def lease_renewed_for_lagging_holder() -> Iterator[None]:
    def on_received(state: State, peer: int, index: int) -> None:
        if peer in state.offers and peer in state.grants:
            state.grants[peer].until_ms = state.offers.pop(peer).until_ms
        _on_received(state, peer, index)

    with replaced(read_leases, on_received=on_received):
        yield


@mutation("a follower that has held up writes gets no lease for a while")
def failed_holder_not_barred() -> Iterator[None]:
    with replaced(read_leases, BARRED_TIMEOUTS=0):
        yield


@mutation("a holder asks the leader if an unapplied entry may write a key of the read")
def unapplied_writes_ignored() -> Iterator[None]:
    with replaced(UnappliedWrites, are_settled=lambda *_: True):
        yield


@mutation("a script at a holder runs again if an unapplied entry may write a key that it has read")
def script_ignores_unapplied_writes() -> Iterator[None]:
    with replaced(ReadSet, has_unsettled_keys=lambda _reads: False):
        yield


@mutation("a holder reads at a time that the group's clock can't have passed")
def holder_clock_stands_still() -> Iterator[None]:
    view = LeasedReads.view

    def at_time_of_grant(leases: LeasedReads, replica: Replica) -> LeasedView | None:
        found, lease = view(leases, replica), replica.raft.lease
        return None if found is None or lease is None else found._replace(clock_ms=lease.clock_ms)

    with replaced(LeasedReads, view=at_time_of_grant):
        yield
