"""The set data type and its rows of the command table."""

from __future__ import annotations

from functools import partial

from redraft.commands import costs
from redraft.commands.command import ALL_KEYS, ONE_KEY, make_command
from redraft.commands.data_type import DataType
from redraft.commands.key_specs import counted_keys, range_specs, single_key
from redraft.commands.sets import members, set_commands, set_operations, set_payload
from redraft.storage.engine.value_record import PACKED_INTEGERS, PACKED_SET, SET

_set = partial(make_command, group="set", cost=costs.PLAIN)
_SOURCES = range_specs((2, -1, 1), "RO access")
_BY_MEMBERS = "O(N) where N is the number of members given"
_BY_SIZE = "O(N) where N is the size of the set"
_BY_SIZES = "O(N) where N is the total size of the sets"
_BY_SMALLEST = "O(N*M) where N is the size of the smallest set, M the number of sets"

_COMMANDS = (
    _set(
        "sadd", -3, "write denyoom fast", ONE_KEY, "RW insert",
        since="1.0.0", summary="Adds members to a set", usage="key member [member ...]",
        complexity=_BY_MEMBERS, handler=set_commands.sadd, members=slice(2, None), verbatim=True,
        idempotent=True,
    ),
    _set(
        "srem", -3, "write fast", ONE_KEY, "RW delete",
        since="1.0.0", summary="Removes members from a set", usage="key member [member ...]",
        complexity=_BY_MEMBERS, handler=set_commands.srem, members=slice(2, None), verbatim=True,
    ),
    _set(
        "smembers", 2, "readonly", ONE_KEY, "RO access",
        since="1.0.0", summary="Returns all members of a set", usage="key", complexity=_BY_SIZE,
        tips="nondeterministic_output_order", handler=set_commands.smembers,
    ),
    _set(
        "sismember", 3, "readonly fast", ONE_KEY, "RO",
        since="1.0.0", summary="Returns whether a value is a member of a set", usage="key member",
        handler=set_commands.sismember,
    ),
    _set(
        "smismember", -3, "readonly fast", ONE_KEY, "RO access",
        since="6.2.0", summary="Returns whether each of several values is a member of a set",
        usage="key member [member ...]", complexity=_BY_MEMBERS, handler=set_commands.smismember,
    ),
    _set(
        "scard", 2, "readonly fast", ONE_KEY, "RO",
        since="1.0.0", summary="Returns the number of members of a set", usage="key",
        handler=set_commands.scard,
    ),
    _set(
        "spop", -2, "write fast", ONE_KEY, "RW access delete",
        since="1.0.0", summary="Removes and returns random members of a set", usage="key [count]",
        complexity="O(N) where N is the number of members removed", tips="nondeterministic_output",
        handler=set_commands.spop,
        rewrite=lambda done: [b"SREM", done.name, *(done.reply if done.words[2:] else [done.reply])],
        returns_values=True,
    ),
    _set(
        "srandmember", -2, "readonly", ONE_KEY, "RO access", has_unbounded_reply=True,
        since="1.0.0", summary="Returns random members of a set", usage="key [count]",
        complexity="O(N) where N is the number of members returned", tips="nondeterministic_output",
        handler=set_commands.srandmember,
    ),
    _set(
        "smove", 4, "write fast", (1, 2, 1), "RW access delete/RW insert",
        since="1.0.0", summary="Moves a member from one set to another", usage="source destination member",
        handler=set_commands.smove, verbatim=True,
        event=lambda words, _keys: [(b"srem", words[1]), (b"sadd", words[2])], rewrites=True,
    ),
    _set(
        "sscan", -3, "readonly", ONE_KEY, "RO access",
        since="2.8.0", summary="Iterates over the members of a set",
        usage="key cursor [MATCH pattern] [COUNT count]", complexity="O(1) per call, O(N) for all N members",
        tips="nondeterministic_output", handler=set_commands.sscan,
    ),
    _set(
        "sinter", -2, "readonly", ALL_KEYS, "RO access",
        since="1.0.0", summary="Returns the intersection of several sets", usage="key [key ...]",
        complexity=_BY_SMALLEST, tips="nondeterministic_output_order", handler=set_operations.sinter,
        cost=costs.COMBINES,
    ),
    _set(
        "sinterstore", -3, "write denyoom", ALL_KEYS, key_specs=(single_key(1, "RW update"), *_SOURCES),
        since="1.0.0", summary="Stores the intersection of several sets in a key",
        usage="destination key [key ...]", complexity=_BY_SMALLEST, handler=set_operations.sinterstore,
        verbatim=True, cost=costs.COMBINES,
    ),
    _set(
        "sintercard", -3, "readonly movablekeys", key_specs=(counted_keys(1, "RO access"),),
        since="7.0.0", summary="Returns the number of members of the intersection of several sets",
        usage="numkeys key [key ...] [LIMIT limit]", complexity=_BY_SMALLEST,
        handler=set_operations.sintercard, cost=costs.COMBINES,
    ),
    _set(
        "sunion", -2, "readonly", ALL_KEYS, "RO access",
        since="1.0.0", summary="Returns the union of several sets", usage="key [key ...]",
        complexity=_BY_SIZES, tips="nondeterministic_output_order", handler=set_operations.sunion,
        cost=costs.COMBINES,
    ),
    _set(
        "sunionstore", -3, "write denyoom", ALL_KEYS, key_specs=(single_key(1, "OW update"), *_SOURCES),
        since="1.0.0", summary="Stores the union of several sets in a key", usage="destination key [key ...]",
        complexity=_BY_SIZES, handler=set_operations.sunionstore, verbatim=True, cost=costs.COMBINES,
    ),
    _set(
        "sdiff", -2, "readonly", ALL_KEYS, "RO access",
        since="1.0.0", summary="Returns the difference of several sets", usage="key [key ...]",
        complexity=_BY_SIZES, tips="nondeterministic_output_order", handler=set_operations.sdiff,
        cost=costs.COMBINES,
    ),
    _set(
        "sdiffstore", -3, "write denyoom", ALL_KEYS, key_specs=(single_key(1, "OW update"), *_SOURCES),
        since="1.0.0", summary="Stores the difference of several sets in a key",
        usage="destination key [key ...]", complexity=_BY_SIZES, handler=set_operations.sdiffstore,
        verbatim=True, cost=costs.COMBINES,
    ),
)  # fmt: skip

SETS = DataType(
    name=b"set", title="Sets", letters=(SET, PACKED_SET, PACKED_INTEGERS), commands=_COMMANDS,
    encoding=members.encoding, edits=members.edits,
    event_class="s", events=b"sadd srem spop sinterstore sunionstore sdiffstore",
    dump=set_payload.write, dump_in_slices=set_payload.write_in_slices,
    parse=set_payload.read, rdb_types=set_payload.TYPES,
    added_by=b"SADD", elements=lambda type_, reader: zip(set_payload.read_members(type_, reader)),
)  # fmt: skip
