"""Stores the cluster's scripts, function libraries and index definitions as keys of the topology group.

As ordinary keys, they are included in snapshots, and nodes fetch them with ordinary linearizable reads
(`redraft.server.scripts.catalog`).  They are kept out of the topology's own record, which is rewritten and
saved as a whole.
"""

from __future__ import annotations

from typing import Final

import msgspec

from redraft.accel.scan import key_slot
from redraft.base.apply_format import EVALUATED_SCRIPTS_BYTES_MAX, LOADED_SCRIPTS_BYTES_MAX
from redraft.base.long_reply import whole
from redraft.base.resp import encode_request, error
from redraft.commands.context import Context
from redraft.commands.reply import OK, ONE
from redraft.replica.state.execute import execute_batch
from redraft.replica.state.group_transactions import CHANGED
from redraft.storage.engine.value_record import memory_bytes, payload
from redraft.storage.keyspace.keyspace import Keyspace
from redraft.topology.scripts import ChangeIndexes, ChangeLibraries, ScriptCommand, StoreNewer, StoreScript

LOADED: Final = b"{06S}loaded-scripts"
"""The key of the hash that maps SHA-1 digests to the sources of scripts from SCRIPT LOAD.

The hash tag places the key in the topology group's only slot.
"""
EVALUATED: Final = b"{06S}evaluated-scripts"
"""The key of the hash of scripts that were only sent with EVAL.  The hash is emptied when it is full."""
FLUSHES: Final = b"{06S}script-flushes"
"""The key of a counter that is incremented whenever stored scripts are flushed."""
LIBRARIES: Final = b"{06S}libraries"
"""The key of the hash that maps function library names to their `LibraryRecord`."""
INDEXES: Final = b"{06S}indexes"
"""The key of the hash that maps search index names to their `redraft.search.model.schema.Definition`."""
OLD_FOLLOWER: Final = b"{06S}old-follower"
"""The key of the Unix time at which a standby's older replicator was last seen, in milliseconds."""
UPGRADE_ORDER: Final = b"{06S}upgrade-order"
"""The key of an operator's last order to hold or finish an upgrade (`node.control.semantics_upgrade`)."""
LAST_BACKUP: Final = b"{06S}last-backup"
"""The key under which `StoreNewer` keeps the Unix time of the last verified backup, in milliseconds."""
VERSION_SUFFIX: Final = b"-version"
"""The suffix that turns the key LIBRARIES or INDEXES into the key of that hash's change counter."""


def record_of(keyspace: Keyspace, key: bytes) -> bytes | None:
    """Return the stored record of a key in the topology group, or None if the key doesn't exist."""
    return keyspace.engine.get(key_slot(key), key)


def versioned(record: bytes | None) -> tuple[int, bytes]:
    """Return the version and the value in a record of `StoreNewer`.  A missing record has version 0."""
    return (0, b"") if record is None else msgspec.msgpack.decode(payload(record), type=tuple[int, bytes])


def carry_out(ctx: Context, command: ScriptCommand) -> bytes:
    """Apply a change to the stored scripts, libraries, indexes or versioned values.

    The reply is OK, an error, or CHANGED if a concurrent change came first.
    """
    # Stored scripts have their own size limits, and a script may be needed to free memory.
    ctx.deny_oom = False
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
    return whole(execute_batch(ctx, encode_request(words), [(1, 2)])[0])
