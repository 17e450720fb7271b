"""The balancer's input: what the controller's node knows about nodes and groups at one moment.

The balancer never acts on missing information: a node without facts receives nothing and is not replaced, and
a group without facts is not moved, compared or split.  The caller must count `dead_ms` and `steady_ms` only
from when it began to observe the cluster.
"""

from __future__ import annotations

import math
from collections.abc import Mapping

import msgspec

from redraft.node.balancer.load_reports import Cut, Traffic
from redraft.topology.records import Topology


class NodeFacts(msgspec.Struct, frozen=True):
    """What the controller knows about the health, load and capacity of one node."""

    node_id: int
    dead_ms: float = 0.0
    """How long the node has been unresponsive, or 0 if it is responding."""
    cpu: float = 0.0
    """The fraction of one core that the node uses, averaged over several seconds."""
    memory_full: bool = False
    """Whether the node's memory or disk is full or nearly full."""
    traffic: Traffic | None = None
    """The mean command rates of the node's clients over the last few seconds, or None if unknown."""
    lasting: Traffic | None = None
    """The median command rates over the last few seconds.  Unlike the mean, the median ignores bursts."""
    stored_bytes: float = 0.0
    """The total size of the node's replicas, whether in memory or on disk."""
    memory: float = 0.0
    """The fraction of `maxmemory` in use, or 0 if no limit is set."""
    recent_cpu: float = 0.0
    """The fraction of time that the node's event loop was busy, as a median over the last few seconds."""
    free_bytes: float | None = None
    """The free space on the node's disk, or None if unknown."""
    free_memory: float | None = None
    """The bytes of data that still fit under `maxmemory`, or None if that setting doesn't limit data."""
    evicts_after: float | None = None
    """The bytes of data that still fit before the node evicts keys, or None if it evicts none."""
    hot_slot: tuple[int, int, int] | None = None
    """The slot that the node has just used most, its key accesses, and all key accesses."""
    replica_room: float | None = None
    """The size of the largest snapshot that the node would accept for a new replica, or None if unknown."""
    file_bytes: float | None = None
    """The size of the node's replicas as snapshots or stores, or None if unknown."""
    machine_memory: float | None = None
    """The memory of the node's machine or container, or None if it is unknown or doesn't limit data."""
    growth: float = 0.0
    """The bytes per second by which `stored_bytes` grows, as a median over the last few seconds."""


class GroupFacts(msgspec.Struct, frozen=True):
    """The size and load of a group, as its leader reports them.  Rates are per second."""

    group_id: int
    leader: int
    """The group's current leader, or 0 if none is known.  The size and load are then estimates."""
    keys: float = 0.0
    bytes: float = 0.0
    requests: float = 0.0
    steady_ms: float = float("inf")
    """The time since the group's slots last changed.  Rates measured before then no longer apply."""
    configuration: tuple[int, ...] = ()
    """The voters in the group's Raft configuration (old and new, if it is joint), or () if unknown."""
    stalled: tuple[int, ...] = ()
    """The nodes on which a new replica of this group has stopped making progress."""
    cuts: tuple[Cut, ...] = ()
    """The places that divide the group's data into equal parts, or () if all slots count the same."""


class ClusterFacts(msgspec.Struct, frozen=True):
    """Everything that the controller knows at one moment.  The mappings are keyed by node and group id."""

    topology: Topology
    nodes: Mapping[int, NodeFacts]
    groups: Mapping[int, GroupFacts]
    leader_locality: str = ""
    """The locality in which leaders should be placed, or "" for no preference."""
    may_gather: bool = False
    """Whether the layout rule may gather slots into one group and spread them again."""
    may_follow: bool = False
    """Whether the layout rule may move all leaders to the node that receives the most commands."""
    wall_ms: float = 0.0
    """The current Unix time."""
    splits_by_size: bool = False
    """Whether groups stay small, since an operator has set their size or an engine splits by copying."""
    maxmemory: float = math.inf
    """The bytes of data that `maxmemory` allows on one machine, or infinity if it doesn't limit data."""
    keeps_spread: bool = False
    """Whether an operator wants the data spread over all nodes, however busy or idle they are."""
    members_ms: float = math.inf
    """The time since a node joined, left, was drained or got another locality."""
    may_hold: bool = False
    """Whether every member can read `Gathering.spanned_ms`."""
