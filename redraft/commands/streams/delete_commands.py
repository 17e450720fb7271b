"""XDEL, XDELEX and XACKDEL: delete entries by their IDs."""

from __future__ import annotations

from typing import Final

from redraft.base.resp import CommandError
from redraft.commands import arguments
from redraft.commands.context import Context
from redraft.commands.errors import SYNTAX
from redraft.commands.reply import ZERO, array, integer
from redraft.commands.streams import stream_id
from redraft.commands.streams.consumer_group import find_group
from redraft.commands.streams.references import RULES, References, Rule
from redraft.commands.streams.stream import Stream

_NOT_FOUND: Final = integer(-1)
_DELETED: Final = integer(1)
_KEPT: Final = integer(2)


def xdel(ctx: Context, args: list[bytes]) -> bytes:
    """XDEL key id [id ...]."""
    stream = Stream.find(ctx, args[1])
    if stream is None:
        return ZERO
    deleted = stream.delete([stream_id.parse(word) for word in args[2:]])
    if deleted:
        stream.save()
    return integer(deleted)


def xdelex(ctx: Context, args: list[bytes]) -> bytes:
    """XDELEX key [KEEPREF|DELREF|ACKED] IDS numids id [id ...]."""
    stream = Stream.find(ctx, args[1])
    rule, texts = _parse(args, 2)
    if stream is None:
        return array([_NOT_FOUND] * len(texts))
    ids = [stream_id.parse(text) for text in texts]
    references, length = References(stream, rule), stream.length
    replies = [_delete(stream, references, entry_id) for entry_id in ids]
    if references.save() or stream.length < length:
        _save(stream, length)
    return array(replies)


def xackdel(ctx: Context, args: list[bytes]) -> bytes:
    """XACKDEL key group [KEEPREF|DELREF|ACKED] IDS numids id [id ...]: deletes only what it acknowledges."""
    stream = Stream.find(ctx, args[1])
    rule, texts = _parse(args, 3)
    group = find_group(stream, args[2]) if stream is not None else None
    if stream is None or group is None:
        return array([_NOT_FOUND] * len(texts))
    ids = [stream_id.parse(text) for text in texts]
    references, length, pending = References(stream, rule, group), stream.length, group.pending
    replies = []
    for entry_id in ids:
        if group.acknowledge([entry_id]):
            replies.append(_KEPT if _delete(stream, references, entry_id) == _KEPT else _DELETED)
        else:
            replies.append(_NOT_FOUND)
    if group.pending < pending:
        references.save()
        group.save()
        _save(stream, length)
    return array(replies)


def _parse(args: list[bytes], at: int) -> tuple[Rule, list[bytes]]:
    """Parse `[KEEPREF|DELREF|ACKED] IDS numids id ...` from position `at`.  Raises CommandError."""
    rule, texts = None, []
    while at < len(args):
        option = args[at].lower()
        if rule is None and option in RULES:
            rule, at = RULES[option], at + 1
        elif option == b"ids" and at + 1 < len(args):
            count = arguments.in_range(args[at + 1], b"ERR Number of IDs must be a positive integer", 1)
            texts, at = args[at + 2 : at + 2 + count], at + 2 + count
            if len(texts) < count:
                raise CommandError(b"ERR The `numids` parameter must match the number of arguments")
        else:
            raise CommandError(SYNTAX)
    if not texts:
        raise CommandError(b"ERR IDS option is required")
    return rule or Rule.KEEPREF, texts


def _delete(stream: Stream, references: References, entry_id: bytes) -> bytes:
    if not references.deletable([entry_id]):
        return _KEPT
    references.remove([entry_id])
    return _DELETED if stream.delete([entry_id]) else _NOT_FOUND


def _save(stream: Stream, old_length: int) -> None:
    if stream.length < old_length:
        stream.collection.notify(b"xdel")
    stream.save()
