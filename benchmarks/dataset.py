"""A dataset like an application's, in which every item can be computed from its number.

Three keys in ten are small hashes and the others strings.  A third of the keys have an expiry time, and a
tenth share one hash tag.  One sorted set and one stream each have an item for every ten keys.  Values are
random letters and digits, which the engine can't compress.
"""

from __future__ import annotations

import base64
import random
import socket
import threading
from collections.abc import Container, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor, as_completed
from typing import NamedTuple

import hiredis

from benchmarks.load import HOST, LoadError

SORTED_SET, STREAM = b"scores", b"events"
CONNECTIONS = 32
BATCH_KEYS = 500
TIMEOUT_S = 300.0
YEAR_2100_MS = 4_102_444_800_000
DAY_MS = 86_400_000
_NAMES = (b"{tenant}:%010d", *[b"user:%010d"] * 3, *[b"session:%010d"] * 6)
_HASHES = range(1, 4)
_TEXT = base64.b64encode(random.Random(0).randbytes(3 << 20))
_SPREAD = 2_654_435_761
"""Multiplying by this prime scatters consecutive numbers."""

Command = tuple[bytes | int, ...]


class Batch(NamedTuple):
    """A pipeline, and the replies that it must get.  Without those, any reply but an error will do."""

    commands: list[Command]
    replies: list[object] | None = None


class Dataset:
    """So many keys whose values have `size` bytes on average."""

    def __init__(self, keys: int, size: int) -> None:
        self.keys, self._size = keys, size
        self.all_keys = keys + len((SORTED_SET, STREAM))
        self.members = range(0, keys, len(_NAMES))
        self.bytes = keys * (size + len(self.name(0)))

    @staticmethod
    def name(number: int) -> bytes:
        return _NAMES[number % len(_NAMES)] % number

    def value(self, number: int) -> bytes:
        at = number * _SPREAD % (len(_TEXT) - 2 * self._size)
        return _TEXT[at : at + self._size * 3 // 4 + at % (self._size // 2)]

    def expiry_ms(self, number: int) -> int:
        return 0 if number % 3 else YEAR_2100_MS + number * _SPREAD % DAY_MS

    def scored(self, number: int) -> tuple[int, bytes]:
        """Return a score and a member of the sorted set."""
        return number * _SPREAD % self.keys, b"player:%d" % number

    def _fields(self, number: int) -> tuple[bytes, ...]:
        value = self.value(number)
        step = len(value) // 6
        return (
            b"address", value[:step],
            b"email", value[step : 2 * step],
            b"name", value[2 * step : 3 * step],
            b"photo", value[3 * step : 4 * step],
            b"status", value[4 * step : 5 * step],
            b"token", value[5 * step :],
        )  # fmt: skip

    def batches(self, start: int = 0) -> Iterator[range]:
        """Yield the numbers of all keys from `start` on."""
        for first in range(start, self.keys, BATCH_KEYS):
            yield range(first, min(first + BATCH_KEYS, self.keys))

    def samples(self, count: int, length: int) -> Iterator[list[int]]:
        """Yield `count` random numbers of keys, in lists of `length`."""
        for _ in range(count // length):
            yield random.choices(range(self.keys), k=length)

    def writes(self, numbers: Iterable[int]) -> Batch:
        commands: list[Command] = []
        for number in numbers:
            name, expiry_ms = self.name(number), self.expiry_ms(number)
            if number % len(_NAMES) in _HASHES:
                commands.append((b"HSET", name, *self._fields(number)))
                if expiry_ms:
                    commands.append((b"PEXPIREAT", name, expiry_ms))
            elif expiry_ms:
                commands.append((b"SET", name, self.value(number), b"PXAT", expiry_ms))
            else:
                commands.append((b"SET", name, self.value(number)))
        return Batch(commands)

    def creations(self, numbers: range, streamed: Container[int] = ()) -> Batch:
        """Write keys and their share of the sorted set and the stream, which has `streamed` already."""
        batch, items = self.writes(numbers), numbers[:: len(_NAMES)]
        scored = [word for each in items for word in self.scored(each)]
        batch.commands.append((b"ZADD", SORTED_SET, *scored))
        new = (each for each in items if each not in streamed)
        batch.commands.extend((b"XADD", STREAM, b"*", b"user", each, b"page", b"/home") for each in new)
        return batch

    def reads(self, numbers: Sequence[int]) -> Batch:
        commands: list[Command] = []
        replies: list[object] = []
        for number in numbers:
            is_hash = number % len(_NAMES) in _HASHES
            commands.append((b"HGETALL" if is_hash else b"GET", self.name(number)))
            replies.append(list(self._fields(number)) if is_hash else self.value(number))
        return Batch(commands, replies)

    def comparisons(self, numbers: Sequence[int]) -> Batch:
        """Read keys, and the expiry times of those that should have one."""
        commands, replies = self.reads(numbers)
        assert replies is not None
        for number in numbers:
            if expiry_ms := self.expiry_ms(number):
                commands.append((b"PEXPIRETIME", self.name(number)))
                replies.append(expiry_ms)
        return Batch(commands, replies)

    def deletions(self, numbers: Sequence[int]) -> Batch:
        return Batch([(b"DEL", self.name(number)) for number in numbers], [1] * len(numbers))


def send_all(port: int, batches: Iterator[Batch]) -> None:
    """Send the batches over several connections, and check the replies.  Raises LoadError."""
    turn, ended = threading.Lock(), threading.Event()

    def take() -> Batch | None:
        with turn:
            return None if ended.is_set() else next(batches, None)

    def send() -> None:
        with socket.create_connection((HOST, port), TIMEOUT_S) as connection:
            while (batch := take()) is not None:
                _exchange(connection, batch)

    with ThreadPoolExecutor(CONNECTIONS) as pool:
        try:
            for sender in as_completed([pool.submit(send) for _ in range(CONNECTIONS)]):
                sender.result()
        finally:
            ended.set()


def _exchange(connection: socket.socket, batch: Batch) -> None:
    connection.sendall(b"".join(map(hiredis.pack_command, batch.commands)))
    reader, replies = hiredis.Reader(notEnoughData=...), list[object]()
    while len(replies) < len(batch.commands):
        if not (received := connection.recv(1 << 16)):
            raise LoadError("The server has closed the connection.")
        reader.feed(received)
        replies += iter(reader.gets, ...)
    if hiredis.ReplyError in map(type, replies) or batch.replies not in (None, replies):
        for command, reply, expected in zip(batch.commands, replies, batch.replies or replies, strict=True):
            if isinstance(reply, Exception) or reply != expected:
                raise LoadError(f"{command[:2]} got the reply {reply!r}.")
