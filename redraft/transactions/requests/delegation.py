"""Sends jobs to the leader of their keys, which runs them in one batch with those of all other nodes.

The client's node is the *origin*.  It picks one of the jobs' groups as their *session group*, and that
group's leader is the *delegate*.  These rules keep the promises of a job that runs at its origin:

1. Jobs are sent once.  If the route to the leader changes, the origin recalls them through the session
   group's log, and so gets their results or knows that they will never run
   (`redraft.replica.state.receipts`).
2. The delegate commits the jobs of a message at most once, and the session group takes part in that commit.
   The commit may have only the first jobs.  The origin then sends the others anew, which keeps a
   connection's order.
3. The delegate *declines* whatever is long, large, stuck or forbidden, or needs the client's connection.  If
   a commit fails, it asks for a recall instead.  The origin runs declined and recalled jobs itself, so it
   reports every failure, SCRIPT KILL works there, and no job can harm one leader after another.
4. The origin runs a recalled script only if the delegate has shown that it didn't hang in it.  Otherwise the
   script's client gets -TRYAGAIN.  Jobs that have come back are sent again only if the delegate is alive and
   has a successor, because all origins would otherwise compete after each change of leader.
5. A job brings its caller's permissions.  Its messages and its lines for MONITOR go back with its result.
6. The delegate *refuses* jobs that have queued too long for a shared key.  Declined ones would compete.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from msgspec import Struct, msgpack

from redraft.accel.words import slots_of_keys
from redraft.commands.blocking.reserved_keys import encode_priority
from redraft.commands.gates import DELEGATION
from redraft.commands.reply import OK, bulk
from redraft.node.node_api import NodeApi
from redraft.node.runtime.questions import Answer, Question
from redraft.node.runtime.scheduler import Event
from redraft.node.transport.node_messages import Delegate, ForwardStatus
from redraft.replica.state.receipts import UNDECIDED, Receipt
from redraft.transactions.requests.outcomes import Executed, Failed, Outcome, Refused, WatchedKeyChanged
from redraft.transactions.requests.plan import WatchedKey

NO_SCRIPT: Final = -1
_RECALL: Final = encode_priority(0)
"""A command that does nothing and replies OK."""


class DeclinedError(Exception):
    """The current job can't run in a batch that has delegated jobs."""


class SentJob(Struct, array_like=True, gc=False):
    """A script call or a transaction on its way to the delegate."""

    commands: list[tuple[bytes, int, int]]
    """Each command's request, its RESP version, and the database in which a script begins, or NO_SCRIPT."""
    watched: Sequence[WatchedKey] = ()
    is_blocked_try: bool = False
    caller: bytes = b""
    """What scripts must know about the client (`redraft.server.scripts.delegated_calls`)."""

    @property
    def has_script(self) -> bool:
        return any(database != NO_SCRIPT for _request, _proto, database in self.commands)

    @property
    def size(self) -> int:
        size = len(self.caller)
        for each in (*self.commands, *self.watched):
            size += len(each[0])
        return size


class Payload(Struct, array_like=True, gc=False):
    """The jobs of a `Delegate` message."""

    jobs: list[SentJob]
    session_slot: int
    contended: list[bytes]
    has_priority: bool
    is_listening: bool
    """Whether the origin must hear of the changed keys first, as cache invalidations must precede a reply.

    The delegate must then lead all groups, and answer after COMMIT.
    """


class Effect(Struct, array_like=True, gc=False):
    """A command of the job at `position`, for the origin to publish or else to show to MONITOR."""

    position: int
    words: list[bytes]
    database: int
    is_message: bool


class Results(Struct, array_like=True, gc=False):
    """The outcomes of a payload's first jobs.  The other jobs have not run, and never will."""

    outcomes: Sequence[Executed | Refused | Failed | WatchedKeyChanged] = ()
    effects: Sequence[Effect] = ()


_decode_payload: Final = msgpack.Decoder(Payload).decode
_decode_results: Final = msgpack.Decoder(Results).decode


# ---- at the origin ----


def is_possible(node: NodeApi) -> bool:
    """Return whether this node may delegate jobs at all."""
    return node.semantics >= DELEGATION and not (node.role.is_standby or node.drains_writes)


def session_slot_of(node: NodeApi, keys: Sequence[bytes], contended: Sequence[bytes]) -> int | None:
    """Return a slot of the jobs' session group, or None unless another node leads it and should take them.

    It is the lowest group with contended keys, so all nodes choose alike.  Without contention, the
    hop pays only if one node leads all groups.
    """
    slots, slot_map = slots_of_keys(contended or keys), node.group_of_slot
    if not slots:
        return None
    slot = min(slots, key=slot_map.__getitem__)
    gateway = node.gateways.get(slot_map[slot])
    if not (slot_map[slot] and gateway and gateway.can_delegate() and is_possible(node)):
        return None
    if contended and not node.change_feed.is_listening:
        return slot
    groups = {slot_map[slot], *map(slot_map.__getitem__, slots_of_keys(keys))}
    return slot if len(groups) == 1 or len(set(map(node.leader_of, groups))) == 1 else None


