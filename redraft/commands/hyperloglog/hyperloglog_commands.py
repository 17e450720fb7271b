"""PFADD, PFCOUNT and PFMERGE: estimate the number of distinct elements."""

from __future__ import annotations

from typing import Final

from redraft.base.apply_format import OPENED_SKETCH_BYTES, SKETCH_VISITS
from redraft.base.resp import CommandError
from redraft.commands.context import Context
from redraft.commands.hyperloglog.sketch import Sketch, count, is_sketch
from redraft.commands.reply import OK, ONE, ZERO, integer
from redraft.commands.strings.string_commands import find_string
from redraft.commands.strings.string_value import is_raw
from redraft.storage.engine.value_record import edited_body, with_body_of

_NOT_A_SKETCH: Final = b"WRONGTYPE Key is not a valid HyperLogLog string value."


def _find(ctx: Context, key: bytes) -> tuple[bytes, Sketch] | None:
    """Return a key's record and HyperLogLog, or None if it is missing.

    Raises CommandError for other values.
    """
    found = find_string(ctx, key)
    if found is None:
        return None
    if not is_sketch(found[1]):
        raise CommandError(_NOT_A_SKETCH)
    return found[0], Sketch(found[1])


def _find_all(ctx: Context, keys: list[bytes]) -> list[tuple[bytes, Sketch] | None]:
    """Return the sketches of several keys; raises CommandError.

    As in Redis, a corrupt sketch is reported before an invalid key that comes after it.
    """
    ctx.keyspace.budget.visit(len(keys) * SKETCH_VISITS)
    ctx.keyspace.budget.build(len(keys) * OPENED_SKETCH_BYTES)
    found: list[tuple[bytes, Sketch] | None] = []
    for key in keys:
        try:
            found.append(_find(ctx, key))
        except CommandError:
            for _, sketch in filter(None, found):
                sketch.values()
            raise
    return found


def _put(ctx: Context, key: bytes, record: bytes, sketch: Sketch) -> None:
    ctx.keyspace.put(ctx.slot_of(key), key, with_body_of(record, edited_body(bytes(sketch))))


def pfadd(ctx: Context, args: list[bytes]) -> bytes:
    """PFADD key [element ...]."""
    found = _find(ctx, args[1])
    record, sketch = found if found is not None else (b"$", Sketch())
    changed = sketch.add(args[2:], ctx.keyspace.settings.hll_sparse_max_bytes)
    if changed or found is None:
        sketch.invalidate_cache()
    elif is_raw(record):
        return ZERO
    _put(ctx, args[1], record, sketch)
    return ONE if changed or found is None else ZERO


def pfcount(ctx: Context, args: list[bytes]) -> bytes:
    """PFCOUNT key [key ...].

    When executed in a log entry, PFCOUNT of one key caches the estimate in the value.  A plain read cannot.
    """
    found = [each for each in _find_all(ctx, args[1:]) if each is not None]
    if not found:
        return ZERO
    record, sketch = found[0]
    single = len(args) == 2
    elements = sketch.cached if single else None
    if elements is None:
        elements = count([each for _, each in found])
        if single:
            sketch.cache(elements)
    elif is_raw(record):
        return integer(elements)
    if single and ctx.write:
        _put(ctx, args[1], record, sketch)
    return integer(elements)


def pfmerge(ctx: Context, args: list[bytes]) -> bytes:
    """PFMERGE destkey [sourcekey ...]."""
    own, *sources = _find_all(ctx, args[1:])
    record, sketch = own if own is not None else (b"$", Sketch())
    sketch.merge(
        [source[1] for source in sources if source is not None],
        ctx.keyspace.settings.hll_sparse_max_bytes,
    )
    _put(ctx, args[1], record, sketch)
    return OK
