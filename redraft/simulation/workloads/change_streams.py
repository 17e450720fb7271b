"""Rules that record changes, with their readers and with writers of their own.

One rule lasts for the whole run, and usually covers the other workloads' keys too.  If it covers only those,
a second one records the writers' keys.  In some runs, further rules come and go, a string takes the place of
a stream for a while, or outboxes have little room.  What must hold is in
`redraft.simulation.checkers.change_history`.  In the end, all outboxes must also empty themselves.
"""

from __future__ import annotations

import math
import random
from collections import Counter
from collections.abc import Callable
from functools import partial
from itertools import count
from typing import Any

import hiredis

from redraft.simulation.checkers.change_history import ChangeHistory, Ledgers, Rule
from redraft.simulation.workloads import change_clients
from redraft.simulation.workloads.change_clients import (
    RETRY_MS,
    STREAMS,
    VALUE_BYTES,
    WATCHED,
    Call,
    Result,
    Steps,
    add_rule,
    catch_up,
    compare,
    insist,
    outcome,
    read_rest,
    stay_away,
)
from redraft.simulation.workloads.pipeline_client import DATABASES, RECORDED_DATABASE
from redraft.simulation.workloads.single_commands import tags_of_group
from redraft.simulation.world.cluster import Cluster
from redraft.simulation.world.event_queue import MS
from redraft.simulation.world.violations import Checker
from redraft.tools.consistency.history import Outcome

OWN_DATABASE, STREAM_DATABASE = 2, 3
"""Databases that no other workload uses."""
WRITERS = 2
FLUSH_SHARE = 0.05
"""The fraction of writes that are FLUSHDB, in runs whose groups own all slots."""
SHORT_LENGTH, FULL_LENGTH = 5, 1_000_000
SETTLE_MS = 20_000
POLL_MS = 2
_BLOCK = b"""if redis.call('TYPE', KEYS[1]).ok == 'stream' then
  redis.call('RENAME', KEYS[1], KEYS[2])
  redis.call('SET', KEYS[1], '')
end"""
_UNBLOCK = b"if redis.call('EXISTS', KEYS[2]) == 1 then redis.call('RENAME', KEYS[2], KEYS[1]) end"


