"""Memory limits for servers, page cache included: a cgroup for each, below the one of this process.

Needs root.  With cgroup v2 the parent must be able to hand its memory controller down, which it can't while
it has processes itself: name an empty one, or the root.
"""

from __future__ import annotations

import os
from pathlib import Path
from typing import Self

import click

ROOT = Path("/sys/fs/cgroup")


def own_cgroup() -> Path:
    """Return the directory of the cgroup that limits this process's memory."""
    lines = (line.split(":", 2) for line in Path("/proc/self/cgroup").read_text().splitlines())
    paths = {controllers: path.lstrip("/") for _, controllers, path in lines}
    return ROOT / "memory" / paths["memory"] if "memory" in paths else ROOT / paths[""]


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

    def launcher(self, _node: int = 0) -> list[str]:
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
