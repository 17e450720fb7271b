"""A group's side of change streams (docs/internals/change-streams.md).

    REDRAFT OUTBOX slots key step

`step` is one of the records below in MessagePack.  Like any request, it is refused unless the group serves
`slots` and `key` is unlocked.  Either may be empty.  All steps can be repeated.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final, cast

import msgspec
from msgspec.structs import replace

from redraft.accel.scan import key_slot
from redraft.accel.words import encode_bulks, split_request
from redraft.base.apply_format import (
    EXPIRED_STREAM_MS,
    FULL_TRIM_PERIOD_MS,
    OUTBOX_BURST_MS,
    OUTBOX_BYTES_MIN,
    OUTBOX_MEMORY_DIVISOR,
    OUTBOX_SLOTS_MIN,
    OUTBOXES_BYTES_MAX,
    TRIMMED_CHANGES_MAX,
)
from redraft.base.denial import denies_all
from redraft.base.rare_states import reached
from redraft.base.resp import CommandError, encode_request
from redraft.commands.arguments import INT64_MAX
from redraft.commands.context import Context
from redraft.commands.errors import denied
from redraft.commands.gates import ENDED_CHANGE_STREAMS, LASTING_CHANGE_STREAMS, LOSSLESS_CHANGE_RULES
from redraft.commands.reply import OK, REFUSED, bulk
from redraft.commands.streams import stream_id
from redraft.commands.streams.consumer_group import groups_of
from redraft.commands.streams.stream import Stream
from redraft.commands.transaction import Execute
from redraft.replica.state.change_capture import ENCODED, ChangeCapture, Fields, reading
from redraft.storage.engine.value_record import STREAM, type_of
from redraft.storage.keyspace.budget import UNLIMITED, RequestBudget
from redraft.storage.keyspace.group_votes import Phase
from redraft.storage.keyspace.keyspace import Keyspace
from redraft.storage.keyspace.outbox import ChangeBatch, ChangeQueue, Marks, marks_of
from redraft.topology.change_rules import EXPIRED, ChangeRule, Ending, RuleSet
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
    bytes_max: int = 0
    """A limit on the stream's size besides those of its rule, or 0."""


class Append(msgspec.Struct, tag=True, array_like=True):
    """Takes the place of XADD within a delivery, for an entry that ends with ENCODED fields and `time`."""

    id: tuple[int, int]
    fields: Fields


class End(msgspec.Struct, tag=True, array_like=True):
    """Adds the last entry to the stream of a rule that has ended, if the group follows this version."""

    version: int
    ending: Ending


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


