"""Clients that send pipelines in drawn shapes, and know what every reply must be.

A client is the only one to change its keys, so a model that executes its operations in order must give the
same replies.  A refused operation is left out of the model.  After an unknown outcome, the client takes new
keys.  Its blocks and scripts also increment counters that all clients share, which causes conflicts.  No two
increments may see the same value, and those of one client must rise.

Some clients also *mark* their blocks and scripts, each in a key of its own.  Meanwhile an observer reads two
marks at once, and causes conflicts by adding 0 to them.  If either operation keeps its place in the pipeline,
the later mark must not appear without the earlier.
"""

from __future__ import annotations

import random
from collections import Counter
from dataclasses import dataclass, field
from functools import partial
from itertools import count, islice

from redraft.base.limits import SHARED_OUTCOME_OPERATIONS_MAX
from redraft.commands.reply import OK, bulk
from redraft.commands.semantics import NEWEST
from redraft.simulation.checkers.serial_order import Commands, Model, are_alike
from redraft.simulation.workloads.clients import outcome_of
from redraft.simulation.workloads.loops import Loop, Loops
from redraft.simulation.workloads.scripts import Scripts
from redraft.simulation.workloads.single_commands import tags_of_group
from redraft.simulation.workloads.templates import ANY_TYPE, FAMILIES, filled, whole_values
from redraft.simulation.world.cluster import Cluster
from redraft.simulation.world.event_queue import MS
from redraft.simulation.world.machine import Process
from redraft.simulation.world.server import items_of, words_in
from redraft.simulation.world.violations import Checker
from redraft.tools.consistency.history import Outcome

FORMS = (
    *("plain", "plain", "multi", "script", "script", "script in multi", "loop", "loop in multi"),
    *("message", "message in multi", "aside", "large edit"),
)
LENGTHS = (1, 2, 3, 4, 6, 10, 20)
LONG_LENGTH, LONG_SHARE = SHARED_OUTCOME_OPERATIONS_MAX + 6, 0.02
PIPELINES_PER_SHAPE = 4
LISTING_SHARE = 0.3
"""The fraction of loops that list keys, for which they lock all keys.  This needs an owner for each slot."""
OBSERVED_SHARE = 0.5
ASIDES = ("PING", "ECHO $v", "OBJECT REFCOUNT $k")
ASIDES_ON_ALL_KEYS = ("KEYS {}*", "KEYS {}*", "DBSIZE", "RANDOMKEY")
"""Commands that need the node or all keys.  TIME would show the real clock, which no replay repeats."""
LARGE_OFFSET = b"500"
"""This makes an edit large in the runs that scale down the family of thresholds for edits."""
MESSAGE = [b"PUBLISH", b"unheard", b""]
SHARED, MARK = b"shared counter", b"mark"


@dataclass
class _Operation:
    form: str
    commands: Commands
    sent: Commands
    loop: Loop | None = None
    mark: tuple[bytes, int] | None = None
    """A key, and the value that it has at least once the operation has taken effect."""
    has_succeeded: bool = False


