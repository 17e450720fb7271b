"""Describes syntax errors in JSON text with the same messages as RedisJSON.

The `json` module's messages vary between Python releases, but replies to log entries must not.  Rejected text
is therefore parsed again here, token by token.  This is slow, so only the start of the text is examined.
"""

from __future__ import annotations

import math
import re
from typing import Final, NoReturn

from redraft.base.apply_format import JSON_DESCRIBED_BYTES_MAX
from redraft.commands.json.paths.values import NOT_UTF_8

INVALID_FURTHER_ON: Final = (
    b"ERR The JSON text is invalid, or nested too deeply, after its first %d bytes"
    % (JSON_DESCRIBED_BYTES_MAX)
)

_SPACE: Final = re.compile(rb"[ \t\r\n]*")
_PLAIN: Final = re.compile(rb'[^"\\\x00-\x1f]*')
_DIGITS: Final = re.compile(rb"[0-9]*")
_CODE_UNIT: Final = re.compile(rb"[0-9a-fA-F]{4}")
_WORDS: Final = {b"t": b"true", b"f": b"false", b"n": b"null"}


class _InvalidTextError(Exception):
    pass


def describe_error(data: bytes, depth_max: int) -> bytes:
    """Return the error message for JSON text that is invalid or nested too deeply."""
    try:
        data.decode()
    except UnicodeDecodeError:
        return NOT_UTF_8
    checker = _Checker(data[:JSON_DESCRIBED_BYTES_MAX])
    try:
        checker.value(depth_max)
        if checker.next_token():
            checker.fail(b"trailing characters")
    except _InvalidTextError as error:
        if len(checker.data) == len(data) or checker.at < len(checker.data):
            before = data[: checker.at]
            line, column = 1 + before.count(b"\n"), len(before) - 1 - before.rfind(b"\n")
            return b"%b at line %d column %d" % (error.args[0], line, column)
    return INVALID_FURTHER_ON


class _Checker:
    """A JSON validator that stops just after the first invalid byte."""

    def __init__(self, data: bytes) -> None:
        self.data = data
        self.at = 0

    def fail(self, problem: bytes) -> NoReturn:
        raise _InvalidTextError(problem)

    def skip(self, pattern: re.Pattern[bytes]) -> bytes:
        match = pattern.match(self.data, self.at)
        self.at += len(found := match[0] if match else b"")
        return found

    def take(self, *choices: bytes) -> bool:
        self.at += (found := self.data.startswith(choices, self.at))
        return found

    def next_byte(self, inside: bytes = b"") -> bytes:
        byte = self.data[self.at : self.at + 1]
        if inside and not byte:
            self.fail(b"EOF while parsing " + inside)
        self.at += len(byte)
        return byte

    def next_token(self, inside: bytes = b"") -> bytes:
        self.skip(_SPACE)
        return self.next_byte(inside)

    def value(self, depth_left: int) -> None:
        first = self.next_token(b"a value")
        if first in b"[{":
            if depth_left <= 0:
                self.fail(b"recursion limit exceeded")
            self.container(first == b"{", depth_left - 1)
        elif first == b'"':
            self.string()
        elif first in b"-0123456789":
            self.at -= 1
            self.number()
        elif first not in _WORDS:
            self.fail(b"expected value")
        elif any(self.next_byte(b"a value")[0] != letter for letter in _WORDS[first][1:]):
            self.fail(b"expected ident")

    def container(self, is_object: bool, depth_left: int) -> None:
        name, closing = (b"an object", b"}") if is_object else (b"a list", b"]")
        first = self.next_token(name)
        while first != closing:
            if not is_object:
                self.at -= 1
            elif first != b'"':
                self.fail(b"key must be a string")
            else:
                self.string()
                if self.next_token(name) != b":":
                    self.fail(b"expected `:`")
            self.value(depth_left)
            if (first := self.next_token(name)) == b",":
                if (first := self.next_token(b"a value")) == closing:
                    self.fail(b"trailing comma")
            elif first != closing:
                self.fail(b"expected `,` or `%b`" % closing)

    def string(self) -> None:
        while True:
            self.skip(_PLAIN)
            if (byte := self.next_byte(b"a string")) == b'"':
                return
            if byte != b"\\":
                self.fail(b"control character (\\u0000-\\u001F) found while parsing a string")
            if (letter := self.next_byte(b"a string")) not in b'"\\/bfnrtu':
                self.fail(b"invalid escape")
            if letter == b"u" and 0xD800 <= (unit := self.code_unit()) <= 0xDFFF:
                if unit < 0xDC00 and any(self.next_byte(b"a string") != each for each in (b"\\", b"u")):
                    self.fail(b"unexpected end of hex escape")
                if unit >= 0xDC00 or not 0xDC00 <= self.code_unit() <= 0xDFFF:
                    self.fail(b"lone leading surrogate in hex escape")

    def code_unit(self) -> int:
        if not (digits := self.skip(_CODE_UNIT)):
            for _ in range(4):
                self.next_byte(b"a string")
            self.fail(b"invalid escape")
        return int(digits, 16)

    def number(self) -> None:
        start = self.at
        self.take(b"-")
        if len(digits := self.digits()) > 1 and digits.startswith(b"0"):
            self.at -= len(digits) - 2
            self.fail(b"invalid number")
        if self.take(b"."):
            self.digits()
        if self.take(b"e", b"E"):
            self.take(b"+", b"-")
            self.digits()
        if math.isinf(float(self.data[start : self.at])):
            self.fail(b"number out of range")

    def digits(self) -> bytes:
        if not (digits := self.skip(_DIGITS)):
            self.next_byte(b"a value")
            self.fail(b"invalid number")
        return digits
