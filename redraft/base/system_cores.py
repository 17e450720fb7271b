"""Finds out how many CPU cores this process may use."""

from __future__ import annotations

import os
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from redraft.base.cgroups import cgroups_of, read_or_empty

_QUOTA_FILES: Final = {"cgroup": ("cpu.cfs_quota_us", "cpu.cfs_period_us"), "cgroup2": ("cpu.max",)}


def usable_cores(process: Path = Path("/proc/self")) -> int:
    """Return the number of whole cores that the CPU affinity and cgroup quotas allow, but at least 1."""
    return max(1, min([len(os.sched_getaffinity(0)), *_quotas(process)]))


def _quotas(process: Path) -> Iterator[int]:
    for kind, top, own in cgroups_of(process, "cpu"):
        for folder in (own, *own.parents):
            words = " ".join(read_or_empty(top / folder / name) for name in _QUOTA_FILES[kind]).split()
            if len(words) == 2 and all(each.isdecimal() for each in words) and int(words[1]):
                yield int(words[0]) // int(words[1])
