"""Backs up a cluster under load, destroys it, and restores a given second on other nodes and another engine.

    python -m tests.drills.restore_drill [--keys 1000000] [--size 64] [--engine hash] [--groups 3]
                                          [--bucket] [--faults]

It takes a full backup, overwrites every hundredth key, and backs up the changes.
Clients write numbered pairs of keys by MSET, and note when each was sent and acknowledged.  The restored
cluster must have every pair acknowledged before that second, none sent after it, and no half of one.  A
second restore, to `latest`, shows what was lost when all nodes were killed under load.  No client may get an
error.

With --bucket, the backups and the archive are encrypted and exist only in SeaweedFS.  With --faults, that
server is also killed, slow and full in turn, and the restored second is one in which it was dead.
"""

from __future__ import annotations

import itertools
import math
import os
import random
import shutil
import statistics
import sys
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path
from types import SimpleNamespace

import click
import pyrage
import redis

from redraft.storage.archive.locations import location_of
from tests.support.backup.http_mock import http_mock
from tests.support.cluster.harness import HOST, Cluster, wait_until
from tests.support.object_store import SeaweedFS, environment_for, list_files

BATCH = 2000
CHANGED_STEP = 100
PHASE_S = 10
STORE_DELAY_S = 0.05
SLOW_STORE_DELAY_S = 3
LOST_S_MAX = 3
CLOCK_ERROR_S = 0.01


