"""`python -m tests.drills.full_disks`: a cluster whose disks are full recovers once keys are deleted.

Three nodes are filled until writes keep failing, and are all restarted.  A random third of the keys is then
deleted, after which a tenth as many new keys must be accepted.  At the end, every acknowledged value must be
there, and no deleted key.  Anything else ends the drill with exit code 1, and shows the nodes' logs.

Each disk is a tmpfs, or a file with another file system, which takes root.  The mounts end with the drill.
"""

from __future__ import annotations

import errno
import itertools
import os
import random
import shutil
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

import click

from tests.support.cluster.digests import check_digests
from tests.support.cluster.harness import Cluster

NODES, MIB = 3, 1 << 20
PIPELINE_BYTES, PIPELINE_KEYS = 400_000, 2000
FULL_S, RECOVERY_S, PAUSE_S = 5.0, 90.0, 0.1
"""The disks are full once writes have failed for FULL_S.  After that, no command may fail for RECOVERY_S."""
HAS_OWN_MOUNTS = "DRILL_HAS_OWN_MOUNTS"
SMALL_LOG = {"REDRAFT_LOG_SEGMENT_BYTES": "4mb"}
"""The settings for a tmpfs.  The other disks get the defaults."""


class Keys:
    """The numbered keys, whose values are different parts of the same random bytes."""

    def __init__(self, cluster, value_bytes, rng):
        self._cluster, self._value_bytes = cluster, value_bytes
        self._noise = rng.randbytes(16 * MIB + value_bytes)
        self.step = max(1, min(PIPELINE_KEYS, PIPELINE_BYTES // value_bytes))
        self.count = 0

    def value(self, number):
        start = number * 7_368_787 % (16 * MIB)
        return self._noise[start : start + self._value_bytes]

    def insist(self, commands, patience_s):
        """Repeat the commands that a full disk refuses.  Return the error that has lasted too long, or ""."""
        until = time.monotonic() + patience_s
        with self._cluster.client(0, timeout_s=RECOVERY_S) as client:
            while True:
                pipeline = client.pipeline(transaction=False)
                for words in commands:
                    pipeline.execute_command(*words)
                replies = pipeline.execute(raise_on_error=False)
                failed = [
                    each for each in zip(commands, replies, strict=True) if isinstance(each[1], Exception)
                ]
                if not failed or time.monotonic() > until:
                    return str(failed[0][1]) if failed else ""
                commands = [words for words, _error in failed]
                self._cluster.check()
                time.sleep(PAUSE_S)

    def add(self, patience_s):
        """Write the next keys like `insist`."""
        numbers = range(self.count, self.count + self.step)
        error = self.insist([("SET", f"key:{each}", self.value(each)) for each in numbers], patience_s)
        self.count += 0 if error else self.step
        return error

    def count_wrong(self, deleted):
        wrong = 0
        with self._cluster.client(1, timeout_s=RECOVERY_S) as client:
            for first in range(0, self.count, self.step):
                numbers = range(first, first + self.step)
                found = client.mget([f"key:{each}" for each in numbers])
                expected = [None if each in deleted else self.value(each) for each in numbers]
                wrong += sum(one != other for one, other in zip(found, expected, strict=True))
        return wrong


def mount(disk, megabytes, file_system):
    disk.mkdir()
    if file_system == "tmpfs":
        subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={megabytes}m", "none", disk], check=True)
        return
    image = disk.with_suffix(".img")
    subprocess.run(["truncate", f"--size={megabytes}M", image], check=True)
    options = ["-m", "0"] if file_system == "ext4" else []  # Nothing is set aside for root.
    subprocess.run([f"mkfs.{file_system}", "-q", *options, image], check=True, capture_output=True)
    subprocess.run(["mount", "-o", "loop", image, disk], check=True)


def take_space(disk):
    """Take all free space, as another program would."""
    with (disk / "neighbor").open("ab") as file:
        size = 64 * MIB
        while size >= 4096:
            try:
                os.posix_fallocate(file.fileno(), os.fstat(file.fileno()).st_size, size)
            except OSError as error:
                if error.errno != errno.ENOSPC:
                    raise
                size //= 4


def fill(keys, disks, neighbor_at):
    """Write until that keeps failing, and return the error.  The neighbor takes the free space once."""
    while keys.count < neighbor_at and not keys.add(FULL_S):
        pass
    for disk in disks if neighbor_at else ():
        take_space(disk)
    while not (error := keys.add(FULL_S)):
        pass
    return error


def run(cluster, disks, value_bytes, neighbor_at, rng):
    began = time.monotonic()
    keys = Keys(cluster, value_bytes, rng)

    def report(what):
        free = [os.statvfs(each).f_bavail * os.statvfs(each).f_frsize // MIB for each in disks]
        held = [sum(file.stat().st_size for file in each.glob("*/reserve")) // MIB for each in disks]
        click.echo(f"{time.monotonic() - began:5.0f} s  {what}; MiB free {free}, in reserve {held}")

    error = fill(keys, disks, neighbor_at)
    size, total = keys.count * value_bytes, shutil.disk_usage(disks[0]).total
    report(f"writes fail after {size // MIB} MiB, {size / total:.0%} of a disk: {error}")
    cluster.kill(cluster.nodes[0])
    for node in cluster.nodes[1:]:
        cluster.terminate(node)
    cluster.start()
    report("all nodes have restarted")

    deleted = rng.sample(range(keys.count), keys.count // 3)
    for first in range(0, len(deleted), PIPELINE_KEYS):
        commands = [("UNLINK", f"key:{each}") for each in deleted[first : first + PIPELINE_KEYS]]
        if error := keys.insist(commands, RECOVERY_S):
            raise AssertionError(f"only {first} keys could be deleted: {error}")
    report(f"{len(deleted)} keys are deleted")
    for nth in range(max(1, keys.count // 10 // keys.step)):
        if error := keys.add(RECOVERY_S):
            report(f"only {nth * keys.step} new keys were accepted")
            raise AssertionError(error)
        if not nth:
            report("writes resume")
    report("the new keys are written")
    if wrong := keys.count_wrong(set(deleted)):
        raise AssertionError(f"{wrong} keys are lost, wrong or back")
    check_digests(cluster, RECOVERY_S)
    report("nothing is lost")


@click.command(help=__doc__)
@click.option("--engine", "engines", multiple=True, default=("hash", "rocksdb", "btree"), show_default=True)
@click.option("--disk-mb", default=2048, show_default=True, help="The size of each disk.")
@click.option(
    "--file-system",
    type=click.Choice(["ext4", "xfs", "btrfs", "tmpfs"]),
    default="ext4",
    show_default=True,
    help="With tmpfs, the disks are in memory, and the log has small segments.",
)
@click.option("--value-bytes", default=4000, show_default=True)
@click.option("--groups", default=1, show_default=True)
@click.option(
    "--neighbor-mb",
    "neighbors_mb",
    multiple=True,
    default=(0,),
    help="Let another program take the space once this much is written. With 0, clients fill the disks.",
)
@click.option("--seed", default=1, show_default=True)
def main(engines, disk_mb, file_system, value_bytes, groups, neighbors_mb, seed):
    if HAS_OWN_MOUNTS not in os.environ:
        unshare = ["unshare", "--mount", *["--map-root-user"] * bool(os.geteuid())]
        line = [*unshare, sys.executable, "-m", __spec__.name, *sys.argv[1:]]
        os.execvpe("unshare", line, os.environ | {HAS_OWN_MOUNTS: "1"})
    for engine, neighbor_mb in itertools.product(engines, neighbors_mb):
        click.echo(f"{engine}, filled by {'another program' if neighbor_mb else 'clients'}")
        with ExitStack() as stack:
            directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
            disks = [directory / f"disk-{number}" for number in range(NODES)]
            for number, disk in enumerate(disks):
                mount(disk, disk_mb, file_system)
                stack.callback(subprocess.run, ["umount", disk], check=True)
                (disk / "node").mkdir()
                (directory / f"node-{number}").symlink_to(disk / "node")
            settings = {"REDRAFT_ENGINE": engine} | (SMALL_LOG if file_system == "tmpfs" else {})
            cluster = stack.enter_context(Cluster(directory, size=NODES, groups=groups, settings=settings))
            run(cluster, disks, value_bytes, neighbor_mb * MIB // value_bytes, random.Random(seed))


if __name__ == "__main__":
    main()
