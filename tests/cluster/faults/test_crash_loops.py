"""A bug that is planted in one handler crashes real nodes, and the cluster finds its way out."""

from __future__ import annotations

import json
import os
import time
from collections import Counter
from contextlib import suppress
from functools import partial
from urllib.request import urlopen

import pytest
import redis

from redraft.base.system_memory import system_memory
from redraft.cli.data.backup import parse_time
from redraft.cli.main import run
from redraft.replica.crash_marker import DEATHS_MAX, KILLS_BEFORE_LIMITS
from redraft.testing._process import DiedError
from tests.rules import checks, storage_rules
from tests.support.campaign import first_then_campaign
from tests.support.cluster.harness import HOST, ROOT, Cluster
from tests.support.cluster.machines import Machine
from tests.support.cluster.ports import free_client_port
from tests.support.cluster.wait import wait_until

pytestmark = pytest.mark.slow

PLANT = """
import ctypes, os, pathlib, signal
from redraft.commands.table.all_commands import COMMANDS_BY_NAME
from redraft.node.startup import crash_marker_file

crash_marker_file.ENTRY_CPU_S_MAX = 1.0
command = COMMANDS_BY_NAME[b"bitfield"]
handler = command.handler

def planted(ctx, words):
    reply = handler(ctx, words)
    if not os.environ.get("SPARED"):
        exec(pathlib.Path(__file__).with_name("bug").read_text())
    return reply

object.__setattr__(command, "handler", planted)
"""
POISON = ("BITFIELD", "{b}poison", "SET", "u8", 0, ord("x"))
"""Of two groups, the first has the tag {b}, and the second has {a}."""
KILL = "os.kill(os.getpid(), signal.SIGKILL)"
eventually = partial(wait_until, timeout_s=90, expected=(redis.RedisError, OSError))


def plant(directory, bug):
    """Return the environment of a node in which BITFIELD runs this code after its write."""
    (directory / "sitecustomize.py").write_text(PLANT)
    (directory / "bug").write_text(bug)
    return {"PYTHONPATH": f"{directory}{os.pathsep}{ROOT}"}


class Supervised(Cluster):
    """A cluster whose nodes are started again when they die."""

    def __init__(self, directory, **options):
        super().__init__(directory, groups=2, **options)
        self.deaths = Counter()

    def check(self):
        """Tracebacks are expected here."""
        for node in self.nodes:
            node.process.check()

    def until(self, holds, what):
        def restart_and_ask():
            for node in self.nodes:
                try:
                    node.process.check()
                except DiedError:
                    self.deaths[node.number] += 1
                    node.process.start()
            return holds()

        return eventually(restart_and_ask, what=what)

    def call(self, *words, at=0):
        with self.client(at) as client:
            return client.execute_command(*words)

    def set_aside(self):
        return json.loads(self.call("REDRAFT", "STATUS"))["set_aside"]

    def until_all_are_set_aside(self):
        self.until(lambda: len(self.set_aside()) == len(self.nodes), "all replicas are set aside")
        (entry,) = {row["entry"] for row in self.set_aside()}
        return entry


@pytest.fixture
def redraft(capsys):
    def command(at, *words, code=0):
        ended = run([*map(str, words), *(("--at", f"{HOST}:{at.port}") if at else ())])
        text = "".join(capsys.readouterr())
        assert ended == code, text
        return text

    return command


