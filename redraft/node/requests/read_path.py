"""Linearizable reads of one group: those of this node's clients, and the read indexes that followers ask for.

At the leader reads wait for a liveness round that confirms its leadership, or rely on its lease.  A follower
asks the leader for its read index and executes them itself.  A node without a replica that keeps up forwards
them.  Always true: a read is executed only at an index that a current leader confirmed after the read was
submitted; when the route to the leader changes, everything unanswered is asked again.

A read can't delete a key past its deadline, so one that meets such a key waits for an entry that does
(`read_expiry`).  One that lacks something on disk waits for threads to fetch it (`read_prefetch`).

Large replies are made as they can be sent.  A connection gets about REPLIES_BYTES_MAX of them, and asks for
more when its client has read those, with a new read index.  A node that forwards asks again when it has the
answer; while much is queued for it, the leader postpones its reads.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import partial
from typing import TYPE_CHECKING, Final

from redraft.base.limits import (
    BATCH_REPLIES_BYTES_MAX,
    FORWARDED_REPLY_BYTES_MAX,
    LARGE_REPLY_BYTES,
    LONG_READ_TRIES,
    PEER_REPLIES_BYTES_MAX,
    REPLIES_BYTES_MAX,
    REPLIES_BYTES_PER_TURN,
)
from redraft.commands import semantics
from redraft.commands.collections.long_read import LongRead
from redraft.commands.reply import POSTPONED
from redraft.node.requests.batch_delay import BatchDelay
from redraft.node.requests.read_expiry import ReadExpiry
from redraft.node.requests.read_prefetch import ReadPrefetch
from redraft.node.requests.thrifty import Thrifty
from redraft.node.requests.write_path import REPLY_TOO_LARGE, sendable
from redraft.node.transport.node_messages import (
    ForwardRead,
    ForwardStatus,
    ReadIndexReply,
    ReadIndexRequest,
    ReadReply,
)
from redraft.raft.core import LEADER
from redraft.replica.read_index import FollowerRead, ReadBatch, ReadIndexQueue
from redraft.replica.request import (
    Request,
    count_connections,
    deliver,
    deliver_any,
    join_long_replies,
    split_all,
)
from redraft.storage.engine.store_reader import NotCachedError
from redraft.storage.keyspace.keyspace import ExpiredKeyError

if TYPE_CHECKING:
    from redraft.node.requests.group_gateway import GatewayServices, GroupGateway, Route
    from redraft.raft.core import Raft
    from redraft.replica.apply import Applier
    from redraft.replica.replica import Replica

INCARNATION_SHIFT: Final = 32
"""The upper half of a request's id is this node's incarnation: no answer to an earlier process fits."""
SORTING_TURNS_MAX: Final = 32
"""While small reads are sought among the postponed ones, large ones get one turn in so many."""


class ReadPath:
    """The reads of one gateway; `queue` has those that are not forwarded."""

    __slots__ = (
        "_confirmed_round",
        "_context",
        "_expiry",
        "_forwarded",
        "_from_peers",
        "_gateway",
        "_health",
        "_heartbeat",
        "_links",
        "_liveness",
        "_long_reads",
        "_prefetch",
        "_request_id",
        "_rounds",
        "_sorting_turns",
        "_thrifty",
        "_usage",
        "_was_refused",
        "_work",
        "delay",
        "queue",
    )  # fmt: skip

    def __init__(self, gateway: GroupGateway, services: GatewayServices) -> None:
        self._gateway = gateway
        self._context = context = services.context
        self._links = services.links
        self._work = services.work
        self._health = services.health
        self._heartbeat = services.heartbeat
        self._usage = services.key_usage
        self._expiry = ReadExpiry(gateway, context, services.links)
        self._prefetch = ReadPrefetch(services.prefetcher, partial(services.work.wake, gateway))
        self._rounds = services.read_rounds
        self._long_reads = services.long_reads
        self.queue = ReadIndexQueue(unconfirmed_max=context.config.inflight_reads_max)
        self._forwarded: dict[int, ReadBatch] = {}
        """Reads that the leader executes, by request id."""
        self._from_peers = 0
        """How many requests that peers forwarded are unanswered."""
        self._request_id = context.incarnation << INCARNATION_SHIFT
        self._was_refused = False
        """Whether the node that was asked for its read index does not lead the group, or not yet."""
        self.delay = BatchDelay(services.read_window, partial(services.work.touch, gateway))
        self._liveness = services.liveness
        self._thrifty = Thrifty(
            context, services.work.timers, self._answered_last_round, self._ask_spare_replicas
        )
        self._confirmed_round = 0
        self._sorting_turns = 0

    @property
    def idle(self) -> bool:
        """Whether no read waits."""
        queue = self.queue
        return not (
            queue.pending
            or queue.unconfirmed
            or queue.expired
            or self.has_executable
            or self._forwarded
            or self._prefetch.waiting
            or self._long_reads.has(self)
        )

    @property
    def has_executable(self) -> bool:
        """Whether reads wait for apply or for a turn, but for no leader."""
        return bool(self.queue.ready or self.queue.postponed or self.queue.large or self._prefetch.fetched)

    @property
    def waits_for_apply(self) -> bool:
        """Whether reads need the committed entries applied, or are about to."""
        queue = self.queue
        return bool(queue.unconfirmed or queue.ready or queue.expired)

    # ---- at the leader ----

    def confirm(self, replica: Replica) -> None:
        """Have this node's leadership confirmed for the reads that wait."""
        queue = self.queue
        if not (queue.has_room() and replica.raft.committed_in_term):
            return
        # Peers' reads wait for no answer: that may wait for theirs in turn.
        if queue.followers or self.delay.is_over(
            count_connections(queue.pending), alone=self._from_peers > 0
        ):
            self._open(replica)

    def _open(self, replica: Replica) -> None:
        context, queue, raft = self._context, self.queue, replica.raft
        index, clock_ms = raft.commit_index, self._heartbeat.group_clock_ms(replica)
        alone = len(raft.configuration.voters) == 1 and raft.configuration.sole_voter == context.node_id
        if alone or (context.config.read_mode == "lease" and self._heartbeat.lease_holds(replica)):
            queue.begin(0, index, clock_ms, context.request_clock.now_ms())
            self._answer_followers(replica, queue.confirm(0))
            self.execute(replica)
        else:
            voters, outgoing, _learners = raft.configuration  # the topology has a learner on every node
            number = self._rounds.join(
                self._gateway, {*voters, *outgoing}.difference(self._thrifty.spare(raft))
            )
            queue.begin(number, index, clock_ms, context.request_clock.now_ms())

    def _answered_last_round(self, raft: Raft) -> list[int]:
        """Return the followers that have answered the last round with a quorum."""
        acked_round, group, last = self._liveness.acked_round, self._gateway.group_id, self._confirmed_round
        return [peer for peer in raft.progress if 0 < last <= acked_round(peer, group, raft.term)]

    def _ask_spare_replicas(self) -> None:
        replica = self._gateway.replica
        if replica is not None:
            self._heartbeat.open_round(replica.raft.progress)  # its answers confirm the rounds before it

    def on_round_answered(self) -> bool:
        """A peer answered a round: find the reads that a quorum has confirmed; True while others wait."""
        queue, replica = self.queue, self._gateway.replica
        if queue.unconfirmed and replica is not None and replica.raft.role is LEADER:
            self._confirmed_round = self._liveness.confirmed_round(
                self._gateway.group_id, replica.raft.configuration
            )
            confirmed = queue.confirm(self._confirmed_round)
            if not queue.unconfirmed:
                self._thrifty.quorum_answered()
            if confirmed:
                self._answer_followers(replica, confirmed)
            self._rounds.confirmed[self._gateway] = None
            if confirmed or ((queue.pending or queue.followers) and queue.has_room()):
                self._work.touch(self._gateway)
        return bool(queue.unconfirmed)

    def _answer_followers(self, replica: Replica, answers: list[FollowerRead]) -> None:
        for answer in answers:
            replica.raft.send_commit_index(answer.peer)  # it waits for that, not for the next tick
            reply = ReadIndexReply(answer.request_id, True, answer.read_index, answer.clock_ms)
            self._links.send(answer.peer, self._gateway.group_id, reply)

    def on_read_index_request(self, peer: int, message: ReadIndexRequest) -> None:
        """A follower asks for the read index: answer once leadership is confirmed, or refuse at once.

        A follower asks only the leader of its current term, and after its reads came.  So its request says
        what its answer to a round would: it knew of no newer term then.  If the two nodes are a quorum, no
        other leader was elected before these reads, and no round is needed.
        """
        gateway = self._gateway
        replica = gateway.replica
        if replica is None or not replica.can_propose:
            self._links.send(peer, gateway.group_id, ReadIndexReply(message.request_id, False, 0, 0))
            return
        raft = replica.raft
        if replica.applier.keyspace.transactions.locked:
            replica.await_unlock.add(peer)
        if raft.committed_in_term and raft.configuration.is_quorum({raft.node_id, peer}):
            clock_ms = self._heartbeat.group_clock_ms(replica)
            self._answer_followers(
                replica, [FollowerRead(peer, message.request_id, raft.commit_index, clock_ms)]
            )
            if raft.messages or raft.needs_snapshot:
                self._work.to_collect[replica] = None
        else:
            self.queue.followers.append((peer, message.request_id))
            self._work.touch(gateway)

    def on_forward_read(self, peer: int, message: ForwardRead) -> None:
        """Execute the reads of a node that can't do so itself like this node's own."""
        self._from_peers += 1
        self._gateway.submit(ForwardedRead(self, peer, self._gateway.group_id, message))

    def answer_peer(self, request: ForwardedRead, replies: list[bytes]) -> None:
        """Send a peer the replies to the reads that it has forwarded."""
        self._from_peers -= 1
        reply = ReadReply(request.request_id, ForwardStatus.DONE, sendable(replies))
        self._links.send(request.peer, request.group, reply)

    def resubmit(self, request: ForwardedRead) -> None:
        """Execute what is left of a request, for a peer that needs a whole answer."""
        self._gateway.submit(request)

    def takes_parts(self, peer: int) -> bool:
        """Whether a peer knows that reads may be postponed."""
        return self._links.semantics(peer) >= semantics.RELEASE_0_2

    def _is_backed_up(self, request: Request) -> bool:
        return (
            isinstance(request, ForwardedRead)
            and self._links.queued_bytes(request.peer) > PEER_REPLIES_BYTES_MAX
            and self.takes_parts(request.peer)
        )

    def _postpone_backed_up(self, requests: list[Request]) -> list[Request]:
        """Let peers ask again for which much is queued; return the other requests."""
        ready = []
        for request in requests:
            if self._is_backed_up(request):
                request.complete([POSTPONED] * request.count)
            else:
                ready.append(request)
        return ready

    # ---- away from the leader ----

    def ask(self, route: Route) -> None:
        """Ask the leader for its read index, or to execute the reads that wait."""
        queue, gateway, now_ms = self.queue, self._gateway, self._context.request_clock.now_ms
        if not queue.has_room():
            return
        self._request_id += 1
        replica = gateway.replica
        if replica and replica.is_voter and not replica.applier.guard.set_aside and self._health.has_room(0):
            if self.delay.is_over(count_connections(queue.pending)):
                queue.begin(self._request_id, 0, 0, now_ms())
                self._links.send(route[0], gateway.group_id, ReadIndexRequest(self._request_id))
                if replica.applier.applied_index < replica.raft.commit_index:
                    self._work.to_apply[gateway] = None  # while the request is under way
        elif queue.pending and self._context.clients.over_memory:
            _restart_wait(queue.pending, now_ms())  # it is not for a leader
        elif queue.pending and self.delay.is_over(count_connections(queue.pending)):
            self._forward(route[0])  # there is no replica, or it can't keep up with the log

    def _forward(self, leader: int) -> None:
        """Send the leader the reads that wait, in a message for each protocol."""
        queue, now_ms = self.queue, self._context.request_clock.now_ms()
        while queue.pending:
            pending, queue.pending = queue.pending, []
            requests, pieces, count, proto = [], [], 0, pending[0].proto
            for request in pending:
                if request.proto == proto:
                    requests.append(request)
                    pieces.append(request.data)
                    count += request.count
                else:
                    queue.pending.append(request)
            self._request_id = number = self._request_id + 1
            self._forwarded[number] = ReadBatch(number, requests, since_ms=now_ms)
            message = ForwardRead(number, ((count, proto),), b"".join(pieces))
            self._links.send(leader, self._gateway.group_id, message)

    def on_read_index_reply(self, message: ReadIndexReply) -> None:
        """The leader's read index for a batch of this follower; after a refusal the next tick asks again."""
        if self._gateway.replica is None:
            return  # it was dropped meanwhile: its reads take another way
        if message.ok:
            self.queue.set_read_index(message.request_id, message.read_index, message.clock_ms)
            self._rounds.confirmed[self._gateway] = None
            if self.queue.pending:
                self._work.touch(self._gateway)
        else:
            self._was_refused = True

    def on_read_reply(self, message: ReadReply) -> None:
        """The leader answers reads that this node forwarded."""
        batch = self._forwarded.pop(message.request_id, None)
        if batch is not None:
            self.delay.answered(count_connections(batch.requests))
            if untouched := deliver_any(batch.requests, message.replies, self._context.refused):
                _restart_wait(untouched, self._context.request_clock.now_ms())
                self.queue.pending[:0] = untouched
                self._work.touch(self._gateway)

    # ---- executing ----

    def execute(self, replica: Replica) -> None:
        """Execute every batch whose read index is applied here, then some of the reads with large replies."""
        queue, applier = self.queue, replica.applier
        applier.usage, applier.cluster_semantics = self._usage, self._context.semantics
        applier.read_memory = self._health.request_memory
        expired = len(queue.expired)
        while queue.ready and (batch := queue.take_ready(applier.applied_index)) is not None:
            if queue.large or self._context.clients.over_memory:
                queue.postpone(batch, batch.requests)
            else:
                self._execute_batch(replica, batch)
            self.delay.answered(count_connections(batch.requests))
        if self._prefetch.fetched:
            self._execute_fetched(replica)
        if queue.postponed or queue.large:
            self._execute_postponed(replica)
        if len(queue.expired) > expired:
            self._expiry.request(replica, queue.expired)

    def _execute_fetched(self, replica: Replica) -> None:
        """Try the reads again that have waited for the disk, as far as one turn allows."""
        fetched, made = self._prefetch.fetched, 0
        while fetched and made < REPLIES_BYTES_PER_TURN:
            if self.queue.large or self._context.clients.over_memory:
                self.queue.postponed.append(fetched.popleft())
            else:
                made += self._execute_batch(replica, fetched.popleft())
        if fetched:
            self._work.wake(self._gateway)

    def _execute_postponed(self, replica: Replica) -> None:
        """Do one turn's share of the reads whose replies may be large, and one of those whose replies are."""
        queue = self.queue
        made = 0
        while queue.postponed and made < BATCH_REPLIES_BYTES_MAX:
            made += self._execute_if_small(replica, queue.postponed.popleft())
        if queue.postponed:
            self._work.to_apply[self._gateway] = None
            self._sorting_turns += 1
            if self._sorting_turns % SORTING_TURNS_MAX:
                return
        made = 0
        while made < REPLIES_BYTES_PER_TURN and (batch := queue.take_large(self.has_memory_for)) is not None:
            made += self._execute_batch(replica, batch)
        if made:
            self._work.to_apply[self._gateway] = None

    def _execute_if_small(self, replica: Replica, batch: ReadBatch) -> int:
        """Answer a request if its replies are small, else drop them; return their bytes."""
        queue, applier, (request,) = self.queue, replica.applier, batch.requests
        marks = [(request.count, request.proto)]
        try:
            if applier.keyspace.engine.on_disk:
                replies = self._prefetch.read(applier, batch, request.data, marks, LARGE_REPLY_BYTES)
            else:
                replies = applier.read(
                    request.data, marks, batch.clock_ms, reply_bytes_max=LARGE_REPLY_BYTES, in_pieces=True
                )
        except ExpiredKeyError:
            self._met_expired_key(batch, batch.requests)
            return 0
        except NotCachedError as missed:
            self._missed(applier, batch, missed)
            return 0
        made = LARGE_REPLY_BYTES - applier.reply_bytes_left
        if made <= LARGE_REPLY_BYTES:
            if batch.prefetch is not None:
                self._prefetch.executed(batch)
            queue.postpone(batch, deliver_any(batch.requests, replies, self._context.refused))
            return made
        if applier.has_long_replies and (long_read := _long_read_in(replies)) is not None:
            long_read.slices.close()
        if request.is_bundle:
            queue.postpone(batch, request.split())
        else:
            queue.large.append(batch)
        return made

    def _met_expired_key(self, batch: ReadBatch, requests: list[Request]) -> None:
        requests = split_all(requests)
        if len(requests) > 1:
            self.queue.postpone(batch, requests)  # to find out which of them it is
        else:
            self.queue.expired.append((requests[0], batch.clock_ms))

    def _missed(self, applier: Applier, batch: ReadBatch, missed: NotCachedError) -> None:
        if len(batch.requests) > 1 or (batch.requests[0].is_bundle and batch.requests[0].connections > 1):
            self.queue.postpone(batch, split_all(batch.requests))  # to find out which of them it is
            self._work.wake(self._gateway)
        else:
            self._prefetch.wait(applier, batch, missed)

    def has_memory_for(self, request: Request) -> bool:
        """Whether a large reply may be made now; what peers get does not count as memory of clients."""
        return isinstance(request, ForwardedRead) or not self._context.clients.over_memory

    def _execute_batch(self, replica: Replica, batch: ReadBatch, *, is_sorted: bool = False) -> int:
        """Execute reads until their replies are large; return the bytes of these, without small ones.

        `is_sorted`: the connections that are known to lack something on disk have been set apart.
        """
        queue, applier, requests = self.queue, replica.applier, batch.requests
        if self._from_peers and not (requests := self._postpone_backed_up(requests)):
            return 0
        marks, pieces, limit = [], [], 0
        for request in requests:
            marks.append((request.count, request.proto))
            pieces.append(request.data)
            limit += REPLIES_BYTES_MAX * request.connections
        if limit > BATCH_REPLIES_BYTES_MAX or self._from_peers:  # they forward many connections as one
            limit = BATCH_REPLIES_BYTES_MAX
        data = b"".join(pieces)
        try:
            if applier.keyspace.engine.on_disk:
                replies = self._prefetch.read(applier, batch, data, marks, limit)
            else:
                replies = applier.read(data, marks, batch.clock_ms, reply_bytes_max=limit, in_pieces=True)
        except ExpiredKeyError:
            self._met_expired_key(batch, requests)
            return 0
        except NotCachedError as missed:
            if is_sorted or batch.prefetch is not None or count_connections(requests) == 1:
                self._missed(applier, batch.part(requests), missed)
            elif others := self._prefetch.set_apart(applier, batch, requests):
                return self._execute_batch(replica, batch.part(others), is_sorted=True)
            return 0
        if batch.prefetch is not None:
            self._prefetch.executed(batch)
        if applier.has_long_replies:
            requests = split_all(requests)
            join_long_replies(requests, replies)
            if (long_read := _long_read_in(replies)) is not None:
                return self._take_long_read(applier, batch, requests, replies, long_read)
        made = limit - applier.reply_bytes_left
        if untouched := deliver(requests, replies, self._context.refused):
            queue.postpone(batch, untouched)
        return made

    def _take_long_read(
        self,
        applier: Applier,
        batch: ReadBatch,
        requests: list[Request],
        replies: list[bytes],
        read: LongRead,
    ) -> int:
        """Deliver the replies before a long read, and let it be made; nothing else is made in this turn.

        If it is not the first command of its request, it is submitted again with those behind it.
        """
        begin = 0
        is_first = False
        for request in requests:
            is_first = is_first or replies[begin] is read
            begin += request.count
        untouched = deliver(requests, replies, self._context.refused)
        if is_first:
            own = batch.part([untouched.pop(0)])
            self._long_reads.add(self, own, read, applier)
        else:
            read.slices.close()
        self.queue.postpone(batch, untouched)
        return REPLIES_BYTES_PER_TURN + 1

    # ---- long reads ----

    @property
    def applier(self) -> Applier | None:
        """The state that reads see now."""
        return self._gateway.replica.applier if self._gateway.replica is not None else None

    def execute_long(self, batch: ReadBatch) -> None:
        """Start a long read again; in one go, if its collection is replaced again and again."""
        replica = self._gateway.replica
        assert replica is not None, "without a replica reads are pending"
        if batch.tries < LONG_READ_TRIES:
            self._execute_batch(replica, batch)
        else:
            self._execute_in_one_go(replica, batch.requests[0], batch.clock_ms)
        if self.queue.expired:
            self._expiry.request(replica, self.queue.expired)
        self._work.touch(self._gateway)

    def _execute_in_one_go(self, replica: Replica, request: Request, clock_ms: int) -> None:
        try:
            replies = replica.applier.read(request.data, [(request.count, request.proto)], clock_ms)
        except ExpiredKeyError:
            self.queue.expired.append((request, clock_ms))
        else:
            untouched = deliver((request,), replies, self._context.refused)
            assert not untouched, "the first command is always executed"

    def answer_long(self, batch: ReadBatch, reply: bytes) -> None:
        """Deliver the reply of a long read; the commands behind it are submitted again."""
        requests = batch.requests
        replies = [reply] + [POSTPONED] * (requests[0].count - 1)
        deliver_any(requests, replies, self._context.refused)
        self._work.touch(self._gateway)

    def expire_for_long(self, batch: ReadBatch) -> None:
        """A long read has met an expired key: it starts again when an entry has removed that."""
        replica = self._gateway.replica
        assert replica is not None, "without a replica reads are pending"
        _restart_wait(batch.requests, self._context.request_clock.now_ms())
        self._met_expired_key(batch, batch.requests)
        self._expiry.request(replica, self.queue.expired)
        self._work.touch(self._gateway)

    def retry_expired(self, replica: Replica) -> None:
        """Execute one by one the reads that met an expired key; those that still do wait for an entry."""
        queue = self.queue
        if self._expiry.has_advanced(replica):  # KEYS may need many entries, but does not lack a leader
            _restart_wait(
                [request for request, _clock in queue.expired], self._context.request_clock.now_ms()
            )
        for request, clock_ms in queue.take_expired():
            if self._expiry.is_worth_retrying(request):
                self._execute_batch(replica, ReadBatch(0, [request], clock_ms=clock_ms))
            else:
                queue.expired.append((request, clock_ms))
        if queue.expired:
            self._expiry.request(replica, queue.expired)

    # ---- what changes under way ----

    def reset(self) -> None:
        """The route to the leader changed: ask again for everything that is not answered."""
        self.queue.reset()
        for batch in self._forwarded.values():
            self.queue.pending[:0] = batch.requests
        self._forwarded.clear()

    def replica_removed(self) -> None:
        """The group's replica here is gone: its reads are pending again."""
        queue = self.queue
        queue.reset()
        queue.pending += [request for batch in queue.ready for request in batch.requests]
        postponed = [
            request
            for batch in (
                *queue.postponed,
                *queue.large,
                *self._long_reads.take(self),
                *self._prefetch.take_all(),
            )
            for request in batch.requests
        ]
        _restart_wait(postponed, self._context.request_clock.now_ms())
        queue.pending += postponed
        queue.pending += [request for request, _clock in queue.expired]
        queue.ready.clear()
        queue.postponed.clear()
        queue.large.clear()
        queue.expired = []

    def take_all(self) -> list[Request]:
        """Return and forget all reads; nothing waits for a replica here any more."""
        reads = [*self.queue.pending]
        for batch in self._forwarded.values():
            reads += batch.requests
        self.queue.pending, self._forwarded = [], {}
        return reads

    def tick(self, now_ms: float) -> None:
        """Answer what waited too long, and ask again where an answer was lost."""
        config, queue, replica = self._context.config, self.queue, self._gateway.replica
        for batch in self._forwarded.values():
            if now_ms - batch.since_ms > config.leader_wait_ms:
                queue.pending.extend(batch.requests)  # too old for another try: answered just below
                batch.requests = []
        self._forwarded = {key: batch for key, batch in self._forwarded.items() if batch.requests}
        queue.time_out(now_ms, config.leader_wait_ms)
        if queue.expired and replica is not None:
            self._expiry.request(replica, queue.expired)
        if self.has_executable:
            self._work.to_apply[self._gateway] = None
        leads = replica is not None and replica.leads
        if queue.unconfirmed and not leads:  # refused, or forgotten by a leader that was about to hand over?
            waits_long = now_ms - queue.unconfirmed[0].since_ms > config.election_timeout_ms
            if self._was_refused or waits_long:
                queue.reset()
        self._was_refused = False


