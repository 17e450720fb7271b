"""Writes backups of a given age."""

from __future__ import annotations

import hashlib
from pathlib import Path

from redraft.tools.backup.chain import parent_of
from redraft.tools.backup.manifest import FORMAT, MANIFEST, Manifest, write_json

DAY_MS = 86_400_000


def write_backup(place, day: int, cluster: str = "ours", since=None, **fields) -> None:
    if isinstance(place, Path):
        place.mkdir()
    if since:
        fields["parent"] = parent_of(place, since)
    (place / "group-0.log").write_bytes(b"entries")
    files = {"group-0.log": hashlib.sha256(b"entries").hexdigest()}
    fields = {"indexes": {0: day}, "files": files, "salt": b"salt"} | fields
    write_json(place / MANIFEST, Manifest(FORMAT, cluster, (day - 1) * DAY_MS, b"", **fields).sealed())
