"""Readers that are blocked on a stream while a pipeline adds an entry, and at once writes the stream again.

Whatever that second write is, a reader that the leader knows of must get the entry.  Reservations don't
survive faults, so this runs after them, and excuses a round in which a leader changes or a write is overdue.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Sequence
from functools import partial

from redraft.commands.blocking.reserved_keys import RESERVED_MS_MAX
from redraft.commands.gates import RESERVED_ENTRIES
from redraft.simulation.world.cluster import Cluster
from redraft.simulation.world.event_queue import MS
from redraft.simulation.world.violations import Checker

REGISTERED_MS, BLOCK_MS, ANSWERED_MS = 80, 400, 3000
READS = (b"XREAD BLOCK %d STREAMS @ $" % BLOCK_MS, b"XREADGROUP GROUP g c BLOCK %d STREAMS @ >" % BLOCK_MS)
_CALL = b"EVAL return(redis.call(ARGV[1],KEYS[1],unpack(ARGV,2))) 1 @"
ADDITIONS = (b"XADD @ 5-0 entry first", _CALL + b" XADD 5-0 entry first")
FOLLOWERS = (
    b"XADD @ MAXLEN 1 * entry second",
    b"XADD @ MAXLEN ~ 1000 * entry second",
    b"XADD @ * entry second|XADD @ MINID 6 * entry third",
    b"XTRIM @ MAXLEN 0",
    b"XDEL @ 5-0",
    b"DEL @ other@",
    b"RENAME @ other@",
    b"PEXPIRE @ 1",
    b"EXPIRE @ 1000",
    b"MULTI|XTRIM @ MAXLEN 0|EXEC",
    b"MULTI|XADD @ MAXLEN 1 * entry second|DEL other@|EXEC",
    b"MULTI|XADD @ * entry second|DEL other@|EXEC",
    _CALL + b" XTRIM MAXLEN 0",
    _CALL + b" XADD MAXLEN 9 * entry second",
)
"""What follows the XADD.  `@` stands for the stream, and `|` separates commands."""


class Tails:
    def __init__(self, cluster: Cluster, rng: random.Random, names: Sequence[bytes]) -> None:
        """The streams get the hash tags of `names`."""
        self._names = names
        self._cluster = cluster
        self._rng = rng
        self._streams = self._open = 0

    def play(self, followers: Sequence[bytes], is_disturbed: Callable[[], bool] = bool) -> int:
        """Block a reader for each of these writes, on a stream of its own.  Return how many were checked.

        None is checked after a fault, which may close a reader's connection or outlast its reservation.
        """
        cluster, rng = self._cluster, self._rng
        if any(each.node.context.semantics < RESERVED_ENTRIES for each in cluster.processes):
            return 0
        keys = [b"tail%d%b" % (self._streams + at, rng.choice(self._names)) for at in range(len(followers))]
        self._streams += len(keys)
        read: dict[bytes, list[bytes] | None] = {}
        for key in keys:
            lines = b"XGROUP CREATE @ g $ MKSTREAM|" + rng.choice(READS)
            self._send(key, lines, partial(read.__setitem__, key))
        cluster.events.run(REGISTERED_MS * MS)
        leaders, began_us = self._leaders(), cluster.events.now_us
        known, owed = list(filter(self._is_awaited, keys)), list[bytes]()

        def written(key: bytes, replies: list[bytes] | None) -> None:
            is_prompt = cluster.events.now_us - began_us < RESERVED_MS_MAX * MS
            if key in known and is_prompt and replies and b"5-0" in replies[0]:
                owed.append(key)

        for key, follower in zip(keys, followers, strict=True):
            follows = follower.replace(b"other@", b"other%b@" % rng.choice(self._names))
            self._send(key, rng.choice(ADDITIONS) + b"|" + follows, partial(written, key))
        cluster.events.run(ANSWERED_MS * MS, until=lambda: not self._open)
        if is_disturbed() or leaders != self._leaders():
            return 0
        for key in owed:
            replies, follower = read.get(key), followers[keys.index(key)]
            Checker.WAKE_UPS.require(
                bool(replies and b"first" in replies[-1]), f"a reader got {replies} because of {follower!r}"
            )
        return len(owed)

    def _leaders(self) -> object:
        topology = self._cluster.topology()
        groups = topology.groups if topology else ()
        return [(each.slots, self._cluster.leader(each.group_id)) for each in groups]

    def _is_awaited(self, key: bytes) -> bool:
        nodes = [process.node for process in self._cluster.processes]
        queues = [each.wait_queue for node in nodes for each in node.replicas.values() if each.wait_queue]
        return any(key in queue._by_name for queue in queues)

    def _send(self, key: bytes, lines: bytes, then: Callable[[list[bytes] | None], None]) -> None:
        def answered(replies: list[bytes] | None) -> None:
            self._open -= 1
            session.release()
            then(replies)

        self._open += 1
        session = self._rng.choice(self._cluster.processes).server.session(2)
        session.send([line.split() for line in lines.replace(b"@", key).split(b"|")], answered)
