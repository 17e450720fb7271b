"""The image and compose.yaml under Podman: the lines and promises of docs/operating/containers.md.

Needs root (docs/internals/testing.md).  Everything but the build runs in a network namespace that stands
for the host; a second one, behind a veth pair, stands for another machine.  Neither has a route out.

The tests also check remote clients, resource limits, privileges, TLS and shutdown.  They need Debian's
`podman`, `podman-compose`, `aardvark-dns`, `iproute2` and `redis-tools`.  They replace the image named
`redraft`, and do not start if a container or volume has that word in its name.
"""

from __future__ import annotations

import json
import os
import re
import secrets
import shlex
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.support.certificates import Authority
from tests.support.cluster.harness import READY_S, ROOT
from tests.support.cluster.ports import HOST
from tests.support.cluster.wait import wait_until

pytestmark = pytest.mark.timeout(1200)

PAGE = (ROOT / "docs/operating/containers.md").read_text(encoding="utf-8")
OPEN = "-e REDRAFT_PROTECTED_MODE=no"
PUBLIC, STRANGER = "192.0.2.1", "192.0.2.2"
DOCKER = """\
#!/bin/sh
[ "$1" = compose ] && shift && exec podman-compose "$@"
exec podman "$@"
"""
CLUSTER_CLIENT = """\
import os, sys, redis
client = redis.RedisCluster(sys.argv[1], int(sys.argv[2]), password=os.environ.get("REDISCLI_AUTH"))
assert all(client.set(key, key) and client.get(key) == b"%d" % key for key in range(100))
print(*sorted({node.host for node in client.get_nodes()}))
"""


@dataclass
class Machine:
    """A shell in a network namespace, in which `docker` is Podman."""

    namespace: str
    directory: Path
    environment: dict[str, str]

    def attempt(self, line: str) -> subprocess.CompletedProcess[str]:
        enter = ["nsenter", f"--net=/run/netns/{self.namespace}"] if self.namespace else []
        return subprocess.run(
            [*enter, "bash", "-ec", line],
            cwd=self.directory,
            env=self.environment,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            check=False,
        )

    def run(self, line: str) -> str:
        result = self.attempt(line)
        assert result.returncode == 0, f"{line}\n{result.stdout}{result.stderr}"
        return result.stdout.strip()

    def start(self, options: str = "", flags: str = "") -> None:
        """Start the container `redraft` in place of the last one, and wait for its node."""
        self.run(f"docker rm -fi redraft; docker run -d --name redraft {options} redraft {flags}")
        self.wait_for("redraft")

    def wait_for(self, *containers: str) -> None:
        for name in containers:
            wait_until(
                lambda name=name: self.attempt(f"docker healthcheck run {name}").returncode == 0,
                timeout_s=READY_S,
                what=f"{name} is healthy",
                poll_s=0.5,
            )

    def wait_for_all(self) -> None:
        self.wait_for(*self.run("docker ps -a --filter name=redraft --format '{{.Names}}'").split())

    def in_network_of(self, container: str, line: str) -> str:
        """Run a program of this machine as if it were in a container."""
        pid = self.run(f"docker inspect --format '{{{{.State.Pid}}}}' {container}")
        resolver = f"cat /proc/{pid}/root/etc/resolv.conf > resolv.conf"
        inner = shlex.quote(f"mount --bind resolv.conf /etc/resolv.conf; {line}")
        return self.run(f"{resolver}; nsenter -t {pid} -n unshare -m sh -ec {inner}")

    def leftovers(self) -> str:
        return self.run("docker ps -aq --filter name=redraft; docker volume ls -q --filter name=redraft")


def sessions() -> list[list[tuple[str, str]]]:
    """Return for each block of the page its commands, with the output that is shown."""
    blocks = re.findall(r"```console\n(.*?)```", PAGE, re.DOTALL)
    return [re.findall(r"^\$ (.*)\n((?:[^$].*\n)*)", block, re.MULTILINE) for block in blocks]


@pytest.fixture(scope="module")
def environment(tmp_path_factory: pytest.TempPathFactory) -> dict[str, str]:
    """That of the shells, once the image is built by the page's line."""
    tools = tmp_path_factory.mktemp("bin")
    (tools / "docker").write_text(DOCKER, encoding="utf-8")
    (tools / "docker").chmod(0o755)
    kept = {
        name: value for name, value in os.environ.items() if not name.startswith(("REDRAFT_", "REDISCLI"))
    }
    kept |= {"PATH": f"{tools}:{kept['PATH']}", "BUILDAH_FORMAT": "docker"}
    outside = Machine("", ROOT, kept)
    assert not outside.leftovers(), "a container or volume with `redraft` in its name is in the way"
    [(build, _)] = sessions()[0]
    outside.run(build)
    return kept


