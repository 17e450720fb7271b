"""One measurement: valkey-benchmark or wrk against our own servers, always bounded.

Both are single-threaded here, count only whole answers, and a run in which anything was answered
with an error is no measurement: it raises.
"""

from __future__ import annotations

import json
import subprocess
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

HOST = "127.0.0.1"
GRACE_S = 60.0
ETCD_SCRIPT = Path(__file__).with_name("etcd.lua")


class LoadError(Exception):
    """The load generator failed, or met an error reply; says which and what it printed."""


def expect(what: str, found: object, expected: object) -> None:
    if found != expected:
        raise LoadError(f"{what}: found {found}, but expected {expected}.")


@dataclass(frozen=True)
class Rate:
    """What was measured: answers per second, and milliseconds from request to answer."""

    rps: float
    p50_ms: float
    p99_ms: float
    requests: int
    cpu_us: float | None = None
    """The CPU time of all servers for each request, if that was measured."""


@dataclass(frozen=True)
class Route:
    """The server that a client connects to, and the words that start the client in its zone."""

    port: int
    host: str = HOST
    launcher: tuple[str, ...] = ()


def timed_load(
    to: Route | int, options: Sequence[str], words: Sequence[str], seconds: int, warmup_s: int = 0
) -> Rate:
    """Run valkey-benchmark 9 once with any commands, separated by `;`.  The rate counts each command."""
    route = to if isinstance(to, Route) else Route(to)
    command = [*route.launcher, "valkey-benchmark", "-h", route.host, "-p", str(route.port)]
    command += ["--duration", str(seconds), *(["--warmup", str(warmup_s)] if warmup_s else ())]
    rps, p50_ms, p99_ms = _valkey_load([*command, *options], words, warmup_s + seconds + GRACE_S)
    return Rate(rps, p50_ms, p99_ms, round(rps * seconds))


def counted_load(
    port: int, options: Sequence[str], words: Sequence[str], requests: int, timeout_s: float
) -> Rate:
    """Like `timed_load`, but send a number of commands."""
    command = ["valkey-benchmark", "-h", HOST, "-p", str(port), "-n", str(requests), *options]
    return Rate(*_valkey_load(command, words, timeout_s), requests)


def _valkey_load(
    command: Sequence[str], words: Sequence[str], timeout_s: float
) -> tuple[float, float, float]:
    said = _run([*command, "--csv", "--", *words], timeout_s)
    # The first column repeats the commands without escaping their quotes.
    rps, _mean, _least, p50_ms, _p95, p99_ms, _most = map(float, said.rstrip('"\n').split('","')[-7:])
    return rps, p50_ms, p99_ms


def divided_load(
    routes: Sequence[Route],
    clients: int,
    options: Sequence[str],
    words: Sequence[str],
    seconds: int,
    warmup_s: int = 0,
) -> Rate:
    """Run `timed_load` with clients dealt out to the routes.  The latencies are those of the slowest."""

    def load(number: int) -> Rate:
        share = len(range(number, clients, len(routes)))
        return timed_load(routes[number], [*options, "-c", str(share)], words, seconds, warmup_s)

    with ThreadPoolExecutor(len(routes)) as pool:
        rates = list(pool.map(load, range(min(clients, len(routes)))))
    rps = sum(rate.rps for rate in rates)
    return Rate(
        rps, max(each.p50_ms for each in rates), max(each.p99_ms for each in rates), round(rps * seconds)
    )


def etcd_load(port: int, command: str, clients: int, keys: int, size: int, seconds: int) -> Rate:
    """Run wrk with etcd.lua once.  `command` is `set` or `get`."""
    wrk = ["wrk", "-t1", f"-c{clients}", f"-d{seconds}s", "--timeout", "20s", "-s", str(ETCD_SCRIPT)]
    said = _run([*wrk, f"http://{HOST}:{port}", "--", command, str(size), str(keys)], seconds + GRACE_S)
    result = json.loads(said.splitlines()[-1])
    if result["errors"]:
        raise LoadError(f"etcd answered {result['errors']} requests to {command} with errors")
    return Rate(result["rps"], result["p50_ms"], result["p99_ms"], result["requests"])


def _run(command: list[str], timeout_s: float) -> str:
    try:
        ended = subprocess.run(command, capture_output=True, text=True, timeout=timeout_s, check=False)
    except subprocess.TimeoutExpired as error:
        raise LoadError(f"{' '.join(command)} was not done in {timeout_s:g} s") from error
    if ended.returncode != 0 or "Error" in ended.stderr:
        raise LoadError(f"{' '.join(command)} ended with {ended.returncode}: {ended.stdout}{ended.stderr}")
    return ended.stdout