Step = Install | Deliver | Append | End | Delivered | ReadProgress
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
        case Append():
            _append(ctx, words[3], step)
        case End() if step.version != outbox.version:
            return REFUSED
        case End():
            _end(ctx, words[3], step.ending, execute)
        case _ if step.rule not in outbox.queues:
            return REFUSED  # One of the two groups has yet to install the latest rules.
        case Deliver():
            _deliver(ctx, outbox.queues[step.rule], step, execute)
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
        needs_marker = _review_stream(keyspace, queue)
        if number in incomplete:
            queue.append(ChangeBatch(*place, gap=b"overflow"))
            queue.overflow_ms = unix_ms
        elif number in changes:
            queue.append(ChangeBatch(*place, msgspec.msgpack.encode(changes[number])))
        elif not queue.pending and (not queue.delivered or needs_marker):
            queue.append(ChangeBatch(*place))  # Its delivery adds the marker.
        elif not queue.pending and is_full and abs(unix_ms - queue.trimmed_ms) >= FULL_TRIM_PERIOD_MS:
            queue.trimmed_ms = unix_ms
            queue.append(ChangeBatch(*place))  # Its delivery trims the stream, which may be the cause.
    room = max(OUTBOX_BYTES_MIN, min(OUTBOXES_BYTES_MAX, memory_bytes_max // OUTBOX_MEMORY_DIVISOR))
    if outbox.size > (share := room * max(OUTBOX_SLOTS_MIN, len(keyspace.slots)) // SLOTS):
        outbox.shrink(share, unix_ms, OUTBOX_BURST_MS)
        outbox.shrink(room, unix_ms)


def _review_stream(keyspace: Keyspace, queue: ChangeQueue) -> bool:
    """Return whether a rule's stream needs a marker, because a client has deleted it or its entries."""
    slot, modified = key_slot(key := queue.rule.stream), keyspace.modified
    if modified is not None and modified[slot] == keyspace.index and keyspace.serves(slot):
        if (record := keyspace.engine.get(slot, key)) is None:
            return True
        if keyspace.semantics >= ENDED_CHANGE_STREAMS and type_of(record) == STREAM:
            with reading(keyspace) as reader:
                _note_passed_groups(queue, Stream.existing(reader, key))
            return bool(_owed_warnings(queue, queue.last_id[1]))
    return False


# ---- consumer groups that trimming has passed ----


def _note_passed_groups(queue: ChangeQueue, stream: Stream) -> None:
    """Note that a gap is owed if a group has lost entries, and the stream has no gap ahead for it."""
    if stream_id.unpack(stream.last_id) != queue.last_id or stream.entries_added == stream.length:
        return
    if not stream.length and queue.last_id[1] in (queue.warnings or {}).values():
        return  # The gap waits for the next change, or a worker that deletes each entry would never rest.
    following = queue.last_id[1] + 1
    first = stream_id.unpack(stream.first_id)[1] if stream.length else following
    passed = [
        group.name
        for group in groups_of(stream)
        if group.last_id < (stream.first_id if stream.length else stream.last_id)
        and stream_id.unpack(group.last_id)[1] + 1 < first
    ]
    kept = {name: number for name, number in (queue.warnings or {}).items() if number >= first}
    # One gap names all of them, so that their gaps don't push each other out of a short stream.
    if not kept.keys() >= set(passed):
        kept |= dict.fromkeys(passed, following)
    queue.warnings = kept or msgspec.UNSET


def _owed_warnings(queue: ChangeQueue, last: int) -> list[bytes]:
    return [name for name, number in (queue.warnings or {}).items() if number > last]


def _warn_passed_groups(ctx: Context, queue: ChangeQueue, last: int, execute: Execute) -> None:
    """Add the gap that has been owed since the entry with the number `last`.  This trims nothing."""
    stream = Stream.find(ctx, queue.rule.stream) if ctx.semantics >= ENDED_CHANGE_STREAMS else None
    if stream is None or stream_id.unpack(stream.last_id) != queue.last_id:
        return
    _note_passed_groups(queue, stream)
    if names := _owed_warnings(queue, last):
        reached("trimming passes a consumer group")
        groups = [word for name in names for word in (b"group:" + name, b"1")]
        gap = (*_gap(b"trimmed", ctx.to_unix(ctx.now_ms)), *groups)
        _execute_all(ctx, _additions(queue.rule.stream, *queue.last_id, [gap]), execute)
        queue.last_id = queue.last_id[0], queue.last_id[1] + 1
        queue.warnings = (queue.warnings or {}) | dict.fromkeys(names, queue.last_id[1])


# ---- delivering ----


def _deliver(ctx: Context, queue: ChangeQueue, step: Deliver, execute: Execute) -> None:
    """Add all new batches to the stream, or raise CommandError and add none."""
    keyspace, key, batches, known = ctx.keyspace, queue.rule.stream, step.batches, queue.last_id[1]
    stream = Stream.find(ctx, key)
    stored_id = stream_id.unpack(stream.last_id) if stream else (0, 0)
    if _is_exhausted(stream):
        raise CommandError("ERR The stream's IDs are nearly exhausted")
    keyspace.commit_command()  # The stream may just have expired.
    if not any(queue.last_id) and ctx.semantics >= LASTING_CHANGE_STREAMS:
        # The end of an earlier rule may have set an expiry time, even if its entry is gone.
        _execute_all(ctx, [encode_request([b"PERSIST", key])], execute)
        stream = Stream.find(ctx, key)
    if len(new := queue.undelivered(batches)) < len(batches):
        reached("a stream is sent changes that it has")
    unix_ms = ctx.to_unix(ctx.now_ms)
    if denies_all(ctx.deny_oom):
        has_entries = any(each.changes or each.gap for each in new) or any(
            _openings(queue, stored_id, unix_ms)
        )
        _execute_all(ctx, [_trimming(queue.rule, stream, 0, unix_ms)], execute)
        _warn_passed_groups(ctx, queue, known, execute)
        if has_entries or not batches:  # A delivery without batches asks whether there is room again.
            raise CommandError(denied(ctx.deny_oom))
        queue.note_delivered(marks_of(new))
        return
    id_ms, last = max(unix_ms, stored_id[0], queue.last_id[0]), max(stored_id[1], queue.last_id[1])
    entries = [*_openings(queue, stored_id, unix_ms), *_entries_of(new)]
    if requests := _additions(key, id_ms, last, entries):
        rule = queue.rule
        if 0 < step.bytes_max < (rule.bytes_max or UNLIMITED):
            rule = replace(rule, bytes_max=step.bytes_max)
        if not any(queue.last_id) and _end_reason(ctx, stream) == EXPIRED:
            requests.append(encode_request([b"PERSIST", key]))
        _execute_all(ctx, [*requests, _trimming(rule, stream, len(entries), unix_ms)], execute)
        queue.last_id = id_ms, last + len(entries)
    _warn_passed_groups(ctx, queue, known, execute)
    queue.note_delivered(marks_of(new))


def _end(ctx: Context, key: bytes, ending: Ending, execute: Execute) -> None:
    """Add the `end` entry, unless the stream has it or can't take it."""
    try:
        stream = Stream.find(ctx, key)
    except CommandError:
        return  # The key has another type, so its readers get an error.
    ctx.keyspace.commit_command()  # The stream may just have expired.
    expiry = [b"PEXPIRE", key, b"%d" % EXPIRED_STREAM_MS]
    if _is_exhausted(stream) or (stream and _shows_ending(ctx, stream, ending)):
        if ending.reason == EXPIRED and ctx.semantics >= LASTING_CHANGE_STREAMS:
            _execute_all(ctx, [encode_request([*expiry, b"NX"])], execute)
        return
    unix_ms, (id_ms, last) = ctx.to_unix(ctx.now_ms), stream_id.unpack(stream.last_id) if stream else (0, 0)
    entries = [] if ending.is_complete and stream else [_gap(b"interrupted", unix_ms)]
    entries.append((b"event", b"end", b"reason", ending.reason, b"time", b"%d" % unix_ms))
    requests = _additions(key, max(id_ms, unix_ms), last, entries)
    if ending.reason == EXPIRED:
        requests.append(encode_request(expiry))
    _execute_all(ctx, requests, execute)


def _shows_ending(ctx: Context, stream: Stream, ending: Ending) -> bool:
    """Return whether a stream's last entries say all that an ending would.  They may be an earlier rule's."""
    reason, (id_ms, last) = _end_reason(ctx, stream), stream_id.unpack(stream.last_id)
    if not reason or ctx.semantics < LOSSLESS_CHANGE_RULES:
        return bool(reason)
    before = stream.entry(stream_id.pack(id_ms, last - 1)) if last else None
    has_gap = before is not None and split_request(before)[:2] == [b"event", b"gap"]
    return reason == ending.reason and (ending.is_complete or has_gap)


def _end_reason(ctx: Context, stream: Stream | None) -> bytes:
    """Return the `reason` if a stream's last entry is an `end`, and otherwise nothing."""
    if stream and ctx.semantics >= ENDED_CHANGE_STREAMS and (entry := stream.entry(stream.last_id)):
        match split_request(entry):
            case [b"event", b"end", b"reason", reason, *_]:
                return reason
    return b""


def _is_exhausted(stream: Stream | None) -> bool:
    return stream is not None and max(*stream_id.unpack(stream.last_id), stream.entries_added) > INT64_MAX


def _additions(key: bytes, id_ms: int, last: int, entries: list[Fields]) -> list[bytes]:
    """Return the request that adds each entry, with the numbers after `last`."""
    return [
        encode_step(Append((id_ms, number), fields), key=key)
        if fields[-4] == ENCODED
        else b"*%d\r\n" % (3 + len(fields))
        + encode_bulks([b"XADD", key, b"%d-%d" % (id_ms, number), *fields], (0,))
        for number, fields in enumerate(entries, last + 1)
    ]


def _append(ctx: Context, key: bytes, step: Append) -> None:
    *first, _encoded, array, name, time = step.fields
    count, _, bulks = array.partition(b"\r\n")
    head = b"*%d\r\n" % (len(first) + int(count[1:]) + 2) + encode_bulks(first, (0,))
    stream = Stream.open_(ctx, key)
    stream.append(stream_id.pack(*step.id), list(step.fields), head + bulks + bulk(name) + bulk(time))
    stream.collection.notify(b"xadd")
    stream.save()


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


def kept_streams(keyspace: Keyspace) -> dict[bytes, bytes]:
    """Return the keys and records of the rules' streams that count in `Keyspace.kept_bytes`."""
    outgoing = keyspace.ownership.outgoing.values() if keyspace.ownership is not None else ()
    splits, found = [each.slots for each in outgoing if each.split is not None], {}
    for queue in keyspace.outbox.queues.values():
        slot = key_slot(key := queue.rule.stream)
        record = keyspace.engine.get(slot, key)
        if record and type_of(record) == STREAM and not any(slot in slots for slots in splits):
            found[key] = record
    return found
