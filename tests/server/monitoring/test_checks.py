"""A node's own readiness, and whether it is safe to stop, in a cluster in memory."""

from functools import partial

import pytest

from redraft.base.checks import Check, StopStep, Verdict, verdict_of_machine
from redraft.node.peers.sickness import Sickness
from redraft.server.monitoring.checks import LINKING_MS, SURVEY_MS, Checks
from redraft.topology.state import Place
from tests.support.node.cluster_in_memory import Cluster, leave_room

PASSES = Verdict()
SET = (b"SET", b"b", b"1")  # in group 1


class Checked(Cluster):
    def start(self, number):
        node = super().start(number)
        vars(self).setdefault("checks", {})[number] = Checks(node)
        return node

    def check(self, number, check, each_tick=lambda: None):
        verdicts = []

        def is_answered():
            each_tick()
            self.checks[number].note_applied_log()
            return bool(verdicts)

        self.checks[number].ask(check, verdicts.append)
        assert self.run(SURVEY_MS + 40, until=is_answered)
        (verdict,) = verdicts
        return verdict

    def unready(self):
        reasons = {number: self.check(number, Check.NODE).reason for number in sorted(self.nodes)}
        return {number: reason for number, reason in reasons.items() if reason}

    def safety(self, number):
        return self.check(number, Check.SAFE_TO_STOP)

    def place(self, placements):
        for group, voters in placements.items():
            self.change(1, Place(group, voters))
        self.run(5000)


@pytest.fixture
def never_sick(monkeypatch):
    """Lets a stuck disk stand for a node that is merely behind."""
    monkeypatch.setattr(Sickness, "judge", lambda _self: None)


def elected(**arguments):
    cluster = Checked(**arguments)
    cluster.elect()
    cluster.run(200)
    return cluster


def test_a_group_without_a_majority_leaves_the_nodes_ready_even_one_that_restarts():
    cluster = elected(size=5, groups=2)
    cluster.place({1: (1, 2, 3), 2: (3, 4, 5)})
    cluster.crash(4)
    cluster.crash(5)
    cluster.run(4000)
    assert "no leader" in cluster.check(1, Check.CLUSTER).reason
    assert cluster.unready() == {}
    cluster.crash(3)
    cluster.start(3)
    assert "group" in cluster.check(3, Check.NODE).reason
    cluster.run(LINKING_MS)
    assert cluster.unready() == {}
    assert cluster.safety(3) == Verdict(
        "the topology group and group 2 would have no majority (nodes 4 and 5: no answer)"
    )


@pytest.mark.slow
@pytest.mark.usefixtures("never_sick")
def test_a_node_has_to_catch_up_in_a_group_whose_majority_returns():
    cluster = elected(size=5, groups=2)
    cluster.place({1: (3, 4, 5), 2: (1, 2, 3)})
    cluster.crash(3)
    cluster.call(4, SET, write=True)
    cluster.crash(4)
    cluster.crash(5)
    cluster.start(3)
    cluster.run(2 * LINKING_MS)
    assert cluster.check(3, Check.NODE) == PASSES
    cluster.disks[3].stuck = True
    cluster.start(4)
    cluster.start(5)
    cluster.run(LINKING_MS)
    assert "group 1" in cluster.check(3, Check.NODE).reason
    cluster.disks[3].stuck = False
    cluster.run(LINKING_MS)
    assert cluster.unready() == {}


@pytest.mark.usefixtures("never_sick")
def test_a_restarted_node_is_ready_and_relied_on_only_when_it_has_caught_up():
    cluster = elected()
    cluster.crash(3)
    cluster.call(1, SET, write=True)
    assert "(node 3: no answer)" in cluster.safety(1).reason
    cluster.disks[3].stuck = True
    cluster.start(3)
    cluster.run(2 * LINKING_MS)
    assert cluster.unready().keys() == {3}
    assert cluster.unready()[3].startswith("the node has not caught up in ")
    assert cluster.safety(1).reason.endswith("group 1 would have no majority (node 3: not caught up)")
    assert cluster.safety(3) == PASSES
    cluster.disks[3].stuck = False
    cluster.run(1000)
    assert (cluster.unready(), cluster.safety(1)) == ({}, PASSES)


