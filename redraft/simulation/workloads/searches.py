"""Clients query changing documents through any node, while an operator creates, alters and drops indexes.

`redraft.simulation.checkers.search_history` checks the answers.  A query must also find its index as the last
acknowledged change has left it, and must succeed in the absence of faults, however busy the writers are.
"""

from __future__ import annotations

import random
import re
import struct
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial

from redraft.accel.scan import key_slot
from redraft.replica import key_watch
from redraft.search.cluster import (
    backlog,
    group_query,
    groups,
    live_index,
    pause,
    replica_indexes,
    replica_keys,
)
from redraft.simulation.checkers.search_history import (
    PREFIX,
    RANKS,
    WORDS,
    Answer,
    Document,
    Hit,
    check_answer,
)
from redraft.simulation.workloads.clients import outcome_of
from redraft.simulation.workloads.documents import COLORS, Writers, group_of
from redraft.simulation.world.cluster import Cluster
from redraft.simulation.world.event_queue import MS
from redraft.simulation.world.machine import Process
from redraft.simulation.world.patching import replaced
from redraft.simulation.world.server import words_in
from redraft.simulation.world.violations import Checker
from redraft.tools.consistency.history import Outcome

TIMEOUT_MS = 2000
QUERIES_MAX = 6
"""The most queries that may be in flight at a time."""
ALL = 1000
"""A limit that exceeds the number of documents in any run."""
LIMITS = (1, 3, 8)
HYBRID_FORMS = ("hybrid", "hybrid_keys")
FORMS = ("all", "all", "sorted", "count", "nearest", "aggregate", "queued", *HYBRID_FORMS)
HIDDEN_RANK = 90
"""The rank from which the FILTER of every third index excludes a document."""
CREATED, ALTERED, DROPPED = 1, 2, 3
_CHANGES = {
    CREATED: b"FT.CREATE # ON ? PREFIX 1 %b SCHEMA $.version AS version NUMERIC $.rank AS rank NUMERIC"
    b" $.color AS color TAG $.point AS point VECTOR FLAT 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2" % PREFIX,
    ALTERED: b"FT.ALTER # SCHEMA ADD $.body AS body TEXT $.place AS place GEO",
    DROPPED: b"FT.DROPINDEX #",
}
_SCHEMA_ERROR = re.compile(
    rb"(?i)-.*(no such index|unknown (index|field)|not found|already exists|duplicate)"
)
_QUEUED_HEAD = re.compile(rb"\A\*2\r\n:0\r\n")

Filter = tuple[bytes, Callable[[Document], bool]]
EVERYTHING: Filter = (b"*", lambda _document: True)


@contextmanager
def small_slices(rng: random.Random) -> Iterator[None]:
    """Lower search's batch sizes and time slices, so that even a few documents interleave with writes."""
    with (
        replaced(pause, PAUSES_PER_SLICE=rng.choice((3, 10, 30))),
        replaced(key_watch, STALE_KEYS_MAX=rng.choice((3, ALL, ALL))),
        replaced(backlog, BATCH_KEYS=(batch := rng.choice((2, 64)))),
        replaced(replica_keys, BATCH_KEYS=batch, LISTED_KEYS_MAX=batch),
        replaced(live_index, BATCH_KEYS=batch, FEW_KEYS=batch, BACKLOG_KEYS_MAX=rng.choice((2, ALL))),
        replaced(replica_indexes, SAVE_MS=300, UNSAVED_KEYS_MIN=1),
        replaced(group_query, BATCH_KEYS=rng.choice((2, 64))),
        replaced(groups, SLOTS=0),  # Simulated groups own only a few slots.
    ):
        yield


@dataclass
class _Index:
    """An index's progress through creation, alteration and removal.

    `begun` is the last step that was sent, and `done` the last that was acknowledged.
    """

    name: bytes
    is_json: bool
    is_filtered: bool = False
    begun: int = 0
    done: int = 0

    def covers(self, document: Document) -> bool:
        return document.is_json == self.is_json and not (self.is_filtered and document.rank >= HIDDEN_RANK)


