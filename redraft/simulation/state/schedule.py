"""Runs actors, and turns their requests into log entries after random delays.

An actor is a generator.  It yields a `Send` and gets the reply, or yields None to pause.  Actors resume in
the order of the log, so they can keep a model in step with it.
"""

from __future__ import annotations

import random
from collections import defaultdict
from collections.abc import Callable, Generator
from functools import partial
from typing import NamedTuple, TypeVar

from redraft.commands.semantics import NEWEST
from redraft.raft.entry import EntryKind
from redraft.replica.request_batch import encode_batch, encode_payload, mark
from redraft.simulation.state.replicas import Replicas
from redraft.simulation.world.clock import EPOCH_MS
from redraft.simulation.world.event_queue import MS, EventQueue
from redraft.simulation.world.trace import Trace

DELAYS_MS = (1, 1, 1, 1, 1, 1, 2, 2, 3, 12)
ORIGIN = INCARNATION = 1
TRACED_BYTES = 400


class Send(NamedTuple):
    group: Replicas
    request: bytes


T = TypeVar("T")
Actor = Generator[Send | None, bytes, T]
OnReply = Callable[[bytes], None]


class Schedule:
    def __init__(self, rng: random.Random, trace: Callable[[str], None] | None) -> None:
        self.rng, self.events = rng, EventQueue()
        self.trace = Trace(self.events, trace) if trace is not None else None
        self.groups: list[Replicas] = []
        self.actors = self.requests = 0
        self._queued = defaultdict[Replicas, list[tuple[bytes, OnReply]]](list)

    @property
    def now_ms(self) -> int:
        return int(EPOCH_MS) + self.events.now_us // MS

    def clock_ms(self, group: Replicas) -> int:
        return self.now_ms + group.steady.clock_offset_ms

    def spawn(self, actor: Actor[None]) -> None:
        def resume(reply: bytes = b"") -> None:
            try:
                wanted = actor.send(reply) if reply else next(actor)
            except StopIteration:
                self.actors -= 1
                return
            if wanted is None:
                self.events.after(self.rng.choice(DELAYS_MS) * MS, resume)
            else:
                self.send(wanted, resume, self.rng.choice(DELAYS_MS))

        self.actors += 1
        self.events.after(MS, resume)

    def send(self, wanted: Send, then: OnReply, delay_ms: int) -> None:
        """Log a request after a delay.  Those that are due together share an entry."""

        def arrive() -> None:
            if wanted.group not in self._queued:
                self.events.after(0, partial(self._log, wanted.group))
            self._queued[wanted.group].append((wanted.request, then))

        self.events.after(delay_ms * MS, arrive)

    def _log(self, group: Replicas) -> None:
        requests, callbacks = zip(*self._queued.pop(group), strict=True)
        number = self.requests = self.requests + len(requests)
        batch = encode_batch(
            ORIGIN, INCARNATION, number, number, True, [mark(1, 2)] * len(requests), requests
        )
        replies = group.apply(
            EntryKind.BATCHES, encode_payload(self.clock_ms(group), 0, False, [batch], NEWEST)
        )
        for request, then, reply in zip(requests, callbacks, replies, strict=True):
            if self.trace is not None:
                words = b" ".join(word for word in request.split(b"\r\n") if word[:1] not in b"*$")
                shown = f"{words[:TRACED_BYTES]!r} -> {reply[:TRACED_BYTES]!r}"
                self.trace.line(f"g{group.group} {group.steady.applied_index}", shown)
            then(reply)
