"""The table of indexes by hash in C, against its twin."""

from __future__ import annotations

from random import Random

import pytest

from redraft.accel.key_indexes import DUMPED, KeyIndexes, PythonKeyIndexes
from tests.support.campaign import seeds


@pytest.mark.parametrize("by_bucket", [False, True])
@pytest.mark.parametrize("seed", seeds(2, 50))
def test_key_indexes_equal_their_twin(seed: int, by_bucket: bool) -> None:
    """While they grow, and after they were loaded from a dump."""
    rng = Random(seed)
    keys = [rng.randbytes(rng.randrange(30)) for _ in range(1500)]
    table = KeyIndexes(by_bucket=by_bucket, expected=rng.choice((0, 100)))
    twin = PythonKeyIndexes(by_bucket=by_bucket)
    for _ in range(10):
        for key in rng.choices(keys, k=200):
            index = rng.choice((0, 1, rng.getrandbits(63)))
            table.put(key, index)
            twin.put(key, index)
            other = rng.choice(keys)
            assert table.get(other) == twin.get(other)
        assert (len(table), table.dump()) == (len(twin), twin.dump())
        if rng.randrange(2):
            table = KeyIndexes(table.dump(), by_bucket=by_bucket)


@pytest.mark.parametrize("kind", [KeyIndexes, PythonKeyIndexes])
def test_key_indexes_take_many_hashes_of_the_last_place(kind: type[KeyIndexes]) -> None:
    """In C they run past the end of the array."""
    cells = [DUMPED.pack((1 << 64) - number, number) for number in range(1, 100)]
    assert kind(b"".join(cells)).dump() == b"".join(reversed(cells))
    with pytest.raises(ValueError, match="not a dump"):
        kind(cells[0][1:])


def test_key_indexes_keep_their_format() -> None:
    """Dumps are in snapshots, so the hash must never change."""
    table = KeyIndexes()
    table.put(b"a key of 17 bytes", 7)
    assert table.dump().hex() == "bd20a37f0bff2d850000000000000007"
