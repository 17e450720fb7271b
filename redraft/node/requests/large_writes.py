"""Uploads the long arguments of a write in parts, interleaved with other clients' writes.

This keeps log entries, messages and syncs small, even if a client writes 512 MB.  A command with long
arguments runs on its own: the arguments are uploaded first, and the command then refers to them
(`redraft.commands.strings.uploads`).  Earlier commands of the pipeline are sent before it, and later commands
once the client has the reply (`Request.complete_part`).  At most PARTS_MAX parts of a request are in flight.

A command with keys in several slots, such as an MSET within one group, is not split and remains one entry.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator, Sequence
from itertools import count
from operator import sub
from typing import Final, NamedTuple, cast

from redraft.accel.scan import key_slot, scan_buffer_args
from redraft.base.limits import KIB, MIB
from redraft.base.long_reply import Reply
from redraft.base.rare_states import reached
from redraft.base.resp import encode_request, error
from redraft.commands.errors import UPLOAD_LOST
from redraft.commands.reply import OK, POSTPONED, REFUSED
from redraft.commands.strings.uploads import Upload, counted_upload_name, encode_uploaded
from redraft.commands.table.all_commands import COMMANDS, ids_of
from redraft.node.runtime.context import NodeContext
from redraft.node.runtime.questions import Answer, Question, Submit, send
from redraft.node.runtime.scheduler import Event, sleep
from redraft.replica.request import Request, deliver
from redraft.topology.state import TOPOLOGY_GROUP

ARGUMENT_BYTES_MIN: Final = MIB
"""The size from which an argument is uploaded in parts instead of being sent with its command."""
FIRST_VALUE: Final = 2
"""The position of the first argument that may be uploaded, after the command name and its first key."""
PART_BYTES: Final = 256 * KIB
"""The size of each uploaded part, which takes a few milliseconds to log, replicate and apply."""
PARTS_MAX: Final = 4
"""The maximum number of upload parts in flight per request."""
TRIES_MAX: Final = 3
"""The maximum number of attempts at an upload whose parts get deleted, for example by FLUSHALL."""

_LOST: Final = error(UPLOAD_LOST)
_COUNTING_KEYS: Final = ids_of(lambda row: row.has_movable_keys and row.group == "string")
"""The string commands whose keys the request scanner can't locate, such as MSETEX."""


class _LongCommand(NamedTuple):
    """A command with long arguments."""

    before: int
    """The number of commands that precede this command in its request."""
    begin: int
    """The command's byte offset in the request."""
    slot: int
    arguments: Sequence[tuple[int, int]]
    """The start and end offset of each argument in the request."""


class _ClientWrite(Request):
    """Commands that are executed in place of a client's request, and whose replies are passed on to it."""

    reroutes = False

    def __init__(self, request: Request, commands: bytes, count: int) -> None:
        super().__init__(request.group, commands, count, request.proto, write=True)
        self.takes_long_replies, self.author = request.takes_long_replies, request.author
        self.answered: Event[Sequence[Reply]] = Event()

    def complete(self, replies: Sequence[Reply]) -> None:
        self.answered.set(replies)

    complete_part = complete


