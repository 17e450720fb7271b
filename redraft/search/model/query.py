"""A parsed query, with its parameters filled in and its fields checked against the definition.

Queries travel between nodes, so the names of these classes and attributes are a wire format.
"""

from __future__ import annotations

from typing import Literal

from msgspec import Struct


class _Clause(Struct, frozen=True, tag=True, omit_defaults=True, kw_only=True):
    weight: float = 1.0
    """The clause's contribution to a document's score is multiplied by this."""


class Word(Struct, frozen=True, array_like=True):
    """A tag or a word of a text, without escapes.  Its case is folded unless the field is case-sensitive."""

    text: str
    kind: Literal["exact", "stemmed", "prefix", "suffix", "infix", "wildcard", "fuzzy"] = "exact"
    edits: int = 0
    """A fuzzy word matches within this Levenshtein distance."""


class Tags(_Clause, frozen=True):
    """Matches documents that have any of some tags."""

    field: bytes
    tags: tuple[Word, ...]


class Range(_Clause, frozen=True):
    """Matches numbers from `low` to `high`.  An exclusive bound is replaced by the neighboring double."""

    field: bytes
    low: float
    high: float


class Term(_Clause, frozen=True):
    """Matches documents that have a word in any of some text fields."""

    fields: tuple[bytes, ...]
    word: Word


class Missing(_Clause, frozen=True):
    """Matches documents that lack a field."""

    field: bytes


class VectorRange(_Clause, frozen=True):
    """Matches vectors within a distance, which becomes the result's attribute `alias`."""

    field: bytes
    vector: bytes
    radius: float
    alias: bytes | None = None


class And(_Clause, frozen=True):
    """Matches what all clauses match, and so everything if there are none.

    With `slop`, at most that many other words may lie between the matching ones.  A phrase is in order and
    has a slop of 0.
    """

    clauses: tuple[Clause, ...]
    slop: int | None = None
    in_order: bool = False


class Or(_Clause, frozen=True):
    """Matches what any clause matches, and so nothing if there are none."""

    clauses: tuple[Clause, ...]


class Not(_Clause, frozen=True):
    """Matches the documents that a clause does not."""

    clause: Clause


class Maybe(_Clause, frozen=True):
    """Matches all documents, and raises the score of those that a clause matches."""

    clause: Clause


Clause = Tags | Range | Term | Missing | VectorRange | And | Or | Not | Maybe


class Nearest(Struct, frozen=True):
    """Keeps the `count` matches that are nearest to a vector.  The distance becomes the attribute `alias`."""

    field: bytes
    vector: bytes
    count: int
    alias: bytes


class Query(Struct, frozen=True):
    """A query is a filter, perhaps followed by a search for the nearest neighbors among its matches."""

    filter: Clause
    nearest: Nearest | None = None
    language: str = "english"


def distance_aliases(part: Query | Clause | Nearest | None) -> list[bytes]:
    """Return the names under which a query, or a part of it, yields distances."""
    match part:
        case Query():
            return distance_aliases(part.nearest) + distance_aliases(part.filter)
        case And() | Or():
            return [alias for clause in part.clauses for alias in distance_aliases(clause)]
        case Not() | Maybe():
            return distance_aliases(part.clause)
    return [part.alias] if isinstance(part, Nearest | VectorRange) and part.alias is not None else []
