"""Sends snapshots to followers that are too far behind for the log, and retains the log after each.

A follower receives the store's files if it can use them.  It receives the engine-independent format instead
if it rejects the files, or if they are unreadable or mostly garbage.  Each transfer is a task, and at most
`SNAPSHOT_SENDS_MAX` make progress at once.  The topology group never waits, and stalled transfers don't
count.

The log is *pinned* until the follower has installed the snapshot and caught up, since it would otherwise need
another snapshot right away.  A pin ends early if another node becomes leader, the follower is unreachable for
`ABSENCE_MS`, or the logs grow too large (`log_compactor`).  It survives an election that the same node wins,
so that a one-second stall doesn't waste minutes of work.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping
from functools import partial
from typing import Final

from msgspec import Struct

from redraft.base.limits import SNAPSHOT_SENDS_MAX, SNAPSHOT_STALLED_MS
from redraft.commands.gates import SNAPSHOT_OFFERS
from redraft.node.hosting.jobs import SingleTask
from redraft.node.peers.peer_links import Links
from redraft.node.requests.pending_work import PendingWork
from redraft.node.runtime.context import NodeContext
from redraft.node.runtime.measurements import LongOperation
from redraft.node.runtime.pacer import REPAIR_BYTES_PER_S
from redraft.node.runtime.scheduler import defer
from redraft.node.snapshots.log_compactor import tail_bytes
from redraft.node.snapshots.outgoing_snapshot import (
    OutgoingSnapshot,
    StartOverError,
    awaits_snapshot,
    progress_of,
)
from redraft.node.snapshots.snapshot_sources import SnapshotSources
from redraft.node.transport.snapshot_messages import SnapshotFloor, SnapshotRefusal
from redraft.raft.messages import InstallSnapshotReply
from redraft.raft.progress import ProgressState
from redraft.replica.replica import Replica
from redraft.topology.state import TOPOLOGY_GROUP

ABSENCE_MS: Final = 60_000.0
"""How long a snapshot and the log after it are kept for a disconnected follower."""
RETRY_MS: Final = 2000.0
"""The delay before restarting a snapshot transfer, from a follower's second failure onward."""

log = logging.getLogger("redraft.node")


class _Follower(Struct):
    replica: Replica
    peer: int
    sending: SingleTask
    reached_ms: float
    takes_files: bool = True
    retry_ms: float = 0.0
    installed_index: int | None = None
    """The index of the snapshot that the follower has installed, or None until it has done so."""

    @property
    def key(self) -> tuple[int, int]:
        return self.replica.group.group_id, self.peer


def _lacks_a_voter(replica: Replica) -> bool:
    """Return whether a voter is unreachable or needs a snapshot, which makes transfers urgent repairs."""
    return any(
        not progress.reachable or progress.state is ProgressState.SNAPSHOT
        for peer, progress in replica.raft.progress.items()
        if replica.raft.configuration.is_voter(peer)
    )


