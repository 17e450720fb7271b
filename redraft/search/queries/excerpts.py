"""HIGHLIGHT and SUMMARIZE, which mark a query's words in the returned texts and cut the texts around them.

They work on the loaded values at the client's node, and need nothing from the index.
"""

from __future__ import annotations

import heapq
from collections import deque
from collections.abc import Callable, Iterator
from typing import NamedTuple

from msgspec import Struct

from redraft.base.resp import CommandError
from redraft.search.index.field_words import STEM_MARK, STEMMED_CHARACTERS_MIN
from redraft.search.index.texts import terms_of
from redraft.search.model.arguments import Arguments
from redraft.search.model.limits import FRAGMENT_WORDS_MAX, FRAGMENTS_MAX
from redraft.search.model.query import And, Clause, Maybe, Or, Query, Term
from redraft.search.model.schema import Definition, TextField
from redraft.search.model.words import decode, encode, matcher, spans, stem, stop_word_set


class ExcerptOptions(Struct):
    """The options of both clauses.  The sets hold the sources of the text fields to which they apply."""

    highlighted: set[bytes] = set()
    tags: tuple[bytes, bytes] = (b"<b>", b"</b>")
    summarized: set[bytes] = set()
    fragments: int = 3
    fragment_words: int = 20
    separator: bytes = b"... "

    def read(self, keyword: bytes, arguments: Arguments, definition: Definition) -> None:
        """Parse the clause whose keyword was just consumed."""
        if not {b"NOHL", b"NOOFFSETS"}.isdisjoint(definition.options):
            raise CommandError(b"Cannot use %b on an index with NOHL or NOOFFSETS" % keyword)
        is_highlight = keyword == b"HIGHLIGHT"
        names: set[bytes] = set()
        options = (b"TAGS",) if is_highlight else (b"FRAGS", b"LEN", b"SEPARATOR")
        while option := arguments.accept(b"FIELDS", *options):
            if option == b"FIELDS":
                names.update(arguments.name() for _ in range(arguments.integer()))
            elif option == b"TAGS":
                self.tags = arguments.name(), arguments.name()
            elif option == b"FRAGS":
                self.fragments = arguments.integer(1, FRAGMENTS_MAX)
            elif option == b"LEN":
                self.fragment_words = arguments.integer(1, FRAGMENT_WORDS_MAX)
            else:
                self.separator = arguments.name()
        if unknown := names - {field.name for field in definition.fields}:
            raise CommandError(b"Property `%b` is not in schema" % min(unknown))
        (self.highlighted if is_highlight else self.summarized).update(
            field.source
            for field in definition.fields
            if isinstance(field, TextField) and (field.name in names or not names)
        )


class _Fragment(NamedTuple):
    start: int
    end: int
    quality: tuple[int, int]
    """The numbers of different matching words and of all matching words."""


class Excerpts:
    """Rewrites the texts of one query's results."""

    def __init__(
        self, options: ExcerptOptions, definition: Definition, query: Query, pause: Callable[[], None]
    ) -> None:
        self._options, self._definition, self._pause = options, definition, pause
        self._stop_words = stop_word_set(definition.stop_words)
        self._terms: dict[bytes, set[str]] = {}
        self._patterns: dict[bytes, list[Callable[[str], object]]] = {}
        fields = {field.name: field for field in definition.fields if isinstance(field, TextField)}
        for clause in _wanted_terms(query.filter):
            for term in terms_of(clause.word, query.language):
                for field in map(fields.__getitem__, clause.fields):
                    if not isinstance(term, str):
                        self._patterns.setdefault(field.source, []).append(matcher(term))
                    elif field.is_stemmed or not term.startswith(STEM_MARK):
                        self._terms.setdefault(field.source, set()).add(term)
                    pause()

    def parts(self, source: bytes, value: bytes) -> Iterator[bytes]:
        """Yield the parts of the text that stands for a field's value in the reply."""
        options = self._options
        if source not in options.summarized:
            yield from self._marked(source, value)
            return
        text = decode(value)
        best = heapq.nlargest(options.fragments, self._fragments(source, text), lambda each: each.quality)
        for start, end, _ in sorted(best):
            yield from self._marked(source, encode(text[start:end]))
            yield options.separator
        if not best:
            yield encode(self._beginning(text))

    def _beginning(self, text: str) -> str:
        for count, (_, start, _) in enumerate(spans(text, self._pause)):
            if count == self._options.fragments * self._options.fragment_words:
                return text[:start].rstrip()
        return text

    def _is_wanted(self, source: bytes, word: str) -> bool:
        if word in self._stop_words:
            return False
        for matches in self._patterns.get(source, ()):
            self._pause()
            if matches(word):
                return True
        terms = self._terms.get(source, ())
        has_stem = len(word) >= STEMMED_CHARACTERS_MIN
        return word in terms or (has_stem and STEM_MARK + stem(word, self._definition.language) in terms)

    def _marked(self, source: bytes, value: bytes) -> Iterator[bytes]:
        if source not in self._options.highlighted:
            yield value
            return
        text, done, (opening, closing) = decode(value), 0, self._options.tags
        for word, start, end in spans(text, self._pause):
            if self._is_wanted(source, word):
                yield encode(text[done:start]) + opening + encode(text[start:end]) + closing
                done = end
        yield encode(text[done:])

    def _fragments(self, source: bytes, text: str) -> Iterator[_Fragment]:
        """Yield disjoint runs of words.  At most half of a run comes before its first match."""
        length, end = self._options.fragment_words, 0
        starts: deque[int] = deque()
        matches: list[str] = []
        for word, start, end in spans(text, self._pause):
            starts.append(start)
            if self._is_wanted(source, word):
                matches.append(word)
            if not matches and len(starts) > length // 2:
                starts.popleft()
            elif len(starts) == length:
                yield _Fragment(starts[0], end, (len(set(matches)), len(matches)))
                starts, matches = deque(), []
        if matches:
            yield _Fragment(starts[0], end, (len(set(matches)), len(matches)))


def _wanted_terms(clause: Clause) -> Iterator[Term]:
    """Yield the terms that are not negated."""
    match clause:
        case Term():
            yield clause
        case Maybe():
            yield from _wanted_terms(clause.clause)
        case And() | Or():
            for part in clause.clauses:
                yield from _wanted_terms(part)