def _restart_wait(requests: Iterable[Request], now_ms: float) -> None:
    """Let requests wait for a leader as long as new ones: so far they have waited for something else."""
    for request in requests:
        request.submitted_ms = now_ms


def _long_read_in(replies: list[bytes]) -> LongRead | None:
    return next((reply for reply in replies if type(reply) is LongRead), None)


class ForwardedRead(Request):
    """Reads that a peer forwarded; the replies go back over its link, with what is refused or postponed."""

    __slots__ = ("_reads", "_replies", "peer", "request_id")
    reroutes = False
    takes_long_replies = True

    def __init__(self, reads: ReadPath, peer: int, group: int, message: ForwardRead) -> None:
        ((count, proto),) = message.marks
        super().__init__(group, message.data, count, proto, write=False)
        self.peer = peer
        self.request_id = message.request_id
        self._reads = reads
        self._replies: list[bytes] = []
        """The first ones, for a peer that needs a whole answer."""

    def complete(self, replies: list[bytes]) -> None:
        """Send the replies back."""
        self._reads.answer_peer(self, self._replies + replies if self._replies else replies)

    def complete_part(self, replies: list[bytes]) -> None:
        """Send the first replies back; a peer of an older release gets them with the others."""
        if self._reads.takes_parts(self.peer):
            self.complete(replies + [POSTPONED] * (self.count - len(replies)))
            return
        self._replies += replies
        self.leave_out(len(replies))
        if sum(map(len, self._replies)) > FORWARDED_REPLY_BYTES_MAX:
            self.fail(REPLY_TOO_LARGE)
        else:
            self._reads.resubmit(self)
