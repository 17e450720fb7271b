"""Real nodes and real clients with TLS, and the steps of docs/operating/tls.md under load."""

from __future__ import annotations

import json
import os
import re
import shutil
import signal
import subprocess
import sys
import tomllib
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest
import redis

from tests.support.certificates import Authority
from tests.support.cluster.harness import PROBES, READY_S, ROOT, Cluster, Node, connect, redraft_command
from tests.support.cluster.ports import HOST, PRIMARY_DISTANCE, REPLICA_DISTANCE
from tests.support.cluster.wait import wait_until

TLS_DISTANCE = 3000
NOT_YET = (redis.RedisError, redis.exceptions.RedisClusterException, OSError)


class TlsCluster(Cluster):
    """Each node has a directory with a configuration file.  Clients use TLS once `options` are set."""

    def __init__(self, directory: Path) -> None:
        def command(number: int, ports: Sequence[int], data: Path) -> list[str]:
            return redraft_command("--config", f"{data}.etc/redraft.toml")(number, ports, data)

        super().__init__(directory, command=command)
        self.options: dict[str, Any] = {}
        for node in self.nodes:
            self.etc(node).mkdir()
            (self.etc(node) / "redraft.toml").touch()

    def etc(self, node: Node) -> Path:
        return node.directory.with_suffix(".etc")

    def configure(self, node: Node, **settings: object) -> None:
        file = self.etc(node) / "redraft.toml"
        merged = tomllib.loads(file.read_text()) | settings
        file.write_text("".join(f"{name} = {json.dumps(merged[name], default=str)}\n" for name in merged))

    def reload(self, node: Node, outcome: str = "SIGHUP: reloaded") -> None:
        before = node.process.log.read_text().count(outcome)
        os.kill(node.process.pid, signal.SIGHUP)
        wait_until(
            lambda: node.process.log.read_text().count(outcome) > before, timeout_s=READY_S, what=outcome
        )

    def use_tls(self, ca: Path, certificate: Path, key: Path) -> None:
        self.options = {"ssl": True, "ssl_ca_certs": ca, "ssl_certfile": certificate, "ssl_keyfile": key}

    def connect(self, node: Node, distance: int = 0, **login: Any) -> redis.Redis:
        options = self.options
        return connect(node.port + distance + (TLS_DISTANCE if options else 0), **options, **login)

    def shell(self, script: str) -> str:
        script = f'redraft() {{ "{sys.executable}" -m redraft "$@"; }}\n{script}'
        done = subprocess.run(
            ["bash", "-ec", script],
            cwd=self.directory,
            env=self.environment,
            capture_output=True,
            text=True,
            timeout=READY_S,
            check=False,
        )
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def _serves(self, node: Node) -> bool:
        node.process.check()
        with self.connect(node) as client:
            return not any(map(client.get, PROBES))


class Counter:
    """A client that counts without a pause, and goes to the next node when it loses its connection."""

    def __init__(self, cluster: TlsCluster) -> None:
        self._cluster = cluster
        self.acknowledged = self.lost = 0
        self.running = True

    def run(self) -> None:
        while self.running:
            options = self._cluster.options
            with self._cluster.connect(self._cluster.nodes[self.lost % 3]) as client:
                try:
                    while self.running and options is self._cluster.options:
                        client.incr(f"count:{self.acknowledged % 10}")
                        self.acknowledged += 1
                except redis.ConnectionError:
                    self.lost += 1

    def goes_on(self) -> None:
        goal = self.acknowledged + 20
        wait_until(lambda: self.acknowledged > goal, timeout_s=READY_S, what="the client writes")


def follow_the_page(cluster: TlsCluster, counter: Counter) -> None:
    """Use the page's own commands and settings, with the addresses and directories of this cluster."""
    page = re.sub(r"10\.0\.0\.\d", HOST, (ROOT / "docs/operating/tls.md").read_text())
    make, open_ports, prefer, require, ask, close_ports = re.findall(
        r"```(?:sh|toml)\n(.*?)```", page, re.DOTALL
    )

    def at(node: Node, text: str) -> str:
        return text.replace("6380", str(node.port + TLS_DISTANCE)).replace(
            "/etc/redraft", str(cluster.etc(node))
        )

    def on_each_node(settings: str, *, restart: bool = False) -> None:
        lost = counter.lost
        for node in cluster.nodes:
            cluster.configure(node, **tomllib.loads(at(node, settings)))
            if restart:
                cluster.terminate(node)
                cluster.restart(node)
            else:
                cluster.reload(node)
            counter.goes_on()
        assert restart or counter.lost == lost

    here = cluster.directory
    cluster.shell(make)
    for node in cluster.nodes:
        for name in ("ca.crt", f"{HOST}.crt", f"{HOST}.key"):
            shutil.copy(here / name, cluster.etc(node) / name.replace(HOST, "node"))
    on_each_node(open_ports, restart=True)
    on_each_node(prefer)
    on_each_node(require)
    assert all("by TLS" in node.process.log.read_text() for node in cluster.nodes)
    assert "tls_clients:1" in cluster.shell(at(cluster.nodes[0], ask))
    cluster.use_tls(here / "ca.crt", here / "app.crt", here / "app.key")
    on_each_node(close_ports, restart=True)
    for first, other in (("secret", "secret.new"), ("secret.new", "secret"), ("secret.new", "")):
        on_each_node(
            f'cluster_secret_file = "{here / first}"\ncluster_other_secret_file = "{other and here / other}"'
        )
    cluster.terminate(cluster.nodes[0])
    cluster.restart(cluster.nodes[0])  # it knows only the new secret, and the others have not restarted


