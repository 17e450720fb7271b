"""The command table's rows for commands on keys of any type and on the whole keyspace."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from functools import partial

from redraft.base.changes import KeyEvent
from redraft.base.databases import ALL_DATABASES, MARK
from redraft.base.denial import ANY_TYPE
from redraft.commands import costs, semantics
from redraft.commands.command import ALL_KEYS, ONE_KEY, WITH_ARGUMENTS, Audit, Command, Merge, make_command
from redraft.commands.generic import (
    database_commands,
    dump_restore,
    expiry,
    key_commands,
    keyspace_commands,
    memory_usage,
    object_encoding,
    sort,
)
from redraft.commands.generic.migrate_options import migrated_keys, password_positions
from redraft.commands.key_specs import computed_keys, single_key
from redraft.commands.semantics import RELEASE_0_2

_generic = partial(make_command, group="generic", cost=costs.PLAIN)
_server = partial(make_command, group="server", cost=costs.PLAIN)
_PAIR = (1, 2, 1)
_BY_KEYS = "O(N) where N is the number of keys"
_SUM = "request_policy:multi_shard response_policy:agg_sum"
_EVERYWHERE = "request_policy:all_shards response_policy:all_succeeded"
_COMPARE = "[NX|XX|GT|LT]"

_OBJECT = (
    _generic(
        "object|encoding", 3, "readonly", (2, 2, 1), "RO",
        since="2.2.3", summary="Returns the encoding that Redis would use for the value of a key",
        usage="key", tips="nondeterministic_output", handler=object_encoding.object_, no_touch=True,
    ),
    _generic(
        "object|freq", 3, "readonly", (2, 2, 1), "RO",
        since="4.0.0", summary="Returns the access frequency of a key; needs an LFU policy", usage="key",
        tips="nondeterministic_output", handler=object_encoding.object_, no_touch=True,
    ),
    _generic("object|help", 2, "loading stale", since="6.2.0", summary="Lists the OBJECT subcommands",
             handler=object_encoding.object_),
    _generic(
        "object|idletime", 3, "readonly", (2, 2, 1), "RO",
        since="2.2.3", summary="Returns the seconds since a key was last accessed", usage="key",
        tips="nondeterministic_output", handler=object_encoding.object_, no_touch=True,
    ),
    _generic(
        "object|refcount", 3, "readonly", (2, 2, 1), "RO",
        since="2.2.3", summary="Returns the reference count that Redis would have for the value of a key",
        usage="key", tips="nondeterministic_output", handler=object_encoding.object_, no_touch=True,
    ),
)  # fmt: skip

_SORT = "[BY pattern] [LIMIT offset count] [GET pattern [GET pattern ...]] [ASC|DESC] [ALPHA]"
_SORTED = (single_key(1, "RO access"), computed_keys(sort.pattern_positions, "RO access"))
_MEMORY_EVERYWHERE = "nondeterministic_output request_policy:all_shards response_policy:special"
_MEMORY = (
    _server("memory|doctor", 2, since="4.0.0", summary="Returns a hint on where to look for memory usage",
            tips=_MEMORY_EVERYWHERE, handler=memory_usage.memory),
    _server("memory|help", 2, "loading stale", since="4.0.0", summary="Lists the MEMORY subcommands",
            handler=memory_usage.memory),
    _server("memory|malloc-stats", 2, since="4.0.0",
            summary="Returns fixed text, because there are no allocator statistics", tips=_MEMORY_EVERYWHERE,
            handler=memory_usage.memory),
    _server("memory|stats", 2, since="4.0.0", summary="Returns a breakdown of this node's memory usage",
            tips=_MEMORY_EVERYWHERE, semantics=semantics.RELEASE_0_2),
    _server("memory|purge", 2, since="4.0.0",
            summary="Returns this node's unused memory to the operating system", tips=_EVERYWHERE,
            handler=memory_usage.memory),
    _server(
        "memory|usage", -3, "readonly", (2, 2, 1), "RO",
        since="4.0.0", summary="Estimates the memory that a key uses, in bytes", usage="key [SAMPLES count]",
        handler=memory_usage.memory, no_touch=True,
    ),
)  # fmt: skip


def _after_db(words: Sequence[bytes]) -> list[int]:
    return [at + 1 for at in range(3, len(words) - 1) if words[at].lower() == b"db"]


def _restore_events(words: Sequence[bytes], keys: Iterable[bytes]) -> list[KeyEvent]:
    """Return RESTORE's keyspace events.  With MARK, its handler emits another command's events instead."""
    return [] if words[-2] == MARK else [(b"restore", key) for key in keys]


GENERIC: tuple[Command, ...] = (
    _generic(
        "del", -2, "write", ALL_KEYS, "RM delete",
        since="1.0.0", summary="Deletes keys", usage="key [key ...]", complexity=_BY_KEYS, tips=_SUM,
        handler=key_commands.delete, merge=Merge.SUM, verbatim=True, idempotent=True,
    ),
    _generic(
        "unlink", -2, "write fast", ALL_KEYS, "RM delete",
        since="4.0.0", summary="Deletes keys; the same as DEL", usage="key [key ...]", complexity=_BY_KEYS,
        tips=_SUM, handler=key_commands.delete, merge=Merge.SUM, event=b"del", verbatim=True, idempotent=True,
    ),
    _generic(
        "exists", -2, "readonly fast", ALL_KEYS, "RO",
        since="1.0.0", summary="Returns how many of the given keys exist", usage="key [key ...]",
        complexity=_BY_KEYS, tips=_SUM, handler=key_commands.exists, merge=Merge.SUM, no_touch=True,
    ),
    _generic(
        "touch", -2, "readonly fast", ALL_KEYS, "RO",
        since="3.2.1", summary="Marks keys as accessed and returns how many exist",
        usage="key [key ...]", complexity=_BY_KEYS, tips=_SUM, handler=key_commands.exists, merge=Merge.SUM,
        always_touches=True,
    ),
    _generic(
        "type", 2, "readonly fast", ONE_KEY, "RO",
        since="1.0.0", summary="Returns the type of the value of a key", usage="key",
        handler=key_commands.type_, no_touch=True,
    ),
    _generic(
        "rename", 3, "write", _PAIR, "RW access delete/OW update",
        since="1.0.0", summary="Renames a key and overwrites the destination", usage="key newkey",
        handler=key_commands.rename, event=b"rename", verbatim=True, cost=costs.SEARCHES, rewrites=True,
    ),
    _generic(
        "renamenx", 3, "write fast", _PAIR, "RW access delete/OW insert",
        since="1.0.0", summary="Renames a key, unless the destination exists", usage="key newkey",
        handler=key_commands.renamenx, event=b"rename", verbatim=True, cost=costs.SEARCHES, rewrites=True,
    ),
    _generic(
        "move", 3, "write fast", ONE_KEY, "RW access update",
        since="1.0.0", summary="Moves a key to another database", usage="key db",
        handler=key_commands.move, semantics=semantics.RELEASE_0_2, databases=lambda _words: (2,),
        cost=costs.SEARCHES,
    ),
    _generic(
        "copy", -3, "write denyoom", _PAIR, "RO access/OW update",
        since="6.2.0", summary="Copies the value of a key to another key",
        usage="source destination [DB destination-db] [REPLACE]", handler=key_commands.copy, event=b"copy_to",
        verbatim=True, databases=_after_db, cost=costs.COPIES, creates=lambda words: (words[2], ANY_TYPE),
    ),
    _generic(
        "expire", -3, "write fast", ONE_KEY, "RW update",
        since="1.0.0", summary="Sets the time to live of a key in seconds", usage=f"key seconds {_COMPARE}",
        handler=partial(expiry.expire, unit_ms=1000, is_relative=True), ttl_unit_ms=1000, rewrites=True,
    ),
    _generic(
        "pexpire", -3, "write fast", ONE_KEY, "RW update",
        since="2.6.0", summary="Sets the time to live of a key in milliseconds",
        usage=f"key milliseconds {_COMPARE}",
        handler=partial(expiry.expire, unit_ms=1, is_relative=True), event=b"expire", ttl_unit_ms=1,
        rewrites=True,
    ),
    _generic(
        "expireat", -3, "write fast", ONE_KEY, "RW update",
        since="1.2.0", summary="Sets the expiry time of a key to a Unix time in seconds",
        usage=f"key unix-time-seconds {_COMPARE}",
        handler=partial(expiry.expire, unit_ms=1000, is_relative=False), event=b"expire", rewrites=True,
    ),
    _generic(
        "pexpireat", -3, "write fast", ONE_KEY, "RW update",
        since="2.6.0", summary="Sets the expiry time of a key to a Unix time in milliseconds",
        usage=f"key unix-time-milliseconds {_COMPARE}",
        handler=partial(expiry.expire, unit_ms=1, is_relative=False), event=b"expire", rewrites=True,
    ),
    _generic(
        "ttl", 2, "readonly fast", ONE_KEY, "RO access",
        since="1.0.0", summary="Returns the remaining time to live of a key in seconds", usage="key",
        tips="nondeterministic_output",
        handler=partial(expiry.ttl, unit_ms=1000, is_relative=True), no_touch=True, shows_time=True,
    ),
    _generic(
        "pttl", 2, "readonly fast", ONE_KEY, "RO access",
        since="2.6.0", summary="Returns the remaining time to live of a key in milliseconds", usage="key",
        tips="nondeterministic_output",
        handler=partial(expiry.ttl, unit_ms=1, is_relative=True), no_touch=True, shows_time=True,
    ),
    _generic(
        "expiretime", 2, "readonly fast", ONE_KEY, "RO access",
        since="7.0.0", summary="Returns the expiry time of a key as a Unix time in seconds", usage="key",
        handler=partial(expiry.ttl, unit_ms=1000, is_relative=False), no_touch=True,
    ),
    _generic(
        "pexpiretime", 2, "readonly fast", ONE_KEY, "RO access",
        since="7.0.0", summary="Returns the expiry time of a key as a Unix time in milliseconds",
        usage="key", handler=partial(expiry.ttl, unit_ms=1, is_relative=False), no_touch=True,
    ),
    _generic(
        "persist", 2, "write fast", ONE_KEY, "RW update",
        since="2.2.0", summary="Removes the expiry time of a key", usage="key", handler=expiry.persist,
        verbatim=True, rewrites=True,
    ),
    _generic(
        "object", -2,
        since="2.2.3", summary="Inspects how the value of a key is stored",
        complexity="Depends on the subcommand", subcommands=_OBJECT, handler=object_encoding.object_,
    ),
    _server(
        "memory", -2,
        since="4.0.0", summary="Reports memory usage", complexity="Depends on the subcommand",
        subcommands=_MEMORY, handler=memory_usage.memory,
    ),
    _generic(
        "dump", 2, "readonly", ONE_KEY, "RO access",
        since="2.6.0", summary="Returns the serialized value of a key", usage="key",
        complexity="O(N) where N is the size of the value", tips="nondeterministic_output",
        handler=dump_restore.dump, cost=costs.COPIES,
    ),
    _generic(
        "migrate", -6, "write movablekeys", (3, 3, 1),
        key_specs=(computed_keys(migrated_keys, "RW access delete"),),
        since="2.6.0", summary="Moves keys to another server",
        usage="host port key destination-db timeout [COPY] [REPLACE] "
        "[AUTH password | AUTH2 username password] [KEYS key [key ...]]",
        complexity="O(N) where N is the size of the values", tips="nondeterministic_output",
        local=True, semantics=RELEASE_0_2, categories="keyspace write slow dangerous", no_multi=True,
        secrets=password_positions, audit=Audit(lambda _words: (1, 2, 4, 5), in_steps=True),
    ),
    _generic(
        "restore", -4, "write denyoom", ONE_KEY, "OW update",
        since="2.6.0", summary="Creates a key from a value that DUMP serialized",
        usage="key ttl serialized-value [REPLACE] [ABSTTL] [IDLETIME seconds] [FREQ frequency]",
        complexity="O(N) where N is the size of the value", handler=dump_restore.restore,
        categories="keyspace write slow dangerous", idempotent=True, event=_restore_events,
        cost=costs.UNKNOWN, creates=dump_restore.created_by,
    ),
    _generic(
        "sort", -2, "write denyoom movablekeys", ONE_KEY,
        key_specs=(*_SORTED, computed_keys(sort.store_position, "OW update")),
        since="1.0.0", summary="Returns or stores the sorted elements of a list, a set or a sorted set",
        usage=f"key {_SORT} [STORE destination]", complexity="O(N*log(N)) where N is the number of elements",
        handler=sort.sort, has_patterns=True, categories="set sortedset list write slow dangerous",
        event=b"sortstore", cost=sort.COST,
    ),
    _generic(
        "sort_ro", -2, "readonly movablekeys", ONE_KEY, key_specs=_SORTED,
        since="7.0.0", summary="Returns the sorted elements of a list, a set or a sorted set",
        usage=f"key {_SORT}", complexity="O(N*log(N)) where N is the number of elements",
        handler=sort.sort_ro, has_patterns=True, categories="set sortedset list read slow dangerous",
        cost=sort.COST,
    ),
    _generic(
        "keys", 2, "readonly",
        since="1.0.0", summary="Returns all keys that match a pattern", usage="pattern",
        complexity="O(N) where N is the number of keys stored", all_groups=True,
        tips="request_policy:all_shards nondeterministic_output_order", handler=keyspace_commands.keys,
        merge=Merge.CONCATENATED, categories="keyspace read slow dangerous",
    ),
    _generic(
        "scan", -2, "readonly",
        since="2.8.0", summary="Iterates over the keys",
        usage="cursor [MATCH pattern] [COUNT count] [TYPE type]",
        complexity="O(1) per call, O(N) for all N keys stored", all_groups=True,
        tips="nondeterministic_output request_policy:special", handler=keyspace_commands.scan,
        merge=Merge.BY_CURSOR,
    ),
    _generic(
        "randomkey", 1, "readonly",
        since="1.0.0", summary="Returns a random key", all_groups=True,
        tips="request_policy:all_shards nondeterministic_output", handler=keyspace_commands.randomkey,
        merge=Merge.ANY,
    ),
    _server(
        "dbsize", 1, "readonly fast",
        since="1.0.0", summary="Returns the number of keys", all_groups=True,
        tips="request_policy:all_shards response_policy:agg_sum", handler=keyspace_commands.dbsize,
        merge=Merge.SUM, categories="keyspace read fast",
    ),
    _server(
        "flushall", -1, "write",
        since="1.0.0", summary="Deletes all keys", usage="[ASYNC|SYNC]",
        complexity="O(N) where N is the number of keys", all_groups=True, tips=_EVERYWHERE,
        handler=database_commands.flushall, merge=Merge.ALL_SUCCEEDED, fixed_database=ALL_DATABASES,
        categories="keyspace write slow dangerous", audit=WITH_ARGUMENTS,
    ),
    _server(
        "flushdb", -1, "write",
        since="1.0.0", summary="Deletes all keys of the database",
        usage="[ASYNC|SYNC]", complexity="O(N) where N is the number of keys", all_groups=True,
        tips=_EVERYWHERE, handler=database_commands.flushdb, merge=Merge.ALL_SUCCEEDED,
        categories="keyspace write slow dangerous", cost=costs.COPIES, audit=WITH_ARGUMENTS,
    ),
    _server(
        "swapdb", 3, "write fast",
        since="4.0.0", summary="Exchanges the keys of two databases", usage="index1 index2",
        complexity="O(N) where N is the number of their keys", all_groups=True,
        handler=database_commands.swapdb,
        cost=costs.COPIES, semantics=semantics.RELEASE_0_2, merge=Merge.ALL_SUCCEEDED,
        categories="keyspace write fast dangerous", databases=lambda _words: (1, 2), audit=WITH_ARGUMENTS,
        rewrites=True,
    ),
)  # fmt: skip
