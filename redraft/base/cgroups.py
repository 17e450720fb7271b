"""Locates a process's cgroups (v1 or v2), which hold a container's resource limits."""

from __future__ import annotations

import contextlib
import os
import re
from collections.abc import Iterator
from pathlib import Path


def cgroups_of(process: Path, controller: str) -> Iterator[tuple[str, Path, Path]]:
    """Yield (file system type, mount point, relative cgroup path) for each hierarchy of a controller.

    `process` is the process's directory in /proc.
    """
    paths = {}
    for line in read_or_empty(process / "cgroup").splitlines():
        controllers, _, path = line.partition(":")[2].partition(":")
        if not controllers or controller in controllers.split(","):
            paths["cgroup" if controllers else "cgroup2"] = Path(path)
    for line in read_or_empty(process / "mountinfo").splitlines():
        mount, _, source = line.partition(" - ")
        kind = source.partition(" ")[0]
        if kind in paths and (kind == "cgroup2" or controller in source.rpartition(" ")[2].split(",")):
            root, top = map(_unescape, mount.split(" ")[3:5])
            if paths[kind].is_relative_to(root) and ".." not in paths[kind].parts:
                yield kind, Path(top), paths[kind].relative_to(root)


def _unescape(field: str) -> str:
    return re.sub(r"\\([0-7]{3})", lambda found: chr(int(found[1], 8)), field)


def read_or_empty(path: Path) -> str:
    """Return the text of a file, or "" if it can't be read."""
    with contextlib.suppress(OSError):
        return os.fsdecode(path.read_bytes())
    return ""
