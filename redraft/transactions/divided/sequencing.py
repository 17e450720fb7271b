"""Sends divided writes to the sequencer as bytes, which adds them to its own next round.

A message has the requests of many clients, and is one write of that round.  The rules for delegated jobs hold
for it too (`redraft.transactions.requests.delegation`), except that its receipt can't have the replies, which
only COMMIT produces.  The receipt says where the groups keep them instead, and an origin that has had to
recall its message reads them there.  If the groups have forgotten them by then, its clients get -TIMEOUT.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from itertools import islice, repeat
from typing import Final
from zlib import crc32

from msgspec import msgpack

from redraft.accel.scan import key_slot
from redraft.base.limits import DELEGATED_BYTES_MAX
from redraft.base.rare_states import reached
from redraft.base.resp import error
from redraft.commands.errors import NO_QUORUM
from redraft.commands.gates import SEQUENCED_ROUNDS
from redraft.commands.reply import OK
from redraft.node.node_api import NodeApi
from redraft.replica.request import Request
from redraft.replica.state.group_transactions import decode_replies
from redraft.replica.state.receipts import Receipt
from redraft.storage.keyspace.group_votes import Branch
from redraft.transactions.batching.batches import Done
from redraft.transactions.commit.step_results import Result, other_than
from redraft.transactions.commit.steps import Steps
from redraft.transactions.requests import delegation
from redraft.transactions.requests.bundles import BundleTransaction
from redraft.transactions.requests.delegation import (
    NO_SCRIPT,
    Delegation,
    KeptReplies,
    Payload,
    PendingDelegation,
    SentJob,
)
from redraft.transactions.requests.outcomes import Executed, Failed, Outcome
from redraft.transactions.requests.plan import Plan
from redraft.transactions.requests.transaction import Sharing, Transaction

_UNKNOWN: Final = Failed(error(NO_QUORUM))


def has_sequencer(node: NodeApi) -> bool:
    """Return whether this node's writes can share the sequencer's rounds."""
    is_sequencer = node.leader_of(delegation.sequencer_group(node)) == node.node_id
    may_send = is_sequencer or not node.change_feed.is_listening
    return may_send and node.semantics >= SEQUENCED_ROUNDS and delegation.is_possible(node)


def _checksum(keys: list[bytes]) -> int:
    return crc32(msgpack.encode(keys))


def _plan_of(write: Transaction) -> Plan:
    assert write.plan is not None
    return write.plan


# ---- at the origin ----


def send(steps: Steps, batch: list[Transaction], done: Done) -> list[Transaction]:
    """Send the sequencer those writes of a batch that may go, and return the others."""
    if steps.node.semantics < SEQUENCED_ROUNDS:
        return batch
    staying, by_proto = list[Transaction](), defaultdict[int, list[Transaction]](list)
    for each in batch:
        may_go = each.sharing is Sharing.ANYWHERE and each.size <= DELEGATED_BYTES_MAX
        # A delegate's writes have no author.
        (
            by_proto[_plan_of(each).proto] if may_go and not (each.author or each.delegation) else staying
        ).append(each)
    for proto, writes in by_proto.items():
        if (sent := _message(steps.node, proto, writes)) is None:
            staying += writes
        else:
            steps.node.scheduler.spawn(_finish, steps, sent, writes, done, may_write=True)
    return staying


def _message(node: NodeApi, proto: int, writes: list[Transaction]) -> PendingDelegation | None:
    keys = {group: branch.keys[0] for each in writes for group, branch in each.branches.items()}
    if (destination := delegation.destination_of(node, list(keys.values()), to_sequencer=True)) is None:
        return None
    group, key, spans_groups = destination
    job = SentJob([(b"".join([each.data for each in writes]), proto, NO_SCRIPT)])
    payload = Payload([job], key_slot(key), [], False, node.change_feed.is_listening, key, spans_groups)
    payload.requests = sum([sum(each.counts) for each in writes])
    return PendingDelegation(node, group, payload)


def _finish(steps: Steps, sent: PendingDelegation, writes: list[Transaction], done: Done) -> None:
    """Wait for the sequencer's answer, and answer the writes or start them again."""
    results = sent.results()
    if results.kept is not None:
        outcome = _kept_replies(steps, results.kept, writes)
    elif results.outcomes:
        (outcome,) = results.outcomes
    else:
        for each in writes:
            if not sent.has_successor:
                each.sharing = Sharing.AT_ORIGIN
            each.start(each)
        return
    if not sent.payload.is_listening:
        steps.node.change_feed.before_unreported_reply()
    done(sum([each.clients for each in writes]))
    replies = iter(outcome.replies) if isinstance(outcome, Executed) else None
    for each in writes:
        if replies is not None:
            each.then(Executed(list(islice(replies, sum(each.counts)))))
        elif each.writes:
            each.then(outcome)
        else:  # A read may be repeated.
            each.start_alone()


