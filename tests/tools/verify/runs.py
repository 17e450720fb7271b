"""A run in a thread of the test, which waits for the progress of the run and never for time to pass."""

from __future__ import annotations

from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass

from redraft.base.address import Address
from redraft.tools.client import Endpoint
from redraft.tools.consistency.history import Outcome
from redraft.tools.verify.run import Options, Run
from redraft.tools.verify.verdict import Result
from tests.support.cluster.ports import HOST
from tests.support.cluster.wait import wait_until

WAIT_S = 60
RATE = 1000


@dataclass
class Running:
    run: Run
    future: Future[Result]

    def progress(self, count: int = 100) -> None:
        """Wait until so many more calls have succeeded."""
        outcomes = self.run.result.timeline.outcomes
        goal = outcomes[Outcome.OK] + count
        wait_until(lambda: outcomes[Outcome.OK] >= goal or self.future.done(), timeout_s=WAIT_S, what="calls")

    def served_at(self, port: int) -> None:
        """Wait until one more call has succeeded at an address."""
        now, servers = self.run.now(), self.run.result.servers
        wait_until(
            lambda: any(each.served_at > now for each in servers if each.endpoint.address.port == port),
            timeout_s=WAIT_S,
            what=f"a call at port {port}",
        )

    def end(self) -> Result:
        """End the load, once it is not mostly outages."""
        timeline = self.run.result.timeline
        wait_until(lambda: timeline.outage_s < 0.7 * self.run.now(), timeout_s=WAIT_S, what="some service")
        self.run.end_load()
        return self.future.result(WAIT_S)


@contextmanager
def verifying(
    *ports: int, rate: float = RATE, timeout_s: float = 20, wait_s: float = WAIT_S, calls: int = 300
) -> Iterator[Running]:
    """Yield a run after its first calls; by default they are enough to pass."""
    run = Run([Endpoint(Address(HOST, port), timeout_s=timeout_s) for port in ports], Options(rate, wait_s))
    run.prepare()
    with ThreadPoolExecutor(1) as pool:
        try:
            running = Running(run, pool.submit(run.run))
            running.progress(calls)
            yield running
        finally:
            run.give_up()
