r"""The storage format of JSON documents, and a command's access to the pieces of a large document.

    body      = "J" 0x0001 text                      a small document
              | "j" header numbers values item       a large one: see `redraft.storage.engine.value_record`
    item      = text | reference                     a value; text is compact JSON of at most JSON_PIECE_BYTES
    reference = NUL kind number NUL                  kind: "o" an object, "a" an array, "s" a string

A large document is a collection whose members are called *pieces*:

    number ":"              -> count next            an object: its size, and the next free position
    number ":" name ":"     -> position item         an object's entry; the name is a JSON string
    number ":"              -> "A" item (LF item)*   a leaf of an array (`page_tree`); no item if it is empty
                             | "S" part (LF part)*   a leaf of a string: parts of its text, without quotes
                             | "P" (number count)*   an interior page; both fields are 8 bytes, big-endian

Other numbers are hexadecimal, and a position has ten digits.  `numbers` (8 bytes) is the last number
allocated, and `values` (8 bytes) is the count from `values_in_pieces`.  JSON text contains no control
characters, so NUL and LF need no escaping.  Text never contains a reference, because the container of a large
value is itself large.

Nothing is cached between commands, so the stored form depends only on the sequence of commands.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from typing import TYPE_CHECKING, Final, Protocol

from redraft.base.apply_format import (
    JSON_BYTES_PER_STEP,
    JSON_PIECES_MAX,
    JSON_RANGE_STEPS,
    JSON_READ_STEPS,
    LOADED_MEMBER_BYTES,
)

if TYPE_CHECKING:
    from redraft.commands.json.paths.values import Work

REFERENCE: Final = b"\0"
ARRAY_LEAF, STRING_LEAF, UPPER_PAGE = b"A", b"S", b"P"


Changes = dict[bytes, bytes | None]
"""Maps the names of a document's pieces to their contents, or to None if they are absent."""


class Members(Protocol):
    """The subset of `redraft.storage.engine.interface.MemberMap` that reading a document requires."""

    def get_many(self, names: Sequence[bytes]) -> list[bytes | None]:
        """Return the value of each named member, or None if it is missing."""

    def columns(self, low: bytes, high: bytes) -> tuple[list[bytes], list[bytes]]:
        """Return the names in [low, high), and their values."""


def name_of(number: int) -> bytes:
    """Return the member name of a page or object, which is also the prefix of the object's entries."""
    return b"%x:" % number


def values_in(text: bytes) -> int:
    """Return an upper bound on the number of values in JSON text, without parsing it."""
    return 1 if text.startswith(b'"') else 1 + len(text) - len(text.translate(None, b",\n[{"))


def values_in_pieces(pieces: Collection[bytes]) -> int:
    """Estimate the number of JSON values in a document's stored pieces, without parsing them."""
    texts = [piece for piece in pieces if not piece.startswith((STRING_LEAF, UPPER_PAGE))]
    return len(pieces) + values_in(b"".join(texts)) - 1


class Pieces:
    """A document's stored pieces, overlaid with one command's writes until `Document` saves them."""

    __slots__ = ("_members", "_written", "entries_left", "fetched", "last_number", "stored", "work")

    def __init__(self, work: Work, members: Members | None = None, last_number: int = 0) -> None:
        """`members` is None if the document has no stored pieces yet."""
        self.work = work
        self.last_number = last_number
        self.entries_left = JSON_PIECES_MAX
        """The number of pieces that the command may still create by splitting objects."""
        self.fetched = 0
        """The number of reads from the storage engine so far."""
        self.stored: Changes = {}
        """A cache of the pieces that have been read from the engine by name."""
        self._members = members
        self._written: dict[int, Changes] = {}

    def new_number(self) -> int:
        """Allocate a page or object number that the document has never used."""
        self.last_number += 1
        return self.last_number

    def load(self, names: Iterable[bytes]) -> None:
        """Fetch pieces into the `stored` cache with a single engine read."""
        missing = [name for name in names if name not in self.stored]
        if missing and self._members is not None:
            self.fetched += 1
            self.stored.update(zip(missing, self._members.get_many(missing), strict=True))

    def get(self, number: int, entry: bytes = b"") -> bytes | None:
        """Return the piece for a page, an object's header or an object's entry, or None if it is missing."""
        name, written = name_of(number) + entry, self._written.get(number, ())
        if name in written:
            piece = self._written[number][name]
        else:
            self.load((name,))
            piece = self.stored.get(name)
        self.work.spend(JSON_READ_STEPS + len(piece or b"") // JSON_BYTES_PER_STEP)
        self.work.hold(3 * len(piece or b""))
        return piece

    def entries(self, number: int) -> tuple[list[bytes], list[bytes]]:
        """Return the full member names and the contents of a large object's entries, in any order."""
        names: list[bytes] = []
        pieces: list[bytes] = []
        own = name_of(number)
        if self._members is not None:
            self.fetched += 1
            names, pieces = self._members.columns(own + b'"', own + b"#")
        if number in self._written:
            merged = dict(zip(names, pieces, strict=True)) | self._written[number]
            found = {name: piece for name, piece in merged.items() if piece is not None and name != own}
            names, pieces = list(found), list(found.values())
        size = sum(map(len, names)) + sum(map(len, pieces))
        self.work.spend(JSON_RANGE_STEPS + len(names) + size // JSON_BYTES_PER_STEP)
        self.work.hold(3 * size + LOADED_MEMBER_BYTES * len(names))
        return names, pieces

    def put(self, number: int, piece: bytes | None, entry: bytes = b"") -> None:
        """Buffer a write of a page, an object's header or an object's entry.  None deletes the piece."""
        self._written.setdefault(number, {})[name_of(number) + entry] = piece

    def put_entries(self, number: int, entries: Iterable[tuple[bytes, bytes | None]]) -> None:
        """Buffer writes of several entries of an object, given their full member names."""
        self._written.setdefault(number, {}).update(entries)

    def changes(self) -> Changes:
        """Return all the command's buffered writes, by piece name."""
        found: Changes = {}
        for each in self._written.values():
            found |= each
        return found
