"""Finds the shared files of a backup without the code that decides which ones to keep."""

from __future__ import annotations

from redraft.storage.archive.shared_files import SHARED
from redraft.tools.backup.manifest import read_manifest


def needed_files(backup):
    manifest = read_manifest(backup)
    pool = backup.parent / SHARED / manifest.cluster_id
    return {pool / file.name for store in manifest.stores.values() for file in store.files.values()}
