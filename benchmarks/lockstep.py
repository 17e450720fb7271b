"""Runs a cluster in virtual time, as if each node had a core of its own, and counts its work.

The nodes, their front ends and the clients' sockets are real.  Links and logs are in memory, so the calls
that encode frames and write files are not counted.  A simple cost model decides how long a turn of a node's
event loop takes, and thereby how large batches get.  The counts don't depend on the machine or its load.
"""

from __future__ import annotations

import heapq
import itertools
import math
import random
import select
import socket
import sys
from collections import Counter
from collections.abc import Callable
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path
from types import CodeType, FrameType
from typing import Any
from unittest import mock

import hiredis

import redraft
from redraft.base.limits import TICK_MS
from redraft.base.resp import encode_request
from redraft.node.flush_cycle import NextFlush
from redraft.node.transport.node_messages import Delegate, ForwardBatch, ForwardRead
from redraft.node.transport.reactor import Reactor
from redraft.simulation.world.stand_ins import bare_front_end
from tests.support.node.cluster_in_memory import Cluster, Disk

PACKAGE = str(Path(redraft.__file__).parent) + "/"
SIMULATOR = PACKAGE + "simulation/"

# A node's core is charged for each turn, Python call, send to a peer and answered client.
TURN_MS, CALL_MS, SEND_MS, CLIENT_MS = 0.003, 0.0004, 0.008, 0.005
# These pass without using a core.
NETWORK_MS, SYNC_MS, NAP_MS = 0.05, 0.2, 0.07

FORWARDS = (ForwardBatch, ForwardRead, Delegate)

Action = Callable[[], object]


class Lockstep(ExitStack):
    """The virtual time of a cluster.  Use it as a context manager, which closes the sockets."""

    def __init__(self, cluster: Cluster) -> None:
        super().__init__()
        self.cluster = cluster
        self.rng = random.Random(1)
        self.counts_calls = False
        """Calls are free while this is off, which makes the first elections quick."""
        self._events: list[tuple[float, int, Action]] = []
        self._order = itertools.count()
        self.enter_context(mock.patch.object(Disk, "flush", new=_flush_if_written))
        self.cores = {number: Core(self, number) for number in cluster.nodes}

    def call_at(self, at_ms: float, action: Action) -> None:
        """Schedule an action.  Actions for the same time keep their order."""
        heapq.heappush(self._events, (at_ms, next(self._order), action))

    def run(self, duration_ms: float) -> None:
        """Let virtual time pass."""
        end_ms = self.cluster.now + duration_ms
        while self._events[0][0] < end_ms:
            self.cluster.now, _, action = heapq.heappop(self._events)
            action()
        self.cluster.now = end_ms

    def run_until(self, condition: Callable[[], bool]) -> None:
        """Let virtual time pass until the condition holds."""
        for _ in range(1000):
            if condition():
                return
            self.run(TICK_MS)
        raise TimeoutError("The cluster did not settle.")


def _flush_if_written(disk: Disk) -> int:
    """Like the real log, this needs a sync only after a write."""
    disk.sequence = sum(log.flush() for log in disk.groups.values())
    return disk.sequence


class Client:
    """A connection that sends its next commands once it has all replies."""

    def __init__(self, sock: socket.socket, next_commands: Callable[[], list[str]]) -> None:
        self._sock = sock
        self._next_commands = next_commands
        self._reader = hiredis.Reader()
        self._unanswered = 0

    def send(self) -> None:
        """Send the commands of one operation."""
        commands = self._next_commands()
        self._unanswered = len(commands)
        self._sock.sendall(b"".join(encode_request(each.encode().split(b" ")) for each in commands))

    def receive(self) -> bool:
        """Read replies, and return whether the operation is complete.  An error reply is raised."""
        self._reader.feed(self._sock.recv(1 << 16))
        while (reply := self._reader.gets()) is not False:
            if isinstance(reply, Exception):
                raise reply
            self._unanswered -= 1
        return not self._unanswered


