"""`python -m benchmarks.drawn`: ordinary loads in shapes that are drawn from seeds, beside a durable Valkey.

Chosen workloads miss the combinations that nobody thought of.  A seed draws a kind of load, its clients,
pipeline depth, number of keys and size of values, and sometimes a second load beside it.  Clients use all
nodes, and a bystander writes and reads a key of its own meanwhile.  A *cliff* is a case with an error, a very
low ratio, or a long wait of the bystander.  Needs valkey-server and valkey-benchmark, 9.0 or newer.

Valkey runs each load once, before any cluster starts, so that no cluster's background work slows it down.
"""

from __future__ import annotations

import random
import shlex
import statistics
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor, wait
from dataclasses import asdict, dataclass, replace
from pathlib import Path
from typing import Any, Final

import click
import redis

from benchmarks import machine
from benchmarks.load import GRACE_S, LoadError, Route, divided_load
from benchmarks.options import dir_option, json_option
from benchmarks.results import write_json
from benchmarks.systems import Redraft, System, Valkey
from benchmarks.workloads import RATE_LIMITER
from tests.support.cluster.harness import connect

RATIO_MIN: Final = 0.03
WAIT_S_MAX: Final = 1.0
FAILED_RATIO: Final = 0.001
"""What a case with an error, or one that is slower still, contributes to the mean."""
COMMANDS_MAX, BYTES_MAX = 20_000, 16 << 20
"""What all clients of a case may have in flight together."""
BESIDE_CLIENTS: Final = 5
BYSTANDER_PAUSE_S: Final = 0.05
ANY, SAME, DATA = "__rand_int__", "__rand_1st__", "__data__"
RELEASE_LOCK: Final = (
    "if redis.call('get',KEYS[1])==ARGV[1] then return redis.call('del',KEYS[1]) end return 0"
)
ADD_JOB: Final = (
    "local id=redis.call('incr',KEYS[1]) redis.call('hset','job:'..id,'data',ARGV[1]) "
    "redis.call('lpush',KEYS[2],id) "
    "if redis.call('llen',KEYS[2])>100 then redis.call('del','job:'..redis.call('rpop',KEYS[2])) end "
    "return id"
)
TRANSFER: Final = "redis.call('decrby',KEYS[1],1) return redis.call('incrby',KEYS[2],1)"
KINDS: Final = {
    "cache": f"GET c:{ANY} ; GET c:{ANY} ; SET c:{ANY} {DATA} EX 600",
    "many keys": "MSET" + f" m:{ANY} {DATA}" * 3 + " ; MGET" + f" m:{ANY}" * 5,
    "invalidation": f"SET i:{ANY} {DATA} ; UNLINK" + f" i:{ANY}" * 4,
    "session": f"MULTI ; HSET s:{SAME} data {DATA} ; EXPIRE s:{SAME} 900 ; EXEC ; HGETALL s:{ANY}",
    "two counters": f"MULTI ; INCR a:{SAME} ; INCR b:{SAME} ; EXEC",
    "block of 20 writes": "MULTI ; " + f"SET w:{ANY} {DATA} ; " * 20 + "EXEC",
    "block of reads": "MULTI ; " + f"GET c:{ANY} ; " * 4 + "EXEC",
    "watched transfer": f"WATCH t:{SAME} ; GET t:{SAME} ; MULTI ; DECR t:{SAME} ; INCR t:{ANY} ; EXEC",
    "job by MULTI": (
        f"MULTI ; HSET j:{SAME} data {DATA} ; SADD queues a ; RPUSH queue {SAME} ; EXEC ; LPOP queue"
    ),
    "reliable queue": (
        f"LPUSH todo:{SAME} x ; LMOVE todo:{SAME} doing:{SAME} RIGHT LEFT ; LREM doing:{SAME} 1 x"
    ),
    "capped stream": f"XADD x:{SAME} MAXLEN ~ 100 * data {DATA} ; XREVRANGE x:{SAME} + - COUNT 2",
    "leaderboard": f"ZINCRBY board 1 p:{ANY} ; ZREVRANGE board 0 9 WITHSCORES",
    "sliding window": (
        f"MULTI ; ZREMRANGEBYRANK z:{SAME} 0 -20 ; ZADD z:{SAME} {ANY} {ANY} ; ZCARD z:{SAME} ; "
        f"EXPIRE z:{SAME} 60 ; EXEC"
    ),
    "tags": f"SADD g:{ANY} {ANY} ; SINTERCARD 2 g:{ANY} g:{ANY} LIMIT 10",
    "replace by RENAME": f"MULTI ; SET new:{SAME} {DATA} ; RENAME new:{SAME} old:{SAME} ; EXEC",
    "write and publish": f"MULTI ; SET r:{SAME} {DATA} ; PUBLISH r:{SAME} done ; EXEC",
    "limiter script": f'EVAL "{RATE_LIMITER}" 1 l:{ANY}',
    "lock": f'SET k:{SAME} me NX PX 9000 ; EVAL "{RELEASE_LOCK}" 1 k:{SAME} me',
    "job by script": f'EVAL "{ADD_JOB}" 2 mail:id mail:waiting {DATA}',
    "transfer script": f'EVAL "{TRANSFER}" 2 u:{ANY} u:{ANY}',
}
"""The commands that a client sends together.  A change to this table changes what every seed draws."""
LAYOUTS: Final = {"new": 3, "spread": 5}
"""The number of nodes."""


@dataclass(frozen=True)
class Case:
    """A kind of load in one shape.  `beside` is the kind that a few more clients send, or empty."""

    kind: str
    clients: int
    depth: int
    keys: int
    size: int
    beside: str

    def __str__(self) -> str:
        shape = f"clients={self.clients},depth={self.depth},keys={self.keys},size={self.size}"
        return f"{self.kind} ({shape})" + (f" + {self.beside}" if self.beside else "")


