"""The operators and functions of expressions.  Arithmetic follows IEEE 754, and all times are in UTC."""

from __future__ import annotations

import calendar
import math
import operator
import re
import time
from collections.abc import Callable
from functools import partial
from typing import Any, Final, NamedTuple

import numpy as np

from redraft.accel.geohash import distance
from redraft.base.resp import CommandError
from redraft.search.expressions.values import Value, as_number, as_text, compare
from redraft.search.model.limits import (
    EXPRESSION_PARTS_MAX,
    EXPRESSION_STRING_BYTES_MAX,
    TIME_FORMAT_BYTES_MAX,
)
from redraft.search.model.places import parse_position

_DAY_S: Final = 86_400
_TIMESTAMP_MAX: Final = 2.0**55  # Larger timestamps could overflow the year in C's struct tm.
_DIRECTIVE: Final = re.compile(rb"(%.?)", re.DOTALL)
_TIME_SHORTHANDS: Final = {b"%F": b"%Y-%m-%d", b"%T": b"%H:%M:%S", b"%D": b"%m/%d/%y", b"%R": b"%H:%M"}


def _check(size: int, limit: int, what: str) -> None:
    if size > limit:
        raise CommandError(f"ERR An expression exceeds the limit of {limit} {what}")


def _string(value: Value) -> bytes:
    if not isinstance(value, bytes):
        raise CommandError("Invalid type for an argument of a function: expected a string")
    _check(len(value), EXPRESSION_STRING_BYTES_MAX, "bytes in a string")
    return value


def _number(value: Value) -> float:
    if (number := as_number(value)) is None:
        raise CommandError("Could not convert value to a number")
    return number


def _arithmetic(operation: Callable[[float, float], Any], left: Value, right: Value) -> float:
    return float(operation(_number(left), _number(right)))


def _ordered(holds: Callable[[int, int], bool], left: Value, right: Value) -> float:
    if (order := compare(left, right)) is None:
        raise CommandError("Error converting string to a number in a comparison")
    return float(holds(order, 0))


def _quietly(operation: np.ufunc, *values: Value) -> float:
    """Calculate with numpy, which returns infinity or NaN where Python would raise an exception."""
    with np.errstate(all="ignore"):
        return float(operation(*(math.nan if each is None else each for each in map(as_number, values))))


def _change_case(change: Callable[[bytes], bytes], text: Value) -> Value:
    return change(_string(text)) if isinstance(text, bytes) else None


def _substring(value: Value, offset: Value, count: Value) -> bytes:
    text = _string(value)
    start, length = (int(max(-len(text), min(len(text), _number(each)))) for each in (offset, count))
    return text[start:][:length] if _number(offset) >= -len(text) else b""


def _format(template: Value, *values: Value) -> bytes:
    _check(_string(template).count(b"%"), EXPRESSION_PARTS_MAX, "parts of a string")
    parts = _DIRECTIVE.split(_string(template))
    if not {b"%s", b"%%"}.issuperset(parts[1::2]) or parts.count(b"%s") > len(values):
        raise CommandError("Bad format string: it can contain %%, and one %s for each argument")
    texts = (b"(null)" if value is None else as_text(value) for value in values)
    parts[1::2] = [next(texts) if part == b"%s" else b"%" for part in parts[1::2]]
    _check(sum(map(len, parts)), EXPRESSION_STRING_BYTES_MAX, "bytes in a string")
    return b"".join(parts)


def _split(value: Value, separators: Value = b",", padding: Value = b" ") -> Value:
    separators, padding = (bytes(set(_string(each))) for each in (separators, padding))
    text = _string(value).translate(bytes.maketrans(separators, separators[:1] * len(separators)))
    parts = text.split(separators[:1], EXPRESSION_PARTS_MAX) if separators else [text]
    _check(len(parts), EXPRESSION_PARTS_MAX, "parts of a string")
    return tuple(filter(None, (part.strip(padding) for part in parts)))


def _of_time(extract: Callable[[int, time.struct_time], int], value: Value) -> Value:
    seconds = as_number(value)
    if seconds is None or not 0 <= seconds < _TIMESTAMP_MAX:
        return None
    return float(extract(int(seconds), time.gmtime(seconds)))


def _time_format(template: Value, replacements: dict[bytes, bytes]) -> str:
    _check(len(_string(template)), TIME_FORMAT_BYTES_MAX, "bytes in a time format")
    return b"".join(replacements.get(part, part) for part in _DIRECTIVE.split(_string(template))).decode()


