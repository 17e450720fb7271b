"""The metrics that redis_exporter derives from a Redis server, under the same names.

INFO fields that are always 0 here (`redraft.server.node_commands.info.zero_fields`) are left out.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any, Final

from prometheus_client.samples import Sample

from redraft.server.frontend import FrontEnd
from redraft.server.monitoring.exposition import Family, labelled, single
from redraft.server.monitoring.observer import Observer
from redraft.server.monitoring.overview import reachable_leader
from redraft.topology.slots import slot_count

_SAME_NAME: Final = """
    aof_enabled aof_last_bgrewrite_status aof_last_write_status aof_rewrite_in_progress blocked_clients
    clients_in_timeout_table cluster_connections cluster_enabled connected_clients connected_slaves
    lazyfree_pending_objects mem_clients_normal mem_fragmentation_bytes mem_fragmentation_ratio
    number_of_cached_scripts process_id pubsub_channels pubsub_patterns pubsubshard_channels
    rdb_bgsave_in_progress rdb_changes_since_last_save rdb_last_bgsave_status total_error_replies
    tracking_clients tracking_total_items tracking_total_keys tracking_total_prefixes uptime_in_seconds
"""
_WITH_TOTAL: Final = """
    acl_access_denied_auth acl_access_denied_channel acl_access_denied_cmd acl_access_denied_db
    acl_access_denied_key evicted_keys expired_keys expired_subkeys keyspace_hits keyspace_misses
    rejected_connections
"""
_WITH_BYTES: Final = """
    aof_current_size client_recent_max_input_buffer client_recent_max_output_buffer total_system_memory
"""
FIELDS: Final = {
    **{name: name for name in _SAME_NAME.split()},
    **{f"{name}_total": name for name in _WITH_TOTAL.split()},
    **{f"{name}_bytes": name for name in _WITH_BYTES.split()},
    **{
        f"memory_used{part}_bytes": f"used_memory{part}"
        for part in ("", "_dataset", "_lua", "_overhead", "_peak", "_rss", "_scripts", "_startup")
    },
    **{
        f"cpu_{mode}{part}_seconds_total": f"used_cpu_{mode}{part}"
        for mode in ("sys", "user")
        for part in ("", "_children", "_main_thread")
    },
    **{
        f"{save}_duration_sec": f"{save}_time_sec"
        for save in ("aof_current_rewrite", "aof_last_rewrite", "rdb_current_bgsave", "rdb_last_bgsave")
    },
    "commands_processed_total": "total_commands_processed",
    "config_maxclients": "maxclients",
    "config_maxmemory": "maxmemory",
    "connections_received_total": "total_connections_received",
    "loading_dump_file": "loading",
    "max_clients": "maxclients",
    "memory_max_bytes": "maxmemory",
    "net_input_bytes_total": "total_net_input_bytes",
    "net_output_bytes_total": "total_net_output_bytes",
    "rdb_last_save_timestamp_seconds": "rdb_last_save_time",
}
"""Maps each metric's name, without the `redis_` prefix, to the INFO field that supplies its value."""
_INSTANCE: Final = (
    "maxmemory_policy os process_id redis_build_id redis_mode redis_version role run_id tcp_port"
)


def number_of(value: object) -> float:
    """Convert an INFO field to a metric value.  "ok" becomes 1 and "err" becomes 0."""
    return float({"ok": "1", "err": "0"}.get(str(value), str(value)))


def redis_metrics(observer: Observer, info: Mapping[str, object]) -> Iterator[Family]:
    """Yield the metrics that match redis_exporter's, given the default sections of INFO."""
    front = observer.front
    yield single("redis_up", "Always 1. Use Prometheus's own up metric to detect a node that is down.", 1)
    yield single(
        "redis_instance_info", "Facts as labels.", 1, **{name: str(info[name]) for name in _INSTANCE.split()}
    )
    yield single("redis_start_time_seconds", "When the node started, in Unix time.", int(front.started_s))
    for name, field in FIELDS.items():
        yield single(f"redis_{name}", f"{field} of INFO.", number_of(info[field]))
    yield from _databases(front, info)
    yield from _commands(front)
    yield from _slow_events(front)
    yield from _slots(observer)


