"""What a blocked request waits for, and whether it is there.

    BLPOP, BRPOP, BLMPOP, BLMOVE, BRPOPLPUSH   an element of a list
    BZPOPMIN, BZPOPMAX, BZMPOP                 a member of a sorted set
    XREAD ... BLOCK                            an entry of a stream after an ID; for `+`, any entry
    XREADGROUP ... BLOCK                       an entry not delivered to the consumer group yet;
                                               with CLAIM also a pending one that is idle for long enough

A blocked request is executed like any other: once at first, and again when its condition may be met.  The
reply is one of `NULL_REPLIES` as long as it is not.  Nodes keep the queues of blocked clients; nothing here
knows them.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from math import inf
from typing import Final, NamedTuple

from redraft.accel.scan import key_slot
from redraft.base.resp import CommandError
from redraft.commands import arguments
from redraft.commands.command import CommandKind
from redraft.commands.context import Context
from redraft.commands.lists.elements import find_list
from redraft.commands.reply import NIL, NULL_ARRAY
from redraft.commands.sorted_sets import sorted_set
from redraft.commands.streams import stream_id
from redraft.commands.streams.consumer_group import find_group
from redraft.commands.streams.read_request import parse_read
from redraft.commands.streams.stream import Stream
from redraft.commands.table.all_commands import COMMANDS_BY_NAME
from redraft.storage.engine.value_record import LIST, STREAM, ZSET

_DESTINATION: Final = b"to "
"""A BLMOVE to another group waits as a BLPOP that is never executed: its timeout is this, then that key."""
NULL_REPLIES: Final = frozenset((*NIL[2:], *NULL_ARRAY[2:]))
"""Replies of a blocking command that has found nothing."""

UNLIMITED: Final = sys.maxsize
"""More requests than can be blocked."""


class WaitCondition(NamedTuple):
    """What a request waits for at one key; requests with equal conditions are served in order."""

    key: bytes
    value_type: int
    after: bytes = b""
    """For XREAD: the ID after which an entry is needed."""
    group: bytes | None = None
    """For XREADGROUP: the consumer group that needs an entry."""


class BlockingCommand:
    """The words of a valid blocking request, and what follows from them."""

    __slots__ = (
        "blocks",
        "claim_idle_ms",
        "conditions",
        "destination",
        "keys",
        "reads_streams",
        "slots",
        "words",
        "written",
    )

    def __init__(self, words: list[bytes]) -> None:
        """Raises CommandError for an invalid stream ID."""
        row = COMMANDS_BY_NAME[words[0].lower()]
        assert row.blocks is not None
        self.words = words
        self.blocks = blocks = row.blocks
        self.destination: bytes | None = None
        self.claim_idle_ms: int | None = None
        """Of XREADGROUP's CLAIM.  It is in no condition: only new entries are reserved."""
        self.reads_streams = blocks.timeout_at is None
        if blocks.timeout_at is None:
            request = parse_read(words, 0)
            self.claim_idle_ms = request.claim_idle_ms
            keys = [key for key, _ in request.streams]
            conditions = [
                WaitCondition(
                    key,
                    STREAM,
                    b"" if request.group is not None or text in {b"$", b"+"} else stream_id.parse(text),
                    request.group,
                )
                for key, text in request.streams
            ]
        else:
            keys = (
                words[3 : 3 + int(words[2])]
                if blocks.timeout_at == 1
                else words[1 : 3 if blocks.moves else -1]
            )
            conditions = [
                WaitCondition(key, blocks.value_type) for key in keys[: 1 if blocks.moves else None]
            ]
            if blocks.moves:
                self.destination = words[2]
            elif words[blocks.timeout_at].startswith(_DESTINATION):
                self.destination = words[-1].removeprefix(_DESTINATION)
        self.keys = keys
        """Those that it names as keys, in order; `slots` has the slot of each."""
        self.slots = list(map(key_slot, keys))
        self.conditions = list(dict.fromkeys(conditions))
        """It can be served when one of them is met."""
        self.written: Sequence[bytes] = ()
        """The keys that it may change."""
        if row.kind is CommandKind.WRITE:
            self.written = keys if self.destination is None or blocks.moves else [*keys, self.destination]

    def with_keys(self, numbers: Sequence[int]) -> BlockingCommand:
        """Return a request with only some of the keys, of which the first has the number 0."""
        words, count, keys = self.words, len(self.keys), [self.keys[at] for at in numbers]
        if self.blocks.moves:  # the source's group must not mind that it has no destination
            return BlockingCommand([b"BLPOP", words[1], _DESTINATION + words[2]])
        if self.reads_streams:
            return BlockingCommand([*words[: -2 * count], *keys, *(words[at - count] for at in numbers)])
        if self.blocks.timeout_at == 1:
            return BlockingCommand([*words[:2], b"%d" % len(keys), *keys, *words[3 + count :]])
        return BlockingCommand([words[0], *keys, words[-1]])

    def last_id_positions(self) -> list[tuple[bytes, int]]:
        """Return the keys of an XREAD whose ID is `$`, the last entry now, each with the ID's position."""
        if self.written:
            return []
        return [(key, at) for at, key in enumerate(self.keys, -len(self.keys)) if self.words[at] == b"$"]