@pytest.mark.campaign
def test_running_cluster_changes_to_tls(directory: Path) -> None:
    """A client gets no error reply, loses no write, and is disconnected only by restarts."""
    cluster = TlsCluster(directory)
    cluster.shell("openssl rand -hex 32 > secret; openssl rand -hex 32 > secret.new")
    for node in cluster.nodes:
        cluster.configure(node, cluster_secret_file=directory / "secret")
    counter = Counter(cluster)
    with cluster, ThreadPoolExecutor() as pool:
        counting = pool.submit(counter.run)
        try:
            follow_the_page(cluster, counter)
        finally:
            counter.running = False
            counting.result()
        with cluster.connect(cluster.nodes[0]) as client:
            total = sum(int(client.get(f"count:{number}")) for number in range(10))
        assert counter.acknowledged <= total <= counter.acknowledged + counter.lost
        with pytest.raises(redis.ConnectionError, match="refused"):
            connect(cluster.nodes[0].port).ping()


READER = {"username": "reader", "password": "reads-only"}
KEYS = [f"app:{number}" for number in range(12)]
BENCHMARKS = {0: "GET app:0", PRIMARY_DISTANCE: "--cluster GET app:{tag}", REPLICA_DISTANCE: "PING"}
"""redis-benchmark sends no READONLY, so it can't read at a replica."""


def leaders_stay(client: redis.Redis) -> bool:
    groups = json.loads(client.execute_command("REDRAFT", "STATUS"))["groups"]
    return all(group["leader"] == group["voters"][0] for group in groups)


def read_on_all_ports(cluster: TlsCluster, flags: str) -> None:
    node = next(each for each in cluster.nodes if each.living)
    for distance in (0, PRIMARY_DISTANCE, REPLICA_DISTANCE):
        with cluster.connect(node, distance, **READER) as client:
            for words in (("SET", KEYS[0], "w"), ("GET", "other")):
                with pytest.raises(redis.exceptions.NoPermissionError):
                    client.execute_command(*words)
        at = f"{flags} -h {HOST} -p {node.port + TLS_DISTANCE + distance} --user reader -a reads-only"
        assert cluster.shell(f"redis-cli {at} -c GET {KEYS[0]}") == "v\n"
        if distance != PRIMARY_DISTANCE or all(each.living for each in cluster.nodes):  # it needs all
            assert "per second" in cluster.shell(
                f"redis-benchmark {at} -q -c 3 -n 200 {BENCHMARKS[distance]}"
            )


@pytest.mark.slow
def test_reader_with_a_certificate_survives_a_failover(directory: Path) -> None:
    """Each client reads `app:*` and nothing else, in a cluster that has no plain connection at all."""
    cluster, ca = TlsCluster(directory), Authority(directory)
    for node in cluster.nodes:
        cluster.configure(
            node, **ca.settings(tls_port=node.port + TLS_DISTANCE, tls_cluster="yes", plain_ports=False)
        )
    own = ca.issue()
    cluster.use_tls(ca.file, own, own)
    flags = f"--tls --cacert {ca.file} --cert {own} --key {own}"
    first = cluster.nodes[0]
    port = first.port + TLS_DISTANCE
    with cluster, cluster.connect(first) as admin:
        rules = "on >reads-only %R~app:* +@read +@connection +cluster|slots +cluster|nodes"
        admin.execute_command("ACL", "SETUSER", "reader", *rules.split())
        admin.mset(dict.fromkeys(KEYS, "v"))
        cluster.shell(f"redraft digest {flags} --at {HOST}:{port}")  # asks every node
        assert "is missing" in cluster.shell(f"! redraft ping --cacert {ca.file} --at {HOST}:{port} 2>&1")
        cluster.configure(first, tls_cert_file=ca.issue(expired=True))
        cluster.reload(first, "has expired")
        cluster.configure(first, tls_cert_file=ca.issue())
        cluster.reload(first)
        wait_until(lambda: leaders_stay(admin), timeout_s=READY_S, what="leaders stay")
        read_on_all_ports(cluster, flags)
        with redis.RedisCluster(HOST, port + PRIMARY_DISTANCE, **cluster.options, **READER) as client:
            assert {client.get(key) for key in KEYS} == {b"v"}
            leader = cluster.nodes[client.get_node_from_key(KEYS[0]).port - port - PRIMARY_DISTANCE]
            cluster.kill(leader)
            cluster.wait_ready(cluster.others(leader))
            wait_until(lambda: all(map(client.get, KEYS)), timeout_s=READY_S, what="reads", expected=NOT_YET)
        read_on_all_ports(cluster, flags)
