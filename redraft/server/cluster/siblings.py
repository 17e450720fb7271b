"""Sends questions to *siblings*: the other processes on this machine (`redraft server --processes`).

A connection to a shared port may reach any process, which then answers for the whole machine.  That process
queries its siblings over the peer links, so no request passes through the supervisor, and no process is
special.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import Final

import msgspec

from redraft.base.checks import Check, StopStep, Verdict, verdict_of_machine
from redraft.base.configuration.process_config import process_directory
from redraft.base.limits import ANSWER_MS_MAX
from redraft.base.wiring import unwired
from redraft.node.node_api import NodeApi
from redraft.node.peers.peer_questions import Results
from redraft.node.runtime.scheduler import Event
from redraft.node.startup.identity_file import last_identity
from redraft.node.transport.client_messages import Readiness, Result, Subject
from redraft.node.transport.reactor import Reactor
from redraft.topology.records import NodeRecord

CHECK_MS_MAX: Final = 1500.0
"""How long a process waits for its siblings to answer a health check."""


class Siblings:
    """The other processes of a node's machine.  Without `--processes` there are none."""

    def __init__(self, node: NodeApi, reactor: Reactor) -> None:
        self._node, self._reactor = node, reactor
        self.check_own: Callable[[Check, Callable[[Verdict], None], StopStep], None] = unwired
        """The function that runs a health check on this process.  `redraft.server.monitoring` sets it."""
        node.questions.answer_later[Readiness] = self._sibling_asks

    @property
    def processes(self) -> Collection[NodeRecord]:
        """The cluster members on this machine, including this node, in order of process number."""
        return self._node.share.processes.values()

    @property
    def is_machine(self) -> bool:
        """Whether this node was started with `--processes`."""
        return bool(self._node.config.processes)

    @property
    def numbers(self) -> range:
        """The process numbers that this machine is configured to run."""
        return range(max(1, self._node.config.processes))

    def expected(self) -> list[int]:
        """Return the `numbers`, except those of the processes that an operator has removed.

        Only its directory tells a removed process from one that has yet to join.
        """
        joined, machine_dir = {each.process for each in self.processes}, self._node.config.machine_dir
        return [
            each
            for each in self.numbers
            if each in joined
            or machine_dir is None
            or not self._node.topology.was_removed(
                last_identity(process_directory(machine_dir, each)).member_id
            )
        ]

    def linked(self) -> list[int]:
        """Return the node ids of the siblings that are currently connected."""
        others = [each.node_id for each in self.processes if each.node_id != self._node.node_id]
        linked = self._node.questions.link_ids() if others else {}
        return [peer for peer in others if peer in linked]

    def ask(
        self, subject: Subject, then: Callable[[Results], None], within_ms: float = ANSWER_MS_MAX
    ) -> None:
        """Send a question to all connected siblings, and call `then` with the results by process number.

        If no sibling is connected, `then` is called immediately.
        """
        number_of = {each.node_id: each.process for each in self.processes}
        self._node.questions.ask(
            dict.fromkeys(self.linked(), subject),
            lambda results: then({number_of[peer]: result for peer, result in results.items()}),
            within_ms,
        )
        self._reactor.wake()

    def check(self, check: Check, then: Callable[[Verdict], None], step: StopStep = StopStep.NONE) -> None:
        """Run a health check on this node, or on all processes of its machine.

        `then` may be called at once.  If the machine has to wait, all processes release their reservations.
        """

        def conclude(verdict: Verdict) -> None:
            if step is StopStep.RESERVE and verdict.reason and not verdict.is_final:
                self.check(check, lambda _released: then(verdict), StopStep.RELEASE)
            else:
                then(verdict)

        if self.is_machine:
            self._node.scheduler.spawn(lambda: conclude(self._check_machine(check, step)))
        else:
            self.check_own(check, conclude, step)
            self._reactor.wake()

    def _check_machine(self, check: Check, step: StopStep) -> Verdict:
        joined = {each.process for each in self.processes}
        verdicts = {number: Verdict("the node does not answer") for number in joined}
        if check is not Check.SAFE_TO_STOP:
            verdicts |= {
                each: Verdict("the node is not a member") for each in self.expected() if each not in joined
            }
        own, others = Event[Verdict](), Event[Results]()
        self.check_own(check, own.set, step)
        self.ask(Readiness(check, step), others.set, CHECK_MS_MAX)
        verdicts[self._node.config.process] = own.result()
        for number, data in others.result().items():
            if isinstance(data, bytes):
                verdicts[number] = msgspec.msgpack.decode(data, type=Verdict)
        return verdict_of_machine(verdicts)

    def _sibling_asks(self, subject: Readiness, send: Callable[[Result], None]) -> None:
        self.check_own(subject.check, lambda verdict: send(msgspec.msgpack.encode(verdict)), subject.step)
