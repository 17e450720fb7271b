"""The options that FT.SEARCH and FT.AGGREGATE share."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final

from redraft.base.resp import CommandError
from redraft.search.index.scoring import SCORERS
from redraft.search.model.arguments import Arguments
from redraft.search.model.limits import QUERY_TIMEOUT_MS, QUERY_TIMEOUT_MS_MAX
from redraft.search.model.query import Query
from redraft.search.model.schema import Definition
from redraft.search.model.words import LANGUAGES
from redraft.search.queries.query_parser import parse_query


def _read_params(arguments: Arguments) -> dict[bytes, bytes]:
    section, params = arguments.section(), {}
    if len(section) % 2:
        raise arguments.bad(b"Parameters must be specified in PARAM VALUE pairs")
    while section:
        if (name := section.name()) in params:
            raise arguments.bad(b"Duplicate parameter `%b`" % name)
        params[name] = section.word()
    return params


_PARSER_OPTIONS: Final[dict[bytes, tuple[str, Callable[[Arguments], object]]]] = {
    b"DIALECT": ("dialect", lambda arguments: arguments.integer(1, 4)),
    b"INFIELDS": ("in_fields", lambda arguments: frozenset(arguments.counted()) or None),
    b"INORDER": ("in_order", lambda _arguments: True),
    b"LANGUAGE": ("language", lambda arguments: arguments.choice(LANGUAGES)),
    b"NOSTOPWORDS": ("uses_stop_words", lambda _arguments: False),
    b"PARAMS": ("params", _read_params),
    b"SLOP": ("slop", lambda arguments: slop if (slop := arguments.integer(-1, 2**31)) >= 0 else None),
    b"VERBATIM": ("is_verbatim", lambda _arguments: True),
}
"""Maps a query option to the `parse_query` parameter that it sets and the function that parses its value."""
_UNSUPPORTED: Final = (
    b"BM25STD_TANH_FACTOR EXPANDER EXPLAINSCORE GEOFILTER HIGHLIGHT PAYLOAD SUMMARIZE".split()
)
_WITHOUT_EFFECT: Final = b"ALLSHARDS CONSISTENT INCONSISTENT SOMESHARDS WITHCOUNT WITHOUTCOUNT".split()
"""Redis and Valkey options that allow or forbid inexact results.  They are ignored: results are exact."""


class QueryOptions:
    """The options that control a query's parsing, scoring and timeout."""

    def __init__(self, dialect: int = 1, timeout_ms: int = QUERY_TIMEOUT_MS) -> None:
        """The arguments are the defaults for a query without DIALECT or TIMEOUT."""
        self.scorer = "BM25STD"
        self.timeout_ms = timeout_ms or QUERY_TIMEOUT_MS_MAX
        self.parsing: dict[str, Any] = {} if dialect == 1 else {"dialect": dialect}

    def read(self, keyword: bytes, arguments: Arguments) -> None:
        """Parse the option whose keyword was just consumed.  Raise CommandError if it is unknown."""
        if keyword in _PARSER_OPTIONS:
            parameter, read = _PARSER_OPTIONS[keyword]
            self.parsing[parameter] = read(arguments)
        elif keyword == b"SCORER":
            self.scorer = arguments.choice(SCORERS)
        elif keyword == b"TIMEOUT":
            self.timeout_ms = min(arguments.integer() or QUERY_TIMEOUT_MS_MAX, QUERY_TIMEOUT_MS_MAX)
        elif keyword == b"FORMAT":
            arguments.choice(["STRING"])
        elif keyword not in _WITHOUT_EFFECT:
            raise arguments.unknown(_UNSUPPORTED)

    def returns_arrays(self, definition: Definition) -> bool:
        """Return whether a JSON path yields an array of all its matches instead of the first one."""
        return definition.on_json and self.parsing.get("dialect", 1) > 2

    def parse(self, text: bytes, definition: Definition, pause: Callable[[], None]) -> Query:
        """Parse a query.  Dialects after 2 differ only in how they return the values of JSON paths."""
        if "dialect" not in self.parsing:  # Redis defaults to dialect 1 and Valkey to 2, so try both.
            with suppress(CommandError):
                return parse_query(text, definition, pause=pause, **self.parsing)
        dialect = self.parsing.get("dialect", 2)
        return parse_query(text, definition, pause=pause, **self.parsing | {"dialect": min(dialect, 2)})
