"""Parses and caches the path arguments of JSON commands.

A path is JSONPath if it is `$` or begins with `$.` or `$[`.  Anything else is a legacy path, which uses the
same language without the `$`, and for which commands reply with one value instead of a list.
"""

from __future__ import annotations

import functools
from typing import Final

from redraft.base.apply_format import JSON_PATH_BYTE_STEPS, JSON_PATH_BYTES_MAX
from redraft.base.limits import JSON_CACHED_PATH_BYTES_MAX, JSON_CACHED_PATHS_MAX
from redraft.base.resp import CommandError
from redraft.commands.json.paths.parser import parse_query
from redraft.commands.json.paths.selectors import Child, Query, location_of
from redraft.commands.json.paths.values import NOT_UTF_8, Location, Value, Work

TOO_LONG: Final = b"ERR The path is longer than %d bytes" % JSON_PATH_BYTES_MAX


class Path:
    """A parsed JSON path.  It is cached and shared between commands, so it must not be modified."""

    __slots__ = ("_query", "is_legacy", "is_root", "original", "steps", "text")

    def __init__(self, original: bytes, text: bytes, query: Query) -> None:
        self.original = original
        """The path exactly as the client sent it."""
        self.text = text
        """The path in JSONPath syntax, beginning with `$`."""
        self.is_legacy = original != text
        self.is_root = not query.selectors
        self.steps = query.keys
        """The path's names and possibly negative indexes, or None if it uses any other kind of selector."""
        self._query = query

    def values(self, root: Value, work: Work) -> list[Value]:
        """Return the values that the path selects in a document."""
        return self._query.values(root, root, work)

    def matches(self, root: Value, work: Work) -> list[tuple[Location, Value]]:
        """Return (location, value) for each match of the path.  Matches may be nested or repeated."""
        found = []
        for node in self._query.nodes(root, root, work):
            location = location_of(node)
            work.spend(2 + len(location) // 4)
            found.append((location, node[0]))
        return found

    def split_name(self) -> tuple[Path, str] | None:
        """Split the path into its parent path and final name, or return None if it does not end in a name."""
        if self.is_root:
            return None
        *parents, last = self._query.selectors
        if not isinstance(last, Child) or not isinstance(last.key, str):
            return None
        return Path(self.original, self.text, Query(parents)), last.key


def parse_path(word: bytes, work: Work) -> Path:
    """Parse a path argument, or raise CommandError.

    The work charged is the same whether or not it is cached.
    """
    if len(word) > JSON_PATH_BYTES_MAX:
        raise CommandError(TOO_LONG)
    work.spend(JSON_PATH_BYTE_STEPS * len(word))
    return _parse_cached(word) if len(word) <= JSON_CACHED_PATH_BYTES_MAX else _parse(word)


def _parse(word: bytes) -> Path:
    if word[:2] in {b"$", b"$.", b"$["}:
        text = word
    else:
        text = b"$" if word == b"." else (b"$" if word.startswith(b".") else b"$.") + word
    try:
        return Path(word, text, parse_query(text.decode()))
    except UnicodeDecodeError:
        raise CommandError(NOT_UTF_8) from None


_parse_cached = functools.lru_cache(JSON_CACHED_PATHS_MAX)(_parse)
