"""The table of indexes by hash in C, against its twin."""

from __future__ import annotations

from binascii import crc32
from random import Random

import pytest

from redraft.accel.key_indexes import BUCKET_SHIFT, BUCKETS, DUMPED, KeyIndexes
from tests.support.accel.hyperloglog_twin import murmur_hash_64a
from tests.support.campaign import seeds


class PythonKeyIndexes:
    """Maps key hashes to log indexes.

    The hash is MurmurHash64A, or with `by_bucket` the low 14 bits of the CRC-32.
    """

    __slots__ = ("_hash", "_indexes")

    def __init__(self, dumped: bytes = b"", *, by_bucket: bool = False, expected: int = 0) -> None:
        """Load the output of `dump`.  The C version preallocates room for `expected` keys."""
        if len(dumped) % DUMPED.size:
            raise ValueError("not a dump of KeyIndexes")
        self._hash = _hash_by_bucket if by_bucket else murmur_hash_64a
        self._indexes: dict[int, int] = {each: index for each, index in DUMPED.iter_unpack(dumped) if index}

    def __len__(self) -> int:
        return len(self._indexes)

    def put(self, key: bytes, index: int, /) -> None:
        """Store a log index under a key's hash.  An index of 0 is ignored."""
        if index:
            self._indexes[self._hash(key)] = index

    def get(self, key: bytes, /) -> int:
        """Return the log index stored under a key's hash, or 0 if there is none."""
        return self._indexes.get(self._hash(key), 0)

    def dump(self) -> bytes:
        """Serialize the table.  The result does not depend on insertion order."""
        return b"".join([DUMPED.pack(*each) for each in sorted(self._indexes.items())])


def _hash_by_bucket(key: bytes) -> int:
    return crc32(key) % BUCKETS << BUCKET_SHIFT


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
