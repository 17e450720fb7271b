"""Races: a few clients run arbitrary transactions on the same few keys of several groups, all at once.

Each race has keys of its own and is short, so `redraft.simulation.checkers.serial_order` can try every order.
That check needs no knowledge of the commands, so races cover what lists alone can't: commands that combine
keys, shared locks, and scripts whose keys depend on what they read.  The keys stay, and are read at the end
of the run, after any number of migrations.
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from itertools import count

from redraft.commands.reply import NULL_ARRAY
from redraft.simulation.checkers.serial_order import Attempt, check_order
from redraft.simulation.workloads.clients import outcome_of
from redraft.simulation.workloads.scripts import LIBRARY, Scripts
from redraft.simulation.workloads.single_commands import tags_of_group
from redraft.simulation.workloads.templates import ANY_TYPE, FAMILIES, filled, whole_values
from redraft.simulation.world.cluster import Cluster
from redraft.simulation.world.event_queue import MS
from redraft.simulation.world.machine import Process
from redraft.simulation.world.server import Session, items_of
from redraft.tools.consistency.history import Outcome

FORMS = ("plain", "multi", "multi", "watch", "script", "pointer", "function")
"""The ways to send a transaction."""
DIVIDED_SHARE = 0.35
"""The fraction of runs whose races have only simple writes and no scripts, and so share batches."""
SCRIPTED_SHARE = 0.2
"""The fraction of runs that send such writes as scripts with declared keys, which share batches too."""
ON_ALL_KEYS = ["DBSIZE", "KEYS *", "FLUSHDB", "FLUSHALL", "SWAPDB 0 1", "SWAPDB 0 1"]
SWAP = [b"SWAPDB", b"0", b"1"]
TWINS_SHARE = 0.15
"""The fraction of transactions that a second client sends too, to the same node and in the same turn."""
TURNS = 3
"""The number of transactions that each client of a race sends."""


@dataclass
class _Race:
    prefix: bytes
    keys: list[bytes]
    """The keys.  Each has a twin whose last character is 1 instead of 0, for scripts to choose from."""
    reads: list[str]
    writes: list[str]
    forms: list[str]
    nodes: list[Process]
    attempts: list[Attempt] = field(default_factory=list)
    clients: int = 0
    is_last: bool = False

    @property
    def pointer(self) -> bytes:
        return self.keys[0] + b":pointer"

    @property
    def all_keys(self) -> list[bytes]:
        return [key[:-1] + last for key in self.keys for last in (b"0", b"1")]


class Races:
    def __init__(self, cluster: Cluster, rng: random.Random) -> None:
        self.counts = Counter[str]()
        self.unanswered = 0
        self.tags = [tag for group in cluster.map.groups for tag in tags_of_group(cluster, group.group_id)]
        self._cluster, self._rng = cluster, rng
        self._active = True
        self._has_library = False
        self._is_divided = (share := rng.random()) < DIVIDED_SHARE + SCRIPTED_SHARE
        self._is_scripted = self._is_divided and share >= DIVIDED_SHARE
        self._reader = 0 if self._is_divided else rng.randrange(3)
        """The node that gets only reads, if any.  A single write would make a whole batch take locks."""
        self._scripts = Scripts(rng, 0.9 if self._is_scripted else 0.5)
        self._races: list[_Race] = []
        self._numbers = count(10)
        """The source of unique values and of logical times."""

    def start(self, at_once: int) -> None:
        def loaded(replies: list[bytes] | None) -> None:
            self._has_library = outcome_of(replies[0] if replies else None) is Outcome.OK

        self._cluster.processes[0].server.call([[b"FUNCTION", b"LOAD", b"REPLACE", LIBRARY]], loaded)
        for _ in range(at_once * (3 if self._is_divided else 1)):
            self._begin()

    def start_on_all_keys(self) -> None:
        """Run one race whose transactions also count, flush and swap databases.  Nobody else may write."""
        self._begin()
        race = self._races[-1]
        race.writes, race.forms = race.writes[:1] * len(ON_ALL_KEYS) + ON_ALL_KEYS, ["multi", "script"]
        race.is_last = True

    @property
    def have_ended(self) -> bool:
        return not (self.unanswered or any(race.clients for race in self._races))

    def stop(self) -> None:
        self._active = False

    def _begin(self) -> None:
        """Start a race with a few commands and forms.  All of them together would seldom meet."""
        rng, alive = self._rng, self._cluster.processes
        reads, writes = rng.choice(FAMILIES)
        prefix = b"race%d:" % len(self._races)
        race = _Race(
            prefix,
            [
                b"%b%b0" % (prefix, tag)
                for tag in rng.sample(self.tags, min(rng.randint(2, 4), len(self.tags)))
            ],
            reads,
            [writes[0], *rng.sample(writes[1:] * 2 + ANY_TYPE, 0 if self._is_divided else rng.randint(0, 3))],
            ["script" if self._is_scripted else "multi"]
            if self._is_divided
            else rng.sample(FORMS, rng.randint(1, 3)),
            rng.sample(alive, min(len(alive), rng.choice((1, 2, 3, 3, 3)))),
            clients=rng.randint(3, 5),
        )
        self._races.append(race)
        for _ in range(race.clients):
            self._go_on(race, TURNS)

    def _go_on(self, race: _Race, turns: int) -> None:
        self._cluster.events.after(self._rng.choice((1, 1, 3 * MS)), partial(self._take_turn, race, turns))

    def _take_turn(self, race: _Race, turns: int) -> None:
        rng, alive = self._rng, [process for process in race.nodes if process.alive]
        if not self._active:
            return
        if not (turns and alive):
            race.clients -= 1
            if not (race.clients or race.is_last):
                self._cluster.events.after(MS if alive else 100 * MS, self._begin)
            return
        form, process = rng.choice(race.forms), rng.choice(alive)
        session = process.server.session()
        templates = rng.choice((race.reads, race.writes, race.writes, race.reads + race.writes))
        if process.number == self._reader and len(alive) > 1:
            templates = race.reads
        chosen = rng.choices(templates, k=1 if form == "plain" else rng.randint(2, 3))
        keys = race.all_keys if "pointer" in race.forms else race.keys
        if form == "pointer":
            keys = [key[:-1] + b"#" for key in race.keys]
        commands = [filled(each, keys, rng, self._numbers) for each in chosen]
        if form != "plain" and templates is race.reads and rng.random() < 0.7:
            commands = whole_values(race.reads, rng.sample(keys, len(keys)))
        if form != "plain" and 0 not in self._cluster.map.group_of_slot and rng.random() < 0.04:
            commands.append([b"KEYS", race.prefix + b"*"])  # This locks all keys.
        attempt = Attempt(commands, next(self._numbers), race.pointer if form == "pointer" else b"")

        def then() -> None:
            # Each unknown outcome multiplies the possible orders, so its client gives up.
            self._go_on(race, 0 if attempt.outcome is Outcome.UNKNOWN else turns - 1)

        if form == "watch":
            self._watch(race, session, attempt, then)
            return
        if turns > 1 and rng.random() < TWINS_SHARE:
            turns -= 1
            twin = Attempt(commands, attempt.start, attempt.pointer)
            self._send(race, process.server.session(), form, twin, lambda: None)
        self._send(race, session, form, attempt, then)

    def _watch(self, race: _Race, session: Session, attempt: Attempt, then: Callable[[], None]) -> None:
        """Watch and read some keys.  If EXEC succeeds, these reads count as part of the transaction."""
        keys = self._rng.sample(race.keys, self._rng.randint(1, 2))
        reads = whole_values(race.reads, keys)

        def answered(replies: list[bytes] | None) -> None:
            self.unanswered -= 1
            if replies is None or any(outcome_of(reply) is not Outcome.OK for reply in replies):
                session.close()
                then()
            else:
                self._send(race, session, "multi", attempt, then)
                attempt.commands, attempt.replies = reads + attempt.commands, replies[1:]

        self.unanswered += 1
        session.send([[b"WATCH", *keys], *reads], answered)

    def _send(
        self, race: _Race, session: Session, form: str, attempt: Attempt, then: Callable[[], None]
    ) -> None:
        is_function = form == "function" and self._has_library

        def answered(replies: list[bytes] | None) -> None:
            self.unanswered -= 1
            session.release()
            reply = replies[-1] if replies else None
            has_changed = form == "multi" and reply == NULL_ARRAY[2] and attempt.replies
            attempt.outcome = Outcome.FAILED if has_changed else outcome_of(reply)
            if reply is not None and attempt.outcome is Outcome.OK:
                attempt.end = next(self._numbers)
                if form in {"plain", "multi"}:
                    attempt.replies += [reply] if form == "plain" else items_of(reply)
                else:
                    attempt.replies += self._scripts.replies_in(reply, is_function=is_function)
            self.counts[f"race_{attempt.outcome.value}"] += 1
            then()

        pipeline = attempt.commands
        if form == "multi":
            pipeline = [[b"MULTI"], *pipeline, [b"EXEC"]]
        elif form != "plain":
            pipeline = [self._scripts.call(pipeline, attempt.pointer, is_function=is_function)]
        race.attempts.append(attempt)
        self.unanswered += 1
        session.send(pipeline, answered)

    def read_all(self) -> None:
        for race in self._races:
            attempt = Attempt(whole_values(race.reads, race.all_keys), next(self._numbers))
            session = self._rng.choice(self._cluster.processes).server.session()
            self._send(race, session, "multi", attempt, lambda: None)

    def check(self) -> None:
        for race in self._races:
            keys = race.all_keys
            state = [*whole_values(race.reads, keys), *([b"TTL", key] for key in keys)]
            if race.is_last:
                state += [SWAP, *state]
            check_order(race.attempts, [*keys, race.pointer], state)
