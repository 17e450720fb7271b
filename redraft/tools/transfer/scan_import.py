"""Imports a running server that doesn't accept replicas: copies with SCAN and DUMP, and then compares.

The source keeps taking writes during the copy, so any copied key may be stale.  Only the comparison, with
writes paused, makes the cluster equal to the source.  The copy exists to keep that pause short.
"""

from __future__ import annotations

import time
from collections.abc import Iterator
from typing import Final

from redraft.base.limits import MIB
from redraft.tools.client import Client, TransferError
from redraft.tools.transfer.records import KeyRecord
from redraft.tools.transfer.reporter import Reporter
from redraft.tools.transfer.source import Source
from redraft.tools.transfer.target import POSITION_KEY, Phase, Position, Target
from redraft.tools.transfer.values import have_same_value
from redraft.transactions.scripting.programs import dump_libraries

DUMPED_BYTES: Final = 8 * MIB
"""The approximate total size of the keys that one pipeline of DUMP commands reads."""
UNKNOWN_KEY_BYTES: Final = DUMPED_BYTES // 100
"""The size assumed for a key if the source refuses MEMORY USAGE."""


def check(source: Source, target: Target, reporter: Reporter) -> None:
    """Read all keys, and raise TransferError if the cluster would refuse one."""
    sizes = source.sizes()
    records = (
        record
        for database in sizes
        for _, keys in source.client.scan(database)
        for found in read_source(source, database, keys)
        for record in found.values()
    )
    with reporter.phase("Checking", sum(size.keys for size in sizes.values()), "keys") as meter:
        target.check_records(records, meter.update)


def copy(source: Source, target: Target, reporter: Reporter, position: Position) -> None:
    """Copy the source's keys, starting at the database and cursor in `position`.  Raises TransferError."""
    sizes, done = source.sizes(), sum(target.sizes().values())
    with reporter.phase("Copying", sum(size.keys for size in sizes.values()), "keys") as meter:
        for database in sorted(each for each in sizes if each >= position.database):
            start = position.offset if database == position.database else 0
            for cursor, keys in source.client.scan(database, cursor=start):
                for records in read_source(source, database, keys):
                    done += target.load(records.values())
                following = database if cursor else database + 1
                target.commit(Position(Phase.SCAN, source.name, offset=cursor, database=following))
                meter.update(done)
    target.commit(Position(Phase.COMPARE, source.name))


def compare(source: Source, target: Target, reporter: Reporter) -> None:
    """Pause the source and make the cluster equal to it; raises TransferError."""
    with source.paused():
        calls = source.write_calls()
        copied = _copy_differing(source, target, reporter)
        deleted = _delete_surplus(source, target, reporter)
        target.client.call_in(0, [("FUNCTION", "RESTORE", dump_libraries(source.libraries()), "FLUSH")])
        source.pause()
        if source.write_calls() != calls:
            raise TransferError(
                "The source was written to during the comparison: stop all writers or raise --pause, "
                "and try again."
            )
    reporter.say(f"Compared all keys (copied again: {copied:,}, deleted: {deleted:,}).")


def _copy_differing(source: Source, target: Target, reporter: Reporter) -> int:
    sizes, done, copied = source.sizes(), 0, 0
    with reporter.phase("Comparing", sum(size.keys for size in sizes.values()), "keys") as meter:
        for database in sizes:
            for _, keys in source.client.scan(database):
                for wanted in read_source(source, database, keys):
                    found = _read(target.client, database, list(wanted))
                    copied += target.load(
                        each for key, each in wanted.items() if differ(each, found.get(key))
                    )
                done += len(keys)
                meter.update(done)
    return copied


def _delete_surplus(source: Source, target: Target, reporter: Reporter) -> int:
    sizes, done, deleted = target.sizes(), 0, 0
    with reporter.phase("Finding deleted keys", sum(sizes.values()), "keys") as meter:
        for database in sizes:
            for _, keys in target.client.scan(database):
                counts = source.client.call_in(database, [("EXISTS", key) for key in keys])
                gone = {key for key, count in zip(keys, counts, strict=True) if not count} - {POSITION_KEY}
                deleted += sum(target.client.call_in(database, [("DEL", key) for key in gone]))
                done += len(keys)
                meter.update(done)
    return deleted


def differ(wanted: KeyRecord, found: KeyRecord | None) -> bool:
    """Return whether a key is missing, or has a different value or expiry time."""
    return found is None or wanted.expires_at_ms != found.expires_at_ms or not have_same_value(wanted, found)


def read_source(source: Source, database: int, keys: list[bytes]) -> Iterator[dict[bytes, KeyRecord]]:
    """Read keys from the source in batches, using only commands that its version supports."""
    return read_keys(source.client, database, keys, is_before_7=source.major_version < 7)


def read_keys(
    client: Client, database: int, keys: list[bytes], *, is_before_7: bool = False
) -> Iterator[dict[bytes, KeyRecord]]:
    """Yield the values and expiry times of the given keys in bounded batches, skipping missing keys."""
    read = _read_before_7 if is_before_7 else _read
    sizes = client.pipeline_in(database, [("MEMORY", "USAGE", key) for key in keys])
    start = total = 0
    for end, size in enumerate(sizes, 1):
        total += UNKNOWN_KEY_BYTES if isinstance(size, Exception) else size or 0
        if total >= DUMPED_BYTES or end == len(keys):
            yield read(client, database, keys[start:end])
            start, total = end, 0


def _read(
    client: Client, database: int, keys: list[bytes], ask: str = "PEXPIRETIME"
) -> dict[bytes, KeyRecord]:
    """Return the DUMP payload and expiry time of each given key that exists."""
    payloads = client.call_in(database, [("DUMP", key) for key in keys])
    times = client.call_in(database, [(ask, key) for key in keys])
    return {
        key: KeyRecord(database, key, None if ms == -1 else ms, payload)
        for key, payload, ms in zip(keys, payloads, times, strict=True)
        if payload is not None and ms >= -1
    }


def _read_before_7(client: Client, database: int, keys: list[bytes]) -> dict[bytes, KeyRecord]:
    """Read keys from a server that lacks PEXPIRETIME.  PTTL makes expiry times late by up to a round trip."""
    records, now_ms = _read(client, database, keys, "PTTL"), int(1000 * time.time())
    return {
        key: each if each.expires_at_ms is None else each._replace(expires_at_ms=each.expires_at_ms + now_ms)
        for key, each in records.items()
    }
