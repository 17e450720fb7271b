"""MONITOR: shows the commands of this node's clients at the moment when the node accepts them."""

from __future__ import annotations

from typing import Final, Protocol

from redraft.commands.table.all_commands import find_row
from redraft.node.node_api import NodeApi
from redraft.server.diagnostics.shown_commands import redacted, short_requests

WORDS_MAX: Final = 1024
WORD_BYTES_MAX: Final = 16 * 1024

_ESCAPES: Final = {code: f"\\x{code:02x}" for code in range(256) if not 32 <= code < 127} | {
    ord(character): "\\" + letter for character, letter in zip('\\"\n\r\t\a\b', '\\"nrtab', strict=True)
}


class Monitor(Protocol):
    """A client that has sent MONITOR."""

    def push(self, data: bytes) -> None:
        """Send an out-of-band message to the client."""


class Monitors(dict[Monitor, None]):
    """The node's MONITOR clients, in order of arrival."""

    def __init__(self, node: NodeApi) -> None:
        self._wall_ms = node.wall_ms

    def show(self, data: bytes, database: int, source: str, sender: object = None) -> None:
        """Send requests to all MONITOR clients.  As in Redis, admin and malformed commands are left out.

        A monitor doesn't see its own commands, because the lines would arrive before the replies.
        """
        head = f"+{self._wall_ms() / 1000:.6f} [{database} {source.translate(_ESCAPES)}] "
        lines = []
        for words in short_requests(data, WORDS_MAX, WORD_BYTES_MAX):
            row = find_row(words)
            if row is not None and row.accepts(len(words)) and "admin" not in row.flags:
                quoted = '" "'.join(
                    [word.decode("latin-1").translate(_ESCAPES) for word in redacted(row, words)]
                )
                lines.append(f'{head}"{quoted}"\r\n')
        if text := "".join(lines).encode():
            for connection in self:
                if connection is not sender:
                    connection.push(text)
