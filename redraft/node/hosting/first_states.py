"""The first states of a cluster that is founded from a backup: how a founder builds them and starts on them.

Each founder loads the slots of its own groups before it promises to form the cluster (`startup.stages`).  A
first state is like a snapshot of entry FIRST_INDEX, and no log has the entries up to that one.  Every node
that lacks the state therefore gets a snapshot, as if the log had been compacted.

With a backup of files, the first topology has the backup's groups instead of those of the initial
configuration, so that each of the backup's stores can become a first state.

    DIR/first-states/          the temporary files of a load
    DIR/first-states/loaded    msgpack of `Loaded`; exists once all states are durable

Invariants:

- All founders derive the same states, because they promise only if their `Loaded.label` is the same.
- A founder's logs start after FIRST_INDEX before it opens a replica, so a lost state is never taken for an
  empty one.
- A node that becomes a member in any other way deletes the states before it opens a replica.  Only
  `Identity.has_first_states` permits that, never the presence of a file.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import closing
from pathlib import Path
from typing import Final

import msgspec
from msgspec.structs import replace

from redraft.accel.scan import key_slot
from redraft.base.apply_format import UPLOAD_MS
from redraft.base.databases import MARK, STANDBY_KEY, UPLOAD_PREFIX
from redraft.base.errors import CorruptionError
from redraft.base.files import fsync_path, replace_file
from redraft.commands.semantics import NEWEST
from redraft.commands.strings.uploads import is_stored_upload
from redraft.node.hosting.engine_conversion import write_snapshot
from redraft.node.hosting.replica_loader import align_log
from redraft.node.startup.bootstrap import Bootstrap
from redraft.node.startup.data_directory import DataDirectory
from redraft.node.startup.directory_layout import FIRST_STATES, remove_path
from redraft.raft.configuration import Configuration
from redraft.replica.apply import Applier
from redraft.replica.division import take_over
from redraft.replica.snapshot_conversion import SnapshotBuilder, encode_checkpoint
from redraft.replica.topology_applier import TopologyApplier
from redraft.storage.engine.interface import Chunk
from redraft.storage.engine.value_record import (
    EXPIRING,
    EXPIRING_HASHES,
    SELF_CONTAINED,
    collection_id,
    has_expiring_fields,
    letters_of,
    shifted,
)
from redraft.storage.keyspace import loading
from redraft.storage.keyspace.keyspace import Keyspace
from redraft.storage.keyspace.slot_ownership import SlotOwnership
from redraft.storage.snapshot.format import Header
from redraft.storage.snapshot.store import SnapshotStore
from redraft.storage.snapshot.worker import Worker
from redraft.storage.wal.file_system import OsFileSystem
from redraft.storage.wal.write_ahead_log import WriteAheadLog
from redraft.topology.cluster_map import Group
from redraft.topology.records import INITIAL_EPOCH, Gathering, GroupRecord, first_free_group_id
from redraft.topology.state import TOPOLOGY_GROUP, topology_group_placement
from redraft.topology.users import AclRecord

FIRST_INDEX: Final = INITIAL_EPOCH + 1
"""The index of the first states, and the epoch of the topology with the backup's users and settings."""
FIRST_TERM: Final = 1
LOADED: Final = "loaded"
_SIMPLE: Final = SELF_CONTAINED - EXPIRING_HASHES
"""The type bytes of the records that have neither an id nor expiring fields."""


class Loaded(msgspec.Struct, frozen=True):
    """What a founder has loaded, and its part of the topology group's state, which also needs the members."""

    source: str
    """A hash of the settings that chose the backup and the groups.  A start with others loads again."""
    label: str
    """The time of the data, and a hash of all that determines the states."""
    keys: int
    acl: AclRecord | None
    settings: dict[str, str]
    stored: list[Chunk]
    """The topology group's keys: scripts, libraries and index definitions."""
    groups: tuple[GroupRecord, ...] = ()
    """The groups that replace those of the initial configuration, if any."""
    home: int = 0
    """The one among them in which the slots are gathered, or 0."""


