"""A leader's work for change streams: it installs the latest rules in its group, and empties the outbox.

The leader stores nothing, and sends only what its group has committed.  Every step can be repeated, so it
does no harm if a deposed leader goes on for a while (`redraft.replica.state.change_streams`).
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from typing import Final

from redraft.accel.scan import key_slot
from redraft.base.limits import CHANGE_STREAMS_MEMORY_DIVISOR, MIB
from redraft.node.control.topology_follower import TopologyFollower
from redraft.node.keys.change_rules import ChangeRules
from redraft.node.runtime.context import NodeContext
from redraft.node.runtime.questions import Answer, Submit, ask, send
from redraft.node.runtime.scheduler import Event, defer, sleep
from redraft.node.runtime.timers import Timers
from redraft.replica.replica import Replica
from redraft.replica.state.change_streams import Deliver, Delivered, Install, encode_step
from redraft.storage.keyspace.outbox import ChangeBatch, ChangeQueue, Marks, marks_of
from redraft.topology.state import TOPOLOGY_GROUP

DELIVERY_BYTES: Final = 2 * MIB
"""A delivery ends with the batch that brings it to this size."""
PERIOD_MS: Final = 10.0
"""The least time from one delivery of a queue to the next, unless the first was full."""
RETRY_MS_MAX: Final = 500.0
_INSTALLING: Final = 0
"""The rule ID under which the task that installs a group's rules is listed."""


class ChangeDelivery:
    """Runs a task for each rule with undelivered changes, in each group that this node leads."""

    def __init__(
        self,
        context: NodeContext,
        replicas: Mapping[int, Replica],
        *,
        topology: TopologyFollower,
        rules: ChangeRules,
        submit: Submit,
        timers: Timers,
    ) -> None:
        self._context = context
        self._replicas = replicas
        self._topology = topology
        self._rules = rules
        self._submit = submit
        self._timers = timers
        self.running: dict[tuple[int, int], bytes] = {}
        """Maps the (group, rule ID) of each task to the error of its last delivery, or to nothing."""

    def review(self) -> None:
        """Look for new rules, and for work that a new leader has found."""
        self._rules.follow_log()
        if self._rules.in_force.version:
            for group, replica in list(self._context.awake.replicas.items()):
                if group != TOPOLOGY_GROUP and replica.outbox.version < self._rules.in_force.version:
                    self._start(replica, _INSTALLING, partial(self._install, replica))
                self.applied(replica)

    def applied(self, replica: Replica) -> None:
        """Begin to deliver the changes that a replica has recorded, if it leads.

        A stream's first entry promises all later changes, so it waits until every group records them.
        """
        for rule, queue in replica.outbox.queues.items():
            if queue.pending and replica.leads and (queue.delivered or self._rules.is_opened(rule)):
                self._start(replica, rule, partial(self._drain, replica, rule))

    def _start(self, replica: Replica, rule: int, work: Callable[[], None]) -> None:
        group = replica.group.group_id

        def leads() -> bool:
            return self._replicas.get(group) is replica and replica.can_propose

        def run() -> None:
            self.running[group, rule] = b""
            defer(partial(self.running.pop, (group, rule)))
            work()

        if (group, rule) not in self.running and leads():
            self._context.scheduler.spawn(run, only_while=leads)

    def _install(self, replica: Replica) -> None:
        group = replica.group.group_id
        while replica.outbox.version < self._rules.in_force.version:
            ask(self._submit, group, encode_step(Install(group, self._rules.in_force)), write=True)
            sleep()

    def _drain(self, replica: Replica, rule: int) -> None:
        """Deliver a queue's batches in order.  After an error, empty deliveries find out when to go on."""
        group, sent, delay_ms = replica.group.group_id, Marks(), PERIOD_MS
        noted: Event[Answer] | None = None
        while (queue := replica.outbox.queues.get(rule)) and queue.pending:
            if self._context.role.is_standby:
                return
            began_ms, has_failed = self._context.now_ms(), bool(self.running[group, rule])
            batches, is_full = ([], False) if has_failed else _next_batches(queue, sent)
            if batches or has_failed:
                answer = self._deliver(queue, batches)
                self.running[group, rule] = answer.reply if answer.has_error() else b""
                if not answer.is_done:
                    sleep(delay_ms := min(2 * delay_ms, RETRY_MS_MAX))
                    continue
                sent, delay_ms = sent | marks_of(batches), PERIOD_MS
            is_known = all(queue.delivered.get(source, 0) >= index for source, index in sent.items())
            if not is_known and (noted is None or noted.is_set):
                noted = send(self._submit, group, encode_step(Delivered(rule, sent)), write=True)
            if not is_full:
                due = Event[None]()
                self._timers.start(partial(due.set, None), began_ms + PERIOD_MS)
                due.result()

    def _deliver(self, queue: ChangeQueue, batches: list[ChangeBatch]) -> Answer:
        slot = key_slot(queue.rule.stream)
        step = Deliver(queue.rule.id, batches, self._stream_bytes_max())
        request = encode_step(step, [(slot, slot)], queue.rule.stream)
        return ask(self._submit, self._topology.cluster.group_of_slot[slot], request, write=True)

    def _stream_bytes_max(self) -> int:
        """Return each stream's share of the memory that eviction doesn't count, or 0 if streams count."""
        context = self._context
        if not context.evicts:
            return 0
        rules = max(1, len(self._rules.in_force.rules))
        return context.share.maxmemory // CHANGE_STREAMS_MEMORY_DIVISOR // rules


def _next_batches(queue: ChangeQueue, sent: Marks) -> tuple[list[ChangeBatch], bool]:
    """Return the first batches after the marks, and whether they fill a delivery."""
    batches, size = [], 0
    for batch in queue.pending:
        if batch.index > sent.get(batch.group, 0):
            batches.append(batch)
            if (size := size + batch.size) >= DELIVERY_BYTES:
                return batches, True
    return batches, False
