"""Pipelines over several groups run in the sequencer's rounds, exactly once and with their own replies."""

from __future__ import annotations

from unittest.mock import Mock

import pytest
from msgspec import msgpack

from redraft.base.resp import encode_request
from redraft.commands.semantics import FLOOR
from redraft.node.node_api import NodeApi
from redraft.node.transport.node_messages import BatchReply, Delegate
from redraft.replica.state.receipts import Receipt
from redraft.topology.slots import SLOTS
from redraft.transactions.commit.recovery import KEPT_MS
from redraft.transactions.commit.steps import Steps
from redraft.transactions.divided import sequencing
from redraft.transactions.requests import delegation
from redraft.transactions.requests.plan import plan_requests, plan_writes
from tests.rules import checks, delegation_rules
from tests.support.server.delegations import (
    DECLINED,
    LEADER,
    ORIGIN,
    SEQUENCED,
    delegations,
    hold,
    post_all,
    reconnect,
)
from tests.support.server.served_cluster import ServedCluster

PIPELINE = ("INCR", "a"), ("GET", "a"), ("RPUSH", "b", "x", "y"), ("LPOP", "b"), ("MGET", "c", "a")
REPLIES = [1, "1", 2, "x", [None, "1"]]


@pytest.fixture
def site():
    with ServedCluster() as served:
        assert served.cluster.leader(1) == LEADER
        served.client(ORIGIN).call("DEL", "a", "b", "c")  # The origin needs a session with each group.
        served.run(1000)
        yield served


def send(site, commands=PIPELINE, proto=2):
    client = site.client(ORIGIN, proto=proto)
    site.fronts[ORIGIN].coordinator.contended.note_spanning()
    post_all(client, *commands)
    site.run(20)
    return client


def replies_of(client, commands=PIPELINE):
    return [client.next() for _ in commands]


def assert_ran_once(site):
    client = site.client(2)
    assert (client.call("GET", "a"), client.call("LRANGE", "b", 0, -1)) == ("1", ["y"])


def test_clients_keep_their_replies_and_protocols(site):
    clients = {proto: site.client(ORIGIN, proto=proto) for proto in (2, 3)}
    site.fronts[ORIGIN].coordinator.contended.note_spanning()
    with delegations(SEQUENCED):
        for proto, client in clients.items():
            post_all(
                client, ("HSET", f"{{b}}{proto}", "n", proto), ("GETDEL", "c"), ("HGETALL", f"{{b}}{proto}")
            )
        assert [clients[2].next() for _ in range(3)] == [1, None, ["n", "2"]]
        assert [clients[3].next() for _ in range(3)] == [1, None, {"n": "3"}]


def test_node_sends_its_writes_only_while_another_coordinates_too(site):
    client, other = site.client(ORIGIN), site.client(2)
    with delegations():
        assert [client.call("DEL", "a", "b") for _ in range(3)] == [0] * 3
    site.run(1000)
    other.call("MSET", "{a}1", 1, "{b}1", 1)
    with delegations(SEQUENCED):
        assert client.call("DEL", "a", "b") == 0


def test_writes_stay_at_their_node_until_all_nodes_know_rounds(site, monkeypatch):
    monkeypatch.setattr(NodeApi, "semantics", FLOOR)
    with delegations():
        assert replies_of(send(site, PIPELINE[:3]), PIPELINE[:3]) == REPLIES[:3]


@checks(delegation_rules.RECALL_BEFORE_RERUN)
@pytest.mark.parametrize(
    ("sender", "receiver", "lost"), [(ORIGIN, LEADER, Delegate), (LEADER, ORIGIN, BatchReply)]
)
def test_pipeline_runs_once_and_is_answered_if_a_message_is_lost(site, sender, receiver, lost):
    held = hold(site, sender, receiver, lambda each: isinstance(each, lost) and not held)
    client = send(site)
    assert held
    reconnect(site)
    assert replies_of(client) == REPLIES
    assert_ran_once(site)


@checks(delegation_rules.RECALL_WAITS_FOR_DECISION)
def test_pipeline_is_answered_if_the_sequencer_dies_after_the_votes(site, monkeypatch):
    commits, send_step = [], Steps.send

    def unless_first_commit(steps, group, words, *rest, **options):
        if words[0] == b"COMMIT" and steps.node.node_id == LEADER:
            commits.append(group)
        else:
            send_step(steps, group, words, *rest, **options)

    monkeypatch.setattr(Steps, "send", unless_first_commit)
    hold(site, LEADER, ORIGIN, lambda each: isinstance(each, BatchReply))
    client = send(site)
    site.run(50)
    assert commits
    site.crash(LEADER)
    assert replies_of(client) == REPLIES
    site.start(LEADER)
    assert_ran_once(site)


def test_outcome_is_unknown_once_the_groups_have_forgotten_the_replies(site, monkeypatch):
    results_of = Steps.results_of

    def after_forget(steps, transaction, groups, until):
        steps.ask_all(groups, b"FORGET", transaction)
        return results_of(steps, transaction, groups, until)

    monkeypatch.setattr(Steps, "results_of", after_forget)
    monkeypatch.setattr(delegation, "FORWARDED_REPLY_BYTES_MAX", 10)
    monkeypatch.setattr("redraft.transactions.commit.protocol.is_worth_predicting", lambda _branches: False)
    assert {str(each).split()[0] for each in replies_of(send(site))} == {"TIMEOUT"}
    assert_ran_once(site)


def test_origin_reads_large_replies_from_the_groups_which_then_forget_them(site, monkeypatch):
    monkeypatch.setattr(delegation, "FORWARDED_REPLY_BYTES_MAX", 10)
    assert replies_of(send(site)) == REPLIES
    site.run(int(2 * KEPT_MS))
    assert not any(site.cluster.nodes[LEADER].replicas[group].transactions.votes for group in (1, 2, 3))


def test_sequencer_declines_a_tracking_origin_unless_it_leads_all_groups(site, monkeypatch):
    """The origin has not heard yet that the groups have different leaders."""
    assert {site.cluster.leader(group) for group in (1, 2, 3)} != {LEADER}
    destination = delegation.Destination(1, b"b", spans_groups=True)
    monkeypatch.setattr(delegation, "destination_of", lambda *_arguments, **_options: destination)
    site.client(ORIGIN, proto=3).call("CLIENT", "TRACKING", "ON")
    with delegations(DECLINED):
        assert replies_of(send(site)) == REPLIES


def test_receipt_is_filed_under_its_own_write_after_a_bundle_of_several_clients():
    slot_map = [1] * 5000 + [2] * (SLOTS - 5000)
    requests = [encode_request([b"DEL", b"{b}%d" % number, b"{c}%d" % number]) for number in range(4)]
    branches = plan_writes(b"".join(requests), slot_map, [1] * 4, [False] * 4).by_group
    sent = Mock(session_group=1, receipt=Receipt(3, 1, 1, 1))
    message = Mock(delegation=sent, clients=1, branches=plan_requests(requests[3], 2, slot_map).by_group)
    sequencing.add_receipts(b"1.1.1", branches, [Mock(delegation=None, clients=3), message])
    assert list(msgpack.decode(branches[1].owners.receipts)) == [3]
    assert sent.refer_to.call_args.args[0].firsts == {1: 3, 2: 3}
