"""Parses regular expressions in the syntax of Rust's regex crate, which RedisJSON uses.

Filters only ask whether a string matches, so groups capture nothing, and lazy repetition equals greedy.
"""

from __future__ import annotations

import re
from typing import Final, NamedTuple, NoReturn, TypeAlias

from redraft.base.apply_format import JSON_PATH_NESTING_MAX
from redraft.base.resp import CommandError
from redraft.commands.json.paths import characters
from redraft.commands.json.paths.characters import Characters


class InvalidPatternError(Exception):
    """A pattern is not a valid regular expression."""


class OneOf(NamedTuple):
    """A regex node that matches one character from a class."""

    characters: Characters
    ignores_case: bool


class Anchor(NamedTuple):
    """A zero-width assertion: `A` and `z` for the text's ends, `^` and `$` for a line's, or `b` and `B`."""

    letter: str


class Repetition(NamedTuple):
    """A regex node that matches `part` between `least` and `most` times.  None means no upper limit."""

    part: Expression
    least: int
    most: int | None


class Alternatives(NamedTuple):
    """A regex node that matches any one of several sequences of nodes."""

    sequences: list[list[Expression]]


Expression: TypeAlias = OneOf | Anchor | Repetition | Alternatives

_GROUP: Final = re.compile(r"\?(?:P?<[A-Za-z_][A-Za-z0-9_.\[\]]*>|([a-zA-Z]*)(?:-([a-zA-Z]+))?([:)]))")
_COUNTS: Final = re.compile(r" *([0-9]{1,9}) *(?:(,) *(?:([0-9]{1,9}) *)?)?\}")
_HEXADECIMAL: Final = {
    letter: re.compile(rf"\{{([0-9a-fA-F]{{1,8}})\}}|([0-9a-fA-F]{{{digits}}})")
    for letter, digits in {"x": 2, "u": 4, "U": 8}.items()
}
_PROPERTY: Final = re.compile(r"\{([^}]*)\}|([A-Za-z])")
_POSIX: Final = re.compile(rf":(\^?)({'|'.join(characters.POSIX)}):\]")
_IGNORED: Final = re.compile(r"[ \t-\r]+|#[^\n]*")
_CONTROLS: Final = dict(zip("aftnrv", "\a\f\t\n\r\v", strict=True))
_REPETITIONS: Final = {"*": (0, None), "+": (1, None), "?": (0, 1)}


def parse_pattern(pattern: str) -> Expression:
    """Parse a regular expression.

    Raises InvalidPatternError for invalid syntax, and CommandError for valid syntax that is not supported.
    """
    parser = _Parser(pattern)
    expression = parser.alternatives(set(), 0)
    if parser.at < len(pattern):
        raise InvalidPatternError
    return expression


def _refuse(what: str) -> NoReturn:
    raise CommandError(f"ERR Regular expressions in paths do not support {what}")


def _check_depth(depth: int) -> None:
    if depth > JSON_PATH_NESTING_MAX:
        _refuse(f"more than {JSON_PATH_NESTING_MAX} levels of nesting")


