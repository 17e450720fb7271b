"""A parsed query, with its parameters filled in and its fields checked against the definition.

Queries travel between nodes, so the names of these classes and attributes are a wire format.
"""

from __future__ import annotations

from typing import Literal

from msgspec import Struct


class _Clause(Struct, frozen=True, tag=True, omit_defaults=True, kw_only=True):
    weight: float = 1.0
    """The factor applied to the clause's contribution to a document's score."""


class Word(Struct, frozen=True, array_like=True):
    """A tag or a word of a text, without escapes.  Its case is folded unless the field is case-sensitive."""

    text: str
    kind: Literal["exact", "stemmed", "prefix", "suffix", "infix", "wildcard", "fuzzy"] = "exact"
    edits: int = 0
    """The largest Levenshtein distance at which a fuzzy word matches."""


class Tags(_Clause, frozen=True):
    """A clause that matches documents with any of the given tags."""

    field: bytes
    tags: tuple[Word, ...]


class Range(_Clause, frozen=True):
    """A clause that matches numbers from `low` to `high`, inclusive.

    The parser replaces an exclusive bound with the adjacent double.
    """

    field: bytes
    low: float
    high: float


class Circle(_Clause, frozen=True):
    """A clause that matches the positions within a distance of a point."""

    field: bytes
    longitude: float
    latitude: float
    radius_m: float


class Term(_Clause, frozen=True):
    """A clause that matches documents with a word in any of the given text fields."""

    fields: tuple[bytes, ...]
    word: Word


class Missing(_Clause, frozen=True):
    """A clause that matches documents that lack a field."""

    field: bytes


class VectorRange(_Clause, frozen=True):
    """A clause that matches vectors within `radius`.  Results report the distance under the name `alias`."""

    field: bytes
    vector: bytes
    radius: float
    alias: bytes | None = None


class And(_Clause, frozen=True):
    """The intersection of clauses.  An empty intersection matches every document.

    `slop` limits the number of other words between the matching words.  A phrase is in order and has a slop
    of 0.
    """

    clauses: tuple[Clause, ...]
    slop: int | None = None
    in_order: bool = False


class Or(_Clause, frozen=True):
    """The union of clauses.  An empty union matches nothing."""

    clauses: tuple[Clause, ...]


class Not(_Clause, frozen=True):
    """A clause that matches the documents that its subclause doesn't match."""

    clause: Clause


class Maybe(_Clause, frozen=True):
    """An optional clause (`~`), which matches all documents but boosts those that match its subclause."""

    clause: Clause


Clause = Tags | Range | Circle | Term | Missing | VectorRange | And | Or | Not | Maybe


class Nearest(Struct, frozen=True):
    """A KNN search for the `count` matches nearest to a vector.  Results report the distance as `alias`."""

    field: bytes
    vector: bytes
    count: int
    alias: bytes


class Query(Struct, frozen=True):
    """A filter, optionally followed by a nearest-neighbor search among its matches."""

    filter: Clause
    nearest: Nearest | None = None
    language: str = "english"


def distance_aliases(part: Query | Clause | Nearest | None) -> list[bytes]:
    """Return the aliases of all vector distances that a query or clause adds to its results."""
    match part:
        case Query():
            return distance_aliases(part.nearest) + distance_aliases(part.filter)
        case And() | Or():
            return [alias for clause in part.clauses for alias in distance_aliases(clause)]
        case Not() | Maybe():
            return distance_aliases(part.clause)
    return [part.alias] if isinstance(part, Nearest | VectorRange) and part.alias is not None else []
