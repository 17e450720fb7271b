"""Defines a node's Prometheus metrics.  Those with no Redis equivalent begin with `redraft_`."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from typing import Final

from prometheus_client.samples import Sample

from redraft import __version__
from redraft.base.histogram import Histogram
from redraft.node.node import Node
from redraft.node.operations import KINDS
from redraft.replica.replica import Replica
from redraft.server.diagnostics import audit_log
from redraft.server.diagnostics.command_stats import Totals
from redraft.server.monitoring.exposition import Family, histograms, labelled, single
from redraft.server.monitoring.observer import Observer
from redraft.server.monitoring.overview import reachable_leader
from redraft.server.monitoring.redis_metrics import number_of, redis_metrics
from redraft.server.sessions.refusals import REASONS, refusals
from redraft.topology.state import TOPOLOGY_GROUP

_BY_REPLICA: Final[tuple[tuple[str, str, Callable[[Replica], float]], ...]] = (
    ("is_leader", "Whether this node leads the group.", lambda each: each.leads),
    ("term", "The replica's Raft term.", lambda each: each.raft.term),
    ("commit_index", "The last entry known to be committed.", lambda each: each.raft.commit_index),
    (
        "unapplied_entries",
        "Committed entries that are not yet applied.",
        lambda each: each.raft.commit_index - each.applier.applied_index,
    ),
    ("log_bytes", "The size of the replica's log.", lambda each: each.raft.log.bytes),
    ("keys", "Keys in the replica.", lambda each: each.key_count),
    (
        "size_bytes",
        "The estimated size of the replica's keys.",
        lambda each: each.stored_bytes,
    ),
    ("writes_total", "Commands applied from the log, on every replica.", lambda each: each.applier.writes),
    ("reads_total", "Reads that this replica has answered.", lambda each: each.applier.reads),
    (
        "local_reads_total",
        "Reads that this replica has answered without asking another node.",
        lambda each: each.applier.local_reads,
    ),
    (
        "holds_lease",
        "Whether this follower holds a read lease.",
        lambda each: each.raft.lease is not None,
    ),
)


def all_metrics(observer: Observer) -> Iterator[Family]:
    """Yield all of a node's metric families.  The node may do other work between any two."""
    info = observer.info("default")
    yield from redis_metrics(observer, info)
    yield from _node(observer)
    yield from _latencies(observer)
    yield from _peers(observer)
    yield from _groups(observer.node)
    yield from _storage(observer)
    yield from _snapshots(observer.node)
    yield from _migrations(observer.node)
    yield from _operations(observer.node)
    yield from _messages(info)
    yield from _changes(info)
    yield from _backups(info)
    yield from _standby(info)


def process_up(wanted: Iterable[int], answering: Collection[int]) -> Family:
    """Return the machine-level metric that shows which of the `wanted` processes are answering."""
    up = {number: number in answering for number in sorted({*wanted, *answering})}
    return labelled("redraft_process_up", "Whether the process reported its metrics.", "process", up)


def _node(observer: Observer) -> Iterator[Family]:
    node, expiry = observer.node, observer.front.security.contexts.expiry
    record = node.topology.current.node(node.context.node_id)
    yield single(
        "redraft_node_info",
        "Always 1.",
        1,
        node=str(node.context.node_id),
        cluster_id=node.topology.cluster.cluster_id,
        version=__version__,
        engine=node.context.config.engine,
        locality=record.locality if record is not None else "",
    )
    yield single("redraft_ready", "Whether /readyz succeeds.", not observer.checks.why_cluster_is_not_ready())
    yield single("redraft_semantics_version", "The version that the cluster uses.", node.context.semantics)
    yield single("redraft_over_memory", "Whether maxmemory makes writes fail.", node.health.over_memory)
    refused = refusals(observer.front)
    yield labelled(
        "redraft_refusing",
        "Whether the node refuses or holds back a class of requests for this reason.",
        "reason",
        {reason: reason in refused for reason in REASONS},
    )
    yield single(
        "redraft_memory_budget_bytes",
        "The engine's memory budget for memtables, caches and buffers.",
        node.memory.bytes,
    )
    yield labelled(
        "redraft_memory_budget_used_bytes",
        "The part of the engine's memory budget that is in use.",
        "part",
        node.memory.parts(),
    )
    yield single(
        "redraft_controller_active",
        "Whether this node runs the active controller.",
        node.controller.decides and node.context.config.controller,
    )
    yield labelled(
        "redraft_operation_restarts_total",
        "Long operations that lost their progress and started over; the log says why.",
        "operation",
        node.context.measurements.restarts,
    )
    yield single(
        "redraft_audit_log_lost_lines_total",
        "Lines that the audit log could not take.",
        audit_log.lost_lines(),
    )
    spans = observer.front.stats.traffic.cross_slot.recent()
    yield labelled(
        "redraft_cross_slot_ratio",
        "The share of recent commands on keys that span slots.",
        "access",
        {"write": spans.share(spans.writes), "read": spans.share(spans.reads)},
    )
    ahead_s = 0 - node.heartbeat.wall_offset_ms / 1000
    yield single("redraft_clock_offset_seconds", "This node's clock minus the cluster's time.", ahead_s)
    yield labelled(
        "redraft_certificate_expiry_timestamp_seconds",
        "When a certificate in use expires: the server chain, the client chain, or the first ca.",
        "certificate",
        expiry,
    )


