"""Lets a node submit its own commands to the topology group, just as an operator would."""

from __future__ import annotations

import logging
from collections.abc import Callable

from msgspec.structs import replace

from redraft.node.runtime.context import NodeContext
from redraft.node.runtime.questions import topology_question
from redraft.node.runtime.scheduler import sleep
from redraft.replica.request import Request
from redraft.replica.topology_applier import reason_of
from redraft.topology.state import Command, Settled

log = logging.getLogger("redraft.node")


class TopologyClient:
    """Submits topology commands without duplicates.  Callers repeat a command until they see its effect."""

    __slots__ = ("_context", "_submit", "_unanswered")

    def __init__(self, context: NodeContext, submit: Callable[[Request], None]) -> None:
        self._context = context
        self._submit = submit
        self._unanswered: set[Command] = set()

    def insist(self, command: Command, has_effect: Callable[[], bool] = lambda: False) -> None:
        """Resubmit a topology command until `has_effect()` is true or the calling task is canceled."""
        while not has_effect():
            self.put(command)
            sleep()

    def put(self, command: Command) -> None:
        """Submit a topology command unless it is already in flight.  A rejection is only logged."""
        key = replace(command, index=0, term=0) if isinstance(command, Settled) else command
        if key in self._unanswered or self._context.stopping:
            return
        self._unanswered.add(key)

        def then(reply: bytes) -> None:
            self._unanswered.discard(key)
            reason = reason_of(reply)
            if reason is not None:
                log.debug("%s: %s", command, reason)

        self._submit(topology_question(command, then))
