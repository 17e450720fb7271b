"""Sends jobs to one node, the *delegate*, which runs them in one batch with those of all other nodes.

The client's node is the *origin*.  If several nodes have work that spans groups, the delegate is the
*sequencer*: the leader of the lowest group that has one.  Otherwise it is the leader of all the jobs' groups.
The lowest of those groups is their *session group*, so they never depend on the sequencer's group.  These
rules keep the promises of a job that runs at its origin:

1. Jobs are sent once.  If the route to the delegate or to the session group changes, the origin recalls them
   through that group's log, and so gets their results or knows that they will never run
   (`redraft.replica.state.receipts`).
2. The delegate commits the jobs of a message at most once, and the session group takes part in that commit.
   The commit may have only the first jobs.  The origin then sends the others anew, which keeps a
   connection's order.
3. The delegate *declines* whatever is long, large, stuck or forbidden, or needs the client's connection.  If
   a commit fails, it asks for a recall instead.  The origin runs declined and recalled jobs itself, so it
   reports every failure, SCRIPT KILL works there, and no job can harm one leader after another.
4. The origin runs a recalled script, unless the delegate was still computing when it was last heard of.  The
   script's client then gets -TRYAGAIN.  Jobs that have come back are sent again only if the delegate is alive
   and has a successor, because all origins would otherwise compete after each change of leader.
5. A job brings its caller's permissions.  Its messages and its lines for MONITOR go back with its result.
6. The delegate *refuses* jobs that have queued too long for a shared key.  Declined ones would compete.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import Final, NamedTuple

from msgspec import Struct, msgpack

from redraft.accel.words import slots_of_keys
from redraft.base.limits import FORWARDED_REPLY_BYTES_MAX
from redraft.base.rare_states import reached
from redraft.commands.blocking.reserved_keys import encode_priority
from redraft.commands.reply import OK, bulk
from redraft.node.node_api import NodeApi
from redraft.node.runtime.questions import Answer, Question
from redraft.node.runtime.scheduler import Event, wait
from redraft.node.transport.node_messages import Delegate, ForwardStatus, Stamp
from redraft.replica.state.receipts import OWN_GROUP, UNDECIDED, Receipt, decode_positions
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
    session_key: bytes = b""
    """One of the jobs' keys in the session slot."""
    spans_groups: bool = False
    """Whether the jobs use several groups, if only through keys that they don't declare."""
    requests: int = 0
    """If the only job stands for divided writes, their number (`redraft.transactions.divided.sequencing`)."""


class KeptReplies(Struct, array_like=True, gc=False):
    """Where the groups keep the replies to divided writes, until they forget the transaction."""

    transaction: bytes
    firsts: dict[int, int]
    """The position of the first reply among each group's."""
    checksums: dict[int, int]
    """The checksum of the writes' keys in each group."""


class Effect(Struct, array_like=True, gc=False):
    """A command of the job at `position`, for the origin to publish or else to show to MONITOR."""

    position: int
    words: list[bytes]
    database: int
    is_message: bool
    rank: int = 0
    """A message's place among those of its commit."""


class Results(Struct, array_like=True, gc=False):
    """The outcomes of a payload's first jobs.  The other jobs have not run, and never will."""

    outcomes: Sequence[Executed | Refused | Failed | WatchedKeyChanged] = ()
    effects: Sequence[Effect] = ()
    contended: Sequence[bytes] = ()
    """The keys that jobs of different nodes have shared.  Receipts omit them."""
    stamp: Stamp | None = None
    """The stamp for the messages.  A receipt precedes the commit, and has an estimate."""
    groups: Sequence[int] = ()
    """The group of each place in an estimated stamp, with which the origin corrects it."""
    kept: KeptReplies | None = None
    """In the receipt of divided writes, this takes the place of the outcomes."""


_decode_payload: Final = msgpack.Decoder(Payload).decode
_decode_results: Final = msgpack.Decoder(Results).decode


# ---- at the origin ----


def is_possible(node: NodeApi) -> bool:
    """Return whether this node may delegate jobs at all."""
    return not (node.role.is_standby or node.drains_writes)


def sequencer_group(node: NodeApi) -> int:
    """Return the group whose leader is the sequencer, or 0."""
    return next((each.group_id for each in node.groups if each.slots and node.has_leader(each.group_id)), 0)


