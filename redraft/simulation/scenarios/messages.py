"""Scenarios in which scripts and transactions publish, and nothing excuses a wrong order or a loss."""

from __future__ import annotations

from functools import partial
from itertools import permutations

from redraft.node.peers.publications import ORDER_WAIT_MS
from redraft.node.transport.client_messages import PeerAnswer
from redraft.node.transport.node_messages import BatchReply, ForwardBatch, Ordered
from redraft.server.pubsub.losses import SETTLE_MS_MAX
from redraft.simulation.runs.run import Shape
from redraft.simulation.scenarios.migrations import await_migrations, begin_migration
from redraft.simulation.scenarios.stage import Match, Stage, scenario
from redraft.simulation.world.violations import Checker

SPREAD = Shape(nodes=4, groups=2, front_ends=True, settings={"request_timeout_ms": 5000}, wrong_clocks={})


def _begin(stage: Stage) -> None:
    links, pairs = stage.network.links, list(permutations(stage.cluster.machines, 2))
    # No order is promised between nodes that lack a link, and the leaders are found before all links are up.
    stage.until(lambda: all(pair in links and links[pair].is_up for pair in pairs), "all links")
    stage.messages.excuses_lapses = False
    stage.messages.subscribe()
    stage.wait(20)


def _commit(stage: Stage, number: int, name: bytes = b"INCR") -> None:
    sent = stage.messages.call(stage.process(number), name)
    stage.until(lambda: sent.places, "a commit")


def _publish(stage: Stage, number: int) -> None:
    sent = stage.messages.publish(stage.process(number))
    stage.until(lambda: sent.has_succeeded, "the reply to a PUBLISH")


def _await_disconnection(stage: Stage, number: int) -> None:
    session = stage.messages.listeners[stage.process(number)].session
    has_left = stage.wait(2 * int(SETTLE_MS_MAX), lambda: not session.is_open)
    Checker.MESSAGES.require(has_left, f"the subscriber of node {number} doesn't learn of its loss")


def _end(stage: Stage, nodes: range, within_ms: int) -> None:
    messages = stage.messages
    messages.stop()

    def has_all(number: int) -> bool:
        done = {at for at, each in enumerate(messages.sent) if each.has_succeeded}
        return done <= messages.listeners[stage.process(number)].heard.keys()

    stage.until(lambda: not messages.unanswered, "the replies")
    for number in nodes:
        Checker.MESSAGES.require(
            stage.wait(within_ms, partial(has_all, number)), f"node {number} lacks messages"
        )


@scenario(SPREAD, is_swept=False)
def publishers_share_keys(stage: Stage) -> None:
    """Clients of all nodes publish, while one link after another is slow."""
    _begin(stage)
    stage.messages.start(10, think_ms=1)
    for pair in ((1, 4), (3, 2), (2, 1), (4, 3)):
        stage.wait(60)
        stage.network.block([pair])
        stage.wait(30)
        stage.reconnect()
    _end(stage, range(1, 5), 100)


@scenario(SPREAD, is_swept=False)
def first_publisher_hears_late(stage: Stage) -> None:
    """A node without a replica learns of its commit only after a later one has been published."""
    _begin(stage)
    stage.write(4)
    stage.hold(Match(BatchReply, receiver=4))
    first = stage.messages.call(stage.process(4))
    stage.await_held()
    _commit(stage, 2)
    stage.wait(50)
    stage.release()
    stage.until(lambda: first.places, "the first reply")
    _end(stage, range(1, 5), 100)


@scenario(SPREAD, is_swept=False)
def reader_precedes_publishing_script(stage: Stage) -> None:
    """A transaction reads a key after a script has read it, but before the script's write is committed."""
    _begin(stage)
    stage.hold(Match(ForwardBatch, sender=2, word=b"WRITESET"))
    script = stage.messages.call(stage.process(2), as_script=True)
    stage.await_held()
    stage.write(1)
    _commit(stage, 3, b"GET")
    stage.release()
    stage.until(lambda: script.places, "the script's commit")
    _end(stage, range(1, 5), 100)


@scenario(SPREAD, is_swept=False)
def published_keys_move(stage: Stage) -> None:
    """A message waits for a slow link while its key moves to a group whose log is shorter."""
    for _ in range(40):
        stage.write(1)
    _begin(stage)
    stage.hold(Match((Ordered, PeerAnswer), sender=3, receiver=4))
    _commit(stage, 3)
    begin_migration(stage)
    await_migrations(stage)
    _commit(stage, 2)
    stage.release()
    _end(stage, range(1, 5), 100)


@scenario(SPREAD, is_swept=False)
def publisher_hangs(stage: Stage) -> None:
    """A node hangs with its links up, and the others deliver their messages without its answers."""
    _begin(stage)
    stage.pause(4)
    _commit(stage, 1)
    _end(stage, range(1, 4), int(ORDER_WAIT_MS) + 200)


@scenario(SPREAD, is_swept=False)
def subscriber_is_cut_off_from_a_publisher(stage: Stage) -> None:
    """A node stops waiting for a subscriber's node, to which another node then sends a later message."""
    _begin(stage)
    stage.network.block([(1, 4)])
    _publish(stage, 1)
    _publish(stage, 2)
    _await_disconnection(stage, 4)
    stage.reconnect()
    _end(stage, range(1, 4), 100)


@scenario(SPREAD, is_swept=False)
def publisher_dies_after_its_commit(stage: Stage) -> None:
    """A transaction has taken effect, but its client's node never learns that."""
    _begin(stage)
    stage.write(4)
    stage.hold(Match(BatchReply, receiver=4))
    stage.messages.call(stage.process(4))
    stage.await_held()
    stage.restart(4)
    stage.release(lose=True)
    _await_disconnection(stage, 1)


@scenario(SPREAD, is_swept=False)
def first_publisher_hears_too_late(stage: Stage) -> None:
    """A node learns of its commit only after the others have given up waiting, and delivered a later one."""
    _begin(stage)
    stage.write(4)
    stage.hold(Match(BatchReply, receiver=4))
    first = stage.messages.call(stage.process(4))
    stage.await_held()
    _commit(stage, 2)
    stage.until(lambda: stage.messages.listeners[stage.process(1)].heard, "the later message")
    stage.release()
    stage.until(lambda: first.places, "the first reply")
    _await_disconnection(stage, 1)
