"""Builds the node's part of REDRAFT STATUS and INFO, as JSON-compatible data.

`nodes` has an item for each member, and `groups` an item for each group, including its `replicas` if this
node is the leader.  `machines`, and each node's machine and process number, appear only if some machine runs
several processes.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator
from typing import Any, Final

import msgspec

from redraft import __version__
from redraft.base.databases import database_of, name_of
from redraft.node.parts import NodeParts
from redraft.raft.core import Role
from redraft.raft.messages import DISK_FULL, OVER_MEMORY, SICK
from redraft.replica import statistics
from redraft.replica.replica import Replica
from redraft.storage.keyspace.group_votes import LOCKING, Phase
from redraft.storage.keyspace.outbox import ChangeQueue
from redraft.topology.cluster_map import Group, Member
from redraft.topology.machines import by_machine
from redraft.topology.records import NodeRecord
from redraft.topology.risks import Risk
from redraft.topology.state import TOPOLOGY_GROUP

SHOWN_LOCKS_MAX: Final = 16
"""The maximum number of lock-holding transactions that the status lists per group."""
SHOWN_KEYS_MAX: Final = 3
SHOWN_KEY_BYTES: Final = 64
SHOWN_WAIT_S_MIN: Final = 2
"""The status lists a change stream once its changes have waited this long."""
SHOWN_OVERFLOW_S: Final = 3600
"""It also lists one for this long after an overflow."""


def status_of(node: NodeParts, *, own: bool = False) -> dict[str, Any]:
    """Return the node's status.  `own` omits the members and the groups that have no local replica."""
    status, groups = status_in_parts(node, own=own)
    return status | {"groups": list(groups)}


def status_in_parts(node: NodeParts, *, own: bool = False) -> tuple[dict[str, Any], Iterator[dict[str, Any]]]:
    """Return the status without `groups`, and an iterator over the groups to consume in later turns.

    Slots and voters are captured now, so they are consistent with the members.  All other fields of a group
    are read when the iterator reaches it.
    """
    context, cluster, moving = node.context, node.topology.cluster, set(node.topology.reconfiguring)
    groups = [each for each in cluster.groups if not own or each.group_id in node.replicas]
    risks = node.controller.risk_finder()
    return {
        "node": context.node_id,
        "hex_id": cluster.member(context.node_id).hex_id,
        "cluster_id": cluster.cluster_id,
        "version": __version__,
        "semantics": context.semantics,
        "upgrade": node.semantics_upgrade.describe(),
        "replication": context.role.info(node.context.wall_ms()),
        "epoch": cluster.epoch,
        "incarnation": context.incarnation,
        "ready": node.ready,
        "stopping": context.stop_announced,
        "uptime_s": round((context.now_ms() - context.started_ms) / 1000, 3),
        "over_memory": node.health.over_memory,
        "disk_full": node.health.is_full,
        "snapshot_bytes_received": context.measurements.snapshot_bytes_received,
        "clock_offset_ms": round(0 - node.heartbeat.wall_offset_ms, 1),
        **({} if own else _members_status(node)),
        **_reads_status(node),
        "groups": [],
        "topology": _group_status(node, node.gateways[TOPOLOGY_GROUP].group, moving, risks),
        "postponed": list(node.controller.held),
        "moves": _migrations_status(node),
        "set_aside": [
            {
                "group": group,
                "node": node_id,
                "entry": each.index,
                "command": each.command,
                "round": each.round,
                "rebuilt_from": each.ahead,
            }
            for group, node_id, each in node.crash_loops.listing()
        ],
        "compared_s": round(node.comparisons.age_ms / 1000) if node.comparisons.are_all_confirmed else None,
        "operations": msgspec.to_builtins(node.operations.current()),
        "next_move": node.topology.current.next_migration_id,
    }, (_group_status(node, group, moving, risks) for group in groups)


def _reads_status(node: NodeParts) -> dict[str, Any]:
    """Count the reads that the node's replicas have answered, and those among them that needed no round."""
    counts = node.hosted.counts()
    return {
        "read_mode": node.context.config.read_mode,
        "reads": counts["reads"],
        "local_reads": counts["local_reads"],
    }


def _migrations_status(node: NodeParts) -> list[dict[str, Any]]:
    """Describe all slot migrations, with progress for the migrations that this node runs."""
    progress = {each["id"]: each for each in node.operations.migrations()}
    return [
        {
            "id": record.migration_id,
            "slots": [list(pair) for pair in record.slots],
            "source": record.source,
            "target": record.target,
            "cancelled": record.cancelled,
            "accepted": record.accepted,
            **progress.get(record.migration_id, {}),
        }
        for record in node.topology.current.migrations
    ]


