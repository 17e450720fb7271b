"""Makes rare outcomes common at the places where they arise, as FoundationDB's BUGGIFY does.

A *site* is a function of the server that may have another result at any time, for reasons that its callers
can't know: a deadline has passed, a peer is slow, or an estimate is off.  A run turns on some sites, each
with a probability of its own.  No guarantee may depend on them, and they rest once the faults end.
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable, Collection, Iterator
from contextlib import ExitStack, contextmanager
from copy import copy
from functools import partial
from math import inf
from typing import Any, NamedTuple

from redraft.node.node import Node
from redraft.node.parts import NodeParts
from redraft.node.peers import publisher
from redraft.node.requests.group_gateway import GroupGateway
from redraft.node.requests.request_router import RequestRouter
from redraft.node.runtime.health import Health
from redraft.node.runtime.scheduler import Action, Scheduler, current_task
from redraft.node.runtime.stalls import Stalls
from redraft.server.execution.joined_pipeline import JoinedPipeline
from redraft.simulation.world.patching import wrapped
from redraft.transactions.batching.contended_keys import ContendedKeys
from redraft.transactions.batching.quorums import Quorums
from redraft.transactions.commit.protocol import Commit
from redraft.transactions.commit.steps import Steps
from redraft.transactions.requests.delegation import Delegation
from redraft.transactions.requests.transaction import Retries
from redraft.transactions.workspace.workspace import Workspace

Method = Callable[..., Any]
LATE_MS = (10, 40, 150)
"""How much later than due a timer may fire."""


class Site(NamedTuple):
    owner: object
    attribute: str
    instead: Method
    """Is called with the run's random generator, the function, and its arguments."""
    probabilities: tuple[float, ...] = (0.05, 0.3, 1.0)


def _returns(result: object) -> Method:
    return lambda *_arguments, **_options: result


def _fire_early(
    rng: random.Random, call_later: Method, of: Scheduler, action: Action, delay_ms: float = 0
) -> Any:
    """A timeout that is too short looks like a slow event.  A plain sleep may count on its length."""
    awaits_event = getattr(getattr(action, "__self__", None), "event", None) is not None
    return call_later(of, action, delay_ms * rng.random() ** 4 if awaits_event else delay_ms)


def _fire_late(
    rng: random.Random, call_later: Method, of: Scheduler, action: Action, delay_ms: float = 0
) -> Any:
    return call_later(of, action, delay_ms + rng.choice(LATE_MS))


def _time_out_requests(_rng: random.Random, time_out: Method, gateway: GroupGateway, now_ms: float) -> None:
    time_out(gateway, now_ms + gateway._services.context.config.capped_request_timeout_ms + 1)


def _resend(_rng: random.Random, pump: Method, gateway: GroupGateway) -> None:
    """Act as after a change of the route, which repeats all unanswered writes and reads."""
    gateway._change_route(None)
    pump(gateway)


def _any_group(rng: random.Random, first_silent: Method, steps: Steps, groups: Collection[int]) -> Any:
    return first_silent(steps, groups) or rng.choice(sorted(groups) or [0])


def _all_keys(_rng: random.Random, _among: Method, _contended: ContendedKeys, keys: list[bytes]) -> Any:
    return list(dict.fromkeys(keys))


def _forget_voters(_rng: random.Random, _review: Method, quorums: Quorums) -> None:
    quorums._names, quorums.differ = {}, True


def _end_slice(_rng: random.Random, execute: Method, *arguments: object, **options: object) -> Any:
    current_task().slice_end_ms = -inf
    return execute(*arguments, **options)


def _exceed_memory(_rng: random.Random, measure: Method, health: Health) -> None:
    measure(health)
    health.over_memory = True


def _renew_slot_map(_rng: random.Random, tick: Method, node: Node) -> None:
    """Act as after a migration of unused slots, which gives the same answers from another map."""
    node.topology.group_of_slot = copy(node.topology.group_of_slot)
    tick(node)


def _back_up_log(_rng: random.Random, follow_log: Method, stalls: Stalls) -> None:
    follow_log(stalls)
    stalls.is_log_backed_up = True


SELDOM = (0.01, 0.05, 0.2)
SITES = {
    "timeout comes early": Site(Scheduler, "call_later", _fire_early),
    "timer fires late": Site(Scheduler, "call_later", _fire_late, SELDOM),
    "requests time out": Site(GroupGateway, "time_out", _time_out_requests, SELDOM),
    "batches are resent": Site(GroupGateway, "pump", _resend, SELDOM),
    "clients are not read": Site(RequestRouter, "overloaded", _returns(True), SELDOM),
    "log is backed up": Site(Stalls, "follow_log", _back_up_log, SELDOM),
    "link is congested": Site(publisher, "is_congested", _returns(True), SELDOM),
    "memory is exceeded": Site(Health, "measure", _exceed_memory, (0.05, 0.3)),
    "slot map is renewed": Site(Node, "tick", _renew_slot_map, SELDOM),
    "leader is unknown": Site(NodeParts, "has_leader", _returns(False), (0.005, 0.05)),
    "group is lost": Site(Steps, "has_lost_group", _returns(True)),
    "group is silent": Site(Steps, "first_silent", _any_group, SELDOM),
    "transaction is late": Site(Retries, "is_late", _returns(True), SELDOM),
    "retry pauses": Site(Retries, "should_pause", _returns(True)),
    "keys are contended": Site(ContendedKeys, "among", _all_keys),
    "keys are uncontended": Site(ContendedKeys, "among", _returns([])),
    "sequencer is crowded": Site(ContendedKeys, "is_crowded", _returns(True)),
    "voters are unknown": Site(Quorums, "review", _forget_voters, (1.0,)),
    "reply awaits commit": Site(Commit, "may_answer_early", _returns(False)),
    "jobs are recalled": Site(Delegation, "is_wanted", _returns(False), SELDOM),
    "step joins workspace": Site(JoinedPipeline, "_is_cheaper_alone", _returns(False), (1.0,)),
    "job yields": Site(Workspace, "execute", _end_slice, SELDOM),
}  # fmt: skip


class RareOutcomes:
    def __init__(self, names: Collection[str], rng: random.Random, trace: Callable[[str], None]) -> None:
        self.counts = Counter[str]()
        self.is_active = False
        self._probabilities = {name: rng.choice(SITES[name].probabilities) for name in names}
        self._rng, self._trace = rng, trace

    @contextmanager
    def installed(self) -> Iterator[None]:
        """Put the sites into the nodes that start within the context."""
        with ExitStack() as stack:
            for name in self._probabilities:
                site = SITES[name]
                stack.enter_context(wrapped(site.owner, **{site.attribute: partial(self._call, name)}))
            yield

    def _call(self, name: str, function: Method, /, *arguments: object, **options: object) -> Any:
        if not self.is_active or self._rng.random() >= self._probabilities[name]:
            return function(*arguments, **options)
        self.counts[name] += 1
        self._trace(f"rare outcome: {name}")
        return SITES[name].instead(self._rng, function, *arguments, **options)
