"""Receives snapshots, staging each beside the replica's state before installing it.

Invariants:

- A replica keeps its old state until the snapshot is durable, as a file or as a store with a checkpoint.  If
  the process dies just after that, it restarts from the snapshot and resets its log (`replica_loader`).
- The exception is a snapshot that fits only in place of the old state, which is then discarded first.
- A file that is not installed is not kept, because the log is compacted up to a group's newest file.  Its
  transfer lasts until the file is gone, because a split waits for that, and needs the group's older state.
- A snapshot never fills the disk.  Files that don't fit are refused, since the live keys may be smaller.
- A new replica must leave room for more data (`disk_room`), unless clients have lost their writes already.
- Received store files are read back in full before they are moved into place, where a restart would open
  them.
- A group receives one snapshot at a time, and at most `SNAPSHOT_RECEIVES_MAX` make progress at once.  The
  topology group never waits for that, and stalled transfers don't count.
- Only a leader's offer replaces the transfer of another node.

A corrupt chunk of a file is resent, whereas a corrupt stream starts over.  If the disk is nearly full, the
partial snapshot is discarded.
"""

from __future__ import annotations

import logging
from functools import partial
from pathlib import Path
from typing import Final

from redraft.base.errors import CorruptionError, StorageFailedError
from redraft.base.files import NO_SPACE
from redraft.base.limits import SNAPSHOT_RECEIVES_MAX, SNAPSHOT_STALLED_MS
from redraft.base.rare_states import reached
from redraft.node.hosting.hosted_replicas import HostedReplicas
from redraft.node.hosting.jobs import run_job
from redraft.node.hosting.replica_loader import ReplicaLoader
from redraft.node.hosting.transfer_directories import KEEP_MS
from redraft.node.peers.peer_links import Links
from redraft.node.runtime.context import NodeContext
from redraft.node.runtime.disk_account import Lent
from redraft.node.runtime.disk_room import COPY_MARGIN_BYTES, DiskRoom
from redraft.node.runtime.measurements import LongOperation
from redraft.node.runtime.pacer import FLOOR_BYTES_PER_S
from redraft.node.runtime.scheduler import Cancelled, defer, wait_until
from redraft.node.snapshots.copy_check import check_copy
from redraft.node.snapshots.incoming_snapshot import IncomingSnapshot, NoRoomError
from redraft.node.snapshots.log_compactor import reserve_bytes
from redraft.node.snapshots.received_files import check_file_list, receive_files
from redraft.node.transport.snapshot_messages import (
    DelegatedOffer,
    SnapshotOffer,
    SnapshotRefusal,
    StoreFileList,
)
from redraft.raft.configuration import Configuration
from redraft.raft.messages import InstallSnapshot, InstallSnapshotReply
from redraft.replica import statistics
from redraft.replica.apply import Applier
from redraft.replica.replica import Replica
from redraft.replica.snapshot_conversion import SnapshotLoader, encode_checkpoint
from redraft.storage.engine.disk_engine import DiskEngine
from redraft.storage.keyspace.budget import UNLIMITED
from redraft.storage.snapshot.format import Decoder, Header, SnapshotCorruptionError
from redraft.storage.snapshot.store import SnapshotStore
from redraft.topology.state import TOPOLOGY_GROUP

RETRY_MS: Final = 5000.0
"""How long a group ignores incoming snapshots after failing to store one, as on a full disk."""
LOADED_FACTOR: Final = 2
"""A store that is loaded from a stream may take this many times its size, with short values or `btree`."""

log = logging.getLogger("redraft.node")


