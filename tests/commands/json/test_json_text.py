"""JSON text: what is accepted, the errors for the rest, and the one way in which values are written."""

from __future__ import annotations

import json
import math
import random
import struct
from decimal import Decimal

import pytest

from redraft.base.apply_format import JSON_DEPTH_MAX, JSON_DESCRIBED_BYTES_MAX, JSON_VALUES_MAX
from redraft.base.resp import CommandError
from redraft.commands.errors import REPLY_TOO_LARGE
from redraft.commands.json import text, text_errors
from redraft.commands.json.paths.values import NOT_UTF_8, Value
from tests.support import campaign

PADDINGS = (b"", b" " * 200)
"""Short and long texts take different ways."""
TRICKY = [
    '"',
    "\\",
    "[",
    "}",
    ",",
    ":",
    "%b",
    "%",
    "e+",
    "1e-05",
    "-0",
    "\\ud800",
    "\0",
    "\n",
    "é",
    "😀",
    "a",
]


def random_value(rng: random.Random, depth: int = 3) -> Value:
    def string() -> str:
        return "".join(rng.choices(TRICKY, k=rng.randrange(4)))

    match rng.randrange(7 if depth else 4):
        case 0:
            return rng.choice([None, True, False, 0, -7, 2**64 - 1, -(2**63)])
        case 1:
            return float(f"{rng.choice(['1', '-2.5', '1.234567'])}e{rng.randrange(-12, 22)}")
        case 2 | 3:
            return string()
        case 4:
            return {string(): random_value(rng, depth - 1) for _ in range(rng.randrange(4))}
    return [random_value(rng, depth - 1) for _ in range(rng.randrange(4))]


def error_of(data: bytes, depth_max: int = JSON_DEPTH_MAX) -> bytes:
    with pytest.raises(CommandError) as caught:
        text.parse(data, depth_max)
    return caught.value.reply[1:-2]


def double_text(number: float) -> str:
    """The specification: plain from 1e-5 to below 1e16, always with a point or an exponent."""
    decimal = Decimal(repr(number)).normalize()
    if not -5 <= decimal.adjusted() < 16:
        return format(decimal, "e").replace("+", "")
    return plain if "." in (plain := format(decimal, "f")) else f"{plain}.0"


def laid_out(value: Value, indent: str = "", newline: str = "", space: str = "", depth: int = 0) -> str:
    """The specification of `write` and `indented`."""
    if isinstance(value, float):
        return double_text(value)
    if not value or not isinstance(value, list | dict):
        return json.dumps(value, ensure_ascii=False)
    is_list = isinstance(value, list)
    names = [""] * len(value) if is_list else [f"{laid_out(name)}:{space}" for name in value]
    lines = [
        newline + indent * (depth + 1) + name + laid_out(child, indent, newline, space, depth + 1)
        for name, child in zip(names, value if is_list else value.values(), strict=True)
    ]
    return ("[%s]" if is_list else "{%s}") % (",".join(lines) + newline + indent * depth)


def levels(value: Value) -> int:
    if not isinstance(value, list | dict):
        return 0
    return 1 + max(map(levels, value if isinstance(value, list) else value.values()), default=0)


@pytest.mark.parametrize("padding", PADDINGS, ids=len)
def test_text_is_written_in_its_canonical_form(padding: bytes) -> None:
    """This form is stored, so it must be the same on every Python."""
    for given, written in [
        (b"18446744073709551615", b"18446744073709551615"),
        (b"18446744073709551616", b"1.8446744073709552e19"),
        (b"-9223372036854775808", b"-9223372036854775808"),
        (b"-9223372036854775809", b"-9.223372036854776e18"),
        (b"[-0, 0, -0.0, 1.0, 1E2, 1e-999]", b"[-0.0,0,-0.0,1.0,100.0,0.0]"),
        (b"[1e15,1e16,1.5e-5,1e-6,5e-324]", b"[1000000000000000.0,1e16,0.000015,1e-6,5e-324]"),
        (b"0." + b"3" * 5000, b"0.3333333333333333"),
        (b' {"b" :1,\t"a":2,\r\n"b":3}', b'{"b":3,"a":2}'),
        (rb'"\u00e9\ud83d\uDE00\/\u007f\u0008\u001F\\ud800"', '"é😀/\x7f\\b\\u001f\\\\ud800"'.encode()),
    ]:
        assert text.write(text.parse(given + padding)) == written


