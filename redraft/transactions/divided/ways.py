"""Chooses how each attempt of a divided write runs, and in which queue it waits.

A write first tries a round without waiting for locks.  After WRITE_TRIES conflicts its round waits for its
turn, after twice as many for all its locks, and after three times as many it runs alone.  If its node can't
use the sequencer, it waits for its turn as soon as its keys have had a conflict.

A blocked client can't be served between the writes of a round.  A write that could see an element for which a
client is blocked therefore never shares a round with a write that could push it.
"""

from __future__ import annotations

from itertools import chain, repeat
from operator import attrgetter
from typing import Final, NamedTuple

from redraft.accel.words import slots_of_keys
from redraft.base.limits import DELEGATED_BYTES_MAX
from redraft.commands.blocking.awaited_entries import ADD, Awaited, may_remove
from redraft.commands.blocking.wait_conditions import may_cut_in
from redraft.commands.command import CommandKind
from redraft.commands.table.all_commands import COMMANDS
from redraft.node.node_api import NodeApi
from redraft.storage.keyspace.group_votes import locks_of
from redraft.transactions.batching.contended_keys import ContendedKeys
from redraft.transactions.commit.steps import Steps
from redraft.transactions.divided.sequencing import has_sequencer
from redraft.transactions.requests.plan import LIGHT_READS, MIXABLE, SHORT_WRITES, ClientCommand, Plan
from redraft.transactions.requests.transaction import WRITE_TRIES, Sharing, Transaction

SHARED_ADDITIONS: Final = 100
"""The number of entries that other writes of a round are assumed to add to a stream."""
STEPS_MAX: Final = 4
"""A pipeline with one write and at most this many commands is answered sooner in steps than by a round."""
WATCHING_KEYS_MAX: Final = 512
"""A transaction that watches keys gains nothing from a workspace if it has more keys than this."""

_SEEING_ELEMENTS: Final = frozenset(
    row.name
    for row in COMMANDS
    if row.group in {"list", "sorted-set", "stream", "generic"} and not row.only_adds
)
"""The names of the commands that may see or remove an element for which a client is blocked."""
_ADDING: Final = frozenset(row.name for row in COMMANDS if row.only_adds)
_EDITING: Final = frozenset(row.name for row in COMMANDS if row.edits_at or row.group == "bitmap")
"""The names of the commands whose write sets can be far larger than their requests."""
_SHORT: Final = (SHORT_WRITES - _EDITING) | LIGHT_READS | {row.name for row in COMMANDS if row.trims}
"""The names of the commands that are short on a busy key, from which a trim has little to remove."""
_SLOTS: Final = attrgetter("slots")


class RoundQueue(NamedTuple):
    """What the writes of a round must have in common."""

    is_awaited: bool
    """Whether clients are blocked in any of a write's slots."""
    waits_for_locks: bool


class TryQueue(NamedTuple):
    """What the tries of blocked clients must have in common to share a transaction."""

    groups: frozenset[int]
    has_priority: bool
    absent: tuple[bytes, ...]


def queue_of(steps: Steps, contended: ContendedKeys, write: Transaction) -> RoundQueue | TryQueue | None:
    """Return the queue for a divided write's next attempt, or None if it runs alone."""
    node, plan = steps.node, write.plan
    assert plan is not None
    if write.sharing is Sharing.ALONE:
        return None
    if write.absent:
        return TryQueue(frozenset(write.branches), write.has_priority, write.absent)
    if write.watched or write.has_priority or not (plan.proto and plan.names <= MIXABLE):
        return None
    # A round must not wait for a lock that lasts.
    if write.waits_for_locks and (write.conflicts >= 3 * WRITE_TRIES or steps.expects_lasting_locks):
        return None
    is_awaited = node.reservations.has_waiters(chain.from_iterable(map(_SLOTS, plan.by_group.values())))
    if is_awaited and (
        _may_see_awaited_element(node, plan, write.count)
        or (write.count > write.clients and _may_cut_in(node, plan))
    ):
        return None
    return RoundQueue(is_awaited, write.waits_for_locks or _has_rivals(steps, contended, write))


def _has_rivals(steps: Steps, contended: ContendedKeys, write: Transaction) -> bool:
    """Return whether other nodes' rounds compete for a write's keys, because no sequencer joins them."""
    if not contended.spans_groups or has_sequencer(steps.node) or steps.expects_lasting_locks:
        return False
    if write.conflicts:
        contended.add(write.divided_keys)
        return True
    # A bundle's first attempt shows which of its clients have to wait.
    return write.clients == 1 and bool(contended.among(write.divided_keys))


def needs_all_locks(write: Transaction) -> bool:
    """Return whether a write must not be left out again, so that a turn in one group is not enough."""
    return write.conflicts >= 2 * WRITE_TRIES


def is_quicker_in_steps(write: Transaction) -> bool:
    """Return whether a lone client's pipeline is a few reads and one write, each of a single key.

    Its steps need one entry, and its round two in each group.  Many clients that arrive together share those.
    """
    if write.clients > 1 or not 1 < write.count <= STEPS_MAX or write.delegation or write.conflicts:
        return False
    is_simple = len(write.divided_keys) == write.count
    return is_simple and sum(each.row.kind is CommandKind.WRITE for each in write.parsed_commands()) == 1


def suits_workspace(write: Transaction) -> bool:
    """Return whether a write that watches keys is cheap enough to share a batch of jobs."""
    plan = write.plan
    assert plan is not None
    is_small = write.size <= DELEGATED_BYTES_MAX and len(write.divided_keys) <= WATCHING_KEYS_MAX
    return write.sharing is Sharing.ANYWHERE and is_small and bool(plan.proto) and plan.names <= _SHORT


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