class _Parser:
    def __init__(self, pattern: str) -> None:
        self.pattern = pattern
        self.at = 0

    def take(self, symbol: str) -> bool:
        if found := self.pattern.startswith(symbol, self.at):
            self.at += len(symbol)
        return found

    def next(self) -> str:
        if self.at == len(self.pattern):
            raise InvalidPatternError
        self.at += 1
        return self.pattern[self.at - 1]

    def read(self, syntax: re.Pattern[str]) -> re.Match[str] | None:
        if match := syntax.match(self.pattern, self.at):
            self.at = match.end()
        return match

    def require(self, syntax: re.Pattern[str]) -> re.Match[str]:
        if match := self.read(syntax):
            return match
        raise InvalidPatternError

    def alternatives(self, flags: set[str], depth: int) -> Alternatives:
        """Parse up to a closing parenthesis, or the end.  `(?flags)` changes `flags` for the rest."""
        _check_depth(depth)
        sequences: list[list[Expression]] = [[]]
        while self.pattern[self.at : self.at + 1] not in {"", ")"}:
            parts = sequences[-1]
            if "x" in flags and self.read(_IGNORED):
                continue
            if (first := self.next()) == "|":
                sequences.append([])
            elif first in "*+?{":
                if not parts:
                    raise InvalidPatternError
                parts.append(self.repetition(first, parts.pop()))
            elif first == "(":
                parts += self.group(flags, depth + 1)
            else:
                parts.append(self.atom(first, flags))
        return Alternatives(sequences)

    def repetition(self, first: str, part: Expression) -> Repetition:
        if isinstance(part, Repetition):
            _refuse("two repetition operators in a row")
        if first in _REPETITIONS:
            least, most = _REPETITIONS[first]
        else:
            low, comma, high = self.require(_COUNTS).groups()
            least, most = int(low), int(high or low) if high or not comma else None
            if most is not None and most < least:
                raise InvalidPatternError
        self.take("?")
        return Repetition(part, least, most)

    def group(self, flags: set[str], depth: int) -> list[Expression]:
        inner = set(flags)
        if match := self.read(_GROUP):
            added, removed = set(match[1] or ""), set(match[2] or "")
            if not added | removed <= set("imsxuUR"):
                raise InvalidPatternError
            if "R" in added or "u" in removed:
                _refuse("the flags R and -u")
            if match[3] == ")":
                inner = flags
            inner |= added
            inner -= removed
            if inner is flags:
                return []
        group = self.alternatives(inner, depth)
        self.next()
        return [group]

    def atom(self, first: str, flags: set[str]) -> Expression:
        found: Characters | str = first
        if first in "^$":
            return Anchor(first if "m" in flags else "A" if first == "^" else "z")
        if first == ".":
            found = characters.ANY if "s" in flags else characters.NOT_NEWLINE
        elif first == "[":
            found = self.bracketed(1)
        elif first == "\\":
            if self.pattern.startswith(("<", ">", "b{s", "b{e"), self.at):
                _refuse("anchors for one end of a word")
            if self.pattern.startswith(("A", "z", "b", "B"), self.at):
                return Anchor(self.next())
            found = self.escape()
        return OneOf(Characters(2 * found) if isinstance(found, str) else found, "i" in flags)

    def escape(self) -> Characters | str:
        letter = self.next()
        if not letter.isascii():
            raise InvalidPatternError
        if letter in _HEXADECIMAL:
            match = self.require(_HEXADECIMAL[letter])
            if (code := int(match[1] or match[2], 16)) > 0x10FFFF or 0xD800 <= code <= 0xDFFF:
                raise InvalidPatternError
            return chr(code)
        if letter in "pP":
            match = self.require(_PROPERTY)
            if (category := match[1] or match[2]) not in characters.CATEGORIES:
                _refuse("other Unicode properties than general categories, such as \\p{Lu}")
            return Characters(categories=(category,), is_negated=letter == "P")
        if found := characters.ESCAPED.get(letter.lower()):
            return found.negated() if letter.isupper() else found
        if letter.isalnum() and letter not in _CONTROLS:
            raise InvalidPatternError
        return _CONTROLS.get(letter, letter)

    def bracketed(self, depth: int) -> Characters:
        """Parse a character class after its `[`.  A leading `]`, or a `-` at either end, is literal."""
        _check_depth(depth)
        is_negated = self.take("^")
        ranges: list[str] = []
        subsets: list[Characters] = []
        while not ((ranges or subsets) and self.take("]")):
            if self.pattern.startswith(("&&", "--", "~~"), self.at):
                _refuse("the operators &&, -- and ~~ in classes")
            first = self.member(depth)
            if isinstance(first, Characters):
                subsets.append(first)
            elif not self.pattern.startswith(("-]", "--"), self.at) and self.take("-"):
                last = self.escape() if self.take("\\") else self.next()
                if isinstance(last, Characters) or last < first:
                    raise InvalidPatternError
                ranges.append(first + last)
            else:
                ranges.append(2 * first)
        return Characters("".join(ranges), (), tuple(subsets), is_negated)

    def member(self, depth: int) -> Characters | str:
        if (first := self.next()) != "[":
            return self.escape() if first == "\\" else first
        if posix := self.read(_POSIX):
            return Characters(characters.POSIX[posix[2]], is_negated=bool(posix[1]))
        return self.bracketed(depth + 1)