def draw(seed: int) -> Case:
    """Return the case of a seed."""
    pick = random.Random(seed).choice
    kind, beside = pick(list(KINDS)), pick([pick(list(KINDS)), "", ""])
    commands = KINDS[kind]
    while True:
        clients, depth = pick([1, 5, 15, 60, 300]), pick([1, 1, 1, 10, 100, 500])
        keys, size = pick([10, 1000, 100_000]), pick([16, 256, 4096])
        turns = clients * depth
        if (
            turns * (commands.count(";") + 1) <= COMMANDS_MAX
            and turns * commands.count(DATA) * size <= BYTES_MAX
        ):
            return Case(kind, clients, 1 if "WATCH" in commands else depth, keys, size, beside)


def rate_of(case: Case, routes: Sequence[Route], seconds: int, database: int = 0) -> float:
    """Run a case, and return the commands per second of its first load.  Any error raises LoadError."""

    def run(kind: str, clients: int, depth: int, at: Sequence[Route]) -> float:
        options = f"-P {depth} -d {case.size} -r {case.keys} --dbnum {database}".split()
        return divided_load(at, clients, options, shlex.split(KINDS[kind]), seconds).rps

    with ThreadPoolExecutor(1) as pool:
        beside = pool.submit(run, case.beside, BESIDE_CLIENTS, 1, routes[:1]) if case.beside else None
        rate = run(case.kind, case.clients, case.depth, routes)
        if beside is not None:
            beside.result()
    return rate


def measure(case: Case, routes: Sequence[Route], seconds: int) -> dict[str, Any]:
    """Run a case with a bystander, and return the rate, the bystander's longest wait, and any error."""
    longest_s = 0.0
    with ThreadPoolExecutor(1) as pool, connect(routes[-1].port, timeout_s=GRACE_S) as bystander:
        load = pool.submit(rate_of, case, routes, seconds)
        try:
            while wait([load], BYSTANDER_PAUSE_S).not_done:
                began = time.monotonic()
                bystander.pipeline(transaction=False).incr("bystander").exists("bystander").execute()
                longest_s = max(longest_s, time.monotonic() - began)
            return {"rps": load.result(), "wait_s": longest_s, "error": ""}
        except (LoadError, redis.RedisError) as error:
            return {"rps": 0.0, "wait_s": longest_s, "error": str(error).strip()[-100:]}


def empty(system: System) -> None:
    """Delete all keys, as soon as a system has recovered from a load."""
    with system.client() as client:
        system.wait_until(client.flushall, f"{system.name} recovers", redis.RedisError)


def seeds_in(text: str) -> list[int]:
    """Return the seeds of a list such as `1-40,77`."""
    spans = [list(map(int, span.split("-"))) for span in text.split(",")]
    return [seed for span in spans for seed in range(span[0], span[-1] + 1)]


@click.command()
@click.option("--seeds", type=seeds_in, default="1-40", show_default=True, metavar="FROM-TO,...")
@click.option("--seconds", default=2, show_default=True, help="The length of each measurement.")
@click.option("--layout", "layouts", type=click.Choice(list(LAYOUTS)), multiple=True, help="Default: all.")
@click.option("--shape", "changes", multiple=True, metavar="NAME=VALUE", help="Replace what was drawn.")
@json_option
@dir_option
def main(
    *,
    seeds: list[int],
    seconds: int,
    layouts: tuple[str, ...],
    changes: tuple[str, ...],
    json_path: Path | None,
    parent: Path,
) -> None:
    """Run each seed's load on a new and a spread cluster, and print its ratio to Valkey."""
    pairs = (change.partition("=") for change in changes)
    shape = {name: int(value) if value.isdigit() else value for name, _, value in pairs}
    cases = {seed: replace(draw(seed), **shape) for seed in seeds}
    machine.show(machine.console(), facts := machine.facts(parent))
    rows: list[dict[str, Any]] = []
    valkey_rps = {}
    with Valkey(parent) as peer:
        for seed, case in cases.items():
            valkey_rps[seed] = rate_of(case, peer.routes(), seconds)
            empty(peer)
    for layout in layouts or LAYOUTS:
        with Redraft(parent, size=LAYOUTS[layout]) as cluster:
            if layout == "spread":
                cluster.administer("slots", "spread")
            click.echo(f"{layout}: groups with more than one slot: {len(cluster.leaders())}")
            for seed, case in cases.items():
                row = {"layout": layout, "seed": seed, **asdict(case)}
                row |= measure(case, cluster.entrances(), seconds)
                empty(cluster)
                row["valkey_rps"] = valkey_rps[seed]
                row["ratio"] = max(row["rps"] / row["valkey_rps"], FAILED_RATIO)
                row["is_cliff"] = row["ratio"] < RATIO_MIN or row["wait_s"] > WAIT_S_MAX
                rows.append(row)
                write_json(json_path, {"machine": facts, "parameters": {"seconds": seconds}, "results": rows})
                figures = "{rps:7.0f}/s {valkey_rps:7.0f}/s {ratio:6.3f} {wait_s:5.1f} s".format_map(row)
                click.echo(f"{seed:5} {figures} {'cliff' * row['is_cliff']:5} {case} {row['error']}".rstrip())
        own = rows[-len(cases) :]
        mean = statistics.geometric_mean(row["ratio"] for row in own)
        click.echo(f"{layout}: geometric mean {mean:.3f}, cliffs: {sum(row['is_cliff'] for row in own)}")


if __name__ == "__main__":
    main()
