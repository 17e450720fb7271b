"""Parses a command's usage line into the arguments that COMMAND DOCS describes.

The table has one readable usage line per command.  COMMAND DOCS needs a tree of arguments, from which
redis-cli makes its hints.  Grammar of the line:

    usage    = sequence ("|" sequence)*            alternatives
    sequence = item*
    item     = "[" usage "]"                       optional
             | "<" usage ">"                       grouped
             | "[" item+ "...]"                    the preceding items, repeated
             | TOKEN [name | "<" usage ">"]        upper-case words are literal
             | name
"""

from __future__ import annotations

import re
from functools import cache

from msgspec import Struct
from msgspec.structs import replace

_LEXEMES = re.compile(r"\.\.\.|[\[\]<>|]|[^\s\[\]<>|]+")

_INTEGERS = frozenset(
    [
        "bit",
        "count",
        "cursor",
        "decrement",
        "destination-db",
        "end",
        "entries-added",
        "entries-read",
        "frequency",
        "increment",
        "index",
        "len",
        "milliseconds",
        "num-matches",
        "numkeys",
        "offset",
        "protover",
        "rank",
        "seconds",
        "slot",
        "start",
        "ttl",
        "client-id",
    ]
)
_SIGNS = frozenset("$*=~")
_KEYS = frozenset(["destination", "key", "key1", "key2", "newkey", "source", "destkey", "sourcekey"])


class Argument(Struct, frozen=True):
    """One argument, as COMMAND DOCS describes it.

    `type` is string, integer, double, key, pattern, unix-time, pure-token, oneof or block; the last two have
    `parts`. `token` is the literal word before the argument, empty if there is none.
    """

    name: str
    type: str
    token: str = ""
    optional: bool = False
    multiple: bool = False
    parts: tuple[Argument, ...] = ()


def _type_of(name: str) -> str:
    if name in _KEYS:
        return "key"
    if name in _INTEGERS:
        return "integer"
    if name.startswith("unix-time"):
        return "unix-time"
    return "pattern" if name == "pattern" else "string"


def _is_token(word: str) -> bool:
    return word == word.upper() and (word[0].isalpha() or word in _SIGNS)


def _grouped(items: list[Argument]) -> Argument:
    """Wrap several arguments in a COMMAND DOCS block, or return a single argument unchanged."""
    assert items, "a usage line repeats or groups nothing: redis-cli crashes on an empty block"
    if len(items) == 1:
        return items[0]
    return Argument("-".join(item.name for item in items[:2]), "block", parts=tuple(items))


class _Parser:
    """A recursive-descent parser for one command's usage line."""

    def __init__(self, usage: str) -> None:
        self._lexemes: list[str] = _LEXEMES.findall(usage)
        self._at = 0

    def _peek(self) -> str:
        return self._lexemes[self._at] if self._at < len(self._lexemes) else ""

    def _take(self) -> str:
        self._at += 1
        return self._lexemes[self._at - 1]

    def usage(self) -> list[Argument]:
        """Parse alternatives up to a closing bracket or the end."""
        alternatives = [self._sequence()]
        while self._peek() == "|":
            self._take()
            alternatives.append(self._sequence())
        if len(alternatives) == 1:
            return alternatives[0]
        parts = tuple(_grouped(items) for items in alternatives)
        plain = all(part.type == "pure-token" for part in parts)
        return [Argument("condition" if plain else "choice", "oneof", parts=parts)]

    def _sequence(self) -> list[Argument]:
        items: list[Argument] = []
        while self._peek() not in ("", "|", "]", ">", "..."):
            lexeme = self._take()
            if lexeme == "<":
                items.append(_grouped(self.usage()))
                self._take()
            elif lexeme == "[":
                inner = self.usage()
                if self._peek() == "...":
                    self._take()
                    repeated = _grouped(items[-len(inner) :])
                    items[-len(inner) :] = [replace(repeated, multiple=True)]
                else:
                    items.append(replace(_grouped(inner), optional=True))
                self._take()
            elif not _is_token(lexeme):
                items.append(Argument(lexeme, _type_of(lexeme)))
            elif self._peek() == "<":
                self._take()
                items.append(replace(_grouped(self.usage()), token=lexeme))
                self._take()
            elif self._peek() in ("", "|", "]", ">", "[") or _is_token(self._peek()):
                items.append(Argument(lexeme.lower(), "pure-token", token=lexeme))
            else:
                name = self._take()
                items.append(Argument(name, _type_of(name), token=lexeme))
        return items


@cache
def arguments_of(usage: str) -> tuple[Argument, ...]:
    """Return the arguments that a usage line describes."""
    parser = _Parser(usage)
    found = tuple(parser.usage())
    assert not parser._peek(), f"the usage line {usage!r} has an unmatched closing bracket"
    return found