def block_timeout_ms(words: Sequence[bytes]) -> int | None:
    """Return the timeout of a blocking request in milliseconds, 0 for none.

    Returns None if the request does not block or its timeout is invalid.
    """
    blocks = COMMANDS_BY_NAME[words[0].lower()].blocks
    try:
        if blocks is None or blocks.timeout_at is None:
            return parse_read(list(words), 0).block_ms
        return arguments.timeout_in_seconds(words[blocks.timeout_at], 0)
    except CommandError:
        return None


def parse_blocking(words: list[bytes]) -> tuple[BlockingCommand, int] | None:
    """Return a client's request with its timeout.

    Returns None if it does not block or is invalid.  It is then executed like any other, and the group
    replies with the error.
    """
    blocks, timeout_ms = COMMANDS_BY_NAME[words[0].lower()].blocks, block_timeout_ms(words)
    if blocks is None or timeout_ms is None:
        return None
    try:
        if blocks.check is not None:
            blocks.check(words)
        command = BlockingCommand(words)
    except CommandError:
        return None
    if command.reads_streams and command.written and set(words[-len(command.keys) :]) != {b">"}:
        return None  # XREADGROUP of pending entries always has a reply
    return command, timeout_ms


def count_available(ctx: Context, condition: WaitCondition) -> int:
    """Return how many requests with this condition could be served now; `ctx` must be one for reads."""
    if condition.group is None and ctx.keyspace.engine.get(ctx.slot, condition.key) is None:
        return 0  # the usual case, at less cost
    try:
        if condition.value_type == LIST:
            elements = find_list(ctx, condition.key)
            return elements.size if elements is not None else 0
        if condition.value_type == ZSET:
            members = sorted_set.find(ctx, condition.key)
            return members.member_count if members is not None else 0
        return _count_in_stream(Stream.find(ctx, condition.key), condition)
    except CommandError:  # the key has another type
        return UNLIMITED if condition.group is not None else 0


def idle_since_ms(ctx: Context, condition: WaitCondition) -> float:
    """Return since when the entry that a CLAIM would take first is idle; `ctx` must be one for reads."""
    assert condition.group is not None
    try:
        stream = Stream.find(ctx, condition.key)
    except CommandError:
        return inf
    group = find_group(stream, condition.group) if stream is not None else None
    return group.idle_since_ms() if group is not None else inf


def _count_in_stream(stream: Stream | None, condition: WaitCondition) -> int:
    if condition.group is None:
        return UNLIMITED if stream is not None and _has_entry(stream, condition.after) else 0
    group = find_group(stream, condition.group) if stream is not None else None
    if stream is None or group is None:
        return UNLIMITED  # all get the error that the group does not exist
    return int(_has_entry(stream, group.last_id))


def _has_entry(stream: Stream, after: bytes) -> bool:
    start = stream_id.next_id(after)
    return after < stream.last_id and start is not None and bool(stream.entries(start, limit=1))
