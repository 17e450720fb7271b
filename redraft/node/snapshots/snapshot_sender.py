"""Sends snapshots to followers that are too far behind for the log, and retains the log after each.

A follower receives the store's files if it can use them.  It receives the engine-independent format instead
if it rejects the files, or if they are unreadable or mostly garbage.  Each transfer is a task, and at most
`SNAPSHOT_SENDS_MAX` make progress at once.  The topology group never waits, and stalled transfers don't
count.

The log is *pinned* until the follower has installed the snapshot and caught up, since it would otherwise need
another snapshot right away.  A pin ends early if the follower is unreachable for `ABSENCE_MS`, or the logs
grow too large (`log_compactor`).  A transfer also starts over before its files fill this node's disk.  The
follower then keeps the files that the store still has, so each attempt has less to send.

A snapshot is committed state, so a transfer belongs to its two ends and outlasts a change of leader:

1. Every second, the leader tells the other voters the pin and the sender (`SnapshotNotice`).  They pin their
   logs too, until a leader has not repeated the notice for `NOTICE_MS`.
2. A node that doesn't lead sends only while the notices name it.  After a restart they make it resume, so
   it keeps its log until they can have come.  It repeats the notice itself as long as the follower answers,
   and withdraws it if the transfer fails.
3. A leader that inherits a notice waits for that sender.  It starts over if it lacks the log, or if the
   sender stays silent for longer than a restart and a repetition of its work would take.  While the group
   has no quorum without the follower, it doesn't allow for a restart.

Notices affect only progress.  What a follower may install is decided by `redraft.raft.install_snapshot`.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping
from functools import partial
from typing import Final

from msgspec import Struct

from redraft.base.limits import SNAPSHOT_SENDS_MAX, SNAPSHOT_STALLED_MS
from redraft.node.hosting.jobs import SingleTask
from redraft.node.peers.peer_links import Links
from redraft.node.requests.pending_work import PendingWork
from redraft.node.runtime.context import NodeContext
from redraft.node.runtime.disk_room import DiskRoom
from redraft.node.runtime.measurements import LongOperation
from redraft.node.runtime.pacer import FLOOR_BYTES_PER_S, REPAIR_BYTES_PER_S, floor_of_copy
from redraft.node.runtime.scheduler import defer
from redraft.node.snapshots.log_compactor import tail_bytes
from redraft.node.snapshots.outgoing_snapshot import (
    OutgoingSnapshot,
    StartOverError,
    may_send,
    progress_of,
)
from redraft.node.snapshots.snapshot_sources import SnapshotSources, StreamSource
from redraft.node.transport.snapshot_messages import SnapshotFloor, SnapshotNotice, SnapshotRefusal
from redraft.raft.messages import InstallSnapshotReply
from redraft.raft.progress import Progress, ProgressState
from redraft.replica.replica import Replica
from redraft.topology.state import TOPOLOGY_GROUP

ABSENCE_MS: Final = 60_000.0
"""How long a snapshot and the log after it are kept for a disconnected follower."""
RETRY_MS: Final = 2000.0
"""The delay before restarting a snapshot transfer, from a follower's second failure onward."""
VIEW_WAIT_MS: Final = 30_000
"""How long a repair waits for a digest or a backup to finish reading the group."""
NOTICE_MS: Final = 5000
"""How long a notice stays in force, and how long a leader usually waits for a silent sender."""
OUTAGE_MS: Final = 1500
"""The shortest wait for a silent sender while the group has no quorum.  Notices come every second."""
RESTART_MS: Final = 10_000
"""How long a leader waits for a sender of files to restart, on top of the time to send them again."""

log = logging.getLogger("redraft.node")


class _Follower(Struct):
    replica: Replica
    peer: int
    sending: SingleTask
    notice: SnapshotNotice
    """What this node knows apart from a transfer of its own: the last notice, or the installed snapshot."""
    reached_ms: float
    heard_ms: float
    """When the last notice arrived, or when none was last expected."""
    takes_files: bool = True
    has_sent: bool = False
    retry_ms: float = 0.0

    @property
    def key(self) -> tuple[int, int]:
        return self.replica.group.group_id, self.peer

    @property
    def has_other_sender(self) -> bool:
        return self.notice.sender not in {0, self.replica.raft.node_id}