def _members_status(node: NodeParts) -> dict[str, Any]:
    cluster, topology = node.topology.cluster, node.topology.current
    leads = Counter(node.reachability.leader_of(group.group_id) for group in cluster.groups)
    records = {record.node_id: record for record in topology.nodes}
    rows = {
        each.node_id: _node_status(node, each, records.get(each.node_id), leads[each.node_id])
        for each in cluster.members
    }
    status: dict[str, Any] = {
        "nodes": list(rows.values()),
        "broken_links": [list(pair) for pair in node.reachability.broken_links()],
        "home_group": topology.gathering.home,
        "why_together": node.controller.why_together(),
    }
    if node.context.config.processes or any(record.stored_machine for record in topology.nodes):
        status["machines"] = []
        for machine, processes in by_machine(each for each in topology.nodes if each.node_id in rows).items():
            for each in processes:
                rows[each.node_id] |= {"machine": machine, "process": each.process}
            ids = [each.node_id for each in processes]
            up = sum(rows[each]["alive"] for each in ids)
            status["machines"].append(
                {"id": machine, "address": processes[0].address, "nodes": ids, "up": up}
            )
    return status


def release_of(node: NodeParts, node_id: int) -> str:
    """Return the version of redraft that a member runs, or "" if there is no link to it."""
    if node_id == node.context.node_id:
        return __version__
    link = node.links.by_peer.get(node_id)
    return link.release if link is not None else ""


def _node_status(node: NodeParts, member: Member, record: NodeRecord | None, leads: int) -> dict[str, Any]:
    node_id = member.node_id
    own = node_id == node.context.node_id
    linked = own or bool(node.links.link_id(node_id))
    rtt = 0.0 if own or not linked else node.liveness.peer(node_id).rtt_ms
    flags = node.heartbeat.flags_of(node_id)
    return {
        "id": node_id,
        "hex_id": member.hex_id,
        "address": member.address,
        "release": release_of(node, node_id),
        "locality": record.locality if record is not None else "",
        "primary_port": member.primary_port,
        "replica_port": member.replica_port,
        "peer_port": member.peer_port,
        "alive": not node.reachability.is_down(node_id),
        "sick": bool(flags & SICK),
        "loading": node.heartbeat.is_loading(node_id),
        "disk_full": bool(flags & DISK_FULL),
        "over_memory": bool(flags & OVER_MEMORY),
        "rtt_ms": round(rtt, 3),
        "leads": leads,
        "leaving": record is not None and record.leaving,
        "draining": record is not None and record.draining,
    }


def _group_status(
    node: NodeParts, group: Group, moving: set[int], risks: Callable[[int], list[Risk]]
) -> dict[str, Any]:
    replica = node.replicas.get(group.group_id)
    record = node.topology.records.get(group.group_id)
    status: dict[str, Any] = {
        "id": group.group_id,
        "slots": [list(pair) for pair in group.slots],
        "voters": list(group.voters),
        "moving": group.group_id in moving,
        "risks": msgspec.to_builtins(risks(group.group_id)),
        "dropping": record is not None and record.dropping,
        "leader": node.reachability.leader_of(group.group_id),
    }
    if replica is None:
        _leader, term = node.liveness.claimed_leader(group.group_id)
        return status | {"role": "none", "term": term, "replicas": []}
    raft, applier = replica.raft, replica.applier
    return status | {
        "role": raft.role.name.lower(),
        "term": raft.term,
        "configuration": raft.configuration._asdict(),
        "commit_index": raft.commit_index,
        "applied_index": applier.applied_index,
        "last_index": raft.last_index,
        "first_index": raft.log.first_index,
        **statistics.status_fields(replica),
        "sessions": len(applier.sessions),
        "locks": _locks_status(node, replica),
        "change_streams": list(_change_streams_status(node, replica)),
        "lease_holders": sorted(raft.grants),
        "log_bytes": raft.log.bytes,
        **node.snapshots.status(group.group_id),
        "replicas": [
            {"node": peer, "match_index": progress.match_index, "state": progress.state.name.lower()}
            for peer, progress in sorted(raft.progress.items())
        ]
        if raft.role is Role.LEADER
        else [],
    }


