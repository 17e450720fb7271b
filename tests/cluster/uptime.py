"""Checks that nodes don't wear out: `python -m tests.cluster.uptime [--minutes 120]`.

Three nodes, each with another engine and a memory cap, serve the same work in every round.  Its keys,
channels, scripts, users and indexes have new names, but the live data stays constant.  Each round also has a
snapshot, a split, a merge and a paused node, which loses its groups and falls behind.  The slots are spread,
idle workers wait at every node, and a stream records all changes.  The run fails if a node's memory, files,
threads, disk space or CPU time per round grow from its third quarter to its last.
The worker's lanes and the disk readers start on demand, so threads may grow until all of those exist.
"""

from __future__ import annotations

import json
import os
import re
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from itertools import count
from pathlib import Path
from statistics import median
from threading import Event

import click
import redis

from redraft.base.limits import MIB
from redraft.node.runtime.read_threads import THREADS_MAX
from redraft.storage.snapshot.worker import Lane
from tests.support.cluster.harness import Cluster, redraft_command
from tests.support.resources import usage

ENGINES = ("hash", "btree", "rocksdb")
FLAGS = "--groups 3 --memory-budget 64mb --maxmemory 200mb --snapshot-log-bytes 8mb --log-tail-bytes 1mb"
MEMORY_BYTES = 768 * MIB
VISITS, LIVE_VISITS = 60, 300
"""The connections in each round, and how many of the latest still have their data."""
WORKERS = 90
RECORDING = "CHANGES", "ADD", "changes", "PREFIX", "", "VALUES", 1000, "MAXLEN", 10_000
GROWTH_MAX = {"memory_mb": 1.1, "files": 1.1, "threads": 1.1, "disk_mb": 1.2, "cpu_s": 1.25}
ROUNDS_MIN = 4 * len(ENGINES)

# In these commands, # stands for the number of the visit.
STORING = """
    HSET doc:# text word# tag tag#; HSETEX fields:# PX 500 FIELDS 1 f# v; SET brief:# v PX 200
    RPUSH list:# a b c; BLMOVE list:# moved:# LEFT RIGHT 1; BLPOP none:# 0.01; SADD set:# a#; ZADD board # m#
    XADD events MAXLEN 300 * f# v; XGROUP CREATE events g# 0; XREADGROUP GROUP g# c# COUNT 5 STREAMS events >
    JSON.SET json:# $ {"n#":1}; BF.ADD bloom:# v#; PFADD count:# v#; GEOADD places 13.4 52.5 p#
    WATCH a:#; MULTI; INCR a:#; INCR b:#; EXEC; EVAL return(redis.call('INCRBY',KEYS[1],#)) 1 a:#
    PUBLISH news:# v; FT.SEARCH docs word#; SCAN 0 MATCH #; CLIENT SETNAME n#; CLIENT TRACKING ON; GET a:#"""
DELETING = """
    DEL doc:# list:# moved:# set:# json:# bloom:# count:# a:# b:# large:#
    ZREM board m#; ZREM places p#; XGROUP DESTROY events g#"""
ADMINISTERING = """
    ACL SETUSER user# on >secret# +get; ACL DELUSER user#; SAVE; CHANGES ADD log:# PREFIX a: EX 5
    FT.CREATE i# PREFIX 1 doc: SCHEMA tag TAG; FT.SEARCH i# *; FT.DROPINDEX i#"""


def send(client, commands: str, number: int) -> None:
    for line in re.split(r"[;\n]", commands.strip().replace("#", str(number))):
        client.connection.send_command(*line.split())
        client.connection.read_response()


def visit(cluster: Cluster, node, number: int) -> None:
    with cluster.client(node, single_connection_client=True, protocol=2) as client, client.pubsub() as news:
        news.subscribe(f"news:{number}")
        client.set(f"large:{number}", os.urandom(number * 7919 % 200_000))
        send(client, STORING, number)
        send(client, DELETING, number - LIVE_VISITS)


def work(cluster: Cluster, number: int, stop: Event) -> None:
    """Wait for jobs on two queues.  Requests may fail while the worker's node is paused."""
    with cluster.client(number % len(ENGINES)) as client:
        while not stop.is_set():
            with suppress(redis.RedisError):
                if client.brpop(["urgent", f"jobs:{number % 5}"], 5):
                    client.rpush("done", number)


@contextmanager
def idle_workers(cluster: Cluster) -> Iterator[None]:
    stop = Event()
    with ThreadPoolExecutor(WORKERS) as pool:
        workers = [pool.submit(work, cluster, number, stop) for number in range(WORKERS)]
        try:
            yield
        finally:
            stop.set()
    for worker in workers:
        worker.result()


def check_followers(client, last_id: bytes) -> bytes:
    """Check that a worker takes a job, and that the stream has one round's changes.  Return its new end."""
    client.rpush("urgent", "job")
    assert client.blpop("done", 10)
    end = client.execute_command("CHANGES", "SYNC", "changes")
    keys = [fields[b"key"] for _id, fields in client.xrange("changes", b"(" + last_id, end)]
    assert keys.count(b"board") >= VISITS
    assert keys.count(b"done") == 2
    return end


