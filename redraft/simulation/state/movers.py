"""Actors that migrate slots and split groups.

A migration follows `redraft.node.control.migration_driver`.  Its leader may be deposed at any step, which
then arrives late or never, and the next attempt may run on a replica that has just restarted.
"""

from __future__ import annotations

from collections import Counter
from contextlib import closing, suppress
from itertools import count

import msgspec

from redraft.base.resp import error
from redraft.commands.reply import OK
from redraft.commands.semantics import NEWEST
from redraft.node.control.migration_driver import move_command
from redraft.node.runtime.questions import Answer
from redraft.raft.entry import EntryKind
from redraft.replica.division import split_point
from redraft.replica.request_batch import encode_split
from redraft.replica.state.migration import migration_commands as steps
from redraft.replica.state.migration.imported_keys import encode_operations, shift_deadlines
from redraft.replica.state.migration.slot_copy import SlotCopy, decode_progress
from redraft.replica.state.migration.write_history import observe
from redraft.replica.state.splits import Action, SplitStep
from redraft.simulation.state.replicas import Replicas
from redraft.simulation.state.schedule import Actor, Schedule, Send
from redraft.simulation.world.violations import Checker
from redraft.topology.slots import encode_ranges, ranges_of

GROUPS_MAX = 4
ATTEMPTS_MAX = 5
"""The number of failed attempts after which a migration is cancelled."""
LATE_MS = (2, 5, 10, 20, 40, 100)
"""The possible delays of a deposed leader's last step."""


class _DeposedError(Exception):
    """Ends an attempt."""


class Movers:
    def __init__(self, schedule: Schedule) -> None:
        self.counts = Counter[str]()
        self._schedule, self._rng = schedule, schedule.rng
        self._numbers = count(1)
        self._moving: dict[Replicas, list[int]] = {}

    def move(self, source: Replicas) -> Actor[None]:
        """Migrate or split off some slots of a group, as far as the topology would allow that now."""
        rng, groups = self._rng, self._schedule.groups
        free = sorted(set(source.steady.keyspace.slots).difference(*self._moving.values()))
        if source in self._moving or not free:
            return
        slots = self._moving[source] = sorted(rng.sample(free, rng.randint(1, len(free))))
        if len(groups) < GROUPS_MAX and rng.random() < 0.25:
            yield from self._split(source, slots)
            self.counts["state_split"] += 1
        else:
            target = rng.choice([each for each in groups if each is not source])
            is_accepted = yield from _Migration(
                self._schedule, next(self._numbers), source, target, slots
            ).run()
            self.counts["state_migration"] += is_accepted
        del self._moving[source]

    def _split(self, parent: Replicas, slots: list[int]) -> Actor[None]:
        number = next(self._numbers)

        def log(action: Action) -> None:
            step = SplitStep(action, number, GROUPS_MAX + number, tuple(ranges_of(slots)))
            parent.apply(EntryKind.SPLIT, encode_split(self._schedule.clock_ms(parent), step, NEWEST))

        while split_point(parent.steady, number) is None:
            log(Action.BEGIN)
            yield None
        for _ in range(self._rng.randrange(6)):
            yield None
        child = parent.divided(number, GROUPS_MAX + number)
        child.apply(EntryKind.NOOP, b"")
        self._schedule.groups.append(child)
        for action in (Action.BEGIN, Action.END, self._rng.choice(list(Action))):  # Leaders repeat steps.
            yield None
            log(action)


