"""What FT.SEARCH, FT.AGGREGATE and FT.INFO ask of each group, and what the groups answer.

The names of these attributes are a wire format.
"""

from __future__ import annotations

import heapq
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from itertools import islice
from operator import add
from typing import Any, Final

from msgspec import Struct
from msgspec.structs import astuple, replace

from redraft.search.model.query import Query

BLOCK_ROWS: Final = 1024
_INVERTED: Final = bytes(reversed(range(256)))


class TextStatistics(Struct):
    """Scores depend on these totals, which are added up over all groups."""

    documents: int = 0
    words: float = 0.0
    documents_with: dict[str, int] = {}
    """For each term of the query, this is the number of documents that contain it."""


class Selection(Struct, frozen=True, omit_defaults=True):
    """A selection asks for the number of matches and for the first `limit` of them.

    Matches are ordered by `sort_by`, with missing values last, or else by descending score.  Ties are ordered
    by key, so the answer does not depend on the replica or on how the keys are divided into groups.
    """

    query: Query
    limit: int
    sort_by: bytes | None = None
    """This names a field or a distance."""
    is_descending: bool = False
    scorer: str | None = None
    """None means that scores are not needed."""
    statistics: TextStatistics | None = None
    """None lets a group use its own statistics."""
    keys: tuple[bytes, ...] | None = None
    """Only these keys can match (INKEYS)."""
    loads: tuple[bytes, ...] = ()
    """These hash fields or JSON paths are read from each hit."""
    loads_all: bool = False
    """All fields of a hash are read, or a whole JSON document under the name `$`."""
    tags_of: bytes | None = None
    """The keys of the hits are all tags of this field, instead of the documents that match."""


class Hit(Struct, array_like=True, gc=False):
    """A hit is a matching document."""

    key: bytes
    score: float = 0.0
    sort_value: float | bytes | None = None
    distances: dict[bytes, float] = {}
    """The distances from the query's vectors are stored under their aliases."""
    values: dict[bytes, bytes] = {}
    """The loaded values are stored under their hash field or path, as the text that FT.SEARCH returns."""


class Found(Struct):
    """The answer to a selection, from one group or merged from all."""

    total: int
    hits: list[Hit]
    statistics: TextStatistics | None = None


class Figures(Struct):
    """FT.INFO reports these figures, which can be added up over the groups."""

    documents: int = 0
    memory_bytes: int = 0
    vector_bytes: int = 0
    pending: int = 0
    """This many keys have yet to be read."""
    failures: int = 0
    """This many of the existing keys could not be indexed."""
    last_failure: tuple[bytes, str] = (b"", "")
    """This is the key and the reason of a recent failure."""

    def __add__(self, other: Figures) -> Figures:
        sums = Figures(*map(add, astuple(self)[:-1], astuple(other)[:-1]))
        return replace(sums, last_failure=max(self.last_failure, other.last_failure))


def add_statistics(parts: list[TextStatistics]) -> TextStatistics:
    """Return the totals of several groups."""
    terms = sum((Counter(part.documents_with) for part in parts), Counter[str]())
    return TextStatistics(
        sum(part.documents for part in parts), sum(part.words for part in parts), dict(terms)
    )


def rank(value: float | bytes | None, is_descending: bool) -> tuple[bool, float | bytes | None]:
    """Return a key that sorts values in a direction, with missing ones last."""
    if value is None or not is_descending:
        return value is None, value
    if isinstance(value, bytes):  # The terminator and its escape put a string after those that it begins.
        return False, (value.replace(b"\0", b"\0\1") + b"\0\0").translate(_INVERTED)
    return False, -value


def blocks(items: Iterable[Any], pause: Callable[[], None]) -> Iterator[list[Any]]:
    """Yield items in lists, with a pause after each list."""
    remaining = iter(items)
    while block := list(islice(remaining, BLOCK_ROWS)):
        yield block
        pause()


def merge(selection: Selection, founds: list[Found], pause: Callable[[], None] = lambda: None) -> Found:
    """Return the final answer, given the answers of all groups, even if there is only one."""

    def order(hit: Hit) -> tuple[object, bytes]:
        return -hit.score if selection.sort_by is None else rank(
            hit.sort_value, selection.is_descending
        ), hit.key

    total, runs = sum(found.total for found in founds), [found.hits for found in founds if found.hits]
    if nearest := selection.query.nearest:
        total = min(total, nearest.count)
        by_distance = heapq.merge(*runs, key=lambda hit: (hit.distances[nearest.alias], hit.key))
        runs = [sorted(block, key=order) for block in blocks(islice(by_distance, total), pause)]
    first = islice(heapq.merge(*runs, key=order), min(total, selection.limit))
    return Found(total, [hit for block in blocks(first, pause) for hit in block])