def _latencies(observer: Observer) -> Iterator[Family]:
    totals = [(name, each) for name, each in observer.front.stats.totals.items() if each.histogram]
    yield histograms(
        "redraft_command_duration_seconds",
        "The time from receiving a command to replying.",
        (({"cmd": name.decode()}, _histogram_of(each)) for name, each in totals),
    )
    yield histograms(
        "redraft_commit_duration_seconds",
        "Quorum latency: from proposing an entry until a majority has synced it.",
        [({}, observer.node.context.measurements.commit_times)],
    )
    yield histograms(
        "redraft_log_fsync_duration_seconds",
        "The duration of each fdatasync of the log.",
        [({}, observer.log.sync_times())],
    )


def _histogram_of(totals: Totals) -> Histogram:
    histogram = Histogram()
    for bound, count in totals.histogram.items():
        histogram.add(bound, count)
    # `totals.usec` is the exact sum, unless latency_tracking was off for some calls.
    histogram.usec = min(histogram.usec, totals.usec)
    return histogram


def _peers(observer: Observer) -> list[Family]:
    node = observer.node
    peers = [each.node_id for each in node.topology.current.nodes if each.node_id != node.context.node_id]
    up = {peer: node.heartbeat.contact(peer).answers for peer in peers}
    round_trips = {peer: node.liveness.peer(peer).rtt_ms / 1000 for peer in peers if up[peer]}
    queued = {peer: node.links.queued_bytes(peer) for peer in peers}
    lags = Counter(dict.fromkeys(peers, 0))
    for group in node.leaders.led:
        lags.update(observer.lags(group))
    return [
        single("redraft_nodes", "Members of the cluster.", len(peers) + 1),
        labelled("redraft_peer_up", "Whether the peer answers heartbeats.", "peer", up),
        labelled(
            "redraft_peer_round_trip_seconds",
            "The smoothed round-trip time of a heartbeat.",
            "peer",
            round_trips,
        ),
        labelled("redraft_peer_queued_bytes", "Bytes waiting to be sent to the peer.", "peer", queued),
        labelled(
            "redraft_peer_lag_entries",
            "Entries that this node committed over a second ago and the peer lacks.",
            "peer",
            lags,
        ),
    ]


def _groups(node: Node) -> Iterator[Family]:
    yield single(
        "redraft_groups",
        "Groups in the cluster, excluding the topology group.",
        len(node.topology.cluster.groups),
    )
    yield single(
        "redraft_groups_led", "Groups that this node leads.", len(node.leaders.led.keys() - {TOPOLOGY_GROUP})
    )
    yield single(
        "redraft_groups_moving", "Groups whose replicas are moving.", len(node.topology.reconfiguring)
    )
    yield single(
        "redraft_groups_without_leader",
        "Groups, including the topology group, without a leader that this node can reach.",
        sum(not reachable_leader(node, group) for group in node.gateways),
    )
    yield single(
        "redraft_leader_changes_total",
        "New leaders that this node's replicas have seen.",
        node.leaders.new_leaders,
    )
    yield single(
        "redraft_comparison_age_seconds",
        "The longest time for which no majority has confirmed one of this node's replicas.",
        node.comparisons.age_ms / 1000,
    )
    yield single(
        "redraft_replicas_differed_total",
        "Replicas that were rebuilt because they differed from a majority.",
        node.comparisons.replaced_count,
    )
    name = "redraft_group_set_aside"
    samples = [
        Sample(name, {"group": str(group), "entry": str(report.index), "cmd": report.command}, 1)
        for group, node_id, report in node.crash_loops.listing()
        if node_id == node.context.node_id
    ]
    yield Family(name, "gauge", "1 for a replica that stopped at an entry which crashes the node.", samples)
    name, risks = "redraft_group_at_risk", node.controller.risk_finder(with_sole_zone=False)
    exposed = sorted({(group, risk.loss) for group in node.replicas for risk in risks(group)})
    samples = [Sample(name, {"group": str(group), "loss": loss}, 1) for group, loss in exposed]
    yield Family(name, "gauge", "1 for a group that would not survive the loss of a node or zone.", samples)
    for name, description, read in _BY_REPLICA:
        values = {group: read(replica) for group, replica in node.replicas.items()}
        yield labelled(f"redraft_group_{name}", description, "group", values)


