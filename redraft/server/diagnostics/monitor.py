"""MONITOR: shows clients' commands at the moment when their nodes accept them.

A monitor on the client port asks all peers for their lines.  A peer sends lines until it is answered that
nobody wants them, so nothing is sent while nobody monitors.

Invariant: such a monitor misses no line while it stays connected.  It is disconnected if a link closes, opens
or has no room for a line.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, Protocol

from redraft.base.limits import FORWARDED_REPLY_BYTES_MAX
from redraft.commands.table.all_commands import find_row
from redraft.node.node_api import NodeApi
from redraft.node.peers.peer_questions import Results
from redraft.node.transport.client_messages import Monitored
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


class MonitorClient(Monitor, Protocol):
    def close(self) -> None:
        """Disconnect the client."""


class _Peer:
    """The monitor that stands for the monitors of another node."""

    def __init__(self, monitors: Monitors, peer: int) -> None:
        self._monitors, self.peer = monitors, peer

    def push(self, data: bytes) -> None:
        monitors = self._monitors
        fits = monitors.questions.has_room(self.peer) and len(data) <= FORWARDED_REPLY_BYTES_MAX
        monitors.questions.ask({self.peer: Monitored(data if fits else None)}, self._answered, insists=True)
        monitors.wake()
        if not fits:
            monitors.remove(self)

    def _answered(self, results: Results) -> None:
        if results.get(self.peer) == 0:
            self._monitors.remove(self)


class Monitors(dict[Monitor, None]):
    """The clients and peers that see this node's commands, in order of arrival."""

    def __init__(self, node: NodeApi, wake: Callable[[], None]) -> None:
        self._wall_ms, self.questions, self.wake = node.wall_ms, node.questions, wake
        self.of_cluster: dict[MonitorClient, None] = {}
        """The local monitors that also get the peers' lines, or that are asking for them."""
        node.questions.on_link_up.append(self._link_changed)
        node.questions.on_link_down.append(self._link_changed)

    def remove(self, monitor: Monitor) -> None:
        self.pop(monitor, None)
        self.of_cluster.pop(monitor, None)  # type: ignore[call-overload]

    def add_peer(self, peer: int) -> None:
        """Send this node's lines to a peer.  Answers to earlier lines can no longer stop that."""
        self._remove_peer(peer)
        self[_Peer(self, peer)] = None

    def _remove_peer(self, peer: int) -> None:
        for each in [each for each in self if isinstance(each, _Peer) and each.peer == peer]:
            del self[each]

    def _link_changed(self, peer: int) -> None:
        self._remove_peer(peer)
        self.received(None)

    def received(self, lines: bytes | None) -> int:
        """Pass on a peer's lines, or None for missed ones.  Return how many monitors want more."""
        for each in list(self.of_cluster):
            if lines is None:
                each.close()
            elif each in self:
                each.push(lines)
        return len(self.of_cluster)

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
            for connection in list(self):
                if connection is not sender:
                    connection.push(text)
