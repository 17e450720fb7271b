"""What FT.SEARCH, FT.AGGREGATE and FT.INFO ask of each group, and what the groups answer.

The names of these attributes are a wire format.
"""

from __future__ import annotations

from msgspec import Struct

from redraft.search.query import Query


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
