"""Mutations of the cluster time, and of how a group's clock follows it."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any

from msgspec.structs import replace

from redraft.node.control import migration_driver
from redraft.node.peers.clock_sync import ClockSync
from redraft.node.runtime.cluster_time import ClusterTime, Reading
from redraft.node.runtime.context import NodeContext
from redraft.replica.state import group_transactions, prediction
from redraft.simulation.mutations.registry import mutation
from redraft.simulation.world.patching import replaced
from redraft.storage.engine.value_record import NEVER
from redraft.transactions.reads import single_reads
from redraft.transactions.workspace import read_set
from redraft.transactions.workspace.read_set import ReadSet


@mutation("only a majority of all machines' clocks moves the cluster time")
def median_of_linked_clocks() -> Iterator[None]:
    update = ClusterTime.update

    def by_median(self: ClusterTime, readings: Sequence[Reading], _machines: int, now_ms: float) -> None:
        update(self, [sorted(readings)[(len(readings) - 1) // 2]], 1, now_ms)

    with replaced(ClusterTime, update=by_median):
        yield


@mutation("a node that starts takes the steady time of its peers, even if the clocks show another")
def new_node_goes_by_the_clocks() -> Iterator[None]:
    with replaced(ClusterTime, hear=lambda *_arguments, **_options: None):
        yield


@mutation("a late answer widens the reading of a peer's time, and doesn't make it earlier")
def delay_counts_as_lag() -> Iterator[None]:
    hear = ClusterTime.hear

    def at_face_value(self: ClusterTime, steady: Reading, *arguments: Any, is_settled: bool) -> None:
        hear(self, (steady[0], steady[0]), *arguments, is_settled=is_settled)

    with replaced(ClusterTime, hear=at_face_value):
        yield


@mutation("one record in the topology tells all groups of a step of the clocks")
def groups_follow_steps_alone() -> Iterator[None]:
    with (
        replaced(ClusterTime, allow_records=lambda _self, _is_allowed: None),
        replaced(ClusterTime, close_unrecorded_gap=lambda _self, **_options: None),
        replaced(migration_driver, CLOCK_WAITS_MAX=0),
    ):
        yield


@mutation("a group that lags logs that without changing its offset from Unix time")
def lag_moves_expiry_times() -> Iterator[None]:
    with replaced(ClockSync, _is_lag=lambda *_arguments: False):
        yield


@mutation("TIME follows a recorded step, as the Unix times in commands do")
def time_ignores_steps() -> Iterator[None]:
    with replaced(NodeContext, wall_ms=lambda context: context.now_ms() + context.cluster_time.followed_ms):
        yield


@mutation("all groups execute a transaction at the latest time of its votes")
def groups_commit_at_their_votes() -> Iterator[None]:
    with (
        replaced(group_transactions, clock_at=lambda vote, _time_ms: vote.clock_ms),
        replaced(prediction, clock_at=lambda vote, _time_ms: vote.clock_ms),
    ):
        yield


@mutation("a group's clock advances to the time at which it executes a transaction")
def clock_stays_behind_commit() -> Iterator[None]:
    with replaced(group_transactions, _as_of=lambda _ctx, vote, clock_ms: replace(vote, clock_ms=clock_ms)):
        yield


@mutation("a transaction is left out if a watched key expires by its time")
def watched_key_expires_during_vote() -> Iterator[None]:
    with replaced(group_transactions, next_expiry_of=lambda _record: NEVER):
        yield


@mutation("groups read no earlier than the latest time that any of them had reached")
def groups_read_at_their_clocks() -> Iterator[None]:
    with replaced(single_reads, ONE_TIME=NEVER):
        yield


@mutation("a run on a workspace uses one time for all groups")
def workspace_uses_each_clock() -> Iterator[None]:
    with replaced(read_set, CLOCK_AHEAD_MS_MAX=-NEVER):
        yield


@mutation("a run is repeated if a group that it has viewed later shows that its keys have expired")
def later_view_ignored() -> Iterator[None]:
    with replaced(ReadSet, confirm_time=lambda *_arguments, **_options: True):
        yield