def batches(keys, size, step=1):
    """Yield the cluster's first keys, or every so many with other values: half of each can be compressed."""
    rng = random.Random(step)
    for first in range(0, keys, BATCH):
        yield {
            f"key:{n}": rng.randbytes(size // 2).hex().encode()
            for n in range(first, min(keys, first + BATCH), step)
        }


def write_pairs(client, numbers, log, stop):
    """Log a pair that got an error as never acknowledged."""
    while not stop.is_set():
        number, sent = next(numbers), time.time()
        try:
            client.mset({f"left:{number}": 1, f"right:{number}": 1})
            log.append((number, sent, time.time()))
        except redis.RedisError:
            log.append((number, sent, math.inf))
            stop.wait(0.1)


def redraft(*words):
    began = time.time()
    child = os.posix_spawn(sys.executable, [sys.executable, "-m", "redraft", *map(str, words)], os.environ)
    _, status, usage = os.wait4(child, 0)
    assert not status
    cpu_s, memory_mb = usage.ru_utime + usage.ru_stime, usage.ru_maxrss // 1000
    print(f"  {time.time() - began:.1f} s; the command: {cpu_s:.1f} s of CPU, {memory_mb} MB", flush=True)
    return began, time.time()


def show_latency(name, log, began, ended):
    outcomes = [(acked - sent) * 1000 for _, sent, acked in log if began <= sent <= ended]
    waits = list(filter(math.isfinite, outcomes))
    cuts = statistics.quantiles(waits, n=100, method="inclusive")
    print(
        f"{name}: {len(waits) / (ended - began):.0f}/s, {len(outcomes) - len(waits)} errors, "
        f"p50 {cuts[49]:.1f}, p99 {cuts[98]:.1f}, max {max(waits):.0f} ms",
        flush=True,
    )


class Bucket:
    """Runs SeaweedFS behind a relay that delays each request, and points child processes at it."""

    def __init__(self, directory, stack):
        directory.mkdir()
        self.store = stack.enter_context(SeaweedFS(directory))
        self.delay_s = STORE_DELAY_S
        relay = stack.enter_context(http_mock(self.store.port))
        relay.answer = lambda _request: time.sleep(self.delay_s)
        relay.handle_error = lambda *_request: None  # it closes the connection while the store is dead
        os.environ.update(environment_for(relay.url))

    @contextmanager
    def killed(self):
        self.store.kill()
        yield
        self.store.start()

    @contextmanager
    def slow(self):
        self.delay_s = SLOW_STORE_DELAY_S
        yield
        self.delay_s = STORE_DELAY_S

    @contextmanager
    def full(self):
        self.store.kill()
        self.store.start(is_full=True)
        yield
        self.store.kill()
        self.store.start()


def archive_info(cluster, field):
    return [cluster.client(node).info("persistence")[f"archive_{field}"] for node in cluster.nodes]


def run_faults(bucket, cluster, log, phase_s):
    for fault in (bucket.killed, bucket.slow, bucket.full):
        with fault():
            began = time.time()
            time.sleep(phase_s)
            wait_until(lambda: min(archive_info(cluster, "lag_seconds")) >= 3, timeout_s=30, what="it lags")
            show_latency(f"store {fault.__name__}", log, began, time.time())
            print("  lag in s:", *archive_info(cluster, "lag_seconds"), *archive_info(cluster, "last_status"))
        began = time.time()
        wait_until(
            lambda: max(archive_info(cluster, "lag_seconds")) <= 1, timeout_s=120, what="it catches up"
        )
        print(f"  caught up in {time.time() - began:.1f} s")


def run_old_cluster(directory, place, settings, bucket, options):
    """Return the clients' log, and a second in the middle of it."""
    log, numbers, stop = [], itertools.count(), threading.Event()
    with (
        Cluster(directory, groups=options.groups, settings=settings) as old,
        ThreadPoolExecutor() as pool,
    ):
        for batch in batches(options.keys, options.size):
            with old.client(0) as client:
                client.mset(batch)
        writers = [pool.submit(write_pairs, old.client(node), numbers, log, stop) for node in old.nodes]
        try:
            stop.wait(options.phase)
            at = "--at", f"{HOST}:{old.nodes[0].port}"
            began, ended = redraft("backup", place / "full", *at)
            show_latency("before the backup", log, began - options.phase, began)
            show_latency("during the backup", log, began, ended)
            with old.client(0) as client:
                for batch in batches(options.keys, options.size, CHANGED_STEP):
                    client.mset(batch)
            redraft("backup", place / "backup", "--since", place / "full", *at)
            redraft("digest", *at)
            old.admin(old.nodes[0], "group", "split", "1", "--no-wait").check_returncode()
            second = int(time.time()) + options.phase // 2
            if options.faults:
                run_faults(bucket, old, log, options.phase)
            began = time.time()
            stop.wait(max(options.phase, second + LOST_S_MAX - began))
            show_latency("at the end", log, began, time.time())
            assert not any(archive_info(old, "holes"))
            assert all(acked < math.inf for _, _, acked in log), "a client got an error"
            old.kill_all()
        finally:
            stop.set()
        for writer in writers:
            writer.result()
    return log, second


def check_restored(client, log, options):
    """Return when the restored pairs were sent, and when the missing ones were acknowledged."""
    keys, size = options.keys, options.size
    for first, changed in zip(batches(keys, size), batches(keys, size, CHANGED_STEP), strict=True):
        assert client.mget(list(first)) == list((first | changed).values())
    left, right = (client.mget([f"{side}:{each[0]}" for each in log]) for side in ("left", "right"))
    assert left == right, "half of a pair"
    restored = [sent for (_, sent, _), found in zip(log, left, strict=True) if found]
    missing = [acked for (_, _, acked), found in zip(log, left, strict=True) if not found]
    assert client.dbsize() == keys + 2 * len(restored)
    return restored, list(filter(math.isfinite, missing))


def restore_twice(directory, place, log, second, options):
    with Cluster(directory, size=4, groups=2, settings={"REDRAFT_ENGINE": "rocksdb"}) as new:
        words = (place / "backup", "--archive", place / "archive", "--at", f"{HOST}:{new.nodes[0].port}")
        redraft("restore", *words, "--to", second)
        restored, missing = check_restored(new.client(1), log, options)
        assert min(len(restored), len(missing)), "the clients have not written on both sides of the cut"
        error_s = max(0, max(restored) - second, second - min(missing))
        print(f"{len(restored)} of {len(log)} pairs are there; the cut is off by {error_s * 1000:.1f} ms")
        assert error_s <= options.clock_error

        redraft("restore", *words, "--to", "latest", "--flush")
        restored, missing = check_restored(new.client(1), log, options)
        lost_s = max(missing) - min(missing) if missing else 0
        print(f"`latest` lost {len(missing)} acknowledged pairs, those of the last {lost_s:.2f} s")
        assert lost_s <= LOST_S_MAX
        assert max(restored) - min(missing, default=math.inf) <= options.clock_error


@click.command(help=__doc__)
@click.option("--keys", default=1_000_000)
@click.option("--size", default=64, help="Of each value.")
@click.option("--engine", default="hash", help="Of the old cluster.")
@click.option("--groups", default=3, help="Of the old cluster.")
@click.option("--clock-error", default=CLOCK_ERROR_S, help="Seconds by which the groups' clocks may be off.")
@click.option("--phase", default=PHASE_S, type=click.IntRange(2), help="Seconds that each phase lasts.")
@click.option("--bucket", is_flag=True, help="Use SeaweedFS, 50 ms away, and encryption.")
@click.option("--faults", is_flag=True, help="Like --bucket, and make the store fail.")
def main(**given):
    options = SimpleNamespace(**given)
    sys.stdout.reconfigure(line_buffering=True)
    with tempfile.TemporaryDirectory() as name, ExitStack() as stack:
        place = root = Path(name)
        for each in ("old", "new"):
            (root / each).mkdir()
        bucket, settings = None, {"REDRAFT_ENGINE": options.engine}
        if options.bucket or options.faults:
            bucket = Bucket(root / "store", stack)
            place = location_of(bucket.store.new_url())
            (root / "key").write_text(str(identity := pyrage.x25519.Identity.generate()))
            os.environ.update(REDRAFT_RECIPIENT=str(identity.to_public()), REDRAFT_IDENTITY=str(root / "key"))
            settings["REDRAFT_ARCHIVE_RECIPIENTS"] = str(identity.to_public())
        settings["REDRAFT_ARCHIVE_DIR"] = str(place / "archive")
        log, second = run_old_cluster(root / "old", place, settings, bucket, options)
        shutil.rmtree(root / "old")
        sizes = [path.stat().st_size for path in list_files(place / "archive")]
        print(f"All disks are deleted. The archive has {sum(sizes) / 1e6:.1f} MB in {len(sizes)} files.")
        redraft("backup", "verify", place / "backup")
        restore_twice(root / "new", place, log, second, options)


if __name__ == "__main__":
    main()
