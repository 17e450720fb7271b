"""Lets time pass while a script runs."""

from __future__ import annotations

from tests.support.server.harness import Site


def let_time_run(site: Site) -> None:
    """Each look at the clock takes a millisecond."""

    def now_ms() -> float:
        site.node.clock_ms += 1
        return site.node.clock_ms

    site.node.now_ms = now_ms
