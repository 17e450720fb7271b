"""Imports an RDB file.  It is checked as a whole before the first key is written."""

from __future__ import annotations

import stat
import time
from collections.abc import Iterator
from contextlib import ExitStack
from itertools import islice
from pathlib import Path

from redraft.transfer.client import TransferError
from redraft.transfer.rdb_file import RdbFile, mapped
from redraft.transfer.records import KeyRecord
from redraft.transfer.reporter import Reporter
from redraft.transfer.target import Phase, Position, Target, unfinished


def import_file(path: Path, target: Target, reporter: Reporter, *, flush: bool, replace: bool) -> None:
    """Import a file, or the rest of it; raises TransferError."""
    before = None if flush else target.position()
    if before is None and not (flush or replace):
        target.check_empty("Add the file's keys with --replace, or delete the cluster's first with --flush.")
    name = f"The file {str(path)!r}"
    with ExitStack() as stack:
        try:
            if not stat.S_ISREG(path.stat().st_mode):
                raise TransferError(f"{name} is a directory or a pipe: name a regular file.")
            data = stack.enter_context(mapped(stack.enter_context(path.open("rb"))))
        except OSError as error:
            raise TransferError(f"{name} can't be read: {error.strerror}.") from None
        with reporter.phase("Checking", len(data), "bytes") as meter:
            file = RdbFile(data, name, meter.update)
        target.check_database(file.last_database)
        position = Position(Phase.FILE, path.name.encode(errors="replace").decode(), f"{file.checksum:016x}")
        if before is not None and before.history == position.history:
            position = before
            reporter.say(f"Resuming after {position.offset:,} of {file.keys:,} keys.")
        elif before is not None and not (replace and before.phase is Phase.FILE):
            raise unfinished(before)
        target.claim()
        (target.flush if flush else target.commit)(position)
        _load(file, target, reporter, position)


def _load(file: RdbFile, target: Target, reporter: Reporter, position: Position) -> None:
    now_ms, expired = 1000 * time.time(), 0

    def living() -> Iterator[KeyRecord]:
        nonlocal expired
        for record in islice(file.records(), position.offset, None):
            if record.expires_at_ms is None or record.expires_at_ms > now_ms:
                yield record
            else:
                expired += 1

    def progressed(written: int) -> None:
        done = position.offset + written + expired
        target.commit(Position(Phase.FILE, position.source, position.history, done))
        meter.update(done)

    target.load_libraries(file.libraries)
    with reporter.phase("Loading", file.keys, "keys") as meter:
        written = target.load(living(), progressed)
    target.finish()
    reporter.say(
        f"The import is complete (keys: {written:,}, left out as expired: {expired:,}, "
        f"function libraries: {len(file.libraries)})."
    )
