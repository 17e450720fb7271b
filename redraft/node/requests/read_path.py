"""Linearizable reads of one group: those of this node's clients, and the read indexes that followers ask for.

At the leader reads wait for a liveness round that confirms its leadership, or rely on its lease.  A follower
asks the leader for its read index and executes them itself.  A node without a replica that keeps up forwards
them, to a *sibling* (another process of its machine) that is a voter, or else to the leader.  The receiver
treats them like the reads of its own clients, so this choice can't make a read stale.

Always true: a read is executed only at an index that a current leader confirmed after the read was submitted;
when the route to the leader changes, everything unanswered is asked again.

`read_executor` takes over once a read's index is applied.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from functools import partial
from math import inf
from typing import Final

from redraft.commands.reply import REFUSED
from redraft.node.peers.heartbeat import Heartbeat
from redraft.node.requests.batch_delay import BatchDelay, BatchWindow
from redraft.node.requests.expiry import Expiry
from redraft.node.requests.pending_work import GroupQueues, PathServices, Route
from redraft.node.requests.read_executor import Read, ReadExecutor
from redraft.node.requests.thrifty import Thrifty
from redraft.node.runtime.health import has_backlog
from redraft.node.transport.node_messages import ForwardRead, ReadIndexReply, ReadIndexRequest, ReadReply
from redraft.raft.core import LEADER, Raft
from redraft.raft.liveness import Liveness
from redraft.replica.proposals import CLUSTERDOWN
from redraft.replica.read_index import ReadBatch
from redraft.replica.replica import Replica
from redraft.replica.request import Request, count_connections, deliver_any

INCARNATION_SHIFT: Final = 32
"""The upper half of a request's id is this node's incarnation: no answer to an earlier process fits."""
BYPASS_MS: Final = 10_000.0
"""Reads go to the leader for this long after a sibling has refused one or has not answered."""


class ReadRounds:
    """The liveness rounds that a node's reads wait for: one for all groups that are pumped together.

    A read may be served once a quorum has answered a round that was opened after the read came (thesis §6.4).
    A round is shared only until its messages are sent, so no read joins one that peers may have answered.
    """

    def __init__(self, heartbeat: Heartbeat, liveness: Liveness) -> None:
        self._liveness = liveness
        self._heartbeat = heartbeat
        self.count = 0
        """The number of rounds that were opened for reads."""
        self.open_round = 0
        """The round that reads may still join; set to 0 before it is sent, as later ones need another."""
        self._waiting: dict[ReadPath, None] = {}
        self.has_answers = False
        self.confirmed: dict[ReadPath, None] = {}
        """The paths whose reads have just got their read index, from a round or from their leader."""

    def join(self, path: ReadPath, peers: Collection[int]) -> int:
        """Let a group's reads wait for the next round, which asks these peers.  Return its number."""
        self._waiting[path] = None
        if self.open_round:
            self._liveness.ping(peers)
        else:
            self.count += 1
            self.open_round = self._heartbeat.open_read_round(peers)
        return self.open_round

    def answered(self) -> None:
        """Note that a peer has answered a round, so that the next flush calls `confirm`."""
        self.has_answers = bool(self._waiting)

    def confirm(self) -> None:
        """Find the reads that a quorum has confirmed."""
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
            node.context, node.work.timers, self._answered_last_round, self._ask_spare_replicas
        )
        self._confirmed_round = 0
        self._bypass_until_ms = -inf

    # ---- at the leader ----

    def confirm(self, replica: Replica) -> None:
        """Have this node's leadership confirmed for the reads that wait.

        Reads wait for more clients only to share a round.  Those of peers don't wait for this node's
        answers, because these may be waiting for theirs.
        """
        context, queue, raft = self._node.context, self.queue, replica.raft
        if not (queue.has_room() and raft.committed_in_term):
            return
        voters, outgoing, _learners = raft.configuration  # The topology has a learner on every node.
        alone = len(voters) == 1 and raft.configuration.sole_voter == context.node_id
        index, clock_ms = raft.commit_index, self._node.heartbeat.group_clock_ms(replica)
        if alone or (context.config.read_mode == "lease" and self._node.heartbeat.lease_holds(replica)):
            queue.begin(0, index, clock_ms, context.request_clock.now_ms())
            self._answer_followers(replica, queue.confirm(0))
            self.execute()
        elif queue.followers or self.delay.is_over(
            count_connections(queue.pending), alone=queue.from_peers > 0
        ):
            number = self._rounds.join(self, {*voters, *outgoing}.difference(self._thrifty.spare(raft)))
            queue.begin(number, index, clock_ms, context.request_clock.now_ms())

    def _answered_last_round(self, raft: Raft) -> list[int]:
        """Return the followers that have answered the last round with a quorum."""
        acked_round, group, last = (
            self._node.liveness.acked_round,
            self._gateway.group_id,
            self._confirmed_round,
        )
        return [peer for peer in raft.progress if 0 < last <= acked_round(peer, group, raft.term)]

    def _ask_spare_replicas(self) -> None:
        replica = self._gateway.replica
        if replica is not None:
            self._node.heartbeat.open_round(replica.raft.progress)  # its answers confirm the rounds before it

    def on_round_answered(self) -> bool:
        """A peer answered a round: find the reads that a quorum has confirmed; True while others wait."""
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
            if confirmed or ((queue.pending or queue.followers) and queue.has_room()):
                self._node.work.touch(self._gateway)
        return bool(queue.unconfirmed)

    def _answer_followers(self, replica: Replica, batches: list[ReadBatch]) -> None:
        for batch in batches:
            for peer, request_id in batch.followers:
                replica.raft.send_commit_index(peer)  # Otherwise its reads would wait for the next tick.
                reply = ReadIndexReply(request_id, True, batch.read_index, batch.clock_ms)
                self._node.links.send(peer, self._gateway.group_id, reply)

    def on_read_index_request(self, peer: int, message: ReadIndexRequest) -> None:
        """A follower asks for the read index: answer once leadership is confirmed, or refuse at once.

        A follower asks only the leader of its current term, and after its reads came.  So its request says
        what its answer to a round would: it knew of no newer term then.  If the two nodes are a quorum, no
        other leader was elected before these reads, and no round is needed.
        """
        gateway = self._gateway
        replica = gateway.replica
        if replica is None or not replica.can_propose:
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

    # ---- away from the leader ----

    def ask(self, route: Route) -> None:
        """Ask the leader for its read index, or forward the reads that wait."""
        queue, gateway, now_ms = self.queue, self._gateway, self._node.context.request_clock.now_ms
        if not queue.has_room():
            return
        self._request_id += 1
        replica = gateway.replica
        if (
            replica
            and replica.is_voter
            and not (replica.applier.guard.set_aside or has_backlog(replica))
            and self._node.health.has_room(0)
        ):
            if self.delay.is_over(count_connections(queue.pending), alone=queue.from_peers > 0):
                queue.begin(self._request_id, 0, 0, now_ms())
                self._node.links.send(route[0], gateway.group_id, ReadIndexRequest(self._request_id))
        elif queue.pending and self._node.context.clients.over_memory:
            _restart_wait(queue.pending, now_ms())  # it is not for a leader
        elif queue.pending and self.delay.is_over(count_connections(queue.pending)):
            self._forward(route[0])  # there is no replica, or it can't keep up with the log

    def _forward(self, leader: int) -> None:
        """Send the reads that wait to a sibling or the leader, in a message for each protocol or search.

        Reads that were forwarded to this node go on to the leader, so siblings can't pass them in a circle.
        """
        queue, now_ms = self.queue, self._node.context.request_clock.now_ms()
        sibling = 0 if queue.from_peers or now_ms < self._bypass_until_ms else self._voting_sibling(leader)
        while queue.pending:
            pending, queue.pending = queue.pending, []
            requests: list[Request] = []
            pieces, count, proto = [], 0, pending[0].proto
            for request in pending:
                if request.proto == proto and not (requests and (request.is_search or requests[0].is_search)):
                    requests.append(request)
                    pieces.append(request.data)
                    count += request.count
                else:
                    queue.pending.append(request)
            self._request_id = number = self._request_id + 1
            queue.forwarded[number] = ReadBatch(number, requests, since_ms=now_ms, sibling=sibling)
            message = ForwardRead(number, ((count, proto),), b"".join(pieces))
            self._node.links.send(sibling or leader, self._gateway.group_id, message)

    def _voting_sibling(self, leader: int) -> int:
        """Return a linked process of this machine that follows the leader, or 0."""
        for voter in self._node.context.share.processes.keys() & self._gateway.group.voters:
            if voter != leader and self._node.links.link_id(voter):
                return voter
        return 0

    def on_read_index_reply(self, message: ReadIndexReply) -> None:
        """The leader's read index for a batch of this follower; after a refusal the next tick asks again."""
        if self._gateway.replica is None:
            return  # it was dropped meanwhile: its reads take another way
        if message.ok:
            self.queue.set_read_index(message.request_id, message.read_index, message.clock_ms)
            self._rounds.confirmed[self] = None
            if self.queue.pending:
                self._node.work.touch(self._gateway)
        else:
            self._node.context.scheduler.call_later(self._ask_again)

    def _ask_again(self) -> None:
        replica = self._gateway.replica
        if self.queue.unconfirmed and not (replica is not None and replica.leads):
            self.queue.reset()

    def on_read_reply(self, message: ReadReply) -> None:
        """Deliver the replies to reads that this node has forwarded."""
        batch = self.queue.forwarded.pop(message.request_id, None)
        if batch is not None:
            # Only the leader tells when keys are free, and the sibling may be unable to reach it.
            if batch.sibling and message.replies[-1] in (REFUSED, CLUSTERDOWN):
                self._bypass_until_ms = batch.since_ms + BYPASS_MS
            self.delay.answered(count_connections(batch.requests))
            if untouched := deliver_any(batch.requests, message.replies, self._node.context.refused):
                _restart_wait(untouched, self._node.context.request_clock.now_ms())
                self.queue.pending[:0] = untouched
                self._node.work.touch(self._gateway)

    # ---- on every replica ----

    def execute(self) -> None:
        """Execute every batch whose read index is applied here."""
        queue, replica = self.queue, self._gateway.replica
        while replica and queue.ready and (batch := queue.take_ready(replica.applier.applied_index)):
            self._executor.execute(Read(self._gateway, replica, self._expiry, batch.requests, batch.clock_ms))
            self.delay.answered(count_connections(batch.requests))

    def restart_slow(self) -> None:
        """Make the reads pending again that have begun on a state which is gone."""
        slow = self._executor.take_back(self._gateway)
        _restart_wait(slow, self._node.context.request_clock.now_ms())
        self.queue.pending += slow

    def replica_removed(self) -> None:
        """Make all reads pending again, because the replica is gone or set aside."""
        queue = self.queue
        queue.reset()
        queue.pending += [request for batch in queue.ready for request in batch.requests]
        queue.ready.clear()
        self.restart_slow()

    def time_out(self, now_ms: float) -> None:
        """Fail the reads that have waited too long for a leader, and ask again if an answer was lost."""
        config, queue = self._node.context.config, self.queue
        self._extend_long_reads(now_ms)
        if any(self._is_stuck_at_sibling(batch, now_ms) for batch in queue.forwarded.values()):
            self._bypass_until_ms = now_ms + BYPASS_MS
            queue.reset()
        queue.time_out(now_ms, config.leader_wait_ms)
        self.execute()  # A batch may have stood behind one that has timed out.
        if queue.unconfirmed and now_ms - queue.unconfirmed[0].since_ms > config.election_timeout_ms:
            self._ask_again()  # A leader that is about to hand over forgets requests.
        if queue.slow:  # No event tells that clients have read their replies, and so have freed memory.
            self._executor.is_due = True

    def _extend_long_reads(self, now_ms: float) -> None:
        """Count the wait of a forwarded search from its node's last sign of life, and ask for the next."""
        node, quiet = self._node, set()
        for batch in self.queue.forwarded.values():
            if now_ms < batch.requests[0].works_until_ms and (route := self._gateway.route):
                peer = batch.sibling or route[0]
                batch.since_ms = max(batch.since_ms, node.liveness.peer(peer).contact_ms)
                _restart_wait(batch.requests, batch.since_ms)
                if now_ms - batch.since_ms > node.context.config.heartbeat_ms / 2:
                    quiet.add(peer)
        if quiet:
            node.heartbeat.open_read_round(quiet)

    def _is_stuck_at_sibling(self, batch: ReadBatch, now_ms: float) -> bool:
        """Whether a sibling has died with these reads, hangs, lags behind or can't reach the leader."""
        config = self._node.context.config
        is_late = now_ms - batch.since_ms > min(config.election_timeout_ms, config.leader_wait_ms) / 2
        return bool(batch.sibling) and (is_late or not self._node.links.link_id(batch.sibling))


def _restart_wait(requests: Iterable[Request], now_ms: float) -> None:
    """Let requests wait for a leader as long as new ones: so far they have waited for something else."""
    for request in requests:
        request.submitted_ms = now_ms
