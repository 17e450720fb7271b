"""The definition of an index, which is the only part of an index that the cluster persists.

The attribute names are part of the stored format.  A new attribute needs a default.
"""

from __future__ import annotations

from typing import Literal

from msgspec import Struct


class _Field(Struct, frozen=True, kw_only=True, omit_defaults=True):
    name: bytes
    """The name by which queries refer to the field."""
    source: bytes
    """The hash field or JSON path that the value is read from."""
    is_sortable: bool = False
    is_unnormalized: bool = False
    """Whether the UNF option was given, which makes sorting case-sensitive."""
    is_indexed: bool = True
    indexes_empty: bool = False
    indexes_missing: bool = False
    has_suffix_trie: bool = False


class TagField(_Field, frozen=True, tag="TAG"):
    """A tag field holds strings that match only as a whole."""

    separator: bytes = b""
    is_case_sensitive: bool = False


class NumericField(_Field, frozen=True, tag="NUMERIC"):
    """A numeric field holds doubles, which are matched by range."""


class GeoField(_Field, frozen=True, tag="GEO"):
    """A geo field holds positions, which are matched by their distance from a point."""


class TextField(_Field, frozen=True, tag="TEXT"):
    """A text field is split into words, which are matched by their stems and scored."""

    weight: float = 1.0
    is_stemmed: bool = True


class VectorField(_Field, frozen=True, tag="VECTOR"):
    """A vector field is always searched exactly, so `algorithm` and `tuning` only appear in FT.INFO."""

    dimensions: int
    metric: Literal["COSINE", "L2", "IP"]
    element: Literal["FLOAT32", "FLOAT64", "FLOAT16", "BFLOAT16", "INT8", "UINT8"] = "FLOAT32"
    algorithm: str = "FLAT"
    tuning: tuple[tuple[bytes, bytes], ...] = ()


Field = TagField | NumericField | GeoField | TextField | VectorField


class Definition(Struct, frozen=True, omit_defaults=True):
    """An index definition: which keys of database 0 the index covers, and which of their fields."""

    name: bytes
    fields: tuple[Field, ...]
    id: int = 0
    """A cluster-wide id for this version of the schema.  Ids aren't reused, and FT.ALTER assigns a new id."""
    on_json: bool = False
    prefixes: tuple[bytes, ...] = (b"",)
    language: str = "english"
    stop_words: tuple[bytes, ...] | None = None
    """The index's stop words, or None for the default list."""
    score: float = 1.0
    score_field: bytes | None = None
    options: tuple[bytes, ...] = ()
    """The flags given to FT.CREATE, such as NOFREQS, in upper case."""
    aliases: tuple[bytes, ...] = ()
    filter: bytes | None = None
    """The expression that must be true of a document for the index to cover it."""

    @property
    def keeps_values(self) -> bool:
        """False for a negated id, which asks for a temporary index that only lists the documents' keys."""
        return self.id >= 0

    def field(self, name: bytes) -> Field | None:
        return next((field for field in self.fields if field.name == name), None)
