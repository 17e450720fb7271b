"""Preserves the meaning of JSON imported from other servers, or raises TransferError naming the key.

An append-only file contains JSON commands as clients sent them, and there is no server to ask for the
results.  A command is replayed only if it is known to have the same effect as in the module that logged it.
"""

from __future__ import annotations

import json
import math
import mmap
import re
from collections.abc import Callable
from enum import StrEnum
from itertools import pairwise
from typing import Any, Final

from redraft.base.resp import CommandError
from redraft.commands.command import Words
from redraft.commands.json.paths.path import Path, parse_path
from redraft.commands.json.paths.values import Work
from redraft.commands.json.payload import NAME
from redraft.commands.rdb.module_value import ModuleReader, module_type
from redraft.commands.rdb.payload import PayloadReader
from redraft.tools.client import TransferError
from redraft.tools.transfer.records import KeyRecord, quoted

REWRITE_FIRST: Final = "Run BGREWRITEAOF on the source, or import an RDB file or the running server."

_TEXT: Final = module_type(NAME, 3)
_DOUBLE_DIGITS: Final = 17
_FIRST_FIELD_BYTES: Final = 40
_EXACT_IN_DOUBLES: Final = 1 << 53
_MAY_BE_ROUNDED: Final = re.compile(rb"[1-9]\d{17}|[eE]-\d{3}")
_NUMBER_SHAPES: Final = bytes.maketrans(b"123456789E", b"000000000e")
_QUOTED: Final = rb"""(?:"[^"\\]*"|'[^'\\]*')"""
_COMPARISON: Final = rb" *@(?:\.\w+)* *(?:(?:==|[<>]=?) *(?:-?[\d.]+|%b)|== *(?:true|false)) *" % _QUOTED
_FILTER: Final = rb"\?\(%b(?:(?:&&|\|\|)%b)*\)" % (_COMPARISON, _COMPARISON)
_PATH_OF_VALKEY: Final = re.compile(
    rb"\$(?:\.\*|\.\.?[^.\[*\\]+|\.?\[(?:\*|-?\d+|\d*:\d*|%b|%b)\])*" % (_QUOTED, _FILTER)
)
"""Matches paths that select the same values in valkey-json and redraft, if their filters apply to arrays."""

Ask = Callable[..., Any]
"""A callback that runs a read command on the cluster, after applying all earlier commands in the file."""


class JsonModule(StrEnum):
    """The JSON module that wrote the commands in an append-only file."""

    REDIS_8 = "Redis 8"
    REDIS_STACK = "RedisJSON 2"
    VALKEY = "valkey-json"

    @classmethod
    def of(cls, file: bytes | mmap.mmap) -> JsonModule:
        """Infer the JSON module from the server version in an RDB file's header, defaulting to Redis 8."""
        header = file[:_FIRST_FIELD_BYTES]
        if b"valkey-ver" in header:
            return cls.VALKEY
        return (
            cls.REDIS_STACK if re.search(rb"(?s)redis-ver.{1,5}?(?<![\d.])[4-7]\.", header) else cls.REDIS_8
        )


def check_document(record: KeyRecord, type_: int) -> None:
    """Reject a JSON document whose numbers would be rounded.  Raises TransferError or FormatError."""
    if type_ == _TEXT:
        reader = PayloadReader(record.payload, room=math.inf)
        reader.value_type(reader.byte())
        _check_numbers(record.key, ModuleReader(reader).string())


def _check_numbers(key: bytes, text: bytes) -> None:
    """Reject JSON numbers that would lose digits in redraft.  valkey-json stores numbers as written."""

    def check(number: str) -> None:
        digits = number.lower().partition("e")[0].replace(".", "").strip("-0")
        is_integer = (
            len(number) <= 20 and number.lstrip("-").isdigit() and -(1 << 63) <= int(number) < 1 << 64
        )
        if not is_integer and (len(digits) > _DOUBLE_DIGITS or (digits and not float(number))):
            raise TransferError(
                f"The key {quoted(key)} has the number {quoted(number.encode())}, which redraft would round. "
                "Store it as a string at the source, or round it there."
            )

    # The shapes rule out most texts ten times as fast as the pattern.
    shapes = text.translate(_NUMBER_SHAPES, b".")
    if (b"0" * 18 in shapes or b"e-000" in shapes) and _MAY_BE_ROUNDED.search(text.replace(b".", b"")):
        try:
            json.loads(text, parse_int=check, parse_float=check)
        except (ValueError, RecursionError):
            return  # Leave invalid JSON for the cluster's own parser to report.


