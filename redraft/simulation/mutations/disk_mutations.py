"""Mutations of storage: the log and snapshots."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from redraft.node.control.topology_follower import TopologyFollower
from redraft.node.hosting import quorum_recovery
from redraft.node.hosting.transfer_directories import TransferDirectories
from redraft.node.peers.heartbeat import Heartbeat
from redraft.node.snapshots import incoming_snapshot, outgoing_snapshot, received_files
from redraft.node.snapshots.snapshot_receiver import SnapshotReceiver
from redraft.node.snapshots.snapshot_scheduler import SnapshotScheduler
from redraft.node.snapshots.snapshot_sender import SnapshotSender
from redraft.node.transport.snapshot_messages import SnapshotOffer
from redraft.replica import snapshot_conversion
from redraft.replica.replica import Replica
from redraft.replica.snapshot_conversion import SnapshotBuilder, SnapshotLoader
from redraft.simulation.mutations.registry import mutation
from redraft.simulation.world.disk import SimulatedFileSystem
from redraft.simulation.world.file_store import FileStore
from redraft.simulation.world.patching import replaced
from redraft.storage.engine.store_reader import StoreReader
from redraft.storage.keyspace.budget import UNLIMITED
from redraft.storage.snapshot import file_writer, store
from redraft.storage.snapshot.file_writer import FileWriter
from redraft.storage.snapshot.format import Footer, ModifiedIndexes, SessionState
from redraft.storage.wal.recovery import Recovery

# ---- the log ----


@mutation("what the log reports as durable was synced")
def fsync_skipped() -> Iterator[None]:
    def sync(files: SimulatedFileSystem, _fd: int) -> None:
        files.effect()

    with replaced(SimulatedFileSystem, sync=sync):
        yield


@mutation("recovery does not trust the page cache after a failed fsync: it copies the end of the log")
def page_cache_trusted_after_failed_fsync() -> Iterator[None]:
    take = Recovery._replay_found

    def trust(recovery: Recovery, window: bytes, found: Any, first: int, address: int) -> None:
        recovery._durable = max(recovery._durable, first + len(found.batch_offsets) - 1)
        take(recovery, window, found, first, address)

    with replaced(Recovery, _replay_found=trust):
        yield


# ---- reads of stores ----


@mutation("what a thread has read before the end of a checkpoint is dropped")
def stale_fetch_kept() -> Iterator[None]:
    keep = StoreReader.keep

    def keep_any(reader: StoreReader, _epoch: int, *fetched: Any) -> None:
        keep(reader, reader.epoch, *fetched)

    with replaced(StoreReader, keep=keep_any):
        yield


# ---- snapshots ----


@mutation("a snapshot has the state of the entry in its header")
def snapshot_index_off_by_one() -> Iterator[None]:
    begin = SnapshotBuilder.__init__

    def begin_too_high(making: SnapshotBuilder, applier: Any, *of: Any) -> None:
        applier.applied_index += 1
        begin(making, applier, *of)
        applier.applied_index -= 1

    with replaced(SnapshotBuilder, __init__=begin_too_high):
        yield


@mutation("entries in a snapshot are not applied again after a restart")
def entries_reapplied_after_restart() -> Iterator[None]:
    take = SnapshotLoader.take

    def take_less(loading: SnapshotLoader, item: Any) -> bool:
        if isinstance(item, SessionState):
            return False
        ended = take(loading, item)
        if isinstance(item, Footer):
            log = loading.applier._log
            assert log is not None
            loading.applier.applied_index = max(log.first_index - 1, loading.applier.applied_index - 3)
        return ended

    with replaced(SnapshotLoader, take=take_less):
        yield


@contextmanager
def _without(kind: type) -> Iterator[None]:
    whole = snapshot_conversion._state_without_keys

    def partly(*of: Any) -> list[Any]:
        return [item for item in whole(*of) if not isinstance(item, kind)]

    with replaced(snapshot_conversion, _state_without_keys=partly):
        yield


@mutation("a snapshot has the sessions, so that executed requests are not executed again")
def snapshot_without_sessions() -> Iterator[None]:
    with _without(SessionState):
        yield


@mutation("a snapshot has the last changes of slots, so that WATCH notices them")
def snapshot_without_modified_indexes() -> Iterator[None]:
    with _without(ModifiedIndexes):
        yield


@mutation("an empty chunk does not end a snapshot")
def snapshot_ends_at_empty_chunk() -> Iterator[None]:
    read = SnapshotBuilder._read_chunks

    def read_or_end(making: SnapshotBuilder, keys_max: int) -> Iterator[bytes]:
        blocks = list(read(making, keys_max))
        if not blocks:
            making._close_view()
            blocks.append(making._encoder.footer())
        return iter(blocks)

    with replaced(SnapshotBuilder, _read_chunks=read_or_end):
        yield


@mutation("the log is compacted only after the snapshot is durable")
def log_compacted_before_snapshot_is_durable() -> Iterator[None]:
    make = SnapshotScheduler.make

    def make_and_compact(snapshots: SnapshotScheduler, replica: Replica) -> None:
        make(snapshots, replica)
        replica.raft.log.compact(replica.applier.applied_index)

    with replaced(SnapshotScheduler, make=make_and_compact):
        yield


@mutation("the log after a snapshot is held while the snapshot is made")
def log_not_held_while_snapshot_is_made() -> Iterator[None]:
    with replaced(SnapshotSender, pinned_index=lambda _sender, _group: None):
        yield


@mutation("every voter holds the log after a snapshot that is being sent")
def log_held_only_by_leader() -> Iterator[None]:
    pin_of = SnapshotSender._pin_of

    def pinned_index(sender: SnapshotSender, group: int) -> int | None:
        held = (each for each in sender._followers.values() if each.key[0] == group and each.replica.leads)
        return min(filter(None, (pin_of(sender, each) for each in held)), default=None)

    with replaced(SnapshotSender, pinned_index=pinned_index):
        yield


@mutation("a new leader waits for a snapshot that another node is sending")
def new_leader_replaces_transfer() -> Iterator[None]:
    with replaced(SnapshotSender, begin=SnapshotSender._add):
        yield


@mutation("the snapshot of a former leader doesn't pass for a leader's")
def former_leader_offers_as_leader() -> Iterator[None]:
    with replaced(outgoing_snapshot, DelegatedOffer=SnapshotOffer):
        yield


@mutation("a snapshot file is renamed after it was synced")
def snapshot_renamed_before_sync() -> Iterator[None]:
    publish = FileWriter.finish

    def publish_unsynced(writing: FileWriter) -> None:
        with replaced(SimulatedFileSystem, sync=lambda _files, _fd: None):
            publish(writing)

    with replaced(FileWriter, finish=publish_unsynced):
        yield


# ---- transfers between engines on disk ----


@mutation("a received file is synced before it gets its name")
def received_file_not_synced() -> Iterator[None]:
    class Unsynced(FileWriter):
        def _sync(self) -> None:
            pass

    with replaced(received_files, FileWriter=Unsynced):
        yield


@mutation("a received file has its name only when it is complete")
def unfinished_file_kept() -> Iterator[None]:
    prepare, unfinished_name = received_files._prepare, file_writer._unfinished_name

    def trust_names(files: Any, path: Any, group: int, sizes: dict[str, int]) -> set[str]:
        with replaced(received_files, size_of=lambda _files, file: sizes.get(file.name, 0)):
            return prepare(files, path, group, sizes)

    def final_name(path: Any) -> Any:
        return unfinished_name(path) if path.suffix == store.SUFFIX else path

    with replaced(received_files, _prepare=trust_names), replaced(file_writer, _unfinished_name=final_name):
        yield


@mutation("a chunk of a file is verified")
def chunk_of_file_unchecked() -> Iterator[None]:
    with replaced(incoming_snapshot, unseal_file_chunk=lambda _id, _offset, data: memoryview(data)[4:]):
        yield


@mutation("an engine on disk has a checkpoint of a snapshot before that is installed")
def stream_installed_without_checkpoint() -> Iterator[None]:
    def forget(_receiver: SnapshotReceiver, engine: Any) -> None:
        with replaced(FileStore, _store=lambda *_, **__: None):
            engine.write_checkpoint()
        engine.finish_checkpoint()

    with replaced(SnapshotReceiver, _write_checkpoint=forget):
        yield


@mutation("the copy of a store is removed when its transfer has ended")
def copy_of_store_kept() -> Iterator[None]:
    with replaced(TransferDirectories, release=lambda _directories, _name: None):
        yield


@mutation("received files that a start finds are removed if their transfer does not resume")
def abandoned_files_kept() -> Iterator[None]:
    sweep_later = TransferDirectories._sweep_later

    def sweep_now_or_never(directories: TransferDirectories, only: str | None, delay_ms: float) -> None:
        if not delay_ms:
            sweep_later(directories, only, delay_ms)

    with replaced(TransferDirectories, _sweep_later=sweep_now_or_never):
        yield


# ---- a lost quorum ----


@mutation("recovery from a lost quorum makes the groups and the topology agree on each slot's owner")
def recovery_leaves_slots_alone() -> Iterator[None]:
    with replaced(quorum_recovery, plan_repair=lambda *_logs: None):
        yield


# ---- failing system calls ----


@mutation("a snapshot that can't be read for lack of files or memory is not damaged")
def unreadable_snapshot_taken_for_damaged() -> Iterator[None]:
    with replaced(store, EXHAUSTED=frozenset()):
        yield


@mutation("a node that can't save the topology goes on, and tries again")
def unsaved_topology_ends_node() -> Iterator[None]:
    def give_up(_follower: TopologyFollower, error: Exception) -> None:
        raise error

    with replaced(TopologyFollower, _retry_later=give_up):
        yield


# ---- full disks ----


@mutation("a file holds the reserve, so that no other program can take it")
def reserve_not_held() -> Iterator[None]:
    with replaced(SimulatedFileSystem, allocate=lambda *_args: None):
        yield


@mutation("a group denies new data before its disks have used up their reserves")
def short_disks_deny_nothing() -> Iterator[None]:
    with replaced(Heartbeat, room_of=lambda *_args: UNLIMITED):
        yield
