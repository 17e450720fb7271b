"""Clients that set an expiry time with each command that can, and hold what they read against true time.

A client may move its key to another group.  The keys live far longer than a run, so PTTL shows what a key has
lost or gained, and PEXPIRETIME whether its expiry time has moved.
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from itertools import count

from redraft.commands.semantics import NEWEST
from redraft.replica.group_clock import GAIN
from redraft.simulation.checkers.true_time import TrueTime
from redraft.simulation.workloads.clients import outcome_of
from redraft.simulation.workloads.single_commands import tags_of_group
from redraft.simulation.world.clock import EPOCH_MS
from redraft.simulation.world.cluster import Cluster
from redraft.simulation.world.event_queue import MS
from redraft.simulation.world.server import words_in
from redraft.simulation.world.violations import Checker
from redraft.tools.consistency.history import Outcome
from redraft.tools.verify.locks import MARGIN_S

LIFE_S = 100
ON_KEYS = (
    "SET {key} v EX {s}", "SET {key} v PX {ms}", "SET {key} v EXAT {at_s}", "SET {key} v PXAT {at_ms}",
    "SETEX {key} {s} v", "PSETEX {key} {ms} v", "EXPIRE {key} {s}", "PEXPIRE {key} {ms}",
    "EXPIREAT {key} {at_s}", "PEXPIREAT {key} {at_ms}", "GETEX {key} EX {s}", "GETEX {key} PXAT {at_ms}",
    "MSETEX 2 {other} v {key} v EX {s}", "MSETEX 2 {key} v {other} v PX {ms}",
    "MSETEX 2 {other} v {key} v PXAT {at_ms}", "RESTORE {key} {ms} {dump} REPLACE",
    "RESTORE {key} {at_ms} {dump} REPLACE ABSTTL",
)  # fmt: skip
ON_FIELDS = (
    "HEXPIRE {key} {s} FIELDS 1 f", "HPEXPIRE {key} {ms} FIELDS 1 f", "HEXPIREAT {key} {at_s} FIELDS 1 f",
    "HPEXPIREAT {key} {at_ms} FIELDS 1 f", "HSETEX {key} EX {s} FIELDS 1 f v",
    "HSETEX {key} PXAT {at_ms} FIELDS 1 f v", "HGETEX {key} PX {ms} FIELDS 1 f",
    "HGETEX {key} EXAT {at_s} FIELDS 1 f",
)  # fmt: skip
SCRIPT = b"redis.call('EXISTS', ARGV[1]) return redis.call(unpack(ARGV, 2))"
"""The command runs after a read in what may be another group."""
READS = 3


@dataclass
class _Expiry:
    key: bytes
    is_field: bool
    is_relative: bool
    least_ms: float
    """The earliest true time at which the key may expire."""
    most_ms: float = 0
    shown_ms: int = 0
    """The expiry time that the key must show, once that is known."""


class ExpiryTimes:
    def __init__(self, cluster: Cluster, rng: random.Random, true_time: TrueTime) -> None:
        self._cluster, self._rng, self._true_time = cluster, rng, true_time
        self._tags: list[bytes] = []
        self._numbers = count()
        self._expiries: list[_Expiry] = []
        self._mean_us = self.unanswered = 0
        self.counts = Counter[str]()

    def start(self, *, mean_ms: int) -> None:
        """Start setting and reading expiry times, `mean_ms` apart on average."""
        cluster, self._mean_us = self._cluster, mean_ms * MS
        self._tags = [tags_of_group(cluster, group.group_id)[0] for group in cluster.map.groups]
        self._act()

    def stop(self) -> None:
        self._mean_us = 0

    def read_all(self) -> None:
        for each in self._expiries:
            self._read(each)

    def check(self) -> None:
        """Do nothing, because each reply is checked when it comes."""

    def _act(self) -> None:
        if self._mean_us:
            rng = self._rng
            self._cluster.events.after(int(rng.expovariate(1 / self._mean_us)) + 1, self._act)
            if self._expiries and rng.randrange(1 + READS):
                self._read(rng.choice(self._expiries))
            elif self._expiries and rng.random() < 0.3:
                self._move(self._expiries.pop(rng.randrange(len(self._expiries))))
            else:
                self._create(rng.choice(ON_KEYS + ON_FIELDS))

    def _new_key(self) -> bytes:
        return b"expiry%d%b" % (next(self._numbers), self._rng.choice(self._tags))

    def _call(
        self,
        commands: list[list[bytes]],
        then: Callable[[list[bytes], float], None],
        needed: _Expiry | None = None,
    ) -> None:
        """Send a pipeline.  If all of it succeeds, pass on each reply's last word and the true time.

        If it `needed` a key that is no longer protected when the replies come, they may be errors.
        """
        if not (nodes := [each for each in self._cluster.processes if each.node.context.semantics == NEWEST]):
            return
        process = self._rng.choice(nodes)

        def answered(replies: list[bytes] | None) -> None:
            self.unanswered -= 1
            if needed is not None and not self._is_protected(needed):
                return
            if replies and all(outcome_of(each) is Outcome.OK for each in replies):
                then([words_in(each)[-1] for each in replies], self._true_time.now_ms(process))

        self.unanswered += 1
        process.server.call(commands, answered)

    def _create(self, template: str) -> None:
        key = self._new_key()
        creation = [b"HSET", key, b"f", b"v"] if template in ON_FIELDS else [b"SET", key, b"v"]
        self._call([creation, [b"DUMP", key]], partial(self._set, template, key))

    def _set(self, template: str, key: bytes, replies: list[bytes], now_ms: float) -> None:
        at_s, other, is_relative = int(now_ms / 1000) + LIFE_S, self._new_key(), "{at_" not in template
        values = {"s": LIFE_S, "ms": 1000 * LIFE_S, "at_s": at_s, "at_ms": 1000 * at_s}
        words = {"{key}": key, "{other}": other, "{dump}": replies[-1]}
        command = [words.get(each) or each.format(**values).encode() for each in template.split()]
        if self._rng.random() < 0.3:
            command = [b"EVAL", SCRIPT, b"0", other, *command]
        sent_ms = EPOCH_MS + self._cluster.events.now_us / MS

        def done(_replies: list[bytes], answered_ms: float) -> None:
            self.counts["expiry_time"] += 1
            expiry = _Expiry(key, template in ON_FIELDS, is_relative, 1000 * at_s, 1000 * at_s, 1000 * at_s)
            if is_relative:
                expiry.least_ms, expiry.most_ms = sent_ms + 1000 * LIFE_S, answered_ms + 1000 * LIFE_S
                expiry.shown_ms = 0
            self._expiries.append(expiry)

        self._call([command], done)

    def _move(self, expiry: _Expiry) -> None:
        source, expiry.key = expiry.key, self._new_key()
        command = [self._rng.choice((b"RENAME", b"COPY")), source, expiry.key]
        if self._is_protected(expiry):
            self._call([command], lambda _replies, _now_ms: self._expiries.append(expiry), expiry)

    def _is_protected(self, expiry: _Expiry) -> bool:
        """Return whether the key must last its time.  A Unix time means nothing while the clocks jump."""
        true_time = self._true_time
        return true_time.protects_locks if expiry.is_relative else true_time.keeps_expiry_times

    def _read(self, expiry: _Expiry) -> None:
        prefix, rest = (b"H", [b"FIELDS", b"1", b"f"]) if expiry.is_field else (b"", [])
        commands = [[prefix + name, expiry.key, *rest] for name in (b"PTTL", b"PEXPIRETIME")]
        self._call(commands, partial(self._check_read, expiry, expiry.key))

    def _check_read(self, expiry: _Expiry, key: bytes, replies: list[bytes], now_ms: float) -> None:
        true_time, (left_ms, shown_ms) = self._true_time, map(int, replies)
        if key != expiry.key or not self._is_protected(expiry) or now_ms > expiry.least_ms - 1000:
            return
        lost_ms, lived_ms = expiry.least_ms - now_ms - left_ms, now_ms - expiry.least_ms + 1000 * LIFE_S
        allowed_ms = min(true_time.error_ms_max, 1000 * MARGIN_S + (GAIN + self._cluster.drift) * lived_ms)
        if not expiry.is_relative:
            allowed_ms = true_time.error_ms_max
        Checker.TIME_TO_LIVE.require(lost_ms <= allowed_ms, f"{key!r} has lost {lost_ms:.0f} ms of its life")
        if true_time.keeps_expiry_times:
            slack_ms, expected_ms = true_time.error_ms_max, expiry.shown_ms or shown_ms
            Checker.TIME_TO_LIVE.require(
                expiry.least_ms - slack_ms <= shown_ms == expected_ms <= expiry.most_ms + slack_ms,
                f"{key!r} expires at {shown_ms}, which does not fit {expiry}",
            )
            expiry.shown_ms = shown_ms
