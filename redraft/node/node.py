"""The node's state machine, which turns inputs into peer messages, log writes and client replies.

The inputs are peer messages, client requests, completed syncs and ticks.  The node is synchronous and does no
I/O of its own, so that a whole cluster can run in one process.  Sockets are abstracted as `PeerLink`, the
disk as `NodeLog` and time as `Clock`.  The driver calls the `on_…` methods as events occur, and then calls
`flush` once to act on them all.
"""

from __future__ import annotations

import random
from functools import partial
from pathlib import Path

from redraft.base.configuration.config import Config
from redraft.base.limits import TICK_MS
from redraft.node.chores import Chores
from redraft.node.doze import Doze
from redraft.node.flush_cycle import FlushCycle
from redraft.node.hosting.replica_storage import ReplicaStorage
from redraft.node.message_dispatch import message_handlers
from redraft.node.node_api import NodeApi
from redraft.node.parts import NodeParts
from redraft.node.peers.peer_links import PeerLink
from redraft.node.requests.prefetcher import Threads
from redraft.node.runtime.clock import Clock
from redraft.node.runtime.node_log import NodeLog
from redraft.node.startup.startup_state import StartupState
from redraft.node.transport.node_messages import (
    NO_GROUP,
    BatchReply,
    Delegate,
    ForwardStatus,
    LoadReport,
    ProbeRequest,
    TimeReport,
)
from redraft.raft.messages import AppendEntries, Ping, Pong, RequestVote
from redraft.replica.crash_marker import CrashMarker
from redraft.replica.state.receipts import UNDECIDED
from redraft.storage.snapshot.store import SnapshotStore

_ROUTINE = frozenset((Ping, Pong, LoadReport, ProbeRequest, TimeReport))
"""The message types that don't wake a dozing node."""


