"""One group has no quorum: what the clients of the others see."""

from __future__ import annotations

import pytest

from redraft.base.resp import error
from redraft.cli.client.status_view import locks_table
from redraft.commands.errors import KEYS_KEPT_LOCKED, NO_LEADER, SLOT_LOCKED, locked_for_group
from redraft.node.control.topology_client import TopologyClient
from redraft.tools.status import GroupRow, LockRow, Report
from redraft.topology.state import Place
from redraft.transactions.coordinator import Coordinator
from redraft.transactions.jobs.job_queues import JobQueues
from redraft.transactions.requests.transaction import Sharing
from tests.rules import checks, transaction_rules
from tests.support.server.harness import Client, Site, request
from tests.support.server.lost_quorum import fail_group, locks
from tests.support.server.served_cluster import ServedCluster

# The keys b, c and a are in the groups 1, 2 and 3.


def post(client: Client, text: str) -> None:
    client.send(b"".join(request(*line.split()) for line in text.split("|")))


@checks(transaction_rules.LOST_QUORUM_BLOCKS_NO_OTHERS)
@pytest.mark.parametrize(
    ("text", "steps"),
    [
        ("MULTI|DBSIZE|EXEC", 3),
        ("REDRAFT BACKUP-INSTANT", 3),
        ("EVAL return(redis.call('dbsize')) 0", 4),
        ("WATCH a b|MULTI|GET a|GET c|EXEC", 3),
        ("SUNION a b c", 2),
    ],
)
def test_group_that_fails_at_any_step_of_a_read_leaves_no_locks(text: str, steps: int) -> None:
    """As soon as the node knows that it has no leader."""
    for step in range(steps):
        with Site() as site:
            lost = fail_group(site, step)
            post(site.client(), text)
            assert lost, step
            site.node.led_by[3] = 0
            site.tick()
            assert locks(site, 1) == locks(site, 2) == [], step
            assert site.client().ask("MSET", "b", "1", "c", "2") == b"+OK\r\n"


@checks(transaction_rules.LOST_QUORUM_BLOCKS_NO_OTHERS)
@pytest.mark.parametrize("text", ["FLUSHDB", "MSET a 1 b 1", "MULTI|DBSIZE|EXEC", "MULTI|DBSIZE|INCR b|EXEC"])
def test_doomed_transaction_locks_nothing(text: str) -> None:
    """It waits for a leader, and then says that there is none."""
    with Site() as site:
        client, site.node.submitted = site.client(), []
        fail_group(site, 0)
        site.node.led_by[3] = 0
        post(client, text)
        site.tick(site.node.config.leader_wait_ms + 1)
        assert client.read().endswith(error(NO_LEADER))
        assert not [data for _group, data, _count, write in site.node.submitted if write]


def test_transaction_goes_on_when_its_group_has_a_leader_again() -> None:
    """An election is no error."""
    with Site() as site:
        client, site.node.led_by[3] = site.client(), 0
        post(client, "MSET a 1 b 1")
        site.tick()
        assert client.read() == b""
        site.node.led_by[3] = 2
        site.tick()
        client.expect(b"+OK\r\n")


def test_flush_asks_each_group_before_it_locks_all_keys() -> None:
    """A leader does not know at once that it has lost its quorum."""
    with Site() as site:
        lost = fail_group(site, 0)
        post(site.client(), "FLUSHALL")
        assert lost
        assert locks(site, 1) == locks(site, 2) == []


@checks(transaction_rules.WRITTEN_KEYS_STAY_LOCKED)
def test_transaction_that_counts_all_keys_keeps_only_those_that_it_writes() -> None:
    """The third group fails just before its vote."""
    with Site() as site:
        fail_group(site, b"PREPARE")
        post(site.client(), "MULTI|DBSIZE|GET {b}read|INCR b|EXEC")
        assert (locks(site, 1), locks(site, 2)) == ([[b"b"]], [[]])
        assert site.client().ask("MSET", "{b}read", "1", "c", "2") == b"+OK\r\n"


