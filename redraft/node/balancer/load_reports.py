"""The load report that every node sends to the leader of the topology group once a second.

    report  = msgpack [cpu, full, [group, ...], traffic, stored_bytes, memory, recent_cpu, free_bytes,
                       free_memory]
    group   = [group_id, term, keys, bytes, writes, reads, [voter, ...], median_slot, upper_share, stalled]
    traffic = [commands, compound, cluster]

Until the cluster uses the semantics of release 0.3, a report ends before `traffic`, and a group before
`median_slot`.  `free_memory` is left out if it is None, as it always is before release 0.4.  From that
release on, a message without a report asks its receiver for one.

Reads are executed on whichever node receives them, so each node reports its own and the receiver adds them
up.  Everything else about a group counts only from its leader.  `term` is 0 in the reports of other nodes,
which have a group in them only if it was read there.

Must not know: who measures, how a report is sent, what follows from it.
"""

from __future__ import annotations

from typing import Final

import msgspec


class GroupReport(msgspec.Struct, frozen=True, array_like=True):
    """A group, as one node reports it; rates are commands per second."""

    group_id: int
    term: int
    """The term in which this node leads the group, 0 if it does not."""
    keys: int = 0
    bytes: int = 0
    writes: float = 0.0
    reads: float = 0.0
    voters: tuple[int, ...] = ()
    """The voters of its Raft configuration, of both halves while joint."""
    median_slot: int = 0
    """The first slot of the upper half of its data; 0 if that is not known."""
    upper_share: float = 0.0
    """The share of its data in the slots from there on."""
    stalled: tuple[int, ...] = ()
    """Nodes whose new replica has not caught up, and gets no further."""


class Traffic(msgspec.Struct, frozen=True, array_like=True):
    """The commands on keys that a node's own clients send.  How they count does not depend on the groups."""

    commands: float = 0.0
    """With those inside transactions and scripts."""
    compound: float = 0.0
    """Only release 0.3 counts and uses this: the commands with several keys."""
    cluster: float = 0.0
    """Those of cluster clients."""


class NodeReport(msgspec.Struct, frozen=True, array_like=True):
    """A node and its groups."""

    cpu: float
    """The share of its core in use, 0 to 1."""
    full: bool
    """Its memory or its disk is full, or nearly."""
    groups: tuple[GroupReport, ...] = ()
    traffic: Traffic | None = None
    """Per second, since the last report."""
    stored_bytes: int = 0
    """The data of all its replicas, in memory or on disk."""
    memory: float = 0.0
    """The share of `maxmemory` in use, 0 without that limit."""
    recent_cpu: float = 0.0
    """The share of the time since the last report in which its event loop was not idle."""
    free_bytes: int | None = None
    """On its disk."""
    free_memory: int | None = None
    """So many more bytes of keys fit under `maxmemory`; None if that setting does not limit the replicas."""


_GROUP_FIELDS_OF_0_2: Final = 7
_encoder: Final = msgspec.msgpack.Encoder()
_decoder: Final = msgspec.msgpack.Decoder(NodeReport)


def encode_report(report: NodeReport) -> bytes:
    """Return a report as bytes."""
    if report.traffic is not None:
        return _encoder.encode(msgspec.structs.astuple(report)[:-1] if report.free_memory is None else report)
    groups = [msgspec.structs.astuple(group)[:_GROUP_FIELDS_OF_0_2] for group in report.groups]
    return _encoder.encode((report.cpu, report.full, groups))


def decode_report(data: bytes) -> NodeReport:
    """Read what `encode_report` returned; raises msgspec.MsgspecError for anything else."""
    report: NodeReport = _decoder.decode(data)
    return report
