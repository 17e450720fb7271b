"""A file system that a test can fill: a tmpfs in a mount namespace of its own.

A process holds the namespace until its input is closed, so nothing stays mounted after a test, however it
ends.  Everybody else reaches the files through that process's root.  The disk is filled by shrinking it.
Without free blocks writes fail with ENOSPC; without free inodes new files, directories and hard links do.
"""

from __future__ import annotations

import os
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from redraft.node.startup.directory_layout import RESERVE

UNITS = BLOCKS, INODES = "blocks", "inodes"
BYTES_MAX, INODES_MAX = 512 << 20, 10_000
WHOLE = f"size={BYTES_MAX},nr_inodes={INODES_MAX}"
TRIES_MAX = 100
"""The kernel refuses a size that the files have outgrown since they were measured."""


@dataclass(frozen=True)
class SmallDisk:
    """The tmpfs that process `holder` sees at `mount_point`."""

    holder: int
    mount_point: Path

    @property
    def path(self) -> Path:
        return Path(f"/proc/{self.holder}/root{self.mount_point}")

    def fill(self, unit: str, room: int = 0) -> None:
        """Leave so many blocks or inodes free."""
        for _ in range(TRIES_MAX):
            stats = os.statvfs(self.path)
            blocks, inodes = stats.f_blocks - stats.f_bfree + room, stats.f_files - stats.f_ffree + room
            size = min(max(blocks, 1) * stats.f_frsize, BYTES_MAX)  # 0 would be no limit
            refusal = self._remount(
                f"size={size}" if unit == BLOCKS else f"nr_inodes={min(inodes, INODES_MAX)}"
            )
            if not refusal:
                return
        raise AssertionError(refusal)

    @contextmanager
    def keeping_files(self) -> Iterator[None]:
        """Let no deletion of a present file free any room, except that of a node's reserve.

        Nodes delete old snapshots, segments and tables in the background, also just after `fill`.
        """
        with ExitStack() as held:
            for folder, folders, files in os.walk(self.path):
                for name in {*folders, *files} - {RESERVE}:
                    with suppress(FileNotFoundError):  # Closing an O_PATH descriptor releases no lock.
                        held.callback(os.close, os.open(Path(folder, name), os.O_PATH))
            yield

    def make_room(self) -> None:
        refusal = self._remount(WHOLE)
        assert not refusal, refusal

    def bind(self, source: str, target: str) -> None:
        """Mount one of the disk's folders on another."""
        refusal = self._mount("--bind", self.mount_point / source, self.mount_point / target)
        assert not refusal, refusal

    def _remount(self, options: str) -> str:
        return self._mount("-o", f"remount,{options}", "tmpfs", self.mount_point)

    def _mount(self, *arguments: str | Path) -> str:
        user = ("--user", "--preserve-credentials") if os.geteuid() else ()
        enter = ("nsenter", f"--target={self.holder}", "--mount", *user)
        done = subprocess.run(
            [*enter, "mount", "-n", *arguments], capture_output=True, text=True, check=False
        )
        return f"{done.returncode}: {done.stderr}" if done.returncode else ""


@contextmanager
def small_disk(mount_point: Path) -> Iterator[SmallDisk]:
    """Mount one on a new directory; the test is skipped where that is not allowed."""
    mount_point.mkdir(parents=True)
    user = "--map-root-user" if os.geteuid() else ""
    mount = f'mount -n -t tmpfs -o {WHOLE} tmpfs "$0" && echo mounted && exec cat'
    line = ["sh", "-c", f'exec unshare {user} --mount sh -c "$0" "$1"', mount, str(mount_point)]
    with subprocess.Popen(
        line, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
    ) as holder:
        assert holder.stdout is not None
        if (said := holder.stdout.readline()) != "mounted\n":
            import pytest  # only here: nodes import this module too

            pytest.skip(f"needs a mount namespace: {said}")
        yield SmallDisk(holder.pid, mount_point)
