"""The stage on which scenarios play: a run without random faults, and the steps for scripting it.

A scenario is a function that takes a `Stage`.  Time passes only inside the stage's methods.  A step waits for
what it needs, such as a message or a leader, so a scenario doesn't rely on the timing of one seed.  Scenarios
need few assertions, because the run ends like any other, with all checkers.  A sweep may end a script at any
wait, so whatever it holds back outside the network must be released in a `finally`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

from msgspec.structs import astuple

from redraft.raft.messages import AppendEntries
from redraft.replica.replica import Replica
from redraft.simulation.runs.run import Run, Shape
from redraft.simulation.workloads.single_commands import send, tags_of_group
from redraft.simulation.world.event_queue import MS
from redraft.simulation.world.machine import Process
from redraft.simulation.world.network import Link, Message, NetworkConditions
from redraft.simulation.world.patching import wrapped
from redraft.simulation.world.violations import Checker
from redraft.topology.state import TOPOLOGY_GROUP

SETTINGS = {"replication_factor": 3, "request_timeout_ms": 600, "read_mode": "index"}
STEP_MS = 10_000
"""The timeout for an event that a scenario depends on."""
TRANSFER_MS = 100
"""The time after which a scenario retries a leadership transfer."""
LARGE_BYTES = 5000
"""The size of a value that is too large to share a log entry with other commands."""

Script = Callable[["Stage"], None]


@dataclass(frozen=True)
class Scenario:
    """A named script, and the configuration of the cluster that it runs on."""

    name: str
    shape: Shape
    script: Script
    is_swept: bool = True
    """Whether the cluster can be left to itself at any point, and the script is short enough to repeat."""


SCENARIOS: dict[str, Scenario] = {}


def scenario(shape: Shape, *, is_swept: bool = True) -> Callable[[Script], Scenario]:
    """Register a function as a scenario."""

    def register(script: Script) -> Scenario:
        name = script.__name__.replace("_", "-")
        assert name not in SCENARIOS
        whole = replace(shape, settings={**SETTINGS, **shape.settings})
        SCENARIOS[name] = Scenario(name, whole, script, is_swept and not shape.only_busy)
        return SCENARIOS[name]

    return register


@dataclass(frozen=True)
class Match:
    """A predicate on messages between nodes.  A field that is None matches anything."""

    kind: type | tuple[type, ...] | None = None
    sender: int | None = None
    receiver: int | None = None
    group: int | None = None
    word: bytes | None = None
    """A command name or argument that must occur in the message's payload."""
    where: Callable[[Any], object] | None = None

    def __call__(self, sender: int, receiver: int, group: int, message: Any) -> bool:
        return (
            (self.kind is None or isinstance(message, self.kind))
            and self.sender in {None, sender}
            and self.receiver in {None, receiver}
            and self.group in {None, group}
            and (self.word is None or any(b"\n%b\r" % self.word in each for each in _payloads(message)))
            and (self.where is None or bool(self.where(message)))
        )


def _payloads(message: Any) -> Iterable[bytes]:
    if isinstance(message, AppendEntries):
        return [entry.data for entry in message.entries]
    return [each for each in astuple(message) if isinstance(each, bytes)]


