"""Writes keys to a running cluster, replacing existing keys with the same names.

Keys are processed in batches called *windows*.  A window is written as a series of pipelines, each prepared
while the previous one is in flight.  The first command for a key always replaces it, so after a temporary
failure the whole window is simply written again.  Other clients may see a partly written collection.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from concurrent.futures import CancelledError, Future, ThreadPoolExecutor
from contextlib import ExitStack, closing
from functools import partial
from itertools import groupby, islice
from operator import attrgetter
from threading import Event
from typing import Any, Final, TypeVar

import hiredis

from redraft.accel.usage import KeyRanges, count_commands
from redraft.base.limits import CLIENT_READ_BYTES, MIB
from redraft.commands.table.all_commands import COMMANDS_BY_NAME
from redraft.tools.client import Client, Endpoint, T, encode_command
from redraft.tools.transfer.records import EncodedKeys, KeyCommands, Loadable, key_count, quoted
from redraft.tools.transfer.values import commands_for

WINDOW_KEYS_MAX: Final = 10_000
WINDOW_BYTES: Final = 4 * MIB
PIPELINE_BYTES: Final = CLIENT_READ_BYTES * 7 // 8
"""The size of a pipeline, just below one socket read of a node.

A node executes only one read's worth of commands at a time, and a full read takes it off the fast path.
"""
CONNECTIONS: Final = 32
"""The number of connections for a parallel load.  Each can write only one pipeline per Raft commit."""
PARALLEL_SHARE: Final = 8
"""The factor by which the windows of a parallel load are smaller."""
UNDER_WAY_BYTES_MAX: Final = 128 * MIB
"""A parallel load reads no further keys while its unfinished windows exceed this size."""

_COUNTED: Final[KeyRanges] = dict.fromkeys(COMMANDS_BY_NAME, (0, 0, 0))

L = TypeVar("L", bound=Loadable)


def load(client: Client, records: Iterable[Loadable], on_progress: Callable[[int], None]) -> int:
    """Write all keys and return their count.  Raises TransferError.

    `on_progress` receives the number of leading records that the cluster has acknowledged.  That callback and
    the `records` iterator may both use the client.
    """
    written = 0
    for window in windows(records):
        _write_window(client, window)
        written += sum(map(key_count, window))
        on_progress(written)
    return written


def load_in_parallel(endpoint: Endpoint, keys: Iterable[Loadable], on_progress: Callable[[int], None]) -> int:
    """Write distinct keys like `load`, but over several connections and in any order."""
    written = 0
    with closing(_write_windows(endpoint, keys)) as acknowledged:
        while counts := list(islice(acknowledged, PARALLEL_SHARE)):
            on_progress(written := written + sum(counts))
    return written


def _write_windows(endpoint: Endpoint, keys: Iterable[Loadable]) -> Generator[int, None, None]:
    """Write several windows at a time, and yield their key counts in order as they are acknowledged."""
    under_way: deque[tuple[Future[None], Client, int, int]] = deque()
    idle: list[Client] = []
    abandoned = Event()

    def finish_oldest() -> int:
        future, client, count, _size = under_way.popleft()
        future.result()
        idle.append(client)
        return count

    def is_full() -> bool:
        return len(under_way) == CONNECTIONS or sum(size for *_, size in under_way) > UNDER_WAY_BYTES_MAX

    with ExitStack() as clients, ThreadPoolExecutor(CONNECTIONS) as threads, ExitStack() as ending:
        ending.callback(abandoned.set)  # An error or an interrupt must not wait for other windows' retries.
        for window in windows(keys, PARALLEL_SHARE):
            client = idle.pop() if idle else clients.enter_context(closing(Client(endpoint)))
            count, size = sum(map(key_count, window)), sum(each.size for each in window)
            if is_lazy(window[-1]):
                _write_window(client, window)
                window.clear()
            future = threads.submit(_write_window, client, window, abandoned)
            under_way.append((future, client, count, size))
            while under_way and (under_way[0][0].done() or is_full()):
                yield finish_oldest()
        while under_way:
            yield finish_oldest()


def is_lazy(keys: object) -> bool:
    """Return whether a key must be used up before its source is read further, which ends its window."""
    return isinstance(keys, KeyCommands) and keys.is_lazy


def _write_window(client: Client, window: Sequence[Loadable], abandoned: Event | None = None) -> None:
    def attempt(database: int, keys: list[Loadable]) -> None:
        if abandoned is not None and abandoned.is_set():
            raise CancelledError
        _write(client, database, keys)

    for database, alike in by_database(window):
        client.retry(partial(attempt, database, alike))


def by_database(window: Sequence[L]) -> Iterator[tuple[int, list[L]]]:
    """Yield (database, records) for each database in a batch of keys."""
    database_of = attrgetter("database")
    for database, alike in groupby(sorted(window, key=database_of), database_of):
        yield database, list(alike)


def windows(
    records: Iterable[T],
    share: int = 1,
    size_of: Callable[[Any], int] = lambda record: record.size,
) -> Iterator[list[T]]:
    """Yield the records in batches of 1/`share` of the usual size, without reading past a batch's end."""
    window: list[T] = []
    size = count = 0
    for record in records:
        window.append(record)
        size += size_of(record)
        count += len(record.requests) if isinstance(record, EncodedKeys) else 1
        if size * share >= WINDOW_BYTES or count * share >= WINDOW_KEYS_MAX or is_lazy(record):
            yield window
            window, size, count = [], 0, 0
    if window:
        yield window


def _write(client: Client, database: int, keys: list[Loadable]) -> None:
    def confirm(pipeline: bytes) -> None:
        for at, reply in enumerate(client.receive(sum(commands_in(pipeline).values()))):
            if isinstance(reply, Exception):
                client.checked(reply, f"the key {quoted(key_at(pipeline, at))} of database {database}")

    client.select(database)
    under_way = b""
    for pipeline in pipelines(keys):
        confirm(under_way)
        client.send(under_way := pipeline)
    confirm(under_way)


def pipelines(keys: Iterable[Loadable]) -> Iterator[bytes]:
    """Yield the pipelines that create keys."""
    pipeline: list[bytes] = []
    size = 0
    for each in keys:
        for request in _requests(each):
            if size + len(request) > PIPELINE_BYTES and size:
                yield b"".join(pipeline)
                pipeline, size = [], 0
            pipeline.append(request)
            size += len(request)
    if size:
        yield b"".join(pipeline)


def _requests(keys: Loadable) -> Iterable[bytes]:
    if isinstance(keys, EncodedKeys):
        return keys.requests
    commands = keys.commands() if isinstance(keys, KeyCommands) else commands_for(keys, checks=False)
    return map(encode_command, commands)


def commands_in(pipeline: bytes) -> dict[bytes, int]:
    """Return how often a pipeline has each command, by its name in lower case."""
    return count_commands(pipeline, _COUNTED)[0]


def key_at(pipeline: bytes, position: int) -> bytes:
    """Return the key of one of a pipeline's commands."""
    return key_of(next(islice(words_in(pipeline), position, None)))


def words_in(pipeline: bytes) -> Iterator[list[bytes]]:
    """Parse a pipeline without the nodes' scanner, whose buffers only one thread may use."""
    reader = hiredis.Reader()
    reader.feed(pipeline)
    return iter(reader.gets, False)


def key_of(words: list[bytes]) -> bytes:
    return words[COMMANDS_BY_NAME[words[0].lower()].key_positions(words)[0]]
