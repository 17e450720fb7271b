"""When the batches of commands over several groups leave."""

from __future__ import annotations

from functools import partial

from redraft.node.requests.batch_delay import RETURN_MS_MAX
from redraft.transactions.batching.batches import (
    BATCH_BYTES_MAX,
    BUSY_MS_MAX,
    CONTENDED_BUSY_MS_MAX,
    Batches,
    RunningBatch,
)
from tests.support.server.fake_node import FakeNode
from tests.support.server.served_cluster import ServedCluster


class Queues:
    """Queues whose batches end when the test says so."""

    def __init__(self) -> None:
        self.node = FakeNode()
        self.done: dict[str, RunningBatch] = {}
        self.batches = Batches(self.node, lambda batch, done: self.done.update({"".join(batch): done}))

    def turn(self, commands: str = "", *, queue: int = 1, size: int = 1, after_ms: float = 0.0) -> list[str]:
        """Add a command for each letter; return the batches that leave."""
        before = len(self.done)
        self.node.clock_ms += after_ms
        self.node.scheduler.tick()
        for command in commands:
            self.batches.add(queue, [command], 1, size)
        self.node.timers.run(self.node.clock_ms)
        return list(self.done)[before:]


def test_batch_waits_a_moment_for_the_clients_of_the_last_one() -> None:
    """But no longer than until they are there."""
    queues = Queues()
    assert queues.turn("ab") == ["ab"]
    assert queues.turn("c") == []
    queues.done["ab"](2)
    assert queues.turn("d") == []
    assert queues.turn("e") == ["cde"]
    queues.done["cde"](3)
    assert queues.turn("f", after_ms=RETURN_MS_MAX) == ["f"]


def test_batch_without_an_answer_holds_up_its_queue_for_a_limited_time() -> None:
    """Other queues and full batches don't wait at all."""
    queues = Queues()
    queues.turn("a")
    assert queues.turn("b") == []
    assert queues.turn("c", queue=2) == ["c"]
    assert queues.turn(after_ms=BUSY_MS_MAX) == ["b"]
    assert queues.turn("def", size=BATCH_BYTES_MAX // 2) == ["de"]
    queues.turn(after_ms=BUSY_MS_MAX)
    queues.turn(after_ms=BUSY_MS_MAX)
    assert not queues.batches.queues


def test_batch_on_contended_keys_has_no_rival_while_it_makes_progress() -> None:
    queues = Queues()
    queues.turn("a")
    for command in "bcde":
        queues.done["a"].keep_turn()
        assert queues.turn(command, size=BATCH_BYTES_MAX // 2, after_ms=CONTENDED_BUSY_MS_MAX / 2) == []
    assert queues.turn(after_ms=CONTENDED_BUSY_MS_MAX) == ["bc"]
    queues.done["bc"](0)
    assert queues.turn() == ["de"]


def test_backlog_is_admitted_in_order_when_a_batch_has_room() -> None:
    queues, asked = Queues(), []

    def admit(command):
        asked.append(command)
        if command != "x":
            queues.batches.add(1, [command], 0, BATCH_BYTES_MAX // 2)

    queues.turn("a")
    queues.done["a"].keep_turn()
    for command in "bcxd":
        queues.batches.when_room(1, partial(admit, command))
    queues.turn("e")
    queues.done["a"](0)
    assert (queues.turn(), asked) == (["bc"], ["b", "c"])
    queues.done["bc"](0)
    assert queues.turn() == ["de"]


def test_slow_node_takes_smaller_batches_and_gives_them_more_time() -> None:
    queues = Queues()
    queues.turn("a")
    queues.done["a"].keep_turn()
    queues.done["a"].history.slowdown = 8
    queues.turn("bc", size=BATCH_BYTES_MAX // 4)
    assert [queues.turn(after_ms=CONTENDED_BUSY_MS_MAX) for _ in range(2)] == [[], ["b"]]


def test_write_that_follows_from_a_read_waits_for_no_tick() -> None:
    """A sole voter answers the read while it pumps, so the write comes in the middle of a flush."""
    with ServedCluster(size=1) as site:
        client, script = site.client(), "return redis.call('incr', KEYS[1])"
        client.call("EVAL", script, 1, "n")
        site.run(200)
        client.post("EVAL", script, 1, "n")
        assert client.read() == b":2\r\n"