class PendingDelegation:
    """Jobs on their way to the leader of their session group, which `session_slot_of` has just returned."""

    def __init__(self, node: NodeApi, payload: Payload) -> None:
        assert payload.jobs
        self._node, self._payload, self._answered = node, payload, Event[Answer]()
        self._gateway = gateway = node.gateways[node.group_of_slot[payload.session_slot]]
        self._route, self._sent_ms = gateway.route, node.now_ms()
        self._link_id = node.questions.link_id(gateway.route.leader if gateway.route else 0)
        recall = Question(gateway.group_id, _RECALL, self._answered.set, write=True, uses_reserve=True)
        gateway.writes.delegate(msgpack.encode(payload), recall)

    def results(self) -> Results:
        """Wait for the answer.  If even the recall has timed out, that is every job's outcome."""
        answer = self._answered.result()
        if not answer.is_done:
            return Results([Failed(answer.reply)] * len(self._payload.jobs))
        return Results() if answer.reply == OK else _decode_results(answer.bulk)

    @property
    def has_successor(self) -> bool:
        """Whether another node now leads the group, while the link to the delegate has stayed up."""
        delegate = self._route.leader if self._route else 0
        is_linked = self._node.questions.link_id(delegate) == self._link_id
        return is_linked and self._node.leader_of(self._gateway.group_id) not in (0, delegate)

    def suspects(self) -> list[int]:
        """Return the positions of the scripts that may have hung the delegate.  This may wait.

        The jobs must have come back.  If the route is still the same, the delegate itself has answered.
        """
        scripts = [at for at, job in enumerate(self._payload.jobs) if job.has_script]
        route = self._route
        if not scripts or route is None or route == self._gateway.route:
            return []
        return scripts if self._node.reachability.may_have_hung(route.leader, self._sent_ms) else []


# ---- at the delegate ----


class Delegation:
    """A `Delegate` message that this node has received, and answers once."""

    _is_answered = False

    def __init__(self, node: NodeApi, origin: int, session_group: int, message: Delegate) -> None:
        self._node = node
        self._writes = node.gateways[session_group].writes
        self._link_id = node.questions.link_id(origin)
        self.session_group, self.size = session_group, len(message.payload)
        self.arrived_ms = node.request_clock_ms()
        self.payload = _decode_payload(message.payload)
        self.receipt = Receipt(origin, message.incarnation, message.sequence, message.acknowledged_below)
        self.effects: list[Effect] = []
        """What the jobs have published or shown in the current attempt."""

    @property
    def is_wanted(self) -> bool:
        """Whether this node still leads the group, and the origin has neither left nor recalled the jobs."""
        node, receipt = self._node, self.receipt
        replica = node.replicas.get(self.session_group)
        if (
            replica is None
            or not replica.can_propose
            or node.group_of_slot[self.payload.session_slot] != self.session_group
            or node.questions.link_id(receipt.origin) != self._link_id
        ):
            return False
        session = replica.applier.sessions.awaiting(receipt.origin, receipt.incarnation, receipt.sequence)
        return session is not None and session.replies.get(receipt.sequence) in (None, UNDECIDED)

    def fill_receipt(self, outcomes: Sequence[Outcome]) -> None:
        """Put the outcomes of the first jobs into the receipt, before they are committed."""
        assert 0 < len(outcomes) <= len(self.payload.jobs)
        self.receipt.reply = bulk(msgpack.encode(Results(outcomes, self.effects)))

    def confirm(self) -> None:
        """Tell the origin that the jobs in the receipt are committed."""
        assert self.receipt.reply
        self._reply([self.receipt.reply])

    def decline(self) -> None:
        """Tell the origin that none of its jobs will run here."""
        self._reply([OK])

    def refuse(self, outcome: Refused) -> None:
        """Tell the origin to answer all its jobs with an error.  None of them has run."""
        self._reply([bulk(msgpack.encode(Results([outcome] * len(self.payload.jobs))))])

    def ask_for_recall(self) -> None:
        """Tell the origin that only the session group's log can show whether its jobs have run."""
        self._reply(UNDECIDED)

    def _reply(self, replies: list[bytes]) -> None:
        assert not self._is_answered, "the origin acts on the first answer"
        self._is_answered = True
        receipt = self.receipt
        self._writes.reply(
            receipt.origin, receipt.incarnation, receipt.sequence, ForwardStatus.DONE, [*replies]
        )
