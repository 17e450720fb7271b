"""Limits on servers' memory, page cache included, and CPU time: a cgroup for each, below this process's.

Needs root.  With cgroup v2 the parent must be able to hand its controllers down, which it can't while it has
processes itself: name an empty one, or the root.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Self

import click

ROOT = Path("/sys/fs/cgroup")
PERIOD_US = 20_000
"""A process that has used its share of such a period is stopped until the next."""


def own_cgroup(controller: str = "memory") -> Path:
    """Return the directory of the cgroup through which a controller limits this process."""
    lines = (line.split(":", 2) for line in Path("/proc/self/cgroup").read_text().splitlines())
    paths = {name: path.lstrip("/") for _, controllers, path in lines for name in controllers.split(",")}
    return ROOT / controller / paths[controller] if controller in paths else ROOT / paths[""]


class MemoryLimits:
    """A context manager that removes its cgroups; their processes must have ended by then."""

    def __init__(self, limit_bytes: int, parent: Path | None) -> None:
        self.limit_bytes = limit_bytes
        self._parent = parent or own_cgroup()
        self._made: list[Path] = []

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        for path in self._made:
            path.rmdir()

    def launcher(self) -> list[str]:
        """Return the words that make a command run in a new cgroup; none if the limit is 0."""
        if not self.limit_bytes:
            return []
        path = self._parent / f"redraft-{os.getpid()}-{len(self._made)}"
        try:
            path.mkdir()
            self._made.append(path)
            version_1 = path / "memory.limit_in_bytes"
            (version_1 if version_1.exists() else path / "memory.max").write_text(str(self.limit_bytes))
        except OSError as error:
            raise click.ClickException(
                f"Can't limit memory in {path}: {error.strerror}. Try root, --cgroup or --memory 0."
            ) from error
        return ["sh", "-c", 'echo $$ > "$0" && exec "$@"', str(path / "cgroup.procs")]


def _set_quota(path: Path, share: float) -> None:
    quota_us = round(share * PERIOD_US)
    if (path / "cpu.cfs_period_us").exists():
        (path / "cpu.cfs_period_us").write_text(str(PERIOD_US))
        (path / "cpu.cfs_quota_us").write_text(str(quota_us))
    else:
        (path / "cpu.max").write_text(f"{quota_us} {PERIOD_US}")


class CpuQuotas:
    """Turns processes into slow machines.  A context manager; the processes must end before it does."""

    def __init__(self, share: float, parent: Path | None) -> None:
        """`share` is the part of a core that each machine gets, or 0 for no limit."""
        self.share = share
        self._parent = parent or own_cgroup("cpu")
        self._made: list[Path] = []

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        for path in self._made:
            path.rmdir()

    @contextmanager
    def lifted(self) -> Iterator[None]:
        """Give each machine a whole core for a while."""
        for path in self._made:
            _set_quota(path, 1)
        yield
        for path in self._made:
            _set_quota(path, self.share)

    def limit(self, *pids: int) -> None:
        """Make running processes share one new quota."""
        if not self.share:
            return
        path = self._parent / f"redraft-cpu-{os.getpid()}-{len(self._made)}"
        try:
            path.mkdir()
            self._made.append(path)
            _set_quota(path, self.share)
            for pid in pids:
                (path / "cgroup.procs").write_text(str(pid))
        except OSError as error:
            raise click.ClickException(
                f"Can't limit CPU time in {path}: {error.strerror}. Try root, --cgroup or --share 0."
            ) from error
