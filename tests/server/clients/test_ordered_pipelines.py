"""A standard client's commands for any groups take effect in the order sent."""

from __future__ import annotations

import pytest

from redraft.replica.request import TRYAGAIN
from redraft.topology.slots import SLOTS
from redraft.transactions.jobs.batch import JobContext
from tests.rules import checks, request_rules
from tests.support.server.harness import Site, request
from tests.support.server.lost_quorum import fail_group
from tests.support.server.migrating import MigratingSite, slot_of
from tests.support.server.served_cluster import ServedCluster

JOB, QUEUE = "b", "c"
"""In the groups 1 and 2."""


def pipeline(*lines: str) -> bytes:
    return b"".join(request(*line.split()) for line in lines)


@pytest.mark.parametrize("is_ordered", [False, True])
def test_worker_sees_no_job_before_its_data(is_ordered: bool) -> None:
    """The leader of the job's group stalls, and the queue's group goes on."""
    with ServedCluster(ordered_pipelines=is_ordered) as served:
        cluster = served.cluster
        assert cluster.run(20_000, until=lambda: cluster.leader(1) != cluster.leader(2))
        served.run(200)
        stalled = cluster.leader(1)
        producer, worker = (served.client(node) for node in sorted(cluster.nodes.keys() - {stalled}))
        cluster.paused.add(stalled)
        producer.send(pipeline(f"HSET {JOB} data 1", f"LPUSH {QUEUE} {JOB}"))
        served.run(60)
        worker.post("LLEN", QUEUE)
        served.run(60)
        assert worker.read() == (b"" if is_ordered else b":1\r\n")
        cluster.paused.clear()
        assert [producer.next(), producer.next(), worker.next()] == [1, 1, 1]
        assert (worker.call("RPOP", QUEUE), worker.call("HLEN", JOB)) == (JOB, 1)


@checks(request_rules.ORDERED_PIPELINES)
@pytest.mark.parametrize("before", ["PING", "GET a", "SELECT 1"], ids=["plain", "fast path", "database"])
@pytest.mark.parametrize(
    ("lines", "batches"),
    [
        (["INCR b", "INCR b", "SORT c STORE c"], [(1, 2), (2, 1)]),
        (["DUMP c", "PING", "GET b"], [(2, 1), (1, 1)]),
        (["INCR b", "MULTI", "INCR c", "EXEC", "DUMP c"], [(1, 1), (2, 2)]),
    ],
    ids=["writes", "reads", "transaction"],
)
def test_later_command_waits_for_an_earlier_one_in_another_group(
    before: str, lines: list[str], batches: list[tuple[int, int]]
) -> None:
    """These commands can't share a transaction.  Neighbors in one group still share a request."""
    with Site() as site:
        client = site.client()
        client.ask(*before.split())
        site.node.held = True
        client.send(pipeline(*lines))
        for expected in batches:
            site.cycle()
            assert [(each.group, each.count) for each in site.node.waiting] == [expected]
            site.node.release()
            site.cycle()
        assert not site.node.waiting


@checks(request_rules.ORDERED_PIPELINES)
@pytest.mark.parametrize("before", ["GET a", "SELECT 1", "CLIENT NO-TOUCH ON"])
@pytest.mark.parametrize("last", ["INCRBY b 0", "STRLEN b", "GETRANGE b 0 0", "GETDEL b"])
def test_pipeline_that_keeps_changing_its_group_is_one_transaction(before: str, last: str) -> None:
    with Site() as site:
        client = site.client()
        client.ask(*before.split())
        site.node.held = True
        client.send(pipeline("INCR b", "INCR c", "INCR a", "INCR c", last))
        site.cycle()
        assert [b"PREPARE" in each.data for each in site.node.waiting] == [True] * 3
        site.node.held = False
        site.node.release()
        client.expect(b":1\r\n:1\r\n:1\r\n:2\r\n" + (b"$1\r\n1\r\n" if "GET" in last else b":1\r\n"))


