"""A B+ tree whose file has lost its end is not opened, and an intact one always is."""

from __future__ import annotations

import os
import random
from contextlib import closing

import pytest

from redraft.storage.stores.btree import DATA, BTreeStore
from redraft.storage.stores.btree_end import END
from redraft.storage.stores.disk_store import StoreCorruptionError

ROWS = [(b"%05d" % number, b"value") for number in range(2000)]


@pytest.mark.parametrize("lost", [1, 1000, 20_000])
@pytest.mark.parametrize("is_zeroed", [False, True])
@pytest.mark.parametrize("way", ["write", "bulk_load", "copy"])
def test_lost_end_is_noticed(tmp_path, way, is_zeroed, lost):
    with closing(BTreeStore(tmp_path)) as store:
        (store.bulk_load if way == "bulk_load" else store.write)(ROWS)
        store.finish_bulk_load()
        if way == "copy":
            store.write_copy()
            store.switch_to_copy().close()
    whole = (tmp_path / DATA).read_bytes()
    os.truncate(tmp_path / DATA, len(whole.rstrip(b"\0")) - lost)
    if is_zeroed:
        os.truncate(tmp_path / DATA, len(whole))
    with pytest.raises(StoreCorruptionError, match=DATA):
        BTreeStore(tmp_path)


def test_values_of_zeros_and_outdated_records_are_no_damage(tmp_path):
    rng, stored, records = random.Random(1), {}, []
    for _ in range(60):
        with closing(BTreeStore(tmp_path)) as store:
            assert {key: store.get(key) for key in stored} == stored
            key, value = b"%d" % rng.randrange(3), rng.choice((None, bytes(90_000), b"x" * 90_000))
            store.write([(key, value)])
            stored[key] = value
        records.append((tmp_path / END).read_bytes())
        (tmp_path / END).write_bytes(rng.choice(records[-3:]))
