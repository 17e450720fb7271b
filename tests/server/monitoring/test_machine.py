"""The processes of a machine as one service: nodes 1 and 2 are its processes 0 and 1, nodes 3 and 4 plain."""

import json
import re
from collections import deque
from dataclasses import replace
from itertools import count
from pathlib import Path

import msgspec
import pytest
import trio
import trio.testing

from redraft.commands.command import CommandKind
from redraft.commands.table.all_commands import ROWS
from redraft.node.runtime.scheduler import Event
from redraft.server.diagnostics.latency import History
from redraft.server.monitoring.http_port import HttpPort
from redraft.server.monitoring.screen import screen_of
from redraft.server.monitoring.vitals import Overview
from redraft.server.node_commands import CLUSTER_COMMANDS
from redraft.topology.state import TOPOLOGY_GROUP, Place
from tests.support.node import cluster_in_memory
from tests.support.server.sentinel import instances
from tests.support.server.watched_cluster import MACHINE, WatchedCluster, samples_of, with_a_machine
from tests.support.server.web import Web, serving


def as_process(site, node, **changes):
    front = site.fronts[node]
    front.reconfigure(replace(front.config, **{"processes": 2, "process": node - 1} | changes))


@pytest.fixture
def site(monkeypatch):
    monkeypatch.setattr(cluster_in_memory, "initial_topology", with_a_machine)
    with WatchedCluster(size=4, sentinel_port=26379) as site:
        as_process(site, 1)
        as_process(site, 2)
        yield site


def kill(site, node):
    site.cluster.crash(node)
    site.run(3000)


async def test_metrics_and_readiness_are_those_of_all_processes(site):
    site.client(2).call("SET", "a", 1)
    async with serving(site) as web, trio.open_nursery() as nursery:
        await nursery.start(Web(site, 2).port.serve)
        assert await web.get("/readyz") == 200
        assert await web.get("/metrics") == 200
        samples = samples_of(web.text)
        assert web.text.count("# TYPE redraft_ready ") == 1
        assert [samples["redraft_process_up", each] for each in "01"] == [1, 1]
        assert samples["redis_commands_total", "set", "1"] == 1
        assert ("redis_commands_total", "set", "0") not in samples
        assert all('process="' in line for line in web.text.splitlines() if not line.startswith("#"))

        site.cluster.crash(2)
        assert (await web.get("/healthz"), await web.get("/readyz")) == (200, 503)
        assert "process 1: the node does not answer" in web.text
        assert await web.get("/metrics") == 200
        samples = samples_of(web.text)
        assert [samples["redraft_process_up", each] for each in "01"] == [1, 0]
        assert ("redraft_ready", "0") in samples
        nursery.cancel_scope.cancel()


async def test_a_process_that_starts_leaves_the_http_port_to_the_others(site):
    web = Web(site, 2)
    port = HttpPort(web.config, site.fronts[2].security, site.reactors[2], waits=True)
    with web.sockets:
        async with trio.open_nursery() as nursery:
            await nursery.start(port.serve)
            with pytest.raises(OSError, match="attempts to connect"):
                await web.connect()
            port.watch(site.observers[2])
            await trio.testing.wait_all_tasks_blocked()
            assert await web.get("/healthz") == 200
            nursery.cancel_scope.cancel()


def test_a_machine_is_not_ready_until_all_processes_have_joined(site):
    def check(name):
        return json.loads(site.client(2).call("REDRAFT", "STATUS", "CHECK", name))

    for name in ("cluster", "node"):
        as_process(site, 2)
        assert check(name) == {"node": 2, "processes": 2, "reason": "", "is_final": False}
        as_process(site, 2, processes=4)
        assert check(name)["reason"] == "processes 2 and 3: the node is not a member"
    assert "syntax" in str(site.client(2).call("REDRAFT", "STATUS", "CHECK", "other"))


