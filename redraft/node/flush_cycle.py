"""The flush cycle: acts on a node's inputs at the end of each event loop turn, in a safe order.

1. *Pump*: requests are combined into batches, which are proposed as entries or forwarded to the leader.
2. *Collect*: the output of the Raft cores is carried out.  Liveness messages go first, so that a peer knows
   which leader it supports before it is asked for a vote.  Raft messages follow, so that followers receive
   entries before the leader's log is synced (thesis §10.2.1).  The log is flushed last.  A message that
   promises durability is held back until the sync completes.
3. *Apply*: committed entries are applied, and confirmed reads are executed while the next read round is in
   flight.  The replies may release further requests, so steps 1 and 2 then run again.

A leader mutes the log while its own sync can't commit anything, and asks for its progress when a message or a
tick arrives.

The event loop never writes the log itself, not even with `io_submit`, which can also block on a hung disk.
At a thrifty leader of three nodes, a lone SET needs 19 system calls and a GET needs 9, not counting ticks and
the spare replica:

    Thread            Woken by                System calls                                Needed for
    leader            the request             epoll_wait, recv, send; futex for a write   both
    follower          the entry               epoll_wait, recv, futex                     SET
    both log writers  the batch               futex, pwrite, fdatasync; one write         SET
    follower          its sync                epoll_wait, send                            SET
    follower          the read round          epoll_wait, recv, send                      GET
    leader            the follower's answer   epoll_wait, recv, send                      both

Each log writer then updates the log's mark with another pwrite, for which nothing waits.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable
from enum import IntEnum
from math import inf
from typing import Final

from redraft.node.parts import NodeParts
from redraft.node.requests.pending_work import GroupQueues
from redraft.node.runtime import timers
from redraft.node.runtime.node_log import NodeLog
from redraft.raft.state import FOLLOWER, LEADER, Output
from redraft.replica.replica import Replica
from redraft.replica.slow_entries import SlowEntries
from redraft.topology.state import TOPOLOGY_GROUP

UNSYNCED_OUTPUTS_MAX: Final = 50_000
"""Once this many outputs wait for a hung disk, answers to the leaders' endless probes are dropped."""


class NextFlush(IntEnum):
    """When the flush cycle needs to run again."""

    ON_INPUT = 0
    """Flush again when input arrives or the next timer is due."""
    SOON = 1
    """Flush again within a fraction of a millisecond, even without input, because a batch is filling."""
    NOW = 2
    """Flush again immediately, because work remains."""


ON_INPUT, SOON, NOW = NextFlush