@pytest.fixture
def host(environment: dict[str, str], tmp_path: Path) -> Iterator[Machine]:
    """The machine of the containers; its directory is a project of Compose."""
    project = tmp_path / "redraft"
    project.mkdir()
    shutil.copy(ROOT / "compose.yaml", project)
    machine = Machine(f"redraft-{os.getpid()}", project, dict(environment))
    with ExitStack() as undo:
        subprocess.run(["ip", "netns", "add", machine.namespace], check=True)
        undo.callback(subprocess.run, ["ip", "netns", "delete", machine.namespace], check=True)
        undo.callback(machine.attempt, "docker network rm redraft_default")
        undo.callback(machine.run, "docker volume ls -q --filter name=redraft | xargs -r podman volume rm")
        undo.callback(machine.run, "docker ps -aq --filter name=redraft | xargs -r podman rm -fv")
        machine.run("ip link set lo up")
        yield machine


@pytest.fixture
def stranger(host: Machine) -> Iterator[Machine]:
    """Another machine, to which the host is PUBLIC."""
    machine = Machine(f"{host.namespace}-other", host.directory, dict(host.environment))
    subprocess.run(["ip", "netns", "add", machine.namespace], check=True)
    try:
        host.run(f"ip link add lan type veth peer name lan netns {machine.namespace}")
        for each, address in ((host, PUBLIC), (machine, STRANGER)):
            each.run(f"ip addr add {address}/24 dev lan; ip link set lan up")
        yield machine
    finally:
        subprocess.run(["ip", "netns", "delete", machine.namespace], check=True)


def test_the_lines_of_the_page_work_as_written(host: Machine) -> None:
    """A reader waits for a node that has been started, and so does this."""
    for line, shown in [each for session in sessions()[1:] for each in session]:
        if exported := re.match(r"export (\w+)=", line):
            host.environment[exported[1]] = host.run(f"{line}; printenv {exported[1]}")
            continue
        output = host.run(line)
        assert not shown or output == shown.strip(), line
        if " -d" in line:
            host.wait_for_all()


def test_without_a_password_even_the_host_is_served_only_by_choice(host: Machine, stranger: Machine) -> None:
    """Also through another port, and to a client that probes for a cluster."""
    host.start(f"-p 127.0.0.1:7000:6379 {OPEN}")
    assert host.run("redis-cli -c -p 7000 mset a 1 b 2") == "OK"
    assert host.run(f"{sys.executable} -c 'import redis; print(redis.Redis(port=7000).get(\"a\"))'") == "b'1'"
    assert "cluster support disabled" in host.run("redis-cli -p 7000 cluster slots")
    host.start("-p 7000:6379 -p 16379:16379")
    assert OPEN in host.run("redis-cli -p 7000 get a")
    assert "REDRAFT_REQUIREPASS" in stranger.run(f"redis-cli -h {PUBLIC} -p 7000 get a")
    assert "refused" in stranger.attempt(f"redis-cli -h {PUBLIC} -p 16379 ping").stderr
    address = host.run("docker inspect --format '{{.NetworkSettings.IPAddress}}' redraft")
    neighbour = host.attempt(f"docker run --rm redraft status --at {address}:6379")
    assert "REDRAFT_REQUIREPASS" in neighbour.stderr


def test_on_the_network_of_the_host_a_loopback_address_serves_only_the_host(host: Machine) -> None:
    host.start("--network host", "--listen 127.0.0.1:6379")
    assert host.run(f"{sys.executable} -c {shlex.quote(CLUSTER_CLIENT)} 127.0.0.1 6379") == "127.0.0.1"


def test_cluster_clients_reach_a_single_node_that_announces_its_address(host: Machine) -> None:
    host.start(f"-p 6379:6379 -p 7379:7379 -p 8379:8379 {OPEN} -e REDRAFT_ANNOUNCE=127.0.0.1")
    assert host.run(f"{sys.executable} -c {shlex.quote(CLUSTER_CLIENT)} 127.0.0.1 6379") == "127.0.0.1"


def test_a_volume_moves_to_another_container_that_has_a_password(host: Machine, stranger: Machine) -> None:
    host.start(f"-p 6379:6379 {OPEN} -v redraft:/data --hostname one --ip 10.88.0.11")
    host.run("redis-cli set a 1; echo sesame > password; chmod 644 password")
    secret = "-v ./password:/run/secrets/password:ro -e REDRAFT_REQUIREPASS_FILE=/run/secrets/password"
    host.start(f"-p 6379:6379 -v redraft:/data --hostname two --ip 10.88.0.12 {secret}")
    assert stranger.run(f"REDISCLI_AUTH=sesame redis-cli -h {PUBLIC} get a") == "1"
    assert host.run("redis-cli get a").startswith("NOAUTH")
    host.run("docker restart redraft; docker exec redraft redraft ping --wait 30")