class SnapshotReceiver:
    def __init__(
        self,
        context: NodeContext,
        hosted: HostedReplicas,
        *,
        store: SnapshotStore,
        loader: ReplicaLoader,
        links: Links,
        room: DiskRoom,
    ) -> None:
        self._context = context
        self._hosted = hosted
        self._store = store
        self._room = room
        self._loader = loader
        self._links = links
        self._budget = context.pacer.budget(is_capped=False)
        self.incoming: dict[int, IncomingSnapshot] = {}
        self._retry_ms: dict[int, float] = {}
        self._damaged: dict[int, tuple[int, int]] = {}
        """Maps each group to the (peer, transfer id) whose files were corrupt, to reject a repeated offer."""
        self._too_large: set[int] = set()
        """The groups whose files were refused for their size, since their last installation."""

    def progress(self, group: int) -> tuple[int, int] | None:
        """Return the received and total bytes of a group's incoming snapshot, or None if there is none."""
        incoming = self.incoming.get(group)
        if incoming is None:
            return None
        return incoming.offset, max(incoming.offset, 0 if incoming.is_installing else incoming.offer.size)

    @property
    def is_pausing(self) -> bool:
        """Whether a group ignores incoming snapshots, because it has failed to store one."""
        return self._context.now_ms() < max(self._retry_ms.values(), default=0.0)

    def drop(self, group: int) -> None:
        """Discard a group's partly received snapshot, unless it is already being installed."""
        if group in self.incoming and not self.incoming[group].is_installing:
            self.incoming[group].task.cancel()

    # ---- messages that the group's Raft core has accepted ----

    def on_message(self, peer: int, replica: Replica, message: InstallSnapshot | SnapshotOffer) -> None:
        """Handle a snapshot offer or chunk.  During an installation, the reply is deferred."""
        group, now_ms = replica.group.group_id, self._context.now_ms()
        current = self.incoming.get(group)
        if (current is not None and current.is_installing) or now_ms < self._retry_ms.get(group, 0.0):
            return
        chunk = message.probe if isinstance(message, SnapshotOffer) else message
        self._context.measurements.snapshot_bytes_received += len(chunk.data)
        if current is not None and current.is_of(peer, chunk):
            current.heard_ms = now_ms
            current.deliver(chunk)
        elif not isinstance(message, SnapshotOffer):
            # The chunk belongs to an unknown transfer, so make the sender repeat its offer.
            reply = InstallSnapshotReply(replica.raft.term, chunk.index, chunk.snapshot_term, 0, False)
            self._links.send(peer, group, reply)
        elif current is None or current.peer == peer or not isinstance(message, DelegatedOffer):
            self._begin(peer, replica, message)

    def _begin(self, peer: int, replica: Replica, offer: SnapshotOffer) -> None:
        """Start to receive an offered snapshot in place of the group's current one, unless it is refused."""
        incoming = IncomingSnapshot(
            peer, replica, offer, self._links, self._budget, all_incoming=self.incoming
        )
        if self._refuse(incoming):
            return
        group = incoming.group
        if group in self.incoming and self.incoming[group].offset:
            why = f"node {peer} is sending a different snapshot, as of entry {offer.index}"
            self._context.measurements.started_over(LongOperation.SNAPSHOT, f"group {group}", why)
        self.drop(group)
        incoming.heard_ms, incoming.check_room = self._context.now_ms(), partial(self._check_room, incoming)
        incoming.task = self._context.scheduler.spawn(
            self._receive, incoming, only_while=partial(self._is_needed, incoming)
        )

    def _refuse(self, incoming: IncomingSnapshot) -> bool:
        """Reject an offer of store files that this node can't use, and return whether it was rejected."""
        offer = incoming.offer
        if offer.store is None:
            return False
        why = check_file_list(offer.store, self._loader.storage.file_format(incoming.group))
        if self._damaged.get(incoming.group) == (incoming.peer, offer.transfer_id):
            why = "its files are damaged"
        if why:
            self._links.send(incoming.peer, incoming.group, SnapshotRefusal(offer.transfer_id, why))
        return bool(why)

    def _is_needed(self, incoming: IncomingSnapshot) -> bool:
        if incoming.is_installing:
            return self._hosted.has(incoming.replica)
        raft = incoming.replica.raft
        lacks_entries = (
            incoming.offer.index > raft.commit_index or raft.is_uninitialized or raft.stalled_index > 0
        )
        # Files are worth waiting for as long as it would take to receive them again.
        keep_ms = KEEP_MS + (1000 * incoming.offset / FLOOR_BYTES_PER_S if incoming.offer.store else 0)
        return lacks_entries and self._context.now_ms() - incoming.heard_ms <= keep_ms

    def _has_room(self) -> bool:
        since_ms = self._context.now_ms() - SNAPSHOT_STALLED_MS
        moving = sum(
            each.is_installing or (each.is_admitted and each.heard_ms > since_ms)
            for each in self.incoming.values()
        )
        return moving < SNAPSHOT_RECEIVES_MAX

    # ---- the task ----

    def _receive(self, incoming: IncomingSnapshot) -> None:
        group = incoming.group
        assert group not in self.incoming, "a group receives one snapshot at a time"
        self.incoming[group] = incoming
        defer(partial(self.incoming.pop, group))
        wait_until(lambda: group == TOPOLOGY_GROUP or self._has_room())
        incoming.is_admitted = True
        defer(partial(self._loader.storage.discard_staged, group))
        try:
            if incoming.offer.store is None:
                self._receive_stream(incoming)
            else:
                self._receive_store(incoming, incoming.offer.store)
        except SnapshotCorruptionError as error:
            incoming.log_damage(error)
            incoming.reply(0)
        except OSError as error:
            self._retry_ms[group] = self._context.now_ms() + RETRY_MS
            raft = incoming.replica.raft
            if error.errno in NO_SPACE and (raft.votes_uninitialized or not raft.is_uninitialized):
                # Deleting what has arrived makes some room too, which must not count.
                room = UNLIMITED if self._room.bytes is None else max(self._room.bytes, 0)
                ample = room + 2 * LOADED_FACTOR * incoming.offer.size + COPY_MARGIN_BYTES
                self._room.unstored[group] = self._retry_ms[group] + 2 * RETRY_MS, ample
            log.error("group %d: a snapshot could not be stored: %s", group, error.strerror or error)

    def _check_room(self, incoming: IncomingSnapshot) -> None:
        offer, replica, room = incoming.offer, incoming.replica, self._room
        free, least = self._loader.storage.free_bytes(), reserve_bytes(self._context.config, offer.size) // 2
        if free is not None and free < least:
            raise NoRoomError(least, free)
        # A voter that has discarded its state needs it back, even if that leaves it without room.
        is_new = replica.raft.is_uninitialized and not replica.raft.votes_uninitialized
        if is_new and incoming.group != TOPOLOGY_GROUP and room.bytes is not None and not room.is_denying():
            on_disk = replica.disk is not None
            may_shrink = on_disk and offer.store is None
            remaining = 0 if may_shrink else max(offer.size - incoming.offset, 0)
            if room.bytes < (needed := room.room_for_replica(offer.size, remaining, on_disk=on_disk)):
                raise NoRoomError(needed, max(room.bytes, 0))

    def _make_room(self, incoming: IncomingSnapshot, size: int) -> None:
        """Discard the stale state if `size` more bytes of a snapshot fit on the disk only without it.

        Raises NoRoomError if they are known not to fit even then.
        """
        storage, replica, offer = self._loader.storage, incoming.replica, incoming.offer
        reserve = reserve_bytes(self._context.config, offer.size)
        others = (each for each in self.incoming.values() if each.is_admitted and each is not incoming)
        coming = sum(max(0, each.offer.size - each.offset) for each in others)
        wanted = (size if offer.store else LOADED_FACTOR * size) + coming + reserve
        if wanted < COPY_MARGIN_BYTES:  # A short node has no free space even for an emptied group.
            self._room.lend(Lent.ENGINE, COPY_MARGIN_BYTES)
        if (free := storage.free_bytes()) is None or wanted <= free:
            return
        stale = storage.file_bytes(incoming.group)
        if (free := storage.free_bytes()) is None or wanted <= free:
            return
        # A stream may shrink on disk as the stale data did, so it is tried unless its files were too large.
        is_known = offer.store is not None or incoming.group in self._too_large
        least = (size if is_known else min(size, size * stale // max(replica.data_bytes, 1))) + reserve
        if least <= free + stale:
            self._discard_state(incoming)
        if is_known and least > free:
            raise NoRoomError(least, free)

    def _lacks_memory(self, incoming: IncomingSnapshot) -> bool:
        """Return whether a second state of a group would exceed the memory for keys."""
        used = sum(map(statistics.used_bytes, self._hosted.replicas.values()))
        room = self._context.share.room_bytes
        return room > 0 and used + max(incoming.offer.size, incoming.replica.stored_bytes) > room

    def _discard_state(self, incoming: IncomingSnapshot) -> None:
        """Discard a replica's state and end the task, unless the replica has no state that is stale.

        If a split or the archive still needs the state, the next offer tries again.
        """
        replica, offer = incoming.replica, incoming.offer.probe
        if incoming.group != TOPOLOGY_GROUP and replica.raft.may_discard(offer):
            if self._hosted.discard_state(replica, offer):
                self._context.scheduler.call_later(partial(self._begin_again, incoming))
            raise Cancelled

    def _begin_again(self, incoming: IncomingSnapshot) -> None:
        blank = self._hosted.replicas.get(incoming.group)
        if blank and incoming.group not in self.incoming and blank.raft.takes_snapshot(incoming.offer.probe):
            self.on_message(incoming.peer, blank, incoming.offer)

    def _receive_stream(self, incoming: IncomingSnapshot) -> None:
        """Receive and install a snapshot in the engine-independent format.

        The in-memory engine also saves it to a file.
        """
        group, store = incoming.group, self._store
        if incoming.replica.disk is not None:
            self._make_room(incoming, incoming.offer.size)
        elif self._lacks_memory(incoming):
            self._discard_state(incoming)
        applier = self._loader.stage(incoming.replica.group)
        if applier.disk is None:
            self._room.lend(Lent.ENGINE, incoming.offer.size, self._room.snapshot_failures)
            writer = incoming.writer = store.create(group, incoming.offer.index)
            defer(writer.abort)
            header = _load_stream(incoming, applier)
            incoming.is_installing = True
            reached("a received snapshot is being synced")
            defer(partial(store.discard, group, writer.path))
            try:
                run_job(writer.submit, writer.finish)
            except OSError:  # The file may already have its final name.
                self._erase(group, writer.path)
                raise
            # If the log has caught up meanwhile, the replica goes on from its own state and snapshot.
            is_of_use = incoming.replica.raft.may_restore(
                header.index, Configuration.decode(header.configuration)
            )
            if not (is_of_use and store.add(header, writer.path, writer.size)):
                incoming.reply(incoming.offset, done=True)
                self._erase(group, writer.path)
                return
        else:
            header = _load_stream(incoming, applier)
            incoming.is_installing = True
            reached("a disk engine has received a stream")
            run_job(store.worker.submit, applier.disk.finish_load)
            applier.disk.begin_checkpoint(
                encode_checkpoint(applier, group, header.term, header.configuration)
            )
            try:
                self._write_checkpoint(applier.disk)
            # A single failure doesn't imply a full disk, because LMDB may just need a larger map.
            except OSError:
                self._write_checkpoint(applier.disk)
        self._install(incoming, applier, header)

    def _erase(self, group: int, path: Path) -> None:
        """Remove a file that is not installed, and wait until no restart can find it.  Raises OSError."""
        store = self._store
        store.discard(group, path)
        run_job(store.worker.submit, partial(store.files.sync_directory, store.directory))

    def _write_checkpoint(self, engine: DiskEngine) -> None:
        engine.recover()
        run_job(self._store.worker.submit, engine.write_checkpoint)
        engine.finish_checkpoint()

    def _receive_store(self, incoming: IncomingSnapshot, listed: StoreFileList) -> None:
        """Receive the files of the leader's store, verify them, and install them as the replica's state."""
        group, offer, storage = incoming.group, incoming.offer, self._loader.storage
        try:
            path = receive_files(incoming, listed, storage.incoming, partial(self._make_room, incoming))
        except NoRoomError as error:
            if incoming.offset:  # The files did fit at first, so the next offer gets a new decision.
                raise
            self._too_large.add(group)
            self._links.send(incoming.peer, group, SnapshotRefusal(offer.transfer_id, str(error.strerror)))
            return
        try:
            for count in check_copy(storage.sent_store(group), path, storage.incoming, is_own=False):
                self._budget.spend(count // 2)  # Verifying is cheaper than receiving, so it counts half.
                wait_until(lambda: self._budget.available > 0)
                incoming.answer()
            incoming.is_installing = True
            run_job(storage.incoming.submit, partial(storage.incoming.files.sync_directory, path))
            reached("received files become a store")
            applier, header = storage.stage_files(incoming.replica.group, incoming.replica.raft.log, path)
            if (header.group, header.index, header.term) != (group, offer.index, offer.snapshot_term):
                raise CorruptionError(f"they are of group {header.group}, entry {header.index}")
        except (CorruptionError, StorageFailedError) as error:
            log.error("group %d: the files that node %d sent can't be used: %s", group, incoming.peer, error)
            self._damaged[group] = incoming.peer, offer.transfer_id
            self._refuse(incoming)
        else:
            self._install(incoming, applier, header)

    def _install(self, incoming: IncomingSnapshot, applier: Applier, header: Header) -> None:
        assert incoming.is_installing, "an installation is never interrupted"
        assert header.index == incoming.offer.index, "the reply confirms the offered snapshot"
        try:
            if self._hosted.install(
                incoming.replica, applier, Configuration.decode(header.configuration), header.term
            ):
                text = "group %d: installed the snapshot of entry %d, with %d bytes of data"
                log.info(text, incoming.group, header.index, incoming.replica.stored_bytes)
        except OSError:  # The replica is still marked as dropped, so the leader must resend the snapshot.
            self._store.drop(incoming.group)
            raise
        assert applier.disk is not None or incoming.replica.applier is applier, "a kept file is installed"
        self._too_large.discard(incoming.group)
        self._room.unstored.pop(incoming.group, None)
        incoming.reply(incoming.offset, done=True)


def _load_stream(incoming: IncomingSnapshot, applier: Applier) -> Header:
    """Fill an empty state with a snapshot as it arrives.  Raises SnapshotCorruptionError and OSError."""
    decoder, loader = Decoder(), SnapshotLoader(applier)
    while not decoder.ended:
        data = incoming.read()
        incoming.offset += len(data)
        for item in decoder.feed(data):
            loader.take(item)
        if loader.header is not None and loader.header.index != incoming.offer.index:
            raise SnapshotCorruptionError(f"it is of entry {loader.header.index}")
        if loader.header is not None and not Configuration.decode(loader.header.configuration).voters:
            raise SnapshotCorruptionError("it comes from a replica without a state")
        if incoming.writer is not None:
            incoming.writer.write(data, then=incoming.written)
    assert loader.header is not None
    return loader.header
