"""Scenarios that break each link in turn while groups share a leader, and check that clients are served."""

from __future__ import annotations

import re
from collections.abc import Iterator
from itertools import combinations, product
from typing import Final

from redraft.node.peers.reachability import KEPT_HEARTBEATS
from redraft.node.runtime.questions import topology_question
from redraft.raft.messages import TimeoutNow
from redraft.simulation.runs.run import Shape
from redraft.simulation.scenarios.stage import Match, Stage, scenario
from redraft.simulation.workloads.single_commands import tags_of_group
from redraft.simulation.world.violations import Checker
from redraft.topology.records import Gathering
from redraft.topology.state import SetGathering

GROUPS: Final = (1, 2, 3)
SHARED_LEADER: Final = 3
NOTICED_MS: Final = 2500
"""The time after a link has failed from which no request may fail."""


def _each_broken_link(stage: Stage) -> Iterator[tuple[int, int]]:
    """Break one link after another, in one direction or both, and yield it while it is broken."""
    first, rng = stage.process(1), stage.rng_of("links")
    share = topology_question(SetGathering(Gathering(leader=SHARED_LEADER)), lambda _reply: None)
    first.run_in_turn(lambda: first.node.requests.submit(share))
    for one, other in combinations(stage.cluster.machines, 2):
        stage.wait((KEPT_HEARTBEATS + 20) * stage.cluster.config.heartbeat_ms)
        known = [each.node.reachability.broken for each in stage.cluster.processes]
        Checker.LAYOUT.require(not any(known), "a link that works counts as broken")
        for group in GROUPS:
            stage.transfer(SHARED_LEADER, group)
        stage.network.block(rng.sample([(one, other), (other, one)], rng.randint(1, 2)))
        yield one, other
        stage.release(lose=True)
        stage.reconnect()


def _write(stage: Stage, node: int, group: int, *, is_cluster_client: bool) -> bytes:
    answers: list[list[bytes] | None] = []
    session = stage.process(node).server.session(port="primary" if is_cluster_client else "client")
    session.send([[b"DEL", b"link" + tags_of_group(stage.cluster, group)[0]]], answers.append)
    stage.until(lambda: answers, "the reply to a write")
    session.close()
    return b"".join(answers[0] or ())


def _check_clients(stage: Stage, link: tuple[int, int], *, is_cluster_client: bool) -> None:
    """Write to every group from every node, and follow one redirect at most."""
    nodes = {each.primary_port: each.node_id for each in stage.cluster.map.members}
    for node, group in product(stage.cluster.machines, GROUPS):
        reply = _write(stage, node, group, is_cluster_client=is_cluster_client)
        if moved := re.match(rb"-MOVED .*:(\d+)", reply):
            reply = _write(stage, nodes[int(moved[1])], group, is_cluster_client=True)
        Checker.LAYOUT.require(
            reply == b":0\r\n",
            f"without link {link}, a client of node {node} gets {reply!r} in group {group}",
        )


@scenario(Shape(nodes=5, groups=3, front_ends=True), is_swept=False)
def leaders_avoid_broken_links(stage: Stage) -> None:
    """Every node serves plain clients and cluster clients, whichever link is broken."""
    for link in _each_broken_link(stage):
        stage.wait(NOTICED_MS)
        _check_clients(stage, link, is_cluster_client=True)
        _check_clients(stage, link, is_cluster_client=False)


@scenario(Shape(groups=3, front_ends=True), is_swept=False)
def clients_avoid_broken_links(stage: Stage) -> None:
    """No other node takes over from a leader with a broken link, so cluster clients are sent to it."""
    for link in _each_broken_link(stage):
        stage.hold(Match(TimeoutNow))
        stage.wait(NOTICED_MS)
        _check_clients(stage, link, is_cluster_client=True)
