"""Exports a running cluster to an RDB file, by taking a backup and converting it."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final

from redraft.commands.generic.dialects import Dialect
from redraft.commands.rdb.payload import VERSION, VERSION_VALKEY_9
from redraft.tools.backup.chain import Chain
from redraft.tools.backup.download import take_backup
from redraft.tools.backup.recipient import Recipient, module_of
from redraft.tools.backup.state import BackupState, open_backup
from redraft.tools.client import Client, Endpoint, TransferError
from redraft.tools.transfer.rdb_file import write_rdb
from redraft.tools.transfer.records import KeyRecord, quoted
from redraft.tools.transfer.reporter import Reporter
from redraft.tools.transfer.target import is_position

PROGRESS_KEYS: Final = 4096
_NEEDED: Final = {
    12: "hashes with expiring fields, so it needs Redis 7.4 or later. For Valkey, use --for valkey",
    14: "a stream in a format that needs Redis 8.8 or later. For other servers, use --for",
    VERSION_VALKEY_9: "hashes with expiring fields, so it needs Valkey 9 or later",
}
"""Why a file has a newer RDB version than Redis 7.0's."""


def export(
    endpoint: Endpoint,
    path: Path,
    reporter: Reporter,
    work_directory: Path | None,
    connect: Callable[[Endpoint], Client] = Client,
    dialect: Dialect = Dialect.REDIS,
    *,
    spreads: bool = True,
) -> int:
    """Export the cluster to an RDB file, and return the number of keys.  Raises RedraftError or OSError.

    `path` must be in a temporary directory, because a backup is left beside it.  `work_directory` is passed
    to `open_backup`, and `spreads` to `take_backup`.
    """
    backup, count, modules = path.with_name("backup"), 0, set[str]()

    def counted(records: Iterator[KeyRecord]) -> Iterator[KeyRecord]:
        nonlocal count
        for count, record in enumerate(records, 1):
            if not count % PROGRESS_KEYS:
                meter.update(count)
            if (module := module_of(record.payload)) is not None:
                modules.add(module)
            yield record

    with reporter.phase("Reading", None, "keys") as meter:
        take_backup(endpoint, backup, meter.update, spreads=spreads, connect=connect)
    path.touch(0o600)
    with (
        open_backup(Chain(backup, reporter=reporter), work_directory) as state,
        reporter.phase("Writing", state.key_count, "keys") as meter,
        path.open("wb") as file,
    ):
        version = write_rdb(file, counted(exported_records(state, Recipient(dialect))), state.libraries())
        for index in state.indexes():
            reporter.say(
                f"Left behind: the index {quoted(index.name)}, because an export holds no search indexes."
            )
    if version != VERSION:
        reporter.say(f"The file has {_NEEDED[version]}.")
    if modules:
        reporter.say(
            f"To load the file, a server needs modules for these types: {', '.join(sorted(modules))}."
        )
    return count


def exported_records(state: BackupState, recipient: Recipient) -> Iterator[KeyRecord]:
    """Yield all keys in the recipient's format.

    Raises TransferError if a key is unsupported or the cluster has an unfinished import.
    """
    for record in state.records():
        if is_position(record):
            raise TransferError(
                "An import is unfinished, so keys or their deadlines may be wrong: finish it."
            )
        yield recipient.record(record)