def test_a_leader_that_answers_late_still_sets_the_target():
    cluster = elected()
    leader = cluster.leader()
    behind = next(number for number in cluster.nodes if number != leader)
    link, verdicts = cluster.links[leader, behind], []
    link.send = lambda _group, _message: None  # as good as stuck in a long queue
    cluster.call(leader, SET, write=True)
    node, checks = cluster.nodes[behind], cluster.checks[behind]
    checks.ask(Check.NODE, verdicts.append)
    cluster.run(0.6 * SURVEY_MS)
    for peer in cluster.nodes.keys() - {behind}:
        cluster.nodes[peer].progress.ask()
        node.progress.on_reply(peer, 0, cluster.nodes[peer].progress.replies[peer])
    assert cluster.run(SURVEY_MS, until=lambda: bool(verdicts))
    assert "group 1" in verdicts[0].reason


def test_the_time_to_load_the_data_is_not_time_spent_looking_for_peers():
    cluster = elected(size=5, groups=2)
    cluster.place({1: (1, 2, 3), 2: (3, 4, 5)})
    cluster.partition(3, 4)
    cluster.partition(3, 5)
    cluster.crash(3)
    cluster.start(3).context.started_ms -= LINKING_MS
    cluster.run(2000)
    assert "group 2" in cluster.check(3, Check.NODE).reason


@pytest.mark.parametrize("check", [Check.NODE, Check.SAFE_TO_STOP])
def test_checks_pass_while_writes_go_on(check):
    cluster = elected()
    for number in cluster.nodes:
        assert cluster.check(number, check, lambda: cluster.ask(1, SET, write=True)) == PASSES


@pytest.mark.parametrize("cut", [Cluster.partition, Cluster.silence])
def test_a_node_that_is_cut_off_is_not_ready_and_no_old_answer_of_it_counts(cut):
    cluster = elected()
    assert (cluster.unready(), cluster.safety(1)) == ({}, PASSES)
    cut(cluster, 1, 3)
    cut(cluster, 2, 3)
    assert "node 3: no answer" in cluster.safety(1).reason
    cluster.run(4000)
    assert cluster.unready().keys() == {3}
    assert "cut off" in cluster.unready()[3]


def test_an_election_makes_nobody_unready():
    cluster = elected()
    assert cluster.unready() == {}
    cluster.crash(cluster.leader())
    verdicts = []
    for number in cluster.nodes:
        cluster.checks[number].ask(Check.NODE, verdicts.append)
    assert (cluster.leader(), verdicts) == (0, [PASSES, PASSES])


def test_a_full_node_is_unready_only_while_most_nodes_have_room():
    cluster = elected()
    for number, unready in (3, {3: "the node's disk is full"}), (2, {}), (1, {}):
        cluster.disks[number].full = True
        cluster.run(LINKING_MS)
        assert cluster.unready() == unready
        assert "can't write" in cluster.safety(1).reason


def test_a_short_node_does_not_count_unless_writes_are_denied_anyway():
    cluster = elected()
    leave_room(cluster.nodes[3], 0)
    cluster.run(200)
    assert "no room on its disk" in cluster.safety(1).reason
    assert cluster.safety(3) == PASSES
    leave_room(cluster.nodes[2], 0)
    cluster.run(200)
    assert [cluster.safety(number) for number in (1, 2, 3)] == [PASSES] * 3


@pytest.mark.parametrize("keeps_serving", [False, True])
def test_a_node_that_stops_does_not_count(keeps_serving):
    cluster = elected()
    cluster.nodes[3].hand_over(keeps_serving=keeps_serving)
    cluster.run(200)
    assert cluster.unready() == {3: "the node is stopping"}
    assert "(node 3: stopping)" in cluster.safety(1).reason
    assert cluster.safety(3) == PASSES