def _lacks_a_voter(replica: Replica) -> bool:
    """Return whether a voter is unreachable or needs a snapshot, which makes transfers urgent repairs."""
    return any(
        not progress.reachable or progress.state is ProgressState.SNAPSHOT
        for peer, progress in replica.raft.progress.items()
        if replica.raft.configuration.is_voter(peer)
    )


def _resend_ms(arrived_bytes: int) -> float:
    return 1000 * arrived_bytes / FLOOR_BYTES_PER_S


def _patience_ms(replica: Replica, notice: SnapshotNotice) -> float:
    """Return how long a leader waits for another sender that has fallen silent."""
    raft = replica.raft
    in_sync = {
        peer
        for peer, progress in raft.progress.items()
        if progress.reachable and progress.state is ProgressState.REPLICATE
    }
    if raft.configuration.is_quorum({raft.node_id, *in_sync}):
        return notice.wait_ms
    return min(notice.wait_ms, max(OUTAGE_MS, _resend_ms(notice.arrived_bytes)))


class SnapshotSender:
    """Tracks the followers that need snapshots, and runs this node's transfers to them."""

    def __init__(
        self,
        context: NodeContext,
        replicas: Mapping[int, Replica],
        *,
        sources: SnapshotSources,
        links: Links,
        work: PendingWork,
        room: DiskRoom,
    ) -> None:
        self._context = context
        self._replicas = replicas
        self._sources = sources
        self._links = links
        self._work = work
        self._room = room
        self._followers: dict[tuple[int, int], _Follower] = {}
        self._transfers: dict[tuple[int, int], OutgoingSnapshot] = {}
        self._budget = context.pacer.budget()

    def begin(self, replica: Replica, peer: int) -> None:
        """Queue a snapshot for a follower, or resume the transfer that began in an earlier term."""
        key = replica.group.group_id, peer
        transfer, progress = self._transfers.get(key), progress_of(replica, peer)
        follower = self._followers.get(key)
        if follower is None or follower.replica is not replica or not (transfer or follower.has_other_sender):
            self._add(replica, peer)
        elif transfer is not None and progress is not None:
            transfer.source.index_min = max(transfer.source.index_min, progress.snapshot_index)
            transfer.offer_again()

    def _add(self, replica: Replica, peer: int) -> _Follower:
        key, now_ms = (replica.group.group_id, peer), self._context.now_ms()
        if key in self._followers:
            self._forget(self._followers[key])
        sending = SingleTask(self._context.scheduler, self._send)
        follower = self._followers[key] = _Follower(
            replica, peer, sending, SnapshotNotice(peer), now_ms, now_ms
        )
        return follower

    def arrived_bytes(self, group: int, peer: int) -> int:
        """Return how much of a snapshot a follower has received, from this node or another.

        The number keeps growing slowly while the follower verifies the snapshot.
        """
        follower = self._followers.get((group, peer))
        return self._notice_of(follower).arrived_bytes if follower else 0

    def progress(self, group: int) -> dict[int, tuple[int, int]]:
        """Return the acknowledged and total bytes of a group's outgoing snapshots, keyed by follower."""
        return {
            each.peer: (each.acked, max(each.acked, each.source.size))
            for each in self._transfers.values()
            if each.group == group and each.source.header is not None
        }

    def waiting_repairs(self) -> list[Replica]:
        """Return the replicas that lack a voter, and whose stream has waited `VIEW_WAIT_MS` to begin."""
        since_ms = self._context.now_ms() - VIEW_WAIT_MS
        sources = (each.source for each in self._transfers.values() if each.advanced_ms < since_ms)
        streams = (each for each in sources if isinstance(each, StreamSource) and each.header is None)
        return [each.replica for each in streams if _lacks_a_voter(each.replica)]

    # ---- the task ----

    def _send(self, follower: _Follower) -> None:
        replica, peer, key = follower.replica, follower.peer, follower.key
        follower.has_sent = True
        # The other voters can pin only the log that they have kept, which may be no more than its tail.
        recent_index = replica.raft.log.tail_index(self._tail_bytes // 2)
        index_min = replica.raft.progress[peer].snapshot_index if replica.leads else follower.notice.index
        index_min = max(index_min, min(recent_index, replica.applier.applied_index))
        source = self._sources.open(replica, index_min, files_to=peer if follower.takes_files else 0)
        defer(source.close)
        transfer = self._transfers[key] = OutgoingSnapshot(
            self._context, peer, source, self._links, self._budget, all_outgoing=self._transfers.values()
        )
        defer(partial(self._transfers.pop, key))
        self._send_notices()
        try:
            if not transfer.send():
                follower.takes_files = False
                self._withdraw(follower)
                return
        except StartOverError as error:
            self._count_restart(follower, str(error))
            follower.retry_ms = self._context.now_ms() + (RETRY_MS if follower.retry_ms else 1)
            # The files may be the cause of an error.  If a stream wasn't taken either, they may fit by now.
            if source.error:
                follower.takes_files = isinstance(source, StreamSource) and not transfer.acked
            self._withdraw(follower)
            return
        log.info("group %d: node %d has the snapshot of entry %d", *key, source.index)
        follower.notice = SnapshotNotice(peer, source.index)
        replica.raft.snapshot_finished(peer, source.index)
        self._work.stepped(replica)

    def _withdraw(self, follower: _Follower) -> None:
        """Tell the leader, if that is another node, not to wait for this node's transfer any longer."""
        leader = follower.replica.raft.leader_id
        if leader and not follower.replica.leads:
            self._links.send(leader, follower.key[0], SnapshotNotice(follower.peer))

    @property
    def _tail_bytes(self) -> int:
        return tail_bytes(self._context.config, self._room, len(self._replicas))

    # ---- messages ----

    def on_notice(self, peer: int, group: int, notice: SnapshotNotice) -> None:
        """Note a follower's pin and sender.  A leader listens only to the sender that it is waiting for."""
        replica, follower = self._replicas.get(group), self._followers.get((group, notice.follower))
        if replica is None or (replica.leads and not (follower and follower.notice.sender == peer)):
            return
        follower = follower or self._add(replica, notice.follower)
        follower.notice, follower.heard_ms = notice, self._context.now_ms()
        if peer == replica.raft.leader_id and notice.sender != self._context.node_id:
            follower.sending.cancel()

    def on_reply(self, peer: int, group: int, message: InstallSnapshotReply) -> None:
        """Handle a follower's acknowledgment of snapshot data."""
        if (group, peer) in self._transfers:
            self._transfers[group, peer].deliver(message)

    def on_refusal(self, peer: int, group: int, message: SnapshotRefusal) -> None:
        """Fall back to the engine-independent format for a follower that rejected the store's files."""
        transfer = self._transfers.get((group, peer))
        if transfer is not None and transfer.transfer_id == message.transfer_id:
            text = "group %d: node %d can't use the engine's files, sending the common format: %.200s"
            log.info(text, group, peer, message.why)
            transfer.source.is_suspect = transfer.sent > 0
            self._followers[group, peer].takes_files = False
            self._followers[group, peer].sending.cancel()
            self._withdraw(self._followers[group, peer])

    def on_link_up(self, peer: int) -> None:
        """Repeat offers and notices to a reconnected peer, which may have lost chunks or restarted."""
        self._send_notices()
        for transfer in list(self._transfers.values()):
            if transfer.peer == peer:
                transfer.offer_again()

    # ---- periodic work ----

    def review_followers(self) -> None:
        """Forget followers that are gone or have caught up, and start waiting transfers where possible."""
        for follower in list(self._followers.values()):
            self._review(follower, self._context.now_ms())
            if follower.key in self._followers and self._may_start(follower, self._context.now_ms()):
                follower.sending.start(follower)

    def _review(self, follower: _Follower, now_ms: float) -> None:
        replica, (group, peer) = follower.replica, follower.key
        progress = progress_of(replica, peer)
        if self._replicas.get(group) is not replica or (replica.leads and progress is None):
            self._forget(follower)
        elif replica.raft.leader_id and not replica.leads:
            follower.reached_ms = now_ms
            if now_ms - follower.heard_ms > NOTICE_MS:
                self._forget(follower)
        elif progress is None or not (progress.reachable and peer in self._links.by_peer):
            follower.heard_ms = now_ms
            if now_ms - follower.reached_ms > ABSENCE_MS:
                self._give_up(follower, f"it has been unreachable for {ABSENCE_MS / 1000:.0f} s")
        else:
            follower.reached_ms = now_ms
            self._review_as_leader(follower, progress, now_ms)

    def _review_as_leader(self, follower: _Follower, progress: Progress, now_ms: float) -> None:
        pin, notice = self._pin_of(follower), follower.notice
        if progress.state is ProgressState.REPLICATE:
            follower.notice = SnapshotNotice(follower.peer, pin or 0)
            # After an election, the follower may turn out not to need a snapshot.
            follower.sending.cancel()
            if pin is None or progress.match_index >= follower.replica.raft.log.tail_index(self._tail_bytes):
                self._forget(follower)
        elif not follower.has_other_sender:
            follower.heard_ms = now_ms
        elif progress.state is ProgressState.SNAPSHOT:
            if pin is None:
                self._give_up(follower, f"the log after the snapshot from node {notice.sender} is compacted")
            elif now_ms - follower.heard_ms > _patience_ms(follower.replica, notice):
                self._give_up(follower, f"node {notice.sender} has stopped sending it")

    def _may_start(self, follower: _Follower, now_ms: float) -> bool:
        """Return whether a snapshot transfer to this follower may start now.

        No snapshot is started for a disconnected follower, because it would be stale by the time it was used.
        """
        replica = follower.replica
        if replica.leads:
            is_own = not follower.has_other_sender
        else:  # A restarted sender resumes, but after a failure the next attempt is the leader's.
            is_own = follower.notice.sender == replica.raft.node_id and not follower.has_sent
        if not (is_own and may_send(replica, follower.peer, self._links)):
            return False
        moving = sum(now_ms - each.advanced_ms < SNAPSHOT_STALLED_MS for each in self._transfers.values())
        has_room = moving < SNAPSHOT_SENDS_MAX or follower.replica.group.group_id == TOPOLOGY_GROUP
        return has_room and now_ms >= follower.retry_ms and not self._gives_way(follower, now_ms)

    def _gives_way(self, follower: _Follower, now_ms: float) -> bool:
        """Return whether a voter, which might discard its state, must wait for one that has none.

        A transfer that has stalled or failed holds nobody up, because the group may need the waiting voter.
        """
        replica, raft = follower.replica, follower.replica.raft
        stateless = {peer for peer, progress in raft.progress.items() if progress.is_stateless}
        if follower.peer in stateless or not raft.configuration.is_voter(follower.peer):
            return False
        for peer in filter(raft.configuration.is_voter, stateless):
            key = replica.group.group_id, peer
            other, transfer = self._followers.get(key), self._transfers.get(key)
            is_own = other is not None and not (other.retry_ms or other.has_other_sender)
            is_stalled = transfer is not None and now_ms - transfer.advanced_ms >= SNAPSHOT_STALLED_MS
            if is_own and not is_stalled and may_send(replica, peer, self._links):
                return True
        return False

    def announce(self) -> None:
        """Repeat what other nodes must know about transfers, and probe the followers of other senders."""
        self._send_notices()
        self._announce_floor()
        for follower in self._followers.values():
            if follower.has_other_sender and follower.replica.leads:
                follower.replica.raft.probe_snapshot(follower.peer)
                self._work.stepped(follower.replica)

    def _send_notices(self) -> None:
        for (group, peer), follower in self._followers.items():
            replica, transfer = follower.replica, self._transfers.get((group, peer))
            is_sending = transfer is not None and self._context.now_ms() - transfer.answered_ms < NOTICE_MS
            if (replica.leads or is_sending) and (notice := self._notice_of(follower)).index:
                for voter in replica.raft.configuration.voters:
                    if voter != peer:
                        self._links.send(voter, group, notice)

    def _notice_of(self, follower: _Follower) -> SnapshotNotice:
        transfer = self._transfers.get(follower.key)
        if transfer is None:
            return follower.notice
        wait_ms = NOTICE_MS
        if transfer.source.store and transfer.acked:  # Only files outlast a restart of their sender.
            wait_ms = int(min(RESTART_MS + _resend_ms(transfer.acked), ABSENCE_MS))
        arrived = transfer.acked + transfer.verified_steps
        return SnapshotNotice(follower.peer, transfer.source.index, self._context.node_id, arrived, wait_ms)

    def _announce_floor(self) -> None:
        """While this node has clients, tell snapshot receivers to pace themselves, and the minimum rate."""
        pacer = self._context.pacer
        for (group, peer), transfer in self._transfers.items() if pacer.has_clients else ():
            source, replica = transfer.source, transfer.source.replica
            has_too_few = len(replica.raft.configuration.voters) < len(replica.group.voters)
            floor = max(
                int(pacer.log_floor * transfer.log_factor),
                REPAIR_BYTES_PER_S if has_too_few or _lacks_a_voter(replica) else 0,
                floor_of_copy(source.size, as_files=source.store is not None),
            )
            pacer.raise_floor(floor)
            self._links.send(peer, group, SnapshotFloor(floor))

    # ---- pins ----

    def pinned_index(self, group: int) -> int | None:
        """Return the index after which followers being sent snapshots need a group's log, or None."""
        is_new = self._context.now_ms() - self._context.started_ms < NOTICE_MS
        if is_new and self._sources.storage.has_earlier_copy(group):
            return self._replicas[group].raft.log.first_index - 1  # A notice may yet ask to resume it.
        pins = (self._pin_of(each) for (of, _peer), each in self._followers.items() if of == group)
        return min((pin for pin in pins if pin is not None), default=None)

    def _pin_of(self, follower: _Follower) -> int | None:
        transfer, progress = self._transfers.get(follower.key), progress_of(follower.replica, follower.peer)
        index = follower.notice.index
        may_resume = follower.notice.sender == self._context.node_id
        if transfer is not None and (transfer.source.header or not may_resume):
            index = transfer.source.index
        if index and progress is not None:
            index = max(index, progress.match_index)
        return index if transfer or index >= max(follower.replica.raft.log.first_index - 1, 1) else None

    def give_up(self, group: int, index: int, why: str) -> None:
        """Restart the transfers of followers that still need any of a group's entries up to `index`."""
        for (of, _peer), follower in list(self._followers.items()):
            if of == group and (pin := self._pin_of(follower)) is not None and pin < index:
                self._give_up(follower, why)

    def _give_up(self, follower: _Follower, why: str) -> None:
        """Abandon a transfer.  Raft then probes the follower, and requests a new snapshot if necessary."""
        if follower.key in self._transfers or (follower.replica.leads and follower.notice.index):
            self._count_restart(follower, why)
        self._forget(follower)
        follower.replica.raft.snapshot_finished(follower.peer, 0)
        self._work.stepped(follower.replica)

    def _forget(self, follower: _Follower) -> None:
        del self._followers[follower.key]
        follower.sending.cancel()

    def _count_restart(self, follower: _Follower, why: str) -> None:
        subject = f"group {follower.replica.group.group_id}, node {follower.peer}"
        self._context.measurements.started_over(LongOperation.SNAPSHOT, subject, why)
