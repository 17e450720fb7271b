"""Parses the expressions of APPLY and FILTER, and turns them into functions of a row."""

from __future__ import annotations

import re
from collections.abc import Callable
from functools import cache, partial
from typing import Any, Final, TypeAlias

from lark import Lark, UnexpectedInput
from msgspec import Struct

from redraft.base.apply_format import PREVIEW_BYTES_MAX
from redraft.base.resp import CommandError
from redraft.search.expressions.functions import FUNCTIONS, OPERATORS
from redraft.search.expressions.values import Row, Value
from redraft.search.model.limits import EXPRESSION_BYTES_MAX, EXPRESSION_DEPTH_MAX

Expression: TypeAlias = Callable[[Row], Value]

# Consecutive operators of equal precedence share one tree node, which keeps long `||` chains shallow.
_GRAMMAR: Final = r"""
?any: all ("||" all)*
?all: equality ("&&" equality)*
?equality: order (EQUALS order)*
?order: sum (ORDERS sum)*
?sum: product (ADDS product)*
?product: power (MULTIPLIES power)*
?power: atom (RAISES power)?
?atom: NUMBER | STRING | PROPERTY | NULL | call | not | "(" any ")"
not: "!" atom
call: NAME "(" (any ("," any)*)? ")"

EQUALS: "==" | "!="
ORDERS: /[<>]=?/
ADDS: "+" | "-"
MULTIPLIES: "*" | "/" | "%"
RAISES: "^"
NUMBER.2: /[-+]?(inf\b|([0-9]+\.?[0-9]*|\.[0-9]+)(e[-+]?[0-9]+)?)/i
NULL.2: /null\b/i
STRING: /"(\\.|[^"\\])*"|'(\\.|[^'\\])*'/s
PROPERTY: /@(\\.|[\w\x80-\xff])+/s
NAME: /[a-z_][a-z0-9_]*/i
%ignore /\s+/
"""
_LOGIC: Final[dict[str, Callable[..., bool]]] = {
    "any": any,
    "all": all,
    "not": lambda values: not any(values),
}
_ESCAPE: Final = re.compile(rb"\\([ -/:-@\[-`{-~])")


@cache
def _parser() -> Any:
    return Lark(_GRAMMAR, start="any", parser="lalr")


def _unescape(text: str) -> bytes:
    return b"".join(_ESCAPE.split(text.encode("latin-1")))


def _property(name: bytes, row: Row) -> Value:
    if name not in row:
        raise CommandError(
            b"Could not find the value for a parameter name, consider using EXISTS if applicable for %b"
            % name[:PREVIEW_BYTES_MAX]
        )
    return row[name]


class Compiler(Struct):
    """An expression compiler, which calls `require` with the name of each property that it encounters."""

    require: Callable[[bytes], object]
    pause: Callable[[], None]

    def compile(self, text: bytes) -> Expression:
        """Return the function that evaluates an expression."""
        if len(text) > EXPRESSION_BYTES_MAX:
            raise CommandError(f"ERR The expression is longer than {EXPRESSION_BYTES_MAX} bytes")
        parsing, token = _parser().parse_interactive(text.decode("latin-1")), None
        try:
            for token in parsing.iter_parse():  # noqa: B007 - an early end is reported at the last token
                self.pause()
            return self._node(parsing.feed_eof(token), 0)
        except UnexpectedInput as error:
            at = error.pos_in_stream or 0
            raise CommandError(b"Syntax error at offset %d near '%b'" % (at, text[at : at + 20])) from None

    def _node(self, node: Any, depth: int) -> Expression:
        self.pause()
        if depth > EXPRESSION_DEPTH_MAX:
            raise CommandError(f"ERR The expression is nested more than {EXPRESSION_DEPTH_MAX} levels deep")
        if isinstance(node, str):
            return self._token(node)
        if node.data == "call":
            return self._call(node.children[0].lower(), node.children[1:], depth)
        if node.data in _LOGIC:
            combine = _LOGIC[node.data]
            conditions = [self._node(child, depth + 1) for child in node.children]
            return lambda row: float(combine(condition(row) for condition in conditions))
        first, *others = (self._node(child, depth + 1) for child in node.children[::2])
        links = list(zip((OPERATORS[each] for each in node.children[1::2]), others, strict=True))

        def calculate(row: Row) -> Value:
            value = first(row)
            for operate, operand in links:
                self.pause()
                value = operate(value, operand(row))
            return value

        return calculate

    def _token(self, token: Any, *, may_be_missing: bool = False) -> Expression:
        if token.type == "PROPERTY":
            name = _unescape(token[1:])
            self.require(name)
            return (lambda row: row.get(name)) if may_be_missing else partial(_property, name)
        value = float(token) if token.type == "NUMBER" else _unescape(token[1:-1])
        return (lambda _: None) if token.type == "NULL" else (lambda _: value)

    def _call(self, name: str, nodes: list[Any], depth: int) -> Expression:
        arguments = [
            self._token(node, may_be_missing=True)
            if name == "exists" and isinstance(node, str)
            else self._node(node, depth + 1)
            for node in nodes
        ]
        if name == "case" and len(arguments) == 3:  # Only the chosen branch is evaluated.
            return lambda row: arguments[1 if arguments[0](row) else 2](row)
        function = FUNCTIONS.get(name)
        if function is None or not function.arguments_min <= len(arguments) <= function.arguments_max:
            raise CommandError(
                f"Unknown function name '{name[:PREVIEW_BYTES_MAX]}' with {len(arguments)} arguments"
            )

        def call(row: Row) -> Value:
            values = [argument(row) for argument in arguments]
            self.pause()
            return function.call(*values)

        return call