class Searches:
    def __init__(self, cluster: Cluster, rng: random.Random) -> None:
        self._cluster, self._rng = cluster, rng
        self.writers = Writers(cluster, rng)
        self.counts, self.stop = self.writers.counts, self.writers.stop
        self._indexes: list[_Index] = []
        self._answers: list[Answer] = []
        self._running = self._change_us = 0
        self.fault_us = -1
        """The time of a fault that the queries sent until then didn't expect."""

    @property
    def unanswered(self) -> int:
        return len(self.writers.pending)

    def start(self, *, mean_ms: int, change_ms: int = 0) -> None:
        """Send queries for as long as the writers run, and change an index every `change_ms` unless 0."""

        def act(process: Process) -> None:
            self.writers.later(self._rng.randrange(2 * mean_ms * MS), act)
            if self._indexes and self._running < QUERIES_MAX:
                index = self._rng.choice(self._indexes[-3:] + self._indexes[-2:] * 3)
                self.query(process, self._rng.choice(FORMS), self._filter(), index)

        self.writers.later(0, act)
        self._change_us = change_ms * MS
        if change_ms:
            self.writers.later(0, self.change_index)

    def settle(self) -> None:
        """Check that every node answers a query while clients rewrite documents continuously."""
        if self._change_us and self._indexes:
            self.writers.edits = [self.writers.put, self.writers.put_all]
            self.writers.start(3, think_ms=0)
            self._cluster.events.run(20 * MS)
            for process in self._cluster.processes:
                self.query(process, index=self._rng.choice(self._indexes[-2:]), must_succeed=True)
            with replaced(key_watch, STALE_KEYS_MAX=ALL):  # A tiny limit would rescan slots for every write.
                self._cluster.events.run(2 * TIMEOUT_MS * MS, lambda: not self._running)
            self.stop()

    def check(self) -> None:
        for answer in self._answers:
            check_answer(answer, self.writers.shelves)

    def change_index(self, process: Process) -> None:
        """Make the next schema change: create an index, add its text field, or drop the oldest of three."""
        indexes = self._indexes
        due = [each for each in indexes if each.done < (ALTERED if each in indexes[-2:] else DROPPED)]
        if not due:
            indexes.append(
                _Index(
                    b"index%d" % len(indexes),
                    is_json=len(indexes) % 2 == 1,
                    is_filtered=len(indexes) % 3 == 2,
                )
            )
        index = (due or indexes)[-1]
        is_repeated, index.begun = index.begun > index.done, index.done + 1
        line = _CHANGES[index.begun].replace(b"#", index.name)
        if index.is_filtered:
            line = line.replace(b"PREFIX", b"FILTER @rank<%d PREFIX" % HIDDEN_RANK)
        line = (
            line.replace(b"?", b"JSON") if index.is_json else line.replace(b"?", b"HASH").replace(b"$.", b"")
        )

        def then(reply: bytes) -> None:
            if (is_repeated and _SCHEMA_ERROR.match(reply)) or outcome_of(reply) is Outcome.OK:
                index.done = index.begun
                self.counts["change_index"] += 1
            self.writers.later(self._change_us if indexes[1:] else 5 * MS, self.change_index)

        self.writers.send(process, [line.split()], then)

    def _filter(self) -> Filter:
        color, word, low = self._rng.choice(COLORS), self._rng.choice(WORDS), self._rng.randrange(RANKS // 2)
        filters: list[Filter] = [
            EVERYTHING,
            (b"@color:{%b}" % color, lambda each: each.color == color),
            (b"-@color:{%b}" % color, lambda each: each.color != color),
            (b"@rank:[%d (%d]" % (low, low + 50), lambda each: low <= each.rank < low + 50),
            (b"@body:" + word, lambda each: word in each.words),
            (b"(@body:%b*)|@color:{red}" % word[:2], lambda each: word in each.words or each.color == b"red"),
            (b"@body:text @place:[179 0 2300 km]", lambda each: abs(each.rank - 29) <= 20),
            (b"@body:text @rank:[%d inf]" % low, lambda each: each.rank >= low),
        ]
        return self._rng.choice(filters)

    def _command(
        self, form: str, name: bytes, text: bytes
    ) -> tuple[list[bytes], int, Callable[[Document], int]]:
        """Return a query's command, its result limit, and the sort key that the hits should follow."""
        limit = {"all": ALL, "hybrid": ALL, "hybrid_keys": ALL, "count": 0}.get(
            form, self._rng.choice(LIMITS)
        )
        center = self._rng.randrange(RANKS) if form == "nearest" else self._rng.choice((0, RANKS))
        by_rank = b"rank DESC" if center else b"rank ASC"
        words, options = [b"FT.SEARCH", name, text], b"RETURN 2 version color"
        if form == "aggregate":
            words[0] = b"FT.AGGREGATE"
            options = b"LOAD 4 @__key @version @color @rank SORTBY 4 @%b @__key ASC" % by_rank
        elif form == "nearest":
            words[2] = b"(%b)=>[KNN %d @point $center AS distance]" % (text, limit)
            words += [b"PARAMS", b"2", b"center", struct.pack("<f", center), b"SORTBY", b"distance"]
        elif form in HYBRID_FORMS:  # Both rankings have all matches, so each hit must have both scores.
            words = [b"FT.HYBRID", name, b"SEARCH", text, b"YIELD_SCORE_AS", b"by_text"]
            words += [*(b"VSIM @point $center KNN 2 K %d FILTER" % ALL).split(), text]
            words += [*b"YIELD_SCORE_AS by_vector PARAMS 2 center".split(), struct.pack("<f", center)]
            options = b"COMBINE LINEAR 6 ALPHA 0 BETA 1 WINDOW %d" % ALL
            options += b" LOAD 3 @__key @version @color" if form == "hybrid" else b""
        elif form in {"sorted", "queued"}:
            options += b" SORTBY " + by_rank
        options += b" LIMIT 0 %d TIMEOUT %d" % (limit, TIMEOUT_MS) + (
            b"" if form in HYBRID_FORMS else b" DIALECT 2"
        )
        return words + options.split(), limit, lambda each: abs(each.rank - center)

    def query(
        self,
        process: Process,
        form: str = "all",
        wanted: Filter = EVERYTHING,
        index: _Index | None = None,
        *,
        must_succeed: bool = False,
    ) -> None:
        """Send a query, by default for all documents of the newest index."""
        of, events, topology = index or self._indexes[-1], self._cluster.events, process.node.topology
        command, limit, order = self._command(form, of.name, wanted[0])
        sent_us, done, epoch = events.now_us, of.done, topology.current.epoch
        is_ordered = process.node.api.orders_pipelines
        needed = ALTERED if b"@body" in wanted[0] else CREATED

        def then(reply: bytes) -> None:
            self._running -= 1
            reply = _QUEUED_HEAD.sub(b"", reply) if form == "queued" else reply
            is_refused = bool(_SCHEMA_ERROR.match(reply))
            if not is_refused and outcome_of(reply) is not Outcome.OK:
                may_fail = not must_succeed or sent_us <= self.fault_us
                Checker.ANSWERS.require(may_fail, f"without any fault, a query got {reply!r}")
                self.counts["query_failed"] += 1
                return
            fits = any(is_refused != (needed <= step < DROPPED) for step in range(done, of.begun + 1))
            Checker.SEARCH.require(fits, f"{command} was sent after change {done} of {of}, but got {reply!r}")
            if not is_refused:
                record(words_in(reply))

        def record(words: list[bytes]) -> None:
            total = int(words[words.index(b"total_results") + 1 if b"total_results" in words else 0])
            is_one_instant = (
                form not in HYBRID_FORMS or words.count(b"by_text") == words.count(b"by_vector") == total
            )
            Checker.SEARCH.require(is_one_instant, f"the rankings of {command} differ: {words}")
            if form == "hybrid_keys":  # The model needs the versions of the hits.
                return
            place = partial(group_of, process) if topology.current.epoch == epoch else key_slot
            has_one_instant = form == "queued" or (is_ordered and topology.current.epoch == epoch)
            answer = Answer(
                command,
                lambda each: of.covers(each) and wanted[1](each),
                order,
                limit,
                _hits_in(words, is_json=of.is_json),
                None if form in {"nearest", "aggregate"} else total,
                sent_us,
                events.now_us,
                {tag: 0 if has_one_instant else place(tag) for tag in self.writers.tags},
            )
            if form == "all":  # The model doesn't compute scores, so ignore their order.
                answer.hits.sort(key=answer.position)
            self._answers.append(answer)
            self.counts[f"query_{form}"] += 1

        self._running += 1
        queued = [[b"MULTI"], [b"EXISTS", b"absent" + self.writers.tags[0]], command, [b"EXEC"]]
        self.writers.send(process, queued if form == "queued" else [command], then)


def _hits_in(words: list[bytes], *, is_json: bool) -> list[Hit]:
    """Extract the hits from a flattened search or aggregation reply, where fields follow their key."""
    rows: list[tuple[bytes, dict[bytes, bytes]]] = []
    for word, following in zip(words, [*words[1:], b""], strict=True):
        if word.startswith(PREFIX):
            rows.append((word, {}))
        elif rows:
            rows[-1][1][word] = following
    return [(key, Document(is_json, int(row.get(b"version", 0)), row.get(b"color"))) for key, row in rows]