def _format_time(value: Value, template: Value = b"%FT%TZ") -> Value:
    template, seconds = _string(template), as_number(value)
    if seconds is None or not abs(seconds) < _TIMESTAMP_MAX:
        return None
    try:  # The C library would apply the local time zone to %s.
        text = time.strftime(_time_format(template, {b"%s": b"%d" % seconds}), time.gmtime(int(seconds)))
    except ValueError:
        return None
    return text.encode() or None


def _parse_time(text: Value, template: Value) -> Value:
    try:
        moment = time.strptime(_string(text).decode(), _time_format(template, _TIME_SHORTHANDS))
    except (ValueError, re.error):
        return None
    return float(calendar.timegm(moment))


def _geodistance(*values: Value) -> float:
    """Return the meters between two positions, each of which is one string or two numbers."""
    first_count = 1 if as_number(values[0]) is None else 2
    texts = (b",".join(map(as_text, part)) for part in (values[:first_count], values[first_count:]))
    try:
        one, other = map(parse_position, texts)
        return round(distance(*one, *other), 2)
    except ValueError:
        return math.nan


class Function(NamedTuple):
    """A built-in function of the expression language, with the number of arguments that it accepts."""

    call: Callable[..., Value]
    arguments_min: int = 1
    arguments_max: int = 1


OPERATORS: Final[dict[str, Callable[[Value, Value], Value]]] = {
    "+": partial(_arithmetic, operator.add),
    "-": partial(_arithmetic, operator.sub),
    "*": partial(_arithmetic, operator.mul),
    "/": partial(_arithmetic, partial(_quietly, np.divide)),
    "%": partial(_arithmetic, partial(_quietly, np.fmod)),
    "^": partial(_arithmetic, partial(_quietly, np.float_power)),
    "<": partial(_ordered, operator.lt),
    "<=": partial(_ordered, operator.le),
    ">": partial(_ordered, operator.gt),
    ">=": partial(_ordered, operator.ge),
    "==": lambda left, right: float(compare(left, right) == 0),
    "!=": lambda left, right: float(compare(left, right) != 0),
}

FUNCTIONS: Final = {
    "abs": Function(partial(_quietly, np.fabs)),
    "ceil": Function(partial(_quietly, np.ceil)),
    "floor": Function(partial(_quietly, np.floor)),
    "exp": Function(partial(_quietly, np.exp)),
    "log": Function(partial(_quietly, np.log)),
    "log2": Function(partial(_quietly, np.log2)),
    "sqrt": Function(partial(_quietly, np.sqrt)),
    "geodistance": Function(_geodistance, 2, 4),
    "exists": Function(lambda value: float(value is not None)),
    "to_number": Function(_number),
    "to_str": Function(as_text),
    "lower": Function(partial(_change_case, bytes.lower)),
    "upper": Function(partial(_change_case, bytes.upper)),
    "strlen": Function(lambda text: float(len(_string(text)))),
    "startswith": Function(lambda text, prefix: float(_string(text).startswith(_string(prefix))), 2, 2),
    "contains": Function(lambda text, part: float(_string(text).count(_string(part))), 2, 2),
    "substr": Function(_substring, 3, 3),
    "format": Function(_format, 1, EXPRESSION_PARTS_MAX),
    "split": Function(_split, 1, 3),
    "timefmt": Function(_format_time, 1, 2),
    "parsetime": Function(_parse_time, 2, 2),
    "minute": Function(partial(_of_time, lambda seconds, _: seconds - seconds % 60)),
    "hour": Function(partial(_of_time, lambda seconds, _: seconds - seconds % 3600)),
    "day": Function(partial(_of_time, lambda seconds, _: seconds - seconds % _DAY_S)),
    "month": Function(partial(_of_time, lambda seconds, at: (seconds // _DAY_S - at.tm_mday + 1) * _DAY_S)),
    "dayofweek": Function(partial(_of_time, lambda _, at: (at.tm_wday + 1) % 7)),
    "dayofmonth": Function(partial(_of_time, lambda _, at: at.tm_mday)),
    "dayofyear": Function(partial(_of_time, lambda _, at: at.tm_yday - 1)),
    "monthofyear": Function(partial(_of_time, lambda _, at: at.tm_mon - 1)),
    "year": Function(partial(_of_time, lambda _, at: at.tm_year)),
}
