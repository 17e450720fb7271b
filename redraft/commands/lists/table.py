"""The list data type and its rows of the command table."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from functools import partial

from redraft.base.changes import KeyEvent
from redraft.commands import costs
from redraft.commands.arguments import multi_pop
from redraft.commands.command import ALL_BUT_LAST, FIRST, LAST, ONE_KEY, Blocking, make_command
from redraft.commands.data_type import DataType
from redraft.commands.key_specs import counted_keys
from redraft.commands.lists import elements, list_commands, list_payload
from redraft.storage.engine.value_record import LIST, PACKED_LIST

_list = partial(make_command, group="list", cost=costs.PLAIN)
_BY_ADDED = "O(N) where N is the number of elements added"
_BY_REMOVED = "O(N) where N is the number of elements removed"
_BY_SIZE = "O(N) where N is the length of the list"
_BY_KEYS = "O(N) where N is the number of keys"


def _move_events(words: Sequence[bytes], _keys: Iterable[bytes]) -> list[KeyEvent]:
    pop, push = [end[:1].lower() for end in words[3:5]] if len(words) > 4 else (b"r", b"l")
    return [(push + b"push", words[2]), (pop + b"pop", words[1])]


def _pop_of(words: Sequence[bytes]) -> bytes:
    """Return `lpop` or `rpop` for an LMPOP request, whose direction comes last or just before COUNT."""
    return words[-3 if words[-1].isdigit() else -1][:1].lower() + b"pop"


_pop_many = partial(
    _list,
    event=lambda words, keys: [(_pop_of(words), key) for key in keys],
    rewrite=lambda done: [_pop_of(done.words).upper(), done.name, b"%d" % len(done.reply[1])],
)
_blocking_pop = partial(_list, rewrite=lambda done: [done.words[0][1:], done.name])
_blocking_move = partial(
    _list,
    blocks=Blocking(LIST, moves=True),
    event=_move_events,
    rewrite=lambda done: [done.words[0][1:], *done.words[1:-1]],
)


_COMMANDS = (
    _list(
        "lpush", -3, "write denyoom fast", ONE_KEY, "RW insert",
        since="1.0.0", summary="Prepends elements to a list", usage="key element [element ...]",
        complexity=_BY_ADDED, handler=partial(list_commands.push, left=True), only_adds=True, verbatim=True,
        adds_at=(FIRST,),
    ),
    _list(
        "rpush", -3, "write denyoom fast", ONE_KEY, "RW insert",
        since="1.0.0", summary="Appends elements to a list", usage="key element [element ...]",
        complexity=_BY_ADDED, handler=partial(list_commands.push, left=False), only_adds=True, verbatim=True,
        adds_at=(LAST,),
    ),
    _list(
        "lpushx", -3, "write denyoom fast", ONE_KEY, "RW insert",
        since="2.2.0", summary="Prepends elements to a list, if the list exists",
        usage="key element [element ...]", complexity=_BY_ADDED,
        handler=partial(list_commands.push, left=True, creates=False), event=b"lpush",
        verbatim=True,
    ),
    _list(
        "rpushx", -3, "write denyoom fast", ONE_KEY, "RW insert",
        since="2.2.0", summary="Appends elements to a list, if the list exists",
        usage="key element [element ...]", complexity=_BY_ADDED,
        handler=partial(list_commands.push, left=False, creates=False), event=b"rpush",
        verbatim=True,
    ),
    _list(
        "lpop", -2, "write fast", ONE_KEY, "RW access delete",
        since="1.0.0", summary="Removes and returns the first elements of a list", usage="key [count]",
        complexity=_BY_REMOVED, handler=partial(list_commands.pop, left=True), verbatim=True,
        returns_values=True,
    ),
    _list(
        "rpop", -2, "write fast", ONE_KEY, "RW access delete",
        since="1.0.0", summary="Removes and returns the last elements of a list", usage="key [count]",
        complexity=_BY_REMOVED, handler=partial(list_commands.pop, left=False), verbatim=True,
        returns_values=True,
    ),
    _pop_many(
        "lmpop", -4, "write movablekeys", key_specs=(counted_keys(1, "RW access delete"),),
        since="7.0.0", summary="Removes and returns elements of the first non-empty list",
        usage="numkeys key [key ...] <LEFT|RIGHT> [COUNT count]",
        complexity="O(N+M) where N is the number of keys, M that of elements removed",
        handler=list_commands.lmpop,
    ),
    _list(
        "lmove", 5, "write denyoom", (1, 2, 1), "RW access delete/RW insert",
        since="6.2.0", summary="Moves an element from one list to another",
        usage="source destination <LEFT|RIGHT> <LEFT|RIGHT>", handler=list_commands.lmove, verbatim=True,
        event=_move_events, returns_values=True,
    ),
    _list(
        "rpoplpush", 3, "write denyoom", (1, 2, 1), "RW access delete/RW insert",
        since="1.2.0", summary="Moves the last element of a list to the head of another",
        usage="source destination", handler=list_commands.rpoplpush, verbatim=True, event=_move_events,
        returns_values=True,
    ),
    _list(
        "llen", 2, "readonly fast", ONE_KEY, "RO",
        since="1.0.0", summary="Returns the length of a list", usage="key", handler=list_commands.llen,
    ),
    _list(
        "lrange", 4, "readonly", ONE_KEY, "RO access",
        since="1.0.0", summary="Returns the elements in a range of indexes", usage="key start stop",
        complexity="O(N) where N is the number of elements returned", handler=list_commands.lrange,
    ),
    _list(
        "lindex", 3, "readonly", ONE_KEY, "RO access",
        since="1.0.0", summary="Returns the element at an index of a list", usage="key index",
        handler=list_commands.lindex,
    ),
    _list(
        "lpos", -3, "readonly", ONE_KEY, "RO access",
        since="6.0.6", summary="Returns the indexes of matching elements of a list",
        usage="key element [RANK rank] [COUNT num-matches] [MAXLEN len]", complexity=_BY_SIZE,
        handler=list_commands.lpos, cost=costs.FINDS_ELEMENTS,
    ),
    _list(
        "lset", 4, "write denyoom", ONE_KEY, "RW update",
        since="1.0.0", summary="Sets the element at an index of a list", usage="key index element",
        handler=list_commands.lset, verbatim=True,
    ),
    _list(
        "linsert", 5, "write denyoom", ONE_KEY, "RW insert",
        since="2.2.0", summary="Inserts an element before or after another element of a list",
        usage="key <BEFORE|AFTER> pivot element", complexity=_BY_SIZE, handler=list_commands.linsert,
        verbatim=True, cost=costs.SHIFTS_ELEMENTS,
    ),
    _list(
        "lrem", 4, "write", ONE_KEY, "RW delete",
        since="1.0.0", summary="Removes elements that equal a value from a list", usage="key count element",
        complexity=_BY_SIZE, handler=list_commands.lrem, verbatim=True, cost=costs.SHIFTS_ELEMENTS,
        rewrites=True,
    ),
    _list(
        "ltrim", 4, "write", ONE_KEY, "RW delete", trims=True,
        since="1.0.0", summary="Removes the elements outside a range of indexes from a list",
        usage="key start stop", complexity="O(N) where N is the number of elements deleted",
        handler=list_commands.ltrim, verbatim=True,
    ),
    _blocking_pop(
        "blpop", -3, "write blocking", ALL_BUT_LAST, "RW access delete",
        since="2.0.0", summary="Removes and returns the first element of the first non-empty list, or blocks",
        usage="key [key ...] timeout", complexity=_BY_KEYS,
        handler=partial(list_commands.blocking_pop, left=True),
        blocks=Blocking(LIST, push_behind=b"rpush"), event=b"lpop",
    ),
    _blocking_pop(
        "brpop", -3, "write blocking", ALL_BUT_LAST, "RW access delete",
        since="2.0.0", summary="Removes and returns the last element of the first non-empty list, or blocks",
        usage="key [key ...] timeout", complexity=_BY_KEYS,
        handler=partial(list_commands.blocking_pop, left=False),
        blocks=Blocking(LIST, takes_last=True, push_behind=b"lpush"), event=b"rpop",
    ),
    _pop_many(
        "blmpop", -5, "write blocking movablekeys", key_specs=(counted_keys(2, "RW access delete"),),
        since="7.0.0", summary="Removes and returns elements of the first non-empty list, or blocks",
        usage="timeout numkeys key [key ...] <LEFT|RIGHT> [COUNT count]",
        complexity="O(N+M) where N is the number of keys, M that of elements removed",
        handler=list_commands.blmpop,
        blocks=Blocking(LIST, timeout_at=1, check=lambda words: multi_pop(words[2:], b"left", b"right")),
    ),
    _blocking_move(
        "blmove", 6, "write denyoom blocking", (1, 2, 1), "RW access delete/RW insert",
        since="6.2.0", summary="Moves an element from one list to another, or blocks",
        usage="source destination <LEFT|RIGHT> <LEFT|RIGHT> timeout", handler=list_commands.blmove,
    ),
    _blocking_move(
        "brpoplpush", 4, "write denyoom blocking", (1, 2, 1), "RW access delete/RW insert",
        since="2.2.0", summary="Moves the last element of a list to the head of another, or blocks",
        usage="source destination timeout", handler=list_commands.brpoplpush,
    ),
)  # fmt: skip

LISTS = DataType(
    name=b"list", title="Lists", letters=(LIST, PACKED_LIST), commands=_COMMANDS,
    encoding=lambda _body: b"quicklist",  # OBJECT ENCODING also asks `fits_listpack`.
    event_class="l", events=b"lpush rpush lpop rpop linsert lset lrem ltrim sortstore", edits=elements.edits,
    dump=list_payload.write, dump_in_slices=list_payload.write_in_slices,
    parse=list_payload.read, rdb_types=list_payload.TYPES,
    added_by=b"RPUSH", elements=lambda type_, reader: zip(list_payload.read_elements(type_, reader)),
)  # fmt: skip
