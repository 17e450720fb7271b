"""Commands that are split over groups without a transaction, and how the groups' replies become one.

    DEL key [key ...] and the like           by key, each key for the group that owns its slot
    REDRAFT SLOTS ranges DBSIZE (and so on)  by slot: commands on the whole keyspace name the slots they mean

A group executes the second kind for exactly the slots it names, or refuses it.  So every slot is counted
once, even while slots migrate.  The requests can be split again, and merging allows for it.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Iterable, Sequence
from operator import itemgetter

from redraft.accel.scan import key_slot
from redraft.base.resp import encode_request, error
from redraft.commands.command import CommandKind, Merge
from redraft.commands.errors import NOT_EXECUTED, PARTLY_EXECUTED
from redraft.commands.generic.keyspace_commands import COMMITS, SLOT_STATS
from redraft.commands.reply import NIL
from redraft.commands.table.all_commands import COMMANDS, COMMANDS_BY_NAME
from redraft.topology.slots import decode_ranges, encode_ranges, ranges_of

GroupRequest = tuple[int, bytes]
"""A group, and a command for it."""

SPLIT_BY_KEY = frozenset(row.name for row in COMMANDS if row.divides_by_key and row.merge is Merge.SUM)
"""Commands that can be executed for each key by itself: the reply is the sum."""
_MERGED_LIKE = {COMMITS: b"dbsize", SLOT_STATS: b"keys"}
"""For requests that only nodes send."""


def split_by_key(words: Sequence[bytes], group_of_slot: Sequence[int]) -> list[GroupRequest]:
    """Split a command of SPLIT_BY_KEY."""
    keys: dict[int, list[bytes]] = {}
    for key in words[1:]:
        keys.setdefault(group_of_slot[key_slot(key)], [words[0]]).append(key)
    return [(group, encode_request(some)) for group, some in keys.items()]


def for_slots(ranges: Iterable[tuple[int, int]], words: Sequence[bytes]) -> bytes:
    """Return a command on the whole keyspace as a request on these slots only."""
    return encode_request([b"REDRAFT", b"SLOTS", encode_ranges(ranges), *words])


def split_by_slot(words: Sequence[bytes], group_of_slot: Sequence[int]) -> list[GroupRequest]:
    """Split a request made by `for_slots`, by another map than it was made for."""
    slots: dict[int, list[int]] = {}
    for first, last in decode_ranges(words[2]):
        for slot in range(first, last + 1):
            slots.setdefault(group_of_slot[slot], []).append(slot)
    return [(group, for_slots(ranges_of(some), words[3:])) for group, some in slots.items()]


def merge_replies(name: bytes, replies: Sequence[bytes]) -> bytes:
    """Return the one reply to a command (`name` in lower case) of those of its groups, in any order."""
    row = COMMANDS_BY_NAME[_MERGED_LIKE.get(name, name)]
    return merge_errors(replies, write=row.kind is CommandKind.WRITE) or _MERGED[row.merge](replies)


def merge_errors(replies: Sequence[bytes], *, write: bool) -> bytes | None:
    """Return the error of a command that was split, None when all groups have executed it.

    It says "not executed" of a write only when no group has executed it, or may have done so.
    """
    errors = [reply for reply in replies if reply.startswith(b"-")]
    if not errors:
        return None
    others = [reply for reply in errors if not reply.startswith(NOT_EXECUTED)]
    if not write or len(errors) - len(others) == len(replies):
        return errors[0]
    return others[0] if others else error(PARTLY_EXECUTED)


def _sum(replies: Sequence[bytes]) -> bytes:
    return b":%d\r\n" % sum(map(int, b"".join(replies).split(b":")[1:]))


def _concatenate(replies: Sequence[bytes]) -> bytes:
    """Return one array with the items of several, without parsing them."""
    count = 0
    bodies = [b""]
    for reply in replies:
        head, _, body = reply.partition(b"\r\n")
        count += int(head[1:])
        bodies.append(body)
    bodies[0] = b"*%d\r\n" % count
    return b"".join(bodies)


def _any_key(replies: Sequence[bytes]) -> bytes:
    """Return one of the keys.  RANDOMKEY is split only when slots have just migrated: then it is biased."""
    return random.choice([reply for reply in replies if reply not in NIL] or replies)


_MERGED: dict[Merge | None, Callable[[Sequence[bytes]], bytes]] = {
    Merge.SUM: _sum,
    Merge.ALL_SUCCEEDED: itemgetter(0),
    Merge.CONCATENATED: _concatenate,
    Merge.ANY: _any_key,
}