def test_a_machine_is_safe_to_stop_only_if_its_groups_can_do_without_all_its_processes(site):
    def check(node):
        return json.loads(site.client(node).call("REDRAFT", "STATUS", "CHECK", "safe-to-stop"))

    assert check(2)["is_final"]
    for group, voters in {TOPOLOGY_GROUP: (1, 3, 4), 1: (1, 3, 4), 2: (2, 3, 4), 3: (2, 3, 4)}.items():
        site.cluster.change(3, Place(group, voters))
    site.run(3000)
    assert check(2)["reason"] == ""
    site.cluster.crash(4)
    assert check(2)["reason"] == (
        "process 0: the topology group and group 1 would have no majority (node 4: no answer); "
        "process 1: groups 2 and 3 would have no majority (node 4: no answer)"
    )


def test_settings_reach_all_processes_and_one_that_restarts(site, tmp_path):
    def value(node, name="maxmemory"):
        return site.client(node).call("CONFIG", "GET", name)[1]

    own = site.client(2, port="primary_port")
    assert own.call("CONFIG", "SET", "maxmemory", "1gb", "activerehashing", "no") == "OK"
    assert [value(node) for node in (1, 2, 3)] == [str(1 << 30), str(1 << 30), "0"]
    one, other = site.client(1), site.client(2)
    one.post("CONFIG", "SET", "timeout", 100)
    other.post("CONFIG", "SET", "timeout", 200)
    assert one.next() == other.next() == "OK"
    assert value(1, "timeout") == value(2, "timeout") != "0"
    assert one.call("CONFIG", "SET", "maxmemory-policy", "allkeys-lru", "timeout", 300) == "OK"

    site.restart(2)
    site.run(1000)
    assert (value(2), value(2, "activerehashing")) == (str(1 << 30), "no")
    (file := tmp_path / "redraft.toml").write_text("")
    as_process(site, 2, file=file)
    assert site.client(2, port="primary_port").call("CONFIG", "REWRITE") == "OK"
    assert file.read_text() == 'maxmemory = "1gb"\nmaxmemory_policy = "allkeys-lru"\ntimeout = 300\n'


def test_clients_and_slow_log_are_the_clusters_on_the_shared_port(site):
    admin, own = site.client(1), site.client(1, port="primary_port")
    near, far = site.client(2), site.client(3)
    assert admin.call("CONFIG", "SET", "slowlog-log-slower-than", 0) == "OK"
    near.call("ECHO", "there")

    def is_logged(client):
        return ["ECHO", "there"] in [entry[3] for entry in client.call("SLOWLOG", "GET", -1)]

    assert (is_logged(admin), is_logged(own)) == (True, False)
    entries = sum(len(site.fronts[node].command_logs.slow.entries) for node in site.fronts)
    assert admin.call("SLOWLOG", "LEN") == entries
    assert (admin.call("SLOWLOG", "RESET"), is_logged(admin)) == ("OK", False)
    assert admin.call("CONFIG", "RESETSTAT") == "OK"
    assert "cmdstat_echo" not in near.call("INFO", "commandstats")
    assert (near.info("redraft_process"), near.info("redraft_machine")) == ("1", MACHINE)
    assert "redraft_process" not in far.call("INFO")

    assert admin.call("CLIENT", "PAUSE", 60_000, "WRITE") == "OK"
    near.post("SET", "a", 1)
    far.post("SET", "a", 2)
    site.run(200)
    assert near.read() == far.read() == b""
    assert (admin.call("CLIENT", "UNPAUSE"), near.next(), far.next()) == ("OK", "OK", "OK")

    assert "No such client" in str(admin.call("CLIENT", "KILL", "127.0.0.1:1"))
    assert admin.call("CLIENT", "KILL", "TYPE", "normal", "SKIPME", "no") == 4
    assert [len(site.fronts[node].connections) for node in (2, 3)] == [0, 0]


