"""JSON.GET and JSON.MGET, which reply with JSON text.

Paths are evaluated immediately.  Large matching values are not parsed; the text of their stored pieces is
concatenated.  If that would take long, JSON.GET works in slices on a point-in-time copy of the pieces.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Sequence
from typing import Final

from redraft.base.apply_format import (
    JSON_BYTES_PER_STEP,
    JSON_INDENT_STEPS,
    JSON_INDENTED_BYTES_MAX,
    LONG_READ_BYTES,
    LONG_READ_MEMBERS,
    Local,
)
from redraft.base.long_reply import JOINED_BYTES, Reply
from redraft.base.resp import CommandError
from redraft.commands.collections.long_read import Slices, long_read, reply_of
from redraft.commands.collections.member_reader import MemberReader
from redraft.commands.context import Context
from redraft.commands.errors import SYNTAX, WRONG_TYPE
from redraft.commands.json import text
from redraft.commands.json.document import Document
from redraft.commands.json.large_values import expanded
from redraft.commands.json.matches import NO_PATH, ROOT
from redraft.commands.json.paths.path import Path, parse_path
from redraft.commands.json.paths.values import Work
from redraft.commands.json.pieces import REFERENCE, Pieces, values_in
from redraft.commands.json.value_replies import FORMAT, as_resp3, expansion_of
from redraft.commands.reply import NIL, array, bulk
from redraft.storage.engine.store_reader import NotCachedError

_LAYOUT: Final = (b"indent", b"newline", b"space")
_LONG_READ_STEPS: Final[Local] = 2 * LONG_READ_MEMBERS + LONG_READ_BYTES // JSON_BYTES_PER_STEP
"""The amount of work, equal to a few MB of text, above which JSON.GET builds its reply in slices."""
_FETCHES_MAX: Final[Local] = 6
"""After this many engine reads, a cache miss makes JSON.GET switch to slices.

Otherwise every miss would execute the whole command again.
"""
_SLICE_STEPS: Final[Local] = 4096


def get(ctx: Context, args: list[bytes], work: Work) -> Reply:
    """JSON.GET key [INDENT indent] [NEWLINE newline] [SPACE space] [FORMAT format] [path ...]."""
    layout, expansion, words = _options(ctx, args)
    document = Document.find(ctx, args[1], work)
    if document is None:
        return NIL[ctx.proto]
    paths = [parse_path(word, work) for word in words or (ROOT,)]
    if expansion:
        found = [path.values(document.root, work) for path in paths]
        return array([array([as_resp3(ctx, each, document, expansion) for each in own]) for own in found])
    outlined = _outline_of_paths(document, paths)
    if outlined is None:
        raise CommandError(NO_PATH)
    if any(layout):
        compact = document.expand(outlined)
        work.spend(values_in(compact) // 2 + JSON_INDENT_STEPS * (compact.count(b"[") + compact.count(b"{")))
        indent, newline, space = layout
        bytes_max = min(JSON_INDENTED_BYTES_MAX, ctx.keyspace.budget.bytes_left // 4)
        return bulk(text.indented(compact, indent, newline, space, bytes_max))
    if REFERENCE not in outlined or not ctx.allows_long_reads:
        return bulk(document.expand(outlined))
    assert document.collection is not None
    if (whole := _expanded_if_short(document.pieces, outlined)) is not None:
        return bulk(whole)
    return long_read(ctx, _slices(MemberReader(ctx, args[1], document.collection), outlined, work))


def _options(ctx: Context, args: list[bytes]) -> tuple[list[bytes], bytes, list[bytes]]:
    """Parse JSON.GET's arguments into [INDENT, NEWLINE, SPACE], the FORMAT option and the paths."""
    layout, expansion, paths = [b""] * len(_LAYOUT), b"", []
    rest = iter(args[2:])
    for word in rest:
        option = word.lower()
        if option != FORMAT and option not in _LAYOUT:
            if option != b"noescape":  # Clients still send this option of RedisJSON 1.
                paths.append(word)
        elif (argument := next(rest, None)) is None:
            raise CommandError(SYNTAX)
        elif option == FORMAT:
            if ctx.proto == 3 or not paths:  # In RESP2, Redis ignores FORMAT after a path.
                expansion = expansion_of(ctx, argument, b"STRING")
        else:
            layout[_LAYOUT.index(option)] = argument
    return layout, expansion, paths


