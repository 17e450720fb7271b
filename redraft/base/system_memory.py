"""How much memory the system allows this process, and the part of it that a node takes as its budget."""

from __future__ import annotations

import contextlib
import os
import re
import resource
from collections.abc import Iterator
from pathlib import Path
from typing import Final, NamedTuple

from redraft.base.limits import MEMORY_BUDGET_BYTES_MIN

MACHINE_PERCENT: Final = 25
"""The default budget on a machine, which other nodes and programs may share."""
CONTAINER_PERCENT: Final = 40
"""In a container.  The rest is for the interpreter, the allocator's free blocks and the page cache."""
_LIMIT_FILES: Final = {"cgroup": ("memory.limit_in_bytes",), "cgroup2": ("memory.max", "memory.high")}


class SystemMemory(NamedTuple):
    """The limits of a process, in bytes."""

    machine: int
    """The physical memory, or `ulimit -v` or `ulimit -d` if that is less."""
    container: int
    """The lowest limit of its cgroups, or the physical memory if that is less."""

    def budget(self, setting: int) -> int:
        """Return the bytes for a value of `memory_budget`: a size, a negative percentage, or 0."""
        if setting > 0:
            return setting
        if setting < 0:
            hundredfold = min(self) * -setting
        else:
            hundredfold = min(self.machine * MACHINE_PERCENT, self.container * CONTAINER_PERCENT)
        return max(hundredfold // 100, MEMORY_BUDGET_BYTES_MIN)


def system_memory() -> SystemMemory:
    """Return the current limits of this process."""
    physical = os.sysconf("SC_PHYS_PAGES") * resource.getpagesize()
    limits = (resource.getrlimit(kind)[0] for kind in (resource.RLIMIT_AS, resource.RLIMIT_DATA))
    return SystemMemory(
        min([physical, *(limit for limit in limits if limit != resource.RLIM_INFINITY)]),
        min([physical, *cgroup_limits(Path("/proc/self"))]),
    )


def cgroup_limits(process: Path) -> Iterator[int]:
    """Yield the memory limits of a process's cgroups and their parents; `process` is its folder in /proc."""
    for kind, top, own in _cgroups(process):
        for folder in (own, *own.parents):
            for name in _LIMIT_FILES[kind]:
                if (text := _read(top / folder / name).strip()).isdecimal():
                    yield int(text)
        # Version 1 also reports the limits of parents that a container can't see.
        if found := re.search(r"^hierarchical_memory_limit (\d+)", _read(top / own / "memory.stat"), re.M):
            yield int(found[1])


def _cgroups(process: Path) -> Iterator[tuple[str, Path, Path]]:
    """Yield the type of each mounted hierarchy, where it is mounted, and the process's cgroup below that."""
    paths = {}
    for line in _read(process / "cgroup").splitlines():
        controllers, _, path = line.partition(":")[2].partition(":")
        if not controllers or "memory" in controllers.split(","):
            paths["cgroup" if controllers else "cgroup2"] = Path(path)
    for line in _read(process / "mountinfo").splitlines():
        mount, _, source = line.partition(" - ")
        kind = source.partition(" ")[0]
        if kind in paths and (kind == "cgroup2" or "memory" in source.rpartition(" ")[2].split(",")):
            root, top = map(_unescape, mount.split(" ")[3:5])
            if paths[kind].is_relative_to(root) and ".." not in paths[kind].parts:
                yield kind, Path(top), paths[kind].relative_to(root)


def _unescape(field: str) -> str:
    return re.sub(r"\\([0-7]{3})", lambda found: chr(int(found[1], 8)), field)


def _read(path: Path) -> str:
    with contextlib.suppress(OSError):
        return os.fsdecode(path.read_bytes())
    return ""
