"""Splits commands among groups without a transaction, and merges the groups' replies.

A whole-keyspace command names the slots to cover, as in `REDRAFT SLOTS ranges DBSIZE`.  A group executes it
for exactly the named slots or refuses it, so every slot is counted once, even during a migration.  A part can
be split again, and merged replies can be merged further.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Iterable, Sequence
from operator import itemgetter

from redraft.base.resp import encode_request, error
from redraft.commands.command import CommandKind, Merge
from redraft.commands.errors import NOT_EXECUTED, PARTLY_EXECUTED
from redraft.commands.generic.keyspace_commands import SLOT_STATS, WRITTEN
from redraft.commands.reply import NIL
from redraft.commands.table.all_commands import COMMANDS, COMMANDS_BY_NAME
from redraft.topology.slots import decode_ranges, encode_ranges, ranges_of

GroupRequest = tuple[int, bytes]
"""A (group id, encoded command) pair."""

SPLIT_BY_KEY = frozenset(row.name for row in COMMANDS if row.divides_by_key and row.merge is Merge.SUM)
"""The names of the commands that can be executed key by key, and whose replies are then summed."""
_MERGED_LIKE = {WRITTEN: b"dbsize", SLOT_STATS: b"keys"}
"""Maps internal commands to the public commands whose replies are merged in the same way."""


def for_slots(ranges: Iterable[tuple[int, int]], words: Sequence[bytes]) -> bytes:
    """Encode a whole-keyspace command as a REDRAFT SLOTS request that covers only the slot `ranges`."""
    return encode_request([b"REDRAFT", b"SLOTS", encode_ranges(ranges), *words])


def split_by_slot(words: Sequence[bytes], group_of_slot: Sequence[int]) -> list[GroupRequest]:
    """Split a REDRAFT SLOTS request among the groups that own its slots in a newer slot map."""
    slots: dict[int, list[int]] = {}
    for first, last in decode_ranges(words[2]):
        for slot in range(first, last + 1):
            slots.setdefault(group_of_slot[slot], []).append(slot)
    return [(group, for_slots(ranges_of(some), words[3:])) for group, some in slots.items()]


def merge_replies(name: bytes, replies: Sequence[bytes]) -> bytes:
    """Merge the groups' replies, in any order, into one reply to the command with the lowercase `name`."""
    row = COMMANDS_BY_NAME[_MERGED_LIKE.get(name, name)]
    return merge_errors(replies, write=row.kind is CommandKind.WRITE) or _MERGED[row.merge](replies)


def merge_errors(replies: Sequence[bytes], *, write: bool) -> bytes | None:
    """Return the error for a command that was split among groups, or None if every group executed it.

    A write's error says "not executed" only if it is certain that no group executed its part.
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
    """Concatenate RESP arrays into one array, without parsing their items."""
    count = 0
    bodies = [b""]
    for reply in replies:
        head, _, body = reply.partition(b"\r\n")
        count += int(head[1:])
        bodies.append(body)
    bodies[0] = b"*%d\r\n" % count
    return b"".join(bodies)


def _any_key(replies: Sequence[bytes]) -> bytes:
    """Pick one of the groups' RANDOMKEY replies, preferring a key to a null.

    The choice is biased, but RANDOMKEY is split only just after slots have migrated.
    """
    return random.choice([reply for reply in replies if reply not in NIL] or replies)


_MERGED: dict[Merge | None, Callable[[Sequence[bytes]], bytes]] = {
    Merge.SUM: _sum,
    Merge.ALL_SUCCEEDED: itemgetter(0),
    Merge.CONCATENATED: _concatenate,
    Merge.ANY: _any_key,
}
