"""INFO, with the same fields as Redis, and REDRAFT STATUS.

The front end supplies the fields about clients and traffic.  Those about keys, memory and Raft come from
`redraft.node.status.info_of`.  On the client port, `whole_cluster` then replaces some of them.
"""

from __future__ import annotations

import json
import os
import platform
import resource
import sys
from collections.abc import Callable, Iterator
from functools import partial
from itertools import islice
from typing import Any

from msgspec.structs import asdict

from redraft import __version__
from redraft.base.address import NOT_ANNOUNCED
from redraft.base.checks import Check, StopStep, Verdict
from redraft.base.limits import STATUS_SLICE_GROUPS
from redraft.base.locality import zone_of
from redraft.base.resp import CommandError
from redraft.commands.errors import SYNTAX
from redraft.commands.table.claims import VERSIONS
from redraft.node.node_api import NodeApi
from redraft.node.runtime.scheduler import pause_if_due
from redraft.replica.stored_scripts import LAST_BACKUP, versioned
from redraft.server.clients.waiting import BlockedOn
from redraft.server.diagnostics import audit_log
from redraft.server.node_commands.info.cluster_probes import cluster_refusal
from redraft.server.node_commands.info.memory import memory_fields
from redraft.server.node_commands.info.server_version import module_lines
from redraft.server.node_commands.info.whole_cluster import count_blocked, own_figures, widen
from redraft.server.node_commands.info.zero_fields import ZERO_FIELDS
from redraft.server.ports.known_leaders import endpoints
from redraft.server.protocol.resp_encoder import Text, Value
from redraft.server.pubsub.channels import ChannelKind
from redraft.server.sessions.handler import ClusterCommand, Handler, Requester, in_task, wait_for
from redraft.server.sessions.refusals import refusals
from redraft.server.sessions.session import Session

Fields = dict[str, object]


def _server(connection: Requester) -> Fields:
    front = connection.front
    uptime = int((front.now_ms - front.started_ms) / 1000)
    me = next(each for each in front.node.members if each.node_id == front.node.node_id)
    return {
        "redis_version": VERSIONS.redis,
        "redis_git_sha1": "00000000",
        "redis_git_dirty": 0,
        "redis_build_id": "0",
        "redis_mode": connection.port.mode,
        "redraft_version": __version__,
        "os": f"{platform.system()} {platform.release()} {platform.machine()}",
        "arch_bits": 64,
        "monotonic_clock": "POSIX clock_gettime",
        "multiplexing_api": "epoll",
        "python_version": platform.python_version(),
        "process_id": os.getpid(),
        "process_supervised": "no",
        "run_id": me.hex_id,
        "tcp_port": front.config.machine_port if front.config.plain_ports else front.config.machine_tls_port,
        "server_time_usec": int(front.node.wall_ms() * 1000),
        "uptime_in_seconds": uptime,
        "uptime_in_days": uptime // 86400,
        "hz": 50,
        "configured_hz": 50,
        "executable": sys.executable,
        "config_file": str(front.config.file or "").replace("\n", " "),
        "lru_clock": int(front.node.wall_ms() / 1000) % (1 << 24),
        "atomicvar_api": "c11-builtin",
        "gcc_version": "0.0.0",
        "io_threads_active": 0,
        "availability_zone": zone_of(front.config.locality),
        **(_machine(connection) if front.siblings.is_machine else {}),
    }


def _machine(connection: Requester) -> Fields:
    config = connection.front.config
    return {
        "redraft_machine": next((each.machine for each in connection.front.siblings.processes), ""),
        "redraft_process": config.process,
        "redraft_processes": len(connection.front.siblings.numbers),
    }


def _clients(connection: Requester) -> Fields:
    front = connection.front
    return {
        "connected_clients": len(front.connections),
        "cluster_connections": len(_replicas(connection)),
        "tls_clients": sum(each.tls for each in front.connections.values()),
        "tls_handshakes": len(front.listeners.handshakes),
        "maxclients": front.config.maxclients,
        "client_recent_max_input_buffer": max((c.reader.size for c in front.connections.values()), default=0),
        "client_recent_max_output_buffer": max(
            (c.output.waiting for c in front.connections.values()), default=0
        ),
        "blocked_clients": count_blocked(front),
        "total_blocking_keys": front.blocked_clients.count_keys(),
        "total_blocking_keys_on_nokey": front.blocked_clients.count_keys(of_consumers=True),
        "tracking_clients": len(front.tracking.clients),
        "pubsub_clients": sum(each.subscriptions is not None for each in front.connections.values()),
        "clients_in_timeout_table": front.blocked_clients.with_timeout,
        "watching_clients": sum(c.watched is not None for c in front.connections.values()),
        "total_watched_keys": sum(len(c.watched.keys) for c in front.connections.values() if c.watched),
    }


