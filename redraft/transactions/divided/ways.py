"""Chooses how each attempt of a divided write runs, and in which queue it waits.

A blocked client can't be served between the writes of a batch.  A write that could see an element for which a
client is blocked therefore never shares a batch with a write that could push it.
"""

from __future__ import annotations

from enum import Enum, auto
from itertools import chain, repeat
from operator import attrgetter
from typing import Final, NamedTuple

from redraft.accel.words import slots_of_keys
from redraft.base.limits import DELEGATED_BYTES_MAX
from redraft.commands.blocking.awaited_entries import ADD, Awaited, may_remove
from redraft.commands.blocking.wait_conditions import may_cut_in
from redraft.commands.table.all_commands import COMMANDS
from redraft.node.node_api import NodeApi
from redraft.storage.keyspace.group_votes import locks_of
from redraft.transactions.batching.contended_keys import SEQUENCED_KEYS_MAX, ContendedKeys
from redraft.transactions.batching.quorums import Quorums
from redraft.transactions.requests import delegation
from redraft.transactions.requests.plan import LIGHT_READS, MIXABLE, SHORT_WRITES, ClientCommand, Plan
from redraft.transactions.requests.transaction import WRITE_TRIES, Sharing, Transaction

_SEEING_ELEMENTS: Final = frozenset(
    row.name
    for row in COMMANDS
    if row.group in {"list", "sorted-set", "stream", "generic"} and not row.only_adds
)
"""The names of the commands that may see or remove an element for which a client is blocked."""
_ADDING: Final = frozenset(row.name for row in COMMANDS if row.only_adds)
SHARED_ADDITIONS: Final = 100
"""The number of entries that other writes of a batch are assumed to add to a stream."""
_EDITING: Final = frozenset(row.name for row in COMMANDS if row.edits_at or row.group == "bitmap")
"""The names of the commands whose write sets can be far larger than their requests."""
_SHORT: Final = (SHORT_WRITES - _EDITING) | LIGHT_READS | {row.name for row in COMMANDS if row.trims}
"""The names of the commands that are short on a busy key, from which a trim has little to remove."""
_KEYS, _SLOTS = attrgetter("keys"), attrgetter("slots")


class Way(Enum):
    OPTIMISTIC = auto()
    """In a mixed transaction, which leaves the write out if its keys are locked."""
    QUEUED = auto()
    """In a mixed transaction that first waits in the lock queues."""
    SEQUENCED = auto()
    """As a job at the sequencer."""
    BY_QUORUMS = auto()
    """In an ordinary transaction, together with the writes that need the same quorums."""
    ALONE = auto()


class WriteQueue(NamedTuple):
    """What the writes of a batch must have in common."""

    way: Way
    is_awaited: bool
    """Whether clients are blocked in any of a write's slots."""
    watches: bool = False
    quorums: frozenset[int] = frozenset()
    waits_for_locks: bool = False
    has_priority: bool = False
    absent: tuple[bytes, ...] = ()


def queue_of(node: NodeApi, quorums: Quorums, contended: ContendedKeys, write: Transaction) -> WriteQueue:
    """Return the queue for a divided write's next attempt."""
    plan = write.plan
    assert plan is not None
    if write.absent:
        way = Way.ALONE if write.sharing is Sharing.ALONE else Way.BY_QUORUMS
        return WriteQueue(
            way, False, False, frozenset(write.branches), False, write.has_priority, write.absent
        )
    is_awaited = node.reservations.has_waiters(chain.from_iterable(map(_SLOTS, plan.by_group.values())))
    needed = quorums.of_groups(write.branches)
    way = _best_way(node, contended, write)
    # Separate outcomes cost each replica more work, and matter only for conflicts and lost quorums.
    needs_own_outcome = len(needed) > 1 or contended.hashes or write.watched
    if way is Way.OPTIMISTIC and not needs_own_outcome and plan.names <= SHORT_WRITES:
        way = Way.BY_QUORUMS
    if way is not Way.SEQUENCED and not _may_share(write, plan, way):
        way = Way.ALONE
    # A workspace serves blocked clients between its jobs, but a whole bundle is one job.
    if (
        is_awaited
        and (way is not Way.SEQUENCED or write.count > 1)
        and _may_see_awaited_element(node, plan, write.count)
    ):
        way = Way.ALONE
    if is_awaited and write.count > write.clients and _may_cut_in(node, plan):
        way = Way.ALONE
    if way is Way.BY_QUORUMS:
        return WriteQueue(way, is_awaited, False, needed, write.waits_for_locks, write.has_priority)
    return WriteQueue(way, is_awaited, bool(write.watched))


