"""Gets the stamp for the messages of a MULTI block that one group executes (`pubsub.message_order`)."""

from __future__ import annotations

from redraft.accel.words import split_request
from redraft.base.resp import encode_request
from redraft.commands.transaction import ask_for_position, segments_of, take_position, watched_keys
from redraft.node.peers.publications import stamp_of
from redraft.server.sessions.session import Session
from redraft.transactions.requests.folded_transactions import split_requests
from redraft.transactions.requests.plan import ClientCommand


class StampedExec:
    """The publication of an internal EXEC.  Send `request`, `take` the reply, publish, and call `end`."""

    __slots__ = ("_connection", "_count", "_keys", "_number", "request")

    def __init__(self, connection: Session, request: bytes) -> None:
        self._connection, words = connection, split_request(request)
        self._keys, self._count = _keys_of(words), ask_for_position(words)
        self.request = encode_request(words)
        self._number = connection.front.node.publications.begin()

    def take(self, reply: bytes) -> bytes:
        """Stamp the connection's messages until `end`, and return the reply without its position."""
        reply, position = take_position(reply, self._count)
        if position is not None:
            name = self._connection.front.node.publications.new_name()
            self._connection.stamp = stamp_of(name, [(position, self._keys)])
        return reply

    def end(self) -> None:
        self._connection.stamp = None
        self._connection.front.node.publications.end(self._number)


def _keys_of(words: list[bytes]) -> list[bytes]:
    """Return the keys that an internal EXEC watches or names, even beside a command on all keys."""
    keys = list(watched_keys(words))
    for count, proto, requests in segments_of(words):
        for request in (requests,) if count == 1 else split_requests(requests):
            keys += ClientCommand(request, proto).keys
    return keys
