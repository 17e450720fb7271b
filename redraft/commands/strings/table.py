"""The string data type and its rows of the command table."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from functools import partial

from redraft.base.changes import KeyEvent
from redraft.commands import costs
from redraft.commands.command import ONE_KEY, Merge, make_command
from redraft.commands.data_type import DataType
from redraft.commands.key_specs import counted_keys, single_key
from redraft.commands.newer_options import options_from
from redraft.commands.semantics import RELEASE_0_3
from redraft.commands.strings import (
    comparisons,
    increx,
    lcs,
    set_options,
    string_commands,
    string_edits,
    string_payload,
    string_value,
)
from redraft.commands.strings.comparisons import COMPARISONS
from redraft.storage.engine import value_record

_string = partial(make_command, group="string", cost=costs.PLAIN)
_UPDATE = "RW access update"
_EXPIRY = "EX seconds|PX milliseconds|EXAT unix-time-seconds|PXAT unix-time-milliseconds"
_COMPARE = "IFEQ ifeq-value|IFNE ifne-value|IFDEQ ifdeq-digest|IFDNE ifdne-digest"
_BY_LENGTH = "O(N) where N is the length of the value"
_options_of_set = options_from(3, b" ".join(set_options.WITH_ARGUMENT))


def _set_flags(words: Sequence[bytes]) -> str:
    """Return the key flags for a SET request, which needs read access only with the GET option."""
    if any(word.lower() == b"get" for word in words[3:]):
        return _UPDATE
    return "OW update" if COMPARISONS.isdisjoint(map(bytes.lower, words[3:])) else "RW update"


def _delex_flags(words: Sequence[bytes]) -> str:
    return "RM delete" if COMPARISONS.isdisjoint(map(bytes.lower, words[2:])) else "RW delete"


def _set_keeps_expiry(words: Sequence[bytes]) -> bool:
    return b"keepttl" in map(bytes.lower, _options_of_set(words))


def _msetex_keeps_expiry(words: Sequence[bytes]) -> bool:
    return b"keepttl" in map(bytes.lower, words[2 + 2 * int(words[1]) :])


def _increx_events(words: Sequence[bytes], keys: Iterable[bytes]) -> list[KeyEvent]:
    event = b"incrbyfloat" if b"byfloat" in map(bytes.lower, words[2:]) else b"incrby"
    return [(event, key) for key in keys]


_COMMANDS = (
    _string(
        "get", 2, "readonly fast", ONE_KEY, "RO access",
        since="1.0.0", summary="Returns the value of a string key", usage="key", handler=string_commands.get,
    ),
    _string(
        "set", -3, "write denyoom", ONE_KEY, key_specs=(single_key(1, f"{_UPDATE} variable_flags",
        _set_flags),),
        since="1.0.0", summary="Sets the value of a string key, whatever type the key had",
        usage=f"key value [NX|XX|{_COMPARE}] [GET] [{_EXPIRY}|KEEPTTL]", handler=string_commands.set_,
        idempotent=True, stores_at=2, keeps_expiry=_set_keeps_expiry,
    ),
    _string(
        "incr", 2, "write denyoom fast", ONE_KEY, _UPDATE,
        since="1.0.0", summary="Increments an integer by one", usage="key", handler=string_commands.incr,
        event=b"incrby", verbatim=True,
    ),
    _string(
        "decr", 2, "write denyoom fast", ONE_KEY, _UPDATE,
        since="1.0.0", summary="Decrements an integer by one", usage="key", handler=string_commands.decr,
        event=b"incrby", verbatim=True,
    ),
    _string(
        "incrby", 3, "write denyoom fast", ONE_KEY, _UPDATE,
        since="1.0.0", summary="Increments an integer by a number", usage="key increment",
        handler=string_commands.incrby, verbatim=True,
    ),
    _string(
        "decrby", 3, "write denyoom fast", ONE_KEY, _UPDATE,
        since="1.0.0", summary="Decrements an integer by a number", usage="key decrement",
        handler=string_commands.decrby, event=b"incrby", verbatim=True,
    ),
    _string(
        "incrbyfloat", 3, "write denyoom fast", ONE_KEY, _UPDATE,
        since="2.6.0", summary="Increments a floating-point number", usage="key increment",
        handler=string_commands.incrbyfloat,
    ),
    _string(
        "increx", -2, "write denyoom fast", ONE_KEY, _UPDATE,
        since="8.8.0", summary="Increments a number within bounds, and sets or removes its expiry time",
        usage="key [BYFLOAT float|BYINT increment] [SATURATE] [LBOUND lowerbound] [UBOUND upperbound] "
        f"[{_EXPIRY}|PERSIST] [ENX]", handler=increx.increx, semantics=RELEASE_0_3, event=_increx_events,
    ),
    _string(
        "getex", -2, "write fast", ONE_KEY, _UPDATE,
        since="6.2.0", summary="Returns the value of a string key and sets or removes its expiry time",
        usage=f"key [{_EXPIRY}|PERSIST]", handler=string_commands.getex, event=b"expire",
        returns_values=True, rewrites=True,
    ),
    _string(
        "getdel", 2, "write fast", ONE_KEY, "RW access delete",
        since="6.2.0", summary="Returns the value of a string key and deletes the key", usage="key",
        handler=string_commands.getdel, event=b"del", returns_values=True,
    ),
    _string(
        "delex", -2, "write fast", ONE_KEY, key_specs=(single_key(1, "RW delete variable_flags",
        _delex_flags),),
        since="8.4.0", summary="Deletes a key, optionally only if its value or digest meets a condition",
        usage=f"key [{_COMPARE}]", complexity=f"O(1); with a condition {_BY_LENGTH}",
        handler=comparisons.delex, semantics=RELEASE_0_3, event=b"del", cost=costs.SEARCHES,
    ),
    _string(
        "delifeq", 3, "write fast", ONE_KEY, "RM delete",
        since="9.0.0", summary="Deletes a string key if it has the given value", usage="key value",
        complexity=_BY_LENGTH, handler=comparisons.delifeq, semantics=RELEASE_0_3, event=b"del",
        cost=costs.SEARCHES,
    ),
    _string(
        "digest", 2, "readonly fast", ONE_KEY, "RO access",
        since="8.4.0", summary="Returns the XXH3 hash of a string, for IFDEQ and IFDNE", usage="key",
        complexity=_BY_LENGTH, handler=comparisons.digest, semantics=RELEASE_0_3, cost=costs.SEARCHES,
    ),
    _string(
        "getset", 3, "write denyoom fast", ONE_KEY, _UPDATE,
        since="1.0.0", summary="Sets a string key and returns its previous value", usage="key value",
        handler=string_commands.getset, event=b"set", stores_at=2, returns_values=True,
    ),
    _string(
        "setnx", 3, "write denyoom fast", ONE_KEY, "OW insert",
        since="1.0.0", summary="Sets a string key, unless the key exists", usage="key value",
        handler=string_commands.setnx, event=b"set", verbatim=True, idempotent=True, stores_at=2,
    ),
    _string(
        "setex", 4, "write denyoom", ONE_KEY, "OW update",
        since="2.0.0", summary="Sets a string key and its time to live in seconds", usage="key seconds value",
        handler=partial(string_commands.setex, unit=b"ex"), event=b"set", stores_at=3,
    ),
    _string(
        "psetex", 4, "write denyoom", ONE_KEY, "OW update",
        since="2.6.0", summary="Sets a string key and its time to live in milliseconds",
        usage="key milliseconds value",
        handler=partial(string_commands.setex, unit=b"px"), event=b"set", stores_at=3,
    ),
    _string(
        "append", 3, "write denyoom fast", ONE_KEY, "RW insert",
        since="2.0.0", summary="Appends bytes to a string; creates the key if it does not exist",
        usage="key value", handler=string_commands.append,
        complexity="O(N) where N is the length of the new value", verbatim=True, edits_at=2,
    ),
    _string(
        "strlen", 2, "readonly fast", ONE_KEY, "RO",
        since="2.2.0", summary="Returns the length of a string", usage="key", handler=string_commands.strlen,
    ),
    _string(
        "setrange", 4, "write denyoom", ONE_KEY, "RW update",
        since="2.2.0", summary="Overwrites part of a string, starting at an offset", usage="key offset value",
        complexity="O(N) where N is the length of the new value", handler=string_commands.setrange,
        verbatim=True, idempotent=True, edits_at=3, cost=costs.up_to_offset(1),
        check_lengths=string_commands.check_setrange,
    ),
    _string(
        "getrange", 4, "readonly", ONE_KEY, "RO access",
        since="2.4.0", summary="Returns a part of a string", usage="key start end",
        complexity="O(N) where N is the length of the reply", handler=string_commands.getrange,
    ),
    _string(
        "substr", 4, "readonly", ONE_KEY, "RO access",
        since="1.0.0", summary="Returns a part of a string; superseded by GETRANGE", usage="key start end",
        complexity="O(N) where N is the length of the reply", handler=string_commands.getrange,
    ),
    _string(
        "mget", -2, "readonly fast", (1, -1, 1), "RO access",
        since="1.0.0", summary="Returns the values of several string keys", usage="key [key ...]",
        complexity="O(N) where N is the number of keys", tips="request_policy:multi_shard",
        handler=string_commands.mget, merge=Merge.BY_KEY,
    ),
    _string(
        "mset", -3, "write denyoom", (1, -1, 2), "OW update",
        since="1.0.1", summary="Sets several string keys", usage="key value [key value ...]",
        complexity="O(N) where N is the number of keys",
        tips="request_policy:multi_shard response_policy:all_succeeded", handler=string_commands.mset,
        merge=Merge.ALL_SUCCEEDED, event=b"set", verbatim=True, idempotent=True,
    ),
    _string(
        "msetnx", -3, "write denyoom", (1, -1, 2), "OW insert",
        since="1.0.1", summary="Sets several string keys, unless one of the keys exists",
        usage="key value [key value ...]", complexity="O(N) where N is the number of keys",
        tips="request_policy:multi_shard response_policy:agg_min", handler=string_commands.msetnx,
        event=b"set", verbatim=True,
    ),
    _string(
        "msetex", -4, "write denyoom movablekeys", key_specs=(counted_keys(1, "OW update", step=2),),
        since="8.4.0", summary="Sets several string keys and their expiry time",
        usage=f"numkeys key value [key value ...] [NX|XX] [{_EXPIRY}|KEEPTTL]",
        complexity="O(N) where N is the number of keys",
        tips="request_policy:multi_shard response_policy:all_succeeded", handler=string_commands.msetex,
        semantics=RELEASE_0_3, event=b"set", keeps_expiry=_msetex_keeps_expiry,
    ),
    _string(
        "lcs", -3, "readonly", (1, 2, 1), "RO access", has_unbounded_reply=True,
        since="7.0.0", summary="Returns the longest common subsequence of two strings",
        usage="key1 key2 [LEN] [IDX] [MINMATCHLEN len] [WITHMATCHLEN]",
        complexity="O(N*M) where N and M are the lengths of the values", handler=lcs.lcs,
    ),
)  # fmt: skip

STRINGS = DataType(
    name=b"string", title="Strings", letters=(*value_record.STRINGS, value_record.LONG_STRING),
    commands=_COMMANDS, encoding=string_value.encoding, edits=string_edits.edits,
    event_class="$", events=b"set setrange append incrby incrbyfloat setbit pfadd",
    dump=string_payload.write, parse=string_payload.read, rdb_types=string_payload.TYPES,
)  # fmt: skip