def _kept_replies(steps: Steps, kept: KeptReplies, writes: list[Transaction]) -> Outcome:
    """Read the replies to a committed message from its groups."""
    reached("an origin reads its replies from the groups")
    keys = defaultdict[int, list[bytes]](list)
    for each in writes:
        for group, branch in each.branches.items():
            keys[group] += branch.keys
    following: Mapping[int, Iterator[bytes]] = dict.fromkeys(keys, repeat(OK))
    if not all(each.is_early for each in writes):
        # With another slot map, the sequencer would have divided the requests differently.
        if {group: _checksum(own) for group, own in keys.items()} != kept.checksums:
            return _UNKNOWN
        answers = steps.results_of(kept.transaction, keys, until=lambda: writes[0].is_timed_out)
        if other_than(answers, Result.REPLIES):
            return _UNKNOWN
        following = {
            group: iter(decode_replies(each.reply)[kept.firsts[group] :]) for group, each in answers.items()
        }
    return Executed([reply for each in writes for reply in _plan_of(each).merge(following)])


# ---- at the sequencer ----


class SentWrites(BundleTransaction):
    """The requests of another node's message.  They count as the pipeline of a single client."""

    __slots__ = ()

    def __init__(self, node: NodeApi, start: Callable[[Transaction], None], sent: Delegation) -> None:
        ((data, proto, _database),) = sent.payload.jobs[0].commands
        super().__init__(node, start, Request(0, data, sent.payload.requests, proto, write=True))
        self.delegation, self.then = sent, partial(_answer, sent)

    def fall_apart(self) -> None:
        assert self.delegation is not None
        self.delegation.decline()


def may_serve(node: NodeApi, write: Transaction) -> bool:
    """Return False if another leader's cache invalidations could reach the origin after its answer."""
    is_listening = write.delegation is not None and write.delegation.payload.is_listening
    return not is_listening or set(map(node.leader_of, write.branches)) == {node.node_id}


def _answer(sent: Delegation, outcome: Outcome) -> None:
    if isinstance(outcome, Executed):
        sent.confirm_replies(outcome)
    else:
        sent.ask_for_recall()


def add_receipts(transaction: bytes, branches: Mapping[int, Branch], batch: Sequence[Transaction]) -> None:
    """Give the session group of each message in a round its receipt."""
    receipts, write = defaultdict[int, dict[int, list[Receipt]]](dict), 0
    owners = {group: branch.owners for group, branch in branches.items() if branch.owners}
    for each in batch:
        if (sent := each.delegation) is not None:
            own_keys = each.branches[sent.session_group].keys
            at = owners[sent.session_group].keys.index(write)
            assert branches[sent.session_group].keys[at : at + len(own_keys)] == own_keys, "a receipt's write"
            firsts = {group: bisect_left(owners[group].requests, write) for group in each.branches}
            checksums = {group: _checksum(branch.keys) for group, branch in each.branches.items()}
            sent.refer_to(KeptReplies(transaction, firsts, checksums))
            receipts[sent.session_group][write] = [sent.receipt]
        write += each.clients
    for group, own in receipts.items():
        owners[group].receipts = msgpack.encode(own)
