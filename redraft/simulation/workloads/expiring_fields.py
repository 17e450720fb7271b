"""Clients that write expiring hash fields, extend their expiry times, and read them through any node.

Wall clocks may be wrong, so a client reads the group's clock instead: it brackets each command with PTTL on a
key in the same slot.  The rules are in `redraft.simulation.checkers.field_lifetimes`.

Occasionally a client also edits a JSON document or adds to a Bloom filter.  Those commands only have to
succeed and leave the replicas equal.
"""

from __future__ import annotations

import math
import random
from collections import Counter
from collections.abc import Callable

from redraft.accel.scan import key_slot
from redraft.accel.words import split_request
from redraft.simulation.checkers.field_lifetimes import FieldLifetimes, Span
from redraft.simulation.workloads.clients import Pipeline, outcome_of
from redraft.simulation.workloads.single_commands import tags_of_group
from redraft.simulation.world.cluster import Cluster
from redraft.simulation.world.event_queue import MS
from redraft.simulation.world.machine import Process
from redraft.simulation.world.violations import Checker
from redraft.tools.consistency.history import Outcome

LIVES_MS = (1, 20, 100, 400, 2000)
CLOCK_LIFE_MS = 10**12
VALUES = (b"v", b"v" * 100)
"""The field values of a group's two hashes.  The short value keeps its hash packed, unlike the long one."""
_OTHER_WRITES = (
    (b'JSON.SET json# $ {"n":0,"a":[]} NX', b"JSON.NUMINCRBY json# $.n 0.?", b"JSON.ARRAPPEND json# $.a ?"),
    (b"BF.INSERT bloom# CAPACITY 4 ITEMS ?",),
)

Then = Callable[[bytes, Span], None]
"""A callback that receives a command's reply and the bounds on its execution time."""


