"""Makes a lull in the transactions over several groups, for reads of all groups that keep meeting them.

The node queues for all slots of one group after another, but never locks them.  Earlier transactions finish,
later ones wait behind it, and other commands go on.  A lull guarantees nothing: the reads still have to check
for conflicts.  If the node dies, its places in the queues expire.
"""

from __future__ import annotations

from collections.abc import Callable

from msgspec import Struct, field

from redraft.node.runtime.questions import Round, send_all
from redraft.node.runtime.scheduler import Event, wait
from redraft.replica.state.stored_reads import INDEX_REQUEST, decode_answer
from redraft.storage.keyspace.group_votes import CLAIM_MS, TransactionId
from redraft.topology.slots import slots_in
from redraft.transactions.batches import Done
from redraft.transactions.coordinator import Coordinator


class _Reader(Struct):
    needs_ms: float
    begun: Event[dict[int, int]] = field(default_factory=Event)
    answers: Round | None = None


class Lulls:
    """The reads of a node that wait at the same time share one lull."""

    def __init__(self, coordinator: Coordinator) -> None:
        self._node, self._steps = coordinator.node, coordinator.steps
        self._batches = coordinator.new_batches(self._make_lull)

    def send(self, send: Callable[[dict[int, int]], Round], needs_ms: float, until_ms: float) -> Round | None:
        """Call `send` in a lull, with each group's log index.  Return None if none begins by `until_ms`.

        The lull ends when the groups have answered, or have had the request for about `needs_ms`.
        """
        reader = _Reader(min(needs_ms, CLAIM_MS / 2))
        self._batches.add(None, [reader])
        if wait(reader.begun, until_ms - self._node.now_ms()):
            reader.answers = send(reader.begun.value)
        return reader.answers

    def _make_lull(self, readers: list[_Reader], done: Done) -> None:
        node, steps = self._node, self._steps
        name = TransactionId(node.node_id, node.incarnation, next(steps.numbers))
        groups = {group.group_id: group.slots for group in node.groups if group.slots}
        for group in sorted(groups):  # Transactions wait in the same order, so there is no deadlock.
            steps.lock_waits.wait_for_turn(group, name, slots_in(groups[group]), None, shares=False)
        asked_ms = node.now_ms()
        replies = send_all(node.submit, dict.fromkeys(groups, INDEX_REQUEST)).result()
        indexes = {group: decode_answer(each).index for group, each in replies.items() if each[:1] == b"$"}
        arrival_ms = node.now_ms() + (node.now_ms() - asked_ms)
        for reader in readers:
            reader.begun.set(indexes)
        for reader in readers:
            if reader.answers is not None and (left_ms := arrival_ms + reader.needs_ms - node.now_ms()) > 0:
                wait(reader.answers, left_ms)
        steps.send_all(dict.fromkeys(groups, (b"ABORT", name.encode())))
        done(len(readers))
