"""Briefly pauses cross-group transactions, for reads of all groups that keep conflicting with them.

To begin a pause, the node joins each group's lock queue for all slots, but never takes the locks.
Earlier transactions finish, later ones queue behind the node, and ordinary commands are unaffected.  A pause
is only best effort, so the reads must still check for conflicts.  If the node dies, its places in the queues
expire.
"""

from __future__ import annotations

from collections.abc import Callable

from msgspec import Struct, field

from redraft.base.apply_format import CLAIM_MS
from redraft.node.runtime.questions import Round, send_all
from redraft.node.runtime.scheduler import Event, wait
from redraft.replica.state.stored_reads import INDEX_REQUEST, decode_answer
from redraft.storage.keyspace.group_votes import TransactionId
from redraft.topology.slots import slots_in
from redraft.transactions.batching.batches import Done
from redraft.transactions.coordinator import Coordinator


class _Reader(Struct):
    needs_ms: float
    begun: Event[dict[int, int]] = field(default_factory=Event)
    answers: Round | None = None


class TransactionPauses:
    """Pauses cross-group transactions for a node's reads.  Concurrent reads share one pause."""

    def __init__(self, coordinator: Coordinator) -> None:
        self._node, self._steps = coordinator.node, coordinator.steps
        self._batches = coordinator.new_batches(self._pause)

    def send(self, send: Callable[[dict[int, int]], Round], needs_ms: float, until_ms: float) -> Round | None:
        """Call `send` with each group's log index while cross-group transactions are paused.

        Return its result, or None if no pause begins by `until_ms`.  The pause ends when the groups have
        answered, or about `needs_ms` after they received the request.
        """
        reader = _Reader(min(needs_ms, CLAIM_MS / 2))
        self._batches.add(None, [reader])
        if wait(reader.begun, until_ms - self._node.now_ms()):
            reader.answers = send(reader.begun.value)
        return reader.answers

    def _pause(self, readers: list[_Reader], done: Done) -> None:
        node, steps = self._node, self._steps
        name = TransactionId(node.node_id, node.incarnation, next(steps.numbers))
        groups = {group.group_id: group.slots for group in node.groups if group.slots}
        for group in sorted(groups):  # Transactions also queue in order of group id, so there is no deadlock.
            steps.lock_waits.wait_in_queue(group, name, slots_in(groups[group]), None, shares=False)
        asked_ms = node.now_ms()
        answers = send_all(node.submit, dict.fromkeys(groups, INDEX_REQUEST)).result()
        indexes = {group: decode_answer(each.reply).index for group, each in answers.items() if each.is_bulk}
        arrival_ms = node.now_ms() + (node.now_ms() - asked_ms)
        for reader in readers:
            reader.begun.set(indexes)
        for reader in readers:
            if reader.answers is not None and (left_ms := arrival_ms + reader.needs_ms - node.now_ms()) > 0:
                wait(reader.answers, left_ms)
        steps.send_all(dict.fromkeys(groups, (b"ABORT", name.encode())))
        done(len(readers))
