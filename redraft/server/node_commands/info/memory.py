"""The `memory` section of INFO, MEMORY STATS and MEMORY PURGE.

`used_memory` is the estimate that `maxmemory` limits.
"""

from __future__ import annotations

import os
import resource
from typing import Final

from redraft.commands.reply import double
from redraft.node.runtime.scheduler import wait_until
from redraft.replica import statistics
from redraft.replica.stored_scripts import EVALUATED, LIBRARIES, LOADED
from redraft.server.protocol.resp_encoder import OK, Encoded, Value
from redraft.server.sessions.handler import Handler, Reply, Requester, begin_wait, on_all_nodes
from redraft.server.sessions.session import Session
from redraft.topology.state import TOPOLOGY_GROUP

PURGE_WAIT_MS: Final = 2000.0
"""How long MEMORY PURGE waits before it replies.  A longer purge continues in the background."""
_PAGE_BYTES: Final = resource.getpagesize()
_STATS: Final = {
    "peak.allocated": "used_memory_peak",
    "total.allocated": "used_memory",
    "startup.allocated": "used_memory_startup",
    "clients.normal": "mem_clients_normal",
    "cluster.links": "mem_cluster_links",
    "lua.caches": "used_memory_scripts_eval",
    "functions.caches": "used_memory_functions",
    "overhead.total": "used_memory_overhead",
    "dataset.bytes": "used_memory_dataset",
    "dataset.percentage": "used_memory_dataset_perc",
    "peak.percentage": "used_memory_peak_perc",
    "fragmentation": "mem_fragmentation_ratio",
    "fragmentation.bytes": "mem_fragmentation_bytes",
}
"""Maps each MEMORY STATS field to the INFO field that supplies its value."""


def resident_bytes() -> int:
    """Return the resident set size of this process."""
    with open("/proc/self/statm", "rb") as file:
        return int(file.read().split()[1]) * _PAGE_BYTES


def memory_fields(connection: Requester) -> dict[str, object]:
    """Return the INFO memory fields that the front end adds to those from the node."""
    front, catalog = connection.front, connection.front.scripts.catalog
    used, resident, lua = front.node.used_bytes(), resident_bytes(), front.scripts.interpreters.memory_bytes
    front.counters.peak_bytes = max(front.counters.peak_bytes, used)
    topology = front.node.replicas.get(TOPOLOGY_GROUP)
    overhead = statistics.used_bytes(topology) if topology is not None else 0
    (scripts, script_bytes), (libraries, library_bytes) = (
        catalog.stored(LOADED, EVALUATED),
        catalog.stored(LIBRARIES),
    )
    sizes = {
        "used_memory": used,
        "used_memory_rss": resident,
        "used_memory_peak": front.counters.peak_bytes,
        "total_system_memory": os.sysconf("SC_PHYS_PAGES") * _PAGE_BYTES,
        "used_memory_lua": lua,
        "used_memory_vm_total": lua,
        "used_memory_scripts": script_bytes + library_bytes,
        "maxmemory": front.config.maxmemory,
    }
    fields: dict[str, object] = {}
    for name, size in sizes.items():
        fields |= {name: size, f"{name}_human": _human(size)}
    return fields | {
        "maxmemory_policy": front.config.maxmemory_policy,
        "used_memory_rss_peak": max(resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * 1024, resident),
        "used_memory_peak_perc": f"{used / max(1, front.counters.peak_bytes):.2%}",
        "used_memory_startup": front.startup_bytes,
        "used_memory_overhead": overhead,
        "used_memory_dataset": used - overhead,
        "used_memory_dataset_perc": f"{(used - overhead) / max(1, used):.2%}",
        "used_memory_vm_eval": lua,
        "used_memory_scripts_eval": script_bytes,
        "used_memory_functions": library_bytes,
        "number_of_cached_scripts": scripts,
        "number_of_libraries": libraries,
        "number_of_functions": catalog.function_count,
        "mem_fragmentation_ratio": f"{resident / used:.2f}" if used else "0.00",
        "mem_fragmentation_bytes": resident - used,
        "mem_not_counted_for_evict": used - front.node.counted_bytes(),
        "mem_clients_normal": front.memory.held_bytes + front.listeners.room.used_bytes,
        "mem_allocator": "libc",
        "active_defrag_running": int(front.node.memory.is_purging),
    }


def _human(size: float) -> str:
    for unit in ("B", "K", "M", "G", "T"):
        if size < 1024 or unit == "T":
            return f"{size:.0f}B" if unit == "B" else f"{size:.2f}{unit}"
        size /= 1024
    raise AssertionError("unreachable")


def memory_stats(connection: Session, _args: list[bytes]) -> Value:
    node = connection.front.node
    fields = {**node.info()["memory"], **memory_fields(connection)}
    stats: dict[str, Value] = {"replication.backlog": 0, "clients.slaves": 0, "aof.buffer": 0}
    for name, field_name in _STATS.items():
        value = fields[field_name]
        stats[name] = (
            value
            if isinstance(value, int)
            else Encoded(double(connection.proto, float(str(value).rstrip("%"))))
        )
    keys = sum(
        each.key_count for group in node.groups if (each := node.replicas.get(group.group_id)) is not None
    )
    return stats | {"keys.count": keys, "keys.bytes-per-key": node.used_bytes() // keys if keys else 0}


def _await_purge(connection: Session, _args: list[bytes], _parts: list[None]) -> Value:
    budget = connection.front.node.memory
    if connection.may_wait and budget.is_purging:
        begin_wait(connection)
        wait_until(lambda: not budget.is_purging, PURGE_WAIT_MS)
    return OK


SUBCOMMANDS: Final[dict[bytes, Handler]] = {
    b"purge": on_all_nodes(lambda front, _args: front.node.memory.purge(), _await_purge),
    b"stats": memory_stats,
}


def memory(connection: Session, args: list[bytes]) -> Value | Reply:
    """MEMORY PURGE|STATS."""
    return SUBCOMMANDS[args[1].lower()](connection, args)
