"""The syntax of JSONPath: that of RFC 9535, with what RedisJSON and valkey-json accept besides.

    path       = "$" segments
    segments   = *( [ "." | ".." ] brackets | ( "." | ".." ) ( "*" | name ) )
    brackets   = "[" selector *( "," selector ) "]"
    selector   = "*" | string | integer | [ integer ] ":" [ integer ] [ ":" [ integer ] ] | "?" or
    or         = and *( "||" and )
    and        = condition *( "&&" condition )
    condition  = "!" condition | "(" or ")" | matcher "(" operand "," operand ")"
               | operand relation operand | subquery
    operand    = subquery | string | number | "true" | "false" | "null" | function "(" operand ")"
    subquery   = ( "@" | "$" ) segments

White space may precede anything but what follows a dot.  The parser never goes back, so it takes linear time.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final, NoReturn

from redraft.base.apply_format import JSON_PATH_NESTING_MAX, Format
from redraft.base.resp import CommandError
from redraft.commands.json.paths import filters, selectors
from redraft.commands.json.paths.selectors import Condition, Query, Selector

TOO_DEEP: Final = b"ERR The path has more than %d levels of filters or parentheses" % JSON_PATH_NESTING_MAX

_SPACE: Final = re.compile(r"[ \t\r\n]*")
_NAME: Final = re.compile(r"""(?!\*)[^\x00-\x20.,\[\]()<>=!'"|&]+""")
_INTEGER: Final = re.compile(r"[-+]?[0-9]+")
_NUMBER: Final = re.compile(r"[-+]?[0-9]+(?:\.[0-9]+)?(?:[eE][-+]?[0-9]+)?")
_WORD: Final = re.compile(r"[a-z]+")
_RELATION: Final = re.compile(r"==|!=|<=|>=|=~|<|>")
_UNESCAPED: Final = {"'": re.compile(r"[^'\\]*"), '"': re.compile(r'[^"\\]*')}
_ESCAPES: Final = dict(zip("bfnrt/\\'\"", "\b\f\n\r\t/\\'\"", strict=True))
_UTF_16: Final = re.compile(r"(?ai:d[89ab][0-9a-f]{2}(?-i:\\u)d[c-f][0-9a-f]{2}|(?!d[89a-f])[0-9a-f]{4})")
_CONSTANTS: Final = {"true": True, "false": False, "null": None}
_INTEGER_DIGITS_MAX: Final[Format] = 20


def parse_query(text: str) -> Query:
    """Parse a JSONPath that begins with `$`.  Raises CommandError for invalid syntax."""
    parser = _Parser(text)
    parser.expect("$")
    query = parser.segments()
    if parser.peek():
        parser.fail("'.', '..' or '['")
    return query


class _Parser:
    """A recursive-descent parser for JSONPath, with one method per grammar rule."""

    def __init__(self, text: str) -> None:
        self.text = text
        self.at = 0
        self.depth = 0

    def fail(self, expected: str) -> NoReturn:
        position = len(self.text[: self.at].encode())
        raise CommandError(
            f"ERR Error occurred at position {position}, expected one of the following: {expected}"
        )

    def read(self, pattern: re.Pattern[str]) -> str:
        """Consume and return the text that a pattern matches at the current position, or ""."""
        if (match := pattern.match(self.text, self.at)) is None:
            return ""
        self.at = match.end()
        return match[0]

    def peek(self) -> str:
        """Skip white space, and return the next character; "" at the end."""
        self.read(_SPACE)
        return self.text[self.at : self.at + 1]

    def take(self, token: str) -> bool:
        self.read(_SPACE)
        if found := self.text.startswith(token, self.at):
            self.at += len(token)
        return found

    def expect(self, token: str) -> None:
        if not self.take(token):
            self.fail(f"'{token}'")

    @contextmanager
    def nested(self) -> Iterator[None]:
        self.depth += 1
        if self.depth > JSON_PATH_NESTING_MAX:
            raise CommandError(TOO_DEEP)
        yield
        self.depth -= 1

    def segments(self) -> Query:
        found: list[Selector] = []
        while self.peek() in {".", "["}:
            if self.take(".."):
                found.append(selectors.Descent())
            else:
                self.take(".")
            if name := self.read(_NAME):
                found.append(selectors.Child(name))
            elif self.take("*"):
                found.append(selectors.Wildcard())
            elif self.take("["):
                found.append(self.brackets())
            else:
                self.fail("a name, '*' or '['")
        return Query(found)

    def brackets(self) -> Selector:
        found = [self.selector()]
        while self.take(","):
            found.append(self.selector())
        self.expect("]")
        return found[0] if len(found) == 1 else selectors.Union(tuple(found))

    def selector(self) -> Selector:
        if self.peek() in _UNESCAPED:
            return selectors.Child(self.string())
        if self.take("*"):
            return selectors.Wildcard()
        if self.take("?"):
            with self.nested():
                return selectors.Filter(self.disjunction())
        start = self.integer()
        if not self.take(":"):
            if start is None:
                self.fail("an index, a slice, a quoted name, '*' or '?'")
            return selectors.Child(start)
        end = self.integer()
        step = self.integer() if self.take(":") else None
        if step == 0:
            self.fail("a step other than 0")
        return selectors.Slice(start, end, step or 1)

    def integer(self) -> int | None:
        """Parse an optional index.  Excess digits are dropped, because the index is out of range anyway."""
        self.peek()
        if not (text := self.read(_INTEGER)):
            return None
        magnitude = int(text.lstrip("-+0")[:_INTEGER_DIGITS_MAX] or "0")
        return -magnitude if text[0] == "-" else magnitude

    def string(self) -> str:
        quote = self.peek()
        self.at += 1
        parts = [self.read(_UNESCAPED[quote])]
        while self.text.startswith("\\", self.at):
            letter = self.text[self.at + 1 : self.at + 2]
            self.at += 1 + len(letter)
            if letter == "u" and (units := self.read(_UTF_16)):
                parts.append(bytes.fromhex(units.replace("\\u", "")).decode("utf-16-be"))
            elif letter in _ESCAPES:
                parts.append(_ESCAPES[letter])
            else:
                self.fail("a valid escape")
            parts.append(self.read(_UNESCAPED[quote]))
        self.expect(quote)
        return "".join(parts)

    def disjunction(self) -> Condition:
        return self.junction("||", lambda: self.junction("&&", self.condition))

    def junction(self, symbol: str, part: Callable[[], Condition]) -> Condition:
        found = [part()]
        while self.take(symbol):
            found.append(part())
        return found[0] if len(found) == 1 else filters.Junction(tuple(found), deciding=symbol == "||")

    def condition(self) -> Condition:
        if self.take("!"):
            with self.nested():
                return filters.Not(self.condition())
        if self.take("("):
            with self.nested():
                inner = self.disjunction()
            self.expect(")")
            return inner
        for name, matcher in filters.MATCHERS.items():
            if self.take(f"{name}("):
                text = self.operand()
                self.expect(",")
                pattern = self.operand()
                self.expect(")")
                return filters.Comparison(text, matcher, pattern)
        left = self.operand()
        self.peek()
        if (relation := self.read(_RELATION)) == "!=":
            return filters.Not(filters.Comparison(left, filters.RELATIONS["=="], self.operand()))
        if relation:
            return filters.Comparison(left, filters.RELATIONS[relation], self.operand())
        if not isinstance(left, filters.Subquery):
            self.fail("a comparison")
        return left

    def operand(self) -> filters.Operand:
        if (first := self.peek()) in {"@", "$"}:
            self.at += 1
            return filters.Subquery(self.segments(), is_relative=first == "@")
        if first in _UNESCAPED:
            return filters.Literal(self.string())
        if number := self.read(_NUMBER):
            is_integer = len(number) <= _INTEGER_DIGITS_MAX and _INTEGER.fullmatch(number)
            return filters.Literal(int(number) if is_integer else float(number))
        if (word := self.read(_WORD)) in _CONSTANTS:
            return filters.Literal(_CONSTANTS[word])
        if word not in filters.FUNCTIONS:
            self.at -= len(word)
            self.fail("'@', '$', a literal or a function")
        self.expect("(")
        with self.nested():
            argument = self.operand()
        self.expect(")")
        return filters.Call(filters.FUNCTIONS[word], argument)
