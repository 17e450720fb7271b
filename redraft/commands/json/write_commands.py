"""The JSON commands that set and delete values, and those that change booleans and strings."""

from __future__ import annotations

import math
from typing import Final

from redraft.base.apply_format import JSON_MERGE_STEPS, Format
from redraft.base.resp import CommandError
from redraft.commands.context import Context
from redraft.commands.errors import SYNTAX, wrong_arity
from redraft.commands.gates import EFFECTIVE_OPTIONS
from redraft.commands.json import text
from redraft.commands.json.binary_encodings import rounded
from redraft.commands.json.document import DELETED, Argument, Document, outermost
from redraft.commands.json.matches import BOOLEAN, EXPECTED, NUMBER, ROOT, STRING, Kind, Matches, path_at
from redraft.commands.json.paths.path import Path, parse_path
from redraft.commands.json.paths.values import ARRAYS, OBJECTS, Location, Value, Work
from redraft.commands.json.read_commands import string_length
from redraft.commands.reply import NIL, OK, ONE, ZERO, bulk, integer

_NOT_AT_ROOT: Final = b"ERR new objects must be created at the root"
_FLOAT_TYPES: Final = frozenset((b"bf16", b"fp16", b"fp32", b"fp64"))
_ROUNDING_STEPS: Final[Format] = 80

# ---- JSON.SET, JSON.MSET and JSON.MERGE ----


def set_(ctx: Context, args: list[bytes], work: Work) -> bytes:
    """JSON.SET key path value [NX | XX] [FPHA type]."""
    condition = float_type = b""
    rest = map(bytes.lower, args[4:])
    for option in rest:
        if option in {b"nx", b"xx"} and not condition:
            condition = option
        elif option == b"fpha":
            if (float_type := next(rest, b"")) not in _FLOAT_TYPES:
                raise CommandError(b"ERR invalid FPHA type")
        elif option != b"format" or next(rest, None) not in {b"json", b"string"}:
            raise CommandError(SYNTAX)
    key, path, value = args[1:4]
    if float_type and ctx.semantics >= EFFECTIVE_OPTIONS:
        value = text.write(_with_rounded_arrays(Argument(value, work).value, float_type, work))
    return OK if _set(ctx, [key, path, value], work, condition) else NIL[ctx.proto]


def _with_rounded_arrays(value: Value, float_type: bytes, work: Work) -> Value:
    """Round the arrays that have only numbers, and a float among them."""
    if not isinstance(value, dict | list):
        return value
    work.spend(len(value) * _ROUNDING_STEPS)
    if isinstance(value, dict):
        return {name: _with_rounded_arrays(each, float_type, work) for name, each in value.items()}
    if set(map(type, value)) - {int} != {float}:
        return [_with_rounded_arrays(each, float_type, work) for each in value]
    numbers = [rounded(each, float_type) for each in value]
    if not all(map(math.isfinite, numbers)):
        raise CommandError(b"ERR value out of range for " + float_type.upper())
    return numbers


def mset(ctx: Context, args: list[bytes], work: Work) -> bytes:
    """JSON.MSET key path value [key path value ...]."""
    if len(args) % 3 != 1:
        raise CommandError(wrong_arity(b"json.mset"))
    for at in range(1, len(args), 3):
        _set(ctx, args[at : at + 3], work)
    return OK


def _set(ctx: Context, words: list[bytes], work: Work, condition: bytes = b"") -> bool:
    """Execute one (key, path, value) of JSON.SET or JSON.MSET, and return whether it wrote anything."""
    document = Document.find(ctx, words[0], work)
    new, path = Argument(words[2], work), parse_path(words[1], work)
    if document is None:
        return condition != b"xx" and _create(ctx, words[0], path, new, work)
    if path.is_root:
        if condition != b"nx":
            document.replace(new.value)
        return condition != b"nx"
    if condition != b"nx" and (locations := outermost(_locations(document, path))):
        new.check_places(locations, work)
        document.change(locations, lambda _old: (new.value, None))
        return True
    return condition != b"xx" and _add(document, path, new)


def _locations(document: Document, path: Path) -> list[Location]:
    return [location for location, _ in path.matches(document.root, document.work)]


def _create(ctx: Context, key: bytes, path: Path, new: Argument, work: Work) -> bool:
    if not path.is_root:
        raise CommandError(_NOT_AT_ROOT)
    Document.new(ctx, key, work).replace(new.value)
    return True


