"""Clients that set an expiry time with each command that can, and hold what they read against true time.

A client may move its key to another group.  The keys live far longer than a run, so PTTL shows what a key has
lost or gained, and PEXPIRETIME whether its expiry time has moved.  Only a recorded step of the clocks may
move it.  Commands are sent alone, or in a block or a script that may also use another group.
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from itertools import count

from redraft.replica.group_clock import GAIN
from redraft.simulation.checkers.true_time import TrueTime
from redraft.simulation.workloads.clients import outcome_of
from redraft.simulation.workloads.single_commands import tags_of_group
from redraft.simulation.workloads.values import SCRIPT
from redraft.simulation.world.clock import EPOCH_MS
from redraft.simulation.world.cluster import Cluster
from redraft.simulation.world.event_queue import MS
from redraft.simulation.world.server import items_of, words_in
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
FORMS = ("plain", "plain", "plain", "multi", "script", "script")
READS = 2


@dataclass
class _Expiry:
    key: bytes
    is_field: bool
    is_relative: bool
    least_ms: float
    """The earliest true time at which the key may expire."""
    most_ms: float
    frozen_ms: float
    """How long machines had been frozen at the key's last write.  It may expire earlier by that much."""
    moved_ms: float
    """The same for its last write that used several groups, which may also move its expiry time."""
    steady_ms: set[int] = field(default_factory=set)
    """The steady times of which one must be its expiry time, once these are known."""


