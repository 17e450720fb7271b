"""Sends every command with extreme sizes and counts to real nodes under a memory cap.

    python -m tests.cluster.extremes [--seed N] [--cases N] [--engine NAME] [COMMAND ...]

Each command goes alone, many times in a pipeline, in a MULTI and from a script.  A case fails if a node ends,
a reply is an internal error, a transaction is executed in part, or a node works on one request for more than
STALL_CPU_S.  In the end all replicas must have the same digests.  A case depends only on its seed and name.

Each node may allocate 512 MB.  The requests are made from the usage lines of the command table, without the
administrative commands.  `pytest --slow` runs a sample.
"""

from __future__ import annotations

import argparse
import socket
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import contextmanager, suppress
from fnmatch import fnmatch
from itertools import product
from pathlib import Path
from random import Random

import redis

from redraft.base.limits import MIB
from redraft.base.resp import encode_request
from redraft.commands.errors import INTERNAL_ERROR
from redraft.commands.table.all_commands import ROWS
from tests.cluster.extreme_requests import ODD_SCRIPTS, REQUEST_BYTES_MAX, VALUES, Requests, as_bytes
from tests.support.cluster.harness import Cluster, redraft_command
from tests.support.cluster.ports import HOST
from tests.support.resources import usage

WRAPPINGS = ("alone", "pipeline", "multi", "script")
STALL_CPU_S = 30
PATIENCE_CPU_S = 1
"""A pipeline or script may go on for hours while others are served, so its client leaves after this time."""
REPLY_S = 300
WORDS_MAX = 250_000
KEY, END = b"{a}key", b"end-of-replies"
REPEAT = "for _ = 1, %d do redis.pcall(unpack(ARGV)) end return redis.pcall(unpack(ARGV))"


def case_names() -> list[str]:
    """Return all cases.  Administrative commands are left out, as they are meant to stop or change a node."""
    rows = [row for row in ROWS.values() if not row.subcommands and "admin" not in row.flags]
    # MIGRATE would connect to generated addresses, and the others wait or stay silent by design.
    names = {row.name.decode() for row in rows} - {"migrate", "wait", "waitaof", "client|reply", "multi"}
    odd = [f"odd-script-{number} alone" for number in range(len(ODD_SCRIPTS))]
    return [" ".join(pair) for pair in product(sorted(names), WRAPPINGS)] + odd


@contextmanager
def capped_cluster(directory: Path, *flags: str, nodes: int = 3, memory_mb: int = 512) -> Iterator[Cluster]:
    """Run nodes that may allocate `memory_mb`, and share it out as the Helm chart does."""
    shares = "--maxmemory", f"{memory_mb * 2 // 5}mb", "--maxmemory-clients", f"{memory_mb // 5}mb"
    command, cap = redraft_command(*shares, "--groups", "3", *flags), ["prlimit", f"--data={memory_mb * MIB}"]
    with Cluster(directory, size=nodes, command=command, launcher=lambda _number: cap) as cluster:
        yield cluster


def run_case(cluster: Cluster, case: str, seed: int) -> str:
    """Run one case and return a line about it; raises AssertionError or an error of a connection."""
    (name, wrapping), rng = case.split(), Random(f"{seed} {case}")
    node = cluster.nodes[rng.randrange(6) % len(cluster.nodes)]
    marks = [b"{a}first", rng.choice((b"{a}last", b"{b}last"))]  # in one group, or in two
    with cluster.client(node, timeout_s=REPLY_S) as client:
        client.flushall()
        if name.startswith("odd-script"):
            commands = [[b"EVAL", ODD_SCRIPTS[int(name.rpartition("-")[2])].encode(), b"0"]]
        else:
            commands = _commands(client, name, wrapping, rng)
        shown = f"{len(commands)} x {len(commands[0])} words {[word[:20] for word in commands[0][:9]]}"
        if wrapping == "multi":
            commands = [[b"MULTI"], [b"INCR", marks[0]], *commands, [b"INCR", marks[1]], [b"EXEC"]]
        try:
            tail, stall_s = _send(node, client, commands, may_leave=wrapping in {"pipeline", "script"})
            first, last = client.mget(marks)
        except redis.ConnectionError as error:
            with suppress(subprocess.TimeoutExpired):
                node.process.wait(5)  # A node closes its ports before it logs why it ends.
            raise AssertionError(f"{shown}: {error}\n{node.process.tail()}") from error
        finally:
            cluster.check()
    assert stall_s < STALL_CPU_S, f"{shown}: others waited for {stall_s:.0f} s of CPU time"
    if not name.startswith("odd") and ROWS[name.encode()].key_specs:
        assert first == last, f"{shown}: half a transaction"
        assert b"-EXECABORT" not in tail or first is None, f"{shown}: a discarded transaction has written"
    return f"{stall_s:.1f} s, {shown} -> {tail[-200:-21]!r}"


