"""Derives the commands that repeat any change to a large JSON document, by comparing its stored pieces.

The commands use paths on which other servers disagree, so only a standby receives them.
"""

from __future__ import annotations

from collections.abc import Iterator

from redraft.base.resp import CommandError
from redraft.commands.arguments import INT64_MAX
from redraft.commands.collections.splices import splices
from redraft.commands.command import Words
from redraft.commands.context import Context
from redraft.commands.data_type import ChangedMembers, KeyDifference
from redraft.commands.json import text
from redraft.commands.json.large_values import ARRAY, ITEM_AT, OBJECT, expanded, target_of
from redraft.commands.json.matches import existing
from redraft.commands.json.page_tree import leaves
from redraft.commands.json.paths.path import parse_path
from redraft.commands.json.paths.values import Work
from redraft.commands.json.pieces import REFERENCE, Pieces, name_of


def edits(ctx: Context, change: KeyDifference, members: ChangedMembers) -> list[Words] | None:
    """Return the commands that repeat a change to a document, or None to resend the document."""
    if not change.standby_semantics:
        return None
    work = Work(INT64_MAX)
    old, new = existing(ctx, change.key, work), existing(ctx, change.key, work)
    for name in members:
        number, _, entry = name.partition(b":")
        old.pieces.put(int(number, 16), change.old_members[name], entry)
    try:
        return list(_Comparison(change.name, old.pieces, new.pieces).within(b"$", new.item))
    except CommandError:
        return None


class _Comparison:
    def __init__(self, key: bytes, old: Pieces, new: Pieces) -> None:
        self._key, self._old, self._new = key, old, new

    def within(self, path: bytes, reference: bytes) -> Iterator[Words]:
        """Yield the edits inside a large value that both versions of the document have."""
        kind, number = target_of(reference)
        if kind == OBJECT:
            yield from self._object(path, number)
        elif kind == ARRAY:
            yield from self._array(path, number)
        elif (old := b"".join(expanded(self._old, reference))) != (new := self._text(reference)):
            # A large string keeps its number only when it is appended to.
            yield self._command(b"JSON.STRAPPEND", path, b'"' + new[len(old) - 1 :])

    def _object(self, path: bytes, number: int) -> Iterator[Words]:
        old, new = (set(zip(*each.entries(number)[::-1], strict=True)) for each in (self._old, self._new))

        def path_of(name: bytes) -> bytes:
            return b"%b[%b]" % (path, name[len(name_of(number)) : -1])

        written = sorted(new - old)
        in_place = {(piece[:ITEM_AT], name) for piece, name in written}
        for piece, name in sorted(old - new):
            if (piece[:ITEM_AT], name) not in in_place:
                yield self._command(b"JSON.DEL", path_of(name))
        for piece, name in written:
            yield self._command(b"JSON.SET", path_of(name), self._text(piece[ITEM_AT:]))
        for piece, name in sorted(each for each in old & new if each[0].endswith(REFERENCE)):
            yield from self.within(path_of(name), piece[ITEM_AT:])

    def _array(self, path: bytes, number: int) -> Iterator[Words]:
        old, new = (b"\n".join(leaves(each, number)).splitlines() for each in (self._old, self._new))
        kept = {item for item in old if item.startswith(REFERENCE)}
        for at, removed, inserted in splices(old, new):
            kept.difference_update(inserted)
            if removed:
                yield [b"JSON.DEL", self._key, b"%b[%d:%d]" % (self._checked(path), at, at + removed)]
            if inserted:
                yield self._command(b"JSON.ARRINSERT", path, b"%d" % at, *map(self._text, inserted))
        for at, item in enumerate(new):
            if item in kept:
                yield from self.within(b"%b[%d]" % (path, at), item)

    def _text(self, item: bytes) -> bytes:
        return b"".join(expanded(self._new, item))

    def _command(self, verb: bytes, path: bytes, *arguments: bytes) -> Words:
        return [verb, self._key, self._checked(path), *arguments]

    def _checked(self, path: bytes) -> bytes:
        """Return a path, or raise CommandError if it has a name that JSON and JSONPath escape differently."""
        steps = parse_path(path, self._new.work).steps or ()
        if path != b"$" + b"".join(b"[%b]" % text.write(step) for step in steps):
            raise CommandError("ERR No path names this value")
        return path
