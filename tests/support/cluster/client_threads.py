"""Clients of a real cluster that work in threads, whatever errors they meet."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Sequence

import redis

from tests.support.cluster.harness import Node, connect

RECONNECT_S = 0.05
JOIN_S = 30.0


class ClientThread(threading.Thread):
    """Runs `serve`, which works at one node until `ending` is set."""

    def __init__(self, node: Node, name: str = "a client") -> None:
        super().__init__(name=name, daemon=True)
        self.node = node
        self.ending = threading.Event()
        self.crash: BaseException | None = None

    def serve(self) -> None:
        raise NotImplementedError

    def run(self) -> None:
        try:
            self.serve()
        except BaseException as crash:  # noqa: BLE001 - `stop_all` raises it in the test's thread
            self.crash = crash

    def join(self, timeout: float | None = JOIN_S) -> None:
        super().join(timeout)
        assert not self.is_alive(), f"{self.name} of {self.node.process.name} waits for ever"


def stop_all(threads: Sequence[ClientThread]) -> None:
    """End the threads, and raise the first of their crashes."""
    for thread in threads:
        thread.ending.set()
    for thread in threads:
        thread.join()
    for thread in threads:
        if thread.crash is not None:
            raise thread.crash


class Hand(ClientThread):
    """Repeats `work`, with a rest after each time."""

    def __init__(self, node: Node, work: Callable[[redis.Redis], None], rest_s: float = 0.0) -> None:
        super().__init__(node)
        self._repeated, self._rest_s = work, rest_s
        self.errors = 0
        self.broken = 0
        """Calls whose reply never came."""
        self.unexcused: list[str] = []
        """Errors while the node was never out."""
        self.longest_s = 0.0
        """The longest time that the work took, or took to fail, while the node was never out."""

    def serve(self) -> None:
        while not self.ending.is_set():
            start, connected = time.monotonic(), False
            try:
                with connect(self.node.port, single_connection_client=True, decode_responses=True) as client:
                    connected = client.ping()
                    while not self.ending.is_set():
                        start = time.monotonic()
                        self._repeated(client)
                        self._note_time(start)
                        self.ending.wait(self._rest_s)
            except (redis.RedisError, OSError) as error:
                self.errors += 1
                self.broken += connected
                if self._note_time(start):
                    self.unexcused.append(f"{type(error).__name__}: {error}")
                self.ending.wait(RECONNECT_S)

    def _note_time(self, start: float) -> bool:
        """Return whether the node was never out since `start`."""
        now = time.monotonic()
        served = not self.node.was_out(start, now)
        if served:
            self.longest_s = max(self.longest_s, now - start)
        return served
