"""Doubles as text, in C and in Python."""

from __future__ import annotations

import math
import random
import struct
from collections.abc import Sequence
from decimal import Decimal

import pytest
from hypothesis import given
from hypothesis import strategies as st

from redraft.accel.doubles import INTEGER_MAX, double_text, encode_scored


def double_text_python(number: float, shortest: bool = True, /) -> bytes:
    if not shortest or not math.isfinite(number) or number == 0:
        return b"%.17g" % number
    if abs(number) <= INTEGER_MAX and number == int(number):
        return b"%d" % number
    decimal = Decimal(repr(number)).normalize()
    power = decimal.adjusted()
    decimals = len(decimal.as_tuple().digits) - 1 - power
    is_plain = decimals >= -7 if decimals <= 0 else decimals < 7 or abs(power) < 4
    return format(decimal, "f" if is_plain else "e").encode()


def encode_scored_python(
    members: Sequence[bytes],
    scores: Sequence[float],
    skip: int,
    proto: int,
    shortest: bool,
    nested: bool = False,
    /,
) -> bytes:
    parts = []
    for member, score in zip(members, scores, strict=True):
        name, text = member[skip:], double_text_python(score, shortest)
        if proto == 3:
            parts.append(b"*2\r\n$%d\r\n%b\r\n,%b\r\n" % (len(name), name, text))
        else:
            head = b"*2\r\n" if nested else b""
            parts.append(b"%b$%d\r\n%b\r\n$%d\r\n%b\r\n" % (head, len(name), name, len(text), text))
    return b"".join(parts)


OF_REDIS = """
    0 -0 inf -inf 0.1 19.99 -2.5 100000000 4611686018427387904 0.000001 1e-7 0.0012345678 1.2345678e-4
    12345.678901 1.23456789012e+4 1e+19 12345678901230000000 1.23456789013e+19 5e-324 1.7976931348623157e+308
"""
"""As Redis 7.2 writes them: both sides of each rule."""


@pytest.mark.parametrize("text", OF_REDIS.split())
def test_layout_is_that_of_redis(text: str) -> None:
    assert double_text(float(text)) == double_text_python(float(text)) == text.encode()


@pytest.mark.parametrize("shortest", [True, False])
def test_c_and_python_write_the_same_text_which_identifies_the_number(shortest: bool) -> None:
    rng = random.Random(1)
    numbers = [
        *struct.unpack("2000d", rng.randbytes(16_000)),
        1e16,
        1e17,
        99999999999999984.0,
        2.0**62,
        2.0**63,
    ]
    numbers += [
        float(f"{rng.choice('+-')}{rng.randrange(10**digits)}e{power}")
        for digits in range(1, 19)
        for power in range(-25, 25)
    ]
    for number in numbers:
        text = double_text(number, shortest)
        assert text == double_text_python(number, shortest)
        assert float(text) == number or math.isnan(number)


@given(
    scored=st.lists(st.tuples(st.binary(max_size=30), st.floats()), max_size=20),
    skip=st.integers(0, 9),
    proto=st.sampled_from([2, 3]),
    shortest=st.booleans(),
)
def test_c_and_python_encode_the_same_members(scored, skip: int, proto: int, shortest: bool) -> None:
    arguments = [member for member, _ in scored], [score for _, score in scored], skip, proto, shortest
    assert encode_scored(*arguments) == encode_scored_python(*arguments)
    assert encode_scored(*arguments, True) == encode_scored_python(*arguments, True)
