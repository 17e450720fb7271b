"""An operator who inspects and administers nodes while the clients work, which none of them may notice."""

from __future__ import annotations

import random
from collections import Counter

from redraft.simulation.world.cluster import Cluster
from redraft.simulation.world.event_queue import MS
from redraft.simulation.world.violations import Checker

WRITE_PAUSE = "CLIENT PAUSE 15 WRITE"
COMMANDS = (
    *["MONITOR"] * 3,
    WRITE_PAUSE,
    "CLIENT PAUSE 15 ALL",
    "CLIENT KILL TYPE pubsub",
    "CLIENT LIST",
    "CONFIG SET slowlog-max-len 100",
    "MULTI; INFO everything; EXISTS diagnosed; SLOWLOG LEN; EXEC",
    "EVAL_RO return#redis.call('INFO','keyspace') 0",
    "INFO everything",
    "REDRAFT STATUS",
    "BGSAVE",
    "SCRIPT LOAD return{}",
    "FUNCTION DUMP",
    "EVAL_RO return#redis.call('TIME') 0",
    "EVAL return( 0",
    "ACL DELUSER piped",
    "MEMORY STATS",
    "PUBSUB CHANNELS",
)


class Diagnostics:
    def __init__(self, cluster: Cluster, rng: random.Random) -> None:
        self.counts = Counter[str]()
        self._cluster, self._rng = cluster, rng
        self._commands: list[str] = []

    def start(self, *, pauses_writes: bool) -> None:
        self._commands = self._rng.sample(COMMANDS, 3) + [WRITE_PAUSE] * 2 * pauses_writes
        self._act()

    def stop(self) -> None:
        self._commands = []

    def check(self) -> None:
        """Do nothing, because the other workloads would show any harm."""

    def _act(self) -> None:
        if not self._commands:
            return
        self._cluster.events.after(self._rng.randrange(200 * MS), self._act)
        if not self._cluster.processes:
            return
        command, session = (
            self._rng.choice(self._commands),
            self._rng.choice(self._cluster.processes).server.session(),
        )

        def hear(reply: bytes) -> None:
            # The replies stay out of the trace, because they show the real clock.
            Checker.REPLIES.require(not reply.startswith(b"-ERR unknown"), f"{command} has got {reply!r}")

        self.counts["diagnostic_command"] += 1
        session.listen([each.split() for each in command.encode().split(b";")], hear)
        self._cluster.events.after(self._rng.randrange(400 * MS), session.close)
