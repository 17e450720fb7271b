"""Scenarios in which scripts and transactions publish, and nothing excuses a wrong order or a loss."""

from __future__ import annotations

from functools import partial
from itertools import permutations

from redraft.node.peers.publications import ORDER_WAIT_MS
from redraft.node.transport.client_messages import PeerAnswer
from redraft.node.transport.node_messages import BatchReply, ForwardBatch, Ordered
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


def _end(stage: Stage, nodes: range, within_ms: int) -> None:
    messages = stage.messages
    messages.stop()

    def has_all(number: int) -> bool:
        done = {at for at, each in enumerate(messages.sent) if each.places}
        return done <= messages.heard[stage.process(number)].keys()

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
