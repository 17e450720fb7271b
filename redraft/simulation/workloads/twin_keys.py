"""Clients that give keys of several groups one expiry time, and then use them together while they expire.

A block or a script runs the same command on each twin, and so must get the same reply from each.  Some hashes
have a twin field instead.  The replies count only while the groups' clocks are near each other.
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable, Sequence
from functools import partial
from itertools import count

from redraft.commands.gates import ONE_TIME
from redraft.commands.reply import ONE
from redraft.commands.transaction import READ_AGE_MS_MAX
from redraft.simulation.checkers.true_time import TrueTime
from redraft.simulation.workloads.clients import outcome_of
from redraft.simulation.workloads.single_commands import tags_of_group
from redraft.simulation.workloads.values import SCRIPT
from redraft.simulation.world.cluster import Cluster
from redraft.simulation.world.event_queue import MS
from redraft.simulation.world.server import items_of
from redraft.simulation.world.violations import Checker
from redraft.tools.consistency.history import Outcome

LIFE_MS = 80
ON_KEYS = (b"GET %b", b"PTTL %b", b"PEXPIRETIME %b", b"SET %b v XX KEEPTTL", b"PEXPIRE %b 30")
ON_FIELDS = (
    b"HGET %b f", b"HPTTL %b FIELDS 1 f", b"HPEXPIRETIME %b FIELDS 1 f", b"HPEXPIRE %b 30 FIELDS 1 f",
)  # fmt: skip
FORMS = ("multi", "multi", "multi", "declared", "undeclared")
USES = 6
"""How often each set of twins is used."""

Commands = list[list[bytes]]


class TwinKeys:
    def __init__(self, cluster: Cluster, rng: random.Random, true_time: TrueTime) -> None:
        self._cluster, self._rng, self._true_time = cluster, rng, true_time
        self._tags: list[bytes] = []
        self._numbers = count()
        self._mean_us = self.unanswered = 0
        self.trusts_clocks = False
        """Whether a scenario keeps the clocks near each other, although they aren't right."""
        self.forms: Sequence[str] = FORMS
        self.always_watches = False
        self.counts = Counter[str]()

    def start(self, *, mean_ms: int) -> None:
        """Start creating sets of twins, `mean_ms` apart on average."""
        cluster, self._mean_us = self._cluster, mean_ms * MS
        self._tags = [tags_of_group(cluster, group.group_id)[0] for group in cluster.map.groups]
        self._create()

    def stop(self) -> None:
        self._mean_us = 0

    def check(self) -> None:
        """Do nothing, because each reply is checked when it comes."""

    def _create(self) -> None:
        if not self._mean_us:
            return
        cluster, rng, number = self._cluster, self._rng, next(self._numbers)
        cluster.events.after(int(rng.expovariate(1 / self._mean_us)) + 1, self._create)
        if any(each.node.context.semantics < ONE_TIME for each in cluster.processes):
            return
        tags = (rng.sample(self._tags, len(self._tags)) * 3)[:3]
        keys = [b"twin%d.%d%b" % (number, *each) for each in enumerate(tags)]
        has_fields = rng.random() < 0.3 and not self.always_watches
        on_field = b"HSET %b f v lasting v", b"HPEXPIRE %%b %d FIELDS 1 f" % LIFE_MS
        templates = on_field if has_fields else (b"SET %%b v PX %d" % LIFE_MS,)
        self._call(keys, [(each % key).split() for each in templates for key in keys], lambda _replies: None)
        for _ in range(USES):
            cluster.events.after(int(rng.gauss(LIFE_MS, 12) * MS), partial(self._use, keys, has_fields))

    def _use(self, twins: list[bytes], has_fields: bool) -> None:
        if not self._mean_us:
            return
        rng, template = self._rng, self._rng.choice(ON_FIELDS if has_fields else ON_KEYS)
        keys = rng.sample(twins, 3 if template.endswith((b"30", b"30 FIELDS 1 f")) else rng.choice((2, 3)))
        commands, luck = [(template % key).split() for key in keys], 1 if has_fields else rng.random()
        if self.always_watches or 0.3 <= luck < 0.5:
            self._renew_watched(twins)
        elif luck < 0.2:
            self._send([[b"MGET", *keys]], lambda replies: self._compare(keys, items_of(replies[0])))
        elif luck < 0.3:
            all_or_none = b":0\r\n", b":%d\r\n" % len(keys)
            self._send([[b"EXISTS", *keys]], lambda replies: self._require(replies[0] in all_or_none, keys))
        else:
            self._call(keys, commands, partial(self._compare, commands))

    def _renew_watched(self, keys: list[bytes]) -> None:
        """Renew the twins unless the first has expired since WATCH."""

        def check(replies: list[bytes]) -> None:
            if replies[1] == ONE and (renewed := items_of(replies[-1]) if len(replies[-1]) > 5 else []):
                self._compare(commands, [ONE, *renewed])

        block = [[b"MULTI"], *([b"PEXPIRE", key, b"30"] for key in keys), [b"EXEC"]]
        self._send(commands := [[b"WATCH", keys[0]], [b"EXISTS", keys[0]], *block], check)

    def _call(self, keys: list[bytes], commands: Commands, then: Callable[[list[bytes]], None]) -> None:
        """Send commands in a block or a script, and pass on their replies."""
        if (form := self._rng.choice(self.forms)) == "multi":
            sent = [[b"MULTI"], *commands, [b"EXEC"]]
        else:
            declared = keys if form == "declared" else []
            words = (word for each in commands for word in (b"%d" % len(each), *each))
            sent = [[b"EVAL", SCRIPT, b"%d" % len(declared), *declared, *words]]
        self._send(sent, lambda replies: then(items_of(replies[-1])))

    def _send(self, commands: Commands, then: Callable[[list[bytes]], None]) -> None:
        events, sent_us = self._cluster.events, self._cluster.events.now_us

        def answered(replies: list[bytes] | None) -> None:
            self.unanswered -= 1
            is_prompt = events.now_us - sent_us < READ_AGE_MS_MAX * MS / 2
            if replies and is_prompt and all(outcome_of(each) is Outcome.OK for each in replies):
                then(replies)

        if nodes := self._cluster.processes:
            self.unanswered += 1
            self._rng.choice(nodes).server.call(commands, answered)

    def _compare(self, what: object, replies: list[bytes]) -> None:
        has_failed = any(outcome_of(each) is not Outcome.OK for each in replies)
        self._require(has_failed or len(set(replies)) == 1, (what, replies))

    def _require(self, is_one_time: bool, what: object) -> None:
        if self.trusts_clocks or self._true_time.keeps_clocks_together:
            self.counts["twin_keys"] += 1
            Checker.ONE_TIME.require(is_one_time, f"keys that expire together differ: {what}")