def _storage(observer: Observer) -> Iterator[Family]:
    size, free = observer.disk_bytes()
    yield single("redraft_disk_size_bytes", "The size of the data directory's file system.", size)
    yield single("redraft_disk_free_bytes", "Its free space.", free)
    yield single(
        "redraft_disk_full",
        "Whether the node rejects writes for lack of disk space, open files or memory.",
        observer.node.health.refuses_writes,
    )
    is_sick = bool(observer.node.health.sickness)
    yield single("redraft_node_sick", "Whether the node stalls while its peers don't.", is_sick)
    yield single("redraft_log_disk_bytes", "The size of the log's files.", observer.log.disk_bytes)
    yield single(
        "redraft_log_live_bytes", "The part of the log's files that is still needed.", observer.log.live_bytes
    )
    yield single(
        "redraft_log_stall_seconds",
        "How long a write has been waiting for the disk; 0 below a second.",
        observer.activity.log_stall_s,
    )


def _snapshots(node: Node) -> Iterator[Family]:
    counted, snapshots = node.context.measurements, node.snapshots
    yield single(
        "redraft_snapshots_written_total", "Snapshots and checkpoints written.", counted.snapshots_written
    )
    yield single(
        "redraft_snapshots_failed_total",
        "Failed attempts to write a snapshot or checkpoint.",
        counted.snapshots_failed,
    )
    yield single(
        "redraft_snapshots_installed_total", "Snapshots received from leaders.", node.hosted.installed_count
    )
    sending = sum(len(snapshots.sender.progress(group)) for group in node.context.awake.replicas)
    yield single("redraft_snapshots_sending", "Snapshots being sent to followers.", sending)
    yield single(
        "redraft_snapshots_size_bytes",
        "The total size of the newest snapshots of this node's replicas.",
        snapshots.newest_bytes,
    )


def _migrations(node: Node) -> Iterator[Family]:
    remaining = sum(each["keys_to_do"] - each["keys"] for each in node.migrations.status())
    yield single(
        "redraft_migrations", "Slot migrations in the cluster.", len(node.topology.current.migrations)
    )
    yield single("redraft_migration_remaining_keys", "Keys that this node has yet to copy.", remaining)
    yield single(
        "redraft_migration_sent_bytes_total",
        "Data that this node has copied in slot migrations.",
        node.context.measurements.migrated_bytes,
    )


def _operations(node: Node) -> Iterator[Family]:
    current = node.operations.current()
    by_kind = {kind: [each for each in current if each.kind == kind] for kind in KINDS}
    counts = {kind: len(alike) for kind, alike in by_kind.items()}
    shares = {
        kind: sum(each.done for each in alike) / (sum(each.total for each in alike) or 1)
        for kind, alike in by_kind.items()
    }
    times = {
        kind: max((each.left_s or 0.0 for each in alike), default=0.0) for kind, alike in by_kind.items()
    }
    yield labelled("redraft_operations", "Long operations under way on this node.", "operation", counts)
    yield labelled(
        "redraft_operation_progress_ratio",
        "The progress of long operations, from 0 to 1.",
        "operation",
        shares,
    )
    yield labelled(
        "redraft_operation_remaining_seconds", "The longest time left; 0 if unknown.", "operation", times
    )


def _messages(info: Mapping[str, object]) -> Iterator[Family]:
    for field, description in (
        ("pubsub_messages_dropped", "Messages and keyspace events that did not reach a subscribed node."),
        ("pubsub_event_gaps", "Gaps in messages or keyspace events, which disconnected subscribers."),
    ):
        yield single(f"redraft_{field}_total", description, number_of(info[field]))


def _changes(info: Mapping[str, object]) -> Iterator[Family]:
    for field, description in (
        ("changes_waiting_bytes", "Changes that wait for their streams in this node's replicas."),
        ("changes_wait_seconds", "The longest time for which changes have been waiting."),
        ("changes_overflow_timestamp_seconds", "When changes were last replaced by a gap, or 0."),
    ):
        yield single(f"redraft_{field}", description, number_of(info[field]))


def _standby(info: Mapping[str, object]) -> Iterator[Family]:
    is_standby = info["cluster_role"] == "standby"
    yield single("redraft_standby", "Whether the cluster is a standby.", is_standby)
    yield single(
        "redraft_standby_loading",
        "Whether the standby is being loaded, and refuses reads.",
        bool(info.get("standby_loading")),
    )
    yield single(
        "redraft_standby_lag_seconds",
        "How far the standby is behind its source.",
        number_of(info["standby_lag_seconds"]) if is_standby else None,
    )
    yield labelled(
        "redraft_standby_source_info",
        "Always 1 on a standby.",
        "source",
        {str(info["standby_source"]): 1} if is_standby else {},
    )


def _backups(info: Mapping[str, object]) -> Iterator[Family]:
    age_s = number_of(info["backup_age_seconds"])
    yield single(
        "redraft_backup_age_seconds", "The age of the last verified backup.", None if age_s == -1 else age_s
    )
    is_enabled = bool(info["archive_enabled"])
    yield single("redraft_archive_enabled", "Whether this node archives its log.", is_enabled)
    yield single(
        "redraft_archive_holes_total",
        "Runs of entries that this node could not archive; others may have.",
        number_of(info["archive_holes"]),
    )
    for field, description in (
        ("archive_lag_seconds", "How far the archive is behind."),
        ("archive_last_status", "Whether the last write to the archive succeeded."),
    ):
        yield single(f"redraft_{field}", description, number_of(info[field]) if is_enabled else None)
