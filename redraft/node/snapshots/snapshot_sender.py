"""Helps followers that are too far behind for the log: sends each a snapshot, and pins the log after it.

A follower gets the files of the store if it can use them, and otherwise the common format.  Up to
SNAPSHOT_SENDS_MAX transfers make progress at once, each in a task, and the other followers wait.

A pin lasts while the snapshot is sent and installed, and while the follower takes the entries that were
written meanwhile.  Otherwise the follower would need the next snapshot as soon as it has one.  A pin ends
when another node leads, when the follower has been out of reach for `ABSENCE_MS`, or when the logs get too
large (`log_compactor`).  It outlasts an election that the same node wins: a stall of a second must not undo
minutes of work.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping
from functools import partial
from typing import Final

from msgspec import Struct

from redraft.base.limits import SNAPSHOT_SENDS_MAX, SNAPSHOT_STALLED_MS
from redraft.commands.semantics import RELEASE_0_3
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
"""How long a snapshot and the log after it are kept for a follower without a link."""
RETRY_MS: Final = 2000.0
"""How long a follower waits after its second failed transfer, and after later ones."""

log = logging.getLogger("redraft.node")


class _Follower(Struct):
    replica: Replica
    peer: int
    sending: SingleTask
    reached_ms: float
    takes_files: bool = True
    retry_ms: float = 0.0
    installed_index: int | None = None
    """The last entry in its snapshot, once it has that."""

    @property
    def key(self) -> tuple[int, int]:
        return self.replica.group.group_id, self.peer


def _lacks_a_voter(replica: Replica) -> bool:
    """Whether a voter is unreachable or needs a snapshot, so that the group's transfers are repairs."""
    return any(
        not progress.reachable or progress.state is ProgressState.SNAPSHOT
        for peer, progress in replica.raft.progress.items()
        if replica.raft.configuration.is_voter(peer)
    )


class SnapshotSender:
    """Keeps a node's lagging followers and their transfers, by group and peer."""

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
        """Go on with the snapshot that a follower is getting since an earlier term, or queue it for one."""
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
        """Return the bytes that have arrived and the size by follower, for the snapshots that have begun."""
        return {
            each.peer: (each.acked, max(each.acked, each.source.size))
            for each in self._transfers.values()
            if each.group == group and each.source.header is not None
        }

    # ---- the task ----

    def _send(self, follower: _Follower) -> None:
        replica, peer, key = follower.replica, follower.peer, follower.key
        knows_files = min(self._context.semantics, self._links.semantics(peer)) >= RELEASE_0_3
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
            if source.error:  # It may be the files that fail.
                follower.takes_files = False
            return
        log.info("group %d: node %d has the snapshot of entry %d", *key, source.index)
        follower.installed_index = source.index
        replica.raft.snapshot_finished(peer, source.index)
        self._work.stepped(replica)

    # ---- what followers say ----

    def on_reply(self, peer: int, group: int, message: InstallSnapshotReply) -> None:
        """Take a follower's word on how much it has."""
        if (group, peer) in self._transfers:
            self._transfers[group, peer].deliver(message)

    def on_refusal(self, peer: int, group: int, message: SnapshotRefusal) -> None:
        """Fall back to the common format for a follower that can't use the files."""
        transfer = self._transfers.get((group, peer))
        if transfer is not None and transfer.transfer_id == message.transfer_id:
            text = "group %d: node %d can't use the engine's files, sending the common format: %.200s"
            log.info(text, group, peer, message.why)
            transfer.source.is_suspect = transfer.sent > 0
            self._followers[group, peer].takes_files = False
            self._followers[group, peer].sending.cancel()

    def on_link_up(self, peer: int) -> None:
        """Repeat the offers: what was on the old link is lost, and the peer may run another release now."""
        for transfer in list(self._transfers.values()):
            if transfer.peer == peer:
                transfer.offer_again()

    # ---- periodic work ----

    def review_followers(self) -> None:
        """Forget the followers that are gone or have caught up, and begin the transfers that have a turn."""
        for follower in list(self._followers.values()):
            self._review(follower, self._context.now_ms())
            if follower.key in self._followers and self._has_turn(follower, self._context.now_ms()):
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
                follower.sending.cancel()  # After an election it may need no snapshot.
                tail_index = replica.raft.log.tail_index(
                    tail_bytes(self._context.config, len(self._replicas))
                )
                if follower.installed_index is None or progress.match_index >= tail_index:
                    self._forget(follower)

    def _has_turn(self, follower: _Follower, now_ms: float) -> bool:
        """None is begun for a follower without a link: it would be too old for the node that replaces it."""
        if not awaits_snapshot(follower.replica, follower.peer, self._links):
            return False
        moving = sum(now_ms - each.advanced_ms < SNAPSHOT_STALLED_MS for each in self._transfers.values())
        has_room = moving < SNAPSHOT_SENDS_MAX or follower.replica.group.group_id == TOPOLOGY_GROUP
        return has_room and now_ms >= follower.retry_ms

    def announce_floor(self) -> None:
        """Tell the followers that clients are being served, and how fast their snapshots must be anyway."""
        pacer = self._context.pacer
        for (group, peer), transfer in self._transfers.items() if pacer.has_clients else ():
            floor = max(pacer.log_floor, REPAIR_BYTES_PER_S if _lacks_a_voter(transfer.source.replica) else 0)
            pacer.raise_floor(floor)
            if self._links.semantics(peer) >= RELEASE_0_3:
                self._links.send(peer, group, SnapshotFloor(floor))

    # ---- pins ----

    def pinned_index(self, group: int) -> int | None:
        """Return the entry after which followers still need a group's log."""
        pins = (self._pin_of(each) for (of, _peer), each in self._followers.items() if of == group)
        return min((pin for pin in pins if pin is not None), default=None)

    def _pin_of(self, follower: _Follower) -> int | None:
        transfer, progress = self._transfers.get(follower.key), progress_of(follower.replica, follower.peer)
        index = follower.installed_index if transfer is None else transfer.source.index
        return index if index is None or progress is None else max(index, progress.match_index)

    def give_up(self, group: int, index: int, why: str) -> None:
        """Let the followers start over that need some of a group's log through `index`."""
        for (of, _peer), follower in list(self._followers.items()):
            if of == group and (pin := self._pin_of(follower)) is not None and pin < index:
                self._give_up(follower, why)

    def _give_up(self, follower: _Follower, why: str) -> None:
        """Raft probes the follower again, and asks for another snapshot if need be."""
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