class Core:
    """Runs the turns of one node, one after another."""

    def __init__(self, world: Lockstep, number: int) -> None:
        self._world = world
        self._cluster = cluster = world.cluster
        self._number = number
        self._node = cluster.nodes[number]
        self._disk, self._worker = cluster.disks[number], cluster.workers[number]
        self._links = {peer: cluster.links[number, peer] for peer in cluster.nodes if peer != number}
        self._reactor = world.enter_context(closing(Reactor()))
        self._reactor.add_flush(self._flush)
        self._front = world.enter_context(closing(bare_front_end(self._node.api, self._reactor)))
        self._sockets = select.poll()
        self._sockets.register(self._reactor._epoll, select.POLLIN)
        self._replies = world.enter_context(select.epoll())
        self._clients: dict[int, Client] = {}
        self._inputs: list[Action] = []
        self._next_flush = NextFlush.ON_INPUT
        self._busy_until_ms = 0.0
        self._turn_ms = math.inf
        self._is_syncing = False
        self.counts = Counter[str]()
        self.calls = Counter[CodeType]()
        """How often each function was called."""
        world.call_at(cluster.now + world.rng.random() * TICK_MS, self._tick)

    def connect(self, next_commands: Callable[[], list[str]]) -> None:
        """Add a client, which starts within a millisecond."""
        ours, theirs = socket.socketpair()
        self._front.adopt(theirs, "127.0.0.1:1", self._front.client_port)
        self._replies.register(self._world.enter_context(ours), select.EPOLLIN)
        client = self._clients[ours.fileno()] = Client(ours, next_commands)
        self._world.call_at(self._cluster.now + self._world.rng.random(), partial(self._request, client))

    def begin_counting(self, warmup_ms: float) -> None:
        """Clear the counts.  A second's samples of commands are spread as if the load had run that long."""
        self.counts.clear()
        self.calls.clear()
        meter = self._front.stats.traffic.cross_slot
        meter._offered_before = round(meter._offered * 1000 / warmup_ms)

    def _request(self, client: Client) -> None:
        client.send()
        self._wake(self._cluster.now)

    def _tick(self) -> None:
        self._world.call_at(self._cluster.now + TICK_MS, self._tick)
        self._input(self._node.tick, self._front.tick)
        if self._worker.step():
            self._input(self._worker.take_done)

    def _receive(self, sender: int, frames: list[tuple[int, Any]]) -> None:
        self._input(*(partial(self._node.on_frame, sender, *frame) for frame in frames))

    def _input(self, *actions: Action) -> None:
        self._inputs += actions
        self._wake(self._cluster.now)

    def _wake(self, at_ms: float) -> None:
        at_ms = max(at_ms, self._busy_until_ms)
        if at_ms < self._turn_ms:
            self._turn_ms = at_ms
            self._world.call_at(at_ms, self._turn)

    def _turn(self) -> None:
        if self._cluster.now != self._turn_ms:
            return  # An earlier turn has replaced this one.
        self._turn_ms = math.inf
        calls = self._cycle()
        readable = [self._clients[fd] for fd, _ in self._replies.poll(0)]
        answered = [client for client in readable if client.receive()]
        sends = {peer: list(link.queue) for peer, link in self._links.items() if link.queue}
        messages = sum(map(len, sends.values()))
        forwards = sum(type(message) in FORWARDS for frames in sends.values() for _group, message in frames)
        self.counts.update(calls=calls, messages=messages, sends=len(sends), operations=len(answered))
        self.counts["forwards"] += forwards
        took_ms = TURN_MS + calls * CALL_MS + len(sends) * SEND_MS + len(answered) * CLIENT_MS
        end_ms = self._busy_until_ms = self._cluster.now + took_ms

        call_at = self._world.call_at
        for client in answered:
            call_at(end_ms + 2 * NETWORK_MS, partial(self._request, client))
        for peer, frames in sends.items():
            self._links[peer].queue.clear()
            call_at(end_ms + NETWORK_MS, partial(self._world.cores[peer]._receive, self._number, frames))
        if self._disk.works and not self._is_syncing:
            self._is_syncing = True
            self.counts["syncs"] += 1
            call_at(end_ms + SYNC_MS, partial(self._synced, self._disk.sequence))
        if self._next_flush is NextFlush.NOW or self._reactor._woken or self._sockets.poll(0):
            self._wake(end_ms)
        elif self._next_flush is NextFlush.SOON:
            self._wake(end_ms + NAP_MS)
        else:
            self._wake(self._node.work.timers.due_ms)

    def _cycle(self) -> int:
        """Give the node its inputs, run its event loop once, and return the number of calls."""
        inputs, self._inputs = self._inputs, []
        called: list[CodeType] = []

        def note(frame: FrameType, _event: str, _argument: object) -> None:
            called.append(frame.f_code)

        self._reactor.wake()
        tracer = sys.gettrace()
        sys.settrace(note if self._world.counts_calls else None)
        try:
            for action in inputs:
                action()
            self._reactor.cycle()
        finally:
            sys.settrace(tracer)
        ours = [code for code in called if code.co_filename.startswith(PACKAGE)]
        ours = [code for code in ours if not code.co_filename.startswith(SIMULATOR)]
        self.calls.update(ours)
        return len(ours)

    def _flush(self) -> None:
        self._next_flush = self._node.flush()

    def _synced(self, position: int) -> None:
        self._disk.durable = position
        self._is_syncing = False
        if not self._disk.is_muted:
            self._input(self._node.on_durable)
