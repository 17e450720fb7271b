"""Linearizable reads of one group, using the ReadIndex protocol (thesis §6.4).

- The leader confirms with a liveness round that a quorum still follows it.  Reads that arrive during a round
  share the next round.  With leases, a recent round is enough.
- A follower asks the leader for the read index, waits until it has applied that entry
  (`redraft.replica.read_index`), and answers from its own state.  The request shows that the follower
  supports the leader, so in a group of three voters the leader replies without a round.  With
  `read_mode = "local"`, most reads need no read index (`leased_reads`).
- A node forwards its reads if it has no voting replica, its replica lags, or it is unhealthy.  They go to a
  voting *sibling*, or else to the leader.  A sibling is another process of the same machine or, with leases
  at followers, another node of the same zone.  The receiver treats the reads like its own, so the choice
  can't make one stale.  If a sibling rejects a read or takes half an election timeout, the node uses the
  leader for BYPASS_MS.
- A replica lags if it has a backlog of entries, or has kept a read waiting for a heartbeat interval, as a few
  large entries or a stalled engine can.  The waiting reads are then forwarded too.
- Search queries go to another voter while the local indexes are not ready (`node.control.index_health`).

Without a lease, a read is executed only at an index that a current leader confirmed after the read was
submitted.  When the route to the leader changes, all unanswered requests are resent.

A read that is pipelined between unanswered writes of its connection doesn't take this path.  It goes into the
log with them, which preserves their order.

`read_executor` takes over once the read index is applied.  It handles expired keys, data on disk
(`replica_prefetch`) and *long reads*, which cover more than 10,000 members or 4 MiB.  A long read is built in
slices, but still shows the state at its start, because its reader keeps the old value of anything that is
overwritten (`member_reader` and `key_reader` in `redraft.commands.collections`, and
`redraft.commands.generic.key_listing`).  Inside a log entry or a transaction, it runs without interruption.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from functools import partial
from math import inf
from operator import attrgetter
from typing import Final

from redraft.base.rare_states import reached
from redraft.commands.reply import REFUSED
from redraft.node.peers.heartbeat import Heartbeat
from redraft.node.requests.batch_delay import BatchDelay, BatchWindow
from redraft.node.requests.expiry import Expiry
from redraft.node.requests.leased_reads import keeps_up, leased_reads_for
from redraft.node.requests.peer_replies import ForwardedRead
from redraft.node.requests.pending_work import GroupQueues, PathServices, Route
from redraft.node.requests.read_executor import Read, ReadExecutor
from redraft.node.requests.thrifty import READ_GAP_MS, Thrifty
from redraft.node.transport.node_messages import (
    ForwardRead,
    ReadIndexReply,
    ReadIndexRequest,
    ReadReply,
    StillReading,
)
from redraft.raft.core import LEADER, Raft
from redraft.raft.liveness import Liveness
from redraft.raft.messages import SICK, LeaseRequest
from redraft.replica.proposals import CLUSTERDOWN, STILL_LOADING
from redraft.replica.read_index import ReadBatch
from redraft.replica.replica import Replica
from redraft.replica.request import Request, count_connections, deliver_any
from redraft.replica.request_batch import mark
from redraft.topology.state import TOPOLOGY_GROUP

INCARNATION_SHIFT: Final = 32
"""A request ID's upper 32 bits are the node's incarnation, so replies from before a restart never match."""
RELAYED_QUERY_MS: Final = 600_000.0
"""How long a leader awaits the answer to a peer's query that it has passed on.  No timeout is longer."""
BYPASS_MS: Final = 10_000.0
"""How long reads go straight to the leader after a sibling rejects one or times out."""
_COUNT: Final = attrgetter("count")


class ReadRounds:
    """The heartbeat rounds that confirm leadership for reads.  Groups flushed together share a round.

    A read may be served once a quorum has answered a round that started after the read arrived (thesis §6.4).
    A round is shared only until its Pings are sent, so no read joins a round that peers may have answered.
    """

    def __init__(self, heartbeat: Heartbeat, liveness: Liveness) -> None:
        self._liveness = liveness
        self._heartbeat = heartbeat
        self.count = 0
        """The number of heartbeat rounds that were started for reads."""
        self.open_round = 0
        """The number of the unsent round that reads may still join, or 0 if they need a new round."""
        self._waiting: dict[ReadPath, None] = {}
        self.has_answers = False
        self.confirmed: dict[ReadPath, None] = {}
        """The read paths that have just obtained a read index, from a heartbeat round or from the leader."""

    def join(self, path: ReadPath, peers: Collection[int]) -> int:
        """Add a group's reads to the next heartbeat round, which will ping `peers`.  Return its number."""
        self._waiting[path] = None
        if self.open_round:
            self._liveness.ping(peers)
        else:
            self.count += 1
            self.open_round = self._heartbeat.open_read_round(peers)
        return self.open_round

    def answered(self) -> None:
        """Record that a peer answered a heartbeat round, so that the next flush checks the waiting reads."""
        self.has_answers = bool(self._waiting)

    def confirm(self) -> None:
        """Find the waiting reads whose heartbeat round a quorum has now answered."""
        self.has_answers = False
        for path in list(self._waiting):
            if not path.on_round_answered():
                del self._waiting[path]


