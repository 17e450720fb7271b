"""Writes the loader's windows over several connections, as far as the node has room for them."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Generator, Iterable, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, closing
from functools import partial
from itertools import chain, islice
from threading import Event
from typing import Final, NamedTuple

from redraft.accel.usage import KeyRanges, count_commands, uses_of
from redraft.base.limits import MIB
from redraft.commands.table.all_commands import COMMANDS_BY_NAME
from redraft.tools.client import Client, TransferError
from redraft.tools.transfer.loader import is_lazy, windows, write_window
from redraft.tools.transfer.records import EncodedKeys, Loadable, key_count

CONNECTIONS: Final = 32
"""The limit on additional connections.  Each can write only one pipeline per Raft commit."""
PARALLEL_SHARE: Final = 8
"""The factor by which the windows of a parallel load are smaller."""
UNDER_WAY_BYTES_MAX: Final = 128 * MIB
"""A parallel load reads no further keys while its unfinished windows exceed this size."""

_KEY_FIRST: Final[KeyRanges] = dict.fromkeys(COMMANDS_BY_NAME, (1, 1, 1))
"""Every request in `EncodedKeys` has its key as the first argument."""


class _Sent(NamedTuple):
    """A window that a thread is writing."""

    future: Future[None]
    client: Client
    keys: int
    size: int
    name_hashes: list[int]


def load_in_parallel(
    client: Client, keys: Iterable[Loadable], on_progress: Callable[[int], None], *, are_distinct: bool
) -> int:
    """Write keys like `loader.load`, but in any order, except that a repeated key keeps its last value."""
    written = 0
    with closing(_write_windows(client, keys, are_distinct=are_distinct)) as acknowledged:
        while counts := list(islice(acknowledged, PARALLEL_SHARE)):
            on_progress(written := written + sum(counts))
    return written


def _write_windows(
    own: Client, keys: Iterable[Loadable], *, are_distinct: bool
) -> Generator[int, None, None]:
    """Write several windows at a time, and yield their key counts in order as they are acknowledged."""
    under_way: deque[_Sent] = deque()
    busy_names: set[int] = set()
    pool, abandoned = _Pool(own), Event()

    def finish_oldest() -> int:
        oldest = under_way.popleft()
        oldest.future.result()
        pool.release(oldest.client)
        busy_names.difference_update(oldest.name_hashes)
        return oldest.keys

    def is_full() -> bool:
        return sum(each.size for each in under_way) > UNDER_WAY_BYTES_MAX

    with closing(pool), ThreadPoolExecutor(CONNECTIONS) as threads, ExitStack() as ending:
        ending.callback(abandoned.set)  # An error or an interrupt must not wait for the other windows.
        for window in windows(keys, PARALLEL_SHARE):
            count, size = sum(map(key_count, window)), sum(each.size for each in window)
            names = [] if are_distinct else _name_hashes(window)
            while not busy_names.isdisjoint(names):
                yield finish_oldest()
            # A lazy key reads its source, which only this thread may do.
            while (client := None if is_lazy(window[-1]) else pool.take()) is None and under_way:
                yield finish_oldest()
            if client is None:
                write_window(own, window)
                yield count
                continue
            future = threads.submit(write_window, client, window, abandoned)
            under_way.append(_Sent(future, client, count, size, names))
            busy_names.update(names)
            while under_way and (under_way[0].future.done() or is_full()):
                yield finish_oldest()
        while under_way:
            yield finish_oldest()


def _name_hashes(window: Sequence[Loadable]) -> list[int]:
    """Return a hash of each key's name.  A collision only makes a window wait."""
    requests = chain.from_iterable(each.requests for each in window if isinstance(each, EncodedKeys))
    _counts, packed = count_commands(b"".join(requests), _KEY_FIRST)
    packed += uses_of([each.key for each in window if not isinstance(each, EncodedKeys)])
    return memoryview(packed).cast("Q").tolist()


class _Pool:
    """Additional connections to a client's node, which are opened when they are first needed."""

    def __init__(self, own: Client) -> None:
        self._own, self._limit = own, CONNECTIONS
        self._opened: set[Client] = set()
        self._idle: list[Client] = []

    def take(self) -> Client | None:
        """Return an unused connection, or None if no more can be opened."""
        if not self._idle and len(self._opened) < self._limit and not self._open():
            self._own.retry(partial(_probe, self._own))  # An outage must not slow the rest of the load.
            if not self._open():
                self._limit = len(self._opened) // 2  # The other half is left to the node's other clients.
        return self._idle.pop() if self._idle else None

    def release(self, client: Client) -> None:
        if len(self._opened) > self._limit:
            self._opened.remove(client)
            client.close()
        else:
            self._idle.append(client)

    def close(self) -> None:
        for client in self._opened:
            client.close()

    def _open(self) -> bool:
        """Add an idle connection, and return whether the node has admitted it."""
        self._opened.add(client := Client(self._own.endpoint))
        try:
            _probe(client)
        except TransferError:
            self._opened.remove(client)
            client.close()
            return False
        self._idle.append(client)
        return True


def _probe(client: Client) -> None:
    """Make a round trip.  Every load needs the permission for these commands, but not that for PING."""
    client.call_all([("MULTI",), ("DISCARD",)])
