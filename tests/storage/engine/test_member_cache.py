"""The member cache against a sorted dict, with random reads and writes."""

from __future__ import annotations

import random
from collections.abc import Iterator

import pytest

from redraft.storage.engine import member_cache
from redraft.storage.engine.interface import Rows
from redraft.storage.engine.member_cache import KnownMembers, MemberCache
from redraft.storage.engine.memtable import MISSING
from tests.support.campaign import seeds

NAMES = [b"%03d" % number for number in range(300)] + [b"", b"\xff", b"\xff\xff"]


class CachedCollection:
    """A collection with a member cache, which counts the names that the cache reads."""

    def __init__(self) -> None:
        self.values: dict[bytes, bytes] = {}
        self.cache = KnownMembers(MemberCache(1 << 30))
        self.names_read = 0

    def read(
        self, low: bytes, high: bytes | None, reverse: bool, _wanted: int = 0
    ) -> Iterator[tuple[bytes, bytes]]:
        assert high is None or low < high
        for row in self.between(low, high)[:: -1 if reverse else 1]:
            self.names_read += 1
            yield row

    def write(self, name: bytes, value: bytes | None) -> None:
        """Write a name, or delete it."""
        if value is None:
            self.values.pop(name, None)
        else:
            self.values[name] = value
        self.cache.on_write([name], [value])

    def between(self, low: bytes, high: bytes | None) -> Rows:
        """Return the expected names of a range."""
        return sorted(row for row in self.values.items() if low <= row[0] and (high is None or row[0] < high))


@pytest.mark.parametrize("seed", seeds(3, 40))
def test_member_cache_agrees_with_the_collection(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """Ranges of all sizes from both ends, with writes between them."""
    print("seed", seed)
    rng = random.Random(seed)
    monkeypatch.setattr(member_cache, "READ_AHEAD_MIN", rng.choice((1, 2, 16)))
    monkeypatch.setattr(member_cache, "READ_AHEAD_MAX", rng.choice((2, 5, 64)))
    collection = CachedCollection()
    for name in rng.sample(NAMES, rng.randrange(len(NAMES))):
        collection.values[name] = name
    for step in range(600):
        name = rng.choice(NAMES)
        if collection.cache.get(name) is MISSING:
            collection.cache.keep(name, collection.values.get(name))
        assert collection.cache.get(name) == collection.values.get(name)
        if rng.random() < 0.5:
            collection.write(rng.choice(NAMES), rng.choice((None, b"%d" % step)))
            continue
        low, high = rng.choice((b"", rng.choice(NAMES))), rng.choice((None, rng.choice(NAMES)))
        if high is not None and high <= low:
            continue
        offset, limit, reverse = rng.choice((0, 0, 1, 9)), rng.choice((0, 1, 2, 7, 500)), rng.random() < 0.5
        expected = collection.between(low, high)[:: -1 if reverse else 1][offset : offset + limit]
        assert (
            collection.cache.range(collection.read, (low, high), offset, limit, reverse=reverse) == expected
        )


def test_member_cache_reads_each_name_once() -> None:
    """Popping the first name again and again does not read the deleted ones again."""
    collection = CachedCollection()
    for number in range(1000):
        collection.values[b"%04d" % number] = b"v"
    for number in range(1000):
        ((name, _),) = collection.cache.range(collection.read, (b"", None), 0, 1, reverse=False)
        assert name == b"%04d" % number
        collection.write(name, None)
    assert collection.cache.range(collection.read, (b"", None), 0, 1, reverse=False) == []
    assert collection.names_read == 1000
