"""Executes the cheap cross-group reads of many clients together, in one request per group.

As in `redraft.transactions.reads.single_reads`, each group checks that the keys are unlocked and unchanged
since a log index that this node knew beforehand.  Here it checks key by key, so only the clients that meet a
changed or locked key try again.  The index is that of the local replica, or of the group's last answer.  An
answer's index counts only while the route to the leader is the same, because a recovery may rewrite the log.

A *shared* batch has the reads of all groups.  It therefore doesn't wait long for any of them: the clients
that need a late group then continue in a queue for their own groups, and the others get their replies.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Mapping
from itertools import chain, islice, repeat, takewhile
from operator import not_
from typing import Final, cast

from redraft.base.wiring import unwired
from redraft.node.node_api import NodeApi
from redraft.node.requests.pending_work import Route
from redraft.node.runtime.questions import Answer, Status, send_all
from redraft.replica.state.group_reads import LIMIT_CODES, NO_REPLY, Found, decode_found, encode_lookup
from redraft.replica.state.stored_reads import ConflictError
from redraft.transactions.batching.batches import RunningBatch
from redraft.transactions.reads.late_groups import LateGroups
from redraft.transactions.reads.single_reads import SHOWING_TIME, read_time
from redraft.transactions.requests.bundles import BundleTransaction
from redraft.transactions.requests.outcomes import Executed, outcome_of_error
from redraft.transactions.requests.plan import Plan
from redraft.transactions.requests.transaction import Sharing, Transaction

LOOKUP_TRIES: Final = 3
"""The number of optimistic attempts that a cross-group read makes in a shared batch before going alone."""

CountLookups = Callable[[int, list[bytes]], None]
"""A callback that records keyspace statistics, given the number of hits and the keys that were missing."""


def queue_of(read: Transaction) -> tuple[int, frozenset[int]] | None:
    """Return the RESP version of a light read's batch and, unless that is shared, its groups.

    Return None for a bundle whose clients must each wait for their own groups.
    """
    proto = cast("Plan", read.plan).proto
    if read.sharing < Sharing.APART and len(read.branches) > 1:
        return proto, frozenset()
    return None if read.clients > 1 else (proto, frozenset(read.branches))


class Lookups:
    """Executes a node's batches of lookups."""

    def __init__(self, node: NodeApi) -> None:
        self._node, self._late = node, LateGroups(node)
        self.count: CountLookups = unwired
        self._indexes: dict[int, tuple[int, Route | None]] = {}
        """Maps each group to the log index of its last answer, and the route at that time."""
        self._times_ms: dict[int, int] = {}
        """Maps each group to the steady time of its last answer."""

    def execute(self, batch: list[Transaction], done: RunningBatch[Transaction]) -> None:
        """Make one attempt, and answer or retry each read."""
        node = self._node
        keys: defaultdict[int, list[bytes]] = defaultdict(list)
        requests: defaultdict[int, list[bytes]] = defaultdict(list)
        names = set[bytes]()
        for lookup in batch:
            plan = cast("Plan", lookup.plan)
            names |= plan.names
            for group, branch in plan.by_group.items():
                keys[group] += branch.keys
                requests[group] += branch.requests
        node.latches.wait_for_commit(chain.from_iterable(keys.values()))
        routes, (_proto, groups) = {group: node.route_of(group) for group in keys}, done.name
        is_shared = not groups
        known = {group: self._known_index(group, route) for group, route in routes.items()}
        told_ms = [self._times_ms[group] for group, index in known.items() if index]
        time = read_time(node, keys, told_ms, is_shown=not SHOWING_TIME.isdisjoint(names))
        lookups = {
            group: encode_lookup(known[group] or node.applied_index(group), requests[group], own, time)
            for group, own in keys.items()
            if not is_shared or self._late.is_prompt(group)
        }
        sent = send_all(node.submit, lookups, proto=plan.proto)
        answers = self._late.answers_in_time(sent, lookups.keys()) if is_shared else sent.result()
        done(clients := sum([each.clients for each in batch]))
        failures = [answer for answer in answers.values() if not answer.is_bulk]
        if failures and (clients == 1 or not is_shared):
            _fail(batch, keys, failures[0])
            return
        found = {group: decode_found(each.reply) for group, each in answers.items() if each.is_bulk}
        for group, each in found.items():
            route = node.route_of(group)
            self._indexes[group], self._times_ms[group] = (each.index, route), each.time_ms
            if each.index < known[group] or (known[group] and route != routes[group]):
                each.replies = [NO_REPLY] * len(requests[group])
        self._answer(batch, requests, found)

    def _known_index(self, group: int, route: Route | None) -> int:
        """Return the index of a group's last answer if it is valid and the local replica's is less, or 0."""
        index, answered_on = self._indexes.get(group, (0, None))
        return index if route and answered_on == route and index > self._node.applied_index(group) else 0

    def _answer(
        self, batch: list[Transaction], requests: Mapping[int, list[bytes]], found: Mapping[int, Found]
    ) -> None:
        following = {
            group: chain(found[group].replies if group in found else (), repeat(NO_REPLY))
            for group in requests
        }
        is_cut_short = any(len(each.replies) < len(requests[group]) for group, each in found.items())
        has_answered = False
        for lookup in batch:
            replies = cast("Plan", lookup.plan).merge(following)
            if all(replies):
                has_answered = True
                self._deliver(lookup, replies, found)
            elif is_cut_short or lookup.count > lookup.clients:
                rest = iter(replies)
                for client in lookup.by_client():
                    own = replies if lookup.clients == 1 else list(islice(rest, client.count))
                    if all(own):
                        self._deliver(client, own, found)
                    elif is_cut_short and own[0] and isinstance(client, BundleTransaction):
                        first = list(takewhile(len, own))  # The values are large.
                        self._count(client.plan_of_first(len(first)), found)
                        client.answer_first(first)
                    elif is_cut_short and has_answered:
                        client.start(client)
                    elif is_cut_short:
                        client.start_alone()
                    else:
                        _retry(client, found)
                    has_answered |= bool(own[0])
            else:
                answered, unanswered = lookup.split(list(map(not_, replies)))
                for part in (*answered, *unanswered):
                    part.slot_map = lookup.slot_map
                    part.plan = part.plan or part.make_plan()
                rest = filter(None, replies)
                for part in answered:
                    self._deliver(part, list(islice(rest, part.count)), found)
                for part in unanswered:
                    _retry(part, found)

    def _deliver(self, lookup: Transaction, replies: list[bytes], found: Mapping[int, Found]) -> None:
        self._count(cast("Plan", lookup.plan), found)
        lookup.then(Executed(replies))

    def _count(self, plan: Plan, found: Mapping[int, Found]) -> None:
        hits = 0
        missed: list[bytes] = []
        for group, branch in plan.by_group.items():
            hits += len(branch.keys)
            missed += filter(found[group].missing.__contains__, branch.keys)
        self.count(hits - len(missed), missed)


def _retry(lookup: Transaction, found: Mapping[int, Found]) -> None:
    """Retry reads that have met a changed key, or that need a group which has not answered."""
    if cast("Plan", lookup.plan).by_group.keys() <= found.keys():
        lookup.retry(ConflictError())
    else:
        lookup.sharing = Sharing.APART
        lookup.start(lookup)


def _fail(batch: list[Transaction], keys: Mapping[int, list[bytes]], failure: Answer) -> None:
    """Fail the clients that need an unavailable group.

    If the group is gone, or the error may concern only one command, each client retries alone.
    """
    for client in [client for each in batch for client in each.by_client()]:
        if (
            failure.status is Status.MOVED
            or failure.has_error(LIMIT_CODES)
            or keys.keys() != cast("Plan", client.plan).by_group.keys()
        ):
            client.start_alone()
        else:
            client.then(outcome_of_error(failure.reply))