@checks(request_rules.ORDERED_PIPELINES)
@pytest.mark.parametrize("before", ["GET a", "SELECT 1", "CLIENT NO-TOUCH ON"])
def test_pipelines_keep_their_order_while_the_slots_are_gathered(before: str) -> None:
    with MigratingSite(ordered_pipelines=False) as site:
        client, others = site.client(), {slot_of(QUEUE), slot_of("a")}
        client.ask(*before.split())
        for group, waiting in ((1, [[2], [1]]), (3, [[2, 1]])):
            slots = set(range(SLOTS)) - others if group == 1 else {slot_of(JOB) + 1}
            site.node.hand_over([each for each in slots if site.node.owners[each] != group], group)
            site.node.show()
            site.tick()
            site.node.held = True
            client.send(pipeline(f"SORT {QUEUE} STORE {QUEUE}", f"SET {JOB} 1"))
            for groups in waiting:
                site.cycle()
                assert [each.group for each in site.node.waiting] == groups
                site.node.release()
            client.expect(b":0\r\n+OK\r\n")


def test_only_the_first_step_waits_for_a_lost_group(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(JobContext, "review", lambda _context: None)
    with Site() as site:
        client, lost = site.client(), fail_group(site, 0)
        site.node.led_by[3] = 0
        site.tick()
        client.send(pipeline(*["GET a", "INCR b"] * 10))
        site.tick(site.node.config.leader_wait_ms + 1)
        assert not lost
        replies = [client.reply() for _ in range(20)]
        assert replies[1::2] == [b":%d\r\n" % each for each in range(1, 11)]
        assert all(each.startswith(b"-CLUSTERDOWN") for each in replies[::2])


def test_pipeline_of_one_group_stays_on_the_fast_path() -> None:
    """The setting costs it nothing."""
    with Site() as site:
        client = site.client()
        client.ask("GET", "a")
        site.node.held = True
        client.send(pipeline("INCR a", "INCR a"))
        assert [(each.is_bundle, each.count) for each in site.node.waiting] == [(True, 2)]


def test_pipeline_goes_on_after_an_error() -> None:
    """As in Redis."""
    with Site() as site:
        client = site.client()
        site.node.held = True
        client.send(pipeline("DUMP b", "INCR c"))
        site.node.held = False
        site.node.waiting.pop().complete([TRYAGAIN])
        client.expect(TRYAGAIN + b":1\r\n")


@checks(request_rules.ORDERED_PIPELINES)
@pytest.mark.parametrize(("command", "reply"), [("INCR", b":1\r\n"), ("STRLEN", b":0\r\n")])
def test_redirected_commands_keep_their_order(command: str, reply: bytes) -> None:
    """They were for one group, until a slot migrated."""
    with MigratingSite() as site:
        client, moved, kept = site.client(), site.key(1), site.key(1, 1)
        site.node.hand_over([slot_of(moved)], 2)
        client.send(pipeline(f"{command} {moved}", f"{command} {kept}"))
        site.node.held = True
        site.node.show()
        for group in (2, 1):
            site.cycle()
            assert [each.group for each in site.node.waiting] == [group]
            site.node.release()
        client.expect(reply * 2)


def test_reads_of_several_groups_after_readonly_get_their_own_replies() -> None:
    """READONLY has a scanner of its own; the port's has last seen another client's commands."""
    with Site() as site:
        writer, reader, other = site.client(), *(site.client(site.front.replica_port) for _ in range(2))
        site.node.led_by = dict.fromkeys(site.node.led_by, 2)
        site.tick()
        assert [writer.ask("SET", key, key) for key in (JOB, QUEUE)] == [b"+OK\r\n"] * 2
        assert reader.ask("READONLY") == b"+OK\r\n"
        assert other.ask("PING") == b"+PONG\r\n"
        reader.send(pipeline(f"GET {JOB}", f"GET {QUEUE}"))
        reader.expect(b"$1\r\nb\r\n$1\r\nc\r\n")


def test_groups_work_concurrently_for_a_cluster_client() -> None:
    with Site() as site:
        client, site.node.held = site.client(site.front.primary_port), True
        client.send(pipeline("INCR b", "INCR c"))
        assert [(each.group, b"PREPARE" in each.data) for each in site.node.waiting] == [
            (1, False),
            (2, False),
        ]
