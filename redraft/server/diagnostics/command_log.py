"""COMMANDLOG: records the commands of this node's clients that were slow, large, or had a large reply.

SLOWLOG shows the first of these three logs.  Commands that were in flight together share one duration, and
get only one slow entry, so that a stalled disk doesn't flood the log.  The entry names the first command
whose cost depends on the size of the data, or else the first command.  Sizes are the RESP bytes of individual
requests and replies.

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
from redraft.transactions.requests.folded_transactions import unfolded

KEPT_BYTES_MAX: Final = 1024
"""The largest request that the slow log stores unparsed.

A busy node may log every command, so parsing is left to SLOWLOG GET.
"""
_WITHOUT_SECRETS: Final = frozenset(
    name
    for name, row in ROWS.items()
    if (row.kind is not CommandKind.LOCAL or row.group in {"scripting", "search"})
    and "skip_slowlog" not in row.flags
)


class Sender(Protocol):
    """The client that sent a logged command."""

    address: str
    name: bytes

    @property
    def is_cluster_client(self) -> bool:
        """Whether the client is connected to the primary port or the replica port."""
        ...


ClientOf = Callable[[int], Sender | None]
"""A function that returns the client that sent the nth request of a batch, or None if it has left."""


class Entry(NamedTuple):
    """A logged command."""

    number: int
    unix_s: int
    value: int
    """The duration in microseconds in the slow log, and the size in bytes in the other logs."""
    command: bytes | list[bytes]
    """The logged command: either a raw request that contains no secrets, or its redacted words."""
    address: str
    name: bytes


class CommandLog:
    """One of the three command logs.  `entries` is ordered newest first."""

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
    """A node's logs of slow commands, large requests and large replies."""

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
        """Log one request from a slow batch, or all of them if the threshold is 0.

        `counts` maps the batch's command names to their numbers of calls.
        """
        config = self._node.config
        if len(data) <= KEPT_BYTES_MAX and len(counts) == 1:
            ((name, count),) = counts.items()
            is_alone = count == 1 and data.find(b"\n*") < 0
            # Only the first of the stored requests is shown.
            if name in _WITHOUT_SECRETS and (
                is_alone or (config.slowlog_log_slower_than and data.split(b"\r\n", 3)[2].lower() == name)
            ):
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
        """Log the requests in `data` that reach the size threshold, including those inside transactions."""
        size_min = self._node.config.commandlog_request_larger_than
        for sender, requests in enumerate(unfolded(data) if is_folded else (data,)):
            for nth, (begin, end) in enumerate(pairwise(self._bounds(requests))):
                if end - begin >= size_min:
                    self.add_large_request(
                        requests, end - begin, client_of(sender if is_folded else nth), begin
                    )

    def add_large_request(self, data: bytes, size: int, client: Sender | None, begin: int = 0) -> None:
        """Log the large request that starts at offset `begin`."""
        _add_request(self.large_requests, next(short_requests(data, at=begin)), size, client)

    def add_large_replies(self, data: bytes, sizes: Mapping[int, int], client_of: ClientOf) -> None:
        """Log the requests that had large replies.

        `sizes` maps a request's position to the size of its reply.  A transaction is logged as its EXEC.
        """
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
