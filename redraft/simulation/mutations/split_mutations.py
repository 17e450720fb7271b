"""Mutations of in-place splits: the parent's log entries, and how a node derives the child's state."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from redraft.node.control.divisions import Divisions
from redraft.node.control.split_driver import SplitDriver
from redraft.node.hosting.replica_loader import ReplicaLoader
from redraft.replica import apply, division
from redraft.replica.apply import Applier
from redraft.replica.state.splits import SplitStep, apply_step, outgoing_of
from redraft.simulation.mutations.registry import mutation
from redraft.simulation.world.patching import replaced
from redraft.storage.keyspace.group_votes import GroupVotes
from redraft.storage.keyspace.keyspace import Keyspace
from redraft.storage.keyspace.slot_ownership import SplitPoint


@mutation("BEGIN freezes the slots that are split off")
def split_slots_not_frozen() -> Iterator[None]:
    def apply_unfrozen(keyspace: Keyspace, step: SplitStep, point: SplitPoint) -> None:
        apply_step(keyspace, step, point)
        if keyspace.ownership is not None and (outgoing := outgoing_of(keyspace, step.migration)) is not None:
            outgoing.frozen = False
            keyspace.set_ownership(keyspace.ownership)

    with replaced(apply, apply_step=apply_unfrozen):
        yield


@mutation("BEGIN has no effect while a transaction has a vote on the slots")
def split_despite_a_transaction() -> Iterator[None]:
    def apply_anyway(keyspace: Keyspace, step: SplitStep, point: SplitPoint) -> None:
        with replaced(GroupVotes, concern=lambda _votes, _slots: False):
            apply_step(keyspace, step, point)

    with replaced(apply, apply_step=apply_anyway):
        yield


@mutation("END is proposed only when the new group has committed an entry")
def split_ends_before_new_group_commits() -> Iterator[None]:
    with replaced(SplitDriver, _await_first_commit=lambda *_: None):
        yield


@mutation("a replica divides before it applies END")
def end_applied_before_division() -> Iterator[None]:
    with replaced(Divisions, may_end=lambda _divisions, _parent, _child: True):
        yield


@mutation("the parent's snapshot and log stay until the new group's first state is on disk")
def parent_saved_before_new_group() -> Iterator[None]:
    with replaced(Divisions, _borrow=lambda _divisions, _child, _parent: None):
        yield


@mutation("a node that has lost a new group's first state with its process divides again")
def first_state_not_made_again() -> Iterator[None]:
    def is_possible(divisions: Divisions, expected: Any) -> bool:
        return expected.child not in divisions._loader.stateless and original(divisions, expected)

    original = Divisions._is_possible
    with replaced(Divisions, _is_possible=is_possible):
        yield


@mutation("only a node that has never had the new group's state divides")
def replayed_split_divides_again() -> Iterator[None]:
    with replaced(Divisions, _is_due=lambda _divisions, _record: True):
        yield


@mutation("an initial voter that has missed the split votes before it has a snapshot")
def voter_without_first_state_abstains() -> Iterator[None]:
    def make_blank(loader: ReplicaLoader, group: Any) -> Any:
        replica = original(loader, group)
        replica.raft.votes_uninitialized = False
        return replica

    original = ReplicaLoader.make_blank
    with replaced(ReplicaLoader, make_blank=make_blank):
        yield


@mutation("the new group's clock goes on from the parent's")
def split_forgets_the_clock() -> Iterator[None]:
    def inherit(parent: Applier, migration: int, child: Applier) -> list[int]:
        slots = original(parent, migration, child)
        child.clock_ms = child.clock_offset_ms = 0
        return slots

    original = division._inherit
    with replaced(division, _inherit=inherit):
        yield