def _commands(client: redis.Redis, name: str, wrapping: str, rng: Random) -> list[list[bytes]]:
    """Store a value for a command, and return the requests of the case."""
    row, payload = ROWS[name.encode()], b""
    if row.key_specs or row.all_groups:
        is_for_any_type = row.group in {"generic", "server", "scripting", "transactions", "pubsub", "cluster"}
        pipeline = client.pipeline(transaction=False)
        for words in rng.choice(VALUES[rng.choice(sorted(VALUES)) if is_for_any_type else row.group])():
            pipeline.execute_command(*(KEY if word is ... else as_bytes(word) for word in words))
        pipeline.execute(raise_on_error=False)
    if "serialized-value" in row.usage:
        with suppress(redis.ResponseError):
            payload = client.dump(KEY) or b""
    requests = Requests(row, KEY, str(rng.random()), payload)
    first = next(requests)
    times = 1 if wrapping == "alone" else rng.choice((30, 1000, 20_000))
    if wrapping == "script":
        return [[b"EVAL", (REPEAT % times).encode(), b"0", *first[:7000]]]
    times = min(times, WORDS_MAX // len(first), REQUEST_BYTES_MAX // sum(map(len, first)))
    return [first, *(next(requests) for _ in range(times - 1))]


def _send(node, other: redis.Redis, commands: list[list[bytes]], *, may_leave: bool) -> tuple[bytes, float]:
    """Return the end of the replies, and the node's longest work between two replies to another client."""
    with ThreadPoolExecutor() as threads, socket.create_connection((HOST, node.port), REPLY_S) as connection:
        threads.submit(connection.sendall, b"".join(map(encode_request, [*commands, [b"PING", END]])))
        reading = threads.submit(_read_replies, connection)
        began_s = cpu_s = usage(node.process.pid).cpu_s
        stall_s, is_over = 0.0, False
        try:
            while not is_over:
                is_over = bool(wait([reading], 0.05).done) or (may_leave and cpu_s > began_s + PATIENCE_CPU_S)
                with suppress(redis.ResponseError):
                    other.script_kill() if is_over else other.ping()
                stall_s = max(stall_s, -cpu_s + (cpu_s := usage(node.process.pid).cpu_s))
        finally:
            with suppress(OSError):
                connection.shutdown(socket.SHUT_RDWR)
        return reading.result(), stall_s


def _read_replies(connection: socket.socket) -> bytes:
    tail = b""
    with suppress(ConnectionError):  # a node may disconnect a client that needs too much memory
        while not tail.endswith(END + b"\r\n") and (data := connection.recv(MIB)):
            assert INTERNAL_ERROR not in tail + data, "an internal error"
            tail = (tail + data)[-300:]
    return tail


def check_digests(cluster: Cluster) -> None:
    compared = cluster.admin(cluster.nodes[0], "digest")
    assert compared.returncode == 0, compared.stdout + compared.stderr


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("patterns", nargs="*", metavar="COMMAND", help="such as 'bf.*' or 'sort multi'")
    parser.add_argument("--seed", type=int, default=Random().randrange(10**6))
    parser.add_argument("--cases", type=int, help="how many to choose at random; default: all")
    parser.add_argument("--engine", default="hash")
    parser.add_argument("--nodes", type=int, default=3)
    parser.add_argument("--memory-mb", type=int, default=512)
    options = parser.parse_args()
    patterns = [each if " " in each else f"{each} *" for each in options.patterns or ["*"]]
    cases = [case for case in case_names() if any(fnmatch(case, each) for each in patterns)]
    cases = Random(options.seed).sample(cases, min(options.cases or len(cases), len(cases)))
    print(f"seed {options.seed}, {len(cases)} cases", flush=True)
    failed, sizes = [], {"nodes": options.nodes, "memory_mb": options.memory_mb}
    while cases:
        case = ""
        try:
            with (
                tempfile.TemporaryDirectory(prefix="redraft-extremes-") as directory,
                capped_cluster(Path(directory), "--engine", options.engine, **sizes) as cluster,
            ):
                while cases:
                    case = cases.pop()
                    print(f"{case}: {run_case(cluster, case, options.seed)}", flush=True)
                check_digests(cluster)
        except (AssertionError, OSError, redis.RedisError) as error:
            if not case:
                raise
            print(f"{case}: FAILED: {error}", flush=True)
            failed.append(case)
    sys.exit(f"failed with seed {options.seed}: {', '.join(failed)}" if failed else 0)


if __name__ == "__main__":
    main()
