"""`python -m benchmarks.workloads`: everyday workloads on a default cluster, beside a durable Valkey.

Needs valkey-server and valkey-benchmark, 9.0 or newer.  Unless a workload says otherwise, 50 clients send
values of 64 B to 100,000 keys that exist, and each waits for its replies.
"""

from __future__ import annotations

import shlex
from contextlib import ExitStack
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, Final

import click

from benchmarks.fill import fill_etcd
from benchmarks.load import Rate, divided_load, etcd_load
from benchmarks.paired import Plan, chosen, plan_options, report, run_rounds, side_by_side
from benchmarks.results import Results
from benchmarks.systems import PEER, Etcd, System, Valkey
from benchmarks.zones import LOOPBACK, open_zones, zone_options

KEYS: Final = 100_000
VALUE_BYTES: Final = 64
KEY: Final = "k:__rand_int__"
SET: Final = f"SET {KEY} __data__"
GET: Final = f"GET {KEY}"
USER: Final = "--user app -a app-password"
USER_RULES: Final = "app on >app-password ~k:* +@read +@write +@connection +config|get"
RATE_LIMITER: Final = (
    "local n=redis.call('incr',KEYS[1]) if n==1 then redis.call('pexpire',KEYS[1],60000) end return n"
)
ENQUEUE: Final = (
    "local id=redis.call('incr',KEYS[1]) redis.call('hset','job:'..id,'data',cjson.encode({n=id})) "
    "redis.call('lpush',KEYS[2],id) redis.call('ltrim',KEYS[2],0,999) return id"
)


@dataclass(frozen=True)
class Workload:
    """Commands that each client sends together, `pipeline` times over, and options of valkey-benchmark."""

    name: str
    commands: str
    options: str = ""
    pipeline: int = 1
    writes: bool = True
    clients: int = 50

    def __str__(self) -> str:
        return self.name

    @property
    def suits_etcd(self) -> bool:
        """Whether etcd can run it, which can only set and get single keys."""
        return self.commands in (SET, GET) and not self.options and self.pipeline == 1


EVERYDAY: Final = (
    Workload("SET, one client", SET, clients=1),
    Workload("GET, one client", GET, clients=1, writes=False),
    Workload("MULTI of two keys, one client", f"MULTI ; {SET} ; INCR o:__rand_int__ ; EXEC", clients=1),
    Workload("SET", SET),
    Workload("GET", GET, writes=False),
    Workload("SET, pipelines of 16", SET, pipeline=16),
    Workload("GET, pipelines of 16", GET, pipeline=16, writes=False),
    Workload("SET EX, then GET", f"{SET} EX 600 ; {GET}"),
    Workload("SET of 32 KB", "SET big:__rand_int__ __data__", "-d 32768 -r 2000"),
    Workload("GET in database 1", GET, "--dbnum 1", writes=False),
    Workload("GET by a restricted user", GET, USER, writes=False),
    Workload("GET by TLS", GET, "--tls --insecure", writes=False),
    Workload("SET by TLS, restricted user", SET, f"--tls --insecure {USER}"),
    Workload("GET, a connection each", GET, "-k 0", clients=10, writes=False),
    Workload("MGET of 10", "MGET" + f" {KEY}" * 10, writes=False),
    Workload("MSET of 10", "MSET" + f" {KEY} __data__" * 10),
    Workload(
        "MULTI: INCR, EXPIRE of one key", "MULTI ; INCR r:__rand_1st__ ; EXPIRE r:__rand_1st__ 60 ; EXEC"
    ),
    Workload(
        "MULTI: job and two shared keys",
        "MULTI ; HSET j:__rand_1st__ data __data__ ; SADD queues a ; "
        "RPUSH queue __rand_1st__ ; LPOP queue ; EXEC",
    ),
    Workload("Script: rate limiter", f'EVAL "{RATE_LIMITER}" 1 l:__rand_int__'),
    Workload("Script: enqueue a job", f'EVAL "{ENQUEUE}" 2 jobs:id jobs:waiting'),
    Workload("XADD MAXLEN", "XADD events MAXLEN ~ 10000 * data __data__"),
    Workload("Leaderboard", "ZINCRBY board 1 p:__rand_int__ ; ZREVRANGE board 0 9 WITHSCORES"),
    Workload("PUBLISH", "PUBLISH news __data__", writes=False),
)


def measure(system: System, workload: Workload, seconds: int) -> Rate:
    """Run a workload once.  If Valkey has replicas, an uncounted WAIT follows the writes."""
    options = ["-d", str(VALUE_BYTES), "-r", str(KEYS), *workload.options.split()]
    load = partial(divided_load, system.routes(tls="--tls" in options), workload.clients)
    if not (system.after_writes and workload.writes):
        return load([*options, "-P", str(workload.pipeline)], shlex.split(workload.commands), seconds)
    words = shlex.split(" ; ".join([workload.commands] * workload.pipeline + [system.after_writes]))
    rate, commands = load(options, words, seconds), words.count(";")
    return replace(rate, rps=rate.rps * commands / (commands + 1))


def measure_etcd(etcd: Etcd, workload: Workload, seconds: int) -> Rate:
    command = "set" if workload.writes else "get"
    return etcd_load(etcd.port, command, workload.clients, KEYS, VALUE_BYTES, seconds)


def prepare(system: System) -> None:
    """Create the restricted user, and the keys of databases 0 and 1."""
    for database in (0, 1):
        with system.client(db=database) as client:
            client.execute_command("ACL", "SETUSER", *USER_RULES.split())
            for first in range(0, KEYS, 1000):
                pipeline = client.pipeline(transaction=False)
                for number in range(first, first + 1000):
                    pipeline.set(f"k:{number:012}", "x" * VALUE_BYTES)
                pipeline.execute()


@click.command()
@plan_options
@zone_options
@click.option(
    "--replicas/--no-replicas",
    default=None,
    help="Also Valkey with two durable replicas, and WAIT.  This is the default in zones.",
)
@click.option("--etcd", "with_etcd", is_flag=True, help="Also etcd, and only the rows that it can run.")
def main(
    *,
    replicas: bool | None,
    with_etcd: bool,
    loopback: bool,
    rtt_ms: float,
    sync_ms: float,
    **options: Any,
) -> None:
    """Everyday workloads, as ratios to a durable Valkey; loads only its own servers."""
    plan, results = Plan(**options), Results(PEER)
    if with_etcd and not loopback:
        raise click.UsageError("--etcd needs --loopback.")
    workloads = chosen(plan, [each for each in EVERYDAY if each.suits_etcd or not with_etcd])
    with open_zones(loopback, rtt_ms, sync_ms) as zones, ExitStack() as stack:
        if replicas is None:
            replicas = zones is not LOOPBACK
        peers = [Valkey(plan.parent, zones, replicas=2)] if replicas else []
        systems = stack.enter_context(side_by_side(plan, *peers, zones=zones))
        for system in systems:
            prepare(system)
        if etcd := stack.enter_context(Etcd(plan.parent)) if with_etcd else None:
            fill_etcd(etcd.port, KEYS, VALUE_BYTES)
        for workload in workloads:
            loads = {system.name: partial(measure, system, workload) for system in systems}
            if etcd:
                loads[etcd.name] = partial(measure_etcd, etcd, workload)
            run_rounds(plan, results, workload, loads)
        report(plan, results, zones)


if __name__ == "__main__":
    main()
