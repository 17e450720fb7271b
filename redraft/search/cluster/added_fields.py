"""Decides when an index can take FT.ALTER's fields in place, and which queries must wait for them."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from msgspec import Struct
from msgspec.structs import astuple, replace

from redraft.search.index.filters import filter_inputs
from redraft.search.model.query import Term
from redraft.search.model.schema import Definition, Field, TextField
from redraft.search.model.selection import Selection


def extends(new: Definition, old: Definition) -> bool:
    """Return whether a later definition differs from an earlier one only by appended fields."""
    shortened = replace(new, id=old.id, aliases=old.aliases, fields=new.fields[: len(old.fields)])
    is_longer = old.keeps_values and new.id > old.id and len(new.fields) > len(old.fields)
    return is_longer and shortened == old and filter_inputs(new) == filter_inputs(old)


def needs_any(selection: Selection, fields: Sequence[Field]) -> bool:
    """Return whether a selection names one of `fields`, or has scores that one of them changes."""
    has_text = any(isinstance(field, TextField) and field.is_indexed for field in fields)
    named = {selection.sort_by, selection.tags_of}
    for part in _parts(selection):
        if isinstance(part, Term):
            if has_text and selection.scorer and selection.limit:
                return True
            named.update(part.fields)
        named.add(getattr(part, "field", None))
    return any(field.name in named for field in fields)


def _parts(selection: Struct) -> Iterator[Struct]:
    pending: list[object] = [selection]
    while pending:
        if isinstance(part := pending.pop(), Struct):
            yield part
            pending += astuple(part)
        elif isinstance(part, tuple):
            pending += part
