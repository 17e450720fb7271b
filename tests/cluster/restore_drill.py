"""Backs up a cluster under load, destroys it, and restores a given second on other nodes and another engine.

    python -m tests.cluster.restore_drill [--keys 1000000] [--size 64] [--engine hash] [--groups 3]

It takes a full backup, overwrites every hundredth key, and backs up the changes.
Clients write numbered pairs of keys by MSET, and note when each was sent and acknowledged.  The restored
cluster must have every pair acknowledged before that second, none sent after it, and no half of one.
"""

from __future__ import annotations

import itertools
import os
import random
import shutil
import statistics
import sys
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import click

from tests.cluster.harness import HOST, Cluster

BATCH = 2000
CHANGED_STEP = 100
PHASE_S = 10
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
    while not stop.is_set():
        number, sent = next(numbers), time.time()
        client.mset({f"left:{number}": 1, f"right:{number}": 1})
        log.append((number, sent, time.time()))


def redraft(*words):
    began = time.time()
    child = os.posix_spawn(sys.executable, [sys.executable, "-m", "redraft", *map(str, words)], os.environ)
    _, status, usage = os.wait4(child, 0)
    assert not status
    cpu_s, memory_mb = usage.ru_utime + usage.ru_stime, usage.ru_maxrss // 1000
    print(f"  {time.time() - began:.1f} s; the command: {cpu_s:.1f} s of CPU, {memory_mb} MB", flush=True)
    return began, time.time()


def show_latency(name, log, began, ended):
    waits = [(acked - sent) * 1000 for _, sent, acked in log if began <= sent <= ended]
    cuts = statistics.quantiles(waits, n=100)
    print(
        f"{name}: {len(waits) / (ended - began):.0f}/s, "
        f"p50 {cuts[49]:.1f}, p99 {cuts[98]:.1f}, max {max(waits):.0f} ms"
    )


def run_old_cluster(root, keys, size, engine, groups):
    """Return the clients' log, and a second in the middle of it."""
    log, numbers, stop = [], itertools.count(), threading.Event()
    settings = {"REDRAFT_ARCHIVE_DIR": str(root / "archive"), "REDRAFT_ENGINE": engine}
    with (
        Cluster(root / "old", groups=groups, settings=settings) as old,
        ThreadPoolExecutor() as pool,
    ):
        for batch in batches(keys, size):
            with old.client(0) as client:
                client.mset(batch)
        writers = [pool.submit(write_pairs, old.client(node), numbers, log, stop) for node in old.nodes]
        try:
            stop.wait(PHASE_S)
            at = "--at", f"{HOST}:{old.nodes[0].port}"
            began, ended = redraft("backup", root / "full", *at)
            with old.client(0) as client:
                for batch in batches(keys, size, CHANGED_STEP):
                    client.mset(batch)
            redraft("backup", root / "backup", "--since", root / "full", *at)
            redraft("digest", *at)
            old.admin(old.nodes[0], "group", "split", "1", "--no-wait").check_returncode()
            second = int(time.time()) + PHASE_S // 2
            stop.wait(PHASE_S)
        finally:
            stop.set()
        for writer in writers:
            writer.result()
        old.kill_all()
    show_latency("before the backup", log, began - PHASE_S, began)
    show_latency("during the backup", log, began, ended)
    return log, second


@click.command(help=__doc__)
@click.option("--keys", default=1_000_000)
@click.option("--size", default=64, help="Of each value.")
@click.option("--engine", default="hash", help="Of the old cluster.")
@click.option("--groups", default=3, help="Of the old cluster.")
@click.option("--clock-error", default=CLOCK_ERROR_S, help="Seconds by which the groups' clocks may be off.")
def main(keys, size, engine, groups, clock_error):
    with tempfile.TemporaryDirectory() as name:
        root = Path(name)
        for each in ("old", "new"):
            (root / each).mkdir()
        log, second = run_old_cluster(root, keys, size, engine, groups)
        shutil.rmtree(root / "old")
        print(f"archive: {sum(path.stat().st_size for path in root.glob('archive/*/*/*')) / 1e6:.1f} MB")
        source = (root / "backup", "--archive", root / "archive")
        redraft("backup", "verify", root / "backup")
        with Cluster(root / "new", size=4, groups=2, settings={"REDRAFT_ENGINE": "rocksdb"}) as new:
            redraft("restore", *source, "--to", second, "--at", f"{HOST}:{new.nodes[0].port}")
            client, pairs, errors = new.client(1), 0, [0.0]
            for first, changed in zip(batches(keys, size), batches(keys, size, CHANGED_STEP), strict=True):
                assert client.mget(list(first)) == list((first | changed).values())
            sides = [client.mget([f"{side}:{each[0]}" for each in log]) for side in ("left", "right")]
            assert sides[0] == sides[1], "half of a pair"
            for (_, sent, acked), found in zip(log, sides[0], strict=True):
                pairs += bool(found)
                errors.append(sent - second if found else second - acked)
            assert client.dbsize() == keys + 2 * pairs
    print(f"{pairs} of {len(log)} pairs are there; the cut is off by {max(errors) * 1000:.1f} ms")
    assert 0 < pairs < len(log), "the clients have not written on both sides of the cut"
    assert max(errors) <= clock_error


if __name__ == "__main__":
    main()
