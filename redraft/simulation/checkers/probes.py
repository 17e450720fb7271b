"""Checks that the queues which a probe finds empty in several groups were all empty when it sent its read.

Clients would notice a mistake only if an element moved between their queues at just that time.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractContextManager

from redraft.accel.scan import key_slot
from redraft.replica.apply import Applier
from redraft.replica.state.stored_reads import Finding
from redraft.server.clients.probes import Findings, Probe, Shares, Waiter
from redraft.simulation.world.first_applies import FirstApplies
from redraft.simulation.world.patching import wrapped
from redraft.simulation.world.violations import Checker


class ProbedQueues:
    def __init__(self, applies: FirstApplies, names: Sequence[bytes]) -> None:
        self._slots = {name: key_slot(name) for name in names}
        self._exists: dict[bytes, bool] = {}
        applies.observers.append(self._applied)

    def watching(self) -> AbstractContextManager[None]:
        return wrapped(Probe, _read=self._read)

    def _applied(self, _group: int, applier: Applier) -> None:
        keyspace, engine = applier.keyspace, applier.keyspace.engine
        for name, slot in self._slots.items():
            if keyspace.serves(slot) and bisect_left(keyspace.slots, slot) < bisect_right(
                keyspace.slots, slot
            ):
                # A look at a disk engine would change what it has cached.
                self._exists[name] = not engine.on_disk and engine.get(slot, name) is not None

    def _read(
        self, read: Callable[..., tuple[Findings, bytes]], probe: Probe, waiters: Mapping[Waiter, Shares]
    ) -> tuple[Findings, bytes]:
        existed = self._exists.copy() if len(probe._groups) > 1 else {}
        findings, failure = read(probe, waiters)
        for condition, finding in findings.items():
            is_missed = finding == Finding.EMPTY and condition.group is None and existed.get(condition.key)
            Checker.QUEUES.require(not is_missed, f"a probe has missed an element of {condition.key!r}")
        return findings, failure
