"""Answers requests that peers have forwarded, within the size limits of frames and send queues."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from redraft.base.limits import FORWARDED_REPLY_BYTES_MAX, PEER_REPLIES_BYTES_MAX
from redraft.base.long_reply import Reply
from redraft.base.resp import error
from redraft.commands.errors import REPLIES_TOO_LARGE
from redraft.commands.reply import POSTPONED, REFUSED
from redraft.node.peers.peer_links import Links
from redraft.node.requests.pending_work import GroupQueues
from redraft.node.transport.node_messages import ForwardRead, ForwardStatus, ReadReply, StillReading
from redraft.replica.request import SEARCH_HEAD, Request

REPLY_TOO_LARGE: Final = error(REPLIES_TOO_LARGE)


class ForwardedRead(Request):
    """Reads forwarded by a peer, which itself resubmits any commands that are redirected or postponed."""

    reroutes = False
    takes_long_replies = True

    def __init__(self, group: GroupQueues, links: Links, peer: int, message: ForwardRead) -> None:
        assert message.mark_count == 1
        # Most reads of a large cluster come through here, so skip the call to Request.__init__.
        self.group, self.data, self.write, self.submitted_ms = group.group_id, message.data, False, 0.0
        self.count, self.proto = message.mark >> 1, 2 + (message.mark & 1)
        self.is_search = message.data[: len(SEARCH_HEAD)] == SEARCH_HEAD
        self._queue, self._replica = group.read_queue, group.replica
        self._links = links
        self._peer = peer
        self._request_id = message.request_id
        self._queue.from_peers += 1
        self._queue.awaited[peer, message.request_id] = False

    @property
    def is_abandoned(self) -> bool:
        return (self._peer, self._request_id) not in self._queue.awaited or not self._links.link_id(
            self._peer
        )

    @property
    def is_deferred(self) -> bool:
        return self._queue.awaited.get((self._peer, self._request_id), False)

    @property
    def is_backed_up(self) -> bool:
        """Whether the peer should retry the read later, because too many bytes are queued for that peer."""
        return self._links.queued_bytes(self._peer) > PEER_REPLIES_BYTES_MAX

    def keep_waiting(self) -> None:
        """Tell the peer that the read is in progress, so that it doesn't time out there."""
        self._links.send(self._peer, self.group, StillReading(self._request_id))

    def complete(self, replies: Sequence[Reply]) -> None:
        """Send the replies to the peer that forwarded the reads."""
        assert self._queue.from_peers > 0, "a forwarded read is answered once"
        self._queue.from_peers -= 1
        self._queue.awaited.pop((self._peer, self._request_id), None)
        if self._replica is not None and replies[-1] == REFUSED:
            self._replica.await_unlock.add(self._peer)
        reply = ReadReply(self._request_id, ForwardStatus.DONE, sendable(list(replies)))
        self._links.send(self._peer, self.group, reply)

    def complete_part(self, replies: Sequence[Reply]) -> None:
        """Send the replies so far and postpone the rest."""
        self.complete([*replies] + [POSTPONED] * (self.count - len(replies)))


def postpone_backed_up(requests: list[Request]) -> list[Request]:
    """Postpone the reads of peers whose send queues are long, and return the remaining requests."""
    ready = []
    for request in requests:
        if isinstance(request, ForwardedRead) and request.is_backed_up:
            request.complete([POSTPONED] * request.count)
        else:
            ready.append(request)
    return ready


def sendable(replies: list[Reply]) -> list[Reply]:
    """Return the replies, replacing each with an error once their total size exceeds one frame.

    Only a forwarded pipeline with several maximum-size values reaches the limit.  The markers of unexecuted
    commands are preserved, so that the origin node resubmits those commands.
    """
    if sum(map(len, replies)) <= FORWARDED_REPLY_BYTES_MAX:
        return replies
    sent: list[Reply] = []
    left = FORWARDED_REPLY_BYTES_MAX
    for reply in replies:
        left -= len(reply)
        sent.append(reply if left >= 0 or reply in (REFUSED, POSTPONED) else REPLY_TOO_LARGE)
    return sent
