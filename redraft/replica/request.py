"""Requests: the commands of one connection for one group, as the client sent them.

A request is answered once, by `complete` with exactly `count` replies in order.  If these are large, it gets
the first ones by `complete_part`; it is submitted again, with the other commands, when its client has read
those.  A connection has at most one unanswered request per group, so a retry can't reorder its commands
(docs/internals/rules.md).

A *bundle* is a request with the commands of many connections (`redraft.server.execution.fast_path`).  To its
group it is one connection.  Unless all its commands are simply answered, it is `split` into ordinary
requests.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

from redraft.accel.scan import LOOSE, scan_buffer_args
from redraft.base.long_reply import LongReply, whole
from redraft.base.resp import error
from redraft.commands.blocking.reserved_keys import encode_priority
from redraft.commands.command import CommandKind
from redraft.commands.errors import SLOT_MIGRATING
from redraft.commands.reply import PLACEHOLDER, POSTPONED, REFUSED
from redraft.commands.table.all_commands import COMMANDS

TRYAGAIN = error(SLOT_MIGRATING)
SEARCH_HEAD = b"*3\r\n$7\r\nREDRAFT\r\n$6\r\nSEARCH\r\n"
"""A search query for one group is this and a bulk string (`redraft.search.cluster.messages`)."""


class Request:
    """Whole RESP requests of one connection for one group; subclasses deliver the replies.

    `data` holds `count` well-formed commands; long ones may be submitted as a `bytearray`.  `proto` is 2 or
    3; `write` is False only when every command is a read.  `submitted_ms` is set on submission, on the node's
    monotonic clock.
    """

    __slots__ = ("count", "data", "group", "proto", "submitted_ms", "write")

    reroutes = True
    """Whether refused commands go to another group; if not, `complete` gets REFUSED as their replies."""

    takes_long_replies = False
    """Whether `complete` may get a `redraft.base.long_reply.LongReply`."""

    uses_reserve = False
    """Whether the log takes it on a full disk and during a change of role.  It gets a batch of its own."""

    is_search = False
    """Whether it is a search query, which is forwarded alone and answered by a task."""
    works_until_ms = 0.0
    """Until this time, a forwarded read does not time out while the node that executes it is alive."""

    author = 0
    """The number of its connection, if that has to tell its own changes from others (CLIENT TRACKING)."""
    is_bundle = False

    connections = 1
    """How many connections have sent the commands."""

    def __init__(self, group: int, data: bytes, count: int, proto: int, write: bool) -> None:
        self.group = group
        self.data = data
        self.count = count
        self.proto = proto
        self.write = write
        self.submitted_ms = 0.0

    def complete(self, replies: list[bytes]) -> None:
        """Deliver `count` replies in the order of the commands; called exactly once."""
        raise NotImplementedError

    def complete_part(self, replies: list[bytes]) -> None:
        """Deliver the replies to the first commands; the others were not executed.

        Requests of clients are submitted again.  The node's own have one command, or few with short replies.
        """
        self.complete(replies + [TRYAGAIN] * (self.count - len(replies)))

    def split(self) -> list[Request]:
        """Return one request for each connection, in order; these are answered instead of this one."""
        return [self]

    def partition(self, is_apart: Callable[[bytes], bool]) -> tuple[list[Request], list[Request]]:
        """Return requests that are answered instead of this one: the others, and connections that are apart.

        `is_apart` gets the commands of each connection.
        """
        others: list[Request] = []
        apart: list[Request] = []
        for request in self.split():
            (apart if is_apart(request.data) else others).append(request)
        return others, apart

    def leave_out(self, count: int) -> None:
        """Forget the first commands, which have their replies; at least one must be left."""
        assert 0 < count < self.count, "no replica could apply a request whose count does not fit its data"
        commands, spans = scan_buffer_args(self.data)
        words = sum(commands[2 : 3 * count : 3])
        self.data = bytes(memoryview(self.data)[spans[2 * words - 1] + 2 :])
        self.count -= count
        self.write = self.write and any(
            COMMANDS[number & (LOOSE - 1)].kind is not CommandKind.READ for number in commands[3 * count :: 3]
        )

    def give_priority(self) -> None:
        """Let the commands use keys that are reserved for blocked clients.

        This puts another command in front, whose reply the caller drops.  If the next one has long
        arguments, `complete_part` gets only that reply.
        """
        assert not self.reroutes
        self.data = encode_priority(self.count) + self.data
        self.count += 1

    def fail(self, error: bytes) -> None:
        """Answer every command with the same error reply (whole RESP line, CRLF included)."""
        self.complete([error] * self.count)


Refuse = Callable[[Request, list[bytes]], None]
"""Takes a request with its replies, of which at least the last is REFUSED, and has it completed."""


def postpone_rest(replies: list[bytes], marks: Iterable[tuple[int, int]]) -> list[bytes]:
    """Return the replies, with POSTPONED for each command that was not executed; `marks` as in a batch."""
    return replies + [POSTPONED] * (sum(count for count, _proto in marks) - len(replies))


def deliver(requests: Iterable[Request], replies: list[bytes], refuse: Refuse) -> list[Request]:
    """Hand each request its replies; return the requests of which nothing was executed yet.

    A group that refuses or postpones a command does so with all later ones of its connection too, so the last
    reply tells.
    """
    at = 0
    untouched: list[Request] = []
    for request in requests:
        end = at + request.count
        own = replies[at:end]
        at = end
        last = own[-1]
        if last[0] == PLACEHOLDER:
            if request.is_bundle:
                untouched += _deliver_split(request.split(), own, refuse)
                continue
            if last == POSTPONED:
                executed = own.index(POSTPONED)
                if executed:
                    request.complete_part(own[:executed])
                else:
                    untouched.append(request)
                continue
            if last == REFUSED and request.reroutes:
                refuse(request, own)
                continue
        request.complete(own)
    assert at == len(replies), "as many replies as commands"
    return untouched


def deliver_any(requests: list[Request], replies: list[bytes], refuse: Refuse) -> list[Request]:
    """Do what `deliver` does, with replies that may be in pieces."""
    if LongReply in map(type, replies):
        requests, replies = split_all(requests), replies.copy()  # a session may have the same list
        join_long_replies(requests, replies)
    return deliver(requests, replies, refuse)


def join_long_replies(requests: Iterable[Request], replies: list[bytes]) -> None:
    """Join the replies that are in pieces, except the last one to a client."""
    begin = 0
    for request in requests:
        end = begin + request.count
        joined = end
        if request.takes_long_replies:
            while joined > begin and replies[joined - 1] == POSTPONED:
                joined -= 1
            joined -= 1
        for at in range(begin, joined):
            replies[at] = whole(replies[at])
        begin = end


def _deliver_split(requests: list[Request], replies: list[bytes], refuse: Refuse) -> list[Request]:
    """Deliver the replies to a bundle.

    After one refused command the group has refused those of all later connections without looking at them.
    They need not wait for the slots of the first, so they count as postponed.
    """
    end = 0
    for request in requests:
        end += request.count
        if replies[end - 1] == REFUSED:
            break
    return deliver(requests, replies[:end] + [POSTPONED] * (len(replies) - end), refuse)


def split_all(requests: Iterable[Request]) -> list[Request]:
    """Return the requests, with bundles split."""
    return [each for request in requests for each in request.split()]


def count_connections(requests: Iterable[Request]) -> int:
    """Return how many connections wait for these requests."""
    count = 0
    for request in requests:  # mostly one
        count += request.connections
    return count


def refuse_all(requests: Iterable[Request], refuse: Refuse) -> None:
    """Refuse every command of these requests: their group is gone."""
    for request in split_all(requests):
        deliver((request,), [REFUSED] * request.count, refuse)


def not_executed(request: Request, replies: list[bytes]) -> None:
    """Complete a request whose refused commands nobody sends to another group."""
    request.complete([TRYAGAIN if reply == REFUSED else reply for reply in replies])