def _databases(front: FrontEnd, info: Mapping[str, object]) -> Iterator[Family]:
    """Yield the key counts of each database.  The first 16 databases are reported even when empty."""
    lines = {f"db{each}": "keys=0,expires=0" for each in range(min(16, front.config.databases))}
    lines |= {name: str(line) for name, line in info.items() if name.removeprefix("db").isdigit()}
    counts = {name: dict(pair.split("=") for pair in line.split(",")) for name, line in lines.items()}
    for name, description, field in (
        ("redis_db_keys", "Keys in the replicas of this node.", "keys"),
        ("redis_db_keys_expiring", "Keys with a time to live.", "expires"),
    ):
        yield labelled(name, description, "db", {db: int(each[field]) for db, each in counts.items()})


def _commands(front: FrontEnd) -> Iterator[Family]:
    totals = {name.decode(): each for name, each in front.stats.totals.items()}
    yield from [
        labelled(
            f"redis_commands_{name}",
            description,
            "cmd",
            {cmd: getattr(each, field) / unit for cmd, each in totals.items()},
        )
        for name, description, field, unit in (
            ("total", "Calls by this node's clients.", "calls", 1),
            ("duration_seconds_total", "Time spent on calls, including replication.", "usec", 1e6),
            ("failed_calls_total", "Calls that ended with an error.", "failed_calls", 1),
            ("rejected_calls_total", "Calls that were not executed.", "rejected_calls", 1),
        )
    ]
    errors = {code.decode(): count for code, count in front.stats.errors.items()}
    yield labelled("redis_errors_total", "Error replies by their first word.", "err", errors)
    summary = "redis_latency_percentiles_usec"

    def percentiles() -> Iterator[Sample]:
        for cmd, each in totals.items():
            if each.histogram:
                for percent in dict.fromkeys(front.config.latency_tracking_info_percentiles):
                    yield Sample(summary, {"cmd": cmd, "quantile": f"{percent:g}"}, each.percentile(percent))
                yield Sample(f"{summary}_sum", {"cmd": cmd}, each.usec)
                yield Sample(f"{summary}_count", {"cmd": cmd}, each.calls)

    yield Family(summary, "summary", "Percentiles since the start.", percentiles())


def _slow_events(front: FrontEnd) -> Iterator[Family]:
    entries = front.command_logs.slow.entries
    newest: Any = entries[0] if entries else (0, 0, 0)
    yield single("redis_slowlog_length", "Entries in SLOWLOG.", len(entries))
    yield single("redis_slowlog_last_id", "The ID of the newest slow log entry.", newest[0])
    yield single(
        "redis_last_slow_execution_duration_seconds",
        "The duration of the newest slow log entry.",
        newest[2] / 1e6,
    )
    latest = {name.decode(): each.samples[-1] for name, each in front.latency_events.histories.items()}
    times = {name: unix_s for name, (unix_s, _) in latest.items()}
    durations = {name: duration_ms / 1000 for name, (_, duration_ms) in latest.items()}
    yield labelled("redis_latency_spike_last", "Unix time in LATENCY LATEST.", "event_name", times)
    yield labelled(
        "redis_latency_spike_duration_seconds",
        "The duration of the latest latency spike.",
        "event_name",
        durations,
    )


def _slots(observer: Observer) -> Iterator[Family]:
    node, slots = observer.node, {"ok": 0, "pfail": 0, "fail": 0}
    for group in node.topology.cluster.groups:
        leader = reachable_leader(node, group.group_id)
        state = "fail" if not leader else "ok" if node.heartbeat.contact(leader).answers else "pfail"
        slots[state] += slot_count(group.slots)
    is_ok = not (slots["fail"] or node.heartbeat.loading_nodes())
    yield single("redis_cluster_state", "Whether every slot has a leader that serves it.", is_ok)
    yield single("redis_cluster_slots_assigned", "Slots that belong to a group.", sum(slots.values()))
    yield single("redis_cluster_slots_ok", "Slots whose leader answers.", slots["ok"])
    yield single("redis_cluster_slots_pfail", "Slots whose leader does not answer.", slots["pfail"])
    yield single("redis_cluster_slots_fail", "Slots without a leader.", slots["fail"])
