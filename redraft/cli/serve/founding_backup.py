"""Loads a founder's share of the backup in `restore_from`, as the first states of its groups.

The records go from the backup into the engine as they are, without commands or a log.  If the backup has
files and the node can use them, it installs those instead.  This runs in a thread while the node waits for
its cluster (`redraft.node.hosting.first_states`).
"""

from __future__ import annotations

import hashlib
import logging
import re
from collections.abc import Callable, Sequence
from contextlib import ExitStack, closing, nullcontext
from typing import Final

import msgspec
import trio

from redraft import __version__
from redraft.base.configuration.config import Config
from redraft.base.errors import OutdatedError, RedraftError, ShareTooLargeError
from redraft.base.plurals import counted
from redraft.base.progress import BYTES, ProgressLog
from redraft.base.units import format_size, parse_unix_ms
from redraft.commands.semantics import NEWEST
from redraft.node.control.acl_file import Users, is_open
from redraft.node.hosting.first_states import FirstState, Loaded, begin_load, end_load, read_loaded
from redraft.node.hosting.replica_storage import ReplicaStorage
from redraft.node.startup.data_directory import DataDirectory
from redraft.node.startup.directory_layout import FIRST_STATES
from redraft.node.startup.stages import Share
from redraft.raft.configuration import Configuration
from redraft.storage.archive.encryption import Keys
from redraft.storage.archive.locations import location_of
from redraft.storage.snapshot.worker import Worker
from redraft.tools.backup.manifest import BackupError, read_manifest, show_time
from redraft.tools.backup.restore import restored_settings
from redraft.tools.backup.restore_point import BackupReader, file_errors
from redraft.tools.backup.state import BackupState
from redraft.tools.transfer.reporter import Reporter
from redraft.topology.cluster_map import Group
from redraft.topology.records import GroupRecord
from redraft.topology.slots import ranges_of
from redraft.topology.users import INITIAL_ACL, AclRecord, ChangeUsers, change_users

LABEL_DIGITS: Final = 24
_OPTION: Final = re.compile(r"(?<=[ `])--(archive|identity|parents|to)\b")
"""Matches the options of `redraft restore` in a message.  A node's flags have the prefix `restore-`."""

log = logging.getLogger("redraft.node")


def load_backup(
    config: Config,
    directory: DataDirectory,
    users: Users | None,
    open_storage: Callable[[Worker], ReplicaStorage],
    share: Share,
) -> str:
    """Make a founder's first states durable, unless an earlier start has.  Return their label.

    `users` are those in the node's settings.  Raises RedraftError.
    """
    with (
        file_errors(directory.path),
        closing(Worker(threaded=False)) as worker,
        closing(open_storage(worker)) as storage,
    ):
        try:
            loaded = _Load(config, directory, storage, share).run(users)
        except RedraftError as error:
            reason = _OPTION.sub(r"--restore-\1", str(error)).replace("--work-dir", "--engine rocksdb")
            kind = ShareTooLargeError if isinstance(error, ShareTooLargeError) else BackupError
            raise kind(f"The node can't restore {config.restore_from}. {reason}") from None
        storage.close()
        end_load(directory, loaded)
    log.info("restored this node's %s as of %s", counted(loaded.keys, "key"), loaded.label)
    return loaded.label


class _Meter(ProgressLog):
    """Logs the progress of a phase, and ends the load if the node is stopping."""

    def update(self, done: int, total: int | None = None, _note: str = "") -> None:
        trio.from_thread.check_cancelled()
        super().update(done, total)


