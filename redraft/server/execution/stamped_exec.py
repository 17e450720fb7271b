"""Gets the stamp for the messages of a MULTI block that doesn't run as a script (`pubsub.message_order`)."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from msgspec import json

from redraft.accel.words import split_request
from redraft.base.resp import encode_request
from redraft.commands.table.all_commands import COMMAND_IDS
from redraft.commands.transaction import (
    ask_for_position,
    position_in,
    segments_of,
    take_position,
    watched_keys,
)
from redraft.node.peers.publications import stamp_of
from redraft.node.transport.node_messages import Stamp
from redraft.server.execution.operations import MESSAGES, SPUBLISH
from redraft.server.sessions.session import Session
from redraft.transactions.requests.folded_transactions import split_requests
from redraft.transactions.requests.plan import ClientCommand

_UNKNOWN: Final = b"-TIMEOUT"


class StampedBlock:
    """The publication of a MULTI block.  Execute the block, `set` its stamp, publish, and call `end`."""

    __slots__ = ("_commands", "_connection", "_number")

    def __init__(self, connection: Session, commands: Iterable[bytes]) -> None:
        """`commands` includes the block's PUBLISH and SPUBLISH.  It is read only if the block fails."""
        node = connection.front.node
        self._connection, self._commands, self._number = connection, commands, node.publications.begin()
        node.publications.expect(node.node_id)

    def note_reply(self, reply: bytes) -> None:
        """Report the block's messages as lost if its reply leaves open whether it has taken effect."""
        if reply.startswith(_UNKNOWN):
            requests = [
                (COMMAND_IDS.get(words[0].lower()), words) for words in map(split_request, self._commands)
            ]
            topics = [(number == SPUBLISH, words[1]) for number, words in requests if number in MESSAGES]
            self._connection.front.node.publications.lose(topics)

    def set(self, stamp: Stamp | None) -> None:
        """Stamp the connection's messages until `end`."""
        self._connection.stamp = stamp

    def end(self) -> None:
        self._connection.stamp = None
        self._connection.front.node.publications.end(self._number)


class StampedExec(StampedBlock):
    """The publication of an internal EXEC for one group.  Send `request`, and `take` the reply."""

    __slots__ = ("_count", "_keys", "request")

    def __init__(self, connection: Session, request: bytes, commands: Iterable[bytes]) -> None:
        super().__init__(connection, commands)
        words = split_request(request)
        self._keys, self._count = _keys_of(words), ask_for_position(words)
        self.request = encode_request(words)

    def take(self, reply: bytes) -> bytes:
        """Set the stamp, and return the reply without its position."""
        self.note_reply(reply)
        reply, last = take_position(reply, self._count)
        if last.startswith(b"+@"):
            name = self._connection.front.node.publications.new_name()
            self.set(stamp_of(name, [(position_in(last), self._keys)]))
        elif last:  # A slot move has divided the keys, and `redirects` has supplied the whole stamp.
            self.set(json.decode(last[1:], type=Stamp | None))
        return reply


def _keys_of(words: list[bytes]) -> list[bytes]:
    """Return the keys that an internal EXEC watches or names, even beside a command on all keys."""
    keys = list(watched_keys(words))
    for count, proto, requests in segments_of(words):
        for request in (requests,) if count == 1 else split_requests(requests):
            keys += ClientCommand(request, proto).keys
    return keys