@pytest.mark.parametrize("text", ["GET b", "MGET b c", "MSET b 1 c 1", "RENAME b c"])
@pytest.mark.parametrize("has_replica", [True, False])
def test_error_names_the_lock_and_the_group(text: str, has_replica: bool) -> None:
    """Only a replica knows the group.  Meanwhile a waiting command locks no other key."""
    with Site() as site:
        client = site.client()
        fail_group(site, b"PREPARE")
        post(site.client(), "MSET a 1 b 1")
        site.node.led_by[3] = 0
        if not has_replica:
            del site.node.replicas[1]
        post(client, text)
        while not client.read():
            assert locks(site, 2) == []
            site.node.unix_ms += 500
            site.tick(500)
        if has_replica:
            client.expect(error(locked_for_group(3)))
        else:
            assert client.reply() in {error(SLOT_LOCKED), error(KEYS_KEPT_LOCKED)}


@pytest.mark.parametrize(("has_replica", "guesses"), [(True, True), (False, True), (False, False)])
def test_lasting_lock_fails_only_the_scripts_that_use_its_key(has_replica, guesses, monkeypatch) -> None:
    """They declare no keys, and have all had to leave the shared batches, so they wait together."""
    add = JobQueues.add_each

    def add_unshared(queues, jobs):
        for job in jobs:
            job.sharing = Sharing.APART
        add(queues, jobs)

    monkeypatch.setattr(JobQueues, "add_each", add_unshared)
    if not guesses:  # As in a queue whose guesses have cost too much.
        monkeypatch.setattr("redraft.transactions.workspace.guesses.RUNS_MAX", 0)
    with Site() as site:
        fail_group(site, b"PREPARE")
        post(site.client(), "MSET a 1 b 1")
        site.node.led_by[3] = 0
        if not has_replica:
            del site.node.replicas[1]
        clients, began_ms = (
            {site.client(): key for key in ["{b}1", "b", "{b}2", "b", "b"]},
            site.node.clock_ms,
        )
        for client, key in clients.items():
            client.sock.sendall(request("EVAL", "return redis.call('incr', ARGV[1])", "0", key))
        while not all(client.read() for client in clients):
            site.node.unix_ms += 200
            site.tick(200)
        replies = [client.reply().split()[0] for client in clients]
        assert replies == [b":1", b"-TRYAGAIN", b":1", b"-TRYAGAIN", b"-TRYAGAIN"]
        assert site.node.clock_ms - began_ms < 2 * site.node.config.capped_leader_wait_ms


def test_status_shows_the_locks_that_wait_for_a_group(monkeypatch: pytest.MonkeyPatch) -> None:
    """With their first keys."""
    with ServedCluster() as site:
        client, node = site.client(), site.cluster.nodes[1]
        steps = site.fronts[1].coordinator.steps
        monkeypatch.setattr(steps, "_submit", lambda step: step.group == 3 or node.api.submit(step))
        client.post("MSET", "a", 1, "b", 1)
        site.run(100)
        monkeypatch.setattr(node, "has_leader", lambda group: group != 3)
        (lock,), *others = (group["locks"] for group in node.api.status()["groups"])
        assert (lock["first_keys"], lock["keys"], lock["waits_for"], others) == (["b"], 1, [3], [[], []])
    row = LockRow(lock["transaction"], keys=5, first_keys=["b"], waits_for=[3])
    table = locks_table(Report(groups=[GroupRow(1, locks=[row, LockRow("2.1.1")])]))
    assert [str(cell) for column in table.columns[1:] for cell in column.cells] == [
        "1",
        "b and 4 more",
        "group 3 (no leader)",
    ]


def test_groups_differ_while_one_moves(monkeypatch: pytest.MonkeyPatch) -> None:
    """From the moment that a node learns of the move, even if the wanted voters are those of the others."""
    with ServedCluster() as site:
        node, jobs = site.cluster.nodes[1], site.fronts[1].coordinator.jobs
        monkeypatch.setattr(Coordinator, "review", lambda _coordinator: None)
        for voters, differ in ((1, 2), True), ((1, 2, 3), False):
            TopologyClient(node.context, node.requests.submit).put(Place(3, voters))
            while not node.topology.reconfiguring:
                site.run(1)
            while node.topology.reconfiguring:
                assert jobs.groups_differ
                site.run(10)
            assert jobs.groups_differ is differ
