"""A group's side of change streams (docs/internals/change-streams.md).

    REDRAFT OUTBOX slots key step

`step` is one of the records below in MessagePack.  Like any request, it is refused unless the group serves
`slots` and `key` is unlocked.  Either may be empty.  All steps can be repeated.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final, cast

import msgspec

from redraft.accel.scan import key_slot
from redraft.accel.words import encode_bulks
from redraft.base.apply_format import (
    FULL_TRIM_PERIOD_MS,
    OUTBOX_BURST_MS,
    OUTBOX_BYTES_MIN,
    OUTBOX_MEMORY_DIVISOR,
    OUTBOX_SLOTS_MIN,
    OUTBOXES_BYTES_MAX,
    TRIMMED_CHANGES_MAX,
)
from redraft.base.rare_states import reached
from redraft.base.resp import CommandError, encode_request
from redraft.commands.arguments import INT64_MAX
from redraft.commands.context import Context
from redraft.commands.errors import OVER_MEMORY
from redraft.commands.reply import OK, REFUSED, bulk
from redraft.commands.streams import stream_id
from redraft.commands.streams.stream import Stream
from redraft.commands.transaction import Execute
from redraft.replica.state.change_capture import ChangeCapture, Fields
from redraft.storage.keyspace.budget import UNLIMITED, RequestBudget
from redraft.storage.keyspace.group_votes import Phase
from redraft.storage.keyspace.keyspace import Keyspace
from redraft.storage.keyspace.outbox import ChangeBatch, ChangeQueue, Marks, marks_of
from redraft.topology.change_rules import ChangeRule, RuleSet
from redraft.topology.slots import SLOTS, encode_ranges

NAME: Final = b"OUTBOX"


class Install(msgspec.Struct, tag=True, array_like=True):
    """Makes a group follow a newer set of rules."""

    group: int
    rules: RuleSet


class Deliver(msgspec.Struct, tag=True, array_like=True):
    """Adds those of the batches to a rule's stream that it doesn't have yet."""

    rule: int
    batches: list[ChangeBatch]


class Delivered(msgspec.Struct, tag=True, array_like=True):
    """Tells a group which of its batches it can drop."""

    rule: int
    marks: Marks


class ReadProgress(msgspec.Struct, tag=True, array_like=True):
    """Reads a rule's `Progress`."""

    rule: int


class Progress(msgspec.Struct, array_like=True):
    """What a group has recorded under a rule, and what it knows of the stream."""

    version: int
    prepared: list[bytes] = []
    """The transactions that the group has yet to execute, although their clients may have their replies."""
    pending: Marks = {}
    delivered: Marks = {}
    last_id: tuple[int, int] = (0, 0)


Step = Install | Deliver | Delivered | ReadProgress
_decode_step: Final = msgspec.msgpack.Decoder(Step).decode
_decode_changes: Final = msgspec.msgpack.Decoder(list[Fields]).decode


def encode_step(step: Step, slots: Sequence[tuple[int, int]] = (), key: bytes = b"") -> bytes:
    return encode_request([b"REDRAFT", NAME, encode_ranges(slots), key, msgspec.msgpack.encode(step)])


def keys_of_step(words: Sequence[bytes]) -> list[bytes]:
    return [words[3]] if words[3] else []


def execute_step(ctx: Context, words: list[bytes], execute: Execute) -> bytes:
    keyspace, outbox, step = ctx.keyspace, ctx.keyspace.outbox, _decode_step(words[4])
    if isinstance(step, ReadProgress):
        return bulk(msgspec.msgpack.encode(_progress(keyspace, step.rule)))
    assert ctx.write, "only entries may change an outbox"
    match step:
        case Install():
            outbox.install(step.group, step.rules)
            follow_rules(keyspace)
        case _ if step.rule not in outbox.queues:
            return REFUSED  # One of the two groups has yet to install the latest rules.
        case Deliver():
            _deliver(ctx, outbox.queues[step.rule], step.batches, execute)
        case Delivered():
            outbox.queues[step.rule].note_delivered(step.marks)
    return OK


