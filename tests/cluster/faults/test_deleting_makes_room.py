"""Whatever commands have filled the disks, deleting keys brings writes back without a restart.

An application fills small disks, and sends drawn writes while they are half full and while they are full.
Half of its keys are deleted, and another application does the same.  All keys are deleted in the end.
"""

from __future__ import annotations

import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from itertools import accumulate
from pathlib import Path
from random import Random

import pytest
import redis

from redraft.commands.command import Command
from redraft.commands.errors import INTERNAL_ERROR
from tests.cluster.faults.drawn_writes import MIB, WRITES, Application, Words, size_of
from tests.rules import checks, storage_rules
from tests.support.campaign import first_seed, runs
from tests.support.cluster.digests import check_digests, groups
from tests.support.cluster.harness import Cluster
from tests.support.cluster.small_disk import BLOCKS, small_disk
from tests.support.cluster.wait import DeadlineError, wait_until

DISK_BYTES, BLOCK_BYTES = 90 * MIB, 4096
SETTINGS = {
    "REDRAFT_LOG_SEGMENT_BYTES": "4mb",
    "REDRAFT_LOG_BYTES_MAX": "32mb",
    "REDRAFT_SNAPSHOT_LOG_BYTES": "4mb",
    "REDRAFT_LOG_TAIL_BYTES": "1mb",
}
"""The log is scaled down with the disks."""
PIPELINE_BYTES, PIPELINE_COMMANDS = 400_000, 500
BURST_BYTES, BURST_COMMANDS = 6 * MIB, 2500
RETRIES = 6
OTHER_ROWS = 8
"""How many commands for other types than the application's are drawn each time."""
RESUMED_BYTES = DISK_BYTES // 16
"""On so small a disk, RocksDB takes twice its size in reserve, and may keep a few MiB of deleted keys."""
FULL_S, RECOVERY_S = 1.5, 60.0
"""The disks are full once writes have failed for FULL_S.  No deletion may fail for RECOVERY_S."""
SCRIPT = """
local reply for at = 1, #ARGV, KEYS[1] do reply = redis.pcall(unpack(ARGV, at, at + KEYS[1] - 1)) end
"""


class RefusedError(Exception):
    pass


