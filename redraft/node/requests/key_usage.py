"""Tracks when and how often keys are used on any node, for eviction, OBJECT IDLETIME and OBJECT FREQ.

Reads aren't logged, so usage can't be part of the replicated state.  Instead, a node sends the hashes of the
keys that its clients use to the nodes that store those keys, which record them in a table
(`redraft.accel.usage`).  This works with every engine, and a new leader has the same statistics as the old
one.  The table is lost on restart.

A key that the table has forgotten counts as its coldest neighbor, so the table can't hold the idle time that
RESTORE gives one key.  That time is kept beside the table until the key is used.
"""

from __future__ import annotations

from array import array
from collections import OrderedDict
from collections.abc import Callable, Mapping, Sequence
from itertools import chain
from operator import attrgetter
from typing import Final

from redraft.accel import usage
from redraft.node.peers.peer_links import Links
from redraft.node.requests.pending_work import GroupQueues
from redraft.node.runtime.context import NodeContext
from redraft.node.transport.keyspace_messages import KeysUsed
from redraft.node.transport.node_messages import NO_GROUP
from redraft.replica.replica import Replica
from redraft.topology.slots import SLOTS

CELLS_MIN: Final = 1 << 16
"""The initial size of the key usage table, roughly in keys.  Only an LRU or LFU policy makes it grow."""
CELLS_MAX: Final = 1 << 26
CELLS_PER_KEY: Final = 2
CLOCK_MS: Final = 10
"""The resolution of the usage table's 32-bit clock, which wraps around after 497 days."""
UNSENT_BYTES_MAX: Final = 64 * 1024
MS_PER_MESSAGE: Final = 40.0
"""The delay before the next report of key usage, per peer that received the last report.

This keeps the message rate independent of the number of peers.
"""
GATHER_MS_MAX: Final = 500.0
"""The longest delay between reports of key usage, which is half the resolution of OBJECT IDLETIME."""
QUEUED_BYTES_MAX: Final = 16 << 20
"""Key usage isn't reported to a peer whose send queue has reached this size."""
IDLE_TIMES_MAX: Final = 1 << 16
"""The number of keys whose IDLETIME from RESTORE a node remembers.  It forgets the oldest first."""
_SCORE_MAX: Final = (1 << 32) - 1


