"""Evaluates an index's FILTER, which decides from a key and its contents whether the index covers it."""

from __future__ import annotations

from collections.abc import Callable
from functools import lru_cache

from redraft.base.resp import CommandError
from redraft.search.expressions.compiler import Compiler, Expression
from redraft.search.expressions.values import KEY, Row, number_or_text
from redraft.search.model.limits import INDEXES_MAX
from redraft.search.model.schema import Definition, NumericField


@lru_cache(maxsize=INDEXES_MAX)
def _compiled(text: bytes) -> tuple[Expression, set[bytes]]:
    names: set[bytes] = set()
    return Compiler(names.add, lambda: None).compile(text), names


def filter_inputs(definition: Definition) -> dict[bytes, tuple[bytes, bool]]:
    """Map each property of the filter to (source, is_numeric).  Raise CommandError for an invalid filter."""
    if definition.filter is None:
        return {}
    fields = {name: definition.field(name) for name in _compiled(definition.filter)[1] - {KEY}}
    return {
        name: (field.source if field else name, isinstance(field, NumericField))
        for name, field in fields.items()
    }


def passes_filter(definition: Definition, key: bytes, load: Callable[[bytes], bytes | None]) -> bool:
    """Return whether the filter is true for a document.  An error, such as a missing value, means no."""
    assert definition.filter is not None
    row: Row = {KEY: key}
    for name, (source, is_numeric) in filter_inputs(definition).items():
        if (text := load(source)) is not None:
            row[name] = number_or_text(text) if is_numeric else text
    try:
        return bool(_compiled(definition.filter)[0](row))
    except CommandError:
        return False