class LargeWrites:
    """Uploads the long arguments of a node's writes."""

    def __init__(self, context: NodeContext, submit: Submit) -> None:
        self._context = context
        self._submit = submit
        self._numbers = count(1)
        self.bytes = 0
        """The total size of the requests being uploaded.  Its limit also bounds the number of tasks."""

    def take(self, request: Request) -> bool:
        """Start uploading a write if it has long arguments, and return whether the upload was started."""
        if not request.write or request.group == TOPOLOGY_GROUP:
            return False
        command = _first_long(request.data)
        if command is not None:
            self._context.scheduler.spawn(self._carry_out, request, command)
        return command is not None

    def new_name(self, slot: int) -> bytes:
        """Return an upload name that is unique across nodes and restarts."""
        context = self._context
        return counted_upload_name(context.node_id, context.incarnation, self._numbers, slot)

    def _carry_out(self, request: Request, command: _LongCommand) -> None:
        """Execute the commands that precede a long command, or the long command itself if it is first."""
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
        if replies[-1] == REFUSED:  # The remaining commands are redirected too, with a fresh timeout.
            request.submitted_ms = self._context.request_clock.now_ms()
            replies += [REFUSED] * (request.count - len(replies))
        elif isinstance(data, bytearray):
            self._context.scheduler.spawn(_free, data)
        replies += [POSTPONED] * (request.count - len(replies))
        deliver((request,), replies, self._context.refused)

    def _upload_and_execute(self, request: Request, command: _LongCommand) -> Reply:
        words, uploads = [], []
        for position, (start, end) in enumerate(command.arguments):
            is_long = position >= FIRST_VALUE and end - start >= ARGUMENT_BYTES_MIN
            words.append(b"" if is_long else bytes(request.data[start:end]))
            if is_long:
                uploads.append(Upload(position, self.new_name(command.slot), end - start))
        reply: Reply = self._upload(request, command, uploads)
        if reply == OK:
            (reply,) = self._execute(
                request, encode_request(encode_uploaded(command.slot, uploads, words)), 1
            )
            if reply != REFUSED:
                return reply
        reached("an upload is not consumed")
        # The command didn't consume the uploads, so delete them, even if their slot has moved.
        deletion = encode_request(encode_uploaded(command.slot, uploads, []))
        self._submit(Question(request.group, deletion, lambda _answer: None, write=True, reroutes=True))
        return reply

    def _upload(self, request: Request, command: _LongCommand, uploads: list[Upload]) -> bytes:
        """Upload the long arguments in parts.  Return OK, or the reply to the first part that failed."""
        unanswered: deque[Event[Answer]] = deque()
        for part in _parts(request.data, command, uploads):
            unanswered.append(send(self._submit, request.group, part, write=True))
            if len(unanswered) == PARTS_MAX:
                if not unanswered[0].result().is_done:
                    break
                unanswered.popleft()
        answers = [each.result() for each in unanswered]
        return next((answer.reply for answer in answers if not answer.is_done), OK)

    def _execute(self, request: Request, commands: bytes, count: int) -> list[Reply]:
        """Execute commands for a request's client.  Execution may stop early if the replies are large."""
        own = _ClientWrite(request, commands, count)
        self._submit(own)
        return list(own.answered.result())


def _parts(data: bytes, command: _LongCommand, uploads: list[Upload]) -> Iterator[bytes]:
    """Yield the commands that upload the long arguments."""
    for upload in uploads:
        start, end = command.arguments[upload.position]
        for at in range(start, end, PART_BYTES):
            # Copy the part, because a lingering memoryview would make `_free` fail.
            part = data[at : min(at + PART_BYTES, end)]
            yield encode_request(
                [b"REDRAFT", b"UPLOAD", b"%d" % command.slot, upload.name, b"%d" % (at - start), bytes(part)]
            )


def _free(data: bytearray) -> None:
    """Free a request's buffer over several ticks, since freeing 512 MB at once takes 50 ms."""
    while len(data) > PART_BYTES:
        sleep()
        del data[len(data) * 2 // 5 :]  # A bytearray keeps its memory until less than half is used.


def _first_long(data: bytes) -> _LongCommand | None:
    """Return the first command in a request whose long arguments can be uploaded, or None."""
    commands, spans = scan_buffer_args(data)
    at = begin = 0
    for before, (number, argc) in enumerate(zip(commands[::3], commands[2::3], strict=True)):
        starts, ends = spans[at : at + 2 * argc : 2], spans[at + 1 : at + 2 * argc : 2]
        if max(map(sub, ends[FIRST_VALUE:], starts[FIRST_VALUE:]), default=0) >= ARGUMENT_BYTES_MIN:
            arguments = list(zip(starts, ends, strict=True))
            slot = _slot_of(number, data, arguments) if number in _COUNTING_KEYS else commands[3 * before + 1]
            if slot >= 0:
                return _LongCommand(before, begin, slot, arguments)
        at += 2 * argc
        begin = spans[at - 1] + 2
    return None


def _slot_of(number: int, data: bytes, arguments: Sequence[tuple[int, int]]) -> int:
    """Return the slot shared by a command's keys, or -1 if there is none or a key is long or empty."""
    command, view = COMMANDS[number], memoryview(data)
    words = [bytes(view[start:end]) if end - start < ARGUMENT_BYTES_MIN else b"" for start, end in arguments]
    positions = command.key_positions(words) if command.accepts(len(words)) else ()
    slots = {key_slot(words[at]) if words[at] else -1 for at in positions}
    return slots.pop() if len(slots) == 1 else -1