def _progress(keyspace: Keyspace, rule: int) -> Progress:
    outbox, votes = keyspace.outbox, keyspace.transactions.votes
    if (queue := outbox.queues.get(rule)) is None:
        return Progress(outbox.version)
    prepared = [name.encode() for name, vote in votes.items() if vote.phase is Phase.PREPARED]
    return Progress(outbox.version, prepared, marks_of(queue.pending), queue.delivered, queue.last_id)


# ---- recording ----


def follow_rules(keyspace: Keyspace) -> None:
    """Make a keyspace capture the changes that the rules in its outbox cover."""
    if not keyspace.outbox.queues:
        keyspace.capture = None
        return
    if keyspace.capture is None:
        keyspace.capture = ChangeCapture(keyspace)
        keyspace.capture.stored_strings = []
    keyspace.capture.follow(keyspace.outbox.rule_set.rules)


def end_entry(keyspace: Keyspace, unix_ms: int, memory_bytes_max: int, *, is_full: bool) -> None:
    """Move the changes of the entry just applied into the outbox, and keep that within its limit."""
    assert keyspace.capture is not None
    outbox, (changes, lost) = keyspace.outbox, keyspace.capture.take()
    place, incomplete = (outbox.group, keyspace.index, unix_ms), {number for number, _key in lost}
    for number, queue in outbox.queues.items():
        if number in incomplete:
            queue.append(ChangeBatch(*place, gap=b"overflow"))
            queue.overflow_ms = unix_ms
        elif number in changes:
            queue.append(ChangeBatch(*place, msgspec.msgpack.encode(changes[number])))
        elif not queue.pending and (not queue.delivered or _has_lost_stream(keyspace, queue.rule)):
            queue.append(ChangeBatch(*place))  # Its delivery begins the stream with a marker.
        elif not queue.pending and is_full and abs(unix_ms - queue.trimmed_ms) >= FULL_TRIM_PERIOD_MS:
            queue.trimmed_ms = unix_ms
            queue.append(ChangeBatch(*place))  # Its delivery trims the stream, which may be the cause.
    room = max(OUTBOX_BYTES_MIN, min(OUTBOXES_BYTES_MAX, memory_bytes_max // OUTBOX_MEMORY_DIVISOR))
    if outbox.size > (share := room * max(OUTBOX_SLOTS_MIN, len(keyspace.slots)) // SLOTS):
        outbox.shrink(share, unix_ms, OUTBOX_BURST_MS)
        outbox.shrink(room, unix_ms)


def _has_lost_stream(keyspace: Keyspace, rule: ChangeRule) -> bool:
    slot, modified = key_slot(rule.stream), keyspace.modified
    is_written = modified is not None and modified[slot] == keyspace.index
    return is_written and keyspace.serves(slot) and keyspace.engine.get(slot, rule.stream) is None


# ---- delivering ----


def _deliver(ctx: Context, queue: ChangeQueue, batches: list[ChangeBatch], execute: Execute) -> None:
    """Add all new batches to the stream, or raise CommandError and add none."""
    keyspace, key = ctx.keyspace, queue.rule.stream
    stream = Stream.find(ctx, key)
    stored_id = stream_id.unpack(stream.last_id) if stream else (0, 0)
    if max(*stored_id, stream.entries_added if stream else 0) > INT64_MAX:
        raise CommandError("ERR The stream's IDs are nearly exhausted")
    keyspace.commit_command()  # The stream may just have expired.
    if len(new := queue.undelivered(batches)) < len(batches):
        reached("a stream is sent changes that it has")
    unix_ms = ctx.to_unix(ctx.now_ms)
    if ctx.deny_oom is True:
        _execute_all(ctx, [_trimming(queue.rule, stream, 0, unix_ms)], execute)
        has_entries = any(each.changes or each.gap for each in new) or any(
            _openings(queue, stored_id, unix_ms)
        )
        if has_entries or not batches:  # A delivery without batches asks whether there is room again.
            raise CommandError(OVER_MEMORY)
    id_ms, last = max(unix_ms, stored_id[0], queue.last_id[0]), max(stored_id[1], queue.last_id[1])
    entries = [*_openings(queue, stored_id, unix_ms), *_entries_of(new)]
    requests = [
        b"*%d\r\n" % (3 + len(fields))
        + encode_bulks([b"XADD", key, b"%d-%d" % (id_ms, number), *fields], (0,))
        for number, fields in enumerate(entries, last + 1)
    ]
    if requests:
        _execute_all(ctx, [*requests, _trimming(queue.rule, stream, len(entries), unix_ms)], execute)
        queue.last_id = id_ms, last + len(entries)
    queue.note_delivered(marks_of(new))


def _openings(queue: ChangeQueue, stored_id: tuple[int, int], unix_ms: int) -> Iterator[Fields]:
    """Yield a marker if the rule is new, or the stream doesn't end where the rule has left it."""
    is_new = not any(queue.last_id)
    if any(stored_id) and stored_id != queue.last_id:
        yield _gap(b"interrupted" if is_new else b"stream-changed", unix_ms)
    elif is_new:
        yield b"event", b"start", b"time", b"%d" % unix_ms
    elif not any(stored_id) and queue.flushed_id != queue.last_id:
        yield _gap(b"stream-deleted", unix_ms)


def _entries_of(batches: list[ChangeBatch]) -> Iterator[Fields]:
    for batch in batches:
        if batch.gap:
            yield _gap(batch.gap, batch.unix_ms)
        elif batch.changes:
            time = b"time", b"%d" % batch.unix_ms
            yield from [fields + time for fields in _decode_changes(batch.changes)]


def _gap(reason: bytes, unix_ms: int) -> Fields:
    return b"event", b"gap", b"reason", reason, b"time", b"%d" % unix_ms


def _trimming(rule: ChangeRule, stream: Stream | None, added: int, unix_ms: int) -> bytes:
    """Return the XTRIM that follows some new entries.  A stream that is far too long shrinks gradually.

    The last entry always stays, because it shows readers what they have missed.
    """
    length, trimmed_max = (stream.length if stream else 0) + added, added + TRIMMED_CHANGES_MAX
    excess = max(0, length - (rule.length_max or length))
    if stream and rule.age_s_max:
        oldest_id = stream_id.pack(max(0, unix_ms - 1000 * rule.age_s_max), 0)
        excess = max(excess, stream.count_before(oldest_id, trimmed_max))
    if stream and rule.bytes_max and (size := stream.collection.stored_bytes) > rule.bytes_max:
        excess = max(excess, stream.length - stream.length * rule.bytes_max // size)
    return encode_request(
        [b"XTRIM", rule.stream, b"MAXLEN", b"%d" % max(1, length - min(excess, trimmed_max))]
    )


def _execute_all(ctx: Context, requests: list[bytes], execute: Execute) -> None:
    """Execute a delivery's commands without the entry's limits, so that none of them can fail."""
    keyspace = ctx.keyspace
    before = keyspace.capture, keyspace.budget, ctx.deny_oom, ctx.reply_bytes_left
    keyspace.capture, keyspace.budget = None, RequestBudget()
    ctx.deny_oom, ctx.reply_bytes_left = False, UNLIMITED
    try:
        replies = execute(ctx, b"".join(requests), [(len(requests), 2)])
    finally:
        keyspace.capture, keyspace.budget, ctx.deny_oom, ctx.reply_bytes_left = before
    assert len(replies) == len(requests)
    assert b"\n-" not in b"\n" + b"".join(cast("list[bytes]", replies)), "no reply is an error"
