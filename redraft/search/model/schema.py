"""The definition of an index, which is all that the cluster stores of it.

The names of these attributes are a stored format.  A new attribute needs a default.
"""

from __future__ import annotations

from typing import Literal

from msgspec import Struct


class _Field(Struct, frozen=True, kw_only=True, omit_defaults=True):
    name: bytes
    """Queries refer to the field by this name."""
    source: bytes
    """The value comes from this hash field or JSON path."""
    is_sortable: bool = False
    is_unnormalized: bool = False
    """UNF was given, so sorting does not fold the case of the value."""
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


Field = TagField | NumericField | TextField | VectorField


class Definition(Struct, frozen=True, omit_defaults=True):
    """A definition says which keys of database 0 an index covers, and what it takes from them."""

    name: bytes
    fields: tuple[Field, ...]
    id: int = 0
    """The cluster never gives this number to another definition, and FT.ALTER assigns a new one."""
    on_json: bool = False
    prefixes: tuple[bytes, ...] = (b"",)
    language: str = "english"
    stop_words: tuple[bytes, ...] | None = None
    """None stands for the default list."""
    score: float = 1.0
    score_field: bytes | None = None
    options: tuple[bytes, ...] = ()
    """These are the flags of FT.CREATE, such as NOFREQS, in upper case."""
    aliases: tuple[bytes, ...] = ()

    def field(self, name: bytes) -> Field | None:
        """Return the field that queries know by a name, if there is one."""
        return next((field for field in self.fields if field.name == name), None)
