"""The structs for a node's report on itself (`Vitals`), and for the cluster overview built from those.

Both are encoded with field names.  A new field needs a default, because nodes of two releases must work
together.  Rates and latencies cover the last few seconds, and a latency is None if nothing was measured.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from msgspec import UNSET, Struct, UnsetType

from redraft.base.progress import Operation
from redraft.server.diagnostics.cross_slot import CrossSlot

HISTORY_SECONDS: Final = 120
LINKS_SHOWN_MAX: Final = 8


def describe_broken_links(links: Sequence[tuple[int, int]]) -> str:
    """Return the sentence that names one or more broken links."""
    pairs = ", ".join(f"{one} and {other}" for one, other in links[:LINKS_SHOWN_MAX])
    if len(links) == 1:
        return f"The link between nodes {pairs} is broken."
    some = "including those " if len(links) > LINKS_SHOWN_MAX else ""
    return f"{len(links)} links are broken, {some}between nodes {pairs}."


class Load(Struct):
    """A rate of commands, with their median and 99th-percentile latency."""

    per_s: float = 0.0
    p50_ms: float | None = None
    p99_ms: float | None = None


class NodeFigures(Struct):
    """The load, resource use and problems of one node."""

    load: Load
    errors_per_s: float
    cpu: float
    """The node's CPU use, where 1.0 is one full core."""
    clients: int
    resident_bytes: int
    disk_free_bytes: int | None
    sync_ms: float | None
    commit_ms: float | None
    archive_lag_s: float | None
    problems: list[str]


class GroupFigures(Struct):
    """A group's size, write rate and replication lag, as reported by its leader."""

    term: int
    keys: int
    bytes: int
    writes_per_s: float
    lags: dict[int, int]
    """Maps each lagging follower to how many of the entries committed one sample ago it still lacks."""


class MigrationView(Struct):
    """A slot migration, with the progress that the source group's leader reports."""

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
    """A recent decision of the controller, with its reason and outcome."""

    age_s: float
    kind: str
    reason: str
    outcome: str


class ControllerView(Struct):
    """The status of the cluster's active controller."""

    node: int
    is_on: bool
    switched_off: list[str]
    postponed: list[str]
    spreading: tuple[int, str] | None = None
    """While the layout is `spread`, the epoch of the last plan and what remained to do, or ""."""


class CommandFigures(Struct):
    """A command's call rate and latency histogram.  `times` maps upper bounds in microseconds to calls."""

    per_s: float
    times: dict[int, int]


class Vitals(Struct):
    """A node's report to its peers on its own load and health."""

    node: NodeFigures
    history: list[tuple[float, float]]
    """The commands per second and p99 latency in ms for each recent second, oldest first."""
    commands: dict[str, CommandFigures]
    key_uses_per_s: float
    slot_uses_per_s: dict[int, float]
    led: dict[int, GroupFigures]
    reads_per_s: dict[int, float]
    migrations: list[MigrationView]
    controller: ControllerView | None
    decisions: list[DecisionView]
    operations: list[Operation]
    upgrade: str
    cross_slot: CrossSlot


class NodeView(Struct):
    """A node in the overview.  `figures` is None if the node doesn't answer."""

    id: int
    address: str
    tls_port: int
    locality: str
    state: str
    """The node's state: up, down, sick, leaving, drained, disk full, can't write or over maxmemory."""
    leads: int
    replicas: int
    figures: NodeFigures | None
    machine: str | UnsetType = UNSET
    """The address of the node's machine.  This and `process` are set only if a machine has several nodes."""
    process: int | UnsetType = UNSET
    release: str = ""


class GroupView(Struct):
    """A group in the overview.  `leader` is 0 if no leader can be reached."""

    id: int
    slots: str
    leader: int
    voters: list[int]
    notes: list[str]
    """The reasons why the group isn't shown as in sync, such as "node 2 down"."""
    reads_per_s: float
    figures: GroupFigures | None


class HotSlot(Struct):
    """A slot that receives a large share of all key accesses."""

    slot: int
    group: int
    per_s: float
    share: float


class Overview(Struct):
    """The reply to REDRAFT OVERVIEW: the cluster as one node sees it."""

    cluster_id: str
    node: int
    health: str
    """The cluster's health: healthy, degraded or unavailable."""
    problems: list[str]
    load: Load
    history: list[tuple[float, float]]
    """The cluster's commands per second and the slowest node's p99 for each recent second, oldest first."""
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
    why_together: str = ""
    is_standby: bool = False
    upgrade: str = ""
    cross_slot: CrossSlot | None = None
    """The commands that span slots."""
