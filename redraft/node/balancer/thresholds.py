"""The thresholds that decide when the balancer acts, and how much it changes at once.

Thresholds come in pairs with a gap between them, which prevents oscillation.  Either one triggers an action
and the other limits it (`surplus` and `fill`, `deficit` and `lean`), or the two trigger opposite actions
(gathering and spreading, splitting and merging).

`REDRAFT CONTROLLER` reports the thresholds under the names of these fields.  They are fixed, except for those
that `redraft.node.control.controller` derives from settings.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from redraft.base.apply_format import GROUPS_MAX
from redraft.base.limits import GIB, MIB
from redraft.node.balancer.plan import DecisionKind

MINUTE_MS: Final = 60_000.0


@dataclass(frozen=True, slots=True, kw_only=True)
class Thresholds:
    """The balancer's tuning parameters.  Raises ValueError for a combination that could oscillate."""

    switched_off: frozenset[DecisionKind] = frozenset()
    """The kinds of decisions that an operator has disabled."""

    dead_after_ms: float = 5 * MINUTE_MS
    """How long a node may be unresponsive before its replicas are replaced.

    This should exceed the time of a reboot, because every replacement costs a snapshot.
    """

    sends_per_node: int = 2
    """The number of new replicas that one leader node may send at a time.

    With two, one transfer runs while the other starts or finishes.
    """

    receives_per_node: int = 4
    """The number of new replicas that one node may receive at a time."""

    restores_at_once: int = 0
    """The cluster-wide number of reconfigurations at which further repairs wait, or 0 for no limit."""

    changes_at_once: int = 0
    """The cluster-wide limit on concurrent replica moves, migrations and splits, or 0 for no limit.

    If there is a limit, no two such changes share a node.  Repairs are exempt.
    """

    disk_reserve: float = 0.1
    """The disk space that must stay free when a node receives a replica, as a fraction of its data.

    A node with less than half of this reserve sheds replicas.
    """

    leader_changes_at_once: int = 4
    """The number of preferred leaders that one plan may change per eight nodes.

    Each change briefly stops its group for a leadership transfer.
    """

    busy_cpu: float = 0.75
    """The fraction of a core at which a node counts as busy and receives replicas only for repairs.

    Balancing and draining pause while the mean over all live nodes is this high.  A leader is saturated if
    its event loop runs or waits for a core for this fraction of the time.
    """

    spread_cpu: float = 0.5
    """The fraction of busy time at which a leader that serves cluster clients counts as saturated.

    This is only two thirds of `busy_cpu`, because a leader also waits for syncs and followers.  Even hundreds
    of writers may not keep it much busier.
    """

    light_cpu: float = 0.375
    """The fraction of busy time up to which a node counts as lightly loaded: half of `busy_cpu`."""

    idle_cpu: float = 0.1
    """Plain clients' cheap commands get a second leader only if most nodes are at most this busy.

    Otherwise forwarding to several leaders would cost the nodes more than they gain.
    """

    replicas_apart: int = 2
    """The difference in two nodes' replica counts that triggers a move.  Less than 2 would oscillate."""

    leaders_apart: int = 2
    """The difference in two nodes' leader counts that triggers a change of preferred leader."""

    shares_apart: float = 0.25
    """The difference between two machines, as a fraction of a share, that is worth a split or a migration."""

    surplus: float = 1.5
    """A group sheds slots if its bytes, requests or keys exceed this multiple of the mean."""

    fill: float = 1.25
    """The multiple of the mean that a group may reach, in any measure, by receiving slots."""

    deficit: float = 0.5
    """A group receives slots if its bytes, requests and keys are all below this fraction of the mean."""

    lean: float = 0.75
    """The fraction of the mean that a group must keep when it gives slots to an underfilled group."""

    least_bytes: float = 64 * MIB
    """The smallest difference from the mean group size that is worth a migration."""

    least_requests: float = 1000.0
    """The smallest difference from the mean requests per second that is worth a migration."""

    least_keys: float = 100_000.0
    """The smallest difference from the mean key count that is worth a migration."""

    steady_after_ms: float = MINUTE_MS
    """How long a group's slots must stay unchanged before its size and load are trusted for balancing."""

    slots_per_move_max: int = 1024
    """The maximum number of slots in one migration, which limits the work that a failure wastes."""

    bytes_per_move_max: float = 1 * GIB
    """The maximum size of one migration.  A single slot may exceed it."""

    merge_bytes_max: float = 4 * GIB
    """The maximum size of one step of a merge, during which other changes of the two groups wait."""

    merge_bytes_per_s: float = 8 * MIB
    """The rate that a merge is expected to reach while the cluster has clients."""

    large_bytes: float = 512 * MIB
    """The total data size above which a cluster is balanced by splits and replica moves, not migrations.

    Slots are gathered into one group only up to half of this size.
    """

    large_memory: float = 0.4
    """The fraction of `maxmemory` above which a cluster also counts as large.

    With spare machines, the same fraction of the smallest machine's memory or disk counts too.
    Below it, a node has room for two copies of all keys, which migrating one large slot can require.
    """

    split_bytes: float = 8 * GIB
    """The size at which groups are split under a fixed layout, and the upper limit of any split size."""

    replicas_per_node: int = 10
    """If an engine can't split in place, groups are split so that each node has about this many replicas."""

    split_bytes_min: float = 512 * MIB
    """The lower limit of that split size.

    More groups mean smaller batches and more distributed transactions.
    """

    split_part: float = 0.125
    """The minimum size of each half of a split by size, as a fraction of the split size."""

    merge_part: float = 0.0625
    """A group is merged if it is smaller than both `least_bytes` and this fraction of the split size."""

    sized_after_ms: float = 3000.0
    """How long a group's slots must stay unchanged before its reported size can trigger a split."""

    splits_at_once: int = 4
    """The number of splits and migrations in progress at which further splits by size wait."""

    groups_led_max: int = 4
    """The number of groups per node at which groups are no longer split for load or for lack of room."""

    groups_max: int = GROUPS_MAX
    """The total number of groups at which splitting stops."""

    groups_min: int = GROUPS_MAX
    """The number of groups at bootstrap.  These first groups are never merged into others."""

    least_commands: float = 20.0
    """The cluster-wide commands per second below which the load is too low to justify a layout change."""

    gather_cluster_share: float = 0.1
    """The largest fraction of commands from cluster clients at which slots and leaders are concentrated."""

    gather_node_share: float = 0.75
    """The fraction of all commands that one node must receive to be made the leader of all its groups.

    This applies only if there are more nodes than a group has replicas.
    """

    follow_margin: float = 0.25
    """The margin by which a node's fraction of the commands must exceed the shared leader's to replace it."""

    spread_cluster_share: float = 0.5
    """The fraction of commands that cluster clients must send for more leaders to relieve a saturated one."""

    spread_script_share: float = 0.5
    """The fraction of commands that must be scripts for `light_cpu` to apply instead of `idle_cpu`."""

    spread_node_share: float = 0.6
    """More leaders help non-cluster clients only if no node receives more than this fraction of commands."""

    spread_own_share: float = 0.3
    """More leaders help non-cluster clients only if the saturated leader receives at most this fraction of
    the commands directly.
    """

    spread_span_share: float = 0.1
    """More leaders help non-cluster clients only if at most this fraction of the commands span slots."""

    spread_hot_share: float = 0.5
    """More leaders help non-cluster clients only if no slot gets more than this fraction of the accesses."""

    gather_span_share: float = 0.5
    """The fraction of commands that must span slots for a small cluster to be gathered however busy it is."""

    hold_span_share: float = 0.05
    """The data is held together if more than this fraction of non-cluster clients' commands span slots."""

    hold_ms: float = 24 * 60 * MINUTE_MS
    """How long the data is held together after that, which must outlast an application's quiet hours."""

    short_room: float = 0.5
    """A machine is short of room once its data takes this fraction of its `ClusterState.capacity`."""

    short_ms: float = MINUTE_MS
    """A machine is also short of room if it would be full within this time, since moving data takes time."""

    settle_ms: float = 8000.0
    """How long the members or a group's slots must stay unchanged before the controller relies on them."""

    rest_ms: float = 2500.0
    """The base cooldown after a layout change, before slots may be gathered or a shared leader chosen.

    The cooldown doubles each time that either happens.
    """

    calm_ms: float = 2 * MINUTE_MS
    """The time without a layout change after which the cooldown is halved.  This also bounds the cooldown."""

    def __post_init__(self) -> None:
        for name in ("sends_per_node", "receives_per_node", "leader_changes_at_once", "slots_per_move_max"):
            _require(getattr(self, name) >= 1, f"{name} must be at least 1; to stop a kind, switch it off.")
        for name in ("replicas_apart", "leaders_apart"):
            _require(getattr(self, name) >= 2, f"{name} must be at least 2, or replicas would move forever.")
        _require(
            1 < self.fill < self.surplus, "fill must be between 1 and surplus, or slots would move back."
        )
        _require(
            0 <= self.deficit < self.lean <= 1,
            "lean must be between deficit and 1, or slots would move back.",
        )
        _require(
            self.gather_cluster_share < self.spread_cluster_share
            and self.gather_node_share > max(0.5, self.spread_node_share)
            and self.gather_span_share > self.spread_span_share
            and self.large_memory <= self.short_room
            and self.idle_cpu <= self.light_cpu < min(self.spread_cpu, self.busy_cpu),
            "the thresholds for gathering and for spreading must leave a gap, or slots would move back.",
        )
        _require(
            self.merge_part < self.split_part, "merge_part must be below split_part, or splits are undone."
        )
        _require(self.least_commands > 0, "least_commands must be more than 0.")
        _require(0 < self.busy_cpu <= 1, "busy_cpu is a share of a core: it must be between 0 and 1.")
        _require(self.dead_after_ms > 0, "dead_after_ms must be more than 0.")


def _require(holds: bool, sentence: str) -> None:
    if not holds:
        raise ValueError(sentence)
