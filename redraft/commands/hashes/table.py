"""The hash data type and its rows of the command table."""

from __future__ import annotations

from functools import partial

from redraft.commands import costs
from redraft.commands.command import ONE_KEY, make_command
from redraft.commands.data_type import DataType
from redraft.commands.hashes import (
    expiring_fields,
    field_expiry_commands,
    fields,
    hash_commands,
    hash_payload,
)
from redraft.commands.semantics import RELEASE_0_3
from redraft.storage.engine.value_record import EXPIRING_HASH, HASH, PACKED_EXPIRING_HASH, PACKED_HASH

_hash = partial(make_command, group="hash", cost=costs.PLAIN)
_BY_FIELDS = "O(N) where N is the number of fields given"
_BY_SIZE = "O(N) where N is the size of the hash"

_COMMANDS = (
    _hash(
        "hset", -4, "write denyoom fast", ONE_KEY, "RW update",
        since="2.0.0", summary="Sets fields of a hash and returns how many are new",
        usage="key <field value> [field value ...]", complexity=_BY_FIELDS, handler=hash_commands.hset,
        members=slice(2, None, 2), verbatim=True, idempotent=True,
    ),
    _hash(
        "hmset", -4, "write denyoom fast", ONE_KEY, "RW update",
        since="2.0.0", summary="Sets several fields of a hash", usage="key <field value> [field value ...]",
        complexity=_BY_FIELDS, handler=hash_commands.hmset, event=b"hset", verbatim=True, idempotent=True,
    ),
    _hash(
        "hsetnx", 4, "write denyoom fast", ONE_KEY, "RW insert",
        since="2.0.0", summary="Sets a field of a hash unless it exists", usage="key field value",
        handler=hash_commands.hsetnx, event=b"hset", verbatim=True, idempotent=True,
    ),
    _hash(
        "hget", 3, "readonly fast", ONE_KEY, "RO access",
        since="2.0.0", summary="Returns the value of a field of a hash", usage="key field",
        handler=hash_commands.hget,
    ),
    _hash(
        "hmget", -3, "readonly fast", ONE_KEY, "RO access",
        since="2.0.0", summary="Returns the values of several fields of a hash",
        usage="key field [field ...]", complexity=_BY_FIELDS, handler=hash_commands.hmget,
    ),
    _hash(
        "hdel", -3, "write fast", ONE_KEY, "RW delete",
        since="2.0.0", summary="Deletes fields of a hash", usage="key field [field ...]",
        complexity=_BY_FIELDS, handler=hash_commands.hdel, members=slice(2, None), verbatim=True,
    ),
    _hash(
        "hexists", 3, "readonly fast", ONE_KEY, "RO",
        since="2.0.0", summary="Returns whether a hash has a field", usage="key field",
        handler=hash_commands.hexists,
    ),
    _hash(
        "hlen", 2, "readonly fast", ONE_KEY, "RO",
        since="2.0.0", summary="Returns the number of fields of a hash", usage="key",
        handler=hash_commands.hlen,
    ),
    _hash(
        "hstrlen", 3, "readonly fast", ONE_KEY, "RO",
        since="3.2.0", summary="Returns the length of the value of a field of a hash", usage="key field",
        handler=hash_commands.hstrlen,
    ),
    _hash(
        "hincrby", 4, "write denyoom fast", ONE_KEY, "RW access update",
        since="2.0.0", summary="Increments the integer value of a field of a hash",
        usage="key field increment", handler=hash_commands.hincrby, verbatim=True,
    ),
    _hash(
        "hincrbyfloat", 4, "write denyoom fast", ONE_KEY, "RW access update",
        since="2.6.0", summary="Increments the floating-point value of a field of a hash",
        usage="key field increment", handler=hash_commands.hincrbyfloat,
        rewrite=lambda done: [b"HSET", *done.words[1:3], done.reply],
    ),
    _hash(
        "hgetall", 2, "readonly", ONE_KEY, "RO access",
        since="2.0.0", summary="Returns all fields and values of a hash", usage="key", complexity=_BY_SIZE,
        tips="nondeterministic_output_order", handler=hash_commands.hgetall,
    ),
    _hash(
        "hkeys", 2, "readonly", ONE_KEY, "RO access",
        since="2.0.0", summary="Returns all fields of a hash", usage="key", complexity=_BY_SIZE,
        tips="nondeterministic_output_order", handler=hash_commands.hkeys,
    ),
    _hash(
        "hvals", 2, "readonly", ONE_KEY, "RO access",
        since="2.0.0", summary="Returns all values of a hash", usage="key", complexity=_BY_SIZE,
        tips="nondeterministic_output_order", handler=hash_commands.hvals,
    ),
    _hash(
        "hscan", -3, "readonly", ONE_KEY, "RO access",
        since="2.8.0", summary="Iterates over the fields and values of a hash",
        usage="key cursor [MATCH pattern] [COUNT count] [NOVALUES]",
        complexity="O(1) per call, O(N) for all N fields",
        tips="nondeterministic_output", handler=hash_commands.hscan,
    ),
    _hash(
        "hrandfield", -2, "readonly", ONE_KEY, "RO access", has_unbounded_reply=True,
        since="6.2.0", summary="Returns random fields of a hash", usage="key [count [WITHVALUES]]",
        complexity="O(N) where N is the number of fields returned", tips="nondeterministic_output",
        handler=hash_commands.hrandfield,
    ),
)  # fmt: skip