def _stats(connection: Requester) -> Fields:
    front = connection.front
    operations, kib_in, kib_out = front.counters.rates
    spans = front.stats.traffic.cross_slot.recent()
    return {
        "total_connections_received": front.counters.accepted,
        "total_commands_processed": front.stats.commands,
        "instantaneous_ops_per_sec": operations,
        "script_conflicts": front.scripts.conflicts,
        "jobs_run_at_leader": front.coordinator.jobs.delegated_jobs,
        "jobs_returned_by_leader": front.coordinator.jobs.returned_jobs,
        "cross_slot_write_share": f"{spans.share(spans.writes):.4f}",
        "cross_slot_read_share": f"{spans.share(spans.reads):.4f}",
        "cross_slot_command": spans.command,
        "total_net_input_bytes": front.counters.bytes_in,
        "total_net_output_bytes": front.counters.bytes_out,
        "instantaneous_input_kbps": f"{kib_in:.2f}",
        "instantaneous_output_kbps": f"{kib_out:.2f}",
        "rejected_connections": front.counters.rejected,
        "total_error_replies": front.stats.errors.total(),
        "tracking_total_keys": len(front.tracking.keys),
        "tracking_total_items": front.tracking.items,
        "tracking_total_prefixes": len(
            {each for client in front.tracking.broadcasts.values() for each in client.prefixes}
        ),
        "evicted_clients": front.counters.evicted_clients,
        "pubsub_channels": len(front.channels.subscribers[ChannelKind.CHANNEL]),
        "pubsub_patterns": len(front.channels.subscribers[ChannelKind.PATTERN]),
        "pubsubshard_channels": len(front.channels.subscribers[ChannelKind.SHARD]),
        "tls_handshakes_failed": front.counters.failed_handshakes,
        "pubsub_messages_dropped": front.node.publisher.missed + front.node.change_feed.dropped_events,
        "pubsub_event_gaps": front.losses.gaps,
        "audit_log_lost_lines": audit_log.lost_lines(),
        "acl_access_denied_auth": front.logins.denials.totals["auth"],
        "acl_access_denied_cmd": front.logins.denials.totals["command"],
        "acl_access_denied_key": front.logins.denials.totals["key"],
        "acl_access_denied_channel": front.logins.denials.totals["channel"],
        "acl_access_denied_db": front.logins.denials.totals["database"],
        "client_query_buffer_limit_disconnections": front.counters.disconnected_for_input,
        "client_output_buffer_limit_disconnections": front.counters.disconnected_for_output,
    }


def _replication(connection: Requester) -> Fields:
    front = connection.front
    leaders = front.leaders
    fields: Fields = {"role": connection.port.reported_role}
    if connection.port is front.sentinel_replica_port:
        host, port = front.sentinel_port.master_address(connection.audience)
        fields |= {"master_host": host, "master_port": port, "master_link_status": "up", "slave_read_only": 0}
    elif connection.port.role != "master":
        master = next((leaders.acting_leader(group) for group in leaders.followed), None)
        shown = endpoints(master, leaders.tls_ports, connection.audience) if master else NOT_ANNOUNCED
        fields |= {
            "master_host": shown.host,
            "master_port": shown.primary_port,
            "master_link_status": "up" if master else "down",
            "slave_read_only": 1,
        }
    replicas = (
        _replicas(connection, redirecting=connection.port.cluster_enabled)
        if fields["role"] == "master"
        else []
    )
    fields["connected_slaves"] = len(replicas)
    for number, (ip, read_port) in enumerate(replicas):
        fields[f"slave{number}"] = f"ip={ip},port={read_port},state=online,offset=0,lag=0"
    return fields | {
        "master_replid": "0" * 40,
        "master_replid2": "0" * 40,
        "master_repl_offset": 0,
        "second_repl_offset": -1,
        "master_failover_state": "no-failover",
    }


def role(connection: Session, _args: list[bytes]) -> Value:
    """ROLE.  The replication offset is always 0, because each group has its own log."""
    fields = _replication(connection)
    if fields["role"] == "master":
        return [
            "master",
            0,
            [[host, str(port), "0"] for host, port in _replicas(connection)],
        ]
    state = "connected" if fields["master_link_status"] == "up" else "connect"
    return ["slave", str(fields["master_host"]), int(str(fields["master_port"])), state, 0]


