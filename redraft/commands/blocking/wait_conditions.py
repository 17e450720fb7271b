"""Describes what a blocked request waits for, and checks whether it has arrived.

    BLPOP, BRPOP, BLMPOP, BLMOVE, BRPOPLPUSH   an element of a list
    BZPOPMIN, BZPOPMAX, BZMPOP                 a member of a sorted set
    XREAD ... BLOCK                            a stream entry after an ID; for `+`, any entry
    XREADGROUP ... BLOCK                       an entry not yet delivered to the consumer group;
                                               with CLAIM, also a pending entry that is idle long enough

Handlers never block.  A blocking request is executed when it arrives, and again whenever its condition may
have been met, until its reply is not in `NULL_REPLIES`.  The queues of blocked clients are kept elsewhere.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from functools import lru_cache
from math import inf
from typing import Final, NamedTuple

from redraft.accel.scan import key_slot
from redraft.accel.words import split_request
from redraft.base.apply_format import Local
from redraft.base.resp import CommandError, encode_request
from redraft.commands import arguments
from redraft.commands.command import FIRST, LAST, CommandKind
from redraft.commands.context import Context
from redraft.commands.lists.elements import find_list
from redraft.commands.reply import NIL, NULL_ARRAY
from redraft.commands.sorted_sets import sorted_set
from redraft.commands.sorted_sets.scores import score_arguments
from redraft.commands.sorted_sets.sorted_set_commands import parse_add_options
from redraft.commands.streams import stream_id
from redraft.commands.streams.consumer_group import find_group
from redraft.commands.streams.read_request import parse_read
from redraft.commands.streams.stream import Stream
from redraft.commands.table.all_commands import COMMANDS_BY_NAME
from redraft.storage.engine.value_record import LIST, STREAM, ZSET

_DESTINATION_PREFIX: Final = b"to "
"""The prefix that marks a destination key stored in place of a timeout.

A BLMOVE to another group waits in the form of such a BLPOP or BRPOP, which is never executed.
"""
NULL_REPLIES: Final = frozenset((*NIL[2:], *NULL_ARRAY[2:]))
"""The replies with which a blocking command reports that nothing is available yet."""

UNLIMITED: Final[Local] = sys.maxsize
"""A count that exceeds any possible number of blocked requests."""
CACHED_COMMANDS_MAX: Final[Local] = 1024
CACHED_BYTES_MAX: Final[Local] = 512
"""Workers repeat their commands, so those up to this size are parsed only once."""


class WaitCondition(NamedTuple):
    """The event that a request waits for on one key.  Requests with equal conditions are served in order."""

    key: bytes
    value_type: int
    after: bytes = b""
    """The stream ID after which XREAD waits for an entry.

    For a list or sorted set that a log entry reserves, it is the ends at which clients pop: FIRST and LAST.
    For a consumer group, it is then FIRST if the log entry may trim the awaited stream entries.
    """
    group: bytes | None = None
    """The consumer group for which XREADGROUP waits for an entry."""

    @property
    def only_reads(self) -> bool:
        """Whether this is a condition of XREAD, which leaves the entries to other readers."""
        return self.value_type == STREAM and self.group is None

    @property
    def wants_last(self) -> bool:
        """Whether this is a condition of XREAD with `+`, whose entry the next one would hide."""
        return self.only_reads and not self.after


class BlockingCommand:
    """A valid blocking request, with its keys and wait conditions.  Many clients may share it."""

    __slots__ = (
        "_divided",
        "blocks",
        "claim_idle_ms",
        "conditions",
        "destination",
        "keys",
        "reads_streams",
        "request",
        "slots",
        "words",
        "written",
    )

    def __init__(self, words: list[bytes]) -> None:
        """Raises CommandError for an invalid stream ID."""
        row = COMMANDS_BY_NAME[words[0].lower()]
        assert row.blocks is not None
        self.words, self.request = words, encode_request(words)
        self._divided: tuple[list[int], dict[int, BlockingCommand]] = [], {}
        self.blocks = blocks = row.blocks
        self.destination: bytes | None = None
        self.claim_idle_ms: int | None = None
        """The idle time of XREADGROUP's CLAIM option.

        It is not part of the wait conditions, because only new entries are reserved.
        """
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
            elif words[blocks.timeout_at].startswith(_DESTINATION_PREFIX):
                self.destination = words[-1].removeprefix(_DESTINATION_PREFIX)
        self.keys = keys
        """The request's keys, in order."""
        self.slots = list(map(key_slot, keys))
        self.conditions = list(dict.fromkeys(conditions))
        """The request can be served as soon as any of these conditions is met."""
        self.written: Sequence[bytes] = ()
        """The keys that the request may modify."""
        if row.kind is CommandKind.WRITE:
            self.written = keys if self.destination is None or blocks.moves else [*keys, self.destination]

    @property
    def push_behind(self) -> bytes:
        """The push command that can't change which element the request takes, or b"" if there is none."""
        if self.blocks.moves:  # BRPOPLPUSH has no direction among its words.
            return b"rpush" if len(self.words) > 4 and self.words[3].lower() == b"left" else b"lpush"
        return self.blocks.push_behind if self.destination is None else b""

    @property
    def popped_end(self) -> bytes:
        """FIRST or LAST for a request that pops from a list or sorted set, or else b""."""
        if self.reads_streams:
            return b""
        if self.blocks.timeout_at == 1:
            return FIRST if self.words[3 + len(self.keys)].lower() in {b"left", b"min"} else LAST
        takes_last = self.push_behind == b"lpush" if self.blocks.moves else self.blocks.takes_last
        return LAST if takes_last else FIRST

    def shares(self, groups: list[int]) -> dict[int, BlockingCommand]:
        """Divide the request, given the group of each key.  Group 0 means that a slot is unassigned."""
        if len(set(groups)) == 1 or 0 in groups:
            return {min(groups): self}
        if groups != self._divided[0]:
            shares = {
                group: self.with_keys([at for at, each in enumerate(groups) if each == group])
                for group in dict.fromkeys(groups[:1] if self.blocks.moves else groups)
            }
            self._divided = groups, shares
        return self._divided[1]

    def with_keys(self, numbers: Sequence[int]) -> BlockingCommand:
        """Return a copy of the request that waits only on the keys with the given zero-based indexes."""
        words, count, keys = self.words, len(self.keys), [self.keys[at] for at in numbers]
        if self.blocks.moves:  # Hide the destination key, which the source's group does not own.
            name = b"BLPOP" if self.popped_end == FIRST else b"BRPOP"
            return BlockingCommand([name, words[1], _DESTINATION_PREFIX + words[2]])
        if self.reads_streams:
            return BlockingCommand([*words[: -2 * count], *keys, *(words[at - count] for at in numbers)])
        if self.blocks.timeout_at == 1:
            return BlockingCommand([*words[:2], b"%d" % len(keys), *keys, *words[3 + count :]])
        return BlockingCommand([words[0], *keys, words[-1]])

    def last_id_positions(self) -> list[tuple[bytes, int]]:
        """Return (key, position of its ID argument) for each stream that an XREAD reads from `$`."""
        if self.written:
            return []
        return [(key, at) for at, key in enumerate(self.keys, -len(self.keys)) if self.words[at] == b"$"]