class Destination(NamedTuple):
    """Where some jobs go."""

    led_group: int
    """The group whose leader is the delegate."""
    session_key: bytes
    spans_groups: bool


def destination_of(
    node: NodeApi, keys: Sequence[bytes], *, to_sequencer: bool, is_spanning: bool = False
) -> Destination | None:
    """Return where jobs on these keys should go, or None if they run at this node.

    With `is_spanning`, the jobs use several groups even if their declared keys don't.
    """
    key_of = dict(zip(map(node.group_of_slot.__getitem__, slots_of_keys(keys)), keys, strict=True))
    session_group = led_group = min(key_of, default=0)
    spans_groups = is_spanning or len(key_of) > 1
    if to_sequencer and spans_groups:
        led_group = sequencer_group(node)
    gateway = node.gateways.get(session_group)
    if (
        not (session_group and led_group and gateway)
        or (delegate := node.leader_of(led_group)) == node.node_id
    ):
        return None
    # Any other delegate is worth the hop only if it leads all groups.
    if (not to_sequencer or node.change_feed.is_listening) and set(map(node.leader_of, key_of)) != {delegate}:
        return None
    if not (gateway.can_delegate() and is_possible(node)):
        return None
    return Destination(led_group, key_of[session_group], spans_groups)


class PendingDelegation:
    """Jobs on their way to the leader of a group that `destination_of` has just returned."""

    def __init__(self, node: NodeApi, led_group: int, payload: Payload) -> None:
        assert payload.jobs
        self._node, self.payload = node, payload
        self._answered: Event[Answer] = Event()
        self._session = session = node.gateways[node.group_of_slot[payload.session_slot]]
        self._led, self._session_route, self._sent_ms = node.gateways[led_group], session.route, node.now_ms()
        route = self._led.find_route()
        assert route is not None
        self._route, self._is_recalled = route, False
        recall = Question(session.group_id, _RECALL, self._answered.set, write=True, uses_reserve=True)
        self._recall = session.writes.delegate(route.leader, msgpack.encode(payload), recall)

    def results(self) -> Results:
        """Wait for the answer.  If even the recall has timed out, that is every job's outcome."""
        while self._led is not self._session and not (self._is_recalled or wait(self._answered, 0)):
            self._node.heartbeat.watch(self._route.leader)
            if self._led.find_route() != self._route or not self._node.has_leader(self._led.group_id):
                reached("an origin loses its sequencer")
                self._is_recalled = self._recall.is_undecided = True
        answer = self._answered.result()
        if not answer.is_done:
            # A delegate that is within reach reports the messages of its commit itself.
            if answer.reply.startswith(b"-TIMEOUT") and self._node.heartbeat.is_silent(self._route.leader):
                self._node.publications.lose(None)
            return Results([Failed(answer.reply)] * len(self.payload.jobs))
        return Results() if answer.reply == OK else self._decode(answer.reply)

    def _decode(self, reply: bytes) -> Results:
        """Decode the results, and put any positions that follow them into their stamp."""
        start = reply.index(b"\n") + 1
        end = start + int(reply[1:start])
        results, positions = _decode_results(reply[start:end]), decode_positions(reply[end + 2 :])
        if positions and results.stamp is not None and results.groups:
            if OWN_GROUP in positions:
                positions = {self._session.group_id: positions[OWN_GROUP]}
            places = zip(results.groups, results.stamp.places, strict=True)
            exact = [(positions.get(group, estimate), keys) for group, (estimate, keys) in places]
            results.stamp = Stamp(results.stamp.name, exact)
        return results

    @property
    def has_successor(self) -> bool:
        """Whether a leader has changed, while the link to the delegate has stayed up."""
        delegate = self._route.leader
        if self._node.questions.link_id(delegate) != self._route.link_id:
            return False
        if self._led is not self._session and self._session.route not in (None, self._session_route):
            return True
        group = sequencer_group(self._node) if self.payload.spans_groups else self._led.group_id
        return bool(group) and self._node.leader_of(group) not in (0, delegate)

    def suspects(self) -> list[int]:
        """Return the positions of the scripts that may have hung the delegate.  This may wait.

        The jobs must have come back.  Unless they were recalled, the delegate itself has answered.
        """
        scripts = [at for at, job in enumerate(self.payload.jobs) if job.has_script]
        if not scripts or (self._session.route == self._session_route and not self._is_recalled):
            return []
        return scripts if self._node.reachability.may_have_hung(self._route.leader, self._sent_ms) else []


