"""The servers that `benchmarks.file_backups` compares: how each is loaded, backed up and restored."""

from __future__ import annotations

import os
import random
import subprocess
import sys
import time
from abc import ABC, abstractmethod
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass
from pathlib import Path

import click
import redis

from benchmarks import large_data
from benchmarks.backups import CHECKED_KEYS
from benchmarks.cgroups import MemoryLimits
from benchmarks.fill import fill_at_once, key, noise
from benchmarks.large_data import LATE_S, expect
from benchmarks.load import HOST
from benchmarks.systems import Kvrocks
from tests.support.cluster.harness import READY_S, connect
from tests.support.cluster.processes import DiedError, Process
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
        self.directory.mkdir(exist_ok=True)
        with self.serve(self.directory) as (self.process, self.port):
            yield

    def restart_if_dead(self) -> None:
        """Start the server again if an earlier case has crashed it."""
        try:
            self.process.check()
        except DiedError as error:
            click.echo(error)
            self.process.start()
            with connect(self.port, protocol=2) as client:
                wait_until(client.ping, timeout_s=READY_S, what="a restart", expected=(redis.RedisError,))

    @abstractmethod
    def serve(
        self, directory: Path, backup: str | None = None
    ) -> AbstractContextManager[tuple[Process, int]]:
        """Run a server, which may start from a backup.  Its process and port are yielded once it serves."""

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
            fill_at_once([self.port] * CONNECTIONS, count, self.size, first=first)
            (self.directory / "keys").write_text(str(first + count))
            if first + count < keys:
                click.echo(f"{self.keys:,} keys, {count / (time.monotonic() - began):,.0f}/s", err=True)

    def check_copy(self, port: int) -> None:
        """Compare the last key and a sample of the others.  Raises LoadError."""
        numbers = [self.keys - 1, *random.choices(range(self.overwritten, self.keys), k=CHECKED_KEYS - 1)]
        with connect(port, protocol=2) as client:
            wrong = [each for each in numbers if client.get(key(each)) != noise(each, self.size)]
        expect("The keys with wrong values", wrong[:10], [])


class RedraftSource(Source):
    """A node with the default layout, because `--groups` would keep a new node from installing files."""

    @contextmanager
    def serve(self, directory: Path, backup: str | None = None) -> Iterator[tuple[Process, int]]:
        flags = [f"--memory-budget={self.memory_budget}", *([f"--restore-from={backup}"] if backup else [])]
        with large_data.running(directory, 0, MemoryLimits(0, directory), *flags) as node:
            keys = large_data.start(node)
            if backup:
                expect("The restored keys", keys, self.keys)
            yield node.process, node.node.port

    def prepare_backup(self, format_: str, parent: str, *, is_next: bool = False) -> list[str]:
        flags = ["--files"] if format_ == FILES else [f"--since={parent}/first"] if is_next else []
        return self.command("backup", f"{parent}/{'next' if is_next else 'first'}", *flags)

    def command(self, *words: str) -> list[str]:
        return [sys.executable, "-m", "redraft", *words, f"--at={HOST}:{self.port}"]


class KvrocksSource(Source):
    """Kvrocks, whose BGSAVE replaces the folder `backup` with a checkpoint.  It opens the folder `db`."""

    @contextmanager
    def serve(self, directory: Path, backup: str | None = None) -> Iterator[tuple[Process, int]]:
        if backup:
            subprocess.run(rclone_sync(backup, str(directory / "db")), check=True)
        server = Kvrocks(directory)
        try:
            server._start()  # `with` would start it in a new directory.
            yield server.processes[0], server.port(0)
        finally:
            for process in server.processes:
                process.discard()

    def prepare_backup(self, format_: str, parent: str, *, is_next: bool = False) -> list[str]:  # noqa: ARG002
        with connect(self.port, protocol=2) as client:
            client.execute_command("BGSAVE")
            wait_until(lambda: not client.info()["bgsave_in_progress"], timeout_s=LATE_S, what="BGSAVE ends")
            expect("The status of BGSAVE", client.info()["last_bgsave_status"], "ok")
        return rclone_sync(str(self.directory / "backup"), f"{parent}/first")


def rclone_sync(origin: str, target: str) -> list[str]:
    """Return the command that copies new and changed files.  A URL refers to the benchmark's SeaweedFS."""
    command = ["rclone", "sync", *RCLONE_FLAGS.split()]
    if endpoint := os.environ.get("AWS_ENDPOINT_URL"):
        keys = [f"--s3-access-key-id={ACCESS_KEY}", f"--s3-secret-access-key={SECRET_KEY}"]
        command += [f"--s3-endpoint={endpoint}", *keys]
    return [*command, *(each.replace("s3://", ":s3:") for each in (origin, target))]