class FirstState:
    """Fills the empty state of a group with keys from any groups of a backup."""

    def __init__(self, applier: Applier, group: int, configuration: Configuration) -> None:
        self.keyspace = applier.keyspace
        self._applier, self._group, self._configuration = applier, group, configuration.encode()

    @classmethod
    def in_place_of(cls, old: Applier, group: Group) -> FirstState:
        """Turn the state of a backup's group on disk into a first state, with the keys of `group`'s slots."""
        engine, offset_ms = old.disk, old.clock_offset_ms
        assert engine is not None
        applier = Applier(keyspace := Keyspace(engine, group.initial_slots, (0, 0, 0)), None)
        # Without this record, a node that has lost its topology would assume the initial configuration.
        keyspace.set_ownership(SlotOwnership(keyspace.slots))
        keyspace.databases = old.keyspace.databases.of_slots(keyspace.slots)
        keyspace.collections_made = old.keyspace.collections_made
        take_over(engine, old.keyspace, keyspace)
        if key_slot(STANDBY_KEY) in keyspace.slots:
            keyspace.remove(key_slot(STANDBY_KEY), STANDBY_KEY)
        # Unfinished uploads are among the keys that expire soon, and expiry times must become Unix times.
        before_ms = None if offset_ms else old.clock_ms + UPLOAD_MS + 1
        for slot in keyspace.slots:
            for key in engine.expiry_queue.keys_of(slot, before_ms):
                if (offset_ms or key.startswith(UPLOAD_PREFIX)) and (record := engine.get(slot, key)):
                    if is_stored_upload(slot, key, record):
                        keyspace.remove(slot, key)
                    else:
                        keyspace.put(slot, key, shifted(record, -offset_ms))
                    keyspace.journal.clear()
                    engine.make_room()
        keyspace.journal.clear()
        keyspace.free_dropped()
        return cls(applier, group.group_id, Configuration(group.voters))

    def add(self, chunk: Chunk) -> None:
        """Store keys, whose expiry times must be Unix times, or the members of a collection."""
        keyspace, slot = self.keyspace, chunk.slot
        loading.load_chunk(keyspace, chunk)
        if chunk.id:
            return
        if max(chunk.keys) < MARK and _SIMPLE.issuperset(letters_of(chunk.records)):
            return
        for key, record in zip(chunk.keys, chunk.records, strict=True):
            keyspace.collections_made = max(keyspace.collections_made, collection_id(record))
            if key.startswith(MARK):
                keyspace.databases.add(slot, key, 1, record[0] == EXPIRING)
            if has_expiring_fields(record):
                keyspace.databases.add_hash(slot, key, record, 1)

    def save(
        self, directory: DataDirectory, unix_ms: int, on_step: Callable[[], object] = lambda: None
    ) -> None:
        """Make the state durable as of a time.  Raises OSError, and whatever `on_step` does."""
        applier, entry = self._applier, (self._group, FIRST_TERM, self._configuration)
        applier.applied_index, applier.clock_ms, applier.semantics = FIRST_INDEX, unix_ms, NEWEST
        self.keyspace.engine.commit(FIRST_INDEX)
        self.keyspace.engine.finish_load()
        if applier.disk is not None:
            applier.disk.checkpoint_now(encode_checkpoint(applier, *entry))
            return
        with closing(Worker(threaded=False)) as worker:
            store = SnapshotStore(directory.snapshots_path, OsFileSystem(), worker)
            write_snapshot(
                SnapshotBuilder(applier, *entry), self.keyspace.key_count, store, lambda: bool(on_step())
            )


def read_loaded(directory: DataDirectory) -> Loaded | None:
    """Return the record of a complete load, or None if there is none."""
    try:
        return msgspec.msgpack.decode((directory.path / FIRST_STATES / LOADED).read_bytes(), type=Loaded)
    except (FileNotFoundError, msgspec.MsgspecError):
        return None


def begin_load(directory: DataDirectory) -> None:
    """Delete what an earlier load has left, and create the folder for temporary files.  Raises OSError."""
    assert not directory.identity.cluster_id, "the states may be a member's"
    directory.update(has_first_states=True)
    (path := directory.path / FIRST_STATES).mkdir(0o700, exist_ok=True)
    fsync_path(directory.path)
    _empty([path, directory.snapshots_path, directory.engine_path])


def end_load(directory: DataDirectory, loaded: Loaded) -> None:
    """Record that all first states are durable.  Raises OSError."""
    replace_file(directory.path / FIRST_STATES / LOADED, msgspec.msgpack.encode(loaded))


def settle_load(directory: DataDirectory, bootstrap: Bootstrap, node_log: WriteAheadLog) -> bool:
    """Start a new member's logs after its first states and return True, or delete states that it can't use.

    Raises CorruptionError and OSError.
    """
    if not directory.identity.has_first_states:
        return False
    path, is_used = directory.path / FIRST_STATES, bootstrap.stages.is_founder and directory.identity.restored
    if is_used and not node_log.group(TOPOLOGY_GROUP).last_index:
        _start_logs(directory, bootstrap, node_log)
    if not is_used:
        _empty([path, directory.snapshots_path, directory.engine_path])
    if path.exists():
        remove_path(path)
    directory.update(has_first_states=False)
    return bool(is_used)


def _start_logs(directory: DataDirectory, bootstrap: Bootstrap, node_log: WriteAheadLog) -> None:
    """Write the topology group's first state, and reset the logs.  That group's comes last, as a receipt."""
    loaded, cluster = read_loaded(directory), bootstrap.initial_cluster
    if loaded is None or loaded.label != directory.identity.restored:
        raise CorruptionError(
            f"{directory.path / FIRST_STATES / LOADED} is missing or damaged: empty {directory.path} with "
            "`redraft rebuild --offline`, and add the node as a new one with --join, or start all nodes "
            "again in empty directories."
        )
    topology = replace(
        cluster.topology,
        epoch=FIRST_INDEX,
        stored_acl=loaded.acl or msgspec.UNSET,
        settings=loaded.settings or msgspec.UNSET,
    )
    if loaded.groups:
        topology = replace(
            topology,
            groups=loaded.groups,
            next_group_id=max(topology.next_group_id, first_free_group_id(loaded.groups)),
            stored_gathering=Gathering(loaded.home) if loaded.home else msgspec.UNSET,
        )
    applier, (voters, learners) = TopologyApplier(cluster.topology, None), topology_group_placement(topology)
    state = FirstState(applier, TOPOLOGY_GROUP, Configuration(voters, (), learners))
    for chunk in loaded.stored:
        state.add(chunk)
    applier.store(cluster.topology, topology)
    state.save(directory, 0)
    directory.save_semantics(NEWEST)
    directory.save_topology(topology)
    bootstrap.known_members.update(topology)
    own = [each.group_id for each in topology.groups if cluster.node_id in each.voters]
    for groups in (own, [TOPOLOGY_GROUP]):
        for group in groups:
            align_log(node_log.group(group), Header(group, FIRST_INDEX, FIRST_TERM, b"", 0, 0))
        node_log.flush()
        node_log.sync()


def _empty(folders: Iterable[Path]) -> None:
    """Durably delete the contents of folders, in order.  A folder itself may be a link to another disk."""
    for folder in filter(Path.exists, folders):
        for each in folder.iterdir():
            remove_path(each)
        fsync_path(folder)
