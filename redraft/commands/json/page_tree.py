"""A counted B-tree that stores the elements of a large JSON array or the chunks of a large string.

Interior pages record the number of rows under each child, so finding, inserting or deleting a row at any
index touches one page per level.  The page format is defined in `pieces`.

After `settle`, the root has its original number, only the root can be empty, and every interior page has
between two and JSON_PAGE_CHILDREN_MAX children.  Pages are split evenly and never merged.
"""

from __future__ import annotations

import struct
from bisect import bisect_left, bisect_right
from collections.abc import Iterator, Sequence
from itertools import accumulate, chain, pairwise
from typing import Self

from msgspec import Struct, field

from redraft.base.apply_format import JSON_PAGE_CHILDREN_MAX, JSON_PIECE_BYTES, JSON_SEEK_STEPS
from redraft.commands.json.pieces import UPPER_PAGE, Pieces, name_of

Child = tuple[int, int]
"""A child page's number and the count of rows in its subtree."""


class _Page(Struct):
    """A decoded B-tree page.  A leaf has `rows`, and an interior page has `children` and `counts`."""

    number: int
    rows: list[bytes] = field(default_factory=list)
    children: list[int] = field(default_factory=list)
    counts: list[int] = field(default_factory=list)
    is_changed: bool = False


def _read(pieces: Pieces, number: int) -> bytes:
    piece = pieces.get(number)
    assert piece is not None, "a page is missing"
    return piece


def _children(piece: bytes) -> tuple[list[int], list[int]]:
    fields = struct.unpack_from(f">{len(piece) // 8}Q", piece, 1)
    return list(fields[::2]), list(fields[1::2])


def leaves(pieces: Pieces, number: int, *, deletes: bool = False) -> Iterator[bytes]:
    """Yield each leaf's newline-separated rows, deleting the pages if `deletes` is set.

    The tree must have no buffered changes.
    """
    piece = _read(pieces, number)
    if deletes:
        pieces.put(number, None)
    if piece.startswith(UPPER_PAGE):
        children, _ = _children(piece)
        pieces.load(map(name_of, children))
        for child in children:
            yield from leaves(pieces, child, deletes=deletes)
    elif len(piece) > 1:
        yield piece[1:]


class PageTree:
    """A B-tree of rows addressed by index.  Changes are buffered until `settle` is called."""

    __slots__ = ("_kind", "_leaf", "_pages", "_pieces", "_start", "_trail", "number")

    def __init__(self, pieces: Pieces, kind: bytes, number: int) -> None:
        """`kind` is the tag byte of the tree's leaves, and `number` is the root's page number."""
        self.number = number
        self._pieces = pieces
        self._kind = kind
        self._pages: dict[int, _Page] = {}
        self._leaf: _Page | None = None
        """The leaf that the last seek found."""
        self._start = 0
        """The index of the first row in the current leaf."""
        self._trail: list[tuple[_Page, int]] = []
        """The path from the root to the current leaf, as (page, child index) pairs."""

    @classmethod
    def new(cls, pieces: Pieces, kind: bytes, rows: list[bytes]) -> Self:
        """Store rows in a new tree."""
        tree = cls(pieces, kind, pieces.new_number())
        tree._pages[tree.number] = _Page(tree.number, rows, is_changed=True)
        tree.settle()
        return tree

    def __len__(self) -> int:
        root = self._page(self.number)
        return len(root.rows) + sum(root.counts)

    def __getitem__(self, index: int) -> bytes:
        return self._seek(index).rows[index - self._start]

    def splice(self, start: int, stop: int, rows: Sequence[bytes]) -> list[bytes]:
        """Replace the rows in [start, stop), which must exist, and return them."""
        removed: list[bytes] = []
        left = stop - start
        while True:
            leaf = self._seek(start)
            at = start - self._start
            taken = leaf.rows[at : at + left]
            assert taken or not left
            removed += taken
            left -= len(taken)
            added = () if left else rows
            leaf.rows[at : at + len(taken)] = added
            leaf.is_changed = True
            for page, child in self._trail:
                page.counts[child] += len(added) - len(taken)
                page.is_changed = True
            if not left:
                return removed

    def _page(self, number: int) -> _Page:
        page = self._pages.get(number)
        if page is None:
            piece = _read(self._pieces, number)
            if piece.startswith(UPPER_PAGE):
                page = _Page(number, [], *_children(piece))
            else:
                page = _Page(number, piece[1:].split(b"\n") if len(piece) > 1 else [])
            self._pieces.work.spend((len(page.rows) + len(page.children)) // 4)
            self._pages[number] = page
        return page

    def _seek(self, index: int) -> _Page:
        """Return the leaf that contains a row, or the last leaf if `index` is just past the end."""
        if self._leaf is not None and 0 <= index - self._start < len(self._leaf.rows):
            return self._leaf
        page, self._trail, self._start = self._page(self.number), [], 0
        while page.children:
            self._pieces.work.spend(JSON_SEEK_STEPS)
            ends = list(accumulate(page.counts))
            child = min(bisect_right(ends, index - self._start), len(ends) - 1)
            self._start += ends[child] - page.counts[child]
            self._trail.append((page, child))
            page = self._page(page.children[child])
        self._leaf = page
        return page

    def settle(self) -> None:
        """Write the changed pages: split those that are too large, and delete the empty ones."""
        root, pieces = self._pages.get(self.number), self._pieces
        if root is None or not root.is_changed:
            return
        top = self._store(root)
        while len(top) > 1:
            top = self._store_upper(top, None)
        if not top:
            pieces.put(self.number, self._kind)
        elif (number := top[0][0]) != self.number:
            pieces.put(self.number, _read(pieces, number))
            pieces.put(number, None)
        self._pages, self._leaf = {}, None

    def _store(self, page: _Page) -> list[Child]:
        """Write a changed page and those below it; return the pages that take its place."""
        self._pieces.put(page.number, None)
        if not page.children:
            return self._store_leaves(page.rows, page.number)
        children: list[Child] = []
        for number, count in zip(page.children, page.counts, strict=True):
            child = self._pages.get(number)
            children += self._store(child) if child is not None and child.is_changed else [(number, count)]
        return self._store_upper(children, page.number)

    def _store_leaves(self, rows: list[bytes], number: int) -> list[Child]:
        size = sum(map(len, rows)) + len(rows)
        cuts = {0, len(rows)}
        if size > JSON_PIECE_BYTES:
            ends, count = list(accumulate(map((1).__add__, map(len, rows)))), size // JSON_PIECE_BYTES + 1
            # Split before the row that straddles each boundary, or after it if it is the first row.
            cuts.update(bisect_left(ends, size * each // count) or 1 for each in range(1, count))
        return [
            (
                self._put(self._kind + b"\n".join(rows[low:high]), number if len(cuts) == 2 else None),
                high - low,
            )
            for low, high in pairwise(sorted(cuts))
        ]

    def _store_upper(self, children: list[Child], number: int | None) -> list[Child]:
        if len(children) <= 1:
            return children
        count, stored = -(-len(children) // JSON_PAGE_CHILDREN_MAX), []
        for each in range(count):
            own = children[len(children) * each // count : len(children) * (each + 1) // count]
            fields = list(chain.from_iterable(own))
            piece = UPPER_PAGE + struct.pack(f">{len(fields)}Q", *fields)
            stored.append((self._put(piece, number if count == 1 else None), sum(fields[1::2])))
        return stored

    def _put(self, piece: bytes, number: int | None) -> int:
        """Write a page and return its number, allocating a new number if `number` is None."""
        number = number or self._pieces.new_number()
        self._pieces.put(number, piece)
        return number