class SnapshotSender:
    """Tracks the followers that need snapshots from this node, and runs their transfers."""

    def __init__(
        self,
        context: NodeContext,
        replicas: Mapping[int, Replica],
        *,
        sources: SnapshotSources,
        links: Links,
        work: PendingWork,
    ) -> None:
        self._context = context
        self._replicas = replicas
        self._sources = sources
        self._links = links
        self._work = work
        self._followers: dict[tuple[int, int], _Follower] = {}
        self._transfers: dict[tuple[int, int], OutgoingSnapshot] = {}
        self._budget = context.pacer.budget()

    def begin(self, replica: Replica, peer: int) -> None:
        """Queue a snapshot for a follower, or resume the transfer that began in an earlier term."""
        key = replica.group.group_id, peer
        transfer, progress = self._transfers.get(key), progress_of(replica, peer)
        if transfer is None or transfer.source.replica is not replica:
            if key in self._followers:
                self._forget(self._followers[key])
            sending = SingleTask(self._context.scheduler, self._send)
            self._followers[key] = _Follower(replica, peer, sending, self._context.now_ms())
        elif progress is not None:
            transfer.source.index_min = max(transfer.source.index_min, progress.snapshot_index)
            transfer.offer_again()

    def progress(self, group: int) -> dict[int, tuple[int, int]]:
        """Return the acknowledged and total bytes of a group's outgoing snapshots, keyed by follower."""
        return {
            each.peer: (each.acked, max(each.acked, each.source.size))
            for each in self._transfers.values()
            if each.group == group and each.source.header is not None
        }

    # ---- the task ----

    def _send(self, follower: _Follower) -> None:
        replica, peer, key = follower.replica, follower.peer, follower.key
        knows_files = min(self._context.semantics, self._links.semantics(peer)) >= SNAPSHOT_OFFERS
        index_min = replica.raft.progress[peer].snapshot_index
        source = self._sources.open(replica, index_min, prefers_files=knows_files and follower.takes_files)
        defer(source.close)
        transfer = self._transfers[key] = OutgoingSnapshot(
            self._context, peer, source, self._links, self._budget, all_outgoing=self._transfers.values()
        )
        defer(partial(self._transfers.pop, key))
        try:
            if not transfer.send():
                follower.takes_files = False
                return
        except StartOverError as error:
            self._count_restart(follower, str(error))
            follower.retry_ms = self._context.now_ms() + (RETRY_MS if follower.retry_ms else 1)
            if source.error:  # The files may be the cause, so use the common format next time.
                follower.takes_files = False
            return
        log.info("group %d: node %d has the snapshot of entry %d", *key, source.index)
        follower.installed_index = source.index
        replica.raft.snapshot_finished(peer, source.index)
        self._work.stepped(replica)

    # ---- messages from followers ----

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

    def on_link_up(self, peer: int) -> None:
        """Repeat the snapshot offers to a reconnected peer, which may have lost chunks or changed release."""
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
            if peer in self.progress(group):
                self._count_restart(follower, "another node leads the group")
            self._forget(follower)
        elif progress is None or not (progress.reachable and peer in self._links.by_peer):
            if now_ms - follower.reached_ms > ABSENCE_MS:
                self._give_up(follower, f"it has been unreachable for {ABSENCE_MS / 1000:.0f} s")
        else:
            follower.reached_ms = now_ms
            if progress.state is ProgressState.REPLICATE:
                follower.installed_index = self._pin_of(follower)
                # After an election, the follower may turn out not to need a snapshot.
                follower.sending.cancel()
                tail_index = replica.raft.log.tail_index(
                    tail_bytes(self._context.config, len(self._replicas))
                )
                if follower.installed_index is None or progress.match_index >= tail_index:
                    self._forget(follower)

    def _may_start(self, follower: _Follower, now_ms: float) -> bool:
        """Return whether a snapshot transfer to this follower may start now.

        No snapshot is started for a disconnected follower, because it would be stale by the time it was used.
        """
        if not awaits_snapshot(follower.replica, follower.peer, self._links):
            return False
        moving = sum(now_ms - each.advanced_ms < SNAPSHOT_STALLED_MS for each in self._transfers.values())
        has_room = moving < SNAPSHOT_SENDS_MAX or follower.replica.group.group_id == TOPOLOGY_GROUP
        return has_room and now_ms >= follower.retry_ms

    def announce_floor(self) -> None:
        """While this node has clients, tell snapshot receivers to pace themselves, and the minimum rate."""
        pacer = self._context.pacer
        for (group, peer), transfer in self._transfers.items() if pacer.has_clients else ():
            floor = max(pacer.log_floor, REPAIR_BYTES_PER_S if _lacks_a_voter(transfer.source.replica) else 0)
            pacer.raise_floor(floor)
            if self._links.semantics(peer) >= SNAPSHOT_OFFERS:
                self._links.send(peer, group, SnapshotFloor(floor))

    # ---- pins ----

    def pinned_index(self, group: int) -> int | None:
        """Return the index after which followers being sent snapshots need a group's log, or None."""
        pins = (self._pin_of(each) for (of, _peer), each in self._followers.items() if of == group)
        return min((pin for pin in pins if pin is not None), default=None)

    def _pin_of(self, follower: _Follower) -> int | None:
        transfer, progress = self._transfers.get(follower.key), progress_of(follower.replica, follower.peer)
        index = follower.installed_index if transfer is None else transfer.source.index
        return index if index is None or progress is None else max(index, progress.match_index)

    def give_up(self, group: int, index: int, why: str) -> None:
        """Restart the transfers of followers that still need any of a group's entries up to `index`."""
        for (of, _peer), follower in list(self._followers.items()):
            if of == group and (pin := self._pin_of(follower)) is not None and pin < index:
                self._give_up(follower, why)

    def _give_up(self, follower: _Follower, why: str) -> None:
        """Abandon a transfer.  Raft then probes the follower, and requests a new snapshot if necessary."""
        if self._pin_of(follower) is not None:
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
