"""Rebuilds FT.CREATE from the RESP2 reply that Redis, valkey-search or redraft gives to FT.INFO.

Options that redraft lacks are rebuilt too, so that the cluster rejects them by name.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import chain
from typing import Any, Final

_INDEX_OPTIONS: Final = {
    b"KEY_TYPE": (b"ON", None),
    b"PREFIXES": (b"PREFIX", [b""]),
    **dict.fromkeys((b"DEFAULT_LANGUAGE", b"LANGUAGE"), (b"LANGUAGE", b"english")),
    **dict.fromkeys((b"STOPWORDS_LIST", b"STOP_WORDS"), (b"STOPWORDS", None)),
    b"SCORE_FIELD": (b"SCORE_FIELD", b""),
    b"FILTER": (b"FILTER", b""),
    b"LANGUAGE_FIELD": (b"LANGUAGE_FIELD", b"__language"),
    b"PAYLOAD_FIELD": (b"PAYLOAD_FIELD", b"__payload"),
    b"PUNCTUATION": (b"PUNCTUATION", rb""",.<>{}[]"':;!@#$%^&*()-+=~/\|?"""),
    b"MIN_STEM_SIZE": (b"MINSTEMSIZE", 4),
}
"""Each entry of the reply has a keyword in FT.CREATE, and a default that needs no keyword."""
_FIELD_FLAGS: Final = (
    b"CASESENSITIVE NOSTEM NO_STEM WITHSUFFIXTRIE WITH_SUFFIX_TRIE INDEXEMPTY INDEXMISSING "
    b"SORTABLE UNF NOINDEX"
).split()
_VECTOR_OPTIONS: Final = {
    b"DATA_TYPE": b"TYPE",
    b"DIMENSIONS": b"DIM",
    **{name: name for name in (b"DIM", b"DISTANCE_METRIC", b"M", b"EF_CONSTRUCTION")},
}


def create_command(reply: Any) -> list[Any] | None:
    """Return the FT.CREATE command, or None if the reply is an error or lacks a part of the definition."""
    try:
        info = _entries(reply)
        info |= _entries(info[b"INDEX_DEFINITION"])
        words = [b"FT.CREATE", info[b"INDEX_NAME"], b"SCORE", float(info.get(b"DEFAULT_SCORE", 0))]
        info[b"PREFIXES"] = info.get(b"PREFIXES") or [b""]
        for name, (keyword, default) in _INDEX_OPTIONS.items():
            if (value := info.get(name, default)) != default:
                words += (keyword, len(value), *value) if isinstance(value, list) else (keyword, value)
        fields = chain.from_iterable(_field_words(_entries(each)) for each in info[b"ATTRIBUTES"])
        return [*words, *info.get(b"INDEX_OPTIONS", ()), b"SCHEMA", *fields]
    except (AttributeError, LookupError, TypeError, ValueError):
        return None


def _field_words(field: dict[bytes, Any]) -> Iterator[Any]:
    yield from (field[b"IDENTIFIER"], b"AS", field[b"ATTRIBUTE"], field[b"TYPE"])
    if b"INDEX" in field:  # Valkey nests the parameters of a vector.
        field |= _entries(field[b"INDEX"])
        field |= _entries(field[b"ALGORITHM"])
    if field[b"TYPE"] == b"VECTOR":
        pairs = [(keyword, field[name]) for name, keyword in _VECTOR_OPTIONS.items() if name in field]
        yield from (field.get(b"NAME") or field[b"ALGORITHM"], 2 * len(pairs), *chain(*pairs))
    elif field[b"TYPE"] == b"TEXT":
        yield from (b"WEIGHT", float(field.get(b"WEIGHT", 1)))
    elif field.get(b"SEPARATOR"):
        yield from (b"SEPARATOR", field[b"SEPARATOR"])
    yield from (flag.replace(b"_", b"") for flag in _FIELD_FLAGS if field.get(flag) == b"1")


def _entries(reply: list[Any]) -> dict[bytes, Any]:
    """Return the values by upper-case name.  Valkey gives a flag the value 0 or 1, and Redis does not."""
    entries, rest = {}, reply[::-1]
    while rest:
        name = rest.pop().upper()
        entries[name] = b"1" if name in _FIELD_FLAGS and rest[-1:] not in ([b"0"], [b"1"]) else rest.pop()
    return entries