class ReadPath:
    """Gets the read indexes for one group's reads, or forwards the reads."""

    def __init__(
        self,
        gateway: GroupQueues,
        expiry: Expiry,
        node: PathServices,
        window: BatchWindow,
        rounds: ReadRounds,
        executor: ReadExecutor,
    ) -> None:
        self._gateway = gateway
        self._expiry = expiry
        self._node = node
        self._rounds = rounds
        self._executor = executor
        self.queue = gateway.read_queue
        self._request_id = node.context.incarnation << INCARNATION_SHIFT
        self.delay = BatchDelay(window, partial(node.work.touch, gateway))
        self._thrifty = Thrifty(
            node.context, node.work.timers, self._answered_last_round, self._ask_spare_replicas, READ_GAP_MS
        )
        self._confirmed_round = 0
        self._bypass_until_ms = -inf
        self._overdue_index = 0
        """Reads are forwarded until the replica has applied this index, for which some waited in vain."""
        self.leases = leased_reads_for(gateway, node)

    # ---- at the leader ----

    def confirm(self, replica: Replica) -> None:
        """Start confirming this node's leadership for the pending reads.

        Reads wait for more clients only in order to share a round.  Peers' reads never wait for this node's
        outstanding batches, which may in turn be waiting for those peers.
        """
        context, queue, raft = self._node.context, self.queue, replica.raft
        if not (queue.has_room() and raft.committed_in_term):
            return
        voters, outgoing, _learners = raft.configuration  # The topology has a learner on every node.
        alone = len(voters) == 1 and raft.configuration.sole_voter == context.node_id
        index, clock_ms = raft.commit_index, self._node.heartbeat.group_clock_ms(replica)
        assert clock_ms >= replica.applier.clock_ms, "a read is not earlier than an applied entry"
        needs_no_round = alone or (
            context.config.read_mode != "index" and self._node.heartbeat.lease_holds(replica)
        )
        if needs_no_round:
            replica.applier.local_reads += sum(map(_COUNT, queue.pending))
            queue.begin(0, index, clock_ms, context.request_clock.now_ms())
            self._answer_followers(replica, queue.confirm(0))
            self.execute()
        elif queue.followers or self.delay.is_over(
            count_connections(queue.pending), alone=queue.from_peers > 0
        ):
            number = self._rounds.join(self, {*voters, *outgoing}.difference(self._thrifty.spare(raft)))
            queue.begin(number, index, clock_ms, context.request_clock.now_ms())

    def _answered_last_round(self, raft: Raft) -> list[int]:
        """Return the followers that answered the most recently confirmed heartbeat round."""
        acked_round, group, last = (
            self._node.liveness.acked_round,
            self._gateway.group_id,
            self._confirmed_round,
        )
        return [peer for peer in raft.progress if 0 < last <= acked_round(peer, group, raft.term)]

    def _ask_spare_replicas(self) -> None:
        replica = self._gateway.replica
        if replica is not None:
            # Replies to a new round also confirm all earlier rounds.
            self._node.heartbeat.open_round(replica.raft.progress)

    def on_round_answered(self) -> bool:
        """Release the reads whose round a quorum has answered.  Return whether others still wait."""
        queue, replica = self.queue, self._gateway.replica
        if queue.unconfirmed and replica is not None and replica.raft.role is LEADER:
            self._confirmed_round = self._node.liveness.confirmed_round(
                self._gateway.group_id, replica.raft.configuration
            )
            confirmed = queue.confirm(self._confirmed_round)
            if not queue.unconfirmed:
                self._thrifty.quorum_answered()
            if confirmed:
                self._answer_followers(replica, confirmed)
            self._rounds.confirmed[self] = None
            has_work = confirmed or ((queue.pending or queue.followers) and queue.has_room())
            if has_work:
                self._node.work.touch(self._gateway)
        return bool(queue.unconfirmed)

    def _answer_followers(self, replica: Replica, batches: list[ReadBatch]) -> None:
        assert replica.raft.role is LEADER, "only a leader gives out a read index"
        for batch in batches:
            for peer, request_id in batch.followers:
                assert batch.read_index <= replica.raft.commit_index
                # Otherwise the follower's reads would wait for the next tick.
                replica.raft.send_commit_index(peer)
                reply = ReadIndexReply(request_id, True, batch.read_index, batch.clock_ms)
                self._node.links.send(peer, self._gateway.group_id, reply)

    def on_read_index_request(self, peer: int, message: ReadIndexRequest) -> None:
        """Send a follower the read index once leadership is confirmed, or refuse if this node can't lead.

        A follower asks only the leader of its current term, and only after its reads have arrived.  The
        request therefore proves what a heartbeat reply would: that the follower knew no newer term.  If the
        two nodes form a quorum, no other leader was elected before these reads, and no round is needed.
        """
        gateway = self._gateway
        replica = gateway.replica
        if replica is None or not replica.can_propose:
            reached("a request for a read index is refused")
            self._node.links.send(peer, gateway.group_id, ReadIndexReply(message.request_id, False, 0, 0))
            return
        raft = replica.raft
        if replica.transactions.locked:
            replica.await_unlock.add(peer)
        if raft.committed_in_term and raft.configuration.is_quorum({raft.node_id, peer}):
            clock_ms = self._node.heartbeat.group_clock_ms(replica)
            self._answer_followers(
                replica, [ReadBatch(0, [], [(peer, message.request_id)], raft.commit_index, clock_ms)]
            )
            if raft.messages or raft.needs_snapshot:
                self._node.work.to_collect[replica] = None
        else:
            self.queue.followers.append((peer, message.request_id))
            self._node.work.touch(gateway)

    def on_lease_request(self, peer: int, message: LeaseRequest) -> None:
        """Give a follower a read lease, if this node is set to local reads too."""
        if self.leases is not None:
            self.leases.on_request(peer, message)

    # ---- away from the leader ----

    def read_or_ask(self, route: Route) -> None:
        """Execute the pending reads that a lease can serve, and `ask` for the others."""
        assert self.leases is not None
        replica, settled, clock_ms = self._gateway.replica, list[Request](), 0
        if replica is not None:
            settled, clock_ms = self.leases.take_settled(replica)
        if self.queue.pending:
            self.ask(route)
        # This comes last, because the replies may add pending reads, which must get their chance too.
        if replica is not None and settled:
            replica.applier.local_reads += sum(map(_COUNT, settled))
            self._executor.execute(Read(self._gateway, replica, self._expiry, settled, clock_ms))

    def ask(self, route: Route) -> None:
        """Request a read index from the leader, or forward the pending reads if they can't run locally."""
        queue, gateway, now_ms = self.queue, self._gateway, self._node.context.request_clock.now_ms
        if not queue.has_room():
            return
        self._request_id += 1
        replica = gateway.replica
        if replica is not None and keeps_up(replica, self._node) and not self._is_overdue(replica):
            if self.delay.is_over(count_connections(queue.pending), alone=queue.from_peers > 0):
                queue.begin(self._request_id, 0, 0, now_ms())
                self._node.links.send(route.leader, gateway.group_id, ReadIndexRequest(self._request_id))
        elif queue.pending and self._node.context.clients.over_memory:
            # Waiting for client memory doesn't count toward the timeout for reaching a leader.
            _restart_wait(queue.pending, now_ms())
        elif queue.pending and self.delay.is_over(count_connections(queue.pending)):
            self._forward(route.leader)  # There is no voting replica here that keeps up with the log.

    def _is_overdue(self, replica: Replica) -> bool:
        is_behind = replica.applier.applied_index < self._overdue_index
        return is_behind and not any(map(_is_relayed_query, self.queue.pending))

    def _stop_waiting_for_apply(self, now_ms: float) -> None:
        """Requeue the ready reads if this follower has kept them waiting, so that they are forwarded.

        Reads of the topology stay, because they also serve to bring the node's own copy up to date.
        """
        ready, route, context = self.queue.ready, self._gateway.route, self._node.context
        if route is None or route.leader == context.node_id or self._gateway.group_id == TOPOLOGY_GROUP:
            return
        if now_ms - ready[0].since_ms > context.config.heartbeat_ms:
            self._overdue_index = ready[-1].read_index
            self.queue.reset_ready(stays=_is_relayed_query)

    def _forward(self, leader: int) -> None:
        """Forward the pending reads to a sibling, or else to the leader.

        Each RESP version, search query and deferred read gets its own message.  Reads that were already
        forwarded to this node always go to the leader, which rules out loops.
        """
        queue, now_ms = self.queue, self._node.context.request_clock.now_ms()
        sibling = 0 if queue.from_peers or now_ms < self._bypass_until_ms else self._voting_sibling(leader)
        while queue.pending:
            pending, queue.pending = queue.pending, []
            requests: list[Request] = []
            pieces, count, proto = [], 0, pending[0].proto
            for request in pending:
                needs_other_message = request.proto != proto or (
                    requests and (_travels_alone(request) or _travels_alone(requests[0]))
                )
                if needs_other_message:
                    queue.pending.append(request)
                else:
                    requests.append(request)
                    pieces.append(request.data)
                    count += request.count
            self._request_id = number = self._request_id + 1
            queue.forwarded[number] = ReadBatch(number, requests, since_ms=now_ms, sibling=sibling)
            message = ForwardRead(number, 1, mark(count, proto), b"".join(pieces))
            self._node.links.send(sibling or leader, self._gateway.group_id, message)

    def divert_searches(self, leader: int) -> None:
        """Forward the pending queries to the voter that stands in for the local indexes, if there is one.

        Only the leader passes on a query that a peer has forwarded, so followers can't form a loop.
        """
        node, queue, group = self._node, self.queue, self._gateway.group_id
        peer = node.health.search_peers.get(group, 0)
        if not node.links.link_id(peer) or node.context.clients.over_memory:
            return
        pending, queue.pending, now_ms = queue.pending, [], node.context.request_clock.now_ms()
        for request in pending:
            stays_here = not request.is_search or (
                isinstance(request, ForwardedRead) and leader != node.context.node_id
            )
            if stays_here:
                queue.pending.append(request)
                continue
            if isinstance(request, ForwardedRead):
                request.works_until_ms = now_ms + RELAYED_QUERY_MS
            self._request_id = number = self._request_id + 1
            queue.forwarded[number] = ReadBatch(number, [request], since_ms=now_ms, sibling=peer)
            message = ForwardRead(number, 1, mark(request.count, request.proto), request.data)
            node.links.send(peer, group, message)

    def _voting_sibling(self, leader: int) -> int:
        """Return a connected voter that is nearer than the leader, or 0 if there is none."""
        share, voters = self._node.context.share, self._gateway.group.voters
        near: Iterable[int] = share.processes.keys() & voters
        if not near and self.leases is not None and not share.is_in_own_zone(leader):
            near = filter(share.is_in_own_zone, voters)
        for voter in near:
            is_sick = self._node.heartbeat.flags_of(voter) & SICK
            if voter != leader and self._node.links.link_id(voter) and not is_sick:
                return voter
        return 0

    def on_read_index_reply(self, message: ReadIndexReply) -> None:
        """Handle the leader's reply to a read index request.  After a refusal, retry at the next tick."""
        if self._gateway.replica is None:
            return  # The replica was removed in the meantime, and its reads will be forwarded.
        if message.ok:
            now_ms = self._node.context.request_clock.now_ms()
            self.queue.set_read_index(message.request_id, message.read_index, message.clock_ms, now_ms)
            self._rounds.confirmed[self] = None
            if self.queue.pending:
                self._node.work.touch(self._gateway)
        else:
            self._node.context.scheduler.call_later(self._ask_again)

    def _ask_again(self) -> None:
        replica = self._gateway.replica
        if self.queue.unconfirmed and not (replica is not None and replica.leads):
            reached("a follower asks again for a read index")
            self.queue.reset()

    def on_read_reply(self, message: ReadReply) -> None:
        """Deliver the replies to reads that this node has forwarded."""
        batch = self.queue.forwarded.pop(message.request_id, None)
        if batch is not None:
            # Only the leader reports when keys are unlocked, and the sibling may be unable to reach it.
            if batch.sibling and message.replies[-1] in (REFUSED, CLUSTERDOWN, STILL_LOADING):
                self._bypass_until_ms = batch.since_ms + BYPASS_MS
            self.delay.answered(count_connections(batch.requests))
            if untouched := deliver_any(batch.requests, message.replies, self._node.context.refused):
                _restart_wait(untouched, self._node.context.request_clock.now_ms())
                self.queue.pending[:0] = untouched
                self._node.work.touch(self._gateway)

    # ---- on every replica ----

    def execute(self) -> None:
        """Execute every batch of reads whose read index the local replica has applied."""
        queue, replica = self.queue, self._gateway.replica
        while replica and queue.ready and (batch := queue.take_ready(replica.applier.applied_index)):
            self._executor.execute(Read(self._gateway, replica, self._expiry, batch.requests, batch.clock_ms))
            self.delay.answered(count_connections(batch.requests))

    def restart_slow(self) -> None:
        """Requeue the unfinished reads that started on replica state that has since been dropped."""
        slow = self._executor.take_back(self._gateway)
        _restart_wait(slow, self._node.context.request_clock.now_ms())
        self.queue.pending += slow

    def replica_removed(self) -> None:
        """Requeue all reads, because the local replica was removed or has stopped applying entries."""
        self.queue.reset()
        self.queue.reset_ready()
        self.restart_slow()

    def time_out(self, now_ms: float, unserved: bytes) -> None:
        """Fail the reads that have waited too long for a leader, and ask again if an answer was lost."""
        config, queue = self._node.context.config, self.queue
        self._extend_searches(now_ms)
        replica = self._gateway.replica
        if self._node.health.sickness and (queue.ready or queue.slow) and replica and not replica.leads:
            self.replica_removed()
        if any(self._is_stuck_at_sibling(batch, now_ms) for batch in queue.forwarded.values()):
            self._bypass_until_ms = now_ms + BYPASS_MS
            queue.reset()
        queue.time_out(now_ms, config.capped_leader_wait_ms, unserved)
        self.execute()  # A ready batch may have been queued behind a batch that timed out.
        if queue.ready:
            self._stop_waiting_for_apply(now_ms)
        if queue.unconfirmed and now_ms - queue.unconfirmed[0].since_ms > config.election_timeout_ms:
            self._ask_again()  # A leader drops read index requests when it transfers leadership.
        # Poll, because no event signals that clients have freed memory by reading their replies.
        if queue.slow:
            self._executor.is_due = True
            self._announce_long_reads(now_ms)

    def _announce_long_reads(self, now_ms: float) -> None:
        """Tell peers with each heartbeat that their long reads go on, unless this node's disk hangs."""
        context = self._node.context
        if self._node.health.sickness:
            return
        for each in self._executor.long_reads_of(self._gateway):
            if isinstance(each, ForwardedRead) and now_ms - each.submitted_ms >= context.config.heartbeat_ms:
                each.submitted_ms = now_ms
                each.keep_waiting()

    def on_still_reading(self, message: StillReading) -> None:
        """Restart the wait for a forwarded read, which would not time out here either."""
        if (batch := self.queue.forwarded.get(message.request_id)) is not None:
            batch.since_ms = self._node.context.request_clock.now_ms()
            _restart_wait(batch.requests, batch.since_ms)

    def _extend_searches(self, now_ms: float) -> None:
        """Keep forwarded search queries from timing out while the node that runs them answers Pings."""
        node, quiet = self._node, set()
        for batch in self.queue.forwarded.values():
            if now_ms < batch.requests[0].works_until_ms and (route := self._gateway.route):
                peer = batch.sibling or route.leader
                batch.since_ms = max(batch.since_ms, node.liveness.peer(peer).contact_ms)
                _restart_wait(batch.requests, batch.since_ms)
                if now_ms - batch.since_ms > node.context.config.heartbeat_ms / 2:
                    quiet.add(peer)
        if quiet:
            node.heartbeat.open_read_round(quiet)

    def _is_stuck_at_sibling(self, batch: ReadBatch, now_ms: float) -> bool:
        """Return whether reads forwarded to a sibling are overdue or lost.

        The sibling may have died, hung, fallen behind or lost contact with the leader.
        """
        config = self._node.context.config
        is_late = now_ms - batch.since_ms > min(config.election_timeout_ms, config.capped_leader_wait_ms) / 2
        return bool(batch.sibling) and (is_late or not self._node.links.link_id(batch.sibling))


def _is_relayed_query(request: Request) -> bool:
    """Return whether the leader may have sent a request here, and would only send it back again."""
    return request.is_search and isinstance(request, ForwardedRead)


def _travels_alone(request: Request) -> bool:
    return request.is_search or request.is_deferred


def _restart_wait(requests: Iterable[Request], now_ms: float) -> None:
    """Restart the requests' timeout for reaching a leader, since they were waiting for something else."""
    for request in requests:
        request.submitted_ms = now_ms