def _replicas(connection: Requester, *, redirecting: bool = True) -> list[tuple[str, int]]:
    """Return the host and replica port of each responsive peer, or its client port without `redirecting`.

    Some standalone clients send their reads to the addresses in INFO, and can't follow MOVED.
    """
    node = connection.front.node
    peers = [
        endpoints(each, connection.front.leaders.tls_ports, connection.audience)
        for each in node.members
        if each.node_id != node.node_id and node.heartbeat.contact(each.node_id).answers
    ]
    return [(each.host, each.replica_port if redirecting else each.client_port) for each in peers]


def _persistence(connection: Requester) -> Fields:
    saves, now_ms = connection.front.node.saves, connection.front.now_ms
    status = "err" if saves.has_failed else "ok"
    seconds = -1 if saves.began_ms is None else int((now_ms - saves.began_ms) / 1000)
    return {
        "rdb_changes_since_last_save": saves.unsaved_writes(),
        "rdb_bgsave_in_progress": int(saves.began_ms is not None),
        "rdb_last_save_time": saves.last_unix_s,
        "rdb_last_bgsave_status": status,
        "rdb_last_bgsave_time_sec": saves.last_seconds,
        "rdb_current_bgsave_time_sec": seconds,
        "rdb_saves": saves.count,
        "aof_enabled": 1,
        "aof_rewrite_in_progress": int(saves.began_ms is not None),
        "aof_last_rewrite_time_sec": saves.last_seconds,
        "aof_current_rewrite_time_sec": seconds,
        "aof_last_bgrewrite_status": status,
        "aof_rewrites": saves.count,
        "backup_age_seconds": _backup_age_s(connection.front.node),
    }


def _backup_age_s(node: NodeApi) -> int:
    """Return the age of the last verified backup, or -1 if this node knows of none."""
    _version, unix_ms = versioned(node.script_record(LAST_BACKUP))
    return max(0, int(node.wall_ms()) - int(unix_ms)) // 1000 if unix_ms else -1


def _commandstats(connection: Requester) -> Fields:
    return {
        f"cmdstat_{name.decode()}": f"calls={each.calls},usec={each.usec},"
        f"usec_per_call={each.usec / max(1, each.calls):.2f},"
        f"rejected_calls={each.rejected_calls},failed_calls={each.failed_calls}"
        for name, each in connection.front.stats.totals.items()
    }


def _errorstats(connection: Requester) -> Fields:
    return {
        f"errorstat_{code.decode()}": f"count={count}"
        for code, count in sorted(connection.front.stats.errors.items())
    }


def _latencystats(connection: Requester) -> Fields:
    percents = connection.front.config.latency_tracking_info_percentiles
    return {
        f"latency_percentiles_usec_{name.decode()}": ",".join(
            f"p{percent:g}={each.percentile(percent):.3f}" for percent in percents
        )
        for name, each in connection.front.stats.totals.items()
        if each.histogram and percents
    }


def _cpu(_connection: Requester) -> Fields:
    thread = resource.getrusage(resource.RUSAGE_THREAD)
    own, children = resource.getrusage(resource.RUSAGE_SELF), resource.getrusage(resource.RUSAGE_CHILDREN)
    return {
        "used_cpu_sys": f"{own.ru_stime:.6f}",
        "used_cpu_user": f"{own.ru_utime:.6f}",
        "used_cpu_sys_children": f"{children.ru_stime:.6f}",
        "used_cpu_user_children": f"{children.ru_utime:.6f}",
        "used_cpu_sys_main_thread": f"{thread.ru_stime:.6f}",
        "used_cpu_user_main_thread": f"{thread.ru_utime:.6f}",
    }


def _cluster(connection: Requester) -> Fields:
    """Return INFO's cluster section, which `redis-cli --cluster` checks before it sends CLUSTER."""
    is_standalone = connection.front.config.client_port_mode == "standalone"
    return {"cluster_enabled": int(connection.port.cluster_enabled or not is_standalone)}


def _nothing(_connection: Requester) -> Fields:
    return {}


SECTIONS: dict[str, Callable[[Requester], Fields]] = {
    "Server": _server,
    "Clients": _clients,
    "Memory": memory_fields,
    "Persistence": _persistence,
    "Stats": _stats,
    "Replication": _replication,
    "CPU": _cpu,
    "Modules": _nothing,
    "Commandstats": _commandstats,
    "Errorstats": _errorstats,
    "Latencystats": _latencystats,
    "Cluster": _cluster,
    "Keyspace": _nothing,
    "Search": lambda connection: {"search_number_of_indexes": len(connection.front.index_catalog.stored())},
    "Raft": _nothing,
}
_NOT_BY_DEFAULT = ("commandstats", "latencystats", "search")