def play_round(cluster: Cluster, number: int) -> None:
    paused = cluster.nodes[number % len(ENGINES)]
    others, first = cluster.others(paused), number * VISITS
    for each in range(first, first + VISITS // 2):
        visit(cluster, cluster.nodes[each % len(ENGINES)], each)
    with cluster.client(paused, single_connection_client=True) as client:
        send(client, ADMINISTERING, number)
        administer(cluster, "group split 1")
        newest = max(each["id"] for each in json.loads(client.execute_command("REDRAFT", "STATUS"))["groups"])
        administer(cluster, f"group merge {newest} --into 1")
    cluster.pause(paused)
    cluster.wait_ready(others)
    for each in range(first + VISITS // 2, first + VISITS):
        visit(cluster, others[each % len(others)], each)
    cluster.resume(paused)
    cluster.wait_ready()
    cluster.check()


def administer(cluster: Cluster, line: str) -> None:
    done = cluster.admin(cluster.nodes[0], *line.split())
    assert done.returncode == 0, done.stdout + done.stderr


def measure(node, cpu_before_s: float) -> dict[str, float]:
    process, disk_bytes = Path(f"/proc/{node.process.pid}"), 0
    for folder, _, names in os.walk(node.directory):
        for name in names:
            with suppress(FileNotFoundError):
                disk_bytes += Path(folder, name).stat().st_blocks * 512
    return {
        "memory_mb": int(re.findall(r"RssAnon:\s*(\d+)", (process / "status").read_text())[0]) // 1024,
        "files": len(list((process / "fd").iterdir())),
        "threads": len(list((process / "task").iterdir())),
        "disk_mb": disk_bytes // MIB,
        "cpu_s": round(usage(node.process.pid).cpu_s - cpu_before_s, 2),
    }


def what_grew(history: dict[tuple[str, str], list[float]]) -> list[str]:
    """Print the trend of each engine's figures, and return those that have grown too much."""
    grown = []
    for (engine, name), figures in history.items():
        quarter = len(figures) // 4
        third, last = median(figures[-2 * quarter : -quarter]), median(figures[-quarter:])
        print(f"{engine}: {name} went from {third:g} to {last:g}")
        allowed = GROWTH_MAX[name] * third
        if name == "threads":
            on_demand = len(Lane) - 1 + (0 if engine == "hash" else THREADS_MAX)
            allowed = max(allowed, figures[0] + on_demand)
        grown += [f"{name} on {engine}"] * (last > allowed)
    return grown


@click.command(help=__doc__)
@click.option("--minutes", default=120.0, show_default=True, help=f"It runs at least {ROUNDS_MIN} rounds.")
@click.option("--round-seconds", default=0.0, help="Start a round this often at most, to share the machine.")
@click.option("--local-reads", is_flag=True, help="Let followers answer reads under a lease.")
def main(minutes: float, round_seconds: float, local_reads: bool) -> None:
    def launcher(number: int) -> list[str]:
        return ["prlimit", f"--data={MEMORY_BYTES}", "env", f"REDRAFT_ENGINE={ENGINES[number]}"]

    command = redraft_command(*FLAGS.split(), *["--read-mode=local"] * local_reads)
    history, end_s = defaultdict(list), time.monotonic() + 60 * minutes
    with (
        tempfile.TemporaryDirectory(prefix="redraft-uptime-") as folder,
        Cluster(Path(folder), command=command, launcher=launcher) as cluster,
        idle_workers(cluster),
    ):
        with cluster.client(0, single_connection_client=True) as client:
            send(client, "FT.CREATE docs PREFIX 1 doc: SCHEMA text TEXT tag TAG", 0)
            last_id = client.execute_command(*RECORDING)
        for number in count():
            if number >= ROUNDS_MIN and time.monotonic() > end_s:
                break
            next_round_s = time.monotonic() + round_seconds
            before = [usage(node.process.pid).cpu_s for node in cluster.nodes]
            play_round(cluster, number)
            with cluster.client(0, protocol=2) as client:
                last_id = check_followers(client, last_id)
            for engine, figures in zip(ENGINES, map(measure, cluster.nodes, before), strict=True):
                print(json.dumps({"round": number, "engine": engine, **figures}), flush=True)
                for name, figure in figures.items():
                    history[engine, name].append(figure)
            time.sleep(max(0, next_round_s - time.monotonic()))
        administer(cluster, "digest")
        for node in cluster.nodes if local_reads else ():
            with cluster.client(node) as client:
                assert client.info("raft")["raft_local_reads"], f"node {node.number} has had no local read"
    grown = what_grew(history)
    sys.exit(f"These have grown: {', '.join(grown)}" if grown else 0)


if __name__ == "__main__":
    main()
