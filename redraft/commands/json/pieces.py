r"""The stored form of documents, and the members of a large one as one command reads and writes them.

    body      = "J" 0x0001 text                      a small document
              | "j" header numbers values item       a large one: see `redraft.storage.engine.value_record`
    item      = text | reference                     a value; text is compact JSON of at most PIECE_BYTES
    reference = NUL kind number NUL                  kind: "o" an object, "a" an array, "s" a string

The members, which are the *pieces* of a large document:

    number ":"              -> count next            an object: its size, and the next free position
    number ":" name ":"     -> position item         one of its entries; the name is a JSON string
    number ":"              -> "A" item (LF item)*   a leaf of an array (`page_tree`); no item if it is empty
                             | "S" part (LF part)*   a leaf of a string: parts of its text, without quotes
                             | "P" (number count)*   a page above leaves; both have 8 bytes, big-endian

Other numbers are hexadecimal, and a position has ten digits.  `numbers` is the last number that was used, and
`values` what `values_in_pieces` counts; both have 8 bytes.  Text has no control characters, so NUL
and LF need no escapes.  A text never contains a reference: whatever contains a large value is large itself.

Nothing is cached between commands, so what is stored depends on the commands alone.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from typing import TYPE_CHECKING, Final, Protocol

from redraft.base.limits import JSON_PIECES_MAX
from redraft.storage.keyspace.budget import LOADED_MEMBER_BYTES

if TYPE_CHECKING:
    from redraft.commands.json.paths.values import Work

PIECE_BYTES: Final = 2048
"""A longer value is cut into pieces, and a longer leaf is split.  Part of the semantics."""
REFERENCE: Final = b"\0"
ARRAY_LEAF, STRING_LEAF, UPPER_PAGE = b"A", b"S", b"P"

BYTES_PER_STEP: Final = 128
"""Of text that is only copied (see `Work`)."""
_READ_STEPS, _RANGE_STEPS = 4, 16

Changes = dict[bytes, bytes | None]
"""Pieces by name; None: deleted."""


class Members(Protocol):
    """What is needed of `redraft.storage.engine.interface.MemberMap`."""

    def get_many(self, names: Sequence[bytes]) -> list[bytes | None]:
        """Return the values of several names."""

    def columns(self, low: bytes, high: bytes) -> tuple[list[bytes], list[bytes]]:
        """Return the names in [low, high), and their values."""


def name_of(number: int) -> bytes:
    """Return the name of a page or an object, with which those of the object's entries begin."""
    return b"%x:" % number


def values_in(text: bytes) -> int:
    """Return about how many values a text has, without parsing it; never too few."""
    return 1 if text.startswith(b'"') else 1 + len(text) - len(text.translate(None, b",\n[{"))


def values_in_pieces(pieces: Collection[bytes]) -> int:
    """Return the same for stored pieces."""
    texts = [piece for piece in pieces if not piece.startswith((STRING_LEAF, UPPER_PAGE))]
    return len(pieces) + values_in(b"".join(texts)) - 1


class Pieces:
    """The members of one document, with a command's writes on top; `Document.save` stores those."""

    __slots__ = ("_members", "_written", "entries_left", "fetched", "last_number", "stored", "work")

    def __init__(self, work: Work, members: Members | None = None, last_number: int = 0) -> None:
        """Without `members` none are stored."""
        self.work = work
        self.last_number = last_number
        self.entries_left = JSON_PIECES_MAX
        """How many more the command may cut objects into."""
        self.fetched = 0
        """How often the members were asked."""
        self.stored: Changes = {}
        """What was read of them by name."""
        self._members = members
        self._written: dict[int, Changes] = {}

    def new_number(self) -> int:
        """Return a number that the document has never used."""
        self.last_number += 1
        return self.last_number

    def load(self, names: Iterable[bytes]) -> None:
        """Add members to `stored` with one read."""
        missing = [name for name in names if name not in self.stored]
        if missing and self._members is not None:
            self.fetched += 1
            self.stored.update(zip(missing, self._members.get_many(missing), strict=True))

    def get(self, number: int, entry: bytes = b"") -> bytes | None:
        """Return a page, an object, or one of its entries."""
        name, written = name_of(number) + entry, self._written.get(number, ())
        if name in written:
            piece = self._written[number][name]
        else:
            self.load((name,))
            piece = self.stored.get(name)
        self.work.spend(_READ_STEPS + len(piece or b"") // BYTES_PER_STEP)
        self.work.hold(3 * len(piece or b""))
        return piece

    def entries(self, number: int) -> tuple[list[bytes], list[bytes]]:
        """Return the whole names of an object's entries, and their pieces, in any order."""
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
        self.work.spend(_RANGE_STEPS + len(names) + size // BYTES_PER_STEP)
        self.work.hold(3 * size + LOADED_MEMBER_BYTES * len(names))
        return names, pieces

    def put(self, number: int, piece: bytes | None, entry: bytes = b"") -> None:
        """Write what `get` returns; None deletes it."""
        self._written.setdefault(number, {})[name_of(number) + entry] = piece

    def put_entries(self, number: int, entries: Iterable[tuple[bytes, bytes | None]]) -> None:
        """Write many entries of an object, given their whole names."""
        self._written.setdefault(number, {}).update(entries)

    def changes(self) -> Changes:
        """Return all that was written."""
        found: Changes = {}
        for each in self._written.values():
            found |= each
        return found
