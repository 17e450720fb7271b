"""An object store that keeps only the promises in obstore's documentation.

Listings have no order, objects have no ETag, and a deletion ends with an error at its first missing object.
"""

from __future__ import annotations

import random

from redraft.storage.archive import buckets, locations


class BareStore:
    def __init__(self, store):
        self._store, self._random = store, random.Random(1)

    def __getattr__(self, name):
        return getattr(self._store, name)

    def _shuffled(self, items):
        return self._random.sample(items, len(items))

    def _listed(self, objects):
        return [each | {"e_tag": None} for each in self._shuffled(objects)]

    def head(self, key):
        return self._store.head(key) | {"e_tag": None}

    def list(self, prefix, *, offset=None, chunk_size=50):
        found = self._listed(self._store.list(prefix, offset=offset).collect())
        return (found[at : at + chunk_size] for at in range(0, len(found), chunk_size))

    def list_with_delimiter(self, prefix):
        found = self._store.list_with_delimiter(prefix)
        return {
            "objects": self._listed(found["objects"]),
            "common_prefixes": self._shuffled(found["common_prefixes"]),
        }

    def delete(self, keys):
        for key in self._shuffled(keys):
            self._store.head(key)
            self._store.delete(key)


def use_store(monkeypatch, connect):
    """Reach all buckets through `connect`, and forget what this process knows about them."""
    monkeypatch.setattr(buckets, "_connect", connect)
    monkeypatch.setattr(buckets, "_stores", {})
    monkeypatch.setattr(locations, "_unordered_roots", set())


def use_bare_stores(monkeypatch):
    connect = buckets._connect
    use_store(monkeypatch, lambda *place, **options: BareStore(connect(*place, **options)))
