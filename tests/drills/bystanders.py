"""A client at each node that sends small SETs and GETs to all groups, and notes how long each waits.

They run in a process of their own: a thread would also wait for the interpreter, which the caller may keep.
"""

from __future__ import annotations

import multiprocessing
import os
import tempfile
import threading
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass, field
from multiprocessing.connection import Connection

import redis

from tests.support.cluster.harness import connect

KEYS = ("{a}bystander", "{b}bystander", "{c}bystander")
"""One in each third of the slots."""
REST_S = 0.02
"""Between two rounds over the keys, so that bystanders are no load themselves."""
REPLY_S = 120.0


@dataclass
class Experience:
    """What the bystanders met."""

    longest_wait_s: float = 0.0
    longest_sync_s: float = 0.0
    """Of a small write to a file beside the nodes' data: no write of a client can be faster."""
    errors: list[str] = field(default_factory=list)


@contextmanager
def bystanders(ports: Sequence[int]) -> Iterator[Experience]:
    """Run a client at each port during the block, and one round more; the result is complete after it."""
    ours, theirs = multiprocessing.Pipe()
    process = multiprocessing.get_context("fork").Process(target=_run, args=(ports, theirs), daemon=True)
    process.start()
    theirs.close()
    total = Experience()
    with ours:
        ours.recv()
        try:
            yield total
        finally:
            ours.send("stop")
            for each in ours.recv():
                total.longest_wait_s = max(total.longest_wait_s, each.longest_wait_s)
                total.longest_sync_s = max(total.longest_sync_s, each.longest_sync_s)
                total.errors += each.errors
            process.join()


def _run(ports: Sequence[int], parent: Connection) -> None:
    stop = threading.Event()
    clients = [connect(port, timeout_s=REPLY_S, single_connection_client=True) for port in ports]
    with ThreadPoolExecutor(len(clients) + 1) as pool:
        running = [pool.submit(_ask_until, client, stop) for client in clients]
        running.append(pool.submit(_sync_until, stop))
        parent.send("connected")
        parent.recv()
        stop.set()
        parent.send([each.result() for each in running])


def _ask_until(client: redis.Redis, stop: threading.Event) -> Experience:
    met = Experience()
    _ask_all_groups(client, met)
    while not stop.wait(REST_S):
        _ask_all_groups(client, met)
    _ask_all_groups(client, met)  # a follower may still apply what the leader has answered
    return met


def _ask_all_groups(client: redis.Redis, met: Experience) -> None:
    for key in KEYS:
        for words in (("SET", key, "value"), ("GET", key)):
            start = time.monotonic()
            try:
                client.execute_command(*words)
            except redis.RedisError as error:
                met.errors.append(repr(error))
            met.longest_wait_s = max(met.longest_wait_s, time.monotonic() - start)


def _sync_until(stop: threading.Event) -> Experience:
    met = Experience()
    with tempfile.TemporaryFile() as file:
        while not stop.wait(REST_S):
            start = time.monotonic()
            os.pwrite(file.fileno(), b"x", 0)
            os.fdatasync(file.fileno())
            met.longest_sync_s = max(met.longest_sync_s, time.monotonic() - start)
    return met
