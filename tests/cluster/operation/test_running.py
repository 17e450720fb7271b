"""A node that was started with a redis.conf: its log file, `redraft defrag` and `redraft debug`."""

from __future__ import annotations

import hashlib
import json
import os
import signal
import socket
import subprocess
import sys
import zipfile
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest
import redis

from redraft.cli.main import run
from tests.support.cluster.harness import Cluster
from tests.support.cluster.ports import HOST
from tests.support.cluster.wait import wait_until

PRIVATE = "xyzzy"
PASSWORD = f"{PRIVATE}-password"


class Protected(Cluster):
    def _serves(self, node) -> bool:
        node.process.check()
        with self.client(node, password=PASSWORD) as client:
            return client.set("ready", 1)


@pytest.fixture(scope="module")
def single(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    path = tmp_path_factory.mktemp("running")

    def command(_number: int, ports: list[int], _directory: Path) -> list[str]:
        (path / "password").write_text(PASSWORD)
        (path / "redis.conf").write_text(
            f"bind {HOST}\nport {ports[0]}\n"
            f"dir {path}\nlogfile node.log\nlog-format json\nloglevel debug\nengine btree\n"
            f"groups 1\nrequirepass {PASSWORD}\ncluster-secret {PRIVATE * 8}\nmasterauth {PRIVATE}\n"
        )
        return [sys.executable, "-m", "redraft", "server", str(path / "redis.conf")]

    with Protected(path, size=1, command=command) as cluster:
        yield cluster


@pytest.fixture
def client(single: Cluster) -> Iterator[redis.Redis]:
    with single.client(0, password=PASSWORD, client_name=PRIVATE) as connected:
        yield connected


def admin(cluster: Cluster, *words: object) -> int:
    login = ("--password-file", cluster.directory / "password")
    return run(list(map(str, (*words, *login, "--at", f"{HOST}:{cluster.nodes[0].port}"))))


@pytest.mark.slow
def test_sighup_opens_the_log_file_again(single: Cluster) -> None:
    """While it can't be opened, the old one is used.  Every line is JSON."""
    path = single.directory / "node.log"
    old = path.rename(path.with_suffix(".1"))
    for prepare, used in ((path.mkdir, old), (path.rmdir, path)):
        prepare()
        os.kill(single.nodes[0].process.pid, signal.SIGHUP)
        wait_until(
            lambda used=used: "SIGHUP" in used.read_text(), timeout_s=10, what="a line", expected=(OSError,)
        )
    warnings = [
        each["message"]
        for each in map(json.loads, old.read_text().splitlines())
        if each["level"] == "warning"
    ]
    assert any("masterauth has no effect" in each for each in warnings)
    assert "can't be opened" in warnings[-1]


@pytest.mark.slow
def test_systemd_hears_when_a_single_node_is_ready_and_when_it_stops(tmp_path: Path) -> None:
    """Clients can connect once it is ready."""
    command = [
        sys.executable,
        "-m",
        "redraft",
        "server",
        "--port=0",
        f"--dir={tmp_path}/data",
        "--stop-with-stdin",
    ]
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(path := str(tmp_path / "notify"))
        manager.settimeout(60)
        environment = os.environ | {"NOTIFY_SOCKET": path}
        with subprocess.Popen(
            command, env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE
        ) as node:
            assert manager.recv(100) == b"READY=1"
            with redis.Redis("127.0.0.1", json.loads(node.stdout.readline())["port"]) as client:
                assert client.ping()
        assert manager.recv(100) == b"STOPPING=1"


def test_debug_has_nothing_of_users(single: Cluster, client: redis.Redis, tmp_path: Path) -> None:
    """Keys, values, names, passwords and the secret have a mark, which is in the log, INFO and SLOWLOG."""
    client.config_set("slowlog-log-slower-than", 0, "masteruser", PRIVATE)
    for line in ("SET ? ?", "HSET h? ? ?", "PUBLISH ? ?", "ACL SETUSER ? on >? ~?", "AUTH ? wrong?", "? ?"):
        with suppress(redis.RedisError):
            client.execute_command(*line.replace("?", PRIVATE).split())
    with pytest.raises(redis.ResponseError):
        client.eval(f"redis.log(redis.LOG_WARNING, '{PRIVATE}') return {{err='{PRIVATE.upper()} a'}}", 0)
    for source in (
        client.info("errorstats"),
        client.slowlog_get(),
        (single.directory / "node.log").read_text(),
    ):
        assert PRIVATE in str(source).lower()

    data, file = single.directory / "redraft-data", tmp_path / "debug.zip"
    assert admin(single, "debug", file, "--dir", data) == 0
    assert admin(single, "debug", file) == 1, "no file is overwritten"
    with zipfile.ZipFile(file) as archive:
        text = "".join(name + archive.read(name).decode() for name in archive.namelist()).lower()
    hashes = [hashlib.sha256(each.encode()).hexdigest() for each in (PASSWORD, PRIVATE)]
    for hidden in (
        PRIVATE,
        PRIVATE.encode().hex(),
        *hashes,
        (data / "password").read_text().strip(),
        "missing: node",
    ):
        assert hidden not in text
    for shown in (
        "commit_index",
        "cmdstat_hset",
        '"command": "hset"',
        "failed login as",
        "data.mdb",
        "btree",
    ):
        assert shown in text


@pytest.mark.slow
def test_defrag_shrinks_the_file_and_loses_nothing(single: Cluster, client: redis.Redis) -> None:
    """A deletion counts that no checkpoint has yet; writes before and after survive kill -9."""
    client.hset("large", mapping=dict.fromkeys(range(1000), b"x" * 3000))
    client.save()
    (file,) = single.directory.rglob("data.mdb")
    assert file.stat().st_size > 3e6
    client.delete("large")
    client.set("before", 1)
    assert admin(single, "defrag") == 0
    assert file.stat().st_size < 1e5
    assert admin(single, "defrag", "--cluster") == 0
    client.set("after", 2)
    client.save()
    single.kill_all()
    single.start()
    with single.client(0, password=PASSWORD) as again:
        assert again.mget("before", "after") == [b"1", b"2"]