class _Migration:
    def __init__(
        self, schedule: Schedule, number: int, source: Replicas, target: Replicas, slots: list[int]
    ) -> None:
        self._schedule, self._rng, self._number = schedule, schedule.rng, number
        self._source, self._target, self._slots = source, target, slots
        self._ranges = encode_ranges(ranges_of(slots))
        self._fault_probability = self._rng.choice((0.0, 0.05, 0.15))
        self._leader = source.steady
        self._attempt = self._imports = 0
        self._last_copy: SlotCopy | None = None

    def run(self) -> Actor[bool]:
        self._source.record_writes((self._number, self._slots))
        for _ in range(self._rng.randint(1, ATTEMPTS_MAX)):
            self._leader = self._source.either()
            if self._status.phase == "accepted":
                break
            with suppress(_DeposedError):
                yield from self._try()
            for _ in range(self._rng.choice((1, 1, 8))):
                yield None
        is_accepted = (yield self._step(self._target, "REFUSE")) == steps.ACCEPTED
        status = self._status
        release = self._step(self._source, "RELEASE", status.keys, status.expiring, status.bytes)
        last = release if is_accepted else self._step(self._source, "UNFREEZE")
        for step in (last, self._step(self._target, "FORGET")):
            Checker.SLOTS.require((yield step) == OK, f"migration {self._number} does not end")
        self._send_late(last)
        self._source.record_writes(None)
        return is_accepted

    @property
    def _status(self) -> steps.MigrationStatus:
        return steps.migration_status(self._target.steady.keyspace, self._number)

    def _try(self) -> Actor[None]:
        source, target, leader, progress = self._source, self._target, self._leader, None
        self._attempt, self._imports = self._status.attempt + 1, 1
        if self._status.phase == "importing" and self._rng.random() < 0.8:
            progress = decode_progress(Answer((yield from self._ask(target, "RESUME", self._attempt))).bulk)
        else:
            yield from self._ask(target, "IMPORT", self._ranges, self._attempt, 1, encode_operations([]))
        yield from self._ask(source, "BEGIN", self._ranges, target.group, self._attempt)
        history = observe(leader.keyspace, self._number, self._slots, leader.applied_index)
        with closing(SlotCopy(leader.keyspace, history, progress)) as copy:
            if self._last_copy is not None:  # The task of an earlier term may end only now.
                self._last_copy.close()
            self._last_copy = copy
            reply = steps.LOCKED
            while reply == steps.LOCKED:
                if arguments := self._next_import(copy):
                    yield from self._ask(target, "IMPORT", *arguments)
                if copy.has_passed and self._rng.random() < 0.5:
                    reply = yield from self._ask(source, "FREEZE", self._attempt)
            while copy.changed:  # ACCEPT follows the last imports without waiting for their answers.
                if arguments := self._next_import(copy):
                    step = self._step(target, "IMPORT", *arguments)
                    self._send_late(step, LATE_MS if self._rng.random() < self._fault_probability else (1,))
            state = steps.SourceState(int(reply[1:]), copy.collections_made, copy.count_keys())
        yield from self._ask(target, "ACCEPT", self._attempt, self._imports, msgspec.msgpack.encode(state))

    def _next_import(self, copy: SlotCopy) -> list[bytes | int]:
        if not (operations := copy.step(self._rng.choice((2, 8, 100)), self._rng.choice((30, 10_000)))):
            return []
        self._imports += 1
        offset_ms = self._leader.clock_base_ms
        encoded = encode_operations(shift_deadlines(operations, -offset_ms))
        return [self._ranges, self._attempt, self._imports, encoded, copy.progress(offset_ms)]

    def _ask(self, group: Replicas, name: str, *arguments: bytes | int) -> Actor[bytes]:
        step = self._step(group, name, *arguments)
        if self._rng.random() < self._fault_probability:
            self._send_late(step)
            raise _DeposedError
        reply = yield step
        _check_count(reply)
        if reply.startswith(b"-") or self._leader not in (self._source.steady, self._source.restless):
            raise _DeposedError
        return reply

    def _send_late(self, step: Send, delays_ms: tuple[int, ...] = LATE_MS) -> None:
        self._schedule.send(step, _check_count, self._rng.choice(delays_ms))

    def _step(self, group: Replicas, name: str, *arguments: bytes | int) -> Send:
        return Send(group, move_command(name, self._number, *arguments))


def _check_count(reply: bytes) -> None:
    Checker.SLOTS.require(reply != error(steps.INCOMPLETE), "a copy has other keys than its source")
