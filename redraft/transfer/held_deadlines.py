"""Keeps keys from expiring in the cluster while it follows a source.

A replica must not expire keys by itself: the command that extends a session may still be on its way.  The
source sends DEL when a key expires there.  So deadlines are stored `HOLD_MS` later, and the cut-over takes
that back.  They travel with their keys through RENAME, SWAPDB and the like, and need no list.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from redraft.transfer.client import Client, TransferError
from redraft.transfer.records import KeyRecord

HOLD_MS: Final = 7_310_000_000_000_000
"""About 230,000 years, and far from the round numbers that programs use for "never"."""
_FAR_MS: Final = 10_000_000_000_000
"""The year 2286: later deadlines are stored as they are."""
_HELD: Final = range(HOLD_MS, HOLD_MS + _FAR_MS)


def hold(deadline_ms: int) -> int:
    """Return the deadline to store."""
    if deadline_ms in _HELD:
        raise TransferError(f"A key expires at {deadline_ms}, a time that PSYNC reserves: use --method scan.")
    return deadline_ms if deadline_ms >= _FAR_MS else max(0, deadline_ms) + HOLD_MS


def hold_record(record: KeyRecord) -> KeyRecord:
    """Return the record to store."""
    database, key, deadline_ms, payload = record
    return record if deadline_ms is None else KeyRecord(database, key, hold(deadline_ms), payload)


def release(client: Client, database: int) -> Iterator[int]:
    """Give the keys their true deadlines, yielding how many more were looked at; it may be repeated."""
    for _, keys in client.scan(database):
        deadlines = zip(keys, client.call_in(database, [("PEXPIRETIME", key) for key in keys]), strict=True)
        client.call_in(database, [("PEXPIREAT", key, ms - HOLD_MS) for key, ms in deadlines if ms in _HELD])
        yield len(keys)
