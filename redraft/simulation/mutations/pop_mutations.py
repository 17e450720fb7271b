"""Bugs in the probes and reservations of blocked clients, and in pops on the fast path."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from redraft.commands.blocking.wait_conditions import WaitCondition
from redraft.commands.context import Context
from redraft.replica import wait_queue
from redraft.replica.state import slot_guard
from redraft.replica.state.stored_reads import Emptiness, Finding
from redraft.server.clients.probes import Findings, Probe, Shares, Waiter
from redraft.server.execution import pop_bundles
from redraft.simulation.mutations.registry import mutation
from redraft.simulation.world.patching import replaced
from redraft.storage.keyspace.keyspace import Keyspace


@mutation("a probe finds the keys of several groups empty at one instant")
def probe_reads_groups_apart() -> Iterator[None]:
    with replaced(Probe, _finding_of_empty=lambda *_, **_named: Finding.EMPTY):
        yield


@mutation("a probe doesn't take a locked key for an empty one")
def probe_ignores_locks() -> Iterator[None]:
    def find(query: Emptiness, ctx: Context, condition: WaitCondition) -> tuple[Finding, bytes]:
        with replaced(Keyspace, is_withheld=lambda *_: False):
            return original(query, ctx, condition)

    original = Emptiness._find
    with replaced(Emptiness, _find=find):
        yield


@mutation("a probe's read counts only for the clients that were waiting when it was sent")
def probe_counts_for_later_clients() -> Iterator[None]:
    def read(probe: Probe, waiters: Mapping[Waiter, Shares]) -> tuple[Findings, bytes]:
        findings, failure = original(probe, waiters)
        probe.found_empty([each for each in findings if findings[each] == Finding.EMPTY], float("inf"))
        return findings, failure

    original = Probe._read
    with replaced(Probe, _read=read):
        yield


@mutation("a group refuses the commands that follow a pop which has found nothing")
def pipeline_passes_empty_pop() -> Iterator[None]:
    with replaced(slot_guard, NULL_REPLIES=()):
        yield


@mutation("a write that may remove a stream entry waits for the blocked readers of that entry")
def removal_overtakes_reader() -> Iterator[None]:
    with replaced(wait_queue, may_remove=lambda *_: False):
        yield


@mutation("a pop that finds nothing on the fast path goes on to wait")
def fast_pop_never_waits() -> Iterator[None]:
    with replaced(pop_bundles, NULL_REPLIES=()):
        yield
