"""The load report that every node sends to the leader of the topology group once a second.

    report  = msgpack [cpu, full, [group, ...], traffic, stored_bytes, memory, recent_cpu, free_bytes,
                       free_memory, evicts_after, hot_slot, splits_by_copying, replica_room, file_bytes,
                       machine_memory]
    group   = [group_id, term, keys, bytes, writes, reads, [voter, ...], median_slot, upper_share, stalled,
               [[slot, upper_share], ...]]
    traffic = [commands, compound, cluster, scripts, sampled, cross_writes, cross_reads]

A message without a report is a request for one.  A new node of release 0.9 ends its first reports before
`traffic`.  That release adds a field to `traffic`, which is ignored, and lacks `machine_memory`.

Reads run on whichever node receives them, so each node reports its own and the controller adds them up.  All
other facts about a group come from its leader.  Other nodes list a group only if they served reads for it,
and set `term` to 0.
"""

from __future__ import annotations

from typing import Final

import msgspec

Cut = tuple[int, float]
"""A slot, and the fraction of its group's data in that and higher slots."""


class GroupReport(msgspec.Struct, frozen=True, array_like=True):
    """One node's statistics for one group.  `writes` and `reads` are in commands per second."""

    group_id: int
    term: int
    """The term in which the reporting node leads the group, or 0 if it is not the leader."""
    keys: int = 0
    bytes: int = 0
    writes: float = 0.0
    reads: float = 0.0
    voters: tuple[int, ...] = ()
    """The voters in the group's Raft configuration, both old and new if it is joint."""
    median_slot: int = 0
    upper_share: float = 0.0
    """This and `median_slot` are unused, and only keep the later fields in place."""
    stalled: tuple[int, ...] = ()
    """The nodes on which a new replica of this group has stopped making progress."""
    cuts: tuple[Cut, ...] = ()
    """The places that divide the group's data into equal parts, in the order of their slots."""


class Traffic(msgspec.Struct, frozen=True, array_like=True):
    """Counts of the commands on keys that a node's own clients send, regardless of how slots are grouped."""

    commands: float = 0.0
    """All commands on keys, including those inside transactions and scripts."""
    compound: float = 0.0
    """Unused.  It only keeps the later fields in place."""
    cluster: float = 0.0
    """The commands sent by cluster clients."""
    scripts: float = 0.0
    """The calls of scripts and functions."""
    sampled: float = 0.0
    """The commands that the next two fields are part of.  In these three, a script counts where it ran."""
    cross_writes: float = 0.0
    """The commands in requests that write, and whose keys span slots."""
    cross_reads: float = 0.0


class NodeReport(msgspec.Struct, frozen=True, array_like=True):
    """A node's periodic report of its load, its free space and its groups."""

    cpu: float
    """The fraction of one core that the node uses."""
    full: bool
    """Whether the node's memory or disk is full or nearly full."""
    groups: tuple[GroupReport, ...] = ()
    traffic: Traffic | None = None
    """The clients' commands per second since the previous report."""
    stored_bytes: int = 0
    """The total size of the node's replicas, whether in memory or on disk."""
    memory: float = 0.0
    """The fraction of `maxmemory` in use, or 0 if no limit is set."""
    recent_cpu: float = 0.0
    """The fraction of time since the previous report that the node's event loop was busy."""
    free_bytes: int | None = None
    """The free space on the node's disk, or None if unknown."""
    free_memory: int | None = None
    """The bytes of data that still fit under `maxmemory`, or None if that setting doesn't limit data."""
    evicts_after: int | None = None
    """The bytes of data that still fit before the node evicts keys, or None if it evicts none."""
    hot_slot: tuple[int, int, int] | None = None
    """The slot that was used most since the previous report, its key accesses, and all key accesses."""
    splits_by_copying: bool | None = None
    """True if the node's engine can't split a group in place."""
    replica_room: int | None = None
    """The size of the largest snapshot that the node would accept for a new replica."""
    file_bytes: int | None = None
    """The size of the node's replicas as snapshots or stores.  `stored_bytes` is their size in memory."""
    machine_memory: int | None = None
    """The memory of the node's machine or container, if its engine keeps all data in memory."""


_encoder: Final = msgspec.msgpack.Encoder()
_decoder: Final = msgspec.msgpack.Decoder(NodeReport)


def encode_report(report: NodeReport) -> bytes:
    """Serialize a load report."""
    return _encoder.encode(report)


def decode_report(data: bytes) -> NodeReport:
    """Parse a load report.  Raises `msgspec.MsgspecError` if it is malformed."""
    report: NodeReport = _decoder.decode(data)
    return report
