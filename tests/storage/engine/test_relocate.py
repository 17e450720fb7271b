"""Moving a table's blocks frees pages, and changes nothing that a reader can see."""

from __future__ import annotations

import random
import tracemalloc

import pytest

from redraft.accel.table import Table, use_malloc
from redraft.storage.engine.interface import KEYS, UNLIMITED
from redraft.storage.engine.value_record import string_body, with_deadline
from tests.support.campaign import seeds
from tests.support.storage.python_table import PythonTable

SLOTS, NUMBERS, START = (0, 700, 16383), (KEYS, 1, 2), (0, 0, 0)


@pytest.fixture(autouse=True)
def _default_allocator():
    use_malloc(False)
    yield
    use_malloc(False)


def write(rng, tables, count, sizes=(0, 40, 400, 600)):
    for _ in range(count):
        value = string_body(rng.randbytes(rng.choice(sizes)))
        value = rng.choice((None, value, with_deadline(value, rng.randrange(1, 1 << 40))))
        place = rng.choice(SLOTS), rng.choice(NUMBERS), b"%d" % rng.randrange(400)
        for table in tables:
            table.write(*place, value and bytes(bytearray(value)))  # A shared object would stay in place.


def contents(table):
    return [
        table.read(slot, each, 0, UNLIMITED, UNLIMITED, False, True) for slot in SLOTS for each in NUMBERS
    ]


@pytest.mark.parametrize("seed", seeds(2, 100))
def test_relocation_between_writes_and_copies_changes_nothing(seed):
    rng, position, clones = random.Random(seed), START, []
    table, twin = tables = Table(), PythonTable()
    for _ in range(600):
        write(rng, tables, 10)
        slot, what = rng.choice(SLOTS), rng.randrange(100)
        if what == 0:
            clones = [(each.clone(), type(each)()) for each in tables]
            for (_, child), each in zip(clones, tables, strict=True):
                child.share_slot(each, slot)
        elif what < 4 and clones:
            assert list(map(contents, clones.pop())) == list(map(contents, clones.pop()))
        elif what == 4:
            for each in tables:
                each.copy_members(slot, 1, slot, 2)
        use_malloc(rng.random() < 0.5)
        arguments = *position, rng.randrange(2), 2, rng.randrange(3000)
        assert twin.relocate(*arguments) is None
        position = table.relocate(*arguments) or START
        table.free_garbage(50)
    assert contents(table) == contents(twin)
    while first := twin.first_expiring():
        assert table.first_expiring() == first
        assert table.delete(*first[1:]) == twin.delete(*first[1:])
    assert table.first_expiring() is None


def test_every_block_moves_unless_a_clone_shares_it():
    """A single block that stays behind would keep a whole arena resident."""

    def blocks_left():
        for part in range(3):
            assert table.relocate(*START, part, 3, UNLIMITED) is None
        lines = tracemalloc.take_snapshot().statistics("lineno")
        return sum(each.count for each in lines if "table.write(*place" in each.traceback.format()[-1])

    table = Table()
    tracemalloc.start()
    try:
        write(random.Random(1), [table], 3000, sizes=(0, 400))
        use_malloc(True)
        clone = table.clone()
        assert blocks_left() > 1000
        del clone
        assert blocks_left() <= len(SLOTS) + 1, "only the pages of slots stay"
    finally:
        tracemalloc.stop()
