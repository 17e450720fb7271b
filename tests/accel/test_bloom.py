"""The bits of Bloom filters: C does what its twin does."""

from __future__ import annotations

import random

import pytest

from redraft.accel.bloom import ABSENT, PRESENT, hash_items, hash_items_python, probe, probe_python
from redraft.base.apply_format import BLOOM_PIECES_MAX
from tests.support.campaign import seeds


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
