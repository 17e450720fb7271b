"""Writes with long arguments: their bytes go to the group in parts, between the writes of other clients.

So no entry of the log, no message and no sync is large, whoever writes 512 MB.  A command with long arguments
is executed alone: the arguments are uploaded, then the command takes them over
(`redraft.commands.strings.uploads`).  The commands before it are sent first, those after it when the client
has the reply (`Request.complete_part`).  Always true: at most PARTS_MAX parts of a request are unanswered.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from itertools import count
from typing import TYPE_CHECKING, Final, NamedTuple, cast

from redraft.accel.scan import key_slot, scan_buffer_args
from redraft.base.limits import KIB, LONG_REQUEST_BYTES, MIB
from redraft.base.long_reply import whole
from redraft.base.resp import encode_request, error
from redraft.commands import semantics
from redraft.commands.errors import UPLOAD_LOST
from redraft.commands.reply import OK, REFUSED
from redraft.commands.strings.uploads import Upload, encode_uploaded, upload_name
from redraft.commands.table.all_commands import COMMANDS, ids_of
from redraft.replica.request import Request, deliver
from redraft.topology.state import TOPOLOGY_GROUP

if TYPE_CHECKING:
    from redraft.node.runtime.context import NodeContext

ARGUMENT_BYTES_MIN: Final = MIB
"""Shorter arguments are sent with their command."""
FIRST_VALUE: Final = 2
"""The position of the first argument that may be uploaded: it follows the command and its first key."""
PART_BYTES: Final = 256 * KIB
"""A part of an argument: some milliseconds of work for the log, the links and apply."""
PARTS_MAX: Final = 4
"""Parts on their way at once, for each request."""
TRIES_MAX: Final = 3
"""How often a command is uploaded again after FLUSHALL and the like have deleted its parts."""

_LOST: Final = error(UPLOAD_LOST)
_COUNTING_KEYS: Final = ids_of(lambda row: row.has_movable_keys and row.group == "string")
"""Commands with values whose keys the scanner can't find, such as MSETEX."""


class _Part(Request):
    """Some of the work for a long request; `then` gets the replies, perhaps not to all of the commands."""

    __slots__ = ("_then",)
    reroutes = False
    takes_long_replies = True

    def __init__(
        self, group: int, data: bytes, count: int, proto: int, then: Callable[[list[bytes]], None]
    ) -> None:
        Request.__init__(self, group, data, count, proto, write=True)
        self._then = then

    def complete(self, replies: list[bytes]) -> None:
        self._then(replies)

    def complete_part(self, replies: list[bytes]) -> None:
        self._then(replies)


class _Deletion(_Part):
    """Deletes uploads; it follows them to their slot's new group."""

    __slots__ = ()
    reroutes = True

    def __init__(self, group: int, data: bytes) -> None:
        _Part.__init__(self, group, data, 1, 2, _ignore)


class _LongCommand(NamedTuple):
    """A command with long arguments."""

    before: int
    """The number of commands before it in its request."""
    begin: int
    """Where it begins in the request."""
    slot: int
    arguments: Sequence[tuple[int, int]]
    """Where each begins and ends in the request."""


