"""Divides requests among the groups that own their keys, and merges the groups' replies.

The `_python` functions specify `native/words/request_division.c`.  Dividing also yields a *recipe* for the
merge, in which each step produces one reply:

    a group                       the next reply of that group
    (FIRST | SUM, groups, order)  the first, or the sum, of the next replies of these groups
    (BY_KEY, groups, order)       an array of their items; `order` gives each key's index in `groups`
    a negative number -n          an array that replaces the last n replies, as EXEC returns it
    a function                    its result for the groups' replies; only callers add such a step

An empty reply from a group means that the request was not executed.  Any reply built from it is empty too.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from itertools import islice
from typing import TYPE_CHECKING, Final

from redraft.accel.native import NATIVE
from redraft.accel.twins.scan import key_slot, words_and_keys
from redraft.base.resp import encode_request

INDIVISIBLE, FIRST, SUM, BY_KEY = range(4)
_FOLDED_WORDS: Final = 5

Rules = dict[bytes, tuple[int, int, int, int, int]]
"""Maps a lower-case command name to its arity, first key, last key, key step, and how to merge replies."""
Following = Mapping[int, Iterator[bytes]]
"""Maps each group to an iterator over its replies that have not been merged yet."""
Recipe = list[int | tuple[int, list[int], list[int]] | Callable[[Following], bytes]]
Division = tuple[dict[int, tuple[list[int], list[bytes], list[bytes]]], Recipe, set[tuple[bytes, int]]]
"""The result of `divide`: (slots, keys, requests) by group, the merge steps, and (name, word count) pairs."""
Needs = tuple[set[int], set[int]]
"""A write's groups, and those of the earlier writes that share a key with it, also through other writes."""
OwnedShare = tuple[list[int], list[bytes], list[bytes], list[int], list[int]]
"""A group's slots, keys and requests, and the number of the write that has each key and each request."""


def divide_python(data: bytes, rules: Rules, slot_map: Sequence[int], /) -> Division | None:
    """Divide well-formed requests by group.  They may include EXEC requests without watched keys.

    Return None if a command has no rule, has the wrong arity, or spans groups but can't be divided.
    """
    division: Division = {}, [], set()
    shares, recipe, shapes = division

    def add_all(requests: bytes) -> bool:
        return all(add(words) for _number, words, _keys in words_and_keys(requests))

    def add(words: list[bytes]) -> bool:
        name, count = words[0].lower(), len(words)
        if name == b"exec" and count == _FOLDED_WORDS:
            is_added = add_all(words[4])
            recipe.append(-int(words[2]))
            return is_added
        arity, first, last, step, way = rules.get(name, (0, 0, 0, 0, 0))
        if count != arity and not count >= -arity > 0:
            return False
        parts: dict[int, list[bytes]] = {}
        owners = []
        for at in range(first, min(count, last + 1 + count * (last < 0)), step):
            owners.append(group := slot_map[slot := key_slot(words[at])])
            shares.setdefault(group, ([], [], []))[0].append(slot)
            shares[group][1].append(words[at])
            parts.setdefault(group, words[:1]).extend(words[at : at + step])
        groups = list(parts)
        for group, part in parts.items():
            shares[group][2].append(encode_request(words if len(groups) == 1 else part))
        recipe.append(groups[0] if len(groups) == 1 else (way, groups, list(map(groups.index, owners))))
        shapes.add((name, count))
        return len(groups) == 1 or (way != INDIVISIBLE and not (count - 1) % step)

    return division if add_all(data) else None


def divide_writes_python(
    data: bytes, rules: Rules, slot_map: Sequence[int], counts: list[int], /
) -> tuple[dict[int, OwnedShare], Recipe, list[Needs]]:
    """Divide requests that `divide` accepts into numbered writes, given each write's number of requests."""
    shares: dict[int, OwnedShare] = {}
    recipe: Recipe = []
    needs: list[Needs] = []
    last_user: dict[bytes, int] = {}
    requests = (encode_request(words) for _number, words, _keys in words_and_keys(data))
    for write, count in enumerate(counts):
        division = divide_python(b"".join(islice(requests, count)), rules, slot_map)
        assert division is not None
        recipe += division[1]
        needs.append((set(division[0]), set()))
        for group, (slots, keys, own) in division[0].items():
            share = shares.setdefault(group, ([], [], [], [], []))
            share[0].extend(slots)
            share[1].extend(keys)
            share[2].extend(own)
            share[3].extend([write] * len(keys))
            share[4].extend([write] * len(own))
            for key in keys:
                if (earlier := last_user.get(key, write)) != write:
                    needs[write][1].update(*needs[earlier])
                last_user[key] = write
    return shares, recipe, needs


def merge_python(recipe: Recipe, following: Following, /) -> list[bytes]:
    """Consume the groups' replies and build one reply for each original request."""
    replies: list[bytes] = []
    for step in recipe:
        if isinstance(step, tuple):
            replies.append(_merge_parts(step[0], [next(following[group]) for group in step[1]], step[2]))
        elif callable(step):
            replies.append(step(following))
        elif step >= 0:
            replies.append(next(following[step]))
        else:
            replies[step:] = [b"*%d\r\n%b" % (-step, b"".join(replies[step:])) * all(replies[step:])]
    return replies


def _merge_parts(way: int, parts: list[bytes], order: list[int]) -> bytes:
    if failed := [part for part in parts if part[:1] in b"-"]:
        return failed[0] if all(failed) else b""
    if way != BY_KEY:
        return b":%d\r\n" % sum(int(part[1:]) for part in parts) if way == SUM else parts[0]
    items = list(map(_items, parts))
    return b"*%d\r\n%b" % (len(order), b"".join([next(items[at]) for at in order]))


def _items(reply: bytes) -> Iterator[bytes]:
    """Yield the still-encoded items of a RESP array of bulk strings and nulls."""
    at = reply.index(b"\n") + 1
    while at < len(reply):
        end = reply.index(b"\n", at) + 1
        if reply.startswith(b"$", at) and not reply.startswith(b"$-", at):
            end += int(reply[at + 1 : end - 2]) + 2
        yield reply[at:end]
        at = end


if TYPE_CHECKING or NATIVE is None:
    divide, divide_writes, merge = divide_python, divide_writes_python, merge_python
else:
    from redraft.accel._words import divide, divide_writes, merge  # noqa: F401 - exported
