"""The commands of Redis 7.2 that redraft does not have, with reasons, for docs/commands.md and ACL rules."""

from __future__ import annotations

from typing import Final

UNSUPPORTED: Final = (
    ("script|debug", "there is no debugger for scripts"),
    ("restore-asking", "the cluster migrates slots itself: `CLUSTER MIGRATION`"),
    ("replicaof slaveof failover", "groups replicate with Raft and elect their leaders"),
    ("module|load module|loadex module|unload", "there are no modules"),
    ("pfdebug pfselftest", "for tests of Redis itself"),
)
"""(names as in the command table, reason)"""
