"""What each node tells its peers about itself, and the overview of the cluster that is made of it.

Both are encoded with field names.  A new field needs a default: nodes of two releases work together.
Rates and times are those of the last few seconds; a time is None if nothing was measured.
"""

from __future__ import annotations

from typing import Final

from msgspec import UNSET, Struct, UnsetType

from redraft.base.progress import Operation

HISTORY_SECONDS: Final = 120


class Load(Struct):
    """Commands, and how long their replies took."""

    per_s: float = 0.0
    p50_ms: float | None = None
    p99_ms: float | None = None


class NodeFigures(Struct):
    """Those of one node."""

    load: Load
    errors_per_s: float
    cpu: float
    """1 is one core."""
    clients: int
    resident_bytes: int
    disk_free_bytes: int | None
    sync_ms: float | None
    commit_ms: float | None
    archive_lag_s: float | None
    problems: list[str]


class GroupFigures(Struct):
    """What the leader of a group knows."""

    term: int
    keys: int
    bytes: int
    writes_per_s: float
    lags: dict[int, int]
    """By follower, the entries that it lacks although they were committed at the last sample."""


class MigrationView(Struct):
    """A migration of slots; the leader of its source knows the progress."""

    id: int
    slots: str = ""
    source: int = 0
    target: int = 0
    phase: str = "waiting"
    keys: int = 0
    keys_to_do: int = 0
    bytes_per_s: int = 0
    remaining_s: float | None = None


class DecisionView(Struct):
    """A decision of the controller."""

    age_s: float
    kind: str
    reason: str
    outcome: str


class ControllerView(Struct):
    """The controller of the node that decides."""

    node: int
    is_on: bool
    switched_off: list[str]
    postponed: list[str]


class CommandFigures(Struct):
    """The calls of one command; `times` counts them by the upper bound of their time in microseconds."""

    per_s: float
    times: dict[int, int]


class Vitals(Struct):
    """How one node does."""

    node: NodeFigures
    history: list[tuple[float, float]]
    """For each second up to now: commands, and their p99 in milliseconds."""
    commands: dict[str, CommandFigures]
    key_uses_per_s: float
    slot_uses_per_s: dict[int, float]
    led: dict[int, GroupFigures]
    reads_per_s: dict[int, float]
    migrations: list[MigrationView]
    controller: ControllerView | None
    decisions: list[DecisionView]
    operations: list[Operation] = []


class NodeView(Struct):
    """A member; one that does not answer, or runs an older release, has no figures."""

    id: int
    address: str
    tls_port: int
    locality: str
    state: str
    """up, down, leaving, drained, disk full or over maxmemory."""
    leads: int
    replicas: int
    figures: NodeFigures | None
    machine: str | UnsetType = UNSET
    """The address of its machine.  Like `process`, it is there only if some machine has several processes."""
    process: int | UnsetType = UNSET


class GroupView(Struct):
    """A group; `leader` is 0 if none can be reached."""

    id: int
    slots: str
    leader: int
    voters: list[int]
    notes: list[str]
    """Why it is not simply in sync."""
    reads_per_s: float
    figures: GroupFigures | None


class HotSlot(Struct):
    """A slot with a large share of all uses of keys."""

    slot: int
    group: int
    per_s: float
    share: float


class Overview(Struct):
    """The reply to REDRAFT OVERVIEW: the cluster as one node sees it."""

    cluster_id: str
    node: int
    health: str
    """healthy, degraded or unavailable."""
    problems: list[str]
    load: Load
    history: list[tuple[float, float]]
    """For each second up to now: commands at all nodes, and the p99 of the slowest node."""
    keys: int | None
    nodes: list[NodeView]
    group_count: int
    leaderless_count: int
    groups: list[GroupView]
    commands: dict[str, Load]
    hot_slots: list[HotSlot]
    migrations: list[MigrationView]
    controller: ControllerView | None
    decisions: list[DecisionView]
    operations: list[Operation] = []