# ---- at the delegate ----


class Delegation:
    """A `Delegate` message that this node has received, and answers once."""

    _is_answered = False

    def __init__(self, node: NodeApi, origin: int, session_group: int, message: Delegate) -> None:
        self._node = node
        self._writes = node.gateways[session_group].writes
        self._link_id = node.questions.link_id(origin)
        self.session_group, self.size = session_group, len(message.payload)
        self.arrived_ms, self._session_leader = node.request_clock_ms(), node.leader_of(session_group)
        self.payload = _decode_payload(message.payload)
        self.receipt = Receipt(origin, message.incarnation, message.sequence, message.acknowledged_below)
        self.effects: list[Effect] = []
        """What the jobs have published or shown in the current attempt."""
        self.contended: Collection[bytes] = ()
        self.stamp: Stamp | None = None
        """The exact stamp, once the jobs are committed."""
        self._results = Results()
        self.needs_kept_replies = False
        """Whether the origin has to read the replies from the groups, which must not forget them yet."""

    @property
    def is_wanted(self) -> bool:
        """Whether this node is still the delegate, and the origin isn't known to have recalled the jobs."""
        node, receipt, group = self._node, self.receipt, self.session_group
        if node.group_of_slot[self.payload.session_slot] != group:
            return False
        if not self._is_linked:
            return False
        replica = node.replicas.get(group)
        if replica is None or not replica.can_propose:
            is_sequencer = self.payload.spans_groups and node.leader_of(sequencer_group(node)) == node.node_id
            if not (is_sequencer and node.leader_of(group) == self._session_leader):
                return False
        if replica is None:
            return True
        session = replica.applier.sessions.awaiting(receipt.origin, receipt.incarnation, receipt.sequence)
        return session is not None and session.replies.get(receipt.sequence) in (None, UNDECIDED)

    def fill_receipt(self, outcomes: Sequence[Outcome], stamp: Stamp | None, groups: Sequence[int]) -> None:
        """Put the outcomes of the first jobs into the receipt, before they are committed.

        The estimated `stamp` has a place in each of `groups`.
        """
        assert 0 < len(outcomes) <= len(self.payload.jobs)
        self._results = Results(outcomes, self.effects)
        if self.effects:
            self._results.stamp, self._results.groups = stamp, groups
        self.receipt.reply = bulk(msgpack.encode(self._results))

    def confirm(self) -> None:
        """Tell the origin that the jobs in the receipt are committed."""
        assert self.receipt.reply
        results = self._results
        results.contended, results.stamp = sorted(self.contended), self.stamp if self.effects else None
        self._reply(
            [bulk(msgpack.encode(results)) if self.contended or results.stamp else self.receipt.reply]
        )

    def refer_to(self, kept: KeptReplies) -> None:
        """Fill the receipt of divided writes, before they are committed."""
        self.receipt.reply = bulk(msgpack.encode(Results(kept=kept)))

    def confirm_replies(self, outcome: Executed) -> None:
        """Send the origin the replies to its divided writes, unless they are too large for one message."""
        encoded = msgpack.encode(Results([outcome]))
        fits = len(encoded) < FORWARDED_REPLY_BYTES_MAX // 2
        self._reply([bulk(encoded) if fits else self.receipt.reply])
        self.needs_kept_replies = not (fits and self._is_linked)

    @property
    def _is_linked(self) -> bool:
        return self._node.questions.link_id(self.receipt.origin) == self._link_id

    def decline(self) -> None:
        """Tell the origin that none of its jobs will run here."""
        self._reply([OK])

    def refuse(self, outcome: Refused) -> None:
        """Tell the origin to answer all its jobs with an error.  None of them has run."""
        self._reply([bulk(msgpack.encode(Results([outcome] * len(self.payload.jobs))))])

    def ask_for_recall(self) -> None:
        """Tell the origin that only the session group's log can show whether its jobs have run."""
        self._reply(UNDECIDED)
        self.needs_kept_replies = True

    def _reply(self, replies: list[bytes]) -> None:
        assert not self._is_answered, "the origin acts on the first answer"
        self._is_answered = True
        receipt = self.receipt
        self._writes.reply(
            receipt.origin, receipt.incarnation, receipt.sequence, ForwardStatus.DONE, [*replies]
        )