def info(connection: Session, args: list[bytes], *, is_in_script: bool = False) -> Text:
    """INFO [section ...]."""
    wanted = {arg.decode("ascii", "replace").lower() for arg in args[1:]} or {"default"}
    found = dict(sections(connection, wanted))
    if not connection.is_cluster_client:
        widen(connection.front, found, wanted, is_in_script=is_in_script)
    if "Cluster" in found and cluster_refusal(connection):
        found["Cluster"]["cluster_enabled"] = 0
    return Text(
        "\r\n".join(
            f"# {title}\r\n"
            + (module_lines() if title == "Modules" else "")
            + "".join(f"{name}:{value}\r\n" for name, value in fields.items())
            for title, fields in found.items()
        )
    )


INFO = ClusterCommand(info, own_figures)


def sections(connection: Requester, wanted: set[str]) -> Iterator[tuple[str, Fields]]:
    """Yield the title and fields of each requested INFO section."""
    node_fields, offsets = connection.front.node.info(), connection.front.stats.offsets
    for title, fields_of in SECTIONS.items():
        section = title.lower()
        if not (
            wanted & {section, "all", "everything"}
            or ("default" in wanted and section not in _NOT_BY_DEFAULT)
        ):
            continue
        fields = fields_of(connection)
        for name, value in node_fields.get(section, {}).items():
            fields.setdefault(name, max(0, value + offsets[name]) if isinstance(value, int) else value)
        fields |= dict.fromkeys(ZERO_FIELDS.get(section, "").split(), 0)
        yield title, fields


_CHECKS = {each.encode(): each for each in Check}


@in_task
def _status(connection: Session, args: list[bytes]) -> Value:
    match [word.lower() for word in args[2:]]:
        case []:
            return _whole_status(connection)
        case [b"own"]:
            return json.dumps(_completed(connection, connection.front.node.status(own=True)))
        case [b"check", name] if name in _CHECKS:
            return json.dumps(_check(connection, _CHECKS[name], StopStep.NONE))
    raise CommandError(SYNTAX)


def _check(connection: Session, check: Check, step: StopStep) -> dict[str, Any]:
    front = connection.front
    verdict: Verdict = wait_for(connection, BlockedOn.PEERS, partial(front.siblings.check, check, step=step))
    return {"node": front.node.node_id, "processes": len(front.siblings.numbers), **asdict(verdict)}


_STOP_STEPS = {b"announce": StopStep.ANNOUNCE, b"reserve": StopStep.RESERVE}


@in_task
def _stopping(connection: Session, args: list[bytes]) -> Value:
    """Return whether the machine is safe to stop, and the live nodes elsewhere that don't want to stop."""
    step, node = _STOP_STEPS.get(args[2].lower()), connection.front.node
    if step is None:
        raise CommandError(SYNTAX)
    node.progress.ask()
    answer = _check(connection, Check.SAFE_TO_STOP, step)
    own = {node.node_id, *(each.node_id for each in connection.front.siblings.processes)}
    staying = [
        peer
        for peer, reply in sorted(node.progress.replies.items())
        if reply.is_staying and peer not in own and not node.questions.is_silent(peer)
    ]
    return json.dumps(answer | {"staying": staying})


def _whole_status(connection: Session) -> Value:
    """Return REDRAFT STATUS as JSON.  With many groups, yield to other clients while building it."""
    node = connection.front.node
    if len(node.cluster.groups) <= STATUS_SLICE_GROUPS or not connection.may_wait:
        return json.dumps(_completed(connection, node.status()))
    status, groups = node.status_in_parts()
    del status["groups"]
    head, slices = json.dumps(_completed(connection, status)), []
    while not connection.closed and (rows := list(islice(groups, STATUS_SLICE_GROUPS))):
        slices.append(json.dumps(rows)[1:-1])
        pause_if_due()
    return f'{head[:-1]}, "groups": [{", ".join(slices)}]}}'


def _completed(connection: Session, status: dict[str, Any]) -> dict[str, Any]:
    """Add what only the front end knows to a node's status."""
    status["refusals"] = [
        {"node": connection.front.node.node_id, "reason": reason, "text": text}
        for reason, text in refusals(connection.front).items()
    ]
    tls_ports = connection.front.leaders.tls_ports
    for row in status.get("nodes", ()):
        if row["id"] in tls_ports:
            row["tls_port"] = tls_ports[row["id"]].port
    return status


def _controller(connection: Session, _args: list[bytes]) -> Value:
    return json.dumps(connection.front.node.controller.status())


SUBCOMMANDS: dict[bytes, Handler] = {
    b"controller": _controller,
    b"overview": lambda connection, args: connection.front.overview(connection, args),
    b"status": _status,
    b"stopping": _stopping,
}