@checks(storage_rules.SKIP_NEEDS_ALL_REPLICAS)
@pytest.mark.parametrize("engine", first_then_campaign(["rocksdb", "hash"]))
def test_group_goes_on_without_the_request_that_crashes_all_nodes(tmp_path, redraft, engine):
    """The other group serves meanwhile, and every other write survives, in backups too."""
    archive, full, later = tmp_path / "archive", tmp_path / "full", tmp_path / "later"
    settings = {
        "REDRAFT_ENGINE": engine,
        "REDRAFT_ARCHIVE_DIR": str(archive),
        "REDRAFT_ENABLE_DEBUG_COMMAND": "yes",
    }
    expected = {b"{%b}%d" % (tag, number): b"1" for tag in (b"a", b"b") for number in range(50)}

    def contents(cluster, at):
        keys = cluster.call("KEYS", "*", at=at)
        return dict(zip(keys, cluster.call("MGET", *keys, at=at), strict=True))

    with Supervised(tmp_path, settings=settings | plant(tmp_path, "raise MemoryError")) as cluster:
        first = cluster.nodes[0]
        redraft(first, "backup", full)
        with cluster.client(0) as client:
            client.mset(expected)
            pipeline = client.pipeline(transaction=False)
            pipeline.incr("{b}before").execute_command(*POISON).incr("{b}after")
            with pytest.raises(redis.RedisError):
                pipeline.execute()
        entry = cluster.until_all_are_set_aside()
        named = f"group 1 is set aside at entry {entry} (BITFIELD)"

        def is_refused(at, *words):
            with pytest.raises(redis.RedisError) as refusal:
                cluster.call(*words, at=at)
            return named in str(refusal.value)

        for node in cluster.nodes:
            assert named in node.process.output()
            eventually(partial(is_refused, node, "GET", "{b}1"), what="reads name the entry")
            assert is_refused(node, "MSET", "{a}half", 1, "{b}half", 1)
            assert is_refused(node, "MGET", "{a}1", "{b}1")
            assert is_refused(node, "EVAL", "return redis.call('INCR', KEYS[1])", 1, "{b}1")
            assert is_refused(node, "SET", "{b}refused", 1)
            cluster.call("INCR", "{a}meanwhile", at=node)
            redraft(node, "ping", "--check", "node", "--wait", 30)
        assert f"redraft group retry|skip 1 {entry}" in redraft(first, "status")
        assert "No replica" in redraft(first, "group", "skip", 1, entry + 1, code=1)

        redraft(first, "group", "skip", 1, entry)
        cluster.call("INCR", "{b}later")
        expected |= {b"{b}before": b"1", b"{b}after": b"1", b"{b}later": b"1", b"{a}meanwhile": b"3"}
        cluster.call("DEBUG", "LOADAOF")
        assert contents(cluster, first) == expected
        cluster.kill_all()
        cluster.start()
        assert [contents(cluster, node) for node in cluster.nodes] == [expected] * 3
        assert cluster.deaths == dict.fromkeys(range(3), 1 + DEATHS_MAX)
        redraft(first, "digest")

        moment = time.time()
        redraft(first, "backup", later, "--since", full)

        def is_archived():
            text = redraft(None, "backup", "verify", full, "--archive", archive)
            result, _, warning = text.partition("Warning:")  # A group may have had no leader at the restart.
            return not warning and parse_time(result.split()[-1].rstrip(".")) > moment * 1000

        eventually(is_archived, what="the archive has the entry")
        for source in ([later], [full, "--archive", archive, "--to", moment]):
            redraft(first, "restore", *source, "--flush")
            assert contents(cluster, first) == expected


@checks(storage_rules.SET_ASIDE_REPLICAS_REBUILT)
@pytest.mark.parametrize("engine", first_then_campaign(["btree", "hash", "rocksdb"]))
def test_replicas_are_rebuilt_from_the_one_that_applied_the_entry(tmp_path, redraft, engine):
    settings = {"REDRAFT_ENGINE": engine} | plant(tmp_path, "os.abort()")
    with Supervised(
        tmp_path, settings=settings, launcher=lambda n: ["env", "SPARED=1"] * (n == 2)
    ) as cluster:
        with suppress(redis.RedisError):
            cluster.call(*POISON)
        for node in cluster.nodes[:2]:
            cluster.until(lambda node=node: "installed the snapshot" in node.process.output(), "a snapshot")
        cluster.kill_all()
        cluster.start()
        assert [cluster.call("GET", POISON[1], at=node) for node in cluster.nodes] == [b"x"] * 3
        assert cluster.deaths == dict.fromkeys(range(2), 1 + DEATHS_MAX)
        redraft(cluster.nodes[0], "digest")


@pytest.mark.parametrize(
    "bug",
    [
        pytest.param("ctypes.string_at(0)", id="segfault"),
        pytest.param("os._exit(1)", id="exit", marks=pytest.mark.campaign),
        pytest.param(
            f"while signal.getitimer(signal.ITIMER_PROF)[0]: pass\n{KILL}",
            id="endless loop",
            marks=pytest.mark.campaign,
        ),
        # The memory is never touched.  The kill stands for what the kernel would do then.
        pytest.param(
            f"[bytes(1 << 28) for _ in range({1 + (system_memory().machine >> 28)})]\n{KILL}",
            id="OOM killer",
            marks=pytest.mark.campaign,
        ),
    ],
)
def test_single_node_skips_a_whole_transaction(tmp_path, redraft, bug):
    with Supervised(tmp_path, size=1, settings=plant(tmp_path, bug)) as cluster:
        cluster.call("SET", "{b}counter", 5)
        with cluster.client(0) as client, pytest.raises(redis.ConnectionError):
            client.pipeline().incr("{b}counter").execute_command(*POISON).incr("{b}counter").execute()
        entry = cluster.until_all_are_set_aside()
        assert cluster.set_aside()[0]["command"] == "BITFIELD in EXEC"
        redraft(cluster.nodes[0], "group", "skip", 1, entry)
        assert cluster.call("MGET", "{b}counter", POISON[1]) == [b"5", None]


