"""Scenarios of reads, leases, and requests that are sent again.  Node 1 leads at first."""

from __future__ import annotations

from collections.abc import Callable

from redraft.node.transport.node_messages import ForwardBatch
from redraft.raft.messages import AppendEntries, AppendReply, Ping, Pong, RequestVote, TimeoutNow
from redraft.simulation.runs.run import Shape
from redraft.simulation.scenarios.stage import Match, Stage, scenario
from redraft.simulation.workloads.caches import SMALL_CACHE
from redraft.simulation.world.event_queue import MS

LEASES = Shape(settings={"read_mode": "lease"})
UNNOTICED_US = (200_000, 200_000)
"""The delay before nodes notice a broken link, chosen to outlast the leader's lease."""
LONG_TIMEOUT_MS = 1500

# ---- reads ----


@scenario(Shape())
def lagging_follower(stage: Stage) -> None:
    """A client reads from a follower that lacks an acknowledged write."""
    stage.hold(Match(AppendEntries, receiver=3))
    stage.write(1)
    stage.read(3)
    stage.release()


@scenario(Shape())
def new_leader_is_read(stage: Stage) -> None:
    """A client reads from a new leader that doesn't yet know that the last write is committed."""
    stage.wait(50)
    index = stage.replica(1).raft.last_index
    stage.hold(Match(AppendEntries, sender=1, group=1, where=lambda message: message.commit_index > index))
    stage.write(1)
    stage.cluster.kill(1, power=False)
    stage.hold(Match(AppendReply, group=1))
    stage.until(lambda: stage.cluster.leader(1), "an election")
    stage.read(stage.cluster.leader(1))
    stage.wait(50)
    stage.release()


@scenario(LEASES)
def paused_leader(stage: Stage) -> None:
    """A client reads from a leader as it resumes from a pause during which it was replaced."""
    stage.await_sent(Match(Pong, receiver=1))
    stage.wait(2)
    stage.isolate(1)
    stage.pause(1)
    stage.write(stage.leader([2, 3]))
    stage.read(1)
    stage.process(1).resume()
    stage.wait(10)


def _give_up_transfer(stage: Stage) -> None:
    stage.hold(Match(TimeoutNow, group=1))
    stage.begin_transfer(2)
    stage.await_held()
    stage.leader([1])


def _take_over_unheard(stage: Stage) -> None:
    stage.network.block([(2, 1), (3, 1)])
    stage.release_only(TimeoutNow)
    stage.write(stage.leader([2, 3]))
    stage.read(1)


@scenario(LEASES)
def late_transfer(stage: Stage) -> None:
    """A leadership transfer succeeds after the leader has abandoned it.

    A client then reads from the old leader, which is unaware of the change.
    """
    _give_up_transfer(stage)
    _take_over_unheard(stage)


@scenario(Shape())
def late_answers_to_round(stage: Stage) -> None:
    """A client reads from a deposed leader, which then gets delayed replies to an earlier heartbeat round."""
    _give_up_transfer(stage)
    stage.hold(Match(Pong, receiver=1))
    stage.await_sent(Match(Ping, sender=1))
    stage.wait(3)
    _take_over_unheard(stage)
    stage.release()
    stage.wait(10)


def _campaign_during_lease(stage: Stage, disturb_voter: Callable[[], object]) -> None:
    """Have node 3 ask for node 2's vote just after node 2 loses contact with a leader that holds a lease."""
    appends = stage.record(Match(AppendEntries, receiver=2, group=1))
    requests = stage.record(Match(RequestVote, sender=3, group=1))
    stage.write(1)
    stage.wait(50)
    stage.network.block([(1, 3), (3, 1)])
    stage.hold(Match(RequestVote, sender=3, receiver=2, group=1))
    for _ in range(5):  # Resend an old append to node 2 now and then.  Its last contact is by heartbeat only.
        stage.network.deliver_late(stage.network.links[1, 2], appends[-1])
        stage.wait(180)
        if requests:
            break
    stage.isolate(1)
    disturb_voter()
    stage.wait(25)
    stage.release()
    if stage.wait(50, lambda: stage.leads(3)):
        stage.write(3)
    stage.read(1)


