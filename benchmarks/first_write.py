"""A first start with default settings: the time until a write is acknowledged, and what it costs."""

from __future__ import annotations

import os
import sys
import tempfile
import time
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

import redis

from benchmarks.load import HOST
from tests.support import resources
from tests.support.cluster.harness import connect
from tests.support.cluster.ports import free_client_port
from tests.support.cluster.processes import Process
from tests.support.cluster.wait import wait_until

START_S: Final = 60.0
POLL_S: Final = 0.005
REDRAFT: Final = (sys.executable, "-m", "redraft")
COMMANDS: Final = {
    "redis-server": ("redis-server", "--bind", HOST, "--port", "{port}"),
    "redis-server, syncing": (
        *("redis-server", "--bind", HOST, "--port", "{port}"),
        *("--appendonly", "yes", "--appendfsync", "always"),
    ),
    "redraft server": (*REDRAFT, "server", "--listen", HOST + ":{port}"),
    "redraft local": (*REDRAFT, "local", "--port", "{port}"),
}
"""Each also gets `--dir`."""


class FirstWrite(NamedTuple):
    """What one start took."""

    seconds: float
    cpu_s: float
    """Of the process and its children, until the reply."""
    disk_bytes: int
    """Allocated in the directory, once the log has its spare segment."""


def first_write(system: str, parent: Path, *flags: str) -> FirstWrite:
    """Start one of COMMANDS in an empty directory below `parent`, write a key, and stop it."""
    port = free_client_port(3)
    with tempfile.TemporaryDirectory(dir=parent) as name:
        data = Path(name) / "data"
        data.mkdir()
        command = [
            *(word.replace("{port}", str(port)) for word in COMMANDS[system]),
            "--dir",
            str(data),
            *flags,
        ]
        environment = {key: value for key, value in os.environ.items() if not key.startswith("REDRAFT_")}
        process = Process(system, command, Path(name) / "output", environment)

        def writes() -> bool:
            process.check()
            with connect(port, host=HOST) as client:
                return bool(client.set("key", "value"))

        began = time.monotonic()
        process.start()
        try:
            wait_until(
                writes, timeout_s=START_S, what=system, poll_s=POLL_S, expected=(redis.ConnectionError,)
            )
            seconds, cpu_s = time.monotonic() - began, _cpu_s(process.pid)
            wait_until(lambda: _has_spare_segments(data), timeout_s=START_S, what="the spare segments")
            found = FirstWrite(seconds, cpu_s, _disk_bytes(data))
            process.stop()
        finally:
            process.discard()
    return found


def _cpu_s(pid: int) -> float:
    lists = Path(f"/proc/{pid}/task").glob("*/children")  # each thread has its own
    children = [child for path in lists for child in path.read_text().split()]
    return sum(resources.usage(int(each)).cpu_s for each in (pid, *children))


def _has_spare_segments(data: Path) -> bool:
    logs = [data / "log", *data.glob("node-*/log")]
    return all(len(list(log.glob("*.log"))) >= 2 for log in logs if log.exists())


def _disk_bytes(data: Path) -> int:
    total = 0
    for path in data.rglob("*"):
        with suppress(FileNotFoundError):  # a file that was being replaced
            total += path.lstat().st_blocks * 512
    return total