@checks(storage_rules.ONLY_RECORDED_CRASHES_COUNT)
@pytest.mark.parametrize(
    "bug", first_then_campaign([KILL, "raise OSError(5, 'I/O error')", "signal.raise_signal(signal.SIGBUS)"])
)
def test_kills_and_disk_errors_set_nothing_aside(tmp_path, bug):
    with Supervised(tmp_path, size=1, settings=plant(tmp_path, bug)) as cluster:
        with pytest.raises(redis.ConnectionError):
            cluster.call(*POISON)
        cluster.until(lambda: cluster.deaths[0] > KILLS_BEFORE_LIMITS + DEATHS_MAX, "the node keeps trying")
        (tmp_path / "bug").write_text("")
        cluster.until(lambda: cluster.call("GET", POISON[1]) == b"x", "the entry is applied")


@checks(storage_rules.SKIP_NEEDS_ALL_REPLICAS)
@pytest.mark.parametrize("loses_notes", first_then_campaign([True, False]))
def test_acknowledged_request_is_retried_and_not_skipped(tmp_path, redraft, loses_notes):
    with Supervised(tmp_path, size=1, settings=plant(tmp_path, "")) as cluster:
        (node,) = cluster.nodes
        cluster.call(*POISON)
        cluster.kill(node)
        if loses_notes:
            (node.directory / "witness").unlink()
        (tmp_path / "bug").write_text("raise MemoryError")
        cluster.restart(node, wait=False)
        entry = cluster.until_all_are_set_aside()
        assert "may have been applied" in redraft(node, "group", "skip", 1, entry, code=1)
        (tmp_path / "bug").write_text("")
        redraft(node, "group", "retry", 1, entry)
        assert cluster.call("GET", POISON[1]) == b"x"


@pytest.mark.campaign
def test_second_fatal_request_of_an_entry_needs_a_second_decision(tmp_path, redraft):
    with Supervised(tmp_path, size=1, settings=plant(tmp_path, "os.abort()")) as cluster:
        with cluster.client(0) as client:
            pipeline = client.pipeline(transaction=False)
            pipeline.execute_command(*POISON).incr("{b}between").execute_command(*POISON)
            with pytest.raises(redis.ConnectionError):
                pipeline.execute()
        skip = partial(redraft, cluster.nodes[0], "group", "skip", 1, cluster.until_all_are_set_aside())
        assert "has not applied" in skip("--timeout", 3, code=1)
        cluster.until(lambda: [row["round"] for row in cluster.set_aside()] == [1], "the next round")
        skip()
        assert cluster.call("MGET", "{b}between", POISON[1]) == [b"1", None]


def test_entry_that_crashes_its_prefetch_is_applied_without_that(tmp_path):
    settings = plant(tmp_path, "") | {"REDRAFT_ENGINE": "btree"}
    (tmp_path / "sitecustomize.py").write_text(
        "import os, redraft.replica.replica as replica\n"
        "replica.preload = lambda keyspace, requests, *_: b'BITFIELD' in requests and os.abort()"
    )
    with Supervised(tmp_path, size=1, settings=settings) as cluster:
        with pytest.raises(redis.ConnectionError):
            cluster.call(*POISON)
        cluster.until(lambda: cluster.call("GET", POISON[1]) == b"x", "the entry is applied")


def test_machine_with_several_processes_stays_ready_and_names_the_entry(tmp_path, redraft):
    port, settings = free_client_port(4), plant(tmp_path, "os.abort()")

    def page(path):
        with urlopen(f"http://{HOST}:{port + 3}/{path}", timeout=10) as reply:
            return reply.read().decode()

    with Machine(tmp_path, port, "--http-port", str(port + 3), settings=settings) as machine:
        machine.start(2)
        machine.wait_for(2)
        with machine.client() as client, pytest.raises(redis.RedisError):
            client.execute_command(*POISON)
        row = eventually(lambda: machine.report(0).set_aside and machine.report(1).set_aside, what="reports")[
            0
        ]
        sample = f'redraft_group_set_aside{{cmd="BITFIELD",entry="{row.entry}",group="{row.group}"'
        eventually(lambda: sample in page("metrics"), what="the metric")
        eventually(lambda: page("healthz") and page("readyz/node"), what="the probes pass")
        assert f"at entry {row.entry}" in redraft(machine.node, "ping", code=1)
        redraft(machine.node, "group", "skip", row.group, row.entry)
        with machine.client() as client:
            eventually(lambda: client.exists(POISON[1]) == 0, what="the group serves")