def command_of(request: bytes) -> BlockingCommand:
    """Parse an encoded blocking request that is known to be valid."""
    return (_cached_command if len(request) <= CACHED_BYTES_MAX else _cached_command.__wrapped__)(request)


@lru_cache(CACHED_COMMANDS_MAX)
def _cached_command(request: bytes) -> BlockingCommand:
    return BlockingCommand(split_request(request))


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


def parse_blocking(request: bytes) -> tuple[BlockingCommand, int] | None:
    """Parse a blocking request, and return it with its timeout in milliseconds.

    Returns None if the request does not block or is invalid.  It is then executed as an ordinary command, and
    its group reports any error.
    """
    words = split_request(request)
    blocks, timeout_ms = COMMANDS_BY_NAME[words[0].lower()].blocks, block_timeout_ms(words)
    if blocks is None or timeout_ms is None:
        return None
    try:
        if blocks.check is not None:
            blocks.check(words)
        command = command_of(request)
    except CommandError:
        return None
    if command.reads_streams and command.written and set(words[-len(command.keys) :]) != {b">"}:
        return None  # An XREADGROUP that reads pending entries never blocks.
    return command, timeout_ms


def count_available(ctx: Context, condition: WaitCondition) -> int:
    """Return how many requests with this condition could be served now.  `ctx` must be read-only."""
    if condition.group is None and ctx.keyspace.engine.get(ctx.slot, condition.key) is None:
        return 0  # This is a shortcut for the common case of a missing key.
    try:
        if condition.value_type == LIST:
            elements = find_list(ctx, condition.key)
            return elements.size if elements is not None else 0
        if condition.value_type == ZSET:
            members = sorted_set.find(ctx, condition.key)
            return members.member_count if members is not None else 0
        return _count_in_stream(Stream.find(ctx, condition.key), condition)
    except CommandError:  # The key has the wrong type.
        return UNLIMITED if condition.group is not None else 0


def may_cut_in(push: Sequence[bytes], ends: bytes) -> bool:
    """Return whether a command that only adds may put an element at one of these ends of its key."""
    return any(end in ends for end in COMMANDS_BY_NAME[push[0].lower()].adds_at)


def adds_behind(ctx: Context, push: list[bytes], ends: bytes) -> bool:
    """Return whether a push is a ZADD of new members that will be popped after all present ones.

    Members that already have their scores don't count, since job queues add the same marker for each job.
    """
    if push[0].lower() != b"zadd" or ends not in {FIRST, LAST}:
        return False
    options, at = parse_add_options(push, 2)
    names = push[at + 1 :: 2]
    try:
        if (members := sorted_set.find(ctx, push[1])) is None:
            return True
        added = zip(score_arguments(push[at::2]), names, members.scores(names), strict=False)
        rows = members.rows(0, 1, reverse=ends == FIRST)
    except CommandError:  # The ZADD will fail.
        return True
    hindmost = sorted_set.scores_of(rows)[0], sorted_set.members_of(rows)[0]
    return all(
        ((score, name) > hindmost) == (ends == FIRST)
        if old is None
        else old == score and not options.increment
        for score, name, old in added
    )


def idle_since_ms(ctx: Context, condition: WaitCondition) -> float:
    """Return when the first entry that CLAIM would take became idle, or infinity if there is none.

    `ctx` must be read-only.
    """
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
        return UNLIMITED  # Wake every waiter, to report that the consumer group does not exist.
    return int(_has_entry(stream, group.last_id))


def _has_entry(stream: Stream, after: bytes) -> bool:
    start = stream_id.next_id(after)
    return after < stream.last_id and start is not None and bool(stream.entries(start, limit=1))
