"""The commands of Redis 7.2 that redraft does not have, with reasons, for docs/commands.md and ACL rules."""

from __future__ import annotations

from typing import Final

UNSUPPORTED: Final = (
    ("script|debug", "there is no debugger for scripts"),
    (
        "client|caching client|getredir client|tracking client|trackinginfo",
        "there is no client-side caching",
    ),
    ("client|pause client|unpause", "not implemented"),
    ("migrate restore-asking", "the cluster migrates slots itself: `CLUSTER MIGRATION`"),
    ("wait waitaof", "every acknowledged write is on the disks of a quorum"),
    ("bgrewriteaof bgsave save lastsave", "the log and its snapshots are always written"),
    (
        "replicaof slaveof psync sync replconf failover role",
        "groups replicate with Raft and elect their leaders",
    ),
    ("memory|stats", "`INFO memory` has the memory statistics"),
    (
        "slowlog|get slowlog|help slowlog|len slowlog|reset latency|doctor latency|graph latency|help"
        " latency|histogram latency|history latency|latest latency|reset monitor",
        "not implemented",
    ),
    ("shutdown", "a node is stopped with a signal"),
    ("module|help module|list module|load module|loadex module|unload", "there are no modules"),
    ("pfdebug pfselftest", "for tests of Redis itself"),
)
"""(names as in the command table, reason)"""