class ChangeStreams:
    def __init__(self, cluster: Cluster, rng: random.Random, *, all_slots: bool, overflows: bool) -> None:
        """With `all_slots`, other clients may count the keys of database 0, and flush all databases."""
        self.counts = Counter[str]()
        self.unanswered = 0
        self.tags: list[bytes] = []
        """The hash tags of the keys and streams, once there is a rule."""
        self._cluster, self._rng = cluster, rng
        self._all_slots, self._overflows = all_slots, overflows
        self._ledgers = Ledgers(OWN_DATABASE if all_slots else 0)
        self._histories: list[ChangeHistory] = []
        self._mean_ms = self._clients = 0

    def start(self, *, mean_ms: int) -> None:
        """Start the clients.  Each writer pauses for `mean_ms` on average."""
        self._mean_ms, rng = mean_ms, self._rng
        lasting = self.new_history()
        self.spawn(self._follow(lasting, math.inf, blocks=rng.random() < 0.4))
        if lasting.rule.database != self._ledgers.database:
            self.spawn(self._follow(self.new_history(keys=(self._ledgers.database, WATCHED)), math.inf))
        if self._all_slots and self._cluster.config.databases == DATABASES:
            self.spawn(self._follow(self.new_history(keys=(RECORDED_DATABASE, b"")), 1))
        if rng.random() < 0.4:
            self.spawn(self._add_and_drop())
        for _ in range(WRITERS):
            self.spawn(self._keep_writing())

    def stop(self) -> None:
        self._mean_ms = 0

    def loaded_with(self, key: bytes) -> set[bytes]:
        """Return the keys that any reader has loaded in a pipeline with a key."""
        return self._ledgers.loaded_with.get(key, set())

    def settle(self) -> None:
        """Require that the outboxes empty without the help of SYNC, and compare each copy with the data."""
        if not self._histories:
            return
        self._await_clients()
        for history in self._histories:
            self.spawn(self.unblock(history.rule))
        self._await_clients()
        self._cluster.events.run(SETTLE_MS * MS, lambda: not self.pending_groups(), every_us=10 * MS)
        Checker.CHANGES.require(not self.pending_groups(), f"changes stay in groups {self.pending_groups()}")
        for history in self._histories:
            self.spawn(compare(history))
        self._await_clients()

    def check(self) -> None:
        """Do nothing, because `settle` has made the last checks."""

    def running(self) -> list[ChangeHistory]:
        """Return the histories of the rules that now owe all changes, if outboxes have room for them."""
        return [
            each for each in self._histories if not (self._overflows or each.awaits_start or each.is_dropped)
        ]

    def pending_groups(self) -> list[int]:
        """Return the groups in which some replica has undelivered changes."""
        replicas = (each for process in self._cluster.processes for each in process.node.replicas.items())
        return sorted({group for group, replica in replicas if replica.outbox.size})

    # ---- clients ----

    def new_history(
        self, tag: bytes = b"", length_max: int = FULL_LENGTH, *, keys: tuple[int, bytes] | None = None
    ) -> ChangeHistory:
        """Draw a rule, which the caller must add.  `keys` is its database and prefix."""
        rng, cluster = self._rng, self._cluster
        self.tags = self.tags or [
            each for group in cluster.map.groups for each in tags_of_group(cluster, group.group_id)
        ]
        self.counts["change_rule"] += 1
        stream = b"%b%d%b" % (STREAMS, self.counts["change_rule"], tag or rng.choice(self.tags))
        home = STREAM_DATABASE if self._all_slots else rng.choice((0, STREAM_DATABASE))
        own = self._ledgers.database, WATCHED
        database, prefix = keys or rng.choice(((0, b""), (0, b""), own))
        rule = Rule(stream, home, database, prefix, VALUE_BYTES, length_max)
        history = ChangeHistory(rule, self._ledgers, self.counts)
        history.may_jump = self._all_slots or length_max < FULL_LENGTH
        history.gaps_allowed[b"unrecorded"] = math.inf  # Any node may be behind with the topology.
        history.gaps_allowed[b"overflow"] = math.inf if self._overflows else 0
        history.gaps_allowed[b"stream-deleted"] = math.inf if self._all_slots else 0
        self._histories.append(history)
        return history

    def write(self) -> Steps[Outcome]:
        return change_clients.write(self._ledgers, self._rng, self.tags)

    def block(self, rule: Rule) -> Steps[object]:
        """Set a stream aside and put a string in its place, so that changes have to wait."""
        self.counts["block_stream"] += 1
        return insist(rule.stream_database, [b"EVAL", _BLOCK, b"2", rule.stream, rule.stream + b"aside"])

    def unblock(self, rule: Rule) -> Steps[object]:
        return insist(rule.stream_database, [b"EVAL", _UNBLOCK, b"2", rule.stream, rule.stream + b"aside"])

    def _keep_writing(self) -> Steps[None]:
        while self._mean_ms:
            if self._all_slots and self._rng.random() < FLUSH_SHARE:
                outcome((yield Call(OWN_DATABASE, [[b"FLUSHDB"]])))
            else:
                yield from self.write()
            yield self._rng.randint(0, 2 * self._mean_ms)

    def _follow(self, history: ChangeHistory, rounds: float, *, blocks: bool = False) -> Steps[None]:
        rng = self._rng
        yield from self._polling(add_rule(history), partial(read_rest, history))
        while self._mean_ms and rounds:
            rounds -= 1
            yield from catch_up(history)
            if blocks and rng.random() < 0.5:
                yield from self.block(history.rule)
                yield rng.choice((30, 100, 400))
                yield from self.unblock(history.rule)
            yield rng.randint(0, self._mean_ms)
            yield from self.write()  # SYNC is most likely to miss a write that has only just been answered.

    def _add_and_drop(self) -> Steps[None]:
        rng, history = self._rng, None
        while self._mean_ms:
            yield rng.randint(0, 2 * self._mean_ms)
            history = history or self.new_history(length_max=rng.choice((SHORT_LENGTH, FULL_LENGTH)))
            yield from self._follow(history, rng.choice((0, 0, 1, 3)))
            if not self._all_slots and rng.random() < 0.3:  # A flush would delete the group.
                yield from stay_away(history, self._follow(history, 2))
            if not self._mean_ms:
                return
            database, drop = history.rule.stream_database, [b"CHANGES", b"DROP", history.rule.stream]
            self.counts["drop_rule"] += 1
            listed, history.is_dropped = [len(self._ledgers.acknowledged)], True
            history.gaps_allowed[b"interrupted"] += 1  # The DROP may give up waiting for changes.
            poll = partial(self._write_and_list, history.rule, listed)
            if is_dropped := (yield from self._polling(_call(database, drop), poll)) == [1]:
                yield from read_rest(history)
                if not self._all_slots:
                    history.ended(listed[-1])
            # A DROP with an unknown outcome could still hit the next rule of the same stream.
            if is_dropped and self._mean_ms and rng.random() < 0.5:
                history.gaps_allowed[b"interrupted"] += 1
            else:
                yield from insist(database, drop)
                self._histories.remove(history)
                history = None

    def _write_and_list(self, rule: Rule, listed: list[int]) -> Steps[None]:
        """Add the number of acknowledged writes to `listed` if a rule is still there after them."""
        yield from self.write()
        acknowledged = len(self._ledgers.acknowledged)
        replies = yield Call(rule.stream_database, [[b"CHANGES", b"LIST"]])
        if outcome(replies) is Outcome.OK and any(rule.stream in row for row in replies[0]):
            listed.append(acknowledged)

    # ---- running clients ----

    def _polling(self, task: Steps[Result], poll: Callable[[], Steps[None]]) -> Steps[Result]:
        """Run a task as another client, and keep polling until it has ended."""
        results: list[Result] = []

        def run() -> Steps[None]:
            results.append((yield from task))

        self.spawn(run())
        for pause_ms in count(POLL_MS):
            yield from poll()
            if results:
                break
            yield pause_ms
        return results[0]

    @property
    def is_idle(self) -> bool:
        return not self._clients

    def spawn(self, client: Steps[object]) -> None:
        self._clients += 1
        self._resume(client, None)

    def _await_clients(self) -> None:
        has_ended = self._cluster.events.run(SETTLE_MS * MS, lambda: self.is_idle)
        Checker.CHANGES.require(has_ended, "a client of a change stream is still refused after all faults")

    def _resume(self, client: Steps[object], replies: list[Any] | None) -> None:
        try:
            step = client.send(replies)
        except StopIteration:
            self._clients -= 1
            return
        if isinstance(step, Call):
            self._send(client, step)
        else:
            self._cluster.events.after(step * MS, partial(self._resume, client, None))

    def _send(self, client: Steps[object], call: Call) -> None:
        if not (alive := self._cluster.processes):
            self._cluster.events.after(RETRY_MS * MS, partial(self._send, client, call))
            return

        def answered(replies: list[bytes] | None) -> None:
            self.unanswered -= 1
            if replies and call.database:
                replies = replies[1:-1]
            self._resume(client, replies and list(map(_parsed, replies)))

        commands = call.commands
        if call.database:
            commands = [[b"SELECT", b"%d" % call.database], *commands, [b"SELECT", b"0"]]
        self.unanswered += 1
        self._rng.choice(alive).server.call(commands, answered)


def _call(database: int, words: list[bytes]) -> Steps[Any]:
    return (yield Call(database, [words]))


def _parsed(reply: bytes) -> Any:
    reader = hiredis.Reader()
    reader.feed(reply)
    return reader.gets()