class FlushCycle:
    """Sends a node's messages, writes its log and applies its committed entries.

    Call `run` after every turn, and `release_durable` when the log writer reports progress.
    """

    def __init__(self, node: NodeParts, node_log: NodeLog, topology_applied: Callable[[], None]) -> None:
        self._topology_applied = topology_applied
        self._work = node.work
        self._gateways = node.gateways
        self._replicas = node.replicas
        self._now_ms = node.context.now_ms
        self._log = node_log
        self._links = node.links
        self._liveness = node.liveness
        self._heartbeat = node.heartbeat
        self._read_rounds = node.read_rounds
        self._reads = node.read_executor
        self._snapshots = node.snapshots
        self._eviction = node.eviction
        self._change_delivery = node.change_delivery
        self._topology = node.topology
        self._blocked_keys = node.blocked_keys
        self._context = node.context
        self._repairs_end = node_log.flush()
        """The log position just after the repairs that were written when the replicas were opened."""
        self._durable = 0
        self.is_muted = False
        """Whether the log doesn't report its progress, which the next message or tick must look up."""
        self._slow_entries = SlowEntries()
        self._awaiting_sync: deque[tuple[int, Replica, Output]] = deque()
        """Raft outputs that wait for a log sync, each with the log position that must be durable first."""

    def run(self) -> NextFlush:
        """Act on all inputs since the last call, and return when the next call is needed."""
        work, blocked_keys, rounds = self._work, self._blocked_keys, self._read_rounds
        # Wake clients before proposing the next entry, which reserves keys for those that are still blocked.
        if blocked_keys.due:
            blocked_keys.wake()
        if work.timers.due_ms < inf and (now_ms := self._now_ms()) >= work.timers.due_ms:
            work.timers.run(now_ms)
        if rounds.has_answers:
            rounds.confirm()
        if work.to_pump or work.to_collect or self._liveness.due or self._links.due:
            self._send()
        if work.to_apply:
            self._apply_entries()
        while rounds.confirmed:
            path, _ = rounds.confirmed.popitem()
            path.execute()
        if self._reads.is_due:
            self._reads.take_turn()
        if blocked_keys.due:
            blocked_keys.wake()
        if work.to_pump or work.to_collect or self._liveness.due or self._links.due:
            self._send()
        if self._reads.is_due or work.to_apply or work.to_pump:
            return NOW
        return SOON if work.timers.due_ms == timers.SOON else ON_INPUT

    def _send(self) -> None:
        """Batch the waiting requests, and carry out the Raft cores' output.

        Most turns have work for only one step, so each step is guarded to save a call.
        """
        work = self._work
        if work.to_pump:
            self._read_rounds.open_round = 0
            gateways, work.to_pump = work.to_pump, {}
            for gateway in gateways:
                if gateway.group_id in self._gateways:  # A timer may outlive its group.
                    self._gateways[gateway.group_id].pump()
                if gateway.replica is not None:
                    work.to_collect[gateway.replica] = None
        if self._liveness.due:
            self._heartbeat.flush()
        if work.to_collect:
            self._collect()
        if self._links.due:
            self._links.flush()

    def _collect(self) -> None:
        work, links = self._work, self._links
        replicas, work.to_collect = work.to_collect, {}
        outputs: list[tuple[Replica, Output]] = []
        wrote, needs_answers = False, True
        for replica in replicas:
            replica.wake_ms = 0.0  # The replica's Raft deadline may have changed.
            if replica.quiet_periods:
                self._context.awake.wake(replica)
            raft = replica.raft
            output = raft.take_output()
            if output is None:
                continue
            group = replica.group.group_id
            for peer, message in output.messages:
                links.send(peer, group, message)
            for peer in output.needs_snapshot:
                self._snapshots.sender.begin(replica, peer)
            waits_for_sync = output.wrote or (
                output.messages_after_sync and len(self._awaiting_sync) < UNSYNCED_OUTPUTS_MAX
            )
            if waits_for_sync:
                outputs.append((replica, output))
                wrote = wrote or output.wrote
                # A leader's own sync commits nothing before a follower has answered.
                needs_answers &= (
                    raft.role is LEADER
                    and len(raft.configuration.voters) > 1
                    and not output.messages_after_sync
                )
            if replica.applier.applied_index < raft.commit_index:
                work.to_apply[self._gateways[group]] = None
        if outputs:
            if links.due:
                links.flush()  # Send first, because the log writer may take over this core when it wakes.
            if self.is_muted:
                self.release_durable()
            if needs_answers and not self._awaiting_sync:
                self.is_muted = True
                self._log.mute()
            position = self._log.flush()
            for replica, output in outputs:
                self._awaiting_sync.append((position, replica, output))
                if output.wrote and (prefetch := self._gateways[replica.group.group_id].prefetch) is not None:
                    prefetch.look_ahead()
            if not wrote and len(self._awaiting_sync) == len(outputs):
                # No sync is outstanding, except possibly for the repairs made at startup.
                is_repaired = self._durable >= self._repairs_end
                self.release_durable(position if is_repaired else None)

    def release_durable(self, durable: int | None = None) -> None:
        """Send the messages that waited for the log, and notify Raft.  By default, ask the log how far it is.

        Raises StorageFailedError if a write or sync has failed.
        """
        if durable is None:
            durable, self.is_muted = self._log.take_durable(), False
        awaiting_sync, self._durable = self._awaiting_sync, durable
        while awaiting_sync and awaiting_sync[0][0] <= durable:
            _position, replica, output = awaiting_sync.popleft()
            group = replica.group.group_id
            if self._replicas.get(group) is not replica:
                continue  # The replica was removed in the meantime.
            for peer, message in output.messages_after_sync:
                # The answer to a mere commit index repeats the last one, so it needn't wake the leader.
                is_repeated = not output.wrote and message == replica.last_answer
                (self._links.defer if is_repeated else self._links.send)(peer, group, message)
                replica.last_answer = message
            if output.wrote:
                raft, (index, term, saved_term) = replica.raft, output.stable
                replica.synced = index, term
                # Only leaders and candidates count their own log toward a quorum.
                if raft.role is not FOLLOWER and raft.durable(index, term, saved_term):
                    self._work.stepped(replica)

    def _announce_slow_entries(self, gateways: Iterable[GroupQueues]) -> None:
        """Send the commit index before applying a slow entry, so that followers apply it in parallel."""
        announced = False
        for gateway in gateways:
            replica = gateway.replica
            if (
                replica is not None
                and replica.raft.role is LEADER
                and self._slow_entries.is_next(replica, self._now_ms())
            ):
                self._send_commit_index(replica, replica.raft.progress)
                announced = True
        if announced:
            self._heartbeat.flush()
            self._collect()
            self._links.flush()

    def _send_commit_index(self, replica: Replica, peers: Iterable[int]) -> None:
        """Send followers the commit index now, instead of with the leader's next message."""
        for peer in peers:
            replica.raft.send_commit_index(peer)
        self._work.to_collect[replica] = None

    def _apply_entries(self) -> None:
        work, blocked_keys = self._work, self._blocked_keys
        # This call can add groups to `to_apply`, so it must precede the swap.
        self._announce_slow_entries(work.to_apply)
        gateways, work.to_apply = work.to_apply, {}
        for gateway in gateways:
            if (replica := gateway.replica) is None:
                continue
            if replica.quiet_periods:
                self._context.awake.wake(replica)
            if self._gateways[gateway.group_id].apply(replica):
                work.to_apply[gateway] = None
            applier = replica.applier
            if applier.disk is not None or applier.wants_digest:
                self._snapshots.applied(replica)
            if gateway.group_id in self._eviction.shrinking:
                self._eviction.advance(gateway.group_id)
            if gateway.group_id == TOPOLOGY_GROUP:
                self._topology.applied()
                self._topology_applied()
                self._change_delivery.review()
            elif gateway.group_id in blocked_keys.wait_queues:
                blocked_keys.due[gateway.group_id] = None
            if applier.keyspace.capture is not None:
                self._change_delivery.applied(replica)
            if peers := self._context.transactions.applied(replica):
                self._send_commit_index(replica, peers)