class FieldClients:
    def __init__(self, cluster: Cluster, rng: random.Random) -> None:
        self._cluster, self._rng = cluster, rng
        self._values = {
            FieldLifetimes(b"fields" + tag): value
            for group in cluster.map.groups
            for tag, value in zip(tags_of_group(cluster, group.group_id), VALUES, strict=False)
        }
        self.hashes = list(self._values)
        self.counts = Counter[str]()
        self._extendable: dict[FieldLifetimes, list[bytes]] = {each: [] for each in self.hashes}
        self._open = Counter[Process]()
        self._mean_us = 0

    @property
    def unanswered(self) -> int:
        """The number of requests that running nodes have not answered."""
        return sum(count for process, count in self._open.items() if process.alive)

    @property
    def names(self) -> list[bytes]:
        """The keys of the hashes, or an empty list if the workload isn't running."""
        return [each.key for each in self.hashes] if self._mean_us else []

    def start(self, *, mean_ms: int) -> None:
        """Start sending random requests, `mean_ms` apart on average."""
        self._mean_us = mean_ms * MS
        self._act()

    def stop(self) -> None:
        self._mean_us = 0

    def _act(self) -> None:
        if not self._mean_us:
            return
        rng = self._rng
        self._cluster.events.after(int(rng.expovariate(1 / self._mean_us)) + 1, self._act)
        if not (alive := self._cluster.processes):
            return
        process, of, draw = rng.choice(alive), rng.choice(self.hashes), rng.random()
        if draw < 0.3:
            self.write(process, of, rng.choice(LIVES_MS))
        elif draw < 0.45 and self._extendable[of]:
            self.extend(process, of, rng.choice(LIVES_MS) if rng.random() < 0.9 else None)
        elif draw < 0.55:
            self._write_other_types(process, of)
        else:
            self.read(process, of)

    def write(self, process: Process, of: FieldLifetimes, life_ms: int) -> None:
        """Add a new hash field that expires after `life_ms`."""
        of.will_write(field := b"f%d" % len(of.lives))

        def then(reply: bytes, clock: Span) -> None:
            Checker.REPLIES.require(reply == b":1\r\n", f"HSETEX FNX of a new field has replied {reply!r}")
            of.written(field, clock.after(life_ms))
            self._extendable[of].append(field)
            self.counts["expiring_field"] += 1

        options = [b"FNX", b"PX", b"%d" % life_ms, b"FIELDS", b"1"]
        self._send(process, [b"HSETEX", of.key, *options, field, self._values[of]], then, write=True)

    def extend(self, process: Process, of: FieldLifetimes, life_ms: int | None) -> None:
        """Extend the TTL of the newest field not yet extended, or persist it if `life_ms` is None."""
        field = self._extendable[of].pop()
        known = {field: of.known()[field]}
        of.will_extend(field)

        def then(reply: bytes, clock: Span) -> None:
            result = int(reply.rpartition(b":")[2])
            of.written(field, known[field].deadline)
            of.found(known, [] if result == -2 else [field], clock)
            if result == 1:
                of.written(field, Span(math.inf) if life_ms is None else clock.after(life_ms))
                self.counts["extended_field"] += 1

        words = [b"HPERSIST", of.key] if life_ms is None else [b"HPEXPIRE", of.key, b"%d" % life_ms, b"GT"]
        self._send(process, [*words, b"FIELDS", b"1", field], then, write=True)

    def read(self, process: Process, of: FieldLifetimes) -> None:
        """Read all fields of a hash, and check the result.

        A read may see entries that are later than its own clock, so a following write supplies the upper
        bound on its time.
        """
        known = of.known()

        def then(reply: bytes, clock: Span) -> None:
            fields = split_request(reply) if reply != b"*0\r\n" else []
            of.found(known, fields, Span(clock.earliest_ms))

            def bounded(_reply: bytes, later: Span) -> None:
                of.found(known, fields, Span(clock.earliest_ms, max(clock.latest_ms, later.latest_ms)))

            def ask() -> None:
                if process.alive:
                    self._send(process, [b"HLEN", of.key], bounded, write=True)

            if any(
                life.was_written and not life.is_gone and each not in fields for each, life in known.items()
            ):
                self._cluster.events.after(1, ask)

        self._send(process, [b"HKEYS", of.key], then, write=False)

    def read_all(self) -> None:
        """Read each hash that was used from every running node."""
        for process in self._cluster.processes:
            for of in self.hashes:
                if any(life.was_written for life in of.lives.values()):
                    self.read(process, of)

    def check(self) -> None:
        """Count the expired fields.  Nothing is left to check, because replies are checked on arrival."""
        if gone := sum(life.is_gone for of in self.hashes for life in of.lives.values()):
            self.counts["expired_field"] = gone

    def _write_other_types(self, process: Process, beside: FieldLifetimes) -> None:
        number = b"%d" % self._rng.randrange(1000)
        lines = [
            line.replace(b"#", beside.key).replace(b"?", number) for line in self._rng.choice(_OTHER_WRITES)
        ]

        def then(replies: list[bytes]) -> None:
            if all(outcome_of(each) is Outcome.OK for each in replies):
                self.counts["json_or_bloom"] += 1

        self._submit(process, [line.split() for line in lines], then, write=True)

    def _send(self, process: Process, words: list[bytes], then: Then, *, write: bool) -> None:
        """Send a command between two readings of the group's clock, and call `then` if it was executed."""
        clock = b"clock" + words[1]
        start = [[b"SET", clock, b"", b"NX", b"PX", b"%d" % CLOCK_LIFE_MS]] if write else []

        def answered(replies: list[bytes]) -> None:
            before, reply, after = replies[-3:]
            self._cluster.trace_event(process.number, f"{b' '.join(words[:7])!r}: {replies}")
            if outcome_of(reply) is Outcome.OK:
                then(reply, Span(_time_in(before, -math.inf), _time_in(after, math.inf)))

        self._submit(process, [*start, [b"PTTL", clock], words, [b"PTTL", clock]], answered, write=write)

    def _submit(
        self,
        process: Process,
        commands: list[list[bytes]],
        then: Callable[[list[bytes]], None],
        *,
        write: bool,
    ) -> None:
        def answered(replies: list[bytes]) -> None:
            self._open[process] -= 1
            then(replies)

        self._open[process] += 1
        group = process.node.topology.group_of_slot[key_slot(commands[0][1])]
        unchecked = [(words, lambda _reply: None) for words in commands]
        process.submit(
            Pipeline(group, unchecked, write=write, on_replies=answered, submit_rest=process.submit)
        )


def _time_in(reply: bytes, unknown: float) -> float:
    """Convert the clock key's PTTL reply to the group time elapsed since that key was written."""
    return CLOCK_LIFE_MS - int(reply[1:]) if reply.startswith(b":") and reply[1:2] != b"-" else unknown