def _locks_status(node: NodeParts, replica: Replica) -> list[dict[str, Any]]:
    """Describe the oldest transactions that hold locks.  `keys` is None if whole slots are locked."""
    votes = replica.transactions.votes
    locking = [(name, vote) for name, vote in votes.items() if vote.phase in LOCKING]
    return [
        {
            "transaction": name.encode().decode(),
            "prepared": vote.phase is Phase.PREPARED,
            "slots": len(vote.slot_set),
            "keys": None if vote.keys is None else len(set(vote.keys)),
            "first_keys": [_shown(key) for key in (vote.keys or ())[:SHOWN_KEYS_MAX]],
            "groups": vote.groups,
            "waits_for": [group for group in vote.groups if not node.has_leader(group)],
        }
        for name, vote in sorted(locking, key=lambda item: item[1].clock_ms)[:SHOWN_LOCKS_MAX]
    ]


def _shown(key: bytes) -> str:
    """Return the beginning of a stored key's name in printable ASCII."""
    return repr(name_of(key)[:SHOWN_KEY_BYTES])[2:-1]


def _change_streams_status(node: NodeParts, replica: Replica) -> Iterator[dict[str, Any]]:
    """Describe the streams whose changes are held up in a group, or were recently dropped there."""
    for rule, queue in replica.outbox.queues.items():
        wait_s, overflow_s = _wait_s(node, queue), _age_s(node, queue.overflow_ms)
        is_late, has_gap = wait_s >= SHOWN_WAIT_S_MIN, overflow_s < SHOWN_OVERFLOW_S
        if is_late or has_gap:
            error = node.change_delivery.running.get((replica.group.group_id, rule), b"")
            yield {
                "stream": _shown(queue.rule.stream),
                "database": database_of(queue.rule.stream),
                "waiting_bytes": queue.size if is_late else 0,
                "wait_s": wait_s,
                "error": error[1:].strip().decode(errors="replace"),
                "overflow_age_s": overflow_s if has_gap else None,
            }


def _wait_s(node: NodeParts, queue: ChangeQueue) -> float:
    return _age_s(node, queue.pending[0].unix_ms) if queue.pending else 0


def _age_s(node: NodeParts, unix_ms: int) -> float:
    return round(max(0, node.context.wall_ms() - unix_ms) / 1000, 3)


def info_of(node: NodeParts) -> dict[str, dict[str, object]]:
    """Return INFO's fields by section: sums over the replicas here, and a line per group under `raft`."""
    replicas = {group: replica for group, replica in node.replicas.items() if group != TOPOLOGY_GROUP}
    counts: dict[str, object] = {**node.hosted.counts()}
    del counts["reads"]
    queues = [queue for replica in replicas.values() for queue in replica.outbox.queues.values()]
    counts |= {
        "changes_waiting_bytes": sum(queue.size for queue in queues),
        "changes_wait_seconds": max((_wait_s(node, queue) for queue in queues), default=0),
        "changes_overflow_timestamp_seconds": max((queue.overflow_ms // 1000 for queue in queues), default=0),
    }
    raft: dict[str, object] = {
        "raft_node_id": node.context.node_id,
        "raft_groups": len(node.topology.cluster.groups),
        "raft_groups_led": sum(replica.leads for replica in replicas.values()),
        "raft_peers_connected": sum(1 for _peer in node.links.by_peer),
        "raft_read_rounds": node.read_rounds.count,
        "raft_local_reads": counts.pop("local_reads"),
        "raft_clock_offset_ms": round(0 - node.heartbeat.wall_offset_ms, 1),
    }
    for group_id, replica in replicas.items():
        core = replica.raft
        raft[f"raft_group_{group_id}"] = (
            f"role={core.role.name.lower()},leader={core.leader_id},term={core.term},"
            f"last_index={core.last_index},commit_index={core.commit_index},"
            f"last_applied={replica.applier.applied_index}"
        )
    return {
        "memory": {
            "used_memory": node.health.used_bytes(),
            "mem_cluster_links": sum(map(node.links.queued_bytes, node.links.by_peer)),
            "lazyfree_pending_objects": len(node.work.to_free),
            "memory_limit": min(node.memory.system),
            "memory_budget": node.memory.bytes,
            "memory_budget_used": sum((parts := node.memory.parts()).values()),
            **{f"memory_budget_{part}": size for part, size in parts.items()},
        },
        "persistence": {
            "loading": int(node.health.is_loading),
            "aof_current_size": sum(replica.raft.log.bytes for replica in node.replicas.values()),
            "aof_last_write_status": "err" if node.health.refuses_writes else "ok",
            **node.archiver.info(),
        },
        "stats": counts,
        "keyspace": statistics.keyspace_section(replicas.values()),
        "replication": node.context.role.info(node.context.wall_ms()),
        "raft": raft,
    }