@pytest.mark.parametrize("cut", [Cluster.partition, Cluster.silence])
def test_the_others_must_reach_each_other_now(cut):
    cluster = elected()
    assert cluster.safety(3) == PASSES
    cut(cluster, 1, 2)
    assert cluster.safety(3) == Verdict(
        "the topology group and group 1 would have no majority (nodes 1 and 2: no link to each other)"
    )
    cluster.disconnect(1, 2)
    cluster.cut.clear()
    cluster.connect(1, 2)
    assert cluster.safety(3) == PASSES


def test_a_majority_of_the_others_with_all_its_links_is_enough():
    cluster = elected(size=5)
    cluster.place({1: (1, 2, 3, 4, 5)})
    cluster.partition(1, 2)
    cluster.run(3000)
    assert cluster.safety(5) == PASSES
    cluster.partition(3, 4)
    cluster.run(3000)
    assert "nodes 1 and 2: no link to each other; nodes 3 and 4: no link" in cluster.safety(5).reason


@pytest.mark.parametrize("size", [1, 2])
def test_too_few_voters_are_a_final_verdict(size):
    cluster = elected(size=size)
    reason = "there are too few voters elsewhere for a majority of the topology group and group 1"
    assert (cluster.unready(), cluster.safety(1)) == ({}, Verdict(reason, is_final=True))


def test_what_may_pass_goes_before_what_is_final():
    cluster = elected(groups=2)
    cluster.place({2: (1,)})
    assert (cluster.safety(1).is_final, cluster.safety(2)) == (True, PASSES)
    cluster.crash(3)
    assert not cluster.safety(1).is_final
    final, waits = Verdict("never", is_final=True), Verdict("later")
    assert verdict_of_machine({0: final, 1: PASSES}) == Verdict("process 0: never", is_final=True)
    assert verdict_of_machine({0: final, 1: waits, 2: waits}) == Verdict("processes 1 and 2: later")


@pytest.mark.slow
@pytest.mark.usefixtures("never_sick")
def test_a_node_that_replaces_a_dead_one_is_ready_once_it_votes():
    cluster = elected(size=5)
    cluster.place({1: (1, 2, 3)})
    cluster.crash(3)
    new = cluster.join(1)
    cluster.run(3000)
    cluster.disks[new].stuck = True
    cluster.change(1, Place(1, (1, 2, new)))
    cluster.run(LINKING_MS)
    assert "group 1" in cluster.check(new, Check.NODE).reason
    cluster.disks[new].stuck = False
    cluster.run(LINKING_MS)
    assert cluster.unready() == {}


def test_probes_share_a_survey_and_a_ready_node_asks_nobody():
    cluster = elected()
    assert cluster.unready() == {}
    checks, verdicts, link = cluster.checks[1], [], cluster.links[1, 2]
    checks.ask(Check.NODE, verdicts.append)
    cluster.nodes[1].flush()
    assert (verdicts, list(link.queue)) == ([PASSES], [])
    for _ in range(50):
        checks.ask(Check.SAFE_TO_STOP, verdicts.append)
    cluster.nodes[1].flush()
    assert len(link.queue) == 1
    assert (cluster.safety(1), verdicts) == (PASSES, [PASSES] * 51)


def test_reservation_uses_no_answer_that_was_asked_for_before_it():
    """Both nodes have answered each other's check when they reserve, and later messages are delayed."""
    cluster, verdicts = elected(), {}
    for number in (1, 2):
        cluster.checks[number].ask(Check.SAFE_TO_STOP, lambda _verdict: None)
        cluster.nodes[number].flush()
    held = {}
    for asker, peer in (1, 2), (2, 1):
        held[asker] = peer, cluster.nodes[peer].progress._own()
    for number, (peer, reply) in held.items():
        cluster.checks[number].ask(
            Check.SAFE_TO_STOP, partial(verdicts.__setitem__, number), StopStep.RESERVE
        )
        cluster.nodes[number].progress.on_reply(peer, 0, reply)
    cluster.silence(1, 2)
    assert cluster.run(SURVEY_MS + 40, until=lambda: len(verdicts) == 2)
    assert PASSES not in verdicts.values()
