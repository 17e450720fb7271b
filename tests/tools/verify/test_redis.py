"""Runs on real Redis and Valkey servers: which pass, which don't, and when a run can't tell."""

from __future__ import annotations

import json
import os
import re
import signal
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from redraft.cli import main
from redraft.tools.client import Client
from redraft.tools.verify import registers, rounds
from redraft.tools.verify.page import render
from redraft.tools.verify.verdict import Verdict
from tests.support import redis_server
from tests.support.certificates import Authority
from tests.support.cluster.ports import HOST, free_ports
from tests.support.cluster.wait import wait_until
from tests.support.transfer.real_redis import running
from tests.tools.verify.real_servers import follow, kill, port_of
from tests.tools.verify.relay import relay
from tests.tools.verify.runs import WAIT_S, verifying

pytestmark = pytest.mark.live


@pytest.fixture(autouse=True)
def clean_environment(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    for name in [name for name in os.environ if name.startswith("REDRAFT_")]:
        monkeypatch.delenv(name)
    monkeypatch.chdir(tmp_path)


@pytest.fixture
def server(tmp_path: Path) -> Iterator[Client]:
    with running(tmp_path / "first") as client:
        yield client


def at(*servers: Client) -> list[str]:
    return ["verify", "--at", ",".join(each.endpoint.address.client for each in servers)]


@pytest.mark.parametrize("kind", redis_server.KINDS)
def test_healthy_server_passes_and_keeps_only_the_keys_of_others(tmp_path: Path, kind: str) -> None:
    others = [b"redraft-verify:0123456789ab:0:queue:0", b"theirs"]
    with running(tmp_path, program=redis_server.program(kind)) as server:
        server.call_all([("SET", key, 1) for key in others])
        with verifying(port_of(server)) as load:
            result = load.end()
        assert result.verdict is Verdict.PASSED, list(result.lines())
        assert result.servers[0].product.startswith(kind)
        assert sorted(server.call("KEYS", "*")) == others


def test_promoted_replica_that_missed_writes_is_a_violation(server: Client, tmp_path: Path) -> None:
    with running(tmp_path / "second") as replica, relay(port_of(server)) as (link, is_open):
        follow(replica, link)
        with verifying(port_of(server), port_of(replica)) as load:
            is_open.clear()
            load.progress()
            kill(server)
            replica.call("REPLICAOF", "NO", "ONE")
            load.served_at(port_of(replica))
            result = load.end()
        assert result.verdict is Verdict.VIOLATED
        lost = next(each for each in result.findings if each.title == "An acknowledged transfer was lost")
        assert [call.address for call in lost.proof] == [each.name for each in result.servers]
        assert f"The replica at {result.servers[1].name} was promoted" in lost.context
        assert lost.title in render(result)
        assert replica.call("DBSIZE") == 0


def test_stale_replica_proves_nothing_and_a_clean_failover_passes(server: Client, tmp_path: Path) -> None:
    """FAILOVER waits for the replica, and turns the primary into a replica under open connections."""
    with running(tmp_path / "second") as replica, relay(port_of(server)) as (link, is_open):
        follow(replica, link)
        with verifying(port_of(server), port_of(replica)) as load:
            is_open.clear()
            load.progress()
            is_open.set()
            server.call("FAILOVER")
            load.served_at(port_of(replica))
            load.progress()
            result = load.end()
        assert result.verdict is Verdict.PASSED, list(result.lines())


@pytest.mark.parametrize("cause", ["FLUSHALL", "evicted"])
def test_keys_that_others_remove_prove_no_fault(server: Client, cause: str) -> None:
    with verifying(port_of(server)) as load:
        if cause == "FLUSHALL":
            server.call("FLUSHALL")
        else:
            server.call("CONFIG", "SET", "maxmemory-policy", "allkeys-random", "maxmemory", 1)
            wait_until(lambda: server.call("DBSIZE") == 0, timeout_s=WAIT_S, what="eviction")
            server.call("CONFIG", "SET", "maxmemory", 0)
        result = load.end()
    assert result.verdict is Verdict.INCONCLUSIVE
    assert cause in result.reservations()[0]


def test_loss_of_old_data_is_found_after_its_round_is_forgotten(server: Client, monkeypatch) -> None:
    """Checked rounds leave no keys behind; only the markers stay."""
    monkeypatch.setattr(rounds, "ROUND_CALLS", 60)
    monkeypatch.setattr(rounds, "SETTLE_S", 0)
    with verifying(port_of(server)) as load:
        first = f"{load.run.result.prefix}0:*"
        wait_until(lambda: not server.call("KEYS", first), timeout_s=WAIT_S, what="the first round ends")
        server.call("DEL", f"{load.run.result.prefix}marker:3")
        result = load.end()
    [found] = result.findings
    assert found.proof[-1].steps(result.prefix) == [("GET marker:3", "nil")]


def test_lock_that_expires_early_is_found(server: Client) -> None:
    with verifying(port_of(server)) as load:
        for _ in range(5):
            for key in server.call("KEYS", f"{load.run.result.prefix}*lock:*"):
                server.call("PEXPIRE", key, 1)
            load.progress()
        result = load.end()
    assert {each.title for each in result.findings} == {"A lock ended early"}
    assert "A lock ended early" in render(result)


def test_check_that_gives_up_never_passes(server: Client, monkeypatch) -> None:
    monkeypatch.setattr(registers, "CONFIGURATIONS_MAX", 1)
    with verifying(port_of(server)) as load:
        result = load.end()
    assert result.verdict is Verdict.INCONCLUSIVE
    assert "gave up" in result.reservations()[0]


def test_server_that_never_returns_gives_no_verdict_and_says_how_to_clean_up(server: Client) -> None:
    with verifying(port_of(server), wait_s=0) as load:
        kill(server)
        result = load.end()
    assert result.verdict is Verdict.INCONCLUSIVE
    assert "did not come back in time" in result.reservations()[0]
    assert "could not be removed" in result.cleanup
    assert result.cleanup.endswith(" ".join(["redraft", *at(server), "--remove", load.run.id]))


def test_last_reads_wait_for_a_server_that_returns(server: Client) -> None:
    with verifying(port_of(server)) as load:
        server.call_all([("CONFIG", "SET", "requirepass", "for now"), ("CLIENT", "KILL", "TYPE", "normal")])
        load.run.end_load()
        wait_until(
            lambda: "errorstat_NOAUTH" in server.info("errorstats"), timeout_s=WAIT_S, what="a refusal"
        )
        assert not load.future.done()
        server.call("CONFIG", "SET", "requirepass", "")
        result = load.future.result(WAIT_S)
    assert (result.violations, result.doubts, server.call("DBSIZE")) == (0, [], 0)


def test_remove_deletes_the_keys_of_one_run_only(server: Client, capsys) -> None:
    server.call("MSET", "redraft-verify:0123456789ab:marker:0", 1, "redraft-verify:ba9876543210:marker:0", 1)
    assert main.run([*at(server), "--remove", "*"]) == 2
    assert main.run([*at(server), "--remove", "0123456789ab"]) == 0
    assert server.call("KEYS", "*") == [b"redraft-verify:ba9876543210:marker:0"]


def test_user_who_may_not_push_never_passes(server: Client, monkeypatch, capsys) -> None:
    rules = "on >secret ~redraft-verify:* +get +set +del +lpop +lrange +multi +exec"
    server.call("ACL", "SETUSER", "checker", *rules.split())
    monkeypatch.setenv("REDRAFT_PASSWORD", "secret")
    assert main.run([*at(server), "--user", "checker", "--duration", "1", "--no-report", "--json"]) == 3
    assert "transfers and queues" in json.loads(capsys.readouterr().out)["reservations"][0]
    assert server.call("DBSIZE") == 0


def test_run_logs_in_over_tls(tmp_path: Path, monkeypatch, capsys) -> None:
    authority, [port] = Authority(tmp_path / "ca"), free_ports(1)
    own = str(authority.issue())
    files = ["--tls-cert-file", own, "--tls-key-file", own, "--tls-ca-cert-file", str(authority.file)]
    with running(tmp_path, "--tls-port", str(port), *files) as server:
        server.call("CONFIG", "SET", "requirepass", "secret")
        monkeypatch.setenv("REDRAFT_PASSWORD", "secret")
        tls = ["--cacert", str(authority.file), "--cert", own]
        main.run(["verify", "--at", f"{HOST}:{port}", *tls, "--duration", "1", "--no-report", "--json"])
        operations = json.loads(capsys.readouterr().out)["operations"]
        assert operations["ok"] > 0 == operations["failed"] + operations["unknown"]


def test_run_that_can_not_start_is_no_violation(server: Client, tmp_path: Path, monkeypatch, capsys) -> None:
    def complaint(*words: str) -> str:
        assert main.run(list(words)) == 3
        return capsys.readouterr().err

    assert "connection refused" in complaint(
        "verify", "--at", f"{HOST}:{free_ports(1)[0]}", "--timeout", "0.2"
    )
    with running(tmp_path / "second") as other:
        assert "must belong to one cluster" in complaint(*at(server, other))
        assert server.call("DBSIZE") == other.call("DBSIZE") == 0
        follow(other, port_of(server))
        assert "Add the primary" in complaint(*at(other))
    monkeypatch.setenv("REDRAFT_PASSWORD", "wrong")
    assert "WRONGPASS" in complaint(*at(server), "--user", "nobody")
    assert not list(tmp_path.glob("*.html"))


@pytest.mark.parametrize(
    "words",
    [["--at", "nonsense"], ["--rate", "0"], ["--timeout", "nan"], ["--report", "missing/report.html"]],
)
def test_wrong_usage_is_refused_before_anything_is_sent(words: list[str]) -> None:
    assert main.run(["verify", "--at", f"{HOST}:{free_ports(1)[0]}", *words]) == 2


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_signal_ends_the_load_and_gives_the_verdict(server: Client, tmp_path: Path, capsys, number) -> None:
    def pushes() -> int:
        return int(re.search(r"\d+", server.info("commandstats").get("cmdstat_rpush", "0"))[0])

    def interrupt() -> None:
        wait_until(lambda: pushes() > 250, timeout_s=WAIT_S, what="some load")
        os.kill(os.getpid(), number)

    with ThreadPoolExecutor(1) as pool:
        pool.submit(interrupt)
        code = main.run([*at(server), "--duration", "0", "--rate", "1000"])
    assert (code, capsys.readouterr().out[:7], server.call("DBSIZE")) == (0, "PASSED:", 0)
    [report] = tmp_path.glob("redraft-verify-*.html")
    assert "<strong>Passed</strong>" in report.read_text(encoding="utf-8")
