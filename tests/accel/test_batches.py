"""Request batches are read alike in C and in Python, also damaged ones."""

from __future__ import annotations

import random
import struct
from collections.abc import Callable
from typing import Any, TypeVar

from redraft.accel.batches import BATCH_HEADER, FLAG_HAS_AUTHORS, FLAG_REGISTERS, LENGTH, read_batches
from redraft.replica.request_batch import RequestBatch, encode_batch

_Batch = TypeVar("_Batch")


def read_batches_python(make: Callable[..., _Batch], payload: bytes, at: int, end: int, /) -> list[_Batch]:
    """Parse the length-prefixed batches in `payload[at:end]`, raising ValueError if they are malformed.

    `make` is called with the fields of each `redraft.replica.request_batch.RequestBatch`.
    """
    _check(at <= end <= len(payload))
    batches = []
    while at < end:
        _check(at + LENGTH.size + BATCH_HEADER.size <= end)
        stop = at + LENGTH.size + LENGTH.unpack_from(payload, at)[0]
        *numbers, flags, count = BATCH_HEADER.unpack_from(payload, at + LENGTH.size)
        at += LENGTH.size + BATCH_HEADER.size
        _check(at + 4 * count <= stop <= end)
        marks = [(each >> 1, 2 + (each & 1)) for each in struct.unpack_from(f"<{count}I", payload, at)]
        commands = payload[at + 4 * count : stop]
        registers, has_authors = bool(flags & FLAG_REGISTERS), bool(flags & FLAG_HAS_AUTHORS)
        batches.append(make(*numbers, registers, marks, commands, has_authors))
        at = stop
    return batches


def _check(holds: bool) -> None:
    if not holds:
        raise ValueError("a batch runs past its end")


def outcome(read: Callable[..., Any], *arguments: object) -> object:
    try:
        return read(RequestBatch, *arguments)
    except ValueError:
        return None


def test_batches_are_read_as_specified() -> None:
    rng = random.Random(1)
    refused = 0
    for _ in range(5_000):
        payload = bytearray(b"xy")
        for _ in range(rng.randrange(3)):
            origin, incarnation, sequence, below = map(rng.getrandbits, (32, 64, 64, 64))
            marks = [rng.getrandbits(32) for _ in range(rng.randrange(3))]
            commands = [rng.randbytes(rng.randrange(5)) for _ in marks]
            registers, has_authors = rng.random() < 0.5, rng.random() < 0.5
            batch = encode_batch(
                origin, incarnation, sequence, below, registers, marks, commands, has_authors=has_authors
            )
            payload += LENGTH.pack(len(batch)) + batch
        for _ in range(rng.randrange(3)):
            payload[rng.randrange(len(payload))] = rng.choice((0, 1, 40, 255))
        arguments = (
            bytes(payload),
            2,
            rng.choice((len(payload), len(payload), rng.randint(0, len(payload) + 1))),
        )
        expected = outcome(read_batches_python, *arguments)
        assert outcome(read_batches, *arguments) == expected
        refused += expected is None
    assert 1_000 < refused < 4_000
