"""The cluster's scripts, libraries and index definitions, as ordinary keys of the topology group.

So snapshots have them, and nodes get them by ordinary linearizable reads (`redraft.server.scripts.catalog`).
They are not in the topology's record, which is rewritten and saved whole at each change.
"""

from __future__ import annotations

from typing import Final

import msgspec

from redraft.accel.scan import key_slot
from redraft.base.limits import EVALUATED_SCRIPTS_BYTES_MAX, LOADED_SCRIPTS_BYTES_MAX
from redraft.base.resp import encode_request, error
from redraft.commands.context import Context
from redraft.commands.reply import OK, ONE
from redraft.replica.state.execute import execute_batch
from redraft.replica.state.group_transactions import CHANGED
from redraft.storage.engine.value_record import memory_bytes, payload
from redraft.storage.keyspace.keyspace import Keyspace
from redraft.topology.scripts import ChangeIndexes, ChangeLibraries, ScriptCommand, StoreNewer, StoreScript

LOADED: Final = b"{06S}loaded-scripts"
"""A hash from SHA-1 to source.  The tag puts the keys into the only slot of the topology group."""
EVALUATED: Final = b"{06S}evaluated-scripts"
"""The same for scripts that only EVAL has brought.  When it is full, it is emptied."""
FLUSHES: Final = b"{06S}script-flushes"
"""How often scripts were deleted."""
LIBRARIES: Final = b"{06S}libraries"
"""A hash from name to `LibraryRecord`."""
INDEXES: Final = b"{06S}indexes"
"""A hash from name to `redraft.search.model.schema.Definition`."""
LAST_BACKUP: Final = b"{06S}last-backup"
"""`StoreNewer` keeps the Unix time of the last verified backup here, in milliseconds."""
VERSION_SUFFIX: Final = b"-version"
"""The changes of each of these two hashes are counted under its key with this suffix."""


def record_of(keyspace: Keyspace, key: bytes) -> bytes | None:
    """Return the record of one of these keys."""
    return keyspace.engine.get(key_slot(key), key)


def versioned(record: bytes | None) -> tuple[int, bytes]:
    """Return the version and the value in a record of `StoreNewer`.  A missing record has version 0."""
    return (0, b"") if record is None else msgspec.msgpack.decode(payload(record), type=tuple[int, bytes])


def carry_out(ctx: Context, command: ScriptCommand) -> bytes:
    """Apply a command; the reply is OK, an error, or CHANGED if another change came first."""
    ctx.deny_oom = False  # they have limits of their own, and a script may be what frees memory
    if isinstance(command, StoreScript):
        return _store_script(ctx, command)
    if isinstance(command, ChangeLibraries):
        put = {library.name: msgspec.msgpack.encode(library) for library in command.put}
        return _change_hash(ctx, LIBRARIES, command.version, put, command.delete)
    if isinstance(command, ChangeIndexes):
        return _change_hash(ctx, INDEXES, command.version, command.put, command.delete)
    if isinstance(command, StoreNewer):
        if command.version <= versioned(record_of(ctx.keyspace, command.key))[0]:
            return CHANGED
        return _execute(ctx, b"SET", command.key, msgspec.msgpack.encode((command.version, command.value)))
    _flush(ctx, LOADED, EVALUATED)
    return OK


def _store_script(ctx: Context, command: StoreScript) -> bytes:
    if _execute(ctx, b"HEXISTS", LOADED, command.sha) == ONE:
        return OK
    key = LOADED if command.is_loaded else EVALUATED
    record = record_of(ctx.keyspace, key)
    size = len(command.source) + (memory_bytes(record) if record is not None else 0)
    if command.is_loaded:
        if size > LOADED_SCRIPTS_BYTES_MAX:
            return error("ERR There is no room for more scripts: SCRIPT FLUSH deletes them all")
        _execute(ctx, b"HDEL", EVALUATED, command.sha)
    elif size > EVALUATED_SCRIPTS_BYTES_MAX:
        _flush(ctx, EVALUATED)
    _execute(ctx, b"HSET", key, command.sha, command.source)
    return OK


def _flush(ctx: Context, *keys: bytes) -> None:
    _execute(ctx, b"DEL", *keys)
    _execute(ctx, b"INCR", FLUSHES)


def _change_hash(
    ctx: Context, key: bytes, version: int, put: dict[bytes, bytes], delete: tuple[bytes, ...]
) -> bytes:
    stored = record_of(ctx.keyspace, key + VERSION_SUFFIX)
    if version != (int(payload(stored)) if stored is not None else 0):
        return CHANGED
    for name in delete:
        _execute(ctx, b"HDEL", key, name)
    for name, record in put.items():
        _execute(ctx, b"HSET", key, name, record)
    _execute(ctx, b"INCR", key + VERSION_SUFFIX)
    return OK


def _execute(ctx: Context, *words: bytes) -> bytes:
    return execute_batch(ctx, encode_request(words), [(1, 2)])[0]