_expiry = partial(_hash, keys=ONE_KEY, since="7.4.0", complexity=_BY_FIELDS, semantics=RELEASE_0_3)
_FIELDS = "FIELDS numfields field [field ...]"
_IF = f"[NX|XX|GT|LT] {_FIELDS}"
_TIME = "EX seconds|PX milliseconds|EXAT unix-time-seconds|PXAT unix-time-milliseconds"
_EMITTED = b""
"""The `event` of commands whose handlers emit their own keyspace events, which depend on the clock."""

_EXPIRY_COMMANDS = (
    _expiry(
        "hexpire", -6, "write fast", key_flags="RW update", usage=f"key seconds {_IF}", event=_EMITTED,
        summary="Sets the time to live of hash fields in seconds",
        handler=partial(field_expiry_commands.hexpire, unit_ms=1000, is_relative=True), rewrites=True,
    ),
    _expiry(
        "hpexpire", -6, "write fast", key_flags="RW update", usage=f"key milliseconds {_IF}", event=_EMITTED,
        summary="Sets the time to live of hash fields in milliseconds",
        handler=partial(field_expiry_commands.hexpire, unit_ms=1, is_relative=True), rewrites=True,
    ),
    _expiry(
        "hexpireat", -6, "write fast", key_flags="RW update", usage=f"key unix-time-seconds {_IF}",
        summary="Sets the expiry time of hash fields to a Unix time in seconds", event=_EMITTED,
        handler=partial(field_expiry_commands.hexpire, unit_ms=1000, is_relative=False), rewrites=True,
    ),
    _expiry(
        "hpexpireat", -6, "write fast", key_flags="RW update", usage=f"key unix-time-milliseconds {_IF}",
        summary="Sets the expiry time of hash fields to a Unix time in milliseconds", event=_EMITTED,
        handler=partial(field_expiry_commands.hexpire, unit_ms=1, is_relative=False), idempotent=True,
        rewrites=True,
    ),
    _expiry(
        "hpersist", -5, "write fast", key_flags="RW update", usage=f"key {_FIELDS}", event=_EMITTED,
        summary="Removes the expiry time of hash fields", handler=field_expiry_commands.hpersist,
        idempotent=True, rewrites=True,
    ),
    _expiry(
        "httl", -5, "readonly fast", key_flags="RO access", usage=f"key {_FIELDS}", shows_time=True,
        summary="Returns the seconds until fields of a hash expire", tips="nondeterministic_output",
        handler=partial(field_expiry_commands.httl, unit_ms=1000, is_relative=True),
    ),
    _expiry(
        "hpttl", -5, "readonly fast", key_flags="RO access", usage=f"key {_FIELDS}", shows_time=True,
        summary="Returns the milliseconds until fields of a hash expire", tips="nondeterministic_output",
        handler=partial(field_expiry_commands.httl, unit_ms=1, is_relative=True),
    ),
    _expiry(
        "hexpiretime", -5, "readonly fast", key_flags="RO access", usage=f"key {_FIELDS}",
        summary="Returns the Unix times in seconds at which fields of a hash expire",
        handler=partial(field_expiry_commands.httl, unit_ms=1000, is_relative=False),
    ),
    _expiry(
        "hpexpiretime", -5, "readonly fast", key_flags="RO access", usage=f"key {_FIELDS}",
        summary="Returns the Unix times in milliseconds at which fields of a hash expire",
        handler=partial(field_expiry_commands.httl, unit_ms=1, is_relative=False),
    ),
    _expiry(
        "hgetex", -5, "write fast", key_flags="RW access update", since="8.0.0", event=_EMITTED,
        summary="Returns hash fields and optionally changes their expiry time",
        usage=f"key [{_TIME}|PERSIST] {_FIELDS}", handler=field_expiry_commands.hgetex,
        cost=costs.REPEATS_FIELDS,
        returns_values=True, rewrites=True,
    ),
    _expiry(
        "hsetex", -6, "write denyoom fast", key_flags="RW update", since="8.0.0", event=_EMITTED,
        summary="Sets hash fields and their expiry time", handler=field_expiry_commands.hsetex,
        usage=f"key [NX|XX] [FNX|FXX] [{_TIME}|KEEPTTL] FIELDS numfields <field value> [field value ...]",
        idempotent=True,
    ),
    _expiry(
        "hgetdel", -5, "write fast", key_flags="RW access delete", since="8.0.0", event=b"hdel",
        summary="Deletes fields of a hash and returns their values", usage=f"key {_FIELDS}",
        handler=field_expiry_commands.hgetdel, returns_values=True,
    ),
)  # fmt: skip

HASHES = DataType(
    name=b"hash", title="Hashes", letters=(HASH, PACKED_HASH, EXPIRING_HASH, PACKED_EXPIRING_HASH),
    commands=(*_COMMANDS, *_EXPIRY_COMMANDS), encoding=fields.encoding,
    event_class="h", events=b"hset hdel hincrby hincrbyfloat hexpire hpersist hexpired",
    edits=expiring_fields.edits,
    dump=hash_payload.write, dump_in_slices=hash_payload.write_in_slices,
    parse=hash_payload.read, rdb_types=hash_payload.TYPES,
    newer_rdb_types=hash_payload.TIMED_TYPES, added_by=b"HSET", elements=hash_payload.read_fields,
)  # fmt: skip