@dataclass
class _Client:
    prefix: bytes
    keys: list[bytes]
    large_key: bytes
    """The key of a string that a batch returns, with the rest of its pipeline, instead of editing it."""
    model: Model
    reads: list[str]
    templates: list[str]
    forms: list[str]
    counters: list[bytes]
    scripts: Scripts
    loops: Loops
    lengths: tuple[int, ...]
    mark_tags: list[bytes]
    """The hash tags of its marks, if it is observed."""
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
        self._overtaken: list[tuple[_Operation, _Operation]] = []
        """The operations that an observer has missed, each with a later one that it has seen."""
        self._may_list = 0 not in cluster.map.group_of_slot

    def start(self, clients: int) -> None:
        for _ in range(clients):
            self._take_turn(self._new_client(), PIPELINES_PER_SHAPE)

    def stop(self) -> None:
        self._active = False

    def _new_client(self) -> _Client:
        rng, prefix = self._rng, b"piped%d." % len(self._clients)
        tags = rng.choices(self._tags, k=rng.choice((1, 2, 4, 8)))
        keys = [b"%b%d%b" % (prefix, at, rng.choice(tags)) for at in range(rng.choice((2, 3, 8)))]
        reads, writes = rng.choice(FAMILIES)
        row_tag = rng.choice(tags[:1] + [b""] * self._may_list)
        loops = Loops(prefix, row_tag, keys, reads + writes, in_hash=rng.random() < 0.5)
        large_key = b"%blarge%b" % (prefix, rng.choice(tags))
        client = _Client(
            prefix,
            keys,
            large_key,
            Model([*keys, *loops.row, large_key]),
            reads,
            [writes[0], *rng.sample(reads + writes + ANY_TYPE, rng.choice((0, 2, 6)))],
            rng.sample(FORMS, rng.randint(1, 4)) + ["loop"] * (self._may_list and rng.random() < 0.3),
            [SHARED + tag for tag in rng.sample(self._tags, rng.choice((0, 0, 1, 2)))],
            Scripts(rng, rng.choice((0.0, 0.5, 1.0, 1.0))),
            loops,
            rng.choice((LENGTHS, LENGTHS, LENGTHS[:2])),
            rng.choices(self._tags, k=3) if rng.random() < OBSERVED_SHARE else [],
        )
        self._clients.append(client)
        return client

    def _take_turn(self, client: _Client, turns: int) -> None:
        if not self._active:
            return
        if not (turns and client.is_certain):
            client, turns = self._new_client(), PIPELINES_PER_SHAPE
        rng, cluster = self._rng, self._cluster
        if alive := self._upgraded():
            templates = rng.choice([client.templates] * 4 + [client.reads])
            length = LONG_LENGTH if rng.random() < LONG_SHARE else rng.choice(client.lengths)
            operations = [self._draw(client, templates, at) for at in range(length)]
            # The first node is preferred, so that pipelines share batches.
            self._send(rng.choice((alive[0], rng.choice(alive))), client, operations, turns - 1)
        else:
            cluster.events.after(100 * MS, partial(self._take_turn, client, turns))

    def _upgraded(self) -> list[Process]:
        return [each for each in self._cluster.processes if each.node.context.semantics == NEWEST]

    def _draw(self, client: _Client, templates: list[str], position: int) -> _Operation:
        rng, form, loop, mark = self._rng, self._rng.choice(client.forms), None, None
        if form == "message":
            commands = [MESSAGE]
        elif form == "large edit":
            commands = [[b"SETRANGE", client.large_key, LARGE_OFFSET, b"%d" % next(self._numbers)]]
        elif form == "aside":
            aside = rng.choice(ASIDES + ASIDES_ON_ALL_KEYS * self._may_list).format(client.prefix.decode())
            commands = [filled(aside, client.keys, rng, self._numbers)]
        elif not form.startswith("loop"):
            chosen = rng.choices(templates, k=1 if form == "plain" else rng.randint(1, 3))
            commands = [filled(each, client.keys, rng, self._numbers) for each in chosen]
            if form != "plain" and templates is not client.reads:
                commands += [[b"INCR", rng.choice(client.counters)]] if client.counters else []
                if tags := client.mark_tags:
                    key = b"%b%b%d%b" % (MARK, client.prefix, position, tags[position % len(tags)])
                    mark = key, next(self._numbers)
                    commands.append([b"SET", key, b"%d" % mark[1]])
        else:
            lists_keys = self._may_list and rng.random() < LISTING_SHARE
            if not lists_keys and (creation := client.loops.creation(client.model, self._numbers)):
                form, commands = "plain", [creation]
            else:
                loop = client.loops.draw(rng, self._numbers, lists_keys=lists_keys)
                commands = [loop.call(rng.sample(client.keys, rng.randint(0, 2)))]
        if form == "message in multi":
            commands.insert(rng.randint(0, len(commands)), MESSAGE)
        sent = [client.scripts.call(commands)] if form.startswith("script") else commands
        sent = [[b"MULTI"], *sent, [b"EXEC"]] if form.endswith("multi") else sent
        return _Operation(form, commands, sent, loop, mark)

    def _send(self, process: Process, client: _Client, operations: list[_Operation], turns: int) -> None:
        def answered(replies: list[bytes] | None) -> None:
            self.unanswered -= 1
            marked.clear()
            client.is_certain = replies is not None
            rest = iter(replies or ())
            for each in operations:
                if client.is_certain:
                    self._check_reply(client, each, list(islice(rest, len(each.sent)))[-1])
            self._cluster.events.after(self._rng.choice((1, 3 * MS)), partial(self._take_turn, client, turns))

        self.unanswered += 1
        process.server.call([words for each in operations for words in each.sent], answered)
        marked = [each for each in operations if each.mark]
        self._observe(marked)

    def _observe(self, marked: list[_Operation]) -> None:
        """Keep reading two marks of a pipeline until `marked` is empty."""
        rng, cluster = self._rng, self._cluster
        if len(marked) < 2 or not (self._active and (alive := self._upgraded())):
            return
        earlier, later = (marked[at] for at in sorted(rng.sample(range(len(marked)), 2)))
        marks = dict(each.mark for each in (earlier, later) if each.mark)
        is_ordered = cluster.config.ordered_pipelines or "script" in earlier.form + later.form

        def answered(replies: list[bytes] | None) -> None:
            self.unanswered -= 1
            if replies and outcome_of(replies[-1]) is Outcome.OK:
                self.counts["pipeline_observed"] += 1
                values = zip(words_in(replies[-1]), marks.values(), strict=True)
                if is_ordered and [int(got or 0) >= least for got, least in values] == [False, True]:
                    self._overtaken.append((earlier, later))
            cluster.events.after(rng.randrange(10 * MS), partial(self._observe, marked))

        self.unanswered += 1
        rival = [[b"MULTI"], *([b"INCRBY", key, b"0"] for key in marks), [b"EXEC"]]
        rng.choice(alive).server.call(rng.choice((rival, [[b"MGET", *marks]])), answered)

    def _check_reply(self, client: _Client, operation: _Operation, reply: bytes) -> None:
        outcome = outcome_of(reply)
        self.counts[f"pipelined_{outcome.value}"] += 1
        if outcome is not Outcome.OK:
            client.is_certain = outcome is Outcome.FAILED
            return
        operation.has_succeeded = True
        replies = items_of(reply) if operation.form.endswith("multi") else [reply]
        if operation.loop is not None:
            self.counts["pipelined_loop"] += 1
            operation.loop.check(replies[0], client.model)
            return
        if operation.form.startswith("script"):
            replies = client.scripts.replies_in(replies[0])
        for words, got in zip(operation.commands, replies, strict=True):
            if words[-1].startswith(SHARED):
                self._check_increment(client, words[1], int(got[1:]))
            elif (expected := _expected(client, words, got)) != got:
                Checker.REPLIES.require(
                    are_alike(words, got, expected),
                    f"in a pipeline, {words} got {got!r} instead of {expected!r}",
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
        for earlier, later in self._overtaken:
            Checker.SERIALIZABILITY.require(
                not earlier.has_succeeded, f"{later.mark} came before {earlier.mark}"
            )


def _expected(client: _Client, words: list[bytes], got: bytes) -> bytes:
    """Execute a command on the model.  Where the model allows several replies, prefer `got`."""
    match words:
        case [b"PUBLISH", *_]:
            return b":0\r\n"
        case [b"SET", key, _] if key.startswith(MARK):
            return OK
        case [b"ECHO", text]:
            return bulk(text)
        case [b"PING"]:
            return b"+PONG\r\n"
        case [b"DBSIZE"]:
            return max(got, *client.model.execute([words]), key=lambda reply: int(reply[1:]))
        case [b"RANDOMKEY"]:
            (name,), own = words_in(got), words_in(*client.model.execute([[b"KEYS", b"*"]]))
            is_possible = name in own if name.startswith(client.prefix) else name or not own
            return got if is_possible else b"an existing key"
    return client.model.execute([words])[0]
