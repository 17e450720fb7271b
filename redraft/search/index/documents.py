"""Extracts the values to index, and the values that a query returns, from hashes and JSON documents.

These functions never block or write, so a call that misses the cache of a disk engine can be retried.
"""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from typing import Any, Final

from msgspec import Struct

from redraft.accel.doubles import double_text
from redraft.base.apply_format import JSON_BYTES_PER_STEP
from redraft.base.resp import CommandError
from redraft.commands.context import Context
from redraft.commands.hashes.fields import Fields, find_hash
from redraft.commands.json.document import Document as Json
from redraft.commands.json.paths.path import parse_path
from redraft.commands.json.paths.values import ARRAYS, NUMBERS, Value, Work
from redraft.commands.sorted_sets.scores import parse_score
from redraft.search.index.filters import passes_filter
from redraft.search.index.vectors import vector_from_bytes, vector_from_json
from redraft.search.model.limits import (
    DOCUMENT_STEPS_MAX,
    FIELD_BYTES_MAX,
    FIELD_VALUES_MAX,
    LOADED_FIELDS_MAX,
)
from redraft.search.model.places import geohash_of
from redraft.search.model.schema import Definition, Field, GeoField, NumericField, TagField, VectorField
from redraft.search.model.selection import ALL_MATCHES, Selection
from redraft.search.model.words import decode

_POSITION_STEPS: Final = 20
_TOO_LARGE: Final = f"A field is limited to {FIELD_VALUES_MAX} values and {FIELD_BYTES_MAX} bytes"


class Document(Struct, gc=False):
    """The values to index for one key, or the reason why the key can't be indexed."""

    values: list[tuple[Any, ...] | None]
    """The strings, numbers or vectors of each field in schema order, with None for a missing field."""
    score: float = 1.0
    failure: str = ""


FILTERED_OUT: Final = Document([], failure="The index's FILTER excludes the document")
"""Stands for a hash that may pass the filter once a field expires, so that the index tracks that time."""


def read_document(ctx: Context, definition: Definition, key: bytes) -> Document | None:
    """Return the document of a key, or None if the key is missing, has another type or is filtered out."""
    if (stored := _find(ctx, definition, key)) is None:
        return None
    try:
        if isinstance(stored, Json):
            stored.work.steps_left = DOCUMENT_STEPS_MAX
        if definition.filter is not None and not passes_filter(definition, key, partial(_load, stored)):
            may_enter = isinstance(stored, Fields) and stored.next_deadline_ms is not None
            return FILTERED_OUT if may_enter else None
        if isinstance(stored, Fields):
            work = Work(DOCUMENT_STEPS_MAX)
            values = [_from_hash(field, stored.get(field.source), work) for field in definition.fields]
        else:
            values = [_from_json(field, stored) for field in definition.fields]
        score = parse_score(_load(stored, definition.score_field) or b"") if definition.score_field else None
    except ValueError as failure:
        return Document([], failure=str(failure))
    except CommandError:
        return Document([], failure="The indexed fields are too large together")
    if not definition.keeps_values:
        return Document([])
    return Document(values, definition.score if score is None or abs(score) > 1e38 else score)


def load_values(ctx: Context, definition: Definition, key: bytes, selection: Selection) -> dict[bytes, bytes]:
    """Return the values that a selection loads from a key, without those that are missing or null."""
    if (stored := _find(ctx, definition, key)) is None:
        return {}
    values = _load_all(stored) if selection.loads_all else {}
    for source in selection.loads:
        if (value := _load(stored, source)) is not None:
            values[source] = value
    return values


def _find(ctx: Context, definition: Definition, key: bytes) -> Fields | Json | None:
    with suppress(CommandError):  # The key has another type.
        return Json.find(ctx, key, Work()) if definition.on_json else find_hash(ctx, key)
    return None


def _from_hash(field: Field, text: bytes | None, work: Work) -> tuple[Any, ...] | None:
    if text is None:
        return None
    work.spend(len(text) // JSON_BYTES_PER_STEP)
    if isinstance(field, VectorField):
        return (vector_from_bytes(field, text),)
    _check_size(field, text)
    if isinstance(field, GeoField):
        return (geohash_of(text),)
    if not isinstance(field, NumericField):
        return (decode(text),)
    if (number := parse_score(text)) is None:
        raise ValueError(f"Invalid numeric value: {repr(text[:64])[1:]}")
    return (number,)


def _from_json(field: Field, stored: Json) -> tuple[Any, ...] | None:
    """Return the matches of a field's path, or the elements of its only match.  Nulls are skipped."""
    path = parse_path(field.source, Work())
    if not (values := path.values(stored.root, stored.work)):
        return None
    if len(values) == 1:
        (only,) = values
        if isinstance(field, TagField) and isinstance(only, bool):
            return ("true" if only else "false",)
        if isinstance(only, ARRAYS) and (
            not isinstance(field, VectorField)
            or (path.steps is None and len(only) and isinstance(only[0], ARRAYS))
        ):
            values = list(only)
    if len(values) > FIELD_VALUES_MAX:
        raise ValueError(_TOO_LARGE)
    return _typed(field, [value for value in values if value is not None], stored.work)


def _typed(field: Field, values: list[Value], work: Work) -> tuple[Any, ...]:
    if isinstance(field, VectorField):
        return tuple(vector_from_json(field, value) for value in values)
    if isinstance(field, NumericField):
        if any(type(value) not in NUMBERS for value in values):
            raise ValueError("Invalid JSON type: a NUMERIC field takes only numbers and nulls")
        return tuple(map(float, values))
    if any(type(value) is not str for value in values):
        raise ValueError("Invalid JSON type: a GEO, TAG or TEXT field takes only strings and nulls")
    _check_size(field, "".join(values).encode())
    if isinstance(field, GeoField):
        work.spend(_POSITION_STEPS * len(values))
        return tuple(geohash_of(value.encode()) for value in values)
    return tuple(values)


def _check_size(field: Field, text: bytes) -> None:
    separator = field.separator if isinstance(field, TagField) else b""
    if len(text) > FIELD_BYTES_MAX or (separator and text.count(separator) >= FIELD_VALUES_MAX):
        raise ValueError(_TOO_LARGE)


def _load_all(stored: Fields | Json) -> dict[bytes, bytes]:
    if isinstance(stored, Json):
        return {b"$": stored.expand(stored.item)}
    if stored.member_count > LOADED_FIELDS_MAX:
        raise CommandError(b"ERR A result has more than %d fields: name those to return" % LOADED_FIELDS_MAX)
    names, values, field_at = stored.columns()
    return {name[field_at:]: value for name, value in zip(names, values, strict=True)}


def _load(stored: Fields | Json, source: bytes) -> bytes | None:
    """Return a hash field, or the first match of a path.  An invalid path has no match."""
    if isinstance(stored, Fields):
        return stored.get(source)
    try:
        path = parse_path(source.removeprefix(ALL_MATCHES), Work())
    except CommandError:
        return None
    matches = path.values(stored.root, stored.work)
    if matches and source.startswith(ALL_MATCHES):
        return stored.expand(stored.outline_all(matches))
    match next(iter(matches), None):
        case None:
            return None
        case str(text):
            return text.encode()
        case int(integer):  # Booleans are returned as 1 and 0.
            return b"%d" % integer
        case float(number):
            return double_text(number)
        case container:
            return stored.expand(stored.outline(container))
