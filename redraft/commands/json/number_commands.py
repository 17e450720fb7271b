"""The JSON commands that do arithmetic.

Two integers give an exact integer or an overflow error, and other operands are treated as doubles.  No result
may depend on the machine's math library, so powers use `decimal`, whose `ln` and `exp` are correctly rounded.
"""

from __future__ import annotations

import decimal
import math
import operator
from collections.abc import Callable
from typing import Final

from redraft.base.apply_format import JSON_POWER_STEPS
from redraft.base.resp import CommandError
from redraft.commands.arguments import INT64_MAX, INT64_MIN, UINT64_MAX
from redraft.commands.context import Context
from redraft.commands.json import text
from redraft.commands.json.document import Argument
from redraft.commands.json.matches import NUMBER, Matches
from redraft.commands.json.paths.values import Value, Work
from redraft.commands.json.value_replies import number_reply
from redraft.commands.reply import NIL, array, bulk

_OVERFLOW: Final = b"ERR numeric overflow"
_DECIMAL: Final = decimal.Context(prec=50, rounding=decimal.ROUND_HALF_EVEN, Emin=-999, Emax=999, traps=[])


def numincrby(ctx: Context, args: list[bytes], work: Work) -> bytes:
    """JSON.NUMINCRBY key path number."""
    return _calculate(ctx, args, work, operator.add)


def nummultby(ctx: Context, args: list[bytes], work: Work) -> bytes:
    """JSON.NUMMULTBY key path number."""
    return _calculate(ctx, args, work, operator.mul)


def numpowby(ctx: Context, args: list[bytes], work: Work) -> bytes:
    """JSON.NUMPOWBY key path number."""

    def power(base: Value, exponent: Value) -> Value:
        if type(base) is float:
            work.spend(JSON_POWER_STEPS)
            return _double_power(base, exponent)
        if exponent < 0 or (abs(base) > 1 and exponent >= UINT64_MAX.bit_length()):
            raise CommandError(_OVERFLOW)
        return base**exponent

    return _calculate(ctx, args, work, power)


def _double_power(base: float, exponent: float) -> float:
    if not exponent:
        return 1.0
    if base < 0 and not exponent.is_integer():
        return math.nan
    logarithm = _DECIMAL.ln(decimal.Decimal.from_float(abs(base)))
    magnitude = float(_DECIMAL.exp(_DECIMAL.multiply(logarithm, decimal.Decimal.from_float(exponent))))
    return math.copysign(magnitude, base) if exponent % 2 == 1 else magnitude


def _calculate(
    ctx: Context, args: list[bytes], work: Work, operation: Callable[[Value, Value], Value]
) -> bytes:
    matches = Matches(ctx, args[1], args[2], NUMBER, work)
    operand = Argument(args[3], work).value
    if not NUMBER.includes(operand):
        raise CommandError(b"ERR bad input number")

    def calculated(old: Value) -> tuple[Value, Value]:
        if type(old) is int and type(operand) is int:
            largest = INT64_MAX if max(old, operand) <= INT64_MAX else UINT64_MAX
            if not INT64_MIN <= (new := operation(old, operand)) <= largest:
                raise CommandError(_OVERFLOW)
        elif not math.isfinite(new := operation(float(old), float(operand))):
            raise CommandError(b"ERR result is not a number")
        return new, new

    results = matches.document.change(matches.locations, calculated)
    if ctx.proto == 3:
        return array(matches.spread([number_reply(ctx, each) for each in results], NIL[3]))
    if matches.path.is_legacy:
        matches.require_one()
        return bulk(text.write(results[-1]))
    return bulk(text.write(matches.spread(results, None)))
