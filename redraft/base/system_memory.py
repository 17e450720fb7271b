"""Finds out how much memory this process may use, and derives the node's memory budget from that."""

from __future__ import annotations

import os
import re
import resource
from collections.abc import Iterator
from pathlib import Path
from typing import Final, NamedTuple

from redraft.base.cgroups import cgroups_of, read_or_empty
from redraft.base.limits import MEMORY_BUDGET_BYTES_MIN

MACHINE_PERCENT: Final = 25
"""The default memory budget as a percentage of the machine's memory, which other programs may share."""
CONTAINER_PERCENT: Final = 40
"""The default memory budget as a percentage of a container's limit.

The rest is left for the interpreter, the allocator's free blocks and the page cache.
"""
REACHABLE_PERCENT: Final = 90
"""The percentage of free memory that a process can allocate without risking the OOM killer."""
_LIMIT_FILES: Final = {"cgroup": ("memory.limit_in_bytes",), "cgroup2": ("memory.max", "memory.high")}


class SystemMemory(NamedTuple):
    """The memory limits of a process, in bytes."""

    machine: int
    """The physical memory, or `ulimit -v` or `ulimit -d` if that is less."""
    container: int
    """The lowest memory limit of the process's cgroups, or the physical memory if that is less."""

    def budget(self, setting: int, processes: int = 1) -> int:
        """Return one process's memory budget in bytes.

        `setting` is the value of `memory_budget`: a size, a negated percentage, or 0 for the default.
        """
        if setting > 0:
            hundredfold = setting * 100
        elif setting < 0:
            hundredfold = min(self) * -setting
        else:
            hundredfold = min(self.machine * MACHINE_PERCENT, self.container * CONTAINER_PERCENT)
        return max(hundredfold // 100 // processes, MEMORY_BUDGET_BYTES_MIN)


def system_memory() -> SystemMemory:
    physical = os.sysconf("SC_PHYS_PAGES") * resource.getpagesize()
    limits = (resource.getrlimit(kind)[0] for kind in (resource.RLIMIT_AS, resource.RLIMIT_DATA))
    return SystemMemory(
        min([physical, *(limit for limit in limits if limit != resource.RLIM_INFINITY)]),
        min([physical, *cgroup_limits(Path("/proc/self"))]),
    )


def reachable_data_bytes(process: Path) -> int | None:
    """Return a value for RLIMIT_DATA at which allocations fail shortly before the OOM killer would act."""
    data_kib = _figure(process / "status", "VmData:")
    free = _figure(process.parent / "meminfo", "MemAvailable:") * 1024
    if not (data_kib and free):
        return None
    stats = (top / own / "memory.stat" for _kind, top, own in cgroups_of(process, "memory"))
    used = max((_figure(path, "(?:anon|total_rss)") for path in stats), default=0)
    free = min([free, *(limit - used for limit in cgroup_limits(process))])
    return data_kib * 1024 + max(free, 0) * REACHABLE_PERCENT // 100


def _figure(path: Path, name: str) -> int:
    """Return the number that follows `name` in a /proc or cgroup file, or 0 if it is missing."""
    found = re.search(rf"^{name}\s+(\d+)", read_or_empty(path), re.M)
    return int(found[1]) if found else 0


def cgroup_limits(process: Path) -> Iterator[int]:
    """Yield the memory limits of a process's cgroups and their parents; `process` is its folder in /proc."""
    for kind, top, own in cgroups_of(process, "memory"):
        for folder in (own, *own.parents):
            for name in _LIMIT_FILES[kind]:
                if (text := read_or_empty(top / folder / name).strip()).isdecimal():
                    yield int(text)
        # cgroup v1 also reports the limits of ancestors that a container can't see.
        if limit := _figure(top / own / "memory.stat", "hierarchical_memory_limit"):
            yield limit