ANY_PROCESS_WILL_DO = re.compile(
    r"""acl\|(cat|deluser|dryrun|genpass|getuser|list|setuser|users|whoami) | client\|no-evict
    | (cluster|command|module)\|.* | .*\|help | lolwut | time | p?sync | replconf | ft\.config\|set
    | memory\|(doctor|malloc-stats|purge) | (eval|evalsha|fcall)(_ro)?
    | (script|function)\|(delete|dump|exists|flush|list|load|restore|show)
    | redraft\|(.*-(node|groups?|slots|move)|backup-.*|controller|digest|overview|standby|status|upgrade)""",
    re.VERBOSE,
)
"""These concern the cluster or the connection, or only tools that choose their process send them."""


def test_the_manual_says_which_nodes_each_operator_command_reaches():
    """A new command needs a decision: a row in the manual's table, or a place in the pattern above."""
    page = (Path(__file__).parents[3] / "docs/operating/diagnostics.md").read_text()
    reach = {
        name.lower().replace(" ", "|"): text
        for names, text in re.findall(r"(?m)^\| (.*) \| (.*) \|$", page.split("\n## ")[1])
        for name in re.findall("`(.*?)`", names)
    }
    for row in ROWS.values():
        name = row.name.decode()
        if row.kind is not CommandKind.LOCAL or row.subcommands or ANY_PROCESS_WILL_DO.fullmatch(name):
            continue
        if "admin" in row.categories or row.group in {"server", "scripting"}:
            text = reach.get(name) or reach.get(name.partition("|")[0])
            assert text, f"Behind a load balancer, {name} reaches a random node. Is that right?"
            assert text.startswith("All nodes") or row.name not in CLUSTER_COMMANDS, name


@pytest.mark.parametrize(("kind", "other"), [("SCRIPT", "FUNCTION"), ("FUNCTION", "SCRIPT")])
def test_a_script_is_killed_through_another_node(site, kind, other):
    admin, runner, endless = site.client(1), site.client(2), "while true do redis.call('time') end"
    admin.call(
        "FUNCTION", "LOAD", f"#!lua name=lib\nredis.register_function('spin', function() {endless} end)"
    )
    admin.call("CONFIG", "SET", "busy-reply-threshold", 1)
    assert "NOTBUSY" in str(admin.call(kind, "KILL"))
    node, ahead_ms = site.fronts[2].node, count(step=0.5)
    node.now_ms = node.scheduler.now_ms = lambda now_ms=node.now_ms: now_ms() + next(ahead_ms)
    runner.post(*(("EVAL", endless) if kind == "SCRIPT" else ("FCALL", "spin")), 0)
    site.run(200)
    assert ("spin" in str(admin.call("FUNCTION", "STATS"))) == (kind == "FUNCTION")
    assert f"You can only call {kind} KILL" in str(admin.call(other, "KILL"))
    assert "NOTBUSY" in str(site.client(1, port="primary_port").call(kind, "KILL"))
    assert site.client(3).call(kind, "KILL") == "OK"
    assert "Script killed" in str(runner.next())


def test_denials_and_latency_events_are_those_of_all_nodes(site):
    admin = site.client(1)
    for node in (1, 2, 3):
        site.client(node).call("AUTH", f"user{node}", "wrong")
        site.run(10)
    assert [entry[9] for entry in admin.call("ACL", "LOG")] == ["user3", "user2", "user1"]
    assert [entry[9] for entry in admin.call("ACL", "LOG", 1)] == ["user3"]
    assert (admin.call("ACL", "LOG", "RESET"), site.client(2).call("ACL", "LOG")) == ("OK", [])

    site.fronts[1].latency_events.histories[b"command"] = History(deque([(2, 10), (3, 30)]), 30)
    site.fronts[2].latency_events.histories[b"command"] = History(deque([(1, 5), (2, 20)]), 99)
    assert admin.call("LATENCY", "HISTORY", "command") == [[1, 5], [2, 20], [3, 30]]
    assert admin.call("LATENCY", "LATEST") == [["command", 3, 30, 99]]
    assert (admin.call("LATENCY", "RESET"), site.client(2).call("LATENCY", "LATEST")) == (1, [])


