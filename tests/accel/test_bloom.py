"""The bits of Bloom filters: C does what its twin does."""

from __future__ import annotations

import random
import struct
from collections.abc import Iterator
from itertools import takewhile
from typing import Final

import pytest

from redraft.accel.bloom import (
    ABSENT,
    ADDED,
    PRESENT,
    SEED,
    Change,
    Load,
    Shape,
    hash_items,
    piece_name,
    probe,
)
from redraft.base.apply_format import BLOOM_PIECE_BYTES, BLOOM_PIECES_MAX
from tests.support.accel.hyperloglog_twin import murmur_hash_64a
from tests.support.campaign import seeds

_HASH: Final = struct.Struct("<QQ")


def hash_items_python(items: list[bytes], /) -> bytes:
    """Return each item's two 64-bit hashes, packed for `probe`."""
    starts = ((item, murmur_hash_64a(item, SEED)) for item in items)
    return b"".join([_HASH.pack(start, murmur_hash_64a(item, start)) for item, start in starts])


def probe_python(
    hashes: bytes, states: bytes, shape: Shape, room: int, load: Load, /
) -> tuple[bytes, list[Change]]:
    """Test the ABSENT items against a filter layer, in order, and add up to `room` of those not found.

    Return the new states and the changed pieces.  `load` is called once, with all the pieces needed.  If
    those exceed BLOOM_PIECES_MAX, it gets only one too many, and must raise.
    """
    first, size, modulus, count = shape

    def bits_by_item() -> Iterator[tuple[int, list[tuple[int, int]]]]:
        for at, (start, step) in enumerate(_HASH.iter_unpack(hashes)):
            if states[at] == ABSENT:
                bits = ((start + nth * step) % 2**64 % modulus for nth in range(count))
                yield at, [divmod(bit, 8 * BLOOM_PIECE_BYTES) for bit in bits]

    numbers: dict[int, int] = {}
    for _, bits in takewhile(lambda _: len(numbers) <= BLOOM_PIECES_MAX, bits_by_item()):
        numbers.update(bits)
    names = [piece_name(first + number) for number in numbers]
    loaded = load(names[: BLOOM_PIECES_MAX + 1])
    pieces = {
        number: bytearray(old or min(BLOOM_PIECE_BYTES, size - number * BLOOM_PIECE_BYTES))
        for number, old in zip(numbers, loaded, strict=True)
    }
    found = bytearray(states)
    for at, bits in bits_by_item():
        if all(pieces[number][bit // 8] >> bit % 8 & 1 for number, bit in bits):
            found[at] = PRESENT
        elif room > 0:
            for number, bit in bits:
                pieces[number][bit // 8] |= 1 << bit % 8
            found[at] = ADDED
            room -= 1
    each = zip(names, map(bytes, pieces.values()), loaded, strict=True)
    return bytes(found), [(name, new, old) for name, new, old in each if new != (old or bytes(len(new)))]


@pytest.mark.parametrize("seed", seeds(20, 500))
def test_probes_equal_the_twins(seed: int) -> None:
    """States, changed pieces and the pieces that are asked for, in layers of any size."""
    rng = random.Random(seed)
    size = rng.choice((1, 8, 1023, 1024, 1025, 5000, 1 << 20, 1 << 32))
    shape = rng.randrange(1000), size, rng.choice((8 * size, rng.randint(1, 8 * size))), rng.randint(1, 12)
    pieces: dict[bytes, bytes] = {}
    asked = []

    def load(names: list[bytes]) -> list[bytes | None]:
        asked.append(names)
        return list(map(pieces.get, names))

    pool = [rng.randbytes(rng.randrange(40)) for _ in range(60)]
    for _ in range(10):
        items = rng.choices(pool, k=rng.choice((0, 1, 5, 30)))
        hashes, room = hash_items(items), rng.choice((0, 1, 3, 1 << 40))
        assert hashes == hash_items_python(items)
        states = bytes(rng.choice((ABSENT, ABSENT, PRESENT)) for _ in items)
        found = probe(hashes, states, shape, room, load)
        assert found == probe_python(hashes, states, shape, room, load)
        assert asked[-1] == asked[-2]
        pieces.update((name, new) for name, new, _ in found[1])


@pytest.mark.parametrize(
    ("shape", "loaded"),
    [((0, 8, 0, 1), [None]), ((0, 8, 65, 1), [None]), ((0, 8, 64, 1), [b"short"]), ((0, 8, 64, 1), [])],
)
def test_c_refuses_what_would_lead_out_of_a_piece(shape: tuple[int, ...], loaded: list[bytes | None]) -> None:
    with pytest.raises(ValueError, match="layer"):
        probe(hash_items([b"a"]), bytes(1), shape, 1, lambda _names: loaded)


@pytest.mark.slow
@pytest.mark.parametrize("function", [probe, probe_python], ids=["C", "Python"])
def test_the_search_for_pieces_ends_at_their_limit(function):
    asked = []
    hashes, shape = hash_items([b"%d" % number for number in range(500)]), (0, 1 << 33, 1 << 36, 300)
    with pytest.raises(ValueError, match=r"pieces|shorter"):
        function(hashes, bytes(500), shape, 0, lambda names: asked.extend(names) or [None] * len(names))
    assert len(asked) == BLOOM_PIECES_MAX + 1
