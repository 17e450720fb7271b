"""Writes an RDB file of a running cluster, by way of a backup."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final

from redraft.backup.chain import Chain
from redraft.backup.download import take_backup
from redraft.backup.state import BackupState, open_backup
from redraft.transfer.client import Client, Endpoint, TransferError
from redraft.transfer.rdb_file import write_rdb
from redraft.transfer.records import KeyRecord
from redraft.transfer.reporter import Reporter
from redraft.transfer.target import POSITION_KEY

PROGRESS_KEYS: Final = 4096


def export(
    endpoint: Endpoint,
    path: Path,
    reporter: Reporter,
    work_directory: Path | None,
    connect: Callable[[Endpoint], Client] = Client,
) -> int:
    """Write a file in a temporary directory, and the backup beside it; return the number of keys.

    Raises a RedraftError or OSError.  `work_directory` is as for `open_backup`.
    """
    backup, count = path.with_name("backup"), 0

    def counted(records: Iterator[KeyRecord]) -> Iterator[KeyRecord]:
        nonlocal count
        for count, record in enumerate(records, 1):
            if not count % PROGRESS_KEYS:
                meter.update(count)
            yield record

    with reporter.phase("Reading", None, "keys") as meter:
        take_backup(endpoint, backup, meter.update, connect=connect)
    path.touch(0o600)
    with (
        open_backup(Chain(backup, reporter=reporter), work_directory) as state,
        reporter.phase("Writing", state.key_count, "keys") as meter,
        path.open("wb") as file,
    ):
        write_rdb(file, counted(exported_records(state)), state.libraries())
    return count


def exported_records(state: BackupState) -> Iterator[KeyRecord]:
    """Yield all keys; raises TransferError if they are those of an unfinished import."""
    for record in state.records():
        if record.key == POSITION_KEY and not record.database:
            raise TransferError(
                "An import is unfinished, so keys or their deadlines may be wrong: finish it."
            )
        yield record