class Run:
    def __init__(self, cluster: Cluster, rng: Random, connection: redis.Connection) -> None:
        self._cluster, self._rng, self._connection = cluster, rng, connection
        self._refill_bytes = 0

    def send(self, commands: list[Words]) -> list:
        """Send a pipeline, and return its replies and errors."""
        replies = []
        self._connection.send_packed_command(self._connection.pack_commands(commands))
        for _ in commands:
            try:
                replies.append(self._connection.read_response())
            except redis.ResponseError as error:
                replies.append(error)
        errors = [str(each) for each in replies if isinstance(each, Exception)]
        assert INTERNAL_ERROR.decode().removeprefix("ERR ") not in errors
        return replies

    def insist(self, commands: list[Words], timeout_s: float, what: str) -> None:
        """Repeat the commands that are refused for lack of room."""

        def send_rest() -> bool:
            self._cluster.check()
            replies = zip(commands, self.send(commands), strict=True)
            refused = [each for each in replies if isinstance(each[1], Exception) and is_refusal(each[1])]
            commands[:] = [words for words, _error in refused]
            if refused:
                raise RefusedError(str(refused[0][1]))
            return True

        wait_until(send_rest, timeout_s=timeout_s, what=what, expected=(RefusedError,))

    def fill(self, application: Application, size: int, patience_s: float) -> int:
        """Add `size` bytes, or as much as fits.  Return how much that was."""
        first = application.count
        with suppress(DeadlineError):
            while (application.count - first) * application.value_bytes < size:
                self.insist(application.next_values(PIPELINE_BYTES), patience_s, "room")
        return (application.count - first) * application.value_bytes

    def send_burst(self, application: Application, row: Command) -> None:
        """Send a command once, or for many values in a row, in pipelines, transactions or scripts."""
        rng, is_slow = self._rng, row.is_blocking or row.all_groups or row.cost.builds
        count = min(rng.choice((1, 10, application.count)), 10 if is_slow else BURST_COMMANDS)
        commands = application.commands(row, count, BURST_BYTES)
        if row.name.startswith(b"rename") and rng.random() < 0.7:
            commands += [[name, target, source] for name, source, target in commands]
        form = rng.choice(("pipeline", "pipeline", "transaction", "script"))
        print(f"{len(commands)} times in a {form}:", *(str(word)[:24] for word in commands[0]))
        for piece in pieces_of(commands):
            if form == "script":
                words = [word for each in piece for word in each]
                self.send([["EVAL", SCRIPT, 1, len(piece[0]), *words]])
            else:
                self.send([["MULTI"], *piece, ["EXEC"]] if form == "transaction" else piece)

    def retry_large_write(self, application: Application) -> None:
        """Repeat a write that full disks refuse, as applications do.  It must not take the log's space."""
        value, keys = application.value(0, 5 * MIB), ("b", "c")
        for write in (["SET", keys[0], value], ["MSET", keys[0], value, keys[1], value]):
            logged_bytes, before = 0, self._log_bytes()
            for _ in range(RETRIES):
                replies = self.send([write]) + self.send([["SET", "probe", 1]])
                if not all(str(each).startswith("MISCONF") for each in replies):
                    return  # A compaction has made room.
                now = self._log_bytes()
                logged_bytes, before = logged_bytes + max(now - before, 0), now
            assert logged_bytes < RETRIES * MIB // 2, f"a refused {write[0]} fills the log"

    def _log_bytes(self) -> int:
        with self._cluster.client(0) as client:
            return sum(row.get("log_bytes", 0) for row in groups(client).values())

    def send_drawn(self, application: Application, *, refills: bool) -> None:
        """Send most commands that apply to the application's keys, and a few others."""
        own = [row for row in WRITES if row.group in ("generic", "server", application.type)]
        rows = self._rng.sample(own, len(own) // 2) + self._rng.sample(WRITES, OTHER_ROWS)
        # Deletions come last, or the other commands would often find nothing.
        for row in sorted(
            rows, key=lambda row: (not (row.denied_on_oom or row.rewrites), self._rng.random())
        ):
            self.send_burst(application, row)
            self.insist([["DEL", "absent"]], RECOVERY_S, "a deletion")
            if refills and self._refill_bytes < DISK_BYTES:
                self._refill_bytes += self.fill(application, DISK_BYTES, 0)

    def run_application(self, name: str) -> None:
        application = Application(self._rng, name)
        print(f"An application stores {application}.")
        self.fill(application, self._rng.randrange(DISK_BYTES // 2), FULL_S)
        print(f"It has stored {application.count} values.")
        application.add_samples(self.send)
        self.send_drawn(application, refills=False)
        assert self.fill(application, 4 * DISK_BYTES, FULL_S) < 4 * DISK_BYTES, "the disks never fill up"
        print("The disks are full.")
        self.retry_large_write(application)
        self.send_drawn(application, refills=True)

    def delete(self, share: float) -> None:
        name = self._rng.choice(("DEL", "UNLINK"))
        print(f"{name} for a share of {share} of the keys")
        for database in (1, 0):
            keys = self.send([["SELECT", database], ["KEYS", "*"]])[1]
            assert isinstance(keys, list), str(keys)
            commands = [[name, key] for key in sorted(keys) if self._rng.random() < share]
            for piece in pieces_of(commands):
                self.insist(piece, RECOVERY_S, "deletions")

    def require_writes(self) -> None:
        assert self.send([["DBSIZE"]]) == [0]
        size = self._rng.choice((1000, 4000, 60_000))
        commands = [
            ["SET", f"new:{each}", self._rng.randbytes(size)] for each in range(RESUMED_BYTES // size)
        ]
        for number, piece in enumerate(pieces_of(commands)):
            self.insist(piece, RECOVERY_S, f"pipeline {number} of new values of {size} bytes")
        assert self.send([["DBSIZE"]]) == [len(commands)]


def is_refusal(error: Exception) -> bool:
    is_temporary = isinstance(error, (redis.exceptions.ClusterDownError, redis.exceptions.TryAgainError))
    return is_temporary or str(error).startswith(("MISCONF", "TIMEOUT"))


def compare_replicas(cluster: Cluster) -> bool:
    """A digest needs an entry, which is refused like any write while a snapshot replaces a larger one."""
    try:
        check_digests(cluster, RECOVERY_S)
    except redis.ResponseError as error:
        if is_refusal(error):
            raise RefusedError(str(error)) from error
        raise
    return True


def show_files(cluster: Cluster) -> None:
    for node in cluster.nodes:
        subprocess.run(
            ["du", "--all", "--human-readable", "--threshold=500K", "."], cwd=node.directory, check=False
        )


def pieces_of(commands: list[Words]) -> Iterator[list[Words]]:
    first, sizes = 0, [0, *accumulate(map(size_of, commands))]
    for end in range(1, len(commands) + 1):
        if end in (first + PIPELINE_COMMANDS, len(commands)) or sizes[end] - sizes[first] >= PIPELINE_BYTES:
            yield commands[first:end]
            first = end


@pytest.mark.campaign
@checks(storage_rules.WRITES_FIT_THE_ROOM)
@pytest.mark.parametrize("engine", ["hash", "btree", "rocksdb"])
@pytest.mark.parametrize("seed", range(first_seed(), first_seed() + runs(1, 10)))
def test_writes_resume_after_deleting(directory: Path, engine: str, seed: int) -> None:
    rng, size = Random(seed), 3 if seed % 5 == 0 else 1
    with ExitStack() as stack:
        for number in range(size):
            disk = stack.enter_context(small_disk(directory / f"disk-{number}"))
            disk.fill(BLOCKS, DISK_BYTES // BLOCK_BYTES)
            (directory / f"node-{number}").symlink_to(disk.path)
        settings = SETTINGS | {"REDRAFT_ENGINE": engine}
        cluster = stack.enter_context(
            Cluster(directory, size=size, groups=rng.randint(1, 3), settings=settings)
        )
        client = stack.enter_context(cluster.client(0, timeout_s=RECOVERY_S, single_connection_client=True))
        stack.callback(show_files, cluster)
        run = Run(cluster, rng, client.connection)
        run.run_application("first")
        run.delete(0.5)
        run.run_application("second")
        if rng.random() < 0.5:
            run.delete(1)
        else:
            run.insist([["FLUSHALL"]], RECOVERY_S, "FLUSHALL")
        run.require_writes()
        wait_until(
            lambda: compare_replicas(cluster), timeout_s=RECOVERY_S, what="digests", expected=(RefusedError,)
        )


@pytest.mark.slow
def test_every_write_is_drawn_with_valid_arguments(directory: Path) -> None:
    rng = Random(1)

    def is_valid(row: Command) -> bool:
        application = Application(rng, "app")
        application.value_bytes = 10
        run.send([["FLUSHALL"], *application.next_values(1)])
        application.add_samples(run.send)
        (words,) = application.commands(row, 1, 0)
        return size_of(words) < MIB and not isinstance(run.send([words])[0], Exception)

    with (
        Cluster(directory, size=1, groups=1) as cluster,
        cluster.client(0, single_connection_client=True) as client,
    ):
        run = Run(cluster, rng, client.connection)
        assert [row.name for row in WRITES if not any(is_valid(row) for _ in range(200))] == []
