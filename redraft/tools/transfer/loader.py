"""Writes keys to a running cluster, replacing existing keys with the same names.

Keys are processed in batches called *windows*.  A window is written as a series of pipelines, each prepared
while the previous one is in flight.  The first command for a key always replaces it, so after a temporary
failure the whole window is simply written again.  Other clients may see a partly written collection.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import FIRST_COMPLETED, Future, ThreadPoolExecutor, wait
from contextlib import ExitStack, closing
from functools import partial
from itertools import groupby
from operator import attrgetter
from typing import Any, Final

from redraft.base.limits import CLIENT_READ_BYTES, MIB
from redraft.tools.client import Client, Command, Endpoint, T, encode_command
from redraft.tools.transfer.records import KeyRecord, quoted
from redraft.tools.transfer.values import commands_for

WINDOW_KEYS_MAX: Final = 10_000
WINDOW_BYTES: Final = 4 * MIB
PIPELINE_BYTES: Final = CLIENT_READ_BYTES * 7 // 8
"""The size of a pipeline, just below one socket read of a node.

A node executes only one read's worth of commands at a time, and a full read takes it off the fast path.
"""
CONNECTIONS: Final = 16
"""The number of connections for a parallel load.  Each can write only one pipeline per Raft commit."""


def load(client: Client, records: Iterable[KeyRecord], on_progress: Callable[[int], None]) -> int:
    """Write all keys and return their count.  Raises TransferError.

    `on_progress` receives the number of leading records that the cluster has acknowledged.  That callback and
    the `records` iterator may both use the client.
    """
    written = 0
    for window in windows(records):
        _write_window(client, window)
        written += len(window)
        on_progress(written)
    return written


def load_in_parallel(
    endpoint: Endpoint, records: Iterable[KeyRecord], on_progress: Callable[[int], None]
) -> int:
    """Write distinct keys over several connections, in any order, and return their count."""
    written = 0
    under_way: dict[Future[None], tuple[Client, int]] = {}
    idle: list[Client] = []

    def wait_for_one() -> None:
        nonlocal written
        for future in wait(under_way, return_when=FIRST_COMPLETED).done:
            future.result()
            client, count = under_way.pop(future)
            idle.append(client)
            on_progress(written := written + count)

    with ExitStack() as clients, ThreadPoolExecutor(CONNECTIONS) as threads:
        for window in windows(records, share=CONNECTIONS // 4):
            if len(under_way) == CONNECTIONS:
                wait_for_one()
            client = idle.pop() if idle else clients.enter_context(closing(Client(endpoint)))
            under_way[threads.submit(_write_window, client, window)] = client, len(window)
        while under_way:
            wait_for_one()
    return written


def _write_window(client: Client, window: list[KeyRecord]) -> None:
    for database, alike in by_database(window):
        client.retry(partial(_write, client, database, alike))


def by_database(window: list[KeyRecord]) -> Iterator[tuple[int, list[KeyRecord]]]:
    """Yield (database, records) for each database in a batch of keys."""
    database_of = attrgetter("database")
    for database, alike in groupby(sorted(window, key=database_of), database_of):
        yield database, list(alike)


def windows(
    records: Iterable[T],
    share: int = 1,
    size_of: Callable[[Any], int] = lambda record: len(record.key) + len(record.payload),
) -> Iterator[list[T]]:
    """Yield the records in batches of 1/`share` of the usual size, without reading past a batch's end."""
    window: list[T] = []
    size = 0
    for record in records:
        window.append(record)
        size += size_of(record)
        if size * share >= WINDOW_BYTES or len(window) * share >= WINDOW_KEYS_MAX:
            yield window
            window, size = [], 0
    if window:
        yield window


def _write(client: Client, database: int, records: list[KeyRecord]) -> None:
    def confirm(owners: list[KeyRecord]) -> None:
        for record, reply in zip(owners, client.receive(len(owners)), strict=True):
            if isinstance(reply, Exception):
                client.checked(reply, f"the key {quoted(record.key)} of database {database}")

    client.select(database)
    under_way: list[KeyRecord] = []
    for owners, requests in pipelines(records):
        confirm(under_way)
        client.send(requests)
        under_way = owners
    confirm(under_way)


def pipelines(
    records: list[KeyRecord], on_command: Callable[[bytes, Command, int], None] | None = None
) -> Iterator[tuple[list[KeyRecord], bytes]]:
    """Yield the pipelines that create keys, as (the record for each command, the encoded commands).

    `on_command` receives each command's key, arguments and encoded size.
    """
    owners: list[KeyRecord] = []
    requests: list[bytes] = []
    size = 0
    for record in records:
        for words in commands_for(record, checks=False):
            size += len(request := encode_command(words))
            if on_command is not None:
                on_command(record.key, words, len(request))
            if size > PIPELINE_BYTES and owners:
                yield owners, b"".join(requests)
                owners, requests, size = [], [], len(request)
            owners.append(record)
            requests.append(request)
    yield owners, b"".join(requests)
