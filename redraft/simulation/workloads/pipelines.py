"""Clients that send pipelines in drawn shapes, and know what every reply must be.

A client is the only one to change its keys, so a model that executes its operations in order must give the
same replies.  A refused operation is left out of the model.  After an unknown outcome, the client takes new
keys.  Its blocks and scripts also increment counters that all clients share, which causes conflicts.  No two
increments may see the same value, and those of one client must rise.
"""

from __future__ import annotations

import random
from collections import Counter
from dataclasses import dataclass, field
from functools import partial
from itertools import count, islice
from typing import NamedTuple

from redraft.commands.semantics import NEWEST
from redraft.simulation.checkers.serial_order import Commands, Model, are_alike
from redraft.simulation.workloads.clients import outcome_of
from redraft.simulation.workloads.scripts import Scripts
from redraft.simulation.workloads.single_commands import tags_of_group
from redraft.simulation.workloads.templates import ANY_TYPE, FAMILIES, filled, whole_values
from redraft.simulation.world.cluster import Cluster
from redraft.simulation.world.event_queue import MS
from redraft.simulation.world.machine import Process
from redraft.simulation.world.server import items_of
from redraft.simulation.world.violations import Checker
from redraft.tools.consistency.history import Outcome

FORMS = ("plain", "plain", "multi", "script", "script in multi", "message", "message in multi")
LENGTHS = (1, 2, 3, 4, 6, 10, 20)
PIPELINES_PER_SHAPE = 4
LISTING_SHARE = 0.04
"""The fraction of scripts that list their client's keys, for which they lock all keys."""
MESSAGE = [b"PUBLISH", b"unheard", b""]
SHARED = b"shared counter"


class _Operation(NamedTuple):
    form: str
    commands: Commands
    sent: Commands


@dataclass
class _Client:
    keys: list[bytes]
    model: Model
    reads: list[str]
    templates: list[str]
    forms: list[str]
    counters: list[bytes]
    scripts: Scripts
    lengths: tuple[int, ...]
    latest: Counter[bytes] = field(default_factory=Counter)
    """The last value that the client has given each shared counter."""
    is_certain: bool = True


class Pipelines:
    def __init__(self, cluster: Cluster, rng: random.Random) -> None:
        self.counts = Counter[str]()
        self.unanswered = 0
        self._cluster, self._rng = cluster, rng
        self._tags = [tag for group in cluster.map.groups for tag in tags_of_group(cluster, group.group_id)]
        self._active = True
        self._clients: list[_Client] = []
        self._numbers = count(10)
        self._increments = Counter[tuple[bytes, int]]()

    def start(self, clients: int) -> None:
        for _ in range(clients):
            self._take_turn(self._new_client(), PIPELINES_PER_SHAPE)

    def stop(self) -> None:
        self._active = False

    def _new_client(self) -> _Client:
        rng, number = self._rng, len(self._clients)
        tags = rng.choices(self._tags, k=rng.choice((1, 2, 4, 8)))
        keys = [b"piped%d.%d%b" % (number, at, rng.choice(tags)) for at in range(rng.choice((2, 3, 8)))]
        reads, writes = rng.choice(FAMILIES)
        client = _Client(
            keys,
            Model(keys),
            reads,
            [writes[0], *rng.sample(reads + writes + ANY_TYPE, rng.choice((0, 2, 6)))],
            rng.sample(FORMS, rng.randint(1, 4)),
            [SHARED + tag for tag in rng.sample(self._tags, rng.choice((0, 0, 1, 2)))],
            Scripts(rng, rng.choice((0.0, 0.5, 1.0, 1.0))),
            rng.choice((LENGTHS, LENGTHS[:2])),
        )
        self._clients.append(client)
        return client

    def _take_turn(self, client: _Client, turns: int) -> None:
        if not self._active:
            return
        if not (turns and client.is_certain):
            client, turns = self._new_client(), PIPELINES_PER_SHAPE
        rng, cluster = self._rng, self._cluster
        if alive := [each for each in cluster.processes if each.node.context.semantics == NEWEST]:
            templates = rng.choice([client.templates] * 4 + [client.reads])
            operations = [self._draw(client, templates) for _ in range(rng.choice(client.lengths))]
            # The first node is preferred, so that pipelines share batches.
            self._send(rng.choice((alive[0], rng.choice(alive))), client, operations, turns - 1)
        else:
            cluster.events.after(100 * MS, partial(self._take_turn, client, turns))

    def _draw(self, client: _Client, templates: list[str]) -> _Operation:
        rng, form = self._rng, self._rng.choice(client.forms)
        if form == "message":
            return _Operation(form, [MESSAGE], [MESSAGE])
        chosen = rng.choices(templates, k=1 if form == "plain" else rng.randint(1, 3))
        commands = [filled(each, client.keys, rng, self._numbers) for each in chosen]
        if form != "plain" and client.counters and templates is not client.reads:
            commands.append([b"INCR", rng.choice(client.counters)])
        if form == "script" and 0 not in self._cluster.map.group_of_slot and rng.random() < LISTING_SHARE:
            commands.insert(rng.randint(0, 1), [b"KEYS", client.keys[0].partition(b".")[0] + b".*"])
        if form == "message in multi":
            commands.insert(rng.randint(0, len(commands)), MESSAGE)
        sent = [client.scripts.call(commands)] if form.startswith("script") else commands
        return _Operation(form, commands, [[b"MULTI"], *sent, [b"EXEC"]] if form.endswith("multi") else sent)

    def _send(self, process: Process, client: _Client, operations: list[_Operation], turns: int) -> None:
        def answered(replies: list[bytes] | None) -> None:
            self.unanswered -= 1
            client.is_certain = replies is not None
            rest = iter(replies or ())
            for each in operations:
                if client.is_certain:
                    self._check_reply(client, each, list(islice(rest, len(each.sent)))[-1])
            self._cluster.events.after(self._rng.choice((1, 3 * MS)), partial(self._take_turn, client, turns))

        self.unanswered += 1
        process.server.call([words for each in operations for words in each.sent], answered)

    def _check_reply(self, client: _Client, operation: _Operation, reply: bytes) -> None:
        outcome = outcome_of(reply)
        self.counts[f"pipelined_{outcome.value}"] += 1
        if outcome is not Outcome.OK:
            client.is_certain = outcome is Outcome.FAILED
            return
        replies = items_of(reply) if operation.form.endswith("multi") else [reply]
        if operation.form.startswith("script"):
            replies = client.scripts.replies_in(replies[0])
        for words, got in zip(operation.commands, replies, strict=True):
            if words[1].startswith(SHARED):
                self._check_increment(client, words[1], int(got[1:]))
                continue
            (expected,) = [b":0\r\n"] if words == MESSAGE else client.model.execute([words])
            Checker.REPLIES.require(
                are_alike(words, got, expected), f"in a pipeline, {words} got {got!r} instead of {expected!r}"
            )

    def _check_increment(self, client: _Client, key: bytes, value: int) -> None:
        Checker.REPLIES.require(value > client.latest[key], f"a pipeline saw {key!r} go back to {value}")
        client.latest[key] = value
        self._increments[key, value] += 1

    def read_all(self) -> None:
        for client in self._clients:
            if client.is_certain:
                reads = [
                    _Operation("plain", [each], [each]) for each in whole_values(client.reads, client.keys)
                ]
                self._send(self._rng.choice(self._cluster.processes), client, reads, 0)

    def check(self) -> None:
        repeated = [increment for increment, times in self._increments.items() if times > 1]
        Checker.SERIALIZABILITY.require(not repeated, f"increments were lost: {repeated}")
