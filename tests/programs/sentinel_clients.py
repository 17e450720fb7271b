"""Real Sentinel clients, with a Redis Sentinel and with a cluster; only the servers have a password.

A plain `pytest` does not collect this file: name it.  It needs the packages in `node/package.json`, and
Debian's `ruby-redis`, `php-cli` and `php-nrk-predis`.  Each script takes lines of `SET key value`, which it
sends to the master, and of `GET key`, which it sends to a replica, and prints a line for each reply.
"""

from __future__ import annotations

import os
import subprocess
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path

import pytest
import redis

from tests.support import redis_server
from tests.support.cluster.harness import connect, redraft_command, server_environment
from tests.support.cluster.ports import HOST, free_client_port
from tests.support.cluster.processes import Process
from tests.support.cluster.wait import wait_until

HERE = Path(__file__).parent
CLIENTS = {
    "ioredis": ["node", HERE / "node/sentinel.js", "ioredis"],
    "node-redis": ["node", HERE / "node/sentinel.js", "node-redis"],
    "redis-rb": ["ruby", HERE / "sentinel_client.rb"],
    "Predis": ["php", HERE / "sentinel_client.php"],
}
PASSWORD = "secret"
PATIENCE_S = 60

Servers = dict[int, Process]
"""By port."""


def redraft(directory: Path, ports: list[int], sentinel_ports: list[int]) -> Servers:
    environment = server_environment({"REDRAFT_REQUIREPASS": PASSWORD, "REDRAFT_SENTINEL_AUTH": "no"})
    servers = {}
    for number, port in enumerate(ports):
        command = redraft_command("--groups", "3", "--sentinel-port", str(sentinel_ports[number]))
        line = command(number, ports, directory / str(port))
        servers[port] = Process(f"node {port}", line, directory / f"{port}.log", environment)
    return servers


def real_redis(directory: Path, ports: list[int], sentinel_ports: list[int]) -> Servers:
    server = f"requirepass {PASSWORD}\nmasterauth {PASSWORD}\n"
    server += f"repl-diskless-sync-delay 0\nreplica-announce-ip {HOST}\n"
    sentinel = (
        f"sentinel monitor mymaster {HOST} {ports[0]} 1\nsentinel auth-pass mymaster {PASSWORD}\n"
        "sentinel down-after-milliseconds mymaster 1000\nsentinel failover-timeout mymaster 2000\n"
    )
    settings = {port: server + f"replicaof {HOST} {ports[0]}\n" * (port != ports[0]) for port in ports}
    servers = {}
    for port, text in (settings | {sentinel_ports[0]: sentinel}).items():
        file = directory / f"{port}.conf"
        file.write_text(f"bind {HOST}\nport {port}\ndir {directory}\nprotected-mode no\n{text}")
        line = [redis_server.program(), str(file), *["--sentinel"] * (port not in ports)]
        servers[port] = Process(f"server {port}", line, directory / f"{port}.log", os.environ)
    return servers


@contextmanager
def script(name: str, sentinel_ports: list[int]) -> Iterator[Callable[[str], str]]:
    """Yield a function that lets a client execute a command."""
    line = [*CLIENTS[name], HOST, PASSWORD, *map(str, sentinel_ports)]
    with subprocess.Popen(
        line, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, bufsize=1
    ) as process:

        def execute(command: str) -> str:
            process.stdin.write(command + "\n")
            return process.stdout.readline().strip()

        try:
            yield execute
        finally:
            process.kill()


def redis_py(sentinel: redis.Sentinel) -> Callable[[str], str]:
    options = {"password": PASSWORD, "socket_timeout": 0.5, "decode_responses": True, "retry": None}
    master, replica = sentinel.master_for("mymaster", **options), sentinel.slave_for("mymaster", **options)

    def execute(command: str) -> str:
        name, *arguments = command.split()
        return (master.set(*arguments) and "OK") if name == "SET" else replica.get(*arguments)

    return execute


def eventually(what: str, condition: Callable[[], object]) -> None:
    wait_until(condition, timeout_s=PATIENCE_S, what=what, expected=(redis.RedisError, AssertionError))


def expect(execute: Callable[[str], str], command: str, reply: str) -> bool:
    assert execute(command) == reply
    return True


@pytest.mark.parametrize(("deployment", "fail"), [(real_redis, Process.kill), (redraft, Process.pause)])
def test_clients_read_from_replicas_and_leave_a_failed_master(
    deployment, fail, tmp_path: Path, monkeypatch
) -> None:
    """Of a master that hangs, clients learn only by events.  With Redis, node-redis may stay with it.

    node-redis also drops the replicas that are disconnected when it gets an event.  A Redis Sentinel has no
    event for connecting to one after a failover, so only with Redis does the client poll too.
    """
    monkeypatch.setenv("SCAN_INTERVAL_MS", "1000" if deployment is real_redis else "0")
    first = free_client_port(6)
    ports, sentinel_ports = list(range(first, first + 3)), list(range(first + 3, first + 6))
    servers = deployment(tmp_path, ports, sentinel_ports)
    with ExitStack() as stack:
        for port, server in servers.items():
            stack.callback(server.discard)
            if port not in ports:  # a Sentinel looks for new replicas only every ten seconds
                master = stack.enter_context(connect(first, password=PASSWORD))
                eventually("replicas connect", lambda master=master: master.info()["connected_slaves"] == 2)
            server.start()
        sentinel = redis.Sentinel([(HOST, sentinel_ports[0])], socket_timeout=0.5)
        eventually("replicas are named", lambda: len(sentinel.discover_slaves("mymaster")) == 2)
        eventually("the master takes writes", partial(expect, redis_py(sentinel), "SET ready 1", "OK"))
        eventually("the first node is the master", lambda: sentinel.discover_master("mymaster")[1] == first)
        living = sentinel_ports[1:] if deployment is redraft else sentinel_ports[:1]
        clients = {name: stack.enter_context(script(name, living)) for name in CLIENTS}
        clients["redis-py"] = redis_py(redis.Sentinel([(HOST, port) for port in living], socket_timeout=0.5))

        for name, execute in clients.items():
            eventually(f"{name} writes", partial(expect, execute, f"SET {name} before", "OK"))
            eventually(f"{name} reads at a replica", partial(expect, execute, f"GET {name}", "before"))
        fail(servers[first])
        for name, execute in clients.items():
            eventually(f"{name} finds the new master", partial(expect, execute, f"SET {name} after", "OK"))
            eventually(f"{name} reads again", partial(expect, execute, f"GET {name}", "after"))
