"""The table of a node's periodic work, apart from Raft's elections and heartbeats.

A node that only serves requests at a modest rate is *calm*.  Most jobs would then find nothing to do, so they
run at every tick only while it isn't.  A dozing node runs the table twice a second (`redraft.node.doze`).
"""

from __future__ import annotations

from typing import Final

from redraft.base.limits import KIB
from redraft.node.blocking.reservations import RESTATE_MS
from redraft.node.memory import heap_feedback
from redraft.node.parts import NodeParts
from redraft.node.runtime.node_log import NodeLog
from redraft.node.runtime.periodic import CALM_MS, EVERY_TICK, PROMPTLY, Periodic
from redraft.node.runtime.scheduler import Action
from redraft.node.startup.topology_cache import SAVE_MS

OFTEN_MS: Final = 100.0
RECOVERY_MS: Final = 250.0
SELDOM_MS: Final = 500.0
SECOND_MS: Final = 1000.0
CALM_LOG_BYTES: Final = 256 * KIB
"""The most that a calm node writes to its log within CALM_MS."""


class Chores:
    def __init__(self, node: NodeParts, node_log: NodeLog) -> None:
        self._node, self._log = node, node_log
        self._log_end = 0
        self._table = Periodic([*_jobs_of(node), (CALM_MS, self._choose_pace)])
        self.run = self._table.run

    def hurry(self) -> None:
        """Run the jobs at every tick, at least until the node next checks whether it is calm."""
        self._table.hurries = True

    def _choose_pace(self) -> None:
        node, context = self._node, self._node.context
        before, self._log_end = self._log_end, self._log.progress()[2]
        self._table.hurries = bool(
            self._log_end - before > CALM_LOG_BYTES
            or node.topology.current.migrations
            or node.topology.reconfiguring
            or context.semantics < node.semantics_upgrade.newest
            or context.pacer.spent_bytes
            or context.pacer.is_paused
            or not (node.snapshots.idle and node.memory.idle and node.migrations.idle and node.divisions.idle)
        )


def _jobs_of(node: NodeParts) -> list[tuple[float, Action]]:
    """Return a node's periodic jobs with their periods, in the order in which they run."""
    context, now_ms = node.context, node.context.now_ms
    return [
        # Requests
        (EVERY_TICK, node.requests.time_out),
        (OFTEN_MS, lambda: context.overload.measure(forwards=len(node.gateways) > len(node.replicas))),
        (EVERY_TICK, node.free_memory),
        # Health and clocks
        (OFTEN_MS, node.room.measure),
        (OFTEN_MS, node.health.measure),
        (EVERY_TICK, node.health.stalls.follow_log),
        (OFTEN_MS, node.sickness.judge),
        (OFTEN_MS, node.role_fence.follow_log),
        (OFTEN_MS, node.raft_timers.follow_clocks),
        (EVERY_TICK, node.heartbeat.note_health),
        (PROMPTLY, lambda: context.pacer.tick(now_ms(), context.awake.replicas)),
        (SELDOM_MS, node.health.measure_lag),
        (SECOND_MS, lambda: node.clock_sync.follow_steps(node.leaders.led, lambda: node.ready)),
        # Storage
        (SECOND_MS, node.file_check.start_if_due),
        (PROMPTLY, node.snapshots.sender.review_followers),
        (SECOND_MS, node.snapshots.sender.announce),
        (EVERY_TICK, node.snapshots.sources.renew_slice),
        (SELDOM_MS, node.snapshots.checkpoints.find_garbage),
        (SECOND_MS, node.snapshots.defrag.make_room),
        (SELDOM_MS, node.snapshots.free_logs),
        (SECOND_MS, node.snapshots.make_way_for_repairs),
        (SELDOM_MS, node.snapshots.writing_due.start),
        (SECOND_MS, node.weigher.weighing.start),
        (SECOND_MS, node.comparisons.review),
        # Memory.  Checkpoints start last, or they would starve the storage jobs above under heavy writes.
        (10 * SECOND_MS, node.memory.read_system),
        (heap_feedback.CHECK_MS, node.memory.check_heap),
        (SECOND_MS, node.memory.review),
        (PROMPTLY, node.memory.enforce),
        (PROMPTLY, node.snapshots.checkpoints.begin_due),
        # Blocked clients
        (EVERY_TICK, node.blocked_keys.reservations.expire_holds),
        (EVERY_TICK, node.blocked_keys.follow_leaders),
        (RESTATE_MS, node.blocked_keys.restate),
        (RESTATE_MS, node.blocked_keys.forget_silent_nodes),
        (EVERY_TICK, node.blocked_keys.sweep),
        # Keys and messages
        (OFTEN_MS, node.key_usage.resize),
        (EVERY_TICK, node.key_usage.flush_gathered),
        (EVERY_TICK, node.eviction.ask_for_room),
        (OFTEN_MS, node.change_feed.check_leaders),
        (OFTEN_MS, node.change_delivery.review),
        (SECOND_MS, node.change_rules.review),
        (EVERY_TICK, node.publisher.forget_old),
        (PROMPTLY, node.publications.end_overdue),
        # Transactions
        (RECOVERY_MS, lambda: context.transactions.review()),  # noqa: PLW0108 - the front end replaces it
        # Slots, placement and the topology
        (PROMPTLY, node.divisions.begin_possible),
        (SECOND_MS, node.migrations.announce_clients),
        (PROMPTLY, node.migrations.follow_topology),
        (SELDOM_MS, node.migrations.forget_finished),
        (PROMPTLY, node.splits.follow_topology),
        (SELDOM_MS, lambda: node.crash_loops.review(now_ms())),
        (SELDOM_MS, node.leader_balance.balance),
        (SAVE_MS, node.topology.cache.try_to_save),
        (OFTEN_MS, node.reconciler.take_steps),
        (PROMPTLY, node.controller.tick),
        (PROMPTLY, node.semantics_upgrade.switch_if_known),
        (SECOND_MS, node.operations.current),
    ]  # fmt: skip