def test_all_nodes_save(site):
    def counts_after(command):
        site.client(1).call(command)
        site.run(500)
        return [site.fronts[node].node.saves.count for node in (1, 2, 3)]

    for number, command in enumerate(("SAVE", "BGSAVE", "BGREWRITEAOF"), 1):
        assert counts_after(command) == [number] * 3


@pytest.mark.slow
@pytest.mark.parametrize("end", ["success", "failure", "crash"])
def test_save_and_lastsave_wait_for_the_slowest_process(site, end):
    saver, observer, slow = site.client(1), site.client(1), site.fronts[2].node.saves
    is_written = Event()
    slow._write_all = is_written.result
    before = observer.call("LASTSAVE")
    site.run(1000)
    saver.post("SAVE")
    site.run(1500)
    assert not saver.read()
    assert observer.call("LASTSAVE") == before
    if end == "crash":
        site.cluster.crash(2)
    else:
        is_written.set(end == "success")
    assert ("OK" if end == "success" else "has failed") in str(saver.next())


def test_sentinel_names_a_machine_once_while_any_process_lives(site):
    def named():
        sentinel = site.client(3, port="sentinel_port")
        master = sentinel.call("SENTINEL", "MASTER", "mymaster")
        listed = [dict(zip(master[::2], master[1::2], strict=True)), *instances(sentinel, "REPLICAS")]
        return sorted((int(each["runid"], 16), "s_down" in each["flags"]) for each in listed)

    for node in site.fronts:
        front = site.fronts[node]
        front.reconfigure(replace(front.config, sentinel_replica_port=10000 + node))
    site.run(1200)
    assert named() == [(1, False), (3, False), (4, False)]
    assert site.client(2, port="sentinel_port").call("SENTINEL", "MYID") == MACHINE
    kill(site, 1)
    assert site.cluster.leader(TOPOLOGY_GROUP)
    assert named() == [(1, False), (3, False), (4, False)]


def test_status_and_overview_group_nodes_by_machine(site):
    client = site.client(3)
    status = json.loads(client.call("REDRAFT", "STATUS"))
    assert status["machines"][0] == {"id": MACHINE, "address": "127.0.0.1:7001", "nodes": [1, 2], "up": 2}
    assert [(row["process"], row["machine"] == MACHINE) for row in status["nodes"][1:3]] == [
        (1, True),
        (0, False),
    ]
    own = json.loads(site.client(1).call("REDRAFT", "STATUS", "OWN"))
    assert "nodes" not in own
    assert {each["id"] for each in own["groups"]} == site.cluster.nodes[1].replicas.keys() - {TOPOLOGY_GROUP}

    def machines():
        view = msgspec.json.decode(client.call("REDRAFT", "OVERVIEW"), type=Overview)
        return [[cell.text for cell in row[:3]] for row in screen_of(view).sections[0].rows], view.problems

    kill(site, 2)
    assert machines()[0][:2] == [["127.0.0.1:7001", "1 down", "2"], ["127.0.0.1:7003", "up", "1"]]
    kill(site, 1)
    rows, problems = machines()
    assert rows[0][1] == "down"
    assert [each[:22] for each in problems if "answered" in each] == ["Machine 127.0.0.1:7001"]


def test_a_machine_is_drained_by_one_entry(site):
    client = site.client(3)
    before = site.cluster.nodes[3].topology.current.epoch
    assert client.call("REDRAFT", "DRAIN-NODE", 1, 2) > before
    site.run(200)
    assert [each.draining for each in site.cluster.nodes[3].topology.current.nodes] == [
        True,
        True,
        False,
        False,
    ]
    assert "There is no node 9" in str(client.call("REDRAFT", "REMOVE-NODE", 1, 9))