class KeyUsage:
    """A node's key access statistics.  Implements `redraft.commands.context.Usage`."""

    def __init__(
        self,
        context: NodeContext,
        gateways: Mapping[int, GroupQueues],
        replicas: Mapping[int, Replica],
        links: Links,
        group_of_slot: Callable[[], list[int]],
    ) -> None:
        self._context = context
        self._gateways = gateways
        self._group_of_slot = group_of_slot
        self._replicas = replicas
        self._links = links
        self._cells = bytearray(CELLS_MIN * usage.CELL_BYTES)
        self._unsent = bytearray()
        self._gather_until_ms = 0.0
        self._slots = b"\1" * SLOTS
        """One byte per slot, which is 1 if this node has a replica of the slot."""
        self._slot_ranges: list[Sequence[tuple[int, int]]] = []
        self._replicas_version = -1
        self._keys = context.awake.total(attrgetter("key_count"))
        self._is_needed = False
        """Whether the eviction policy is LRU or LFU, and so depends on the usage table."""
        self._seed = 0
        self._idle_times = OrderedDict[int, tuple[float, int]]()
        """Maps the encoded use of a restored key to the time of its RESTORE, and to its IDLETIME."""

    def used(self, uses: bytes) -> None:
        """Record the key accesses that local clients are about to make, encoded as in `accel.usage`."""
        self._unsent += uses
        # Under LRU or LFU, report immediately so that a new key doesn't look unused.
        if self._is_needed or len(self._unsent) > UNSENT_BYTES_MAX:
            self.flush()

    def flush_gathered(self) -> None:
        """Report the buffered key accesses, if the delay since the last report has passed."""
        if self._unsent and self._context.now_ms() >= self._gather_until_ms:
            self.flush()

    def flush(self) -> None:
        """Record the buffered key accesses locally, and queue them to go with each replica's next message."""
        if self._unsent:
            message, self._unsent = KeysUsed(bytes(self._unsent)), bytearray()
            self._context.measurements.slot_uses.add(message.uses)
            self.on_used(0, NO_GROUP, message)
            shares = self._shares(message)
            gather_ms = min(len(shares) * MS_PER_MESSAGE, GATHER_MS_MAX)
            self._gather_until_ms = self._context.now_ms() + gather_ms
            for peer, share in shares:
                if self._links.queued_bytes(peer) < QUEUED_BYTES_MAX:
                    self._links.defer(peer, NO_GROUP, share)

    def _shares(self, message: KeysUsed) -> list[tuple[int, KeysUsed]]:
        """Split key accesses by the peers that store the keys.  In a small cluster, each peer gets all."""
        peers = self._links.by_peer
        if len(peers) < self._context.config.replication_factor:
            return [(peer, message) for peer in peers]
        pieces: dict[int, list[bytearray]] = {}
        for group, uses in usage.uses_by_group(message.uses, self._group_of_slot()).items():
            if (gateway := self._gateways.get(group)) is not None:
                for node in _replicas_of(gateway):
                    pieces.setdefault(node, []).append(uses)
        return [(node, KeysUsed(b"".join(own))) for node, own in pieces.items() if node in peers]

    def restored(self, key: bytes, idle_s: int | None, frequency: int | None) -> None:
        """Apply the options of a RESTORE.  As in Redis, only the one that suits the policy counts."""
        self.flush()
        rules = self._rules()
        if rules.by_frequency and frequency is not None:
            usage.set_counter(self._cells, key, frequency, rules)
        elif not rules.by_frequency and idle_s is not None:
            self._idle_times[_use_of(key)] = self._context.now_ms(), idle_s
            if len(self._idle_times) > IDLE_TIMES_MAX:
                self._idle_times.popitem(last=False)

    def _end_idle_times(self, peer: int, uses: bytes) -> None:
        """Forget the IDLETIME of keys that are used.  A peer may still be reporting the RESTORE itself."""
        before_ms = self._context.now_ms() - (GATHER_MS_MAX if peer else 0)
        for use in self._idle_times.keys() & array("Q", uses):
            if self._idle_times[use][0] <= before_ms:
                del self._idle_times[use]

    def on_used(self, peer: int, _group: int, message: KeysUsed) -> None:
        """Add reported key accesses to the usage table."""
        self._seed = usage.record_uses(self._cells, message.uses, self._slots, self._rules(), self._seed)
        if self._idle_times:
            self._end_idle_times(peer, message.uses)

    def scores(self, keys: list[bytes]) -> list[int]:
        """Return an eviction score for each key.  A higher score means that the key is used less."""
        self.flush()
        rules, now_ms = self._rules(), self._context.now_ms()
        scores = usage.scores_of(self._cells, keys, rules)
        for at, key in enumerate(keys if self._idle_times and not rules.by_frequency else ()):
            if (found := self._idle_times.get(_use_of(key))) is not None:
                restored_ms, idle_s = found
                scores[at] = min(int(now_ms - restored_ms + 1000 * idle_s) // CLOCK_MS, _SCORE_MAX)
        return scores

    def idle_seconds(self, key: bytes) -> int | None:
        """Return the time since a key was last used, or None under an LFU policy."""
        return None if self._rules().by_frequency else self.scores([key])[0] * CLOCK_MS // 1000

    def frequency(self, key: bytes) -> int | None:
        """Return a key's logarithmic access counter, or None unless the policy is LFU."""
        return usage.COUNTER_MAX - (self.scores([key])[0] >> 32) if self._rules().by_frequency else None

    def _rules(self) -> usage.Rules:
        context, config = self._context, self._context.config
        return usage.Rules(
            int((context.now_ms() - context.started_ms) // CLOCK_MS + 1) % (1 << 32),
            config.maxmemory_policy.endswith("lfu"),
            config.lfu_log_factor,
            config.lfu_decay_time * 60_000 // CLOCK_MS,
        )

    def resize(self) -> None:
        """Adapt the usage table to the eviction policy, the number of keys and this node's slots."""
        self._is_needed = self._context.config.maxmemory_policy.endswith(("lru", "lfu"))
        keys = self._keys() if self._is_needed else 0
        if len(self._cells) // usage.CELL_BYTES < min(CELLS_MAX, keys * CELLS_PER_KEY):
            self._cells *= 2  # Each key now appears in both halves, and the unused copy ages out.
        if self._replicas_version == self._context.awake.version:
            return
        self._replicas_version = self._context.awake.version
        ranges: list[Sequence[tuple[int, int]]] = [each.group.slots for each in self._replicas.values()]
        if ranges != self._slot_ranges:
            slots = bytearray(SLOTS)
            for first, last in chain.from_iterable(ranges):
                slots[first : last + 1] = b"\1" * (last - first + 1)
            self._slot_ranges, self._slots = ranges, bytes(slots)


def _use_of(key: bytes) -> int:
    return array("Q", usage.uses_of([key]))[0]


def _replicas_of(gateway: GroupQueues) -> Sequence[int]:
    """Return a group's intended voters plus its leader, which may not be among them during a move."""
    voters, route = gateway.group.voters, gateway.route
    return voters if route is None or route.leader in voters else (*voters, route.leader)