def mget(ctx: Context, args: list[bytes], work: Work) -> bytes:
    """JSON.MGET key [key ...] path."""
    replies, size = [], 0
    path, keys = parse_path(args[-1], work), args[1:-1]
    ctx.keyspace.engine.expect_keys(keys)
    for key in keys:
        try:
            document = Document.find(ctx, key, work)
        except CommandError as refused:
            if WRONG_TYPE not in refused.reply:
                raise
            document = None
        outlined = document and _outline(document, path, as_array=not path.is_legacy)
        replies.append(bulk(document.expand(outlined)) if document and outlined else NIL[ctx.proto])
        ctx.check_reply_size(size := size + len(replies[-1]))
    return array(replies)


def _outline_of_paths(document: Document, paths: list[Path]) -> bytes | None:
    """Return JSON.GET's unexpanded text, which is an object keyed by path if there are several paths.

    Returns None if a legacy path has no match.
    """
    as_array = not all(path.is_legacy for path in paths)
    if len(paths) == 1:
        return _outline(document, paths[0], as_array=as_array)
    entries = []
    for name, path in {path.original: path for path in paths}.items():
        if (outlined := _outline(document, path, as_array=as_array)) is None:
            return None
        entries.append(b"%b:%b" % (text.write(name.decode()), outlined))
    return b"{%b}" % b",".join(entries)


def _outline(document: Document, path: Path, *, as_array: bool) -> bytes | None:
    """Return the unexpanded text of all a path's matches as an array, or of its first match, if any."""
    if path.is_root:
        return b"[%b]" % document.item if as_array else document.item
    values = path.values(document.root, document.work)
    if as_array:
        return document.outline_all(values)
    return document.outline(values[0]) if values else None


# ---- in slices ----


def _expanded_if_short(pieces: Pieces, outlined: bytes) -> bytes | None:
    work, parts, fetched = pieces.work, [], pieces.fetched
    before = work.steps_left
    try:
        for part in expanded(pieces, outlined):
            if before - work.steps_left > _LONG_READ_STEPS:
                break
            parts.append(part)
        else:
            return b"".join(parts)
    except NotCachedError:
        if pieces.fetched - fetched <= _FETCHES_MAX:
            raise
    work.steps_left = before
    return None


class _Copy:
    """An in-memory copy of a document's stored pieces, which implements `pieces.Members`."""

    def __init__(self) -> None:
        self.names: list[bytes] = []
        """The names of the pieces, in sorted order."""
        self.pieces: list[bytes] = []

    def get_many(self, names: Sequence[bytes]) -> list[bytes | None]:
        return [next(iter(self.columns(name, name + b"\0")[1]), None) for name in names]

    def columns(self, low: bytes, high: bytes) -> tuple[list[bytes], list[bytes]]:
        found = slice(bisect_left(self.names, low), bisect_left(self.names, high))
        return self.names[found], self.pieces[found]


def _slices(reader: MemberReader, outlined: bytes, work: Work) -> Slices:
    copy = _Copy()
    with reader:
        while not reader.finished:
            yield
            names, pieces = reader.read()
            copy.names += names
            copy.pieces += pieces
    joined: list[bytes] = []
    parts: list[bytes] = []
    size, left = 0, work.steps_left
    try:
        for part in expanded(Pieces(work, copy), outlined):
            parts.append(part)
            if (size := size + len(part)) >= JOINED_BYTES or left - work.steps_left >= _SLICE_STEPS:
                joined.append(b"".join(parts))
                parts, size, left = [], 0, work.steps_left
                yield
    except CommandError as refused:
        return refused.reply
    joined += parts
    return reply_of(b"$%d\r\n" % sum(map(len, joined)), [*joined, b"\r\n"])
