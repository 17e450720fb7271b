"""SLOWLOG: commands whose replies took long at this node.

Commands that were in flight together have the same time.  So that a stalled disk does not fill the log, they
get one entry: the first command whose work depends on the size of the data, or else the first one.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable
from itertools import islice
from typing import TYPE_CHECKING

from redraft.acl.categories import ROWS, find_row
from redraft.commands.arguments import parse_integer
from redraft.commands.errors import CommandError, subcommand_syntax
from redraft.commands.table.command import CommandKind
from redraft.server.diagnostics.shown_commands import redacted, short_requests
from redraft.server.handler import Handler
from redraft.server.resp_encoder import OK, Value

if TYPE_CHECKING:
    from redraft.server.connection import Connection
    from redraft.server.frontend import FrontEnd


class SlowLog:
    """The entries as SLOWLOG GET returns them, the newest first."""

    def __init__(self, front: FrontEnd) -> None:
        self._front = front
        self._next_id = 0
        self.entries: deque[Value] = deque()

    def add(
        self, data: bytes, names: Iterable[bytes], usec: int, client_of: Callable[[int], Connection | None]
    ) -> None:
        """Add one of some requests, which call the commands `names`; all if every command is to be logged."""
        config = self._front.config
        wanted = [name for name in names if "skip_slowlog" not in ROWS[name].flags]
        if config.slowlog_log_slower_than:
            wanted = sorted(wanted, key=_is_quick)[:1]
        for nth, words in enumerate(short_requests(data) if wanted else ()):
            row = find_row(words)
            if row is None or row.name not in wanted:
                continue
            client, unix_s = client_of(nth), int(self._front.node.wall_ms() / 1000)
            who = (client.address, client.name) if client is not None else ("", b"")
            self.entries.appendleft([self._next_id, unix_s, usec, redacted(row, words), *who])
            self._next_id += 1
            if config.slowlog_log_slower_than:
                break
        while len(self.entries) > config.slowlog_max_len:
            self.entries.pop()


def _is_quick(name: bytes) -> tuple[bool, bool]:
    row = ROWS[name]
    return "fast" in row.flags or row.complexity == "O(1)", row.kind is CommandKind.LOCAL


def _get(connection: Connection, args: list[bytes]) -> Value:
    if len(args) > 3:
        raise CommandError(subcommand_syntax(args[0].upper(), args[1]))
    count = parse_integer(args[2]) if len(args) == 3 else 10
    if count is None or count < -1:
        raise CommandError("ERR count should be greater than or equal to -1")
    return list(islice(connection.front.slow_log.entries, None if count < 0 else count))


def _reset(connection: Connection, _args: list[bytes]) -> Value:
    connection.front.slow_log.entries.clear()
    return OK


SUBCOMMANDS: dict[bytes, Handler] = {
    b"get": _get,
    b"len": lambda connection, _args: len(connection.front.slow_log.entries),
    b"reset": _reset,
}
