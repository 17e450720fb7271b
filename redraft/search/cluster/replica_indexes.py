"""Decides which indexes a node keeps and saves: one for each definition and replica, if memory allows."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable
from functools import partial, reduce
from itertools import islice
from operator import or_
from typing import Final

from redraft.node.hosting.jobs import SingleTask
from redraft.node.node_api import NodeApi
from redraft.node.runtime.health import IndexState
from redraft.node.runtime.scheduler import Event, defer
from redraft.replica.replica import Replica
from redraft.search.cluster import saved_index
from redraft.search.cluster.added_fields import extends
from redraft.search.cluster.live_index import BUILD_ROOM, LiveIndex
from redraft.search.cluster.pause import TimeSlices
from redraft.search.cluster.query_memory import QueryMemory
from redraft.search.cluster.replica_keys import ReplicaKeys
from redraft.search.model.limits import ANSWER_BYTES_MAX
from redraft.search.model.schema import Definition
from redraft.topology.state import TOPOLOGY_GROUP

RETRY_MS: Final = 300_000.0
"""The time after which an index that was dropped for its size or for an error is rebuilt regardless."""
ROOM_FACTOR: Final = 1.25
"""A dropped index is rebuilt early once the free memory exceeds its estimated size by this factor."""
OPENED_MAX: Final = 128
"""The most index builds that one periodic review starts.  A query starts the build that it needs at once."""
REST_MS_PER_INDEX: Final = 0.3
REST_MS_MAX: Final = 2000.0
"""A review visits every index, so a node with many rests longer before the next one."""
SAVE_MS: Final = 120_000.0
"""The least time between two rounds of saving.  It differs among nodes, so that they rarely save together."""
UNSAVED_KEYS_MIN: Final = 100
UNSAVED_PART_MIN: Final = 0.1
"""A running node saves an index once it has reindexed this part of the documents."""
NO_ROOM: Final = "OOM The index does not fit into the memory_budget of node %d"

log = logging.getLogger("redraft.search")


class ReplicaIndexes:
    """All indexes of a node.  `stored` returns the index definitions in the node's copy of the topology."""

    def __init__(self, node: NodeApi, stored: Callable[[], Iterable[Definition]]) -> None:
        self.node, self._stored = node, stored
        self.slices = TimeSlices(node)
        self.live: dict[tuple[int, int], LiveIndex] = {}
        """Maps (group, definition id) to the index.  After FT.ALTER, the earlier id maps to it too."""
        self.query_memory = QueryMemory(node, ANSWER_BYTES_MAX)
        self._keys: dict[int, ReplicaKeys] = {}
        self._latest: dict[tuple[int, bytes], LiveIndex] = {}
        """Maps (group, name) to the index with the highest id."""
        self._saved_ms = self._rests_until_ms = node.now_ms()
        self.saver = SingleTask(node.scheduler, self._save_changed)
        node.divisions.on_divided = self._divide

    def open(self, replica: Replica, index_id: int, define: Callable[[], Definition]) -> LiveIndex:
        """Return a replica's index, starting a build if it is new or the replica's state was replaced."""
        group, _ = place = replica.group.group_id, index_id
        if place in self.live and not self.live[place].is_current():
            self._close(self.live[place])
        if place in self.live:
            return self.live[place]
        definition = define()
        if (latest := self._latest.get((group, definition.name))) and latest.is_open():
            if extends(definition, latest.definition):
                latest.extend(definition)
            if index_id in latest.ids:
                self.live[place] = latest
                return latest
        return self._start(replica, definition)

    def _start(self, replica: Replica, definition: Definition, parent: LiveIndex | None = None) -> LiveIndex:
        group = replica.group.group_id
        if group not in self._keys or not self._keys[group].is_current():
            self._keys[group] = ReplicaKeys(self.node, self.slices, replica)
        load = partial(saved_index.load, self.node)
        live = LiveIndex(
            self.node, self.slices, self._keys[group], definition, self._keep_to_budget, load, parent
        )
        self.live[group, definition.id] = live
        if self._latest.setdefault((group, definition.name), live).definition.id < definition.id:
            self._latest[group, definition.name] = live
        return live

    def _close(self, live: LiveIndex) -> None:
        group = live.replica.group.group_id
        live.close()
        for index_id in live.ids:
            if self.live.get((group, index_id)) is live:
                del self.live[group, index_id]
        if self._latest.get((group, live.definition.name)) is live:
            del self._latest[group, live.definition.name]

    def _all(self) -> list[LiveIndex]:
        return list(dict.fromkeys(self.live.values()))

    def _divide(self, parent: Replica, child: Replica) -> None:
        """Let a replica that has just been split off take its rows from the parent's indexes."""
        for live in self._all():
            if not live.is_current():
                self._close(live)
        for live in self._all():
            if live.replica is parent and not (live.failure or live.is_loading):
                self._start(child, live.definition, live)

    def _indexed_replicas(self) -> dict[int, Replica]:
        """Return the replicas that vote or are about to."""
        return {
            group: replica
            for group, replica in self.node.replicas.items()
            if group != TOPOLOGY_GROUP
            and (replica.is_voter or self.node.node_id in replica.group.voters)
            and not replica.raft.is_uninitialized
        }

    def review(self) -> None:
        """Open, close and save indexes as definitions, replicas and memory require.  Call periodically."""
        if self.node.now_ms() < self._rests_until_ms:
            return
        definitions, replicas = {each.id: each for each in self._stored()}, self._indexed_replicas()
        named = {each.name: each for each in definitions.values()}
        for live in self._all():
            is_wanted = live.replica.group.group_id in replicas and self._serves(
                live, named.get(live.definition.name)
            )
            if not (live.is_current() and (is_wanted or live.is_in_use())) or (
                live.failure and self._may_retry(live)
            ):
                self._close(live)
            live.resume()
        self._keys = {group: keys for group, keys in self._keys.items() if keys.is_current()}
        self._keep_to_budget()
        self.node.health.has_dropped_index = any(live.failure for live in self.live.values())
        missing = (
            (group, each) for group in replicas for each in definitions if (group, each) not in self.live
        )
        for group, index_id in islice(missing, OPENED_MAX):
            self.open(replicas[group], index_id, partial(definitions.__getitem__, index_id))
        if next(missing, None) is None:
            self._rests_until_ms = self.node.now_ms() + min(REST_MS_MAX, REST_MS_PER_INDEX * len(self.live))
        if self.node.now_ms() > self._saved_ms + SAVE_MS * (1 + self.node.node_id % 7 / 7):
            self.saver.start(UNSAVED_PART_MIN)

    def _serves(self, live: LiveIndex, stored: Definition | None) -> bool:
        """Return whether an index is the one for a stored definition, or can be extended to become it."""
        if stored is None or self.live.get((live.replica.group.group_id, stored.id), live) is not live:
            return False
        return stored.id in live.ids or extends(stored, live.definition)

    def state_of(self, group: int) -> IndexState:
        """Return the combined state of a replica's indexes."""
        lives = (self.live.get((group, definition.id)) for definition in self._stored())
        states = {live.state if live and live.is_current() else IndexState.BUILDING for live in lives}
        return reduce(or_, states, IndexState.READY)

    def _save_changed(self, part: float) -> None:
        """Save the indexes of which at least this part has changed, one after the other."""

        def save(live: LiveIndex, ended: Event[None]) -> None:
            defer(partial(ended.set, None))
            saved_index.save(self.node, live, self.slices.pause)

        for live in sorted(self._all(), key=lambda each: -each.unsaved_keys):
            is_worth_it = live.unsaved_keys >= max(UNSAVED_KEYS_MIN, part * len(live.index))
            if is_worth_it and live.is_complete and live.is_open():
                ended: Event[None] = Event()
                self.node.scheduler.spawn(save, live, ended, only_while=live.is_open)
                ended.result()
        self._saved_ms = self.node.now_ms()

    def _keep_to_budget(self) -> None:
        """Have writes refused while complete indexes are over their limit, and drop builds that can't fit.

        A standby can't refuse writes, so it drops any index.
        """
        node, memory = self.node, self.node.memory
        can_refuse = not node.role.is_standby
        while self._exceed_limit(BUILD_ROOM if can_refuse else 1, lambda live: not live.failure):
            kept = [live for live in self._all() if live.memory_bytes and not live.failure]
            live = max(kept, key=lambda each: (not each.is_complete, each.memory_bytes))
            # RENAME and SWAPDB can grow even a full index, until the kernel would end the node.
            if live.is_complete and can_refuse and memory.has_room(0):
                break
            log.warning("dropping the index %r at this node: raise memory_budget", live.definition.name)
            live.size_ratio = live.memory_bytes / max(1, live.progress * live.replica.stored_bytes)
            live.close(NO_ROOM % node.node_id)
        node.index_health.set_full(self._exceed_limit(1, lambda live: live.is_complete))

    def _exceed_limit(self, factor: float, counts: Callable[[LiveIndex], bool]) -> bool:
        """Return whether some of the indexes together exceed a multiple of the memory limit."""
        limit = factor * self.node.memory.indexes_bytes_max
        if self.node.memory.indexes_bytes <= limit:
            return False
        return sum(live.limited_bytes for live in self._all() if counts(live)) > limit

    def _may_retry(self, live: LiveIndex) -> bool:
        room = self.node.memory.indexes_bytes_max - self.node.memory.indexes_bytes
        fits = ROOM_FACTOR * live.size_ratio * live.replica.stored_bytes < room
        return fits or self.node.now_ms() > live.closed_ms + RETRY_MS
