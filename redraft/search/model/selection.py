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
ALL_MATCHES: Final = b"\0"
"""A prefix for a JSON path in `Selection.loads`, which asks for an array of all its matches."""
_INVERTED: Final = bytes(reversed(range(256)))

Windows = dict[int, list[tuple[int, int]]]
"""Maps groups to half-open ranges of ranks among their own hits."""


class TextStatistics(Struct):
    """The corpus statistics that text scores depend on.  They are summed over all groups."""

    documents: int = 0
    words: float = 0.0
    documents_with: dict[str, int] = {}
    """Maps each term of the query to the number of documents that contain it."""


class Selection(Struct, frozen=True, omit_defaults=True):
    """A selection asks for the number of matches and for the first `limit` of them.

    Matches are ordered by `sort_by`, with missing values last, or else by descending score.  Ties are ordered
    by key, so the answer does not depend on the replica or on how the keys are divided into groups.
    """

    query: Query
    limit: int
    sort_by: bytes | None = None
    """The name of the field or vector distance to sort by, or None to sort by score."""
    is_descending: bool = False
    scorer: str | None = None
    """The name of the scoring function, or None if scores aren't needed."""
    statistics: TextStatistics | None = None
    """The cluster-wide statistics to score with, or None to use each group's own."""
    keys: tuple[bytes, ...] | None = None
    """The keys to which INKEYS restricts the search, or None for all keys."""
    loads: tuple[bytes, ...] = ()
    """The hash fields or JSON paths to load for each hit."""
    loads_all: bool = False
    """Whether to load all fields of a hash, or the whole JSON document under the name `$`."""
    tags_of: bytes | None = None
    """The field whose tags FT.TAGVALS lists.  If set, each hit's key is a tag rather than a document."""
    offset: int = 0
    """The number of merged hits that the caller skips, which may lack their values.  Groups never see it."""
    windows: Windows | None = None
    """The hits whose values the groups load, or None for all."""
    neighbors: Selection | None = None
    """The vector query of FT.HYBRID.  Its hits follow the others, and only they have distances."""


class Hit(Struct, array_like=True, gc=False):
    """A document that matches a query."""

    key: bytes
    score: float = 0.0
    sort_value: float | bytes | None = None
    distances: dict[bytes, float] = {}
    """The document's distances from the query's vectors, keyed by alias."""
    values: dict[bytes, bytes] = {}
    """The loaded values, formatted as FT.SEARCH returns them and keyed by hash field or JSON path."""


class Found(Struct):
    """A query's total number of matches and its top hits, from one group or merged from all groups."""

    total: int
    hits: list[Hit]
    statistics: TextStatistics | None = None


class Figures(Struct):
    """The index statistics that FT.INFO reports.  They can be summed over groups."""

    documents: int = 0
    memory_bytes: int = 0
    vector_bytes: int = 0
    pending: int = 0
    """The number of keys that are waiting to be indexed."""
    failures: int = 0
    """The number of existing keys that could not be indexed."""
    last_failure: tuple[bytes, str] = (b"", "")
    """The key and error message of a recent indexing failure."""

    def __add__(self, other: Figures) -> Figures:
        sums = Figures(*map(add, astuple(self)[:-1], astuple(other)[:-1]))
        return replace(sums, last_failure=max(self.last_failure, other.last_failure))


def add_statistics(parts: list[TextStatistics]) -> TextStatistics:
    terms = sum((Counter(part.documents_with) for part in parts), Counter[str]())
    return TextStatistics(
        sum(part.documents for part in parts), sum(part.words for part in parts), dict(terms)
    )


def rank(value: float | bytes | None, is_descending: bool) -> tuple[bool, float | bytes | None]:
    """Return a sort key for ascending or descending order that puts missing values last."""
    if value is None or not is_descending:
        return value is None, value
    if isinstance(value, bytes):  # The terminator makes a prefix sort after its extensions.
        return False, (value.replace(b"\0", b"\0\1") + b"\0\0").translate(_INVERTED)
    return False, -value


def blocks(items: Iterable[Any], pause: Callable[[], None]) -> Iterator[list[Any]]:
    """Yield `items` in batches, calling `pause` after each batch."""
    remaining = iter(items)
    while block := list(islice(remaining, BLOCK_ROWS)):
        yield block
        pause()


def merge(selection: Selection, founds: list[Found], pause: Callable[[], None] = lambda: None) -> Found:
    """Merge the groups' answers into the final result.  Even a single group's answer needs this step."""

    def order(hit: Hit) -> tuple[object, bytes]:
        return -hit.score if selection.sort_by is None else rank(
            hit.sort_value, selection.is_descending
        ), hit.key

    def only(found: Found, *, neighbors: bool) -> Found:
        hits = [
            hit for block in blocks(found.hits, pause) for hit in block if bool(hit.distances) == neighbors
        ]
        return Found(len(hits), hits)

    if selection.neighbors:
        best = merge(
            replace(selection, neighbors=None), [only(each, neighbors=False) for each in founds], pause
        )
        best.hits += merge(selection.neighbors, [only(each, neighbors=True) for each in founds], pause).hits
        return Found(len(best.hits), best.hits)
    if len(founds) == 1 and not selection.query.nearest:
        return Found(founds[0].total, founds[0].hits)
    total, runs = sum(found.total for found in founds), [found.hits for found in founds if found.hits]
    if nearest := selection.query.nearest:
        total = min(total, nearest.count)
        by_distance = heapq.merge(*runs, key=lambda hit: (hit.distances[nearest.alias], hit.key))
        runs = [sorted(block, key=order) for block in blocks(islice(by_distance, total), pause)]
    first = islice(heapq.merge(*runs, key=order), min(total, selection.limit))
    return Found(total, [hit for block in blocks(first, pause) for hit in block])
