"""The syntax of redis.conf.

    line = name word { word }  |  "include" pattern  |  "#" comment
    word = bare  |  '"' text with escapes as in C '"'  |  "'" text "'"

Errors give the line number but never quote the line, because it may contain a password.
"""

from __future__ import annotations

import glob
import re
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from redraft.base.configuration.setting_types import local_path
from redraft.base.configuration.settings import SETTING_BY_NAME
from redraft.base.errors import ConfigError

INCLUDE_DEPTH_MAX: Final = 8
_WORD: Final = re.compile(r"""([^\s"']*)(?:"((?:\\.|[^"\\])*)"|'((?:\\'|[^'])*+)')?(?:\s+|$)""", re.ASCII)
_ESCAPE: Final = re.compile(rb"\\(x[0-9a-fA-F]{2}|.)")
_ESCAPED: Final = {b"n": b"\n", b"r": b"\r", b"t": b"\t", b"b": b"\b", b"a": b"\a"}
_TOML: Final = re.compile(r"""[\["']|[\w.-]+\s*=""")


class Directive(NamedTuple):
    """A line of redis.conf: its name in lower case with dashes, its arguments, and its `FILE:LINE`."""

    name: str
    words: list[str]
    place: str


def is_redis_conf(path: Path, text: str) -> bool:
    """Tell a redis.conf from TOML by its first setting, since a TOML file need not end in `.toml`."""
    first = next((line for _number, line in _lines(text)), "")
    return path.suffix.lower() != ".toml" and bool(first) and not _TOML.match(first)


def directives_in(path: Path, text: str, read: Callable[[Path], str]) -> Iterator[Directive]:
    """Yield the directives of a file and of those that it includes; raises ConfigError.

    In Redis `dir` changes the working directory at once, so later includes are relative to it.
    """
    directory = Path()

    def walk(path: Path, text: str, depth: int) -> Iterator[Directive]:
        nonlocal directory
        for number, line in _lines(text):
            found = _directive(line, f"{path}:{number}")
            if found.name == "dir":
                directory /= local_path(" ".join(found.words))
                yield found._replace(words=[str(directory)])
            elif found.name != "include":
                yield found
            elif depth == INCLUDE_DEPTH_MAX:
                raise ConfigError(f"{found.place}: includes are nested more than {INCLUDE_DEPTH_MAX} deep.")
            else:
                for included in _matches(directory / " ".join(found.words), found.place):
                    yield from walk(included, read(included), depth + 1)

    return walk(path, text, 0)


def quoted(word: str) -> str:
    """Quote and escape a word for redis.conf if necessary."""
    if re.fullmatch(r"[\w./:,=-]+", word):
        return word
    return '"' + re.sub(r'[\x00-\x1f"\\]', lambda found: f"\\x{ord(found[0]):02x}", word) + '"'


def _lines(text: str) -> Iterator[tuple[int, str]]:
    for number, line in enumerate(re.split(r"\r\n?|\n", text), start=1):
        if line.strip() and not line.lstrip().startswith("#"):
            yield number, line.strip(" \t")


def _matches(pattern: Path, place: str) -> list[Path]:
    if not re.search(r"[*?\[]", str(pattern)):
        return [pattern]
    try:  # glob silently treats an unreadable directory as empty.
        with suppress(FileNotFoundError):
            next(pattern.parent.iterdir(), None)
    except OSError as error:
        raise ConfigError(f"{place}: {pattern.parent} can't be read: {error.strerror}.") from None
    return sorted(map(Path, glob.glob(str(pattern))))


def _directive(line: str, place: str) -> Directive:
    words, at = [], 0
    while at < len(line):
        found = _WORD.match(line, at)
        if found is None:
            raise ConfigError(f"{place}: a quote is not closed, or no space follows it.")
        bare, double, single = found.groups("")
        unescaped = _ESCAPE.sub(_unescape, double.encode()).decode(errors="surrogateescape")
        words.append(bare + unescaped + single.replace("\\'", "'"))
        at = found.end()
    if (name := re.match(r"([\w-]+)\s*=(?:\s|$)", line)) and name[1].replace("-", "_") in SETTING_BY_NAME:
        raise ConfigError(f"{place}: a line of a redis.conf has no equals sign: write `{name[1]} VALUE`.")
    if (
        not re.fullmatch(r"[\w.-]+", words[0], re.ASCII)
        or words[1:2] == ["="]
        or (len(words) < 2 and words != ["save"])
    ):
        raise ConfigError(f"{place}: a line of a redis.conf has a name, a plain space, and a value.")
    if any("\0" in word for word in words):
        raise ConfigError(f"{place}: a value has a zero byte.")
    return Directive(words[0].lower().replace("_", "-"), words[1:], place)


def _unescape(found: re.Match[bytes]) -> bytes:
    code = found[1]
    return bytes([int(code[1:], 16)]) if len(code) > 1 else _ESCAPED.get(code, code)
