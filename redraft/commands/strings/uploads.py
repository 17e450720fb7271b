"""Uploads: long arguments of a write, which reach the group in parts before the command itself.

A node splits a command with long arguments (`redraft.node.requests.large_writes`), so that no entry of the
log and no message holds one whole, and other clients' commands go in between.  It sends to the group

    REDRAFT UPLOAD slot name offset bytes                                   a part of an argument
    REDRAFT UPLOADED slot count { position name length } word ...           the command
    REDRAFT UPLOADED slot count { position name length }                    nothing: the uploads are deleted

The slot is that of all keys of the command.  Until then an upload is a long string under a key of its own in
this slot, so migrations and snapshots have it.  The key expires when its node stops sending.  Commands on the
whole keyspace do not show it (`is_upload`).  SET and the like take over the pieces of the upload; other
commands get the argument in one piece.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Final, NamedTuple

from redraft.accel.scan import key_slot
from redraft.base.resp import CommandError, error
from redraft.commands.command import Command
from redraft.commands.context import Context
from redraft.commands.errors import UPLOAD_LOST
from redraft.commands.reply import OK
from redraft.commands.strings.long_string import LongString
from redraft.storage.engine.value_record import LONG_STRING, body_of, collection_id, deadline_of, string_body

_PREFIX: Final = b"\0redraft upload "
UPLOAD_MS: Final = 600_000
"""An upload is deleted this long after one of its parts; it is renewed at half time."""

Execute = Callable[[Context, list[bytes]], bytes]
"""Executes one command; a command that fails changes nothing."""


class Upload(NamedTuple):
    """An argument of a command that was uploaded: its position in the command, its name and its length."""

    position: int
    name: bytes
    length: int


def upload_name(node_id: int, incarnation: int, number: int) -> bytes:
    """Return the name of a node's upload: no other upload ever has it."""
    return b"%b%d %d %d" % (_PREFIX, node_id, incarnation, number)


def is_upload(key: bytes) -> bool:
    """Whether a key is an upload."""
    return key.startswith(_PREFIX)


def is_stored_upload(slot: int, key: bytes, record: bytes) -> bool:
    """Whether a stored key is an upload, and not a client's key that merely has such a name."""
    if not is_upload(key):
        return False
    is_numbered = key.removeprefix(_PREFIX).replace(b" ", b"").isdigit()
    is_expiring_string = body_of(record)[0] == LONG_STRING and deadline_of(record) is not None
    return slot != key_slot(key) or (is_numbered and is_expiring_string)


class UploadedValue(bytes):
    """Stands for an uploaded value in the words of a command."""

    string: LongString


def body_of_value(value: bytes) -> bytes:
    """Return the body of a record for a value that a command stores."""
    return body_of(value.string.record) if type(value) is UploadedValue else string_body(value)


def upload(ctx: Context, args: list[bytes]) -> bytes:
    """REDRAFT UPLOAD slot name offset bytes: parts must come in order, or one might be missing unnoticed."""
    ctx.slot = int(args[2])
    string = LongString.open_(ctx, args[3], LONG_STRING)
    if int(args[4]) != len(string):
        return error(UPLOAD_LOST)
    string.write(len(string), args[5])
    string.save()
    deadline_ms = deadline_of(string.record)
    if deadline_ms is None or deadline_ms - ctx.now_ms < UPLOAD_MS // 2:
        string.set_deadline(ctx.now_ms + UPLOAD_MS)
    ctx.keyspace.commit_unseen()
    return OK


def encode_uploaded(slot: int, uploads: list[Upload], words: list[bytes]) -> list[bytes]:
    """Return the words of REDRAFT UPLOADED."""
    fields = [field for each in uploads for field in (b"%d" % each.position, each.name, b"%d" % each.length)]
    return [b"REDRAFT", b"UPLOADED", b"%d" % slot, b"%d" % len(uploads), *fields, *words]


def uploaded(ctx: Context, args: list[bytes], execute: Execute, rows: Mapping[bytes, Command]) -> bytes:
    """REDRAFT UPLOADED slot count { position name length } [word ...]."""
    ctx.slot = int(args[2])
    end = 4 + 3 * int(args[3])
    uploads = [Upload(int(args[at]), args[at + 1], int(args[at + 2])) for at in range(4, end, 3)]
    words = args[end:]
    reply = OK
    if words:
        try:
            is_whole = _insert(ctx, uploads, words, rows[words[0].lower()])
            reply = execute(ctx, words) if is_whole else error(UPLOAD_LOST)
        except CommandError as refused:  # the budget has no room for the joined arguments
            reply = refused.reply
    for each in uploads:
        _end(ctx, each.name, words[1] if words else each.name)
    return reply


def _insert(ctx: Context, uploads: list[Upload], words: list[bytes], command: Command) -> bool:
    """Put the uploaded arguments into a command; False if one is missing, as after FLUSHALL."""
    for position, name, length in uploads:
        string = LongString.find(ctx, name, LONG_STRING)
        if string is None or len(string) != length:
            return False
        is_adopted = command.stores_at == position
        if is_adopted or command.edits_at == position:
            words[position] = value = UploadedValue()
            value.string = string
            if is_adopted and ctx.keyspace.tracker is not None:
                ctx.keyspace.tracker.on_collection_replaced(
                    ctx.slot, collection_id(string.record), string.size
                )
        else:
            words[position] = string.read(0, length)
    return True


def _end(ctx: Context, name: bytes, key: bytes) -> None:
    """Delete an upload; its pieces stay if `key` has taken them over."""
    keyspace, slot = ctx.keyspace, ctx.slot
    record = keyspace.find(slot, name)
    if record is None:
        return
    value = keyspace.engine.get(slot, key) if key != name else None
    if value is not None and collection_id(value) == collection_id(record):
        keyspace.release(slot, name)
    else:
        keyspace.remove(slot, name)
