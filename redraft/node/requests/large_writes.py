"""Writes with long arguments: their bytes go to the group in parts, between the writes of other clients.

So no entry of the log, no message and no sync is large, whoever writes 512 MB.  A command with long arguments
is executed alone: the arguments are uploaded, then the command takes them over
(`redraft.commands.strings.uploads`).  The commands before it are sent first, those after it when the client
has the reply (`Request.complete_part`).  Always true: at most PARTS_MAX parts of a request are unanswered.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator, Sequence
from itertools import count
from typing import Final, NamedTuple, cast

from redraft.accel.scan import key_slot, scan_buffer_args
from redraft.base.limits import KIB, MIB
from redraft.base.resp import encode_request, error
from redraft.commands import semantics
from redraft.commands.errors import UPLOAD_LOST
from redraft.commands.reply import OK, REFUSED
from redraft.commands.strings.uploads import Upload, encode_uploaded, upload_name
from redraft.commands.table.all_commands import COMMANDS, ids_of
from redraft.node.runtime.context import NodeContext
from redraft.node.runtime.questions import Answer, Question, Submit, send
from redraft.node.runtime.scheduler import Event, sleep
from redraft.replica.request import Request, deliver
from redraft.topology.state import TOPOLOGY_GROUP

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

    def __init__(self, context: NodeContext, submit: Submit) -> None:
        self._context = context
        self._submit = submit
        self._numbers = count(1)
        self.bytes = 0
        """The size of the requests that are being carried out.  Its limit also bounds the number of tasks."""

    def take(self, request: Request) -> bool:
        """Carry out a request if it has long arguments; return whether it has."""
        if not request.write or request.group == TOPOLOGY_GROUP:
            return False
        if self._context.semantics < semantics.RELEASE_0_2:
            return False
        command = _first_long(request.data)
        if command is not None:
            self._context.scheduler.spawn(self._carry_out, request, command)
        return command is not None

    def new_name(self) -> bytes:
        """Return a name for an upload."""
        return upload_name(self._context.node_id, self._context.incarnation, next(self._numbers))

    def _carry_out(self, request: Request, command: _LongCommand) -> None:
        """Answer the commands before the long one if there are any, and otherwise the long one."""
        data = cast("bytes | bytearray", request.data)
        self.bytes += len(data)
        if command.before:
            replies = self._execute(request, bytes(memoryview(data)[: command.begin]), command.before)
        else:
            for _ in range(TRIES_MAX):
                replies = [self._upload_and_execute(request, command)]
                if replies[0] != _LOST:
                    break
        self.bytes -= len(data)
        if replies[-1] == REFUSED:  # So are the others.  They have as long as new ones to find their group.
            request.submitted_ms = self._context.request_clock.now_ms()
            replies += [REFUSED] * (request.count - len(replies))
        elif isinstance(data, bytearray):
            self._context.scheduler.spawn(_free, data)
        if len(replies) < request.count:
            request.complete_part(replies)
        else:
            deliver((request,), replies, self._context.refused)

    def _upload_and_execute(self, request: Request, command: _LongCommand) -> bytes:
        words, uploads = [], []
        for position, (start, end) in enumerate(command.arguments):
            is_long = position >= FIRST_VALUE and end - start >= ARGUMENT_BYTES_MIN
            words.append(b"" if is_long else bytes(request.data[start:end]))
            if is_long:
                uploads.append(Upload(position, self.new_name(), end - start))
        reply = self._upload(request, command, uploads)
        if reply == OK:
            (reply,) = self._execute(
                request, encode_request(encode_uploaded(command.slot, uploads, words)), 1
            )
            if reply != REFUSED:
                return reply
        # The command has not taken the uploads over.  Their deletion follows them to their slot's new group.
        deletion = encode_request(encode_uploaded(command.slot, uploads, []))
        self._submit(Question(request.group, deletion, lambda _answer: None, write=True, reroutes=True))
        return reply

    def _upload(self, request: Request, command: _LongCommand, uploads: list[Upload]) -> bytes:
        """Send the parts of the long arguments.  Return OK, or the reply to the first that was not stored."""
        unanswered: deque[Event[Answer]] = deque()
        for part in _parts(request.data, command, uploads):
            unanswered.append(send(self._submit, request.group, part, write=True))
            if len(unanswered) == PARTS_MAX:
                if not unanswered[0].result().is_done:
                    break
                unanswered.popleft()
        answers = [each.result() for each in unanswered]
        return next((answer.reply for answer in answers if not answer.is_done), OK)

    def _execute(self, request: Request, commands: bytes, count: int) -> list[bytes]:
        """Execute commands for the client of a request; if the replies are large, only the first ones."""
        answered: Event[Answer] = Event()
        question = Question(request.group, commands, answered.set, write=True, proto=request.proto)
        question.count, question.takes_long_replies = count, request.takes_long_replies
        self._submit(question)
        return list(answered.result().replies)


def _parts(data: bytes, command: _LongCommand, uploads: list[Upload]) -> Iterator[bytes]:
    """Yield the commands that upload the long arguments."""
    for upload in uploads:
        start, end = command.arguments[upload.position]
        for at in range(start, end, PART_BYTES):
            part = data[at : min(at + PART_BYTES, end)]  # A view might live on, and make `_free` fail.
            yield encode_request(
                [b"REDRAFT", b"UPLOAD", b"%d" % command.slot, upload.name, b"%d" % (at - start), bytes(part)]
            )


def _free(data: bytearray) -> None:
    """Free an answered request over several ticks: 512 MB at once would take 50 ms."""
    while len(data) > PART_BYTES:
        sleep()
        del data[len(data) * 2 // 5 :]  # A bytearray keeps its memory until less than half is used.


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