@pytest.mark.parametrize(
    ("data", "error"),
    [
        (b"", b"EOF while parsing a value at line 1 column 0"),
        (b"NaN", b"expected value at line 1 column 1"),
        (b"[-Infinity]", b"invalid number at line 1 column 3"),
        (b"\xef\xbb\xbf1", b"expected value at line 1 column 1"),
        (b"nul!", b"expected ident at line 1 column 4"),
        (b"[1,\n 2,]", b"trailing comma at line 2 column 4"),
        (b"[1 2]", b"expected `,` or `]` at line 1 column 4"),
        (b"{a:1}", b"key must be a string at line 1 column 2"),
        (b'{"a" 1}', b"expected `:` at line 1 column 6"),
        (b'{"a":1', b"EOF while parsing an object at line 1 column 6"),
        (b"1 2", b"trailing characters at line 1 column 3"),
        (b"012", b"invalid number at line 1 column 2"),
        ("1\u0663".encode(), b"trailing characters at line 1 column 2"),
        (b"1e+400", b"number out of range at line 1 column 6"),
        (b"9" * 400, b"number out of range at line 1 column 400"),
        (rb'"\x"', b"invalid escape at line 1 column 3"),
        (rb'"\ud800"', b"unexpected end of hex escape at line 1 column 8"),
        (rb'"\\ud800\udc00"', b"lone leading surrogate in hex escape at line 1 column 14"),
        (b'"\t"', b"control character (\\u0000-\\u001F) found while parsing a string at line 1 column 2"),
        (b'"\xed\xa0\x80"', NOT_UTF_8),
    ],
    ids=lambda each: each[:12].hex(),
)
def test_invalid_text_gets_an_error_with_its_place(data: bytes, error: bytes) -> None:
    assert error_of(data) == error
    assert error.startswith(b"EOF") or error_of(data + PADDINGS[1]) == error


def test_limits_of_a_text_hold() -> None:
    deepest = b"[" * JSON_DEPTH_MAX + b'"[[["' + b"]" * JSON_DEPTH_MAX
    assert text.write(text.parse(deepest)) == deepest
    assert error_of(b"[" + deepest + b"]") == b"recursion limit exceeded at line 1 column 128"
    assert error_of(b"[" * 1_000_000) == b"recursion limit exceeded at line 1 column 128"
    assert error_of(b"[" + b"0," * JSON_VALUES_MAX + b"0]") == text.TOO_MANY_VALUES
    assert text.parse(b'"' + b"," * JSON_VALUES_MAX + b'"') == "," * JSON_VALUES_MAX
    assert error_of(b"9" * 1_000_000) == text_errors.INVALID_FURTHER_ON
    assert error_of(b" " * JSON_DESCRIBED_BYTES_MAX + b"x") == text_errors.INVALID_FURTHER_ON


@pytest.mark.parametrize("seed", campaign.seeds(2, 100))
def test_values_are_written_as_specified_and_read_back(seed: int) -> None:
    rng = random.Random(seed)
    for _ in range(300):
        value = random_value(rng)
        written = text.write(value)
        assert written.decode() == laid_out(value)
        assert repr(text.read(written)) == repr(text.parse(json.dumps(value).encode())) == repr(value)
        assert text.depth_of(written) == levels(value)
        assert text.parse(written, levels(value)) == value
        assert not levels(value) or error_of(written, levels(value) - 1).startswith(b"recursion limit")
        options = [rng.choice(["", "  ", *TRICKY]) for _ in range(3)]
        assert text.indented(written, *map(str.encode, options)).decode() == laid_out(value, *options)
        if math.isfinite(number := struct.unpack("d", rng.randbytes(8))[0]):
            assert text.write(number).decode() == double_text(number)


@pytest.mark.parametrize("seed", campaign.seeds(2, 100))
def test_the_json_module_refuses_exactly_what_our_own_checker_does(seed: int) -> None:
    """So a Python that changed what it accepts would fail here."""
    rng = random.Random(seed)
    pieces = [bytes([byte]) for byte in b'[]{},:"\\ \t\x0c\x00-+.eE09u_'] + [rb"\ud83d", rb"\ude00", b"e999"]
    for _ in range(1500):
        data = bytearray(json.dumps(random_value(rng)).encode() + rng.choice(PADDINGS))
        at = rng.randrange(len(data.rstrip()) + 1)
        data[at : at + rng.randrange(2)] = rng.choice([b"", *pieces])
        error = text_errors.describe_error(bytes(data), 2)
        if error == text_errors.INVALID_FURTHER_ON:
            text.write(text.parse(bytes(data), 2))
        else:
            assert error_of(bytes(data), 2) == error


def test_indentation_can_not_make_a_reply_of_any_size() -> None:
    with pytest.raises(CommandError) as caught:
        text.indented(b"[" + b"0," * 100_000 + b"0]", b" " * 100_000, b"", b"")
    assert caught.value.reply[1:-2] == REPLY_TOO_LARGE
