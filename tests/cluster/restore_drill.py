"""Backs up a cluster under load, destroys it, and restores a given second on other nodes and another engine.

    python -m tests.cluster.restore_drill [--keys 1000000]

Clients write numbered pairs of keys by MSET, and note when each was sent and acknowledged.  The restored
cluster must have every pair acknowledged before that second, none sent after it, and no half of one.
"""

from __future__ import annotations

import itertools
import random
import shutil
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import click

from tests.cluster.harness import HOST, Cluster

BATCH = 2000
PHASE_S = 10
CLOCK_ERROR_S = 0.01


def batches(keys):
    """Yield the cluster's first keys: half of each value of 64 bytes can be compressed."""
    rng = random.Random(1)
    for first in range(0, keys, BATCH):
        yield {f"key:{n}": rng.randbytes(32).hex().encode() for n in range(first, min(keys, first + BATCH))}


def write_pairs(client, numbers, log, stop):
    while not stop.is_set():
        number, sent = next(numbers), time.time()
        client.mset({f"left:{number}": 1, f"right:{number}": 1})
        log.append((number, sent, time.time()))


def redraft(*words):
    began = time.time()
    subprocess.run([sys.executable, "-m", "redraft", *map(str, words)], check=True)
    print(f"  {time.time() - began:.1f} s", flush=True)
    return began, time.time()


def show_latency(name, log, began, ended):
    waits = [(acked - sent) * 1000 for _, sent, acked in log if began <= sent <= ended]
    cuts = statistics.quantiles(waits, n=100)
    print(
        f"{name}: {len(waits) / (ended - began):.0f}/s, "
        f"p50 {cuts[49]:.1f}, p99 {cuts[98]:.1f}, max {max(waits):.0f} ms"
    )


def run_old_cluster(root, keys):
    """Return the clients' log, and a second in the middle of it."""
    log, numbers, stop = [], itertools.count(), threading.Event()
    with (
        Cluster(root / "old", settings={"REDRAFT_ARCHIVE_DIR": str(root / "archive")}) as old,
        ThreadPoolExecutor() as pool,
    ):
        for batch in batches(keys):
            with old.client(0) as client:
                client.mset(batch)
        writers = [pool.submit(write_pairs, old.client(node), numbers, log, stop) for node in old.nodes]
        try:
            stop.wait(PHASE_S)
            began, ended = redraft("backup", root / "backup", "--at", f"{HOST}:{old.nodes[0].port}")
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
def main(keys):
    with tempfile.TemporaryDirectory() as name:
        root = Path(name)
        for each in ("old", "new"):
            (root / each).mkdir()
        log, second = run_old_cluster(root, keys)
        shutil.rmtree(root / "old")
        print(f"archive: {sum(path.stat().st_size for path in root.glob('archive/*/*/*')) / 1e6:.1f} MB")
        source = (root / "backup", "--archive", root / "archive")
        redraft("backup", "verify", *source, "--work-dir", root)
        with Cluster(root / "new", size=4, groups=2, settings={"REDRAFT_ENGINE": "rocksdb"}) as new:
            redraft("restore", *source, "--to", second, "--at", f"{HOST}:{new.nodes[0].port}")
            client, pairs, errors = new.client(1), 0, [0.0]
            assert all(client.mget(list(batch)) == list(batch.values()) for batch in batches(keys))
            sides = [client.mget([f"{side}:{each[0]}" for each in log]) for side in ("left", "right")]
            assert sides[0] == sides[1], "half of a pair"
            for (_, sent, acked), found in zip(log, sides[0], strict=True):
                pairs += bool(found)
                errors.append(sent - second if found else second - acked)
            assert client.dbsize() == keys + 2 * pairs
    print(f"{pairs} of {len(log)} pairs are there; the cut is off by {max(errors) * 1000:.1f} ms")
    assert max(errors) <= CLOCK_ERROR_S


if __name__ == "__main__":
    main()
