"""Writes keys to a running cluster, replacing existing keys with the same names.

Keys are processed in batches called *windows*.  A window is written as a series of pipelines, each prepared
while the previous one is in flight.  The first command for a key always replaces it, so after a temporary
failure the whole window can be written again.  In the middle of a large hash, set, sorted set or stream, only
the failed pipeline is repeated.  Other clients may see a partly written collection.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import CancelledError
from contextlib import contextmanager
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
LATE_RESTARTS_MAX: Final = 8
"""How often a window gets a new timeout for its retries, because it failed only after WINDOW_BYTES."""

_REPEATABLE: Final = frozenset({b"hset", b"sadd", b"xadd", b"zadd"})
"""The commands that never add an element twice.  None is a key's first, so a pipeline of them has one key."""
_OLD_ENTRY: Final = ("ERR The ID specified in XADD is equal or smaller", "ERR The stream has exhausted")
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
    for database, alike in by_database(window):
        _Writer(client, database, abandoned).write(alike)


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


class _Writer:
    """Writes the keys that a window has in one database."""

    def __init__(self, client: Client, database: int, abandoned: Event | None) -> None:
        self._client, self._database, self._abandoned = client, database, abandoned
        self._late_restarts = self._confirmed_bytes = 0

    def write(self, keys: list[Loadable]) -> None:
        while not self._client.retry(partial(self._attempt, keys)):
            self._late_restarts += 1

    def _attempt(self, keys: list[Loadable]) -> bool:
        """Write the keys from the start.  Return False for a failure so late that it is a new outage."""
        self._confirmed_bytes = 0
        try:
            with self._in_database():
                self._send_all(keys)
        except UnavailableError:
            if self._confirmed_bytes < WINDOW_BYTES or self._late_restarts == LATE_RESTARTS_MAX:
                raise
            return False
        return True

    def _send_all(self, keys: list[Loadable]) -> None:
        under_way = b""
        for pipeline in pipelines(keys):
            self._confirm(under_way)
            self._check_wanted()
            under_way = b""
            with self._repeating(pipeline):
                self._client.send(pipeline)
                under_way = pipeline
        self._confirm(under_way)

    def _confirm(self, pipeline: bytes) -> None:
        with self._repeating(pipeline):
            self._check(pipeline, self._errors(pipeline))
        self._confirmed_bytes += len(pipeline)

    def _errors(self, pipeline: bytes) -> dict[int, Exception]:
        """Receive a pipeline's replies, and return the errors by position."""
        replies = self._client.receive(sum(commands_in(pipeline).values()))
        return {at: reply for at, reply in enumerate(replies) if isinstance(reply, Exception)}

    def _check(self, pipeline: bytes, errors: dict[int, Exception]) -> None:
        for at, error in errors.items():
            key = quoted(key_at(pipeline, at))
            self._client.checked(error, f"the key {key} of database {self._database}")

    @contextmanager
    def _repeating(self, pipeline: bytes) -> Iterator[None]:
        """Complete a pipeline after a temporary failure in the block, unless the window must start over."""
        try:
            yield
        except UnavailableError:
            self._client.close()
            is_repeatable = bool(pipeline) and _REPEATABLE.issuperset(commands_in(pipeline))
            if not (is_repeatable and self._client.retry(partial(self._repeat, pipeline))):
                raise

    def _repeat(self, pipeline: bytes) -> bool:
        """Send a pipeline again, and return whether all its elements are known to be stored."""
        with self._in_database():
            self._client.send(pipeline)
            errors = self._errors(pipeline)
            others = {at: error for at, error in errors.items() if not str(error).startswith(_OLD_ENTRY)}
            self._check(pipeline, others)
            return not errors or self._has_entries(list(words_in(pipeline)))

    def _has_entries(self, xadds: list[list[bytes]]) -> bool:
        """Return whether a stream has these entries.  It rejects a missing one too, if it has a later one."""
        key, first_id, last_id = xadds[0][1], xadds[0][2], xadds[-1][2]
        try:
            return len(self._client.call("XRANGE", key, first_id, last_id)) == len(xadds)
        except RefusedError:  # A load needs no permission to read.
            return False

    @contextmanager
    def _in_database(self) -> Iterator[None]:
        """Select the database for one attempt, and close the connection if that attempt fails."""
        self._check_wanted()
        try:
            self._client.select(self._database)
            yield
        except BaseException as error:
            self._client.close()  # A later user of the client must not meet half a request or unread replies.
            # A retry reconnects, while a full node may still count the old connection.
            if isinstance(error, RefusedError) and error.reply.startswith(MAX_CLIENTS.decode()):
                raise UnavailableError(str(error)) from None
            raise

    def _check_wanted(self) -> None:
        if self._abandoned is not None and self._abandoned.is_set():
            raise CancelledError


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