def check_commands(commands: list[Words], module: JsonModule) -> None:
    """Reject a JSON command whose arguments alone show that it may behave differently in redraft."""
    for words in commands:
        if module is JsonModule.VALKEY:
            for word in words[3:]:
                _check_numbers(words[1], word)
            trims_from_end = words[0] == b"json.arrtrim" and b"-" in words[3] + words[4]
            if trims_from_end or not _PATH_OF_VALKEY.fullmatch(_path(words).text):
                raise _differs(words, module)
        elif b"fpha" in map(bytes.lower, words[4:]):
            raise _differs(words, module)
    # RedisJSON evaluates all paths of JSON.MSET before it writes, which matters if one path contains another.
    for one, other in pairwise(sorted(commands, key=_place)):
        start = _place(one)
        is_sequential = module is JsonModule.VALKEY and None not in {_path(one).steps, _path(other).steps}
        if _place(other)[: len(start)] == start and not is_sequential:
            raise _differs([b"json.mset", *other[1:]], module)


def adapt(words: Words, module: JsonModule, ask: Ask) -> list[Words]:
    """Return commands that reproduce a JSON command's effect in the source's module.

    Raises TransferError.
    """
    name, key, path = words[0], words[1], _path(words)
    if (_valkey_differs if module is JsonModule.VALKEY else _redis_differs)(words, path, ask):
        raise _differs(words, module)
    if path.is_root:
        drops_expiry = module is JsonModule.VALKEY and name == b"json.set"
        return [words, [b"persist", key]] if drops_expiry else [words]
    if module is not JsonModule.REDIS_8 and name == b"json.del" and len(path.steps or ()) <= 1:
        # Only Redis 8 deletes a key together with the last child of its root.
        empty = b"[]" if ask("JSON.TYPE", key) == b"array" else b"{}"
        if (ms := ask("PEXPIRETIME", key)) >= -1:
            expiry = [[b"pexpireat", key, b"%d" % ms]] if ms >= 0 else []
            return [words, [b"json.set", key, b"$", empty, b"nx"], *expiry]
    return [words]


def _redis_differs(words: Words, path: Path, ask: Ask) -> bool:
    """Return whether a path indexes before an array's start, where RedisJSON selects the first element."""
    return any(
        0 < (length or 0) < int(index[1])
        for index in re.finditer(rb"\[-([2-9]|\d{2,18})\]", _masked(path))
        for length in ask("JSON.ARRLEN", words[1], _before(path, index.start()))
    )


def _valkey_differs(words: Words, path: Path, ask: Ask) -> bool:
    name, key = words[:2]

    def types(text: bytes) -> list[bytes]:
        return ask("JSON.TYPE", key, text) or []

    for found in re.finditer(rb"\[\?", _masked(path)):
        if set(types(_before(path, found.start()))) - {b"array"}:
            return True  # Valkey applies the filter to the value itself instead of its members.
    if name == b"json.clear":  # Valkey also clears strings and booleans.
        return not {b"string", b"boolean"}.isdisjoint(types(path.text))
    if name == b"json.nummultby":  # Valkey multiplies integers as doubles.
        values = json.loads(ask("JSON.GET", key, path.text) or b"[]")
        return any(type(each) is int and abs(each * float(words[3])) >= _EXACT_IN_DOUBLES for each in values)
    # Valkey adds the new member to every matching object.
    if name == b"json.set" and path.steps is None and path.split_name():
        last = re.search(rb"""(\.\.?[^.\[]+|\["_*"\])$""", _masked(path))
        if last and not last[0].startswith(b".."):
            return types(_before(path, last.start())).count(b"object") != len(types(path.text))
    return False


def _path(words: Words) -> Path:
    has_path = len(words) > (3 if words[0] == b"json.strappend" else 2)
    try:
        return parse_path(words[2] if has_path else b"$", Work())
    except CommandError:
        raise TransferError(
            f"The key {quoted(words[1])} is written with the path {quoted(words[2])}, which redraft does "
            f"not support. {REWRITE_FIRST}"
        ) from None


def _place(words: Words) -> list[str]:
    """Return a JSON command's key followed by its path's steps.  A multi-match path counts as the root."""
    return list(map(repr, (words[1], *(_path(words).steps or ()))))


def _masked(path: Path) -> bytes:
    """Return a JSON path's text with the contents of quoted strings replaced by underscores."""
    return re.sub(_QUOTED, lambda found: b'"%b"' % (b"_" * (len(found[0]) - 2)), path.text)


def _before(path: Path, end: int) -> bytes:
    start = path.text[:end]
    return start + b"*" if start.endswith(b"..") else start.removesuffix(b".")


def _differs(words: Words, module: JsonModule) -> TransferError:
    return TransferError(
        f"The key {quoted(words[1])} is written by {quoted(b' '.join([words[0].upper(), *words[1:3]]))}, "
        f"which may have another result in redraft than in {module}. {REWRITE_FIRST}"
    )
