"""A network between test nodes, in which each direction of each link can be cut separately.

A node reaches each peer through a dedicated relay (see `_relayed_node`).  A cut holds bytes back, which is
how packet loss looks through TCP: connections stay open, new ones are accepted, and nothing arrives.  When
the cut is healed, the held bytes are delivered.
"""

from __future__ import annotations

import functools
import socket
import threading
from collections.abc import Collection, Iterator, Sequence
from concurrent.futures import Future
from contextlib import contextmanager
from typing import Self

import trio

from redraft.base.limits import PEER_PORT_OFFSET
from redraft.cli.serve.lifetimes import background_tasks

RELAYED_NODE = "redraft.testing._relayed_node"
"""The Python module that test nodes run instead of `redraft`, so that they connect through the relays."""
RECEIVE_BYTES = 65_536
START_S = 60.0
Pair = tuple[int, int]


class Network:
    """TCP relays between `size` nodes, run in a background thread.  A pair is (sender, receiver)."""

    def __init__(self, host: str, size: int) -> None:
        self._host = host
        self._size = size
        self._listening = {
            (dialer, target): socket.create_server((host, 0))
            for dialer in range(size)
            for target in range(size)
            if dialer != target
        }
        self._relays = {pair: listener.getsockname()[1] for pair, listener in self._listening.items()}
        self._ports: Sequence[int] = ()
        self.cut_pairs: Collection[Pair] = ()
        self._changed = trio.lowlevel.ParkingLot()
        self._stop = trio.Event()
        self._token: Future[trio.lowlevel.TrioToken] = Future()

    def members(self, number: int, ports: Sequence[int]) -> str:
        """Return `--cluster` for the node with this number, given the client ports of all nodes."""
        self._ports = ports
        return ",".join(
            f"{self._host}:{port}" + ("" if other == number else f"@{self._relays[number, other]}")
            for other, port in enumerate(ports)
        )

    @contextmanager
    def running(self) -> Iterator[Self]:
        """Run the relays for the duration of the `with` block."""
        thread = threading.Thread(target=lambda: trio.run(self._run), name="network", daemon=True)
        thread.start()
        token = self._token.result(START_S)
        try:
            yield self
        finally:
            token.run_sync_soon(self._stop.set)
            thread.join(START_S)

    def cut_only(self, *pairs: Pair) -> None:
        """Block traffic for the given (sender, receiver) pairs, and restore it for all other pairs."""
        self.cut_pairs = pairs
        self._token.result().run_sync_soon(self._changed.unpark_all)

    def isolating(self, number: int) -> list[Pair]:
        """Return the (sender, receiver) pairs to cut in order to isolate a node."""
        others = [other for other in range(self._size) if other != number]
        return [pair for other in others for pair in ((number, other), (other, number))]

    # -- in the network's own thread ------------------------------------------------------------------

    async def _run(self) -> None:
        async with background_tasks() as nursery:
            for pair, listener in self._listening.items():
                stream = trio.SocketListener(trio.socket.from_stdlib_socket(listener))
                relay = functools.partial(self._relay, *pair)
                nursery.start_soon(trio.serve_listeners, relay, [stream])
            self._token.set_result(trio.lowlevel.current_trio_token())
            await self._stop.wait()

    async def _until_open(self, pair: Pair) -> None:
        while pair in self.cut_pairs:
            await self._changed.park()

    async def _relay(self, dialer: int, target: int, accepted: trio.SocketStream) -> None:
        try:
            dialled = await trio.open_tcp_stream(self._host, self._ports[target] + PEER_PORT_OFFSET)
        except OSError:
            return  # Trio closes the accepted connection.
        async with accepted, dialled, trio.open_nursery() as nursery:
            nursery.start_soon(self._pump, accepted, dialled, (dialer, target), nursery.cancel_scope)
            nursery.start_soon(self._pump, dialled, accepted, (target, dialer), nursery.cancel_scope)

    async def _pump(
        self, source: trio.SocketStream, sink: trio.SocketStream, pair: Pair, scope: trio.CancelScope
    ) -> None:
        try:
            while received := await source.receive_some(RECEIVE_BYTES):
                await self._until_open(pair)
                await sink.send_all(received)
        except (trio.BrokenResourceError, trio.ClosedResourceError):
            pass
        await self._until_open(pair)  # A partition also delays the closing of a connection.
        scope.cancel()