class Stage(Run):
    """The run of a scenario.  When its script begins, node N leads group N, and node 1 the topology."""

    def __init__(self, seed: int, of: Scenario, trace: Callable[[str], None] | None = None) -> None:
        super().__init__(seed, of.shape, trace)
        self.network = self.cluster.network
        self.network.conditions = NetworkConditions(slow_probability=0.0)
        self.faults.restarts = False
        self.administration.preferred = 1
        self._rng = self.rng_of("stage")
        self._script = of.script
        self._held: list[tuple[Link, Message]] = []
        self._holding: list[Match] = []
        self._awaited: list[tuple[Match, Callable[[int, int], None]]] = []
        self.cluster.on_message.append(self._sent)

    def _provoke(self) -> None:
        self.until(self.cluster.is_ready, "the start")
        leaders = {TOPOLOGY_GROUP: 1} | {group.group_id: group.voters[0] for group in self.cluster.map.groups}
        while not all(self.leads(number, group) for group, number in leaders.items()):
            for group, number in leaders.items():
                self.transfer(number, group)
        self.wait(2 * self.cluster.config.heartbeat_ms)
        self.cluster.trace_event(0, "the scenario begins")
        self._play()
        self._awaited.clear()

    def _play(self) -> None:
        self._script(self)

    # ---- time ----

    @property
    def is_struck(self) -> bool:
        """Whether a sweep has added a fault to the scenario."""
        return False

    def wait(self, duration_ms: int, until: Callable[[], object] | None = None) -> bool:
        """Advance time by `duration_ms`, stopping early if `until` becomes true.  Return whether it did."""
        return self.cluster.events.run(duration_ms * MS, until)

    def until(self, holds: Callable[[], object], what: str) -> None:
        """Advance time until `holds` returns true.  On a timeout, fail with a message that names `what`."""
        Checker.SCENARIO.require(self.wait(STEP_MS, holds), f"the scenario has waited in vain for {what}")

    # ---- nodes ----

    def process(self, number: int) -> Process:
        """Return the process of a running node."""
        process = self.cluster.machines[number].process
        Checker.SCENARIO.require(process is not None, f"the scenario needs node {number}, which is down")
        assert process is not None
        return process

    def replica(self, number: int, group: int = 1) -> Replica:
        return self.process(number).node.replicas[group]

    def leads(self, number: int, group: int = 1) -> bool:
        """Return whether a node is running and ready to accept writes as a group's leader."""
        node = self.cluster.node(number)
        return node is not None and group in node.replicas and node.replicas[group].can_propose

    def leader(self, among: Iterable[int], group: int = 1) -> int:
        """Wait until a node in `among` leads the group, and return its number."""
        self.until(lambda: any(self.leads(each, group) for each in among), f"a leader of group {group}")
        return next(each for each in among if self.leads(each, group))

    def begin_transfer(self, target: int, group: int = 1) -> None:
        """Tell a group's leader to transfer its leadership."""
        leader = self.process(self.leader(self.cluster.machines, group))
        if leader.number != target:
            transfer = leader.node.leader_balance.transfer
            leader.run_in_turn(partial(transfer, leader.node.replicas[group].group, target))

    def transfer(self, target: int, group: int = 1) -> None:
        """Make a node the leader of a group."""

        def try_once() -> bool:
            self.begin_transfer(target, group)
            return self.wait(TRANSFER_MS, lambda: self.leads(target, group))

        has_happened = any(try_once() for _ in range(STEP_MS // TRANSFER_MS))
        Checker.SCENARIO.require(has_happened, f"node {target} does not get group {group}")

    def restart(self, number: int, *, power: bool = False) -> None:
        """Start a node, killing it first if it is running, and connect it to its peers immediately."""
        if self.cluster.machines[number].process is not None:
            self.cluster.kill(number, power=power)
        if self.cluster.start(number):
            for other in self.cluster.processes:
                if other.number != number and self.network.can_connect(number, other.number):
                    self.link(number, other.number)

    def pause(self, number: int) -> None:
        """Stop all threads of a node, until its process is resumed."""
        process = self.process(number)
        process.paused = process.main_thread.stopped = True

    def keep_busy(self, number: int, duration_ms: int) -> None:
        """Make a node's next event loop turn take `duration_ms`."""
        process = self.process(number)
        process.run_in_turn(partial(process.main_thread.work, duration_ms * MS))

    @contextmanager
    def in_one_turn(self, number: int) -> Iterator[None]:
        """Let a node find all that its clients send within the context at once, as one batch."""
        process, actions = self.process(number), list[Callable[[], object]]()

        def collect(run: Callable[..., None], at: Process, action: Callable[[], object]) -> None:
            if at is process:
                actions.append(action)
            else:
                run(at, action)

        try:
            with wrapped(Process, run_in_turn=collect):
                yield
        finally:
            process.run_in_turn(lambda: [action() for action in actions])

    def snapshot(self, number: int, group: int = 1) -> None:
        process, replica = self.process(number), self.replica(number, group)
        process.run_in_turn(
            lambda: None if replica.is_checkpointing else process.node.snapshots.make(replica)
        )

    # ---- the network ----

    def around(self, number: int) -> list[tuple[int, int]]:
        """Return all (sender, receiver) pairs that involve a node."""
        others = [other for other in self.cluster.machines if other != number]
        return [pair for other in others for pair in ((number, other), (other, number))]

    def isolate(self, number: int) -> None:
        """Partition a node from all others; the links stay up."""
        self.network.block(self.around(number))

    def link(self, one: int, other: int) -> None:
        """Connect two nodes immediately, replacing any existing link."""
        self.network.connect(self.process(one), self.process(other))

    def reconnect(self) -> None:
        """End all partitions and stalls, and deliver the messages that they delayed."""
        self.network.unblock(sorted(self.network.blocked))

    def hold(self, match: Match) -> None:
        """Intercept matching messages from now on.  They are lost unless `release` delivers them."""
        self._holding.append(match)
        self.network.intercept = self._intercept

    def _intercept(self, link: Link, message: Message) -> bool:
        is_held = any(match(link.here.number, link.there.number, *message) for match in self._holding)
        if is_held:
            self._held.append((link, message))
        return is_held

    def record(self, match: Match) -> list[Message]:
        """Return a list that collects matching messages from now on, so that they can be replayed."""
        found: list[Message] = []

        def note(sender: int, receiver: int, group: int, message: Any) -> None:
            if match(sender, receiver, group, message):
                found.append((group, message))

        self.cluster.on_message.append(note)
        return found

    def await_held(self) -> None:
        """Wait until `hold` intercepts one more message."""
        count = len(self._held)
        self.until(lambda: len(self._held) > count, "a message to hold")

    def release(self, *, lose: bool = False) -> None:
        """Stop intercepting messages, and deliver the intercepted ones unless `lose` is set."""
        held, self._held, self._holding = self._held, [], []
        for link, message in () if lose else held:
            self.network.deliver_late(link, message)

    def release_only(self, kind: type) -> None:
        """Deliver the intercepted messages of one type, and keep intercepting."""
        for link, message in self._held:
            if isinstance(message[1], kind):
                self.network.deliver_late(link, message)
        self._held = [each for each in self._held if not isinstance(each[1][1], kind)]

    def stall_at(self, match: Match) -> None:
        """Wait for a matching message, and delay it and all later messages in its direction on that link."""
        self._await(match, lambda *pair: self.network.block([pair]))

    def await_sent(self, match: Match) -> None:
        """Wait until a matching message has been sent."""
        self._await(match, lambda _sender, _receiver: None)

    def _await(self, match: Match, then: Callable[[int, int], None]) -> None:
        self._awaited.append((match, then))
        self.until(lambda: not self._awaited, f"a message: {match}")

    def _sent(self, sender: int, receiver: int, group: int, message: Any) -> None:
        if self._awaited and self._awaited[0][0](sender, receiver, group, message):
            self._awaited.pop(0)[1](sender, receiver)

    # ---- clients, whose operations are part of the history ----

    def write(self, number: int, group: int = 1) -> None:
        """Write to a group's keys through a node, and wait for the reply, which may be an error."""
        answered: list[bool] = []
        self.clients.write(group, number, partial(answered.append, True))
        self.until(lambda: answered, "the reply to a write")

    def read(self, number: int) -> None:
        """Start reading all keys through a node, and advance time briefly without awaiting the replies."""
        self.clients.probe(number)
        self.wait(10)

    def send_large(self, number: int, count: int = 1, group: int = 1) -> None:
        """Send writes that each fill a log entry.  They aren't recorded in the checked history."""
        tag = tags_of_group(self.cluster, group)[0]
        for at in range(count):
            words = [b"SET", b"large%d%b" % (at, tag), self._rng.randbytes(LARGE_BYTES)]
            send(self.process(number), words, lambda _reply: None, write=True)

    def call(self, number: int, *commands: list[bytes]) -> list[bytes]:
        """Send a pipeline to a node and return the replies, without recording it in the checked history."""
        answers: list[list[bytes] | None] = []
        self.process(number).server.call(commands, answers.append)
        self.until(lambda: answers, f"the replies to {commands}")
        return answers[0] or []
