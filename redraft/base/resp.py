"""The RESP basics that every layer needs: encoding requests and errors, and splitting replies.

Requests are parsed in `redraft.accel.scan`, and other replies are encoded in `redraft.commands.reply`.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, Self

ITEMS_PER_ELEMENT = {b"*": 1, b"~": 1, b"%": 2, b">": 1}
_ONE_LINE: Final = bytes.maketrans(b"\r\n", b"  ")


def encode_request(words: Sequence[bytes]) -> bytes:
    """Return a command as clients send it: an array of bulk strings."""
    return b"*%d\r\n" % len(words) + b"".join([b"$%d\r\n%b\r\n" % (len(word), word) for word in words])


def split_replies(data: bytes, start: int = 0) -> list[bytes]:
    """Split `data[start:]` into complete RESP replies, ignoring an incomplete one at the end."""
    replies, at, missing = [], start, 1
    while (end := data.find(b"\r\n", at)) >= 0:
        kind, line, at = data[at : at + 1], data[at + 1 : end], end + 2
        missing -= 1
        if kind in ITEMS_PER_ELEMENT:
            missing += max(int(line), 0) * ITEMS_PER_ELEMENT[kind]
        elif kind in {b"$", b"="} and line != b"-1":
            at += int(line) + 2
        if not missing and at <= len(data):
            replies.append(data[start:at])
            start, missing = at, 1
    return replies


class CommandError(Exception):
    """A request can't be executed.  `reply` is the RESP error to send to the client."""

    def __init__(self, text: str | bytes) -> None:
        super().__init__(text)
        self.reply = error(text)

    @classmethod
    def of(cls, reply: bytes) -> Self:
        """Build the exception from an encoded RESP error reply."""
        return cls(reply[1:-2])


def error(text: str | bytes) -> bytes:
    """Encode a RESP error reply.  As in Redis, line breaks in the text are replaced with spaces."""
    data = text.encode("utf-8", "surrogateescape") if isinstance(text, str) else text
    return b"-%b\r\n" % data.rstrip(b"\r\n").translate(_ONE_LINE)