def _best_way(node: NodeApi, contended: ContendedKeys, write: Transaction) -> Way:
    if write.needs_outcomes:
        is_possible = write.sharing < Sharing.SAME_QUORUMS and is_cheap(write) and not node.denial
        return Way.QUEUED if is_possible else Way.ALONE
    must_queue = contended.is_crowded and not write.watched
    if write.waits_for_locks and not must_queue and fits_sequencer(node, write):
        return Way.SEQUENCED
    if write.sharing >= Sharing.SAME_QUORUMS or write.has_priority:
        return Way.BY_QUORUMS
    return Way.QUEUED if must_queue or write.waits_for_locks else Way.OPTIMISTIC


def needs_all_locks(write: Transaction) -> bool:
    """Return whether a queued write must not be left out, so that a turn in one group is not enough."""
    return write.conflicts >= 2 * WRITE_TRIES or write.needs_outcomes


def fits_sequencer(node: NodeApi, request: Transaction) -> bool:
    """Return whether a divided read or write may become a job, and is cheap enough on a workspace."""
    plan = request.plan
    assert plan is not None
    if request.sharing is not Sharing.ANYWHERE or not (plan.proto and delegation.is_possible(node)):
        return False
    is_small = request.size <= DELEGATED_BYTES_MAX and len(set(request.divided_keys)) <= SEQUENCED_KEYS_MAX
    return is_small and is_cheap(request)


def is_cheap(request: Transaction) -> bool:
    """Return whether a divided request needs little work and memory, however large its values are."""
    return request.plan is not None and request.plan.names <= _SHORT


def _may_share(write: Transaction, plan: Plan, way: Way) -> bool:
    if write.sharing is Sharing.ALONE:
        return False
    if not (plan.proto and plan.names <= (SHORT_WRITES if way is Way.BY_QUORUMS else MIXABLE)):
        return False
    if not write.watched:
        return True
    # After a conflict, only a vote of its own tells a changed key from a locked one.
    used = set(chain.from_iterable(map(_KEYS, plan.by_group.values())))
    return way is Way.OPTIMISTIC and not write.conflicts and all(each.key in used for each in write.watched)


def _may_cut_in(node: NodeApi, plan: Plan) -> bool:
    """Return whether a planned push may get ahead of an earlier one for which a client is blocked."""
    pushed = set[bytes]()
    for branch in plan.by_group.values() if not _ADDING.isdisjoint(plan.names) else ():
        for command in map(ClientCommand, branch.requests, repeat(2)):
            for key in command.keys if command.row.only_adds else ():
                if key in pushed and may_cut_in(command.words, node.reservations.popped_ends(key)):
                    return True
                pushed.add(key)
    return False


def _may_see_awaited_element(node: NodeApi, plan: Plan, count: int) -> bool:
    """Return whether one of `count` commands may see or remove elements where clients are blocked."""
    has_waiters = node.reservations.has_waiters
    added = Awaited(b"", count + SHARED_ADDITIONS)

    def may_see(command: ClientCommand) -> bool:
        name = command.row.name
        return name in _SEEING_ELEMENTS or (name == ADD and may_remove(command.words, added, node.semantics))

    return (ADD in plan.names or not _SEEING_ELEMENTS.isdisjoint(plan.names)) and any(
        has_waiters(slots_of_keys(command.keys)) and may_see(command)
        for branch in plan.by_group.values()
        if has_waiters(locks_of([branch])[0])
        for command in map(ClientCommand, branch.requests, repeat(2))
    )
