"""The load report that every node sends to the leader of the topology group once a second.

    report  = msgpack [cpu, full, [group, ...], traffic, stored_bytes, memory, recent_cpu, free_bytes,
                       free_memory]
    group   = [group_id, term, keys, bytes, writes, reads, [voter, ...], median_slot, upper_share, stalled]
    traffic = [commands, compound, cluster, scripts]

Until the cluster uses the semantics of release 0.3, a report ends before `traffic`, and a group before
`median_slot`.  `free_memory` is omitted if it is None, as it always is before release 0.4.  From that release
on, a message without a report is a request for one.  Releases before 0.6 omit `scripts`, and ignore it.

Reads run on whichever node receives them, so each node reports its own and the controller adds them up.  All
other facts about a group come from its leader.  Other nodes list a group only if they served reads for it,
and set `term` to 0.
"""

from __future__ import annotations

from typing import Final

import msgspec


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
    """The slot that divides the group's data in half, or 0 if unknown."""
    upper_share: float = 0.0
    """The fraction of the group's data in `median_slot` and higher slots."""
    stalled: tuple[int, ...] = ()
    """The nodes on which a new replica of this group has stopped making progress."""


class Traffic(msgspec.Struct, frozen=True, array_like=True):
    """Counts of the commands on keys that a node's own clients send, regardless of how slots are grouped."""

    commands: float = 0.0
    """All commands on keys, including those inside transactions and scripts."""
    compound: float = 0.0
    """The commands with several keys.  Only release 0.3 counts or uses them."""
    cluster: float = 0.0
    """The commands sent by cluster clients."""
    scripts: float = 0.0
    """The calls of scripts and functions."""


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
    """The bytes of data that still fit before the node evicts keys, or None if it doesn't say."""


_GROUP_FIELDS_OF_0_2: Final = 7
_encoder: Final = msgspec.msgpack.Encoder()
_decoder: Final = msgspec.msgpack.Decoder(NodeReport)


def encode_report(report: NodeReport) -> bytes:
    """Serialize a load report, in the shorter format of release 0.2 if `traffic` is None."""
    if report.traffic is not None:
        if report.evicts_after is not None:
            return _encoder.encode(report)
        return _encoder.encode(msgspec.structs.astuple(report)[: -2 if report.free_memory is None else -1])
    groups = [msgspec.structs.astuple(group)[:_GROUP_FIELDS_OF_0_2] for group in report.groups]
    return _encoder.encode((report.cpu, report.full, groups))


def decode_report(data: bytes) -> NodeReport:
    """Parse a load report.  Raises `msgspec.MsgspecError` if it is malformed."""
    report: NodeReport = _decoder.decode(data)
    return report