class LargeWrites:
    """Uploads the long arguments of a node's writes."""

    __slots__ = ("_context", "_garbage", "_numbers", "_submit", "bytes")

    def __init__(self, context: NodeContext, submit: Callable[[Request], None]) -> None:
        """`submit` takes the parts."""
        self._context = context
        self._submit = submit
        self._numbers = count(1)
        self._garbage: list[bytearray] = []
        self.bytes = 0
        """Of the requests that are being carried out."""

    def take(self, request: Request) -> bool:
        """Carry out a request if it has long arguments; return whether it has."""
        if not request.write or request.group == TOPOLOGY_GROUP:
            return False
        if self._context.semantics < semantics.RELEASE_0_2:
            return False
        command = _first_long(request.data)
        if command is None:
            return False
        self.bytes += len(request.data)
        if command.before:
            before = bytes(memoryview(request.data)[: command.begin])
            self.send(request, before, lambda replies: self.complete(request, replies), command.before)
        else:
            _Upload(self, request, command).begin()
        return True

    def lazy_free(self) -> None:
        """Free a part of the answered requests: 512 MB at once would take 50 ms."""
        for data in self._garbage:
            del data[len(data) * 2 // 5 :]  # a bytearray keeps its memory until less than half is used
        self._garbage = [data for data in self._garbage if len(data) > LONG_REQUEST_BYTES]

    def new_name(self) -> bytes:
        """Return a name for an upload."""
        return upload_name(self._context.node_id, self._context.incarnation, next(self._numbers))

    def send(
        self, request: Request, data: bytes, then: Callable[[list[bytes]], None], commands: int = 1
    ) -> None:
        """Send some commands to the group of a request."""
        self._submit(_Part(request.group, data, commands, request.proto, then))

    def delete(self, group: int, slot: int, uploads: list[Upload]) -> None:
        """Delete what was uploaded in vain."""
        self._submit(_Deletion(group, encode_request(encode_uploaded(slot, uploads, []))))

    def complete(self, request: Request, replies: list[bytes]) -> None:
        """Hand a request the replies to its first commands."""
        self.bytes -= len(request.data)
        if replies[-1] == REFUSED:  # and so are the others; they have as long as new ones to find their group
            request.submitted_ms = self._context.request_clock.now_ms()
            replies += [REFUSED] * (request.count - len(replies))
        elif isinstance(data := cast("object", request.data), bytearray):
            self._garbage.append(data)
        if not request.takes_long_replies:
            replies[-1] = whole(replies[-1])
        if len(replies) < request.count:
            request.complete_part(replies)
        else:
            deliver((request,), replies, self._context.refused)


def _first_long(data: bytes) -> _LongCommand | None:
    """Return the first command of a request that has long arguments."""
    commands, spans = scan_buffer_args(data)
    at = begin = 0
    for before, (number, argc) in enumerate(zip(commands[::3], commands[2::3], strict=True)):
        arguments = list(zip(spans[at : at + 2 * argc : 2], spans[at + 1 : at + 2 * argc : 2], strict=True))
        if any(stop - start >= ARGUMENT_BYTES_MIN for start, stop in arguments[FIRST_VALUE:]):
            slot = _slot_of(number, data, arguments) if number in _COUNTING_KEYS else commands[3 * before + 1]
            if slot >= 0:
                return _LongCommand(before, begin, slot, arguments)
        at += 2 * argc
        begin = spans[at - 1] + 2
    return None


def _slot_of(number: int, data: bytes, arguments: Sequence[tuple[int, int]]) -> int:
    """Return the slot of all keys of a command; -1 if there is none, or if a key is long or empty."""
    command, view = COMMANDS[number], memoryview(data)
    words = [bytes(view[start:end]) if end - start < ARGUMENT_BYTES_MIN else b"" for start, end in arguments]
    positions = command.key_positions(words) if command.accepts(len(words)) else ()
    slots = {key_slot(words[at]) if words[at] else -1 for at in positions}
    return slots.pop() if len(slots) == 1 else -1


class _Upload:
    """The first command of a request, which has long arguments."""

    __slots__ = ("_command", "_failure", "_large", "_parts", "_pending", "_request", "_tries", "_uploads")

    def __init__(self, large: LargeWrites, request: Request, command: _LongCommand) -> None:
        self._large = large
        self._request = request
        self._command = command
        self._tries = 0
        self._uploads: list[Upload] = []
        self._parts: list[tuple[bytes, int, int, int]] = []
        """Those to be sent, the next one last: name, offset in the argument, start and end in the request."""
        self._pending = 0
        self._failure = b""
        """The reply to a part that was not stored."""

    def begin(self) -> None:
        """Send the first parts."""
        self._uploads = []
        self._failure = b""
        for position, (start, end) in enumerate(self._command.arguments):
            if position >= FIRST_VALUE and end - start >= ARGUMENT_BYTES_MIN:
                name = self._large.new_name()
                self._uploads.append(Upload(position, name, end - start))
                self._parts += [
                    (name, at - start, at, min(at + PART_BYTES, end)) for at in range(start, end, PART_BYTES)
                ]
        self._parts.reverse()
        for _ in range(PARTS_MAX):
            if self._parts:  # a group that is gone has refused them all at once
                self._send_part()

    def _send_part(self) -> None:
        name, offset, start, end = self._parts.pop()
        head = b"*6\r\n$7\r\nREDRAFT\r\n$6\r\nUPLOAD\r\n" + b"".join(
            b"$%d\r\n%b\r\n" % (len(word), word)
            for word in (b"%d" % self._command.slot, name, b"%d" % offset)
        )
        part = self._request.data[start:end]  # A view might outlive this call, and make `lazy_free` fail.
        self._pending += 1
        data = b"".join((head, b"$%d\r\n" % len(part), part, b"\r\n"))
        self._large.send(self._request, data, self._part_done)

    def _part_done(self, replies: list[bytes]) -> None:
        self._pending -= 1
        if replies[0] != OK and not self._failure:
            self._failure = replies[0]
            self._parts.clear()
        if self._parts:
            self._send_part()
        elif not self._pending:
            self._finish()

    def _finish(self) -> None:
        """All parts are answered: send the command."""
        if self._failure:
            self._executed([self._failure])
            return
        uploaded = {upload.position for upload in self._uploads}
        data = self._request.data
        words = [
            b"" if position in uploaded else bytes(data[start:end])
            for position, (start, end) in enumerate(self._command.arguments)
        ]
        request = encode_request(encode_uploaded(self._command.slot, self._uploads, words))
        self._large.send(self._request, request, self._executed)

    def _executed(self, replies: list[bytes]) -> None:
        self._tries += 1
        if self._failure or replies[0] == REFUSED:  # the command has not deleted its uploads
            self._large.delete(self._request.group, self._command.slot, self._uploads)
        if replies[0] == _LOST and self._tries < TRIES_MAX:
            self.begin()
        else:
            self._large.complete(self._request, replies)


def _ignore(_replies: list[bytes]) -> None:
    """Nobody waits for it."""
