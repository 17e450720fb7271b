"""Writes keys to a running cluster, replacing those of the same names.

One batch is under way while the next one is prepared.  Writing a batch twice does no harm, so it is sent
again after any temporary failure.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from functools import partial
from itertools import chain, groupby
from operator import attrgetter
from typing import Final

from redraft.base.limits import MIB
from redraft.commands.rdb.payload import FormatError, PayloadReader
from redraft.transfer.client import Client, Command, Endpoint, TransferError, UnavailableError, encode
from redraft.transfer.records import KeyRecord, quoted

BATCH_KEYS_MAX: Final = 4000
BATCH_BYTES: Final = MIB


def load(
    endpoint: Endpoint, records: Iterable[KeyRecord], on_progress: Callable[[int], None] = lambda _: None
) -> int:
    """Write all records and return their number; raises TransferError.

    `on_progress` is told how many records, from the first one on, the cluster has acknowledged.
    """
    written = 0
    with Client(endpoint) as client:
        sent: _Batch | None = None
        for batch in chain(_batches(records), [None]):
            if sent is not None:
                sent.complete(client)
                written += len(sent.keys)
                if sent.ends_window:
                    on_progress(written)
            if sent := batch:
                sent.begin(client)
    return written


def load_libraries(endpoint: Endpoint, sources: Iterable[bytes]) -> None:
    """Load libraries of functions, replacing those of the same names; raises TransferError."""
    with Client(endpoint) as client:
        for source in sources:
            client.retry(partial(client.call, "FUNCTION", "LOAD", "REPLACE", source))


class _Batch:
    """Keys that are written by one pipeline."""

    def __init__(self, records: list[KeyRecord]) -> None:
        self.keys = [record.key for record in records]
        self.ends_window = False
        self._database = records[0].database
        self._requests = encode([_command(record) for record in records])

    def begin(self, client: Client) -> None:
        with suppress(UnavailableError):
            self._send(client)
            return
        client.close()  # so that `complete` tries again

    def complete(self, client: Client) -> None:
        try:
            self._receive(client)
        except UnavailableError:
            client.retry(partial(self._write, client))

    def _write(self, client: Client) -> None:
        self._send(client)
        self._receive(client)

    def _send(self, client: Client) -> None:
        client.select(self._database)
        client.send(self._requests)

    def _receive(self, client: Client) -> None:
        for key, reply in zip(self.keys, client.receive(len(self.keys)), strict=True):
            if isinstance(reply, Exception):
                client.checked(reply, f"the key {quoted(key)} of database {self._database}")


def _batches(records: Iterable[KeyRecord]) -> Iterator[_Batch]:
    """Yield a batch for each database of a window of records, in which databases may alternate."""
    database = attrgetter("database")
    for window in _windows(records):
        batches = [_Batch(list(alike)) for _, alike in groupby(sorted(window, key=database), database)]
        batches[-1].ends_window = True
        yield from batches


def _windows(records: Iterable[KeyRecord]) -> Iterator[list[KeyRecord]]:
    window: list[KeyRecord] = []
    size = 0
    for record in records:
        window.append(record)
        size += len(record.key) + len(record.payload)
        if size >= BATCH_BYTES or len(window) == BATCH_KEYS_MAX:
            yield window
            window, size = [], 0
    if window:
        yield window


def _command(record: KeyRecord) -> Command:
    _, key, expires_at_ms, payload = record
    deadline = 0 if expires_at_ms is None else max(1, expires_at_ms)
    if payload[0]:
        return (b"RESTORE", key, deadline, payload, b"REPLACE", b"ABSTTL")
    reader = PayloadReader(payload)
    reader.byte()
    try:
        value = reader.string()
    except FormatError:
        raise TransferError(f"The value of the key {quoted(key)} is damaged.") from None
    return (b"SET", key, value, b"PXAT", deadline) if deadline else (b"SET", key, value)
