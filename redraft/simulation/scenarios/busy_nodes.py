"""Scenarios of busy nodes (`redraft.simulation.checkers.availability`).  Node 1 leads at first."""

from __future__ import annotations

from redraft.node.transport.link import USER_TIMEOUT_MS
from redraft.raft.messages import RequestVote
from redraft.simulation.checkers.availability import REPLACED_MS, SETTLED_MS
from redraft.simulation.runs.run import Shape
from redraft.simulation.scenarios.stage import Match, Stage, scenario

BUSY = Shape(only_busy=True)
ELECTION_MS = 1500
"""The time within which the followers of a silent leader elect a replacement."""


def _cut_off_except_keepalives(stage: Stage, number: int) -> None:
    stage.network.half_blocked.update(stage.around(number))
    stage.isolate(number)


@scenario(BUSY)
def busy_leader(stage: Stage) -> None:
    """A leader is busy for longer than an election takes."""
    stage.wait(SETTLED_MS)
    stage.keep_busy(1, ELECTION_MS)
    stage.wait(ELECTION_MS + 100)


@scenario(BUSY)
def busy_new_leader(stage: Stage) -> None:
    """A leader is busy from the moment of its election."""
    stage.wait(SETTLED_MS)
    stage.transfer(2)
    stage.keep_busy(2, ELECTION_MS)
    stage.wait(ELECTION_MS + 100)


@scenario(BUSY)
def very_busy_followers(stage: Stage) -> None:
    """Busy nodes leave their sockets unread for longer than the TCP user timeout."""
    for number in stage.cluster.machines:
        stage.keep_busy(number, USER_TIMEOUT_MS + 500)
        stage.wait(500)
    stage.wait(USER_TIMEOUT_MS)


@scenario(Shape(only_busy=True, busy_max_s=1.0))
def leader_busy_without_end(stage: Stage) -> None:
    """A leader is busy for longer than its keepalives last."""
    stage.keep_busy(1, 60_000)
    stage.wait(1500 + REPLACED_MS, lambda: stage.leads(2) or stage.leads(3))


@scenario(BUSY)
def hanging_leader(stage: Stage) -> None:
    """A leader hangs in a system call."""
    process = stage.process(1)
    process.run_in_turn(process.main_thread.hang)
    stage.leader([2, 3])


@scenario(BUSY)
def cut_off_leader_pauses(stage: Stage) -> None:
    """A partitioned leader is repeatedly busy for short periods."""
    stage.isolate(1)
    stage.hold(Match(RequestVote))
    for _ in range(8):
        stage.keep_busy(1, 200)
        stage.wait(270)


@scenario(BUSY)
def former_leader_is_busy(stage: Stage) -> None:
    """A leader steps down without its followers noticing, and then only its keepalives reach them."""
    stage.network.block([(2, 1), (3, 1)])
    stage.wait(350)
    _cut_off_except_keepalives(stage, 1)
    stage.until(lambda: not stage.replica(1).leads, "the leader to step down")
    stage.keep_busy(1, 60_000)
    stage.leader([2, 3])


@scenario(Shape(only_busy=True, settings={"read_mode": "lease"}))
def replaced_leader_hears_keepalives(stage: Stage) -> None:
    """A client reads from a deposed leader that has received only keepalives since it was replaced."""
    _cut_off_except_keepalives(stage, 1)
    stage.hold(Match(RequestVote, group=0))
    stage.pause(1)
    stage.write(stage.leader([2, 3]))
    for number in (2, 3):
        stage.keep_busy(number, 1000)
    stage.wait(400)
    stage.process(1).resume()
    stage.wait(5)
    stage.read(1)


@scenario(BUSY)
def transfer_to_busy_node(stage: Stage) -> None:
    """A node becomes busy just as leadership is being transferred to it."""
    stage.wait(SETTLED_MS)
    stage.keep_busy(2, ELECTION_MS)
    stage.begin_transfer(2)
    stage.wait(ELECTION_MS + 100)


@scenario(BUSY)
def preferred_leader_is_busy(stage: Stage) -> None:
    """A group's preferred leader is busy while another node leads."""
    stage.wait(500)  # A new node says that it lags until it has first measured, and is then offered nothing.
    stage.transfer(2)
    stage.wait(100)
    stage.keep_busy(1, 6000)
    stage.wait(6000)


@scenario(BUSY)
def long_write(stage: Stage) -> None:
    """All replicas execute a log entry that takes about a second."""
    stage.wait(500)
    stage.clients.send_long_command(1, 1000, write=True)
    stage.wait(3200)