@scenario(LEASES)
def campaign_after_broken_link(stage: Stage) -> None:
    """During a lease, a candidate requests the vote of a node whose link to the leader just broke."""

    def break_link() -> None:
        stage.network.break_link(1, 2, UNNOTICED_US)
        stage.process(2).peers.link_down(stage.network.links[2, 1])

    _campaign_during_lease(stage, break_link)


@scenario(LEASES)
def campaign_after_restart(stage: Stage) -> None:
    """During a leader's lease, a candidate requests the vote of a node that has just restarted."""

    def restart() -> None:
        stage.network.break_link(1, 2, UNNOTICED_US)
        stage.restart(2)

    _campaign_during_lease(stage, restart)


def _restart_with(stage: Stage, number: int, **settings: object) -> None:
    stage.cluster.machines[number].settings = settings
    stage.restart(number)


def _lead_with(stage: Stage, **settings: object) -> None:
    """Restart node 1 with other settings, and let it lead again."""
    _restart_with(stage, 1, **settings)
    while not stage.leads(1):
        stage.transfer(1)
    stage.write(1)
    stage.await_sent(Match(Pong, receiver=1))
    stage.wait(2)


def _replace_unheard(stage: Stage) -> None:
    stage.write(stage.leader([2, 3]))
    stage.read(1)


@scenario(LEASES)
def leader_has_longer_timeout(stage: Stage) -> None:
    """A leader is cut off, and its followers replace it long before its own election timeout."""
    _lead_with(stage, election_timeout_ms=LONG_TIMEOUT_MS)
    stage.isolate(1)
    _replace_unheard(stage)


@scenario(Shape())
def only_leader_has_leases(stage: Stage) -> None:
    """Followers without leases lose their links to a leader with leases, and replace it at once."""
    _lead_with(stage, read_mode="lease")
    stage.isolate(1)
    for follower in (2, 3):
        stage.network.break_link(1, follower, UNNOTICED_US)
        stage.process(follower).peers.link_down(stage.network.links[follower, 1])
    _replace_unheard(stage)


@scenario(Shape(settings={"read_mode": "lease", "election_timeout_ms": LONG_TIMEOUT_MS}))
def followers_restart_with_shorter_timeout(stage: Stage) -> None:
    """During a leader's long lease, its followers restart twice with a short timeout and without leases."""
    stage.write(1)
    stage.isolate(1)
    for follower in (2, 3):
        stage.network.break_link(1, follower, (LONG_TIMEOUT_MS * MS, LONG_TIMEOUT_MS * MS))
    for follower in (2, 3, 2, 3):
        _restart_with(stage, follower, election_timeout_ms=200, read_mode="index")
        stage.wait(20)
    _replace_unheard(stage)


# ---- writes ----


@scenario(Shape())
def lost_replies(stage: Stage) -> None:
    """The replies to two forwarded writes are lost.  One is resent on a new link, and the other times out."""
    stage.hold(Match(AppendReply, group=1))
    stage.clients.write(1, 3)
    stage.wait(10)
    stage.link(1, 3)
    stage.await_sent(Match(ForwardBatch, sender=3, group=1))
    stage.wait(10)
    stage.release()
    stage.write(3)
    stage.network.block([(1, 3)])
    stage.write(3)


@scenario(Shape())
def leader_without_quorum(stage: Stage) -> None:
    """A write waits for a quorum until the request times out."""
    stage.isolate(1)
    stage.clients.write(1, 1)
    stage.wait(stage.cluster.config.request_timeout_ms + 100)


@scenario(Shape())
def late_request(stage: Stage) -> None:
    """A delayed request reaches a leader after an interim leader has already executed a retry of it."""
    stage.clients.write(1, 3)
    stage.stall_at(Match(ForwardBatch, sender=3, group=1))
    stage.transfer(2)
    stage.write(3)
    stage.write(3)
    stage.transfer(1)
    stage.reconnect()
    stage.wait(20)


@scenario(Shape())
def clients_share_batches(stage: Stage) -> None:
    """Several clients of a node write at the same time."""
    for _ in range(3):
        for _ in range(4):
            stage.clients.write(1, 2)
        stage.wait(20)


@scenario(Shape(settings=SMALL_CACHE), is_swept=False)
def congested_cache(stage: Stage) -> None:
    """Links are often too congested for leaders to send the invalidations for client-side caches."""
    stage.caches.start(mean_ms=2, congestions=(0.9,))
    stage.wait(600)
