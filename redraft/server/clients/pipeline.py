"""A pipeline is the commands that a client has in flight at once.

Each group gets its commands as one request, a `Part`.  The replies go back in the order of the commands,
whichever group was faster.

A group stops executing a part when its replies get large (`Request.complete_part`).  The pipeline then passes
on the replies that are next, and is resumed when the client has read them.  A group is asked again only when
all its replies are passed on, so the pipeline keeps at most one round of replies per group.

Must not know: connections, how a command is routed.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from itertools import takewhile
from typing import Final

from redraft.accel.scan import GroupCommands
from redraft.base.long_reply import whole
from redraft.node.runtime.questions import Submit
from redraft.replica.request import Request

POINTER_BYTES: Final = 8


class Part(Request):
    """The commands of a pipeline for one group."""

    __slots__ = ("author", "is_complete", "on_replies", "replies", "reroutes", "then")
    takes_long_replies = True
    then: Callable[[Part], None]
    """Is called once, when the group has replied.  It is set before each submission."""

    def __init__(self, commands: GroupCommands, proto: int, author: int = 0, reroutes: bool = True) -> None:
        # Every pipeline comes here, so the call of Request.__init__ is saved.
        self.group, self.data, self.count, self.write = commands
        self.proto, self.author, self.reroutes, self.submitted_ms = proto, author, reroutes, 0.0
        self.replies: deque[bytes] = deque()
        self.is_complete = False
        self.on_replies: Callable[[Part, list[bytes]], list[bytes]] | None = None
        """Gets the replies first, and returns what the client is to get."""

    def complete(self, replies: list[bytes]) -> None:
        """Take the last replies."""
        self.is_complete = True
        self._take(replies)

    def complete_part(self, replies: list[bytes]) -> None:
        """Take the first replies, and keep the other commands."""
        if replies:
            self.leave_out(len(replies))
        self._take(replies)

    def _take(self, replies: list[bytes]) -> None:
        self.replies += replies if self.on_replies is None else self.on_replies(self, replies)
        then = self.then
        del self.then  # A cycle would keep large replies until the garbage collector runs.
        then(self)


class Pipeline:
    """Submits parts, and passes their replies to `deliver`, together with itself if more are to come.

    For each command, `order` has the queue in which its reply arrives.  That is the `replies` of a part, or a
    queue of replies that the node has given itself.
    """

    __slots__ = ("_deliver", "_order", "_submit", "_unanswered", "parts")

    def __init__(
        self,
        parts: list[Part],
        order: list[deque[bytes]],
        submit: Submit,
        deliver: Callable[[list[bytes], Pipeline | None], None],
    ) -> None:
        self.parts, self._order = parts, order
        self._submit, self._deliver = submit, deliver
        self._unanswered = 0

    @property
    def held_bytes(self) -> int:
        """The estimated memory of the remaining commands, and of the replies that came too early."""
        queues = {id(queue): queue for queue in self._order}.values()
        replies = sum(len(reply) for queue in queues for reply in queue)
        return replies + sum(len(part.data) for part in self.parts) + POINTER_BYTES * len(self._order)

    def expect(self) -> list[Part]:
        """Return the parts whose replies are needed next, and wait for them."""
        parts = []
        for part in self.parts:
            if not (part.is_complete or part.replies):
                part.then = self._answered
                parts.append(part)
        self._unanswered = len(parts)
        return parts

    def resume(self) -> None:
        """Submit the parts whose replies are needed next."""
        for part in self.expect():
            self._submit(part)

    def _answered(self, _part: Part) -> None:
        self._unanswered -= 1
        if not self._unanswered:
            replies = list(map(deque.popleft, takewhile(len, self._order)))  # up to the first missing one
            del self._order[: len(replies)]
            self._deliver(replies, self if self._order else None)


def fan_out(parts: list[Part], submit: Submit, then: Callable[[list[bytes]], object]) -> None:
    """Submit parts of one command each, and pass their replies to `then` in the same order."""
    assert parts

    def deliver(replies: list[bytes], _rest: Pipeline | None) -> None:
        then(list(map(whole, replies)))

    Pipeline(parts, [part.replies for part in parts], submit, deliver).resume()


def single_commands(
    requests: Sequence[tuple[int, bytes]], proto: int, *, write: bool, author: int = 0
) -> list[Part]:
    """Return a part for each pair of a group and a command."""
    return [Part((group, data, 1, write), proto, author) for group, data in requests]
