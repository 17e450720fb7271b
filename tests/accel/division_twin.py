"""The twin of `native/words/request_division.c`, with the functions of `redraft.accel.request_division`."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import islice
from typing import Final

from redraft.accel.request_division import (
    BY_KEY,
    INDIVISIBLE,
    SUM,
    Division,
    Following,
    Needs,
    OwnedShare,
    Recipe,
    Rules,
)
from redraft.base.resp import encode_request
from tests.accel.scan_twin import key_slot, words_and_keys

_FOLDED_WORDS: Final = 5


def divide(data: bytes, rules: Rules, slot_map: Sequence[int], /) -> Division | None:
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


def divide_writes(
    data: bytes, rules: Rules, slot_map: Sequence[int], counts: list[int], /
) -> tuple[dict[int, OwnedShare], Recipe, list[Needs]]:
    shares: dict[int, OwnedShare] = {}
    recipe: Recipe = []
    needs: list[Needs] = []
    last_user: dict[bytes, int] = {}
    requests = (encode_request(words) for _number, words, _keys in words_and_keys(data))
    for write, count in enumerate(counts):
        division = divide(b"".join(islice(requests, count)), rules, slot_map)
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


def merge(recipe: Recipe, following: Following, /) -> list[bytes]:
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
