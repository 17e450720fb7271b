"""The load generator of a verification run: a few client threads per address, with a shared rate limit.

A client connects before it claims a call, so addresses that are down or are replicas leave their share of the
rate to the others.  Calls come in bursts on one workload, so that they overlap even at a low rate.
"""

from __future__ import annotations

import itertools
import threading
from collections.abc import Callable
from dataclasses import replace
from random import Random
from typing import Final

from redraft.tools.client import TransferError
from redraft.tools.consistency.history import Outcome
from redraft.tools.verify.calls import Call
from redraft.tools.verify.connection import Connection
from redraft.tools.verify.rounds import WORKLOADS, Rounds
from redraft.tools.verify.servers import ReplicaError, Server, Servers
from redraft.tools.verify.timeline import State, Timeline

CLIENTS_PER_ADDRESS: Final = 4
BURST_CALLS: Final = 4
RECONNECT_S: Final = 0.2
UNREACHED_RETRY_S: Final = 2.0
"""The interval between attempts to connect to a discovered address that has never responded."""
REFRESH_INTERVAL_S: Final = 5.0
"""The interval between INFO checks of each server, and between refreshes of the cluster's member list."""


class Load:
    def __init__(
        self,
        servers: Servers,
        rounds: Rounds,
        timeline: Timeline,
        *,
        prefix: str,
        rate: float,
        discovers: bool,
        clock: Callable[[], float],
    ) -> None:
        self.crash: BaseException | None = None
        """The unexpected exception that killed a client thread, if any."""
        self._servers, self._rounds, self._timeline = servers, rounds, timeline
        self._prefix, self._rate, self._discovers, self._clock = prefix, rate, discovers, clock
        self._stopped = threading.Event()
        self._lock = threading.Lock()
        self._chance = Random()
        self._numbers = itertools.count()
        self._burst_at = self._discover_at = 0.0

    def start(self, servers: list[Server]) -> None:
        """Start client threads for some servers.  They are daemons, so a slow connect can't delay exit."""
        for server, number in itertools.product(servers, range(CLIENTS_PER_ADDRESS)):
            threading.Thread(target=self._run, args=(server, number == 0), daemon=True).start()

    def stop(self) -> None:
        """Stop issuing new calls."""
        self._stopped.set()
        self._rounds.close()

    def _run(self, server: Server, is_scout: bool) -> None:
        connection = Connection(replace(server.endpoint, tls_hint=""), self._prefix, self._clock)
        look_at = 0.0
        try:
            while not self._stopped.is_set():
                looks = is_scout and self._clock() >= look_at
                is_reachable = server.is_given or bool(server.product)
                if server.has_left:
                    connection.close()
                    self._timeline.add_state(server.name, self._clock(), State.UNUSED)
                elif looks or (is_reachable and not connection.is_open):
                    self._greet(server, connection)
                if looks and connection.is_open:
                    look_at = self._clock() + REFRESH_INTERVAL_S
                    self._discover(server, connection)
                if connection.is_open:
                    self._call(server, connection)
                if not connection.is_open:
                    self._stopped.wait(UNREACHED_RETRY_S if is_scout and not is_reachable else RECONNECT_S)
        except BaseException as crash:  # noqa: BLE001 - the run raises it again
            self.crash = crash
        finally:
            connection.close()

    def _greet(self, server: Server, connection: Connection) -> None:
        start = self._clock()
        try:
            self._servers.greet(server, connection)
        except ReplicaError:
            self._timeline.add_state(server.name, self._clock(), State.REPLICA)
        except TransferError as error:
            if server.is_given or server.product:
                self._timeline.add_error(server.name, start, self._clock(), str(error))

    def _discover(self, server: Server, connection: Connection) -> None:
        if self._discovers and server.is_redraft and self._clock() >= self._discover_at:
            self._discover_at = self._clock() + REFRESH_INTERVAL_S
            self.start(self._servers.discover(server, connection))

    def _call(self, server: Server, connection: Connection) -> None:
        workload, due = self._next_call()
        if self._stopped.wait(max(0.0, due - self._clock())):
            return
        # If no more calls can be recorded, send an unchecked read to keep measuring availability.
        call = self._rounds.next_call(workload, self._clock()) or Call(
            (("GET", f"{self._prefix}never-written"),), is_write=False
        )
        connection.send(call)
        if call.is_ok:
            server.served_at = call.end
        elif call.is_write and call.outcome is Outcome.UNKNOWN:
            server.unanswered_at = call.end
        self._timeline.add_call(call)

    def _next_call(self) -> tuple[str, float]:
        """Return the next call's workload and scheduled time.  Missed calls are not made up later."""
        with self._lock:
            burst, place = divmod(next(self._numbers), BURST_CALLS)
            if place == 0:
                pause_s = self._chance.uniform(0.5, 1.5) * BURST_CALLS / self._rate
                self._burst_at = max(self._burst_at + pause_s, self._clock())
            return list(WORKLOADS)[burst % len(WORKLOADS)], self._burst_at
