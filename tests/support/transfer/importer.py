"""Runs `redraft import` as a process while its source is written to."""

from __future__ import annotations

import random
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

from redraft.tools.client import Client
from redraft.tools.transfer.target import Phase, Target
from tests.support.cluster.wait import wait_until
from tests.support.transfer.real_redis import write_randomly


def import_line(source: Client, node: Client, *flags: str) -> list[str]:
    return ["import", f"redis://{source.endpoint.address}", "--at", str(node.endpoint.address), *flags]


@contextmanager
def importer(source: Client, node: Client) -> Iterator[subprocess.Popen[bytes]]:
    """Run an import, which gets SIGKILL at the end."""
    with subprocess.Popen([sys.executable, "-m", "redraft", *import_line(source, node)]) as process:
        try:
            yield process
        finally:
            process.kill()


def wait_for_offset(process: subprocess.Popen[bytes], source: Client, node: Client) -> None:
    """Wait until the cluster has all writes so far."""
    target, end = Target(node), int(source.info("replication")["master_repl_offset"])

    def is_reached() -> bool:
        assert process.poll() is None, "the importer has ended"
        position = target.position()
        return position is not None and position.phase is Phase.FOLLOW and position.offset >= end

    wait_until(is_reached, timeout_s=1800, what=f"offset {end}")


@contextmanager
def writing(source: Client, seed: int) -> Iterator[None]:
    """Write about 300 commands a second."""
    stop, rng = threading.Event(), random.Random(seed)

    def write() -> None:
        with Client(source.endpoint) as client:
            while not stop.wait(0.025):
                write_randomly(client, rng, 1)

    with ThreadPoolExecutor() as pool:
        writer = pool.submit(write)
        try:
            yield
        finally:
            stop.set()
        writer.result()


@contextmanager
def timed(title: str) -> Iterator[None]:
    began = time.monotonic()
    yield
    print(f"== {title}: {time.monotonic() - began:.1f} s", flush=True)


def add_keys(source: Client, count: int) -> None:
    """Strings of 64 bytes; every tenth key is a hash instead, and another tenth expires."""
    script = """for n = ARGV[1] + 0, ARGV[2] - 1 do
        local key, value = 'key:' .. n, string.sub(redis.sha1hex(n) .. redis.sha1hex(-n), 1, 64)
        if n % 10 == 0 then redis.call('hset', key, 'id', n, 'name', value) else redis.call('set', key, value)
        end if n % 10 == 1 then redis.call('expire', key, 90000) end
    end"""
    source.call_in(0, [("EVAL", script, 0, at, min(count, at + 10_000)) for at in range(0, count, 10_000)])
