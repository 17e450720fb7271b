"""Replies to the requests that peers have forwarded to this node, which must fit into frames and links."""

from __future__ import annotations

from typing import Final

from redraft.base.limits import FORWARDED_REPLY_BYTES_MAX, PEER_REPLIES_BYTES_MAX
from redraft.base.resp import error
from redraft.commands.errors import REPLIES_TOO_LARGE
from redraft.commands.reply import POSTPONED, REFUSED
from redraft.commands.semantics import RELEASE_0_2
from redraft.node.peers.peer_links import Links
from redraft.node.requests.pending_work import GroupQueues
from redraft.node.runtime.questions import Submit
from redraft.node.transport.node_messages import ForwardRead, ForwardStatus, ReadReply
from redraft.replica.request import SEARCH_HEAD, Request

REPLY_TOO_LARGE: Final = error(REPLIES_TOO_LARGE)


class ForwardedRead(Request):
    """Reads that a peer has forwarded.  The peer submits again what is refused or postponed."""

    reroutes = False
    takes_long_replies = True

    def __init__(
        self, group: GroupQueues, submit: Submit, links: Links, peer: int, message: ForwardRead
    ) -> None:
        ((count, proto),) = message.marks
        super().__init__(group.group_id, message.data, count, proto, write=False)
        self.is_search = message.data[: len(SEARCH_HEAD)] == SEARCH_HEAD
        self._queue = group.read_queue
        self._submit = submit
        self._links = links
        self._peer = peer
        self._request_id = message.request_id
        self._replies: list[bytes] = []
        """The first replies, for a peer of release 0.1, which needs a whole answer."""
        self._queue.from_peers += 1

    @property
    def is_backed_up(self) -> bool:
        """Whether so much is queued for the peer that it should ask again later."""
        links, peer = self._links, self._peer
        return links.queued_bytes(peer) > PEER_REPLIES_BYTES_MAX and links.semantics(peer) >= RELEASE_0_2

    def complete(self, replies: list[bytes]) -> None:
        """Send the replies back."""
        self._queue.from_peers -= 1
        reply = ReadReply(self._request_id, ForwardStatus.DONE, sendable(self._replies + replies))
        self._links.send(self._peer, self.group, reply)

    def complete_part(self, replies: list[bytes]) -> None:
        """Send the first replies back, or keep them for a peer that needs a whole answer."""
        if self._links.semantics(self._peer) >= RELEASE_0_2:
            self.complete(replies + [POSTPONED] * (self.count - len(replies)))
            return
        self._replies += replies
        self.leave_out(len(replies))
        if sum(map(len, self._replies)) > FORWARDED_REPLY_BYTES_MAX:
            self.fail(REPLY_TOO_LARGE)
        else:
            self._submit(self)


def postpone_backed_up(requests: list[Request]) -> list[Request]:
    """Tell peers for which much is queued to ask again, and return the other requests."""
    ready = []
    for request in requests:
        if isinstance(request, ForwardedRead) and request.is_backed_up:
            request.complete([POSTPONED] * request.count)
        else:
            ready.append(request)
    return ready


def sendable(replies: list[bytes]) -> list[bytes]:
    """Return replies that fit into a frame together: those that would not are answered with an error.

    Only a pipeline of several of the largest values gets there, through a node that has to forward it.
    What was not executed stays that: its node submits it again.
    """
    if sum(map(len, replies)) <= FORWARDED_REPLY_BYTES_MAX:
        return replies
    sent: list[bytes] = []
    left = FORWARDED_REPLY_BYTES_MAX
    for reply in replies:
        left -= len(reply)
        sent.append(reply if left >= 0 or reply in (REFUSED, POSTPONED) else REPLY_TOO_LARGE)
    return sent