class _Load:
    """One attempt to load the first states."""

    def __init__(
        self, config: Config, directory: DataDirectory, storage: ReplicaStorage, share: Share
    ) -> None:
        self._config, self._directory, self._storage, self._share = config, directory, storage, share

    def run(self, users: Users | None) -> Loaded:
        config, reader = self._config, self._reader()
        to_ms = parse_unix_ms(config.restore_to) if config.restore_to else None
        backup = reader.find(location_of(str(config.restore_from)), to_ms)
        manifest, share = read_manifest(backup), self._share
        installs = bool(manifest.stores) and config.engine == "rocksdb" and not config.groups_given
        chosen = (manifest.checksum, config.restore_archive, to_ms, config.restore_data_only)
        source = _hash(__version__, chosen, config.engine, installs, share, users)
        if (loaded := read_loaded(self._directory)) is not None and loaded.source == source:
            return loaded
        if installs:
            log.info("installing the files of %s", backup)
        else:
            log.info("restoring %s of %s", counted(len(share.groups), "group"), backup)
        begin_load(self._directory)
        with reader.open_at(backup, to_ms) as state:
            if state.semantics > NEWEST:
                raise OutdatedError("It has data of a newer release: use that release.")
            settings = {} if config.restore_data_only else restored_settings(state)
            acl = None if config.restore_data_only else _merged(state.topology.acl, users)
            groups = self._groups_of(state) if installs else {}
            restored = config.changed(**settings)
            count = self._install(state, restored, groups) if installs else self._fill(state, restored)
            records = tuple(
                GroupRecord(each.group_id, each.slots, each.voters, initial_voters=each.voters)
                for each in groups.values()
            )
            gathering = state.topology.gathering
            home = (
                0 if gathering.spreading or gathering.home not in groups else groups[gathering.home].group_id
            )
            # Founders may see different files in an archive, and then stop at different entries.
            positions = state.positions() if config.restore_archive else {}
            # The label must differ unless the founders have also given the groups the same slots.
            loaded_as = acl, settings, config.starts_gathered, *records
            facts = _hash(NEWEST, state.manifest.checksum, sorted(positions.items()), *loaded_as)
            label = f"{show_time(state.unix_ms)} ({facts[:LABEL_DIGITS]})"
            return Loaded(source, label, count, acl, settings, state.stored_definitions(), records, home)

    def _reader(self) -> BackupReader:
        config = self._config
        return BackupReader(
            [location_of(each) for each in config.restore_parents],
            [location_of(each) for each in config.restore_archive],
            Keys(identities=filter(None, [config.restore_identity])),
            self._directory.path / FIRST_STATES,
            Reporter(log.info, lambda title, *amount: nullcontext(_Meter(f"restore: {title}", *amount))),
            log.warning,
        )

    def _groups_of(self, backup: BackupState) -> dict[int, Group]:
        """Map each of a backup's groups to the new group that gets its slots."""
        layout = backup.layout()
        return {
            old: Group(new.group_id, tuple(ranges_of(sorted(slots))), new.voters)
            for (old, slots), new in zip(layout.items(), self._share.place(len(layout)), strict=True)
        }

    def _install(self, backup: BackupState, config: Config, groups: dict[int, Group]) -> int:
        """Make the backup's stores the states of this node's groups, and return their number of keys."""
        own = {old: group for old, group in groups.items() if self._share.node_id in group.voters}
        stores, states = backup.manifest.stores or {}, []
        size = sum(file.size for old in own.keys() & stores for file in stores[old].files.values())
        meter = _Meter("restore", size, BYTES)
        for old, group in own.items():
            with backup.opened(old, meter.update) as replay, file_errors(self._directory.path):
                assert replay.applier.disk is not None
                if not replay.keyspace.weights.known:
                    raise BackupError("Its files are of release 0.2: set --groups to load its keys instead.")
                states.append(state := FirstState.in_place_of(replay.applier, group))
                _check_fits(states, config)
                state.save(self._directory, backup.unix_ms)
                self._storage.install(group.group_id, replay.applier.disk.store)
        return sum(each.keyspace.key_count for each in states)

    def _fill(self, backup: BackupState, config: Config) -> int:
        """Load and save the states, and return their number of keys.  `config` has the restored settings."""
        with ExitStack() as stack:
            states, by_slot = [], dict[int, FirstState]()
            for group in self._share.groups:
                applier = self._storage.stage(group, None)
                if applier.disk is None:
                    stack.callback(applier.keyspace.engine.close)
                states.append(FirstState(applier, group.group_id, Configuration(group.voters)))
                by_slot |= dict.fromkeys(group.initial_slots, states[-1])
            meter, count = _Meter("restore", backup.estimate_keys(by_slot.keys()), "keys"), 0
            for chunk in backup.chunks(by_slot.keys(), lambda _read: meter.update(count)):
                by_slot[chunk.slot].add(chunk)
                meter.update(count := count + (0 if chunk.id else len(chunk.keys)))
                _check_fits(states, config)
            for state in states:
                with file_errors(self._directory.path):
                    state.save(self._directory, backup.unix_ms, trio.from_thread.check_cancelled)
        return count


def _check_fits(states: Sequence[FirstState], config: Config) -> None:
    """Raise RedraftError if the node would hide some of the keys, or evict them."""
    database = max((number for each in states for number in each.keyspace.databases.keys), default=0)
    if database >= config.databases:
        raise BackupError(f"It uses database {database}, but --databases is {config.databases}: raise that.")
    is_limited = config.engine == "hash" or config.maxmemory_policy != "noeviction"
    if is_limited and 0 < config.maxmemory < sum(each.keyspace.stored_bytes for each in states):
        raise ShareTooLargeError(
            f"The node's share of the keys exceeds a maxmemory of {format_size(config.maxmemory)}: raise "
            "that, or add nodes. A maxmemory from the backup applies unless you set "
            "--restore-data-only."
        )


def _merged(saved: AclRecord, configured: Users | None) -> AclRecord | None:
    """Add a backup's users to the configured ones, or return None if the old cluster never changed its own.

    The backup's user wins, unless it needs no password and the configured one does.
    """
    if not saved.version:
        return None
    users = dict(configured or {})
    for user in saved.users:
        present = users.get(user.name)
        if present is None or (present.enabled and present.nopass) or not (user.enabled and user.nopass):
            users[user.name] = user
    return change_users(INITIAL_ACL, ChangeUsers(0, tuple(users.values()), (), is_open(users)))


def _hash(*facts: object) -> str:
    return hashlib.sha256(msgspec.msgpack.encode(facts)).hexdigest()
