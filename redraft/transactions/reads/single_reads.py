"""Executes reads that are divided among groups, so that all replies reflect a single instant.

The node notes a log index for each group, and then sends the reads.  If no key is locked or has changed since
its group's index, the replies show the state at the moment when all indexes were known.  The index is the
local replica's applied index, so a read takes one round trip, or two on a node without a replica.

Only log entries remove expired keys, so an expiry during the read counts as a change.  For the keys that were
removed before, all groups read no earlier than the latest time that any of them had reached at its index.

    read         any reads: each group executes its part as an EXEC that watches the keys
    read_locked  the fallback if the keys keep changing, or if all keys are read

Each function makes one attempt, and returns the outcome or raises ConflictError or AbortError as
`redraft.transactions.commit.protocol` does.  Cheap reads are first tried in batches
(`redraft.transactions.reads.lookups`).
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from itertools import chain
from typing import TYPE_CHECKING, Final

from redraft.base.resp import encode_request, error
from redraft.commands.errors import SLOT_UNSERVED
from redraft.commands.gates import ONE_TIME
from redraft.commands.reply import NULL_ARRAY
from redraft.commands.table.all_commands import COMMANDS
from redraft.commands.transaction import EXACT
from redraft.node.node_api import NodeApi
from redraft.node.runtime.questions import Answer, send_all
from redraft.replica import direct_reads
from redraft.replica.request import TRYAGAIN
from redraft.replica.state.stored_reads import INDEX_REQUEST, ConflictError, decode_answer
from redraft.transactions.commit.protocol import Commit
from redraft.transactions.commit.steps import Steps
from redraft.transactions.requests.outcomes import AbortError, Executed

if TYPE_CHECKING:
    from redraft.transactions.requests.transaction import Transaction

SHOWING_TIME: Final = frozenset(row.name for row in COMMANDS if row.shows_time)


def read_time(node: NodeApi, groups: Iterable[int], told_ms: Iterable[int], *, is_shown: bool) -> bytes:
    """Return the time of a read, given the times that have come with those indexes that aren't local.

    A standby's clocks stand still, so its groups couldn't wait for that time.
    """
    if node.semantics < ONE_TIME or node.role.is_standby:
        return b""
    replicas = filter(None, map(node.replicas.get, groups))
    time_ms = max([0, *told_ms, *map(direct_reads.applied_time_ms, replicas)])
    return EXACT + b"%d" % max(time_ms, node.steady_ms()) if is_shown else b"%d" % time_ms


def read(steps: Steps, transaction: Transaction) -> Executed:
    """Make one attempt to read from several groups without locking, waiting for any existing locks."""
    plan = transaction.plan
    assert plan is not None
    if 0 in plan.by_group:
        raise AbortError(error(SLOT_UNSERVED))
    keys = {group: list(dict.fromkeys(own.keys)) for group, own in plan.by_group.items() if own.keys}
    steps.node.latches.wait_for_commit(chain.from_iterable(keys.values()))
    indexes, told_ms = _indexes(steps.node, transaction, keys)
    time = read_time(steps.node, keys, told_ms, is_shown=not SHOWING_TIME.isdisjoint(plan.names))
    requests = {
        group: plan.exec_request(
            group,
            [(key, indexes[group]) for key in keys.get(group, ())],
            time,
            is_counted=group not in transaction.counted,
        )
        for group in plan.by_group
    }
    answers = send_all(steps.node.submit, requests, reroutes=True).result()
    transaction.counted |= {group for group, answer in answers.items() if answer.reply not in NULL_ARRAY}
    if any(answer.reply in NULL_ARRAY for answer in answers.values()):
        raise ConflictError
    return Executed(
        plan.merge({group: plan.split_exec(group, reply) for group, reply in checked(answers).items()})
    )


def _indexes(
    node: NodeApi, transaction: Transaction, keys: Mapping[int, list[bytes]]
) -> tuple[dict[int, int], list[int]]:
    """Return a log index for each group, and the times that groups have told.

    Every second attempt asks the groups, since replicas may lag.
    """
    indexes = {group: node.applied_index(group) for group in keys}
    if all(indexes.values()) and not transaction.conflicts % 2:
        return indexes, []
    requests = {group: encode_request([b"WATCH", *own]) for group, own in keys.items()}
    watches = send_all(node.submit, requests, reroutes=True)
    # WATCH tells no time.  This request does, and must be repeated only if it overtakes the WATCH.
    clocks = send_all(node.submit, dict.fromkeys(keys.keys() - node.replicas.keys(), INDEX_REQUEST))
    answers = watches.result()
    if node.group_of_slot is not transaction.slot_map or any(
        each.reply == TRYAGAIN for each in answers.values()
    ):
        raise ConflictError  # Slots have migrated, so the indexes may belong to other groups.
    indexes = {group: int(reply[1:-2]) for group, reply in checked(answers).items()}
    remote = [group for group, index in indexes.items() if node.applied_index(group) < index]
    told = {group: decode_answer(each.reply) for group, each in clocks.result().items() if each.is_bulk}
    if early := [group for group in remote if group not in told or told[group].index < indexes[group]]:
        answers = send_all(node.submit, dict.fromkeys(early, INDEX_REQUEST)).result()
        if not all(each.is_bulk for each in answers.values()):
            raise ConflictError
        told |= {group: decode_answer(each.reply) for group, each in answers.items()}
    return indexes, [each.clock_ms - each.clock_base_ms for each in told.values()]


def read_locked(steps: Steps, transaction: Transaction) -> Executed:
    """Read under locks: each group executes its part of the reads once all have locked their keys."""
    plan, commit = transaction.plan, Commit(steps, transaction)
    assert plan is not None
    replies = commit.read({group: [branch] for group, branch in plan.by_group.items()})
    return Executed(plan.merge({group: iter(own) for group, own in replies.items()}))


def checked(answers: Mapping[int, Answer]) -> dict[int, bytes]:
    """Return the groups' replies, or raise AbortError if one is an error."""
    for answer in answers.values():
        if answer.has_error():
            raise AbortError(answer.reply)
    return {group: answer.reply for group, answer in answers.items()}
