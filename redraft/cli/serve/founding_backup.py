"""Loads a founder's share of the backup in `restore_from`, as the first states of its groups.

The records go from the backup into the engine as they are, without commands or a log.  This runs in a thread
while the node waits for its cluster (`redraft.node.hosting.first_states`).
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
from redraft.base.progress import ProgressLog
from redraft.base.units import format_size, parse_unix_ms
from redraft.commands.semantics import NEWEST
from redraft.node.control.acl_file import Users
from redraft.node.control.cluster_users import is_open
from redraft.node.hosting.first_states import FirstState, Loaded, begin_load, end_load, read_loaded
from redraft.node.hosting.replica_storage import ReplicaStorage
from redraft.node.startup.data_directory import FIRST_STATES, DataDirectory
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
    groups: Sequence[Group],
) -> str:
    """Make the first states of `groups` durable, unless an earlier start has.  Return their label.

    `users` are those in the node's settings.  Raises RedraftError.
    """
    with (
        file_errors(directory.path),
        closing(Worker(threaded=False)) as worker,
        closing(open_storage(worker)) as storage,
    ):
        try:
            loaded = _Load(config, directory, storage, groups).run(users)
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
        self, config: Config, directory: DataDirectory, storage: ReplicaStorage, groups: Sequence[Group]
    ) -> None:
        self._config, self._directory, self._storage, self._groups = config, directory, storage, groups

    def run(self, users: Users | None) -> Loaded:
        config, reader = self._config, self._reader()
        to_ms = parse_unix_ms(config.restore_to) if config.restore_to else None
        backup = reader.find(location_of(str(config.restore_from)), to_ms)
        chosen = (read_manifest(backup).checksum, config.restore_archive, to_ms, config.restore_data_only)
        source = _hash(__version__, chosen, config.engine, self._groups, users)
        if (loaded := read_loaded(self._directory)) is not None and loaded.source == source:
            return loaded
        log.info("restoring %s of %s", counted(len(self._groups), "group"), backup)
        begin_load(self._directory)
        with reader.open_at(backup, to_ms) as state:
            if state.semantics > NEWEST:
                raise OutdatedError("It has data of a newer release: use that release.")
            settings = {} if config.restore_data_only else restored_settings(state)
            acl = None if config.restore_data_only else _merged(state.topology.acl, users)
            count = self._fill(state, config.changed(**settings))
            # Founders may see different files in an archive, and then stop at different entries.
            positions = state.positions() if config.restore_archive else {}
            # The label must differ unless the founders have also given the groups the same slots.
            loaded_as = acl, settings, config.starts_gathered
            facts = _hash(NEWEST, state.manifest.checksum, sorted(positions.items()), *loaded_as)
            label = f"{show_time(state.unix_ms)} ({facts[:LABEL_DIGITS]})"
            return Loaded(source, label, count, acl, settings, state.stored_definitions())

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

    def _fill(self, backup: BackupState, config: Config) -> int:
        """Load and save the states, and return their number of keys.  `config` has the restored settings."""
        with ExitStack() as stack:
            states, by_slot = [], dict[int, FirstState]()
            for group in self._groups:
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
