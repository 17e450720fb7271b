"""Uploads, which send a write's long arguments to its group in parts, ahead of the command.

A node splits up a command with long arguments (`redraft.node.requests.large_writes`), so that no log entry or
message has to contain a whole argument, and other clients' commands can run in between.  It sends:

    REDRAFT UPLOAD slot name offset bytes                                   one part of an argument
    REDRAFT UPLOADED slot count { position name length } word ...           execute the command
    REDRAFT UPLOADED slot count { position name length }                    discard the uploads

All the command's keys are in `slot`.  Until the command runs, each upload is a long string under a hidden key
in that slot, so migrations and snapshots include it.  The key expires if its node stops sending.  Its name
belongs to another slot, so no client can reach it, and a client's key may have the same name.  Commands such
as SET adopt the upload's pieces without copying, and other commands receive the reassembled argument.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import NamedTuple

from redraft.accel.scan import key_slot
from redraft.base.apply_format import UPLOAD_MS
from redraft.base.databases import COUNTED_UPLOAD_PREFIX, UPLOAD_PREFIX
from redraft.base.long_reply import Reply
from redraft.base.resp import CommandError, error
from redraft.commands.command import Command
from redraft.commands.context import Context
from redraft.commands.errors import UPLOAD_LOST
from redraft.commands.gates import ANY_KEY_NAMES
from redraft.commands.reply import OK
from redraft.commands.strings.long_string import LongString
from redraft.storage.engine.value_record import LONG_STRING, body_of, collection_id, deadline_of, string_body
from redraft.storage.keyspace import renaming
from redraft.storage.keyspace.database_counts import is_upload
from redraft.storage.keyspace.keyspace import Keyspace

Execute = Callable[[Context, list[bytes]], Reply]
"""A function that executes one command, and undoes its writes if it fails."""


class Upload(NamedTuple):
    """An argument that was uploaded in parts: its position in the command, its hidden key and its length."""

    position: int
    name: bytes
    length: int


def upload_name(node_id: int, incarnation: int, number: int) -> bytes:
    """Return a key name for an upload that is unique across all nodes and restarts."""
    return b"%b%d %d %d" % (UPLOAD_PREFIX, node_id, incarnation, number)


def counted_upload_name(node_id: int, incarnation: int, numbers: Iterator[int], slot: int) -> bytes:
    """Return a unique name that `DatabaseCounts` counts as an upload.  No client's key in `slot` has it."""
    names = (b"%b%d %d %d" % (COUNTED_UPLOAD_PREFIX, node_id, incarnation, number) for number in numbers)
    return next(name for name in names if key_slot(name) != slot)


def without_uploads(keyspace: Keyspace, keys: Iterable[bytes], slot: int | None = None) -> Iterator[bytes]:
    """Filter the names of stored keys down to those that clients have stored.

    Without their `slot`, an upload's name passes if a client has a key of the same name.
    """

    def is_of_client(key: bytes) -> bool:
        if keyspace.writing and keyspace.semantics < ANY_KEY_NAMES:
            return False
        if slot is not None:
            return not is_upload(slot, key)
        return keyspace.engine.get(key_slot(key), key) is not None

    return (key for key in keys if not key.startswith(UPLOAD_PREFIX) or is_of_client(key))


def is_stored_upload(slot: int, key: bytes, record: bytes) -> bool:
    """Return whether a stored key is an upload.  Before release 0.9, one could be in its name's slot."""
    if not key.startswith(UPLOAD_PREFIX):
        return False
    is_numbered = key.removeprefix(UPLOAD_PREFIX).replace(b" ", b"").isdigit()
    is_expiring_string = body_of(record)[0] == LONG_STRING and deadline_of(record) is not None
    return is_upload(slot, key) or (is_numbered and is_expiring_string)


class UploadedValue(bytes):
    """A placeholder in a command's arguments for a long value that was uploaded in advance."""

    string: LongString


def body_of_value(value: bytes) -> bytes:
    """Return the record body that stores a string argument, reusing its pieces if it was uploaded."""
    return body_of(value.string.record) if type(value) is UploadedValue else string_body(value)


def upload(ctx: Context, args: list[bytes]) -> bytes:
    """REDRAFT UPLOAD slot name offset bytes.  Parts must arrive in order, so that a gap is detected."""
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
    """Build the REDRAFT UPLOADED request that executes `words` with its uploaded arguments."""
    fields = [field for each in uploads for field in (b"%d" % each.position, each.name, b"%d" % each.length)]
    return [b"REDRAFT", b"UPLOADED", b"%d" % slot, b"%d" % len(uploads), *fields, *words]


def uploaded(ctx: Context, args: list[bytes], execute: Execute, rows: Mapping[bytes, Command]) -> Reply:
    """REDRAFT UPLOADED slot count { position name length } [word ...]."""
    ctx.slot = int(args[2])
    end = 4 + 3 * int(args[3])
    uploads = [Upload(int(args[at]), args[at + 1], int(args[at + 2])) for at in range(4, end, 3)]
    words = args[end:]
    reply: Reply = OK
    if words:
        try:
            is_whole = _insert(ctx, uploads, words, rows[words[0].lower()])
            reply = execute(ctx, words) if is_whole else error(UPLOAD_LOST)
        except CommandError as refused:  # The reassembled arguments exceed the memory budget.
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
    """Delete an upload's hidden key, keeping its pieces if `key` has adopted them as its value."""
    keyspace, slot = ctx.keyspace, ctx.slot
    record = keyspace.find(slot, name)
    if record is None:
        return
    value = keyspace.engine.get(slot, key) if key != name else None
    if value is not None and collection_id(value) == collection_id(record):
        renaming.release(keyspace, slot, name)
    else:
        keyspace.remove(slot, name)
