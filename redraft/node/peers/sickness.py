"""Judges whether this node is *sick*: it answers, but its disk or a replica stalls while others' don't.

A node that doesn't answer is *down*, and one that is neither is healthy (`redraft.node.peers.reachability`).
The node judges itself, and its heartbeats carry the verdict.  The rules are:

1. A node reports its longest wait of the last RECOVERY_MS (`redraft.node.runtime.stalls`) as a *level*:
   0 below one second, and one more for each doubling.
2. Its *fellows* are the other voters of the groups that it hosts, if they answer and can store entries.  A
   fellow does *better* if its level is at least two lower, so that it has waited less than half as long.
3. A node becomes sick if most of its fellows, and at least two, do better than its current wait.  That takes
   at least two seconds.  If all are slow, no node is therefore sick.
4. It stays sick until its level is below two, or until most of its fellows no longer do better.  A disk must
   therefore work for RECOVERY_MS first, and the loss of another node cures nothing.

The verdict decides only where leaders, reads and clients go, so safety doesn't depend on it.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping
from typing import Final

from redraft.node.peers.heartbeat import Heartbeat
from redraft.node.runtime.context import NodeContext
from redraft.node.runtime.health import Health
from redraft.raft.messages import DISK_FULL, STALL_LEVEL_SHIFT, STOPPING
from redraft.replica.replica import Replica
from redraft.topology.state import TOPOLOGY_GROUP

LEVEL_MS: Final = 1000.0
LEVELS_APART: Final = 2
BETTER_MIN: Final = 2
"""The smallest majority that can serve a group without this node."""
RECOVERY_MS: Final = 10_000.0

log = logging.getLogger("redraft.node")


class Sickness:
    """Keeps `Health.stall_cause` and `Health.stall_level` up to date."""

    def __init__(
        self, context: NodeContext, replicas: Mapping[int, Replica], health: Health, heartbeat: Heartbeat
    ) -> None:
        self._context = context
        self._replicas = replicas
        self._health = health
        self._heartbeat = heartbeat
        self._seen_ms: dict[int, float] = {}
        """Maps each recent level above 0 to the time at which a wait last had it."""

    def judge(self) -> None:
        """Sample the waits, and apply the rules."""
        health = self._health
        wait_ms, cause = health.stalls.sample()
        if wait_ms < LEVEL_MS and not self._seen_ms:
            return
        now_ms = self._context.now_ms()
        # A full disk stalls too, but it has its own state and remedy.
        level = 0 if health.is_full else int(wait_ms // LEVEL_MS).bit_length()
        self._seen_ms[level] = now_ms
        self._seen_ms = {each: ms for each, ms in self._seen_ms.items() if each and now_ms - ms < RECOVERY_MS}
        health.stall_level = max(self._seen_ms, default=0)
        if health.stall_cause and not self._stands_out(health.stall_level):
            log.info("this node no longer counts as sick")
            health.stall_cause = ""
        elif not health.stall_cause and self._stands_out(level):
            log.error("this node is sick, because %s: it hands its groups and clients to others", cause)
            health.stall_cause = cause

    def _stands_out(self, level: int) -> bool:
        """Return whether enough fellows do better than this level to make or keep the node sick."""
        heartbeat = self._heartbeat
        groups = self._replicas.keys() - {TOPOLOGY_GROUP} or {TOPOLOGY_GROUP}
        voters = {voter for group in groups for voter in self._replicas[group].group.voters}
        levels = []
        for peer in voters - {self._context.node_id}:
            heartbeat.watch(peer)
            flags = heartbeat.flags_of(peer)
            if not (heartbeat.is_silent(peer) or flags & (DISK_FULL | STOPPING)):
                levels.append(flags >> STALL_LEVEL_SHIFT)
        better = sum(each <= level - LEVELS_APART for each in levels)
        if self._health.stall_cause:
            return level >= LEVELS_APART and 2 * better >= len(levels)
        return better >= BETTER_MIN and 2 * better > len(levels)
