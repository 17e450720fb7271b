"""Translates inline commands, the plain lines that people type in telnet, into RESP requests.

Whitespace separates words.  Double quotes support the escapes \\n \\r \\t \\b \\a and \\xHH, and single
quotes only \\'.
"""

from __future__ import annotations

import re

from redraft.accel.scan import LINE_BYTES_MAX
from redraft.base.resp import CommandError, encode_request
from redraft.commands.errors import BIG_INLINE, UNBALANCED_QUOTES

_SPACE = b" \n\r\t\v\f\0"
_WORD = re.compile(
    rb"""
    (?P<plain> [^\s\0"']* )
    (?: " (?P<double> (?: \\. | [^"\\] )* ) "
      | ' (?P<single> (?: \\' | \\(?!') | [^'\\] )* ) '
    )?
    (?: [\s\0]+ | \Z )  # A closing quote must end the word.
    """,
    re.VERBOSE | re.DOTALL,
)
_ESCAPE = re.compile(rb"\\(?:x(?P<hex>[0-9a-fA-F]{2})|(?P<letter>.))", re.DOTALL)
_ESCAPED = {b"n": b"\n", b"r": b"\r", b"t": b"\t", b"b": b"\b", b"a": b"\a"}


def translate(data: bytes, at: int) -> tuple[bytes, int]:
    """Translate the inline commands from offset `at`, stopping at a RESP request or an incomplete line.

    Return the requests and the offset of the remaining input.  Raises CommandError if the first line is
    invalid.  An invalid line after valid ones is left for the next call.
    """
    requests: list[bytes] = []
    while at < len(data) and data[at] != 0x2A:
        end = data.find(b"\n", at, at + LINE_BYTES_MAX + 1)
        if end < 0:
            if len(data) - at > LINE_BYTES_MAX and not requests:
                raise CommandError(BIG_INLINE)
            break
        try:
            words = split_line(data[at:end])
        except CommandError:
            if requests:
                break
            raise
        if words:
            requests.append(encode_request(words))
        at = end + 1
    return b"".join(requests), at


def split_line(line: bytes) -> list[bytes]:
    """Split a line into words as Redis does.  Raises CommandError for unbalanced quotes."""
    if b'"' not in line and b"'" not in line and b"\0" not in line:
        return line.split()
    words: list[bytes] = []
    at = len(line) - len(line.lstrip(_SPACE))
    while at < len(line):
        found = _WORD.match(line, at)
        if found is None:
            raise CommandError(UNBALANCED_QUOTES)
        plain, double, single = found.groups(b"")
        words.append(plain + _ESCAPE.sub(_unescaped, double) + single.replace(b"\\'", b"'"))
        at = found.end()
    return words


def _unescaped(found: re.Match[bytes]) -> bytes:
    return bytes([int(found["hex"], 16)]) if found["hex"] else _ESCAPED.get(found["letter"], found["letter"])
