"""The tokens and the grammar of queries.

A whole condition such as `@color:{red|blue}` is one token, and the grammar sees only the kinds of tokens.
Queries that differ only in their fields and values therefore share one cached tree.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from functools import cache, lru_cache
from typing import Any, Final

from lark import Lark, Token, UnexpectedToken

from redraft.base.resp import CommandError
from redraft.search.model.limits import QUERY_PARTS_MAX, WORD_PIECES_MAX
from redraft.search.model.words import LETTER, WORD

CACHED_TREES: Final = 256
CACHED_TOKENS_MAX: Final = 100
TOO_MANY_PARTS: Final = f"ERR A query may have at most {QUERY_PARTS_MAX} words, tags and operators"
# Early releases of Python 3.11 mishandle a possessive group that fails after an inner repeat or lookahead.
NUMBER: Final = r"(?:\d++\.?+\d*+|\.\d++)(?:[eE][-+]?\d++)?"
_SINGLE_QUOTED: Final = r"'(?:[^'\\]++|\\.)*+'"
_QUOTED: Final = rf'(?:"(?:[^"\\]++|\\.)*+"|{_SINGLE_QUOTED})'
TAG: Final = (
    rf"\s*+(?:(?P<quoted>w{_SINGLE_QUOTED}|\*?{_QUOTED}\*?)(?=\s*+[|}}])"
    rf"|(?P<plain>(?>(?:\s*+(?:[^\s|{{}}\\]++|\\.)){{1,{WORD_PIECES_MAX}}})))\s*+[|}}]"
)
"""A pattern that matches one tag and the `|` or `}` after it."""
_TOKENS: Final = {
    "TAGS": rf"@(?P<tag_field>{WORD})\s*+:\s*+\{{"
    rf"(?P<tags>(?:(?<=[{{|])\s*+[w*]?{_QUOTED}|[^|{{}}\\]++|\\.|\|)*+\}})",
    "BOUNDS": rf"@(?P<bounded_field>{WORD})\s*+:\s*+\[(?P<bounds>[^][]{{,1024}}+)\]",
    "COMPARISON": rf"@(?P<compared_field>{WORD})\s*+(?P<operator>[=!]=|[<>]=?)\s*+"
    rf"(?P<operand>[-+]?(?:{NUMBER}|\$?{WORD}))",
    "FIELDS": rf"@(?P<fields>{WORD}(?:\s*+\|\s*+{WORD}){{,1024}})\s*+:",
    "MISSING": rf"(?i:ismissing)\s*+\(\s*+@(?P<missing_field>{WORD})\s*+\)",
    "KNN": rf"=>\s*+\[\s*+(?i:KNN)\s++(?P<count>\S++)\s++@(?P<vector_field>{WORD})\s++(?P<blob>\${WORD})"
    r"(?P<options>(?:\s++[^][\s]++\s++[^][\s]++){,16})\s*+\]",
    "ATTRIBUTES": r"=>\s*+\{(?P<attributes>(?:\s*+\$\w++\s*+:\s*+[^\s;{}]++\s*+;?){,16})\s*+\}",
    "PATTERN": rf"w{_SINGLE_QUOTED}|\*(?:\$?{WORD}|{_QUOTED})\*?|(?:\$?{WORD}|{_QUOTED})\*"
    rf"|(?P<edits>%{{1,3}})\$?{WORD}(?P=edits)",
    "PHRASE": rf"(?!(?<={LETTER})'){_QUOTED}",
    "WORD": rf"-?(?=\d){NUMBER}(?!{WORD})|\$?{WORD}",
    "STAR": r"\*",
    "_OPEN": r"\(",
    "_CLOSE": r"\)",
    "_OR": r"\|",
    "_NOT": "-",
    "_MAYBE": "~",
    "INVALID": rf'[][{{}}:;%"]|=>|@{WORD}',
    "IGNORED": r".|\Z",
}
_TOKEN: Final = "|".join(f"(?P<{kind}>{pattern})" for kind, pattern in _TOKENS.items())
_LEXERS: Final = {
    dialect: re.compile(f"{skipped}*+(?:{_TOKEN})", re.DOTALL | re.ASCII)
    for dialect, skipped in ((1, r"[\s']"), (2, r"\s"))
}
_GRAMMARS: Final = {
    # Adjacent words bind most tightly, then `|`, then a field, and then AND.  A negation extends to the next
    # `-`, `~` or phrase, and an optional clause to the next `~`.  Lark resolves the conflicts by shifting.
    1: """
        start: all
        ?all: chain+
        ?chain: any{plain} | any{marked} | any{optional}
        ?any{first}: first (_OR (plain | marked | optional))*
        ?plain: with{atom} | FIELDS chain -> scoped
        ?marked: with{PHRASE} | _NOT negated -> not
        optional: _MAYBE wished -> maybe
        negated: chain any{plain}* -> all
        wished: chain (any{plain} | any{marked})* -> all
        ?atom: TAGS | BOUNDS | PATTERN | STAR | _OPEN all _CLOSE | WORD+ -> all
        ?with{clause}: clause ATTRIBUTES?
    """,
    2: """
        start: any (KNN ATTRIBUTES?)?
        ?any: all (_OR all)*
        ?all: unary+
        ?unary: with | _NOT unary -> not | _MAYBE unary -> maybe | FIELDS unary -> scoped
        ?with: atom | with ATTRIBUTES
        ?atom: TAGS | BOUNDS | COMPARISON | MISSING | PATTERN | PHRASE | WORD | STAR | _OPEN any _CLOSE
    """,
}


def error_at(token: re.Match[str], problem: str = "Syntax error", near: str = "") -> CommandError:
    """Return an error that points to a token."""
    kind = token.lastgroup or 0
    return CommandError(f"{problem} at offset {token.start(kind)} near {(near or token[kind])[:64]}")


def parse_tree(text: str, dialect: int, pause: Callable[[], None]) -> tuple[list[re.Match[str]], Any]:
    """Return a query's tokens and parse tree, whose leaves hold indexes into the tokens.

    The tree is None for an empty query.
    """
    tokens = []
    for count, token in enumerate(_LEXERS[dialect].finditer(text)):
        if token.lastgroup == "INVALID":
            raise error_at(token)
        if count > QUERY_PARTS_MAX:
            raise CommandError(TOO_MANY_PARTS)
        if token.lastgroup != "IGNORED":
            tokens.append(token)
        pause()
    if not (kinds := tuple([token.lastgroup or "" for token in tokens])):
        return tokens, None
    try:
        is_short = len(kinds) <= CACHED_TOKENS_MAX
        return tokens, _cached_tree(kinds, dialect) if is_short else _tree(kinds, dialect, pause)
    except UnexpectedToken as unexpected:
        raise error_at(tokens[-1 if unexpected.token.type == "$END" else unexpected.token.value]) from None


@cache
def _parser(dialect: int) -> Lark:
    return Lark(f"{_GRAMMARS[dialect]}\n%declare {' '.join(_TOKENS)}", parser="lalr", lexer="basic")


def _tree(kinds: tuple[str, ...], dialect: int, pause: Callable[[], None] = lambda: None) -> Any:
    parser: Any = _parser(dialect).parse_interactive("")
    for at, kind in enumerate(kinds):
        parser.feed_token(Token(kind, at))
        pause()
    return parser.feed_eof()


_cached_tree: Final = lru_cache(maxsize=CACHED_TREES)(_tree)