class Node(NodeParts):
    """The entry point of a node's logic, which passes each input to the components that need it."""

    def __init__(
        self,
        config: Config,
        startup: StartupState,
        incarnation: int,
        node_log: NodeLog,
        clock: Clock,
        *,
        store: SnapshotStore,
        storage: ReplicaStorage,
        rng: random.Random,
        first_start: bool,
        read_threads: Threads | None = None,
        crash_marker: CrashMarker | None = None,
        reserve: Path | None = None,
    ) -> None:
        super().__init__(
            config,
            startup,
            incarnation,
            node_log,
            clock,
            store=store,
            storage=storage,
            rng=rng,
            first_start=first_start,
            read_threads=read_threads,
            crash_marker=crash_marker,
            reserve=reserve,
        )
        self.api = NodeApi(self, startup)
        self._handlers = message_handlers(self)
        self._chores = Chores(self, node_log)
        self._flush_cycle = FlushCycle(self, node_log, self._chores.hurry)
        self.flush = self._flush_cycle.run
        """Acts on all inputs since the last flush, and returns when the next flush is needed."""
        self.on_durable = self._flush_cycle.release_durable
        """Handles progress of the log writer.  Raises StorageFailedError if a write or sync failed."""
        self.doze = Doze()
        self._beat_ms = 0.0
        self.room.measure()  # The replay of the logs must keep to the limits.
        self.raft_timers.campaign_early()

    # ---- inputs ----

    def on_frame(self, peer: int, group: int, message: object) -> None:
        """Handle a message from a peer.  Most messages for unknown groups are ignored."""
        if self._flush_cycle.is_muted:
            self.on_durable()
        if self.doze.is_on and type(message) not in _ROUTINE:
            self.doze.rouse(self.context.now_ms())
        if group in self.gateways or group == NO_GROUP:
            self._handlers[type(message)](peer, group, message)
        elif type(message) in (RequestVote, AppendEntries):
            self.topology.defers(group, peer, partial(self.on_frame, peer, group, message))
        elif isinstance(message, Delegate):  # The sequencer may not have heard of a new group yet.
            reply = BatchReply(message.incarnation, message.sequence, ForwardStatus.DONE, [*UNDECIDED])
            self.links.send(peer, group, reply)

    def on_link_up(self, peer: int, link: PeerLink) -> None:
        """Handle a new link to a peer.  Anything sent on an earlier link may have been lost."""
        if peer in self.links.by_peer:
            self.on_link_down(peer)
        self.links.add(peer, link)
        self.role_fence.report_to(peer)
        self.heartbeat.link_up(peer)
        for group, replica in self.replicas.items():
            replica.last_answer = None  # The leader waits for the answer to its first probe.
            if replica.leads:
                replica.raft.peer_reset(peer)
                self.work.to_collect[replica] = None
            self.work.to_pump[self.gateways[group]] = None
        self.raft_timers.campaign_early(peer)
        self.snapshots.sender.on_link_up(peer)
        self.users.report_to(peer)
        self.change_feed.link_up(peer)
        self.publisher.link_up(peer)
        self.questions.link_up(peer)

    def on_link_down(self, peer: int) -> None:
        """Handle the loss of the link to a peer, whether the peer or the network failed."""
        if not self.links.remove(peer):
            return
        now_ms = self.context.now_ms()
        for replica in self.replicas.values():
            # A promise not to vote that was made on this link must outlast the link.
            replica.raft.consult_liveness()
        self.reachability.link_down(peer)
        self.heartbeat.link_down(peer, now_ms)
        self.blocked_keys.link_down(peer)
        self.change_feed.link_down(peer)
        self.publisher.link_down(peer)
        self.progress.link_down(peer)
        for replica in self.replicas.values():
            replica.raft.peer_lost(peer)
            if replica.raft.leader_id == peer:
                replica.raft.leader_lost(now_ms)
                self.work.stepped(replica)
        self.work.to_pump.update(dict.fromkeys(self.gateways[group] for group in self.replicas))
        self.work.to_pump.update(self.work.unanswered)
        self.questions.link_down(peer)

    def tick(self) -> None:
        """Run the timer-driven work: elections, heartbeats, timeouts and periodic jobs."""
        now_ms, awake = self.context.now_ms(), self.context.awake
        request_clock = self.context.request_clock
        busy = self.liveness.busy_peers(now_ms)
        was_paused = request_clock.tick(now_ms, peer_is_busy=bool(busy) and self.requests.depends_on(busy))
        if was_paused:
            self.heartbeat.resume(self.replicas.values(), now_ms)
        if self._flush_cycle.is_muted:
            self.on_durable()
        self.links.release_deferred()
        awake.tick(now_ms)
        self.raft_timers.tick(now_ms)
        self._log.maintain(now_ms)
        if now_ms - self._beat_ms >= self.heartbeat.interval_ms - TICK_MS / 2:
            self._beat_ms = now_ms
            for leader in self.requests.late_leaders():
                self.heartbeat.watch(leader)
            self.heartbeat.beat(now_ms)
            if was_paused:
                # A second pause is excused only after new contact, and it may begin before this turn ends.
                self.heartbeat.flush()
                self.links.flush()
            self.reachability.beat(self.topology.cluster.members)
        if awake.replicas or not self.context.scheduler.idle:
            self.doze.rouse(now_ms)
        if not self.doze.skips_chores(now_ms):
            self.context.scheduler.tick()
            self._chores.run(now_ms)

    # ---- the driver's questions ----

    @property
    def idle(self) -> bool:
        """Whether the node has no work in progress that needs frequent ticks."""
        return (
            self.requests.drained
            and not (
                self.work.to_free
                or self.work.to_apply
                or self.raft_timers.was_thrifty
                or self.links.has_deferred
            )
            and self.snapshots.idle
            and self.memory.idle
            and self.migrations.idle
            and self.divisions.idle
            and self.context.scheduler.idle
            and self.context.transactions.idle
        )

    def doze_if_possible(self) -> bool:
        """Start or continue dozing after a tick if the node is idle, and return whether it dozes."""
        doze, now_ms = self.doze, self.context.now_ms()
        if self.context.awake.replicas or not self.raft_timers.allow_sleep(now_ms):
            doze.rouse(now_ms)
        elif not doze.has_skipped:
            feed = self.change_feed
            if self.idle and not (
                feed.is_listening or self.blocked_keys.wait_queues or self.context.stopping
            ):
                doze.begin_if_quiet(now_ms)
            else:
                doze.rouse(now_ms)
        return doze.is_on

    @property
    def drained(self) -> bool:
        """Whether every request was answered, every transaction has ended, and the topology is saved."""
        return self.requests.drained and self.context.transactions.idle and not self.topology.cache.is_saving

    def announce_stop(self) -> None:
        """Report from now on that this node is stopping, to its peers and in its status and checks."""
        if not self.context.stop_announced:
            self.context.stop_announced = True
            self.heartbeat.open_round()  # Peers must send neither leaderships nor clients here.

    def hand_over(self, *, keeps_serving: bool = False) -> bool:
        """Transfer leaderships to live voters for a graceful stop.

        Return True once no group is left that another voter could take over.  A node that is `drained` also
        waits until its peers know that it has nothing left to publish.
        """
        self.announce_stop()
        if not (keeps_serving or self.context.stopping):
            self.context.stopping = True
            self.topology.cache.try_to_save()
        is_known = keeps_serving or not self.drained or self.publications.take_leave()
        return self.leader_balance.hand_over() and is_known

    def close(self) -> None:
        """Cancel all of the node's tasks."""
        self.context.scheduler.close()
