"""The type of every argument and option that names a backup, an archive or a dump."""

from __future__ import annotations

from redraft.cli.client.local_path import LocalPath
from redraft.storage.archive.locations import location_of


class PathOrUrl(LocalPath):
    """A click parameter type that converts a local path or an object store URL to a `Location`."""

    parse = staticmethod(location_of)
