"""The balancer's thresholds: when it acts, and how much it changes at once.

Nothing moves back and forth because there is a gap between two thresholds: one says from where on the
balancer acts, the other how far it goes (`surplus` and `fill`, `deficit` and `lean`); or one says when slots
are gathered or groups split, the other when they are spread or merged.

`REDRAFT CONTROLLER` shows the thresholds by the names of the fields here, and docs/internals/controller.md
lists them.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from redraft.base.limits import GIB, GROUPS_MAX, MIB
from redraft.node.balancer.plan import DecisionKind

MINUTE_MS: Final = 60_000.0
RETIRED_THRESHOLDS: Final = (
    "gather_bytes", "gather_compound_share", "gather_keys", "gather_memory", "groups_per_process",
    "kept_slot_share", "members_after_ms", "share_tolerance", "split_requests", "spread_compound_share",
    "step_bytes",
)  # fmt: skip
"""Earlier releases had these thresholds.  They are reported as 0, so that programs still find the fields."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Thresholds:
    """All thresholds; a combination that would not come to rest raises ValueError."""

    switched_off: frozenset[DecisionKind] = frozenset()
    """Kinds of decisions that are not made."""

    dead_after_ms: float = 5 * MINUTE_MS
    """A node that has not answered for this long is dead: its replicas are replaced.  Longer than a restart
    or a reboot takes, as every new replica costs a snapshot."""

    sends_per_node: int = 2
    """New replicas that one node fills at a time, as the leader of their groups.  With two, one is sent while
    the other begins or ends."""

    receives_per_node: int = 4
    """New replicas that one node is given at a time."""

    restores_at_once: int = 0
    """Unless 0: replicas are replaced while fewer groups than this are being reconfigured, on any nodes."""

    changes_at_once: int = 0
    """Unless 0: other changes (replicas that move, migrations of slots, splits) are begun while fewer than
    this are in progress, and two of them never share a node."""

    disk_reserve: float = 0.1
    """A node is given a replica only if this share of its data, and the size of the replica, stay free on its
    disk.  With less than half of this share free, it gives replicas away."""

    leader_changes_at_once: int = 4
    """Preferred leaders changed by one plan, for every eight nodes; each costs its group a transfer."""

    busy_cpu: float = 0.75
    """A node that uses this share of its core is busy: it is given nothing but replicas of dead nodes.  While
    the living nodes use as much on average, nothing is balanced or drained.  A leader whose event loop runs
    or waits for a core for this share of the time is saturated."""

    spread_cpu: float = 0.5
    """For cluster clients, a leader is saturated from this share on, which is two thirds of `busy_cpu`.  It
    also waits for syncs and followers, so even hundreds of writers may not keep it much busier."""

    light_cpu: float = 0.375
    """A load of up to this share of the time clearly fits one node.  It is half of `busy_cpu`."""

    replicas_apart: int = 2
    """A replica moves between nodes whose numbers differ by this much; below 2 it would move back."""

    leaders_apart: int = 2
    """A group prefers another leader if the numbers of the two nodes differ by this much."""

    surplus: float = 1.5
    """A group with more than this many times the mean (of bytes, requests or keys) gives slots away."""

    fill: float = 1.25
    """A group that is given slots has at most this many times the mean afterwards, in every measure."""

    deficit: float = 0.5
    """A group below this many times the mean in every measure is light (it may be new): it is given slots."""

    lean: float = 0.75
    """A group that gives slots to a light one keeps this many times the mean."""

    least_bytes: float = 64 * MIB
    """Smaller differences from the mean are not worth a migration."""

    least_requests: float = 1000.0
    """As `least_bytes`, in requests per second."""

    least_keys: float = 100_000.0
    """As `least_bytes`, in keys."""

    steady_after_ms: float = MINUTE_MS
    """A group's size and load count once it has owned the same slots for this long."""

    slots_per_move_max: int = 1024
    """Slots in one migration.  Finished migrations are not undone when a later one fails."""

    bytes_per_move_max: float = 1 * GIB
    """Bytes in one migration, except that one slot always fits."""

    large_bytes: float = 512 * MIB
    """With more data than this, in all groups together, a cluster whose groups can be split is balanced by
    the bytes of its replicas, and no longer by migrations.  Slots are gathered only up to half of this."""

    large_memory: float = 0.4
    """A cluster is also large with this share of `maxmemory`.  Up to there, a node has room for all keys
    twice, which the migration of one large slot can need."""

    split_bytes: float = 8 * GIB
    """A group of this size is split."""

    replicas_per_node: int = 10
    """With an adaptive layout a group is split earlier: when so many of its size would be a node's data."""

    split_bytes_min: float = 512 * MIB
    """But not below this size: more groups make batches smaller, and more transactions distributed."""

    split_bytes_min_in_memory: float = 2 * GIB
    """The same while all machines have all groups in memory.  More groups would give them nothing, and when a
    node joins there are no files to be cleaned after a split."""

    split_part: float = 0.125
    """A split by size leaves both groups at least this share of the size at which groups are split."""

    merge_part: float = 0.0625
    """A group with less than this share of that size, and less than `least_bytes`, is merged into another."""

    sized_after_ms: float = 3000.0
    """A group's size counts for a split once it has owned the same slots for this long."""

    splits_at_once: int = 4
    """Splits by size are begun while fewer splits and migrations than this are in progress."""

    groups_led_max: int = 4
    """Groups are split for their load only while there are fewer than this many for each node."""

    groups_max: int = GROUPS_MAX
    """Groups are split only while there are fewer than this."""

    groups_min: int = GROUPS_MAX
    """The number of groups at bootstrap.  These first groups are never merged into others."""

    least_commands: float = 20.0
    """Fewer commands per second, in the whole cluster, are no reason to gather, spread or follow."""

    gather_cluster_share: float = 0.1
    """Slots and leaders come together only while cluster clients send at most this share of the commands."""

    gather_node_share: float = 0.75
    """With more nodes than a group has replicas, groups share a leader if one node gets this share."""

    follow_margin: float = 0.25
    """Another node becomes the shared leader if its share exceeds that of the present one by this much."""

    spread_cluster_share: float = 0.5
    """More leaders help a saturated one if cluster clients send this share of the commands."""

    spread_node_share: float = 0.6
    """Plain clients gain from more leaders only if no node gets more than this share of the commands."""

    spread_own_share: float = 0.3
    """They also gain only if the saturated leader gets at most this share from its own clients."""

    rest_ms: float = 2500.0
    """After a change of the layout nothing is gathered and no leader follows for this long, doubled for each
    time that either has happened."""

    calm_ms: float = 2 * MINUTE_MS
    """Each such time without a change takes back one doubling, so no rest is longer than this."""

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
            and self.light_cpu < min(self.spread_cpu, self.busy_cpu),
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