def _add(document: Document, path: Path, new: Argument) -> bool:
    """Add a new object member at a path.  Return False if the member exists or its parent does not."""
    if path.steps is None:
        raise CommandError(b"ERR wrong static path")
    split = path.split_name()
    if split is None:
        if not _locations(document, path):
            raise CommandError(b"ERR array index out of range")
        return False
    parents, name = split

    def add(parent: Value) -> tuple[Value, None]:
        parent[name] = new.value
        return parent, None

    found = parents.matches(document.root, document.work)
    objects: list[tuple[Location, Value]] = [match for match in found if isinstance(match[1], OBJECTS)]
    locations = [location for location, parent in objects if name not in parent]
    if locations:
        new.check_places(locations, document.work, below=1)
    return bool(document.change(locations, add))


def merge(ctx: Context, args: list[bytes], work: Work) -> bytes:
    """JSON.MERGE key path value."""
    if len(args) > 4:
        raise CommandError(SYNTAX)
    document = Document.find(ctx, args[1], work)
    patch, path = Argument(args[3], work), parse_path(args[2], work)
    if document is None:
        _create(ctx, args[1], path, patch, work)
    elif locations := _locations(document, path):
        patch.check_places(locations, work)
        document.change(locations, lambda old: (_merged(old, patch.value, work), None))
    elif not _add(document, path, patch):
        return NIL[ctx.proto]
    return OK


def _merged(target: Value, patch: Value, work: Work) -> Value:
    """Apply a merge patch (RFC 7396) in place."""
    if type(patch) is not dict:
        return patch
    work.spend(JSON_MERGE_STEPS * len(patch))
    if not isinstance(target, OBJECTS):
        target = {}
    for name, value in patch.items():
        if value is not None:
            target[name] = _merged(target.get(name), value, work) if type(value) is dict else value
        elif name in target:
            del target[name]
    return target


# ---- JSON.DEL and JSON.CLEAR ----


def delete(ctx: Context, args: list[bytes], work: Work) -> bytes:
    """JSON.DEL key [path].  As in Redis, deleting the root's last child deletes the key."""
    if len(args) > 3:
        raise CommandError(wrong_arity(args[0].lower()))
    document = Document.find(ctx, args[1], work)
    if document is None:
        return ZERO
    path = path_at(args, 2, work)
    locations = [()] if path.is_root else outermost(_locations(document, path))
    if locations == [()] or 0 < sum(len(each) == 1 for each in locations) == len(document.root):
        document.delete()
    else:
        document.change(locations, lambda _old: (DELETED, None))
    return integer(len(locations))


_CLEARABLE: Final = Kind(
    lambda value: (
        len(value) > 0 if isinstance(value, OBJECTS + ARRAYS) else NUMBER.includes(value) and value != 0
    ),
    b"",
)


def clear(ctx: Context, args: list[bytes], work: Work) -> bytes:
    """JSON.CLEAR key [path]."""
    if len(args) > 3:
        raise CommandError(wrong_arity(b"json.clear"))
    matches = Matches(ctx, args[1], args[2] if len(args) > 2 else ROOT, _CLEARABLE, work)

    def cleared(old: Value) -> tuple[Value, None]:
        return {} if isinstance(old, OBJECTS) else [] if isinstance(old, ARRAYS) else 0, None

    return integer(len(matches.document.change(outermost(matches.locations), cleared)))


# ---- booleans and strings ----


def toggle(ctx: Context, args: list[bytes], work: Work) -> bytes:
    """JSON.TOGGLE key path."""
    matches = Matches(ctx, args[1], args[2], BOOLEAN, work)
    replies = (bulk(b"false"), bulk(b"true")) if matches.path.is_legacy else (ZERO, ONE)
    return matches.change(ctx, lambda old: (not old, replies[not old]))


def strappend(ctx: Context, args: list[bytes], work: Work) -> bytes:
    """JSON.STRAPPEND key [path] value."""
    if len(args) > 4:
        raise CommandError(wrong_arity(b"json.strappend"))
    matches = Matches(ctx, args[1], args[2] if len(args) > 3 else ROOT, STRING, work)
    suffix = Argument(args[-1], work)
    if type(suffix.value) is not str:
        raise CommandError(EXPECTED % b"string")
    suffix.check_places(matches.locations, work)
    return matches.change(ctx, lambda old: (new := old + suffix.value, string_length(new, work)))
