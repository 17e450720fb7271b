"""COMMANDLOG: the commands of this node's clients that were slow, large, or had a large reply.

SLOWLOG shows the first of the three logs.  Commands that were in flight together have the same time.  So that
a stalled disk does not fill that log, they get one entry: the first command whose work depends on the size of
the data, or else the first one.  Sizes are those of single requests and replies, in bytes of the protocol.

Nothing here runs unless a batch has reached a threshold (`redraft.server.diagnostics.command_stats`).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Mapping
from functools import cached_property
from itertools import pairwise
from typing import Final, NamedTuple, Protocol

from redraft.accel.scan import COMMAND_FIELDS, Scanner
from redraft.base.limits import REQUEST_BYTES_MAX
from redraft.commands.command import CommandKind
from redraft.commands.table.all_commands import ROWS, find_row
from redraft.node.node_api import NodeApi
from redraft.server.diagnostics.shown_commands import redacted, short_requests
from redraft.server.protocol.folded_transactions import unfolded

KEPT_BYTES_MAX: Final = 1024
"""A single request of this size is parsed only by SLOWLOG GET: a busy node logs every command."""
_WITHOUT_SECRETS: Final = frozenset(
    name
    for name, row in ROWS.items()
    if (row.kind is not CommandKind.LOCAL or row.group in {"scripting", "search"})
    and "skip_slowlog" not in row.flags
)


class Sender(Protocol):
    """The client of a command."""

    address: str
    name: bytes

    @property
    def is_cluster_client(self) -> bool:
        """Whether it is connected to a primary or a replica port."""
        ...


ClientOf = Callable[[int], Sender | None]
"""Finds who has sent the nth of some requests."""


class Entry(NamedTuple):
    """A logged command."""

    number: int
    unix_s: int
    value: int
    """Microseconds, or bytes."""
    command: bytes | list[bytes]
    """A request without secrets, or the words to show."""
    address: str
    name: bytes


class CommandLog:
    """The entries of one kind, the newest first."""

    def __init__(self, node: NodeApi, length_max: Callable[[], int]) -> None:
        self._node, self._length_max = node, length_max
        self._next_id = 0
        self.entries: deque[Entry] = deque()

    def add(self, command: bytes | list[bytes], value: int, client: Sender | None) -> None:
        """Add an entry, and drop the oldest ones beyond the limit."""
        address, name = (client.address, client.name) if client is not None else ("", b"")
        unix_s = int(self._node.wall_ms() / 1000)
        self.entries.appendleft(Entry(self._next_id, unix_s, value, command, address, name))
        self._next_id += 1
        for _ in range(len(self.entries) - self._length_max()):
            self.entries.pop()


class CommandLogs:
    """The three logs of a node."""

    def __init__(self, node: NodeApi) -> None:
        self._node = node
        self.slow = CommandLog(node, lambda: node.config.slowlog_max_len)
        self.large_requests = CommandLog(node, lambda: node.config.commandlog_large_request_max_len)
        self.large_replies = CommandLog(node, lambda: node.config.commandlog_large_reply_max_len)
        self.by_type = {
            b"slow": self.slow,
            b"large-request": self.large_requests,
            b"large-reply": self.large_replies,
        }

    def add_slow(
        self, data: bytes, counts: Mapping[bytes, int], usec: int, client_of: ClientOf, *, is_folded: bool
    ) -> None:
        """Add one of some requests, counted by their commands; all if every command is to be logged."""
        config = self._node.config
        if len(data) <= KEPT_BYTES_MAX and len(counts) == 1:
            ((name, count),) = counts.items()
            if count == 1 and name in _WITHOUT_SECRETS and data.find(b"\n*") < 0:
                self.slow.add(data, usec, client_of(0))
                return
        wanted = [name for name in counts if "skip_slowlog" not in ROWS[name].flags]
        if config.slowlog_log_slower_than:
            wanted = sorted(wanted, key=_is_quick)[:1]
        requests: Iterable[tuple[int, list[bytes]]] = enumerate(short_requests(data))
        if is_folded:
            requests = (
                (nth, words) for nth, each in enumerate(unfolded(data)) for words in short_requests(each)
            )
        for nth, words in requests if wanted else ():
            row = find_row(words)
            if row is None or row.name not in wanted:
                continue
            self.slow.add(redacted(row, words), usec, client_of(nth))
            if config.slowlog_log_slower_than:
                break

    def add_large_requests(self, data: bytes, client_of: ClientOf, *, is_folded: bool) -> None:
        """Add those of some requests that reach the threshold; of a transaction, its commands."""
        size_min = self._node.config.commandlog_request_larger_than
        for sender, requests in enumerate(unfolded(data) if is_folded else (data,)):
            for nth, (begin, end) in enumerate(pairwise(self._bounds(requests))):
                if end - begin >= size_min:
                    self.add_large_request(
                        requests, end - begin, client_of(sender if is_folded else nth), begin
                    )

    def add_large_request(self, data: bytes, size: int, client: Sender | None, begin: int = 0) -> None:
        """Add the request that begins at an offset."""
        _add_request(self.large_requests, next(short_requests(data, at=begin)), size, client)

    def add_large_replies(self, data: bytes, sizes: Mapping[int, int], client_of: ClientOf) -> None:
        """Add some requests, given the size of their replies by position.  A transaction is its EXEC."""
        begins = self._bounds(data)[:-1] if max(sizes) else [0]
        for nth, size in sizes.items():
            words = next(short_requests(data, at=begins[nth]), None) if nth < len(begins) else None
            if words is not None and words[0].lower() == b"exec":
                self.large_replies.add(words[:1], size, client_of(nth))
            elif words is not None:
                _add_request(self.large_replies, words, size, client_of(nth))

    @cached_property
    def _scanner(self) -> Scanner:
        return Scanner(REQUEST_BYTES_MAX)

    def _bounds(self, data: bytes) -> list[int]:
        """Return the offset of each request, and the end of the last one."""
        bounds = [0]
        while bounds[-1] < len(data):
            self._scanner.scan(data, bounds[-1])
            if not (ends := self._scanner.commands()[::COMMAND_FIELDS]):
                break
            bounds += ends
        return bounds


def _add_request(log: CommandLog, words: list[bytes], size: int, client: Sender | None) -> None:
    row = find_row(words)
    if row is not None and "skip_slowlog" not in row.flags:
        log.add(redacted(row, words), size, client)


def _is_quick(name: bytes) -> tuple[bool, bool]:
    row = ROWS[name]
    return "fast" in row.flags or row.complexity == "O(1)", row.kind is CommandKind.LOCAL
