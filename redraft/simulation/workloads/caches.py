"""A cache workload: more keys than fit in memory, and a client-side cache at each node.

The keys are in several databases.  They are strings, and JSON documents and Bloom filters that grow with each
write.  The clients use the real tracking table (`redraft.server.pubsub.tracking`).  The checks are:

- A key holds only values that were written to it, in its own database.
- When a node acknowledges a write, its client has dropped the copies made stale by that write, and by any
  earlier write to the same group through any node.
- No node gets more `set` notifications for a key than the key had writes.
- Within SETTLED_MS of convergence, every cached copy is current and every node is within `maxmemory`.
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Sequence
from functools import partial
from typing import Any

from redraft.base.changes import KeyChange
from redraft.base.databases import name_of, prefix_of
from redraft.base.resp import encode_request
from redraft.commands.transaction import encode_exec
from redraft.replica.request import Authorship
from redraft.server.pubsub.tracking import Invalidation, TrackingClient, TrackingTable
from redraft.simulation.workloads.single_commands import names_in_each_group, read_at_leader, send
from redraft.simulation.world.cluster import Cluster
from redraft.simulation.world.event_queue import MS
from redraft.simulation.world.machine import Process
from redraft.simulation.world.server import words_in
from redraft.simulation.world.violations import Checker
from redraft.storage.keyspace.keyspace import ExpiredKeyError
from redraft.topology.state import TOPOLOGY_GROUP

DATABASES = (0, 1, 15)
NAMES_PER_GROUP = 4
VALUE_BYTES = 300
SETTLED_MS = 5000
SMALL_CACHE = {"maxmemory": 3000, "maxmemory_policy": "allkeys-lru"}
DOCUMENT, FILTER = b"cache-json", b"cache-bloom"
"""The name prefixes of the JSON keys and the Bloom filter keys."""
ITEMS_PER_WRITE = 40


def cache_settings(rng: random.Random) -> dict[str, Any]:
    """Draw random eviction and notification settings for a cache run."""
    return {
        "maxmemory": rng.choice((4000, 8000)),
        "maxmemory_policy": rng.choice(("allkeys-lru", "allkeys-lfu", "allkeys-random", "volatile-ttl")),
        "notify_keyspace_events": rng.choice(("", "AE")),
    }


def _read_of(key: bytes) -> list[bytes]:
    if DOCUMENT in key:
        return [b"JSON.GET", key, b"[-1]"]
    return [b"BF.CARD" if FILTER in key else b"GET", key]


def _write_of(key: bytes, number: int, life_ms: bytes) -> list[bytes]:
    """Return the request for write `number` to a key.  Every write also sets an expiry time."""
    value = (b"%b=%d" % (key.hex().encode(), number)).ljust(VALUE_BYTES)
    if DOCUMENT in key:
        commands = [
            [b"JSON.SET", key, b"$", b"[]", b"NX"],
            [b"JSON.ARRAPPEND", key, b"$", *[b'"%b"' % value] * 4],
        ]
    elif FILTER in key:
        items = [b"%d.%d" % (number, at) for at in range(ITEMS_PER_WRITE)]
        commands = [[b"BF.INSERT", key, b"CAPACITY", b"%d" % ITEMS_PER_WRITE, b"ITEMS", *items]]
    else:
        return [b"SET", key, value, b"PX", life_ms]
    commands.append([b"PEXPIRE", key, life_ms])
    return encode_exec([(len(commands), 2, b"".join(map(encode_request, commands)))], ())


class _CachingClient:
    """A client-side cache at one node, acting as both the `ChangeListener` and the tracking `Receiver`."""

    def __init__(self, process: Process, rng: random.Random, congestion: float) -> None:
        self.process = process
        self.copies: dict[bytes, bytes] = {}
        self.invalidations: Counter[bytes] = Counter()
        """The number of times that each key's cached copy was invalidated."""
        self.events: Counter[tuple[bytes, bytes]] = Counter()
        self.due: dict[tuple[int, bytes], int] = {}
        """Maps (group, key) to the invalidation count that the acknowledged writes require."""
        self.is_busy = False
        self._table = TrackingTable(lambda: 0)
        self._client = self._table.clients[1] = TrackingClient(self._table, 1, self)
        if rng.random() < 0.3:
            self._client.prefixes, self._table.broadcasts[1] = (b"cache",), self._client
        feed = process.node.change_feed
        feed.listener = self
        feed.has_room = lambda _peer: rng.random() >= congestion  # Faults alone rarely drop changes.
        process.run_in_turn(partial(feed.set_tracking, on=True))

    def changed(self, _group: int, change: KeyChange, author: Authorship) -> None:
        self.events.update(change.events)
        self._table.changed(change.keys, author)

    def missed(self, keys: list[bytes]) -> None:
        Checker.CACHES.require(False, f"nobody has asked for the misses of {keys}")

    def lost(self) -> None:
        self._table.doubt_all()

    def send(self, invalidations: list[Invalidation]) -> None:
        for names in invalidations:
            for key in [key for key in self.copies if names is None or name_of(key) in names]:
                del self.copies[key]
                self.invalidations[key] += 1

    def read(self, key: bytes) -> None:
        """Read a key into the client-side cache, unless it is already cached."""
        if self.is_busy or key in self.copies or not self.process.node.change_feed.is_complete:
            return

        def then(reply: bytes) -> None:
            if reply.startswith((b"$", b":")):
                value = words_in(reply)[0].strip(b'"')
                is_own = reply.startswith((b"$-1", b":")) or value.startswith(key.hex().encode() + b"=")
                Checker.CACHES.require(is_own, f"{key!r} has the value of another key: {reply!r}")
                self.copies[key] = reply
            self.is_busy = False
            self.send(self._table.answered(self._client))

        self.is_busy = True
        self._client.begin()
        self._client.read([name_of(key)])
        send(self.process, _read_of(key), then, write=False)


