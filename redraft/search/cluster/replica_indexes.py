"""Decides which indexes a node keeps: one for each definition and voting replica, as far as memory allows."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable
from functools import partial
from itertools import islice
from typing import Final

from redraft.node.node_api import NodeApi
from redraft.replica.replica import Replica
from redraft.search.cluster.live_index import LiveIndex
from redraft.search.cluster.pause import TimeSlices
from redraft.search.cluster.query_memory import QueryMemory
from redraft.search.model.limits import ANSWER_BYTES_MAX
from redraft.search.model.schema import Definition
from redraft.topology.state import TOPOLOGY_GROUP

RETRY_MS: Final = 300_000.0
"""The time after which an index that was dropped for its size or for an error is rebuilt regardless."""
ROOM_FACTOR: Final = 1.25
"""A dropped index is rebuilt early once the free memory exceeds its estimated size by this factor."""
OPENED_MAX: Final = 16
"""The most index builds that one periodic review starts.  A query starts the build that it needs at once."""
NO_ROOM: Final = "OOM The index does not fit into the memory_budget of node %d"

log = logging.getLogger("redraft.search")


class ReplicaIndexes:
    """All indexes of a node.  `stored` returns the index definitions in the node's copy of the topology."""

    def __init__(self, node: NodeApi, stored: Callable[[], Iterable[Definition]]) -> None:
        self.node, self._stored = node, stored
        self.slices = TimeSlices(node)
        self.live: dict[tuple[int, int], LiveIndex] = {}
        """Maps (group, definition id) to the index."""
        self.query_memory = QueryMemory(node, ANSWER_BYTES_MAX)

    def open(self, replica: Replica, index_id: int, define: Callable[[], Definition]) -> LiveIndex:
        """Return a replica's index, starting a build if it is new or the replica's state was replaced."""
        place = replica.group.group_id, index_id
        if place in self.live and not self.live[place].is_current():
            self.live.pop(place).close()
        if place not in self.live:
            self.live[place] = LiveIndex(self.node, self.slices, replica, define(), self._keep_to_budget)
        return self.live[place]

    def review(self) -> None:
        """Open and close indexes to match the definitions, replicas and memory budget.  Call periodically."""
        definitions = {definition.id: definition for definition in self._stored()}
        self._keep_to_budget()
        for place, live in list(self.live.items()):
            is_wanted = live.definition.id in definitions and live.replica.is_voter
            if not (live.is_current() and (is_wanted or live.is_in_use())) or (
                live.failure and self._may_retry(live)
            ):
                self.live.pop(place).close()
        missing = (
            (replica, index_id)
            for index_id in definitions
            for group, replica in self.node.replicas.items()
            if (group, index_id) not in self.live and group != TOPOLOGY_GROUP and replica.is_voter
        )
        for replica, index_id in islice(missing, OPENED_MAX):
            self.open(replica, index_id, partial(definitions.__getitem__, index_id))

    def _keep_to_budget(self) -> None:
        """Drop indexes until the rest fit the memory budget: unfinished builds first, then the largest."""
        memory = self.node.memory
        while memory.indexes_bytes > memory.indexes_bytes_max:
            kept = [live for live in self.live.values() if live.memory_bytes and not live.failure]
            live = max(kept, key=lambda each: (each.unscanned_keys > 0, each.memory_bytes))
            log.warning("dropping the index %r at this node: raise memory_budget", live.definition.name)
            live.size_ratio = live.memory_bytes / max(1, live.progress * live.replica.stored_bytes)
            live.close(NO_ROOM % self.node.node_id)

    def _may_retry(self, live: LiveIndex) -> bool:
        room = self.node.memory.indexes_bytes_max - self.node.memory.indexes_bytes
        fits = ROOM_FACTOR * live.size_ratio * live.replica.stored_bytes < room
        return fits or self.node.now_ms() > live.closed_ms + RETRY_MS
