"""An operator who asks groups for digests.  Replicas that finish one for the same entry must agree.

A digest is read from a view while writes go on, as a snapshot is, so this also tests those views.
"""

from __future__ import annotations

import random
from collections import Counter

from redraft.base.resp import encode_request
from redraft.node.runtime.questions import Question
from redraft.node.snapshots.digest_scheduler import BUSY
from redraft.simulation.world.cluster import Cluster
from redraft.simulation.world.event_queue import MS
from redraft.simulation.world.machine import Process
from redraft.simulation.world.violations import Checker

MEAN_US = 250 * MS
_REQUEST = encode_request([b"REDRAFT", b"DIGEST"])


class Digests:
    def __init__(self, cluster: Cluster, rng: random.Random) -> None:
        self._cluster, self._rng = cluster, rng
        self._active = False
        self._found: dict[tuple[int, int], dict[int, str]] = {}
        """Maps (group, index) to each node's digest."""
        self.counts = Counter[str]()

    def start(self) -> None:
        self._active = True
        self._cluster.on_tick.append(self._ticked)
        self._ask()

    def stop(self) -> None:
        self._active = False

    def check(self) -> None:
        for (group, index), found in self._found.items():
            Checker.REPLICAS.require(
                len(set(found.values())) == 1,
                f"group {group} has different digests at entry {index}: {found}",
            )
            self.counts["compared_digest"] += len(found) - 1

    def _ask(self) -> None:
        if not self._active:
            return
        self._cluster.events.after(self._rng.randrange(2 * MEAN_US), self._ask)
        if processes := self._cluster.processes:
            process = self._rng.choice(processes)
            group = self._rng.choice(process.node.topology.current.groups).group_id
            process.submit(Question(group, _REQUEST, lambda _answer: None, write=True))

    def _ticked(self, process: Process) -> None:
        for group in process.node.replicas:
            index, digest = process.node.snapshots.digests.latest(group)
            if digest not in {"", BUSY}:
                self._found.setdefault((group, index), {})[process.number] = digest
