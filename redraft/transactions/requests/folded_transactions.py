"""Unpacks the transactions in a fast-path bundle.

The multiplexer *folds* each transaction into a single EXEC with arguments (`redraft.commands.transaction`).
Clients can't send such a request, so in a bundle it always stands for a MULTI, its commands and an EXEC.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from redraft.accel.scan import scan_buffer_args
from redraft.accel.words import split_request
from redraft.base.resp import encode_request
from redraft.commands.table.all_commands import COMMAND_IDS
from redraft.commands.transaction import segments_of, watched_keys

_EXEC: Final = COMMAND_IDS[b"exec"]


def _requests(data: bytes) -> Iterator[tuple[int, bytes]]:
    commands, spans = scan_buffer_args(data)
    view = memoryview(data)
    begin = at = 0
    for number, argc in zip(commands[::3], commands[2::3], strict=True):
        at += 2 * argc
        end = spans[at - 1] + 2
        yield number, bytes(view[begin:end])
        begin = end


def split_requests(data: bytes) -> list[bytes]:
    """Split a buffer into its individual encoded requests.  `data` may be a `bytearray`."""
    return [request for _number, request in _requests(data)]


def _queued(words: list[bytes]) -> bytes:
    return b"".join([requests for _count, _proto, requests in segments_of(words)])


def unfolded(data: bytes) -> Iterator[bytes]:
    """Yield each encoded request of a bundle, replacing a transaction with its concatenated commands."""
    for number, request in _requests(data):
        yield _queued(split_request(request)) if number == _EXEC else request


def transactions_in(data: bytes) -> list[tuple[int, list[bytes]]]:
    """Return the position of each transaction among the requests, and its commands."""
    return [
        (at, [each for _, each in _requests(_queued(split_request(request)))])
        for at, (number, request) in enumerate(_requests(data))
        if number == _EXEC
    ]


def with_keys_named(data: bytes) -> bytes:
    """Replace each transaction in a bundle with a WATCH of its watched keys, followed by its commands."""
    pieces = []
    for number, request in _requests(data):
        if number != _EXEC:
            pieces.append(request)
            continue
        words = split_request(request)
        if watched := watched_keys(words):
            pieces.append(encode_request([b"WATCH", *watched]))
        pieces.append(_queued(words))
    return b"".join(pieces)
