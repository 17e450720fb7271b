"""Expressions have the values that they have in Redis, and bad ones get errors."""

from __future__ import annotations

import math
from contextlib import suppress
from itertools import product

import pytest

from redraft.base.resp import CommandError
from redraft.search.expressions.compiler import Compiler
from redraft.search.expressions.functions import FUNCTIONS, OPERATORS
from redraft.search.expressions.values import AggregationMemory, as_text

ROW = {b"n": 3.0, b"s": b"Hello", b"t": 1709230599.0, b"long": b"a," * 400_000, "é".encode(): b"7"}
VALUES = {
    "1 + 2 * 3 ^ 2 - 4 / 2": "17",
    "@n-1 - -1": "3",
    "-7 % 3": "-1",
    "1 / 3": "0.333333333333",
    "2 ^ 53": "9007199254740992",
    "-1 / 0": "-inf",
    "-inf ^ 0.5": "inf",
    "'' + 1": "1",
    "substr(@s, -6, 2)": "",
    "sqrt(-1)": "nan",
    "@é * 1e-1": "0.7",
    "@s == 'Hello' && !(@n <= 2) || 0": "1",
    "@s != 1": "1",
    "'10' > 9 && '10' < '9'": "1",
    "exists(@gone) && @gone": "0",
    "case(exists(@gone), @gone, 'it\\'s')": "it's",
    "format('%s is %s%%', UPPER(substr(@s, -4, 3)), @n)": "ELL is 3%",
    "contains(@s, 'l') + strlen(@s)": "7",
    "timefmt(month(@t))": "2024-02-01T00:00:00Z",
    "parsetime(timefmt(@t), '%FT%TZ')": "1709230599",
    "format('%s %s %s', dayofweek(@t), dayofyear(@t), monthofyear(@t))": "4 59 1",
}
ERRORS = {
    "Syntax error at offset 3": "@n ? 1",
    "Syntax error": "",
    "Unknown function name 'matched_terms'": "matched_terms(1, 2)",
    "consider using EXISTS": "@gone + 1",
    "convert value to a number": "@s * 2",
    "levels deep": "abs(" * 2000 + "1" + ")" * 2000,
    "is longer than": "1+" * 100_000,
    "bytes in a string": "format('%s%s', @long, @long)",
    "parts of a string": "split(@long)",
    "bytes in a time format": "timefmt(1, @long)",
}


def evaluate(text):
    return Compiler(lambda _name: None, lambda: None).compile(text.encode())(ROW)


@pytest.mark.parametrize("text", VALUES)
def test_an_expression_has_its_value(text):
    assert as_text(evaluate(text)).decode() == VALUES[text]


@pytest.mark.parametrize("complaint", ERRORS)
def test_a_bad_expression_gets_a_clear_error(complaint):
    with pytest.raises(CommandError, match=complaint):
        evaluate(ERRORS[complaint])


def test_many_alternatives_do_not_count_as_nesting():
    assert evaluate(" || ".join(f"(@n == {each})" for each in range(1200, 0, -1))) == 1


def test_no_argument_raises_anything_but_a_command_error():
    odd = [
        None,
        (),
        (b"a", 1.0),
        b"",
        b"\xff\0%",
        b"%Y%Y",
        b"%s\0",
        b"nan",
        math.nan,
        -math.inf,
        0.0,
        3e16,
        -3e16,
    ]
    for call, fewest, most in [*FUNCTIONS.values(), *((each, 2, 2) for each in OPERATORS.values())]:
        for count in range(fewest, min(most, 3) + 1):
            for arguments in product(odd, repeat=count):
                with suppress(CommandError):
                    assert type(call(*arguments)) in {float, bytes, tuple, type(None)}


@pytest.mark.parametrize("reverse", [False, True])
def test_sorting_in_blocks_is_stable(reverse):
    items, options = list(range(5000)), {"key": lambda item: item % 7, "reverse": reverse}
    assert AggregationMemory(lambda: None).sorted(items, **options) == sorted(items, **options)