@dataclass
class _Answer:
    replies: list[list[bytes]]
    """The words of each reply."""
    sent_ms: float
    now_ms: float
    steps_ms: set[int]
    """The sums of steps by which the commands may have gone."""
    moved_ms: float
    """How far a freeze may have moved the expiry times that the commands have used."""
    knows_time: bool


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
        """Read all keys.  After a jump, which has been recorded by now, also use each Unix time once more."""
        for each in self._expiries:
            self._read(each)
        for template in ON_KEYS + ON_FIELDS if self._tags and self._cluster.clock_jumps else ():
            if "{at_" in template:
                self._create(template)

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
        self, commands: list[list[bytes]], then: Callable[[_Answer], None], needed: _Expiry | None = None
    ) -> None:
        """Send commands in any form, and pass on the answer if all succeed.

        If they `needed` a key that is no longer protected when the replies come, these may be errors.
        """
        cluster, form = self._cluster, self._rng.choice(FORMS)
        if not (nodes := cluster.processes):
            return
        process, steps_ms = self._rng.choice(nodes), self._true_time.watch_steps()
        sent_ms, knows_time = (
            EPOCH_MS + cluster.events.now_us / MS,
            bool(process.node.context.cluster_time.basis),
        )
        sent = commands if form == "plain" else [[b"EXISTS", self._new_key()], *commands]
        tags = {word[word.index(b"{") :] for each in sent for word in each if word.startswith(b"expiry")}
        may_span_groups = len(tags) > 1 or form == "script"  # A script shares its workspace with others.
        if form == "multi":
            sent = [[b"MULTI"], *sent, [b"EXEC"]]
        elif form == "script":
            sent = [[b"EVAL", SCRIPT, b"0", *(word for each in sent for word in (b"%d" % len(each), *each))]]

        def answered(replies: list[bytes] | None) -> None:
            self.unanswered -= 1
            if not replies or (needed is not None and not self._is_protected(needed)):
                return
            if form != "plain":
                replies = items_of(replies[-1])[1:] if replies[-1].startswith(b"*") else replies[-1:]
            if all(outcome_of(each) is Outcome.OK for each in replies):
                now_ms, moved_ms = self._true_time.now_ms(process), cluster.frozen_ms * may_span_groups
                then(_Answer(list(map(words_in, replies)), sent_ms, now_ms, steps_ms(), moved_ms, knows_time))

        self.unanswered += 1
        process.server.call(sent, answered)

    def _create(self, template: str) -> None:
        key = self._new_key()
        creation = [b"HSET", key, b"f", b"v"] if template in ON_FIELDS else [b"SET", key, b"v"]
        self._call([creation, [b"DUMP", key]], partial(self._set, template, key))

    def _set(self, template: str, key: bytes, created: _Answer) -> None:
        at_s = int((created.now_ms - min(created.steps_ms)) / 1000) + LIFE_S
        values = {"s": LIFE_S, "ms": 1000 * LIFE_S, "at_s": at_s, "at_ms": 1000 * at_s}
        words = {"{key}": key, "{other}": self._new_key(), "{dump}": created.replies[-1][0]}

        def done(answer: _Answer) -> None:
            is_relative = "{at_" not in template
            exact_ms = set() if is_relative else {1000 * at_s + each for each in answer.steps_ms}
            least_ms = min(exact_ms, default=answer.sent_ms + 1000 * LIFE_S)
            most_ms = max(exact_ms, default=answer.now_ms + 1000 * LIFE_S)
            frozen_ms, moved_ms = self._cluster.frozen_ms, answer.moved_ms
            self._expiries.append(
                _Expiry(
                    key, template in ON_FIELDS, is_relative, least_ms, most_ms, frozen_ms, moved_ms, exact_ms
                )
            )
            self._read(self._expiries[-1])
            self.counts["expiry_time"] += 1
            self.counts["unix_time_after_step"] += not (is_relative or 0 in answer.steps_ms)

        self._call([[words.get(each) or each.format(**values).encode() for each in template.split()]], done)

    def _move(self, expiry: _Expiry) -> None:
        source, expiry.key = expiry.key, self._new_key()

        def done(answer: _Answer) -> None:
            expiry.frozen_ms, expiry.moved_ms = self._cluster.frozen_ms, expiry.moved_ms + answer.moved_ms
            self._expiries.append(expiry)

        if self._is_protected(expiry):
            self._call([[self._rng.choice((b"RENAME", b"COPY")), source, expiry.key]], done, expiry)

    def _is_protected(self, expiry: _Expiry) -> bool:
        """Return whether the key must last its time, and is far from its end."""
        true_time, left_ms = self._true_time, expiry.least_ms - EPOCH_MS - self._cluster.events.now_us / MS
        is_timed = true_time.protects_locks if expiry.is_relative else true_time.keeps_expiry_times
        return is_timed and left_ms > 100 * LIFE_S

    def _read(self, expiry: _Expiry) -> None:
        prefix, rest = (b"H", [b"FIELDS", b"1", b"f"]) if expiry.is_field else (b"", [])
        commands = [[prefix + name, expiry.key, *rest] for name in (b"PTTL", b"PEXPIRETIME", b"EXPIRETIME")]
        self._call([*commands, [b"TIME"]], partial(self._check_read, expiry, expiry.key))

    def _check_read(self, expiry: _Expiry, key: bytes, answer: _Answer) -> None:
        if key != expiry.key or not self._is_protected(expiry):
            return
        true_time, (left_ms, shown_ms, shown_s, time_s) = (
            self._true_time,
            (int(each[0]) for each in answer.replies),
        )
        lost_ms, allowed_ms = expiry.least_ms - answer.now_ms - left_ms, true_time.error_ms_max
        if expiry.is_relative:
            lived_ms = answer.now_ms - expiry.least_ms + 1000 * LIFE_S
            early_ms = 1000 * MARGIN_S + (GAIN + self._cluster.drift) * lived_ms + expiry.frozen_ms
            allowed_ms = min(allowed_ms, early_ms + answer.moved_ms)
        require = Checker.TIME_TO_LIVE.require
        require(lost_ms <= allowed_ms + expiry.moved_ms, f"{key!r} has lost {lost_ms:.0f} ms of its life")
        if not true_time.keeps_expiry_times:
            return
        moved_ms = expiry.moved_ms + answer.moved_ms + 2 * true_time.moved_ms_max
        slack_ms = true_time.lag_ms_max + moved_ms
        require(left_ms <= expiry.most_ms - answer.sent_ms + 2 * slack_ms, f"{expiry} has {left_ms} ms left")
        fitting_ms = {
            steady_ms
            for steady_ms in (shown_ms + each for each in answer.steps_ms)
            if expiry.least_ms - slack_ms <= steady_ms <= expiry.most_ms + slack_ms
            and any(abs(steady_ms - each) <= moved_ms for each in expiry.steady_ms or [steady_ms])
        }
        is_rounded = abs(1000 * shown_s - shown_ms) < 1000 + moved_ms or len(answer.steps_ms) > 1
        require(bool(fitting_ms) and is_rounded, f"the expiry time in {answer} does not fit {expiry}")
        if not answer.moved_ms:
            expiry.steady_ms = fitting_ms
        earliest_ms, latest_ms = answer.sent_ms - 1000 - slack_ms, answer.now_ms + slack_ms
        is_on_time = any(earliest_ms <= 1000 * time_s + each <= latest_ms for each in answer.steps_ms)
        require(is_on_time or not answer.knows_time, f"TIME is wrong in {answer}")
