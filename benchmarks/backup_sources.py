"""The servers that `benchmarks.file_backups` compares: how each is loaded, backed up and restored."""

from __future__ import annotations

import os
import random
import subprocess
import time
from abc import ABC, abstractmethod
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import click

from benchmarks import large_data
from benchmarks.backups import CHECKED_KEYS
from benchmarks.fill import fill_at_once, key, noise
from benchmarks.load import expect
from benchmarks.systems import LATE_S, Kvrocks, Redraft, System
from tests.support.cluster.processes import DiedError
from tests.support.cluster.wait import wait_until
from tests.support.object_store import ACCESS_KEY, SECRET_KEY

KEYS, FILES, KVROCKS = FORMATS = ("keys", "files", "kvrocks")
CONNECTIONS = 8
STEP_BYTES = 100_000_000
"""An interrupted load repeats at most this much."""
RCLONE_FLAGS = "--config= --ignore-checksum --s3-disable-checksum --s3-provider=SeaweedFS --quiet"


@dataclass
class Source(ABC):
    """A server with the first `keys` keys.  It continues with what an earlier run has left in `directory`."""

    directory: Path
    size: int
    memory_budget: str

    @contextmanager
    def running(self) -> Iterator[None]:
        with self.serve(self.directory) as self.system:
            yield

    def restart_if_dead(self) -> None:
        """Start the server again if an earlier case has crashed it."""
        try:
            self.system.nodes[0].process.check()
        except DiedError as error:
            click.echo(error)
            self.system.start()

    @abstractmethod
    def serve(self, directory: Path, backup: str | None = None) -> System:
        """Return a server for a `with` block, which may start from a backup."""

    @abstractmethod
    def prepare_backup(self, format_: str, parent: str, *, is_next: bool = False) -> list[str]:
        """Return the command that writes a backup below `parent`.  The first one is named `first`."""

    @property
    def keys(self) -> int:
        path = self.directory / "keys"
        return int(path.read_text()) if path.exists() else 0

    @property
    def overwritten(self) -> int:
        """The number of the first key that clients don't overwrite, and whose value is thus known."""
        return min(self.keys // 10, 10_000)

    def fill_to(self, keys: int) -> None:
        while (first := self.keys) < keys:
            count, began = min(keys - first, STEP_BYTES // self.size), time.monotonic()
            fill_at_once([self.system.port] * CONNECTIONS, count, self.size, first=first)
            (self.directory / "keys").write_text(str(first + count))
            if first + count < keys:
                click.echo(f"{self.keys:,} keys, {count / (time.monotonic() - began):,.0f}/s", err=True)

    def check_copy(self, copy: System) -> None:
        """Compare the last key and a sample of the others.  Raises LoadError."""
        numbers = [self.keys - 1, *random.choices(range(self.overwritten, self.keys), k=CHECKED_KEYS - 1)]
        with copy.client(protocol=2) as client:
            wrong = [each for each in numbers if client.get(key(each)) != noise(each, self.size)]
        expect("The keys with wrong values", wrong[:10], [])


class RedraftSource(Source):
    """A node with the default layout, because `--groups` would keep a new node from installing files."""

    def serve(self, directory: Path, backup: str | None = None) -> System:
        flags = [f"--memory-budget={self.memory_budget}", *([f"--restore-from={backup}"] if backup else [])]
        return large_data.kept_node(directory, *flags)

    def check_copy(self, copy: System) -> None:
        expect("The restored keys", copy.ask(copy.nodes[0], "DBSIZE"), self.keys)
        super().check_copy(copy)

    def prepare_backup(self, format_: str, parent: str, *, is_next: bool = False) -> list[str]:
        flags = ["--files"] if format_ == FILES else [f"--since={parent}/first"] if is_next else []
        return self.command("backup", f"{parent}/{'next' if is_next else 'first'}", *flags)

    def command(self, *words: str) -> list[str]:
        assert isinstance(self.system, Redraft)
        return self.system.tool(*words)


class KvrocksSource(Source):
    """Kvrocks, whose BGSAVE replaces the folder `backup` with a checkpoint.  It opens the folder `db`."""

    def serve(self, directory: Path, backup: str | None = None) -> System:
        if backup:
            subprocess.run(rclone_sync(backup, str(directory / "node-0/db")), check=True)
        return Kvrocks(directory, keeps_data=True)

    def prepare_backup(self, format_: str, parent: str, *, is_next: bool = False) -> list[str]:  # noqa: ARG002
        with self.system.client(protocol=2) as client:
            client.execute_command("BGSAVE")
            wait_until(lambda: not client.info()["bgsave_in_progress"], timeout_s=LATE_S, what="BGSAVE ends")
            expect("The status of BGSAVE", client.info()["last_bgsave_status"], "ok")
        return rclone_sync(str(self.system.nodes[0].directory / "backup"), f"{parent}/first")


def rclone_sync(origin: str, target: str) -> list[str]:
    """Return the command that copies new and changed files.  A URL refers to the benchmark's SeaweedFS."""
    command = ["rclone", "sync", *RCLONE_FLAGS.split()]
    if endpoint := os.environ.get("AWS_ENDPOINT_URL"):
        keys = [f"--s3-access-key-id={ACCESS_KEY}", f"--s3-secret-access-key={SECRET_KEY}"]
        command += [f"--s3-endpoint={endpoint}", *keys]
    return [*command, *(each.replace("s3://", ":s3:") for each in (origin, target))]
