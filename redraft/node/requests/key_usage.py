"""When and how often keys were used, at any node: for eviction, OBJECT IDLETIME and OBJECT FREQ.

Reads are not logged, so this is no replicated state.  A node sends the hashes of the keys that its clients
use to the nodes with replicas of them, which keep them in a table (`redraft.accel.usage`).  So it works for
every engine, and a new leader knows what the old one did.  A restart forgets it.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from itertools import chain
from operator import attrgetter
from typing import Final

from redraft.accel import usage
from redraft.commands import semantics
from redraft.node.peers.peer_links import Links
from redraft.node.requests.pending_work import GroupQueues
from redraft.node.runtime.context import NodeContext
from redraft.node.transport.keyspace_messages import KeysUsed
from redraft.node.transport.node_messages import NO_GROUP
from redraft.replica.replica import Replica
from redraft.topology.slots import SLOTS

CELLS_MIN: Final = 1 << 16
"""Without a policy that needs more, a node knows the last use of about this many keys."""
CELLS_MAX: Final = 1 << 26
CELLS_PER_KEY: Final = 2
CLOCK_MS: Final = 10
"""The unit of the table's clock, which wraps around after 497 days."""
UNSENT_BYTES_MAX: Final = 64 * 1024
MS_PER_MESSAGE: Final = 8.0
"""A node gathers uses this long for each peer that it has just told, so that more peers cost it no more."""
GATHER_MS_MAX: Final = 500.0
"""Half of what OBJECT IDLETIME can show."""
QUEUED_BYTES_MAX: Final = 16 << 20
"""A peer for which more is queued is not told."""


class KeyUsage:
    """A node's table of uses.  It implements `redraft.commands.context.Usage`."""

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
        """Whether this node has a replica, by slot."""
        self._slot_ranges: list[Sequence[tuple[int, int]]] = []
        self._replicas_version = -1
        self._keys = context.awake.total(attrgetter("key_count"))
        self._is_needed = False
        """Whether eviction goes by it."""
        self._seed = 0

    def used(self, uses: bytes) -> None:
        """This node's clients are about to use keys."""
        self._unsent += uses
        if self._is_needed or len(self._unsent) > UNSENT_BYTES_MAX:  # a new key must not look unused
            self.flush()

    def flush_gathered(self) -> None:
        """Pass the uses on, unless many peers were just told."""
        if self._unsent and self._context.now_ms() >= self._gather_until_ms:
            self.flush()

    def flush(self) -> None:
        """Record the uses here, and tell the other replicas with the next message to them."""
        if self._unsent:
            message, self._unsent = KeysUsed(bytes(self._unsent)), bytearray()
            self._context.measurements.slot_uses.add(message.uses)
            self.on_used(0, NO_GROUP, message)
            if self._context.semantics >= semantics.RELEASE_0_2:
                shares = self._shares(message)
                gather_ms = min(len(shares) * MS_PER_MESSAGE, GATHER_MS_MAX)
                self._gather_until_ms = self._context.now_ms() + gather_ms
                for peer, share in shares:
                    if self._links.queued_bytes(peer) < QUEUED_BYTES_MAX:
                        self._links.defer(peer, NO_GROUP, share)

    def _shares(self, message: KeysUsed) -> list[tuple[int, KeysUsed]]:
        """Return what each peer gets.  In a small cluster all have all groups, so nothing is sorted."""
        peers = self._links.by_peer
        if len(peers) < self._context.config.replication_factor:
            return [(peer, message) for peer in peers]
        pieces: dict[int, list[bytearray]] = {}
        for group, uses in usage.uses_by_group(message.uses, self._group_of_slot()).items():
            if (gateway := self._gateways.get(group)) is not None:
                for node in _replicas_of(gateway):
                    pieces.setdefault(node, []).append(uses)
        return [(node, KeysUsed(b"".join(own))) for node, own in pieces.items() if node in peers]

    def on_used(self, _peer: int, _group: int, message: KeysUsed) -> None:
        """Record uses."""
        self._seed = usage.record_uses(self._cells, message.uses, self._slots, self._rules(), self._seed)

    def scores(self, keys: list[bytes]) -> list[int]:
        """Return a number for each key: the higher, the less it is used."""
        self.flush()
        return usage.scores_of(self._cells, keys, self._rules())

    def idle_seconds(self, key: bytes) -> int | None:
        """Return the time since the last use of a key; None under an LFU policy."""
        return None if self._rules().by_frequency else self.scores([key])[0] * CLOCK_MS // 1000

    def frequency(self, key: bytes) -> int | None:
        """Return the logarithmic use counter of a key; None unless the policy is LFU."""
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
        """Follow the policy, the number of keys, and the slots of this node."""
        self._is_needed = self._context.config.maxmemory_policy.endswith(("lru", "lfu"))
        keys = self._keys() if self._is_needed else 0
        if len(self._cells) // usage.CELL_BYTES < min(CELLS_MAX, keys * CELLS_PER_KEY):
            self._cells *= 2  # each key is in both halves then, and the wrong copy ages
        if self._replicas_version == self._context.awake.version:
            return
        self._replicas_version = self._context.awake.version
        ranges: list[Sequence[tuple[int, int]]] = [each.group.slots for each in self._replicas.values()]
        if ranges != self._slot_ranges:
            slots = bytearray(SLOTS)
            for first, last in chain.from_iterable(ranges):
                slots[first : last + 1] = b"\1" * (last - first + 1)
            self._slot_ranges, self._slots = ranges, bytes(slots)


def _replicas_of(gateway: GroupQueues) -> Sequence[int]:
    """Return the nodes of a group's placement, and its leader, which is not among them while it moves."""
    voters, route = gateway.group.voters, gateway.route
    return voters if route is None or route[0] in voters else (*voters, route[0])
