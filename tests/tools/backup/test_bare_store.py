"""Listings and deletions need no more from a store than obstore promises."""

from __future__ import annotations

import pytest
from obstore.store import MemoryStore

from redraft.storage.archive import layout, locations
from redraft.storage.archive.locations import delete_files, location_of
from tests.support.backup.bare_store import BareStore, use_store

PLACE = location_of("gs://bare/node-1")
PATHS = [PLACE / f"{number:08}-x.log" for number in range(1, 41)]


@pytest.fixture
def store(monkeypatch):
    store = BareStore(MemoryStore())
    use_store(monkeypatch, lambda *_, **__: store)
    monkeypatch.setattr(locations, "ORDERED_OBJECTS_MIN", 10)
    for path in PATHS:
        store.put(path.key, b"x")
    return store


def test_missing_objects_do_not_end_a_deletion(store):
    delete_files(PATHS[::2])
    delete_files(PATHS[1:])
    assert not PLACE.iterdir()


def test_archive_files_are_found_in_order(store):
    assert list(layout.files_from(PLACE, 4)) == PATHS[3:]
    assert layout.last_number(PLACE, lambda path: layout.number_of(path) <= 17) == 17


def test_a_listing_whose_order_breaks_late_fails_once(store):
    store._shuffled = lambda items: items[1:] + items[:1]
    with pytest.raises(OSError, match="out of order"):
        list(PLACE.objects())
    assert list(PLACE.objects()) == PATHS


def test_an_object_without_an_etag_is_read(store):
    with PATHS[0].open("rb") as file:
        assert file.read() == b"x"
