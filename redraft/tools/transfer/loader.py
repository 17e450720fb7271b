"""Writes keys to a running cluster, replacing existing keys with the same names.

Keys are processed in batches called *windows*.  A window is written as a series of pipelines, each prepared
while the previous one is in flight.  The first command for a key always replaces it, so after a temporary
failure the whole window is simply written again.  Other clients may see a partly written collection.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import CancelledError
from functools import partial
from itertools import groupby, islice
from operator import attrgetter
from threading import Event
from typing import Any, Final, TypeVar

import hiredis

from redraft.accel.usage import KeyRanges, count_commands
from redraft.base.limits import CLIENT_READ_BYTES, MIB
from redraft.commands.errors import MAX_CLIENTS
from redraft.commands.table.all_commands import COMMANDS_BY_NAME
from redraft.tools.client import Client, RefusedError, T, UnavailableError, encode_command
from redraft.tools.transfer.records import EncodedKeys, KeyCommands, Loadable, key_count, quoted
from redraft.tools.transfer.values import commands_for

WINDOW_KEYS_MAX: Final = 10_000
WINDOW_BYTES: Final = 4 * MIB
PIPELINE_BYTES: Final = CLIENT_READ_BYTES * 7 // 8
"""The size of a pipeline, just below one socket read of a node.

A node executes only one read's worth of commands at a time, and a full read takes it off the fast path.
"""

_COUNTED: Final[KeyRanges] = dict.fromkeys(COMMANDS_BY_NAME, (0, 0, 0))

L = TypeVar("L", bound=Loadable)


def load(client: Client, records: Iterable[Loadable], on_progress: Callable[[int], None]) -> int:
    """Write all keys and return their count.  Raises TransferError.

    `on_progress` receives the number of leading records that the cluster has acknowledged.  That callback and
    the `records` iterator may both use the client.
    """
    written = 0
    for window in windows(records):
        write_window(client, window)
        written += sum(map(key_count, window))
        on_progress(written)
    return written


def is_lazy(keys: object) -> bool:
    """Return whether a key must be used up before its source is read further, which ends its window."""
    return isinstance(keys, KeyCommands) and keys.is_lazy


def write_window(client: Client, window: Sequence[Loadable], abandoned: Event | None = None) -> None:
    """Write a window, with retries.  Raises CancelledError before the next pipeline if it is abandoned."""

    def check_wanted() -> None:
        if abandoned is not None and abandoned.is_set():
            raise CancelledError

    def attempt(database: int, keys: list[Loadable]) -> None:
        check_wanted()
        try:
            _write(client, database, keys, check_wanted)
        except BaseException as error:
            client.close()  # A later user of the client must not meet half a request or unread replies.
            # A retry reconnects, while a full node may still count the old connection.
            if isinstance(error, RefusedError) and error.reply == MAX_CLIENTS.decode():
                raise UnavailableError(str(error)) from None
            raise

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


def _write(client: Client, database: int, keys: list[Loadable], check_wanted: Callable[[], None]) -> None:
    def confirm(pipeline: bytes) -> None:
        for at, reply in enumerate(client.receive(sum(commands_in(pipeline).values()))):
            if isinstance(reply, Exception):
                client.checked(reply, f"the key {quoted(key_at(pipeline, at))} of database {database}")

    client.select(database)
    under_way = b""
    for pipeline in pipelines(keys):
        confirm(under_way)
        check_wanted()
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