@pytest.mark.parametrize("user", ["", "--user 1000650000:0"])
def test_a_node_needs_no_privileges_and_stops_cleanly(host: Machine, user: str) -> None:
    """Podman's own writable /tmp is left out, as Docker has none."""
    confined = "--read-only --read-only-tmpfs=false --cap-drop ALL --security-opt no-new-privileges"
    host.start(f"-p 6379:6379 {OPEN} {confined} --passwd=false {user}", "--engine rocksdb")
    assert host.run("redis-cli eval \"return redis.call('incr', KEYS[1])\" 1 a") == "1"
    host.run("redis-cli --rdb dump.rdb")
    for command in ("status", "backup /data/backup", "export /data/dump.rdb", "digest"):
        host.run(f"docker exec redraft redraft {command}")
    assert host.run("docker stop redraft > /dev/null; docker wait redraft") == "0"


def test_memory_and_processes_follow_the_limits(host: Machine) -> None:
    """Three times as much is written as the container may hold."""
    host.start(
        f"-p 6379:6379 {OPEN} --memory 300m --memory-swap 300m --cpus 1", "--processes auto --engine rocksdb"
    )
    assert "processes: 1," in host.attempt("docker logs redraft").stderr
    assert f"memory_budget:{300 * 2**20 * 40 // 100}\n" in host.run("redis-cli info memory")
    host.run("redis-benchmark -q -t set -n 90000 -r 100000000 -d 10000 -c 8 -P 8")
    assert int(host.run("redis-cli dbsize")) > 89_000
    assert host.run("docker stop redraft > /dev/null; docker wait redraft") == "0"


def test_commands_need_no_flags_with_tls_and_several_processes(host: Machine) -> None:
    authority = Authority(host.directory / "tls")
    certificate = authority.issue()
    host.run("chmod -R a+rX tls")
    files = f"--tls-cert-file /tls/{certificate.name} --tls-ca-cert-file /tls/{authority.file.name}"
    options = f"-p {HOST}:6400:6400 -v ./tls:/tls:ro -e REDRAFT_REQUIREPASS=sesame"
    host.start(options, f"--processes 2 --plain-ports no --tls-port 6400 {files}")
    tls = f"--tls --cacert {authority.file} --cert {certificate} --key {certificate}"
    assert host.run(f"REDISCLI_AUTH=sesame redis-cli -h {HOST} -p 6400 {tls} set a 1") == "OK"
    for command in ("status", "backup /tmp/backup", "digest", "verify --duration 2 --no-report"):
        host.run(f"docker exec redraft redraft {command}")


def test_a_node_that_does_not_answer_is_unhealthy(host: Machine) -> None:
    host.start()
    pid = host.run("docker inspect --format '{{.State.Pid}}' redraft")
    host.run(f"kill -STOP {pid}")
    try:
        assert host.attempt("docker healthcheck run redraft").stdout.strip() == "unhealthy"
    finally:
        host.run(f"kill -CONT {pid}")


def test_compose_serves_cluster_clients_on_the_host_and_in_the_project(host: Machine) -> None:
    """At first without a password; then with one, on the same volumes."""
    host.environment["REDRAFT_CLUSTER_SECRET"] = secrets.token_hex(32)
    client = f"{sys.executable} -c {shlex.quote(CLUSTER_CLIENT)}"
    for password in ("", "sesame"):
        if password:
            host.environment |= {"REDRAFT_REQUIREPASS": password, "REDISCLI_AUTH": password}
        host.run("docker compose up -d")
        host.wait_for_all()
        assert host.run(f"{client} 127.0.0.1 6380") == "127.0.0.1"
        assert (
            host.run("for port in 7379 7380 7381; do redis-cli -c -p $port get 7; done").split() == ["7"] * 3
        )
        assert host.run("env -u REDISCLI_AUTH redis-cli ping").startswith("NOAUTH" if password else "PONG")
        host.run("docker run -d --name redraft-app --network redraft_default --entrypoint sleep redraft 600")
        assert host.in_network_of("redraft-app", f"{client} node2 6379") == "node1 node2 node3"
        host.run("docker rm -f -t 0 redraft-app")
        assert len(json.loads(host.run("docker exec redraft_node2_1 redraft status --json"))["nodes"]) == 3
        host.run("docker exec redraft_node2_1 sh -c 'redraft digest && redraft backup /tmp/backup'")
        host.run("docker exec redraft_node2_1 redraft verify --duration 2 --no-report")
        host.run("docker compose down")