class Caches:
    def __init__(self, cluster: Cluster, rng: random.Random) -> None:
        self.names = names_in_each_group(cluster, b"cache", NAMES_PER_GROUP)
        self.names += names_in_each_group(cluster, DOCUMENT, 1) + names_in_each_group(cluster, FILTER, 1)
        self._keys = [prefix_of(database) + name for database in DATABASES for name in self.names]
        self._rarely_written = set(rng.sample(self._keys, len(self._keys) // 2))
        """The keys that are written rarely, so that a stale copy survives long enough to be detected."""
        self._cluster = cluster
        self._rng = rng
        self._clients: dict[Process, _CachingClient] = {}
        self.counts = Counter[str]()
        self._writes: Counter[bytes] = Counter()
        self._mean_us = 0
        self._congestions: Sequence[float] = ()
        self._active = False

    def start(self, *, mean_ms: int, congestions: Sequence[float]) -> None:
        """Start random reads and writes.

        Each node draws from `congestions` the probability that a link has no room for change notifications.
        """
        self._mean_us, self._congestions, self._active = mean_ms * MS, congestions, True
        self._act()

    def stop(self) -> None:
        self._active = False

    def _act(self) -> None:
        if not self._active:
            return
        rng, alive = self._rng, self._cluster.processes
        self._cluster.events.after(int(rng.expovariate(1 / self._mean_us)) + 1, self._act)
        if not alive:
            return
        process, key = rng.choice(alive), rng.choice(self._keys)
        if process not in self._clients:
            self._clients[process] = _CachingClient(process, rng, rng.choice(self._congestions))
        if rng.random() < (0.05 if key in self._rarely_written else 0.5):
            self._write(self._clients[process], key)
        if (reader := self._clients.get(rng.choice(alive))) is not None:
            reader.read(key)

    def _write(self, client: _CachingClient, key: bytes) -> None:
        self._writes[key] += 1
        due = {each: each.invalidations[key] + (key in each.copies) for each in self._clients.values()}
        earlier = client.due.copy()

        def then(reply: bytes) -> None:
            self._cluster.trace_event(client.process.number, f"write {key!r}: {reply!r}")
            if not reply.startswith((b"+OK", b"*")):
                return
            if reply.startswith(b"*"):
                Checker.CACHES.require(
                    b"\n-" not in reply, f"a write to {key!r} was executed in part: {reply!r}"
                )
                self.counts["grow_cached_value"] += 1
            for each, count in due.items():
                each.due[request.group, key] = count
            earlier[request.group, key] = due[client]
            for (group, written), count in earlier.items():
                if group == request.group and not client.is_busy:  # Invalidations wait for a pending read.
                    Checker.CACHES.require(
                        client.invalidations[written] >= count, f"a copy of {written!r} has outlived a write"
                    )

        words = _write_of(key, self._writes[key], self._rng.choice((b"100", b"999999", b"999999")))
        request = send(client.process, words, then, write=True, key=key)

    def settle(self) -> None:
        """Wait until all cached copies are current and every node is within `maxmemory`."""
        if self._clients:
            is_settled = self._cluster.events.run(SETTLED_MS * MS, self._is_settled, every_us=20 * MS)
            Checker.CACHES.require(is_settled, "a copy stays stale, or a node stays over its limit")

    def _is_settled(self) -> bool:
        cluster = self._cluster
        try:
            values = {key: read_at_leader(cluster, _read_of(key)) for key in self._keys}
        except ExpiredKeyError:  # A log entry is about to delete the expired key.
            return False
        return all(
            client.copies.items() <= values.items() and self._is_within_limit(process)
            for process, client in self._clients.items()
            if process.alive
        )

    def _is_within_limit(self, process: Process) -> bool:
        """Return whether a node is within `maxmemory`, or holds only the topology, which can't be evicted."""
        topology = process.node.replicas.get(TOPOLOGY_GROUP)
        topology_bytes = 0 if topology is None else topology.applier.keyspace.stored_bytes
        return process.node.health.counted_bytes() <= max(self._cluster.config.maxmemory, topology_bytes)

    def check(self) -> None:
        """Raise ViolationError if a notification was repeated."""
        for client in self._clients.values():
            evictions = sum(client.events[b"evicted", key] for key in self._keys)
            self.counts["notify_eviction"] = max(self.counts["notify_eviction"], evictions)
            self.counts["invalidate_copy"] += client.invalidations.total()
            for key in self._keys:
                Checker.CACHES.require(
                    client.events[b"set", key] <= self._writes[key], f"too many notifications of {key!r}"
                )
