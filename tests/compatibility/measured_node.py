"""A node of any version, and the CPU time that it takes for requests."""

from __future__ import annotations

import functools
import socket
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

import hiredis

from redraft.base.limits import MIB
from redraft.base.resp import encode_request
from redraft.commands.table.all_commands import COMMANDS_BY_NAME
from tests.compatibility import release
from tests.compatibility.large_requests import Repeated, expand
from tests.compatibility.outcomes import Outcome
from tests.support.cluster.harness import READY_S, Cluster
from tests.support.cluster.ports import HOST
from tests.support.cluster.wait import DeadlineError, wait_until

PLAIN, MULTI, SCRIPT = "plain", "in MULTI", "in a script"
REPLY_S_MAX = 600
IDLE_CPU_S = 0.002
"""A node that takes less than this between two polls has finished its background work."""
SCRIPT_CALLS_MAX = 2000
CALL_EACH = b"""
    local at = 1
    while at <= #ARGV do
        redis.call(unpack(ARGV, at + 1, at + ARGV[at]))
        at = at + ARGV[at] + 1
    end"""
SMALL_MEMORY_BYTES, SMALL_MAXMEMORY = 512 * MIB, "204mb"
"""The Helm chart gives `maxmemory` the same share of a pod's memory."""


def ways_to_send(template: str, number: str) -> list[str]:
    """Return the ways in which a release takes a request."""
    if template.startswith("FT."):
        return [PLAIN]
    return [PLAIN, MULTI] if number == "0.1" or template.startswith("EVAL") else [PLAIN, MULTI, SCRIPT]


def count_for(count: int, way: str) -> int:
    """Return how many of `count` requests are sent.  A script must end before it makes the node busy."""
    return min(count, SCRIPT_CALLS_MAX) if way == SCRIPT else count


@functools.lru_cache(maxsize=4)
def _encoded(template: str, count: int, way: str) -> list[bytes]:
    """Return what redis-py sends for a pipeline, for its default pipeline with MULTI, or for a script."""
    requests = [expand(template, nth) for nth in range(count_for(count, way))]
    if way == MULTI:
        requests = [[b"MULTI"], *requests, [b"EXEC"]]
    elif way == SCRIPT:
        command = COMMANDS_BY_NAME[requests[0][0].lower()]
        keys = sorted({words[at] for words in requests for at in command.key_positions(words)})
        arguments = [word for words in requests for word in (b"%d" % len(words), *words)]
        requests = [[b"EVAL", CALL_EACH, b"%d" % len(keys), *keys, *arguments]]
    return list(map(encode_request, requests))


class MeasuredNode:
    """Sends requests to a running node."""

    def __init__(self, port: int, pid: int) -> None:
        self._port = port
        self._cpu_clock = ~pid << 3 | 2  # This is what clock_getcpuclockid(3) returns on Linux.

    def load(self, data: Sequence[Repeated]) -> None:
        """Replace all keys."""
        for template, count in [("FLUSHALL", 1), *data]:
            requests = _encoded(template, count, PLAIN)
            step = max(1, MIB // len(requests[0]))
            for first in range(0, count, step):
                refusal = self._send(requests[first : first + step])
                assert not refusal, f"{template}: {refusal}"

    def fill(self, template: str) -> None:
        """Write until the node is full."""
        for number in range(SMALL_MEMORY_BYTES // MIB):
            if refusal := self._send([encode_request(expand(template, number))]):
                break
        assert "maxmemory" in refusal, refusal

    def measure(self, requests: Repeated, way: str) -> Outcome:
        """Send requests at once.  They count as served if none fails and the node then accepts a write."""
        encoded = _encoded(*requests, way)
        before_s = self._cpu_when_idle_s()
        if refusal := self._send(encoded):
            return Outcome(refusal=refusal)
        cpu_s = time.clock_gettime(self._cpu_clock) - before_s
        write = encode_request([b"SET", b"afterwards", b"1"])
        try:
            wait_until(lambda: not self._send([write]), timeout_s=READY_S, what="a write afterwards")
        except DeadlineError as error:
            return Outcome(refusal=str(error))
        return Outcome(cpu_s)

    def _cpu_when_idle_s(self) -> float:
        readings = [0.0]

        def is_idle() -> bool:
            readings.append(time.clock_gettime(self._cpu_clock))
            return readings[-1] - readings[-2] < IDLE_CPU_S

        wait_until(is_idle, timeout_s=REPLY_S_MAX, what="the node is idle")
        return readings[-1]

    def _send(self, requests: Sequence[bytes]) -> str:
        """Return the first error among the replies, including those inside the reply to EXEC."""
        reader, replies = hiredis.Reader(), []
        try:
            with socket.create_connection((HOST, self._port), REPLY_S_MAX) as connection:
                connection.sendall(b"".join(requests))
                while len(replies) < len(requests):
                    if (reply := reader.gets()) is not False:
                        replies.append(reply)
                    elif data := connection.recv(MIB):
                        reader.feed(data)
                    else:
                        return "the connection was closed"
        except OSError as error:
            return f"the connection failed: {error}"
        replies += replies[-1] if isinstance(replies[-1], list) else []
        return next((str(reply) for reply in replies if isinstance(reply, hiredis.ReplyError)), "")


@contextmanager
def running(code: Path, directory: Path, *flags: str, is_small: bool = False) -> Iterator[MeasuredNode]:
    """Start a node.  If a request ends it, that request counts as refused."""

    def command(_number: int, ports: Sequence[int], data: Path) -> list[str]:
        line = [
            sys.executable,
            "-P",
            "-m",
            "redraft",
            "server",
            "--listen",
            f"{HOST}:{ports[0]}",
            "--dir",
            str(data),
            *flags,
        ]
        return (
            ["prlimit", f"--data={SMALL_MEMORY_BYTES}", *line, "--maxmemory", SMALL_MAXMEMORY]
            if is_small
            else line
        )

    cluster = Cluster(directory, size=1, command=command, settings=release.settings(code))
    (node,) = cluster.nodes
    try:
        cluster.start()
        mapped = Path(f"/proc/{node.process.pid}/maps").read_text(encoding="utf-8")
        assert f"{code}/redraft/" in mapped, "the node runs other code than it should, or no C code"
        yield MeasuredNode(node.port, node.process.pid)
    finally:
        cluster.discard()
        cluster.forget()
