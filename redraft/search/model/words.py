"""Splits texts into words, finds their stems, and expands patterns to the words that they match."""

from __future__ import annotations

import fnmatch
import re
from collections.abc import Callable, Iterator
from functools import cache, lru_cache
from itertools import groupby, takewhile
from os.path import commonprefix
from typing import Any, Final

from redraft.search.model.limits import WORD_PIECES_MAX
from redraft.search.model.query import Word

LANGUAGES: Final = (
    *("arabic", "armenian", "basque", "catalan", "danish", "dutch", "english", "finnish", "french"),
    *("german", "greek", "hindi", "hungarian", "indonesian", "irish", "italian", "lithuanian", "nepali"),
    *("norwegian", "portuguese", "romanian", "russian", "serbian", "spanish", "swedish", "tamil"),
    *("turkish", "yiddish"),
)
STOP_WORDS: Final = (
    b"a an and are as at be but by for if in into is it no not of on or such that the their then there "
    b"these they this to was will with"
).split()
LETTER: Final = r"[^\x00-/:-@\[-^`{-\x7f]"
"""Words consist of ASCII letters and digits, underscores, and all characters outside ASCII."""
WORD: Final = rf"(?:{LETTER}++|\\.){{1,{WORD_PIECES_MAX}}}+"
STEP_CHARACTERS: Final = 4096
STEMMED_CHARACTERS_MAX: Final = 64
_WORD: Final = re.compile(WORD, re.DOTALL)
_ASCII_WORDS: Final = bytes(ord(chr(code).lower() if _WORD.match(chr(code)) else " ") for code in range(256))
"""A translation that folds ASCII letters and turns separators into spaces, which is faster than `_WORD`."""
_ESCAPE: Final = re.compile(r"\\(.)", re.DOTALL)


def decode(data: bytes) -> str:
    """Decode UTF-8 so that invalid bytes survive."""
    return data.decode(errors="surrogateescape")


def encode(text: str) -> bytes:
    """Encode text as UTF-8, restoring the invalid bytes that `decode` preserved."""
    return text.encode(errors="surrogateescape")


def fold(text: str) -> str:
    """Convert to lower case.  A sigma gets the same form in every position, so that prefixes match."""
    return text.lower().replace("\N{GREEK SMALL LETTER FINAL SIGMA}", "\N{GREEK SMALL LETTER SIGMA}")


def unescape(text: str) -> str:
    """Remove the backslash from each escaped character."""
    return "".join(_ESCAPE.split(text)) if "\\" in text else text


@lru_cache(maxsize=64)
def stop_word_set(words: tuple[bytes, ...] | None) -> frozenset[str]:
    """Return the folded stop words of a definition."""
    return frozenset(fold(decode(word)) for word in (STOP_WORDS if words is None else words))


def split(text: str, stop_words: frozenset[str], pause: Callable[[], None]) -> Iterator[list[str]]:
    """Yield the folded words of a text in short lists, without stop words."""
    if len(text) <= STEP_CHARACTERS and "\\" not in text:
        if text.isascii():
            words = text.encode().translate(_ASCII_WORDS).decode().split()
        else:
            words = _WORD.findall(fold(text))
        yield [word for word in words if word not in stop_words]
        pause()
        return
    for _, matches in groupby(_WORD.finditer(text), lambda each: each.start() // STEP_CHARACTERS):
        yield [word for each in matches if (word := fold(unescape(each[0]))) not in stop_words]
        pause()


def spans(text: str, pause: Callable[[], None]) -> Iterator[tuple[str, int, int]]:
    """Yield each folded word of a text with its start and end, including the stop words."""
    for each in _WORD.finditer(text):
        yield fold(unescape(each[0])), each.start(), each.end()
        pause()


@cache
def _stemmer(language: str) -> Callable[[str], str]:
    from Stemmer import Stemmer  # noqa: PLC0415 - Tools that only read schemas don't load the library.

    stem_word = Stemmer(language, 0).stemWord
    return lru_cache(maxsize=8192)(lambda word: stem_word(word) if word.isprintable() else word)


def stem(word: str, language: str) -> str:
    """Return the Snowball stem of a word.  A very long or unprintable word is its own stem."""
    return _stemmer(language)(word) if len(word) <= STEMMED_CHARACTERS_MAX else word


def expand(word: Word, vocabulary: Any, pause: Callable[[], None]) -> Iterator[str]:
    """Yield all words that a pattern matches.  `vocabulary.irange(minimum)` yields words in order."""
    start = {"prefix": word.text, "wildcard": re.split(r"[*?[]", word.text)[0]}.get(word.kind, "")
    matches = matcher(word)
    for each in takewhile(lambda each: each.startswith(start), vocabulary.irange(start)):
        if matches(each):
            yield each
        pause()


def matcher(word: Word) -> Callable[[str], object]:
    """Return a predicate that tests whether a word matches the pattern `word`."""
    text, letters = word.text, set(word.text)
    if word.kind == "wildcard":
        return re.compile(fnmatch.translate(text)).match
    tests: dict[str, Callable[[str], bool]] = {
        "prefix": lambda each: each.startswith(text),
        "suffix": lambda each: each.endswith(text),
        "infix": lambda each: text in each,
        "fuzzy": lambda each: (
            abs(len(each) - len(text)) <= word.edits
            and len(letters.difference(each)) <= word.edits
            and _is_within(text, each, word.edits)
        ),
    }
    return tests[word.kind]


def _is_within(one: str, other: str, edits: int) -> bool:
    """Return whether the Levenshtein distance of two words is at most `edits`."""
    if not edits or abs(len(one) - len(other)) > edits:
        return one == other
    same = len(commonprefix((one, other)))  # noqa: RUF071 - These are not paths.
    return any(_is_within(one[same + a :], other[same + b :], edits - 1) for a, b in ((1, 1), (0, 1), (1, 0)))
