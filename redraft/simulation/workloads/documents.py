"""The writers of the search workload, which modify hash and JSON documents in many ways.

Each client has its own few keys, called a shelf.  A write with an unknown outcome may take effect at any
later time, so its client then moves on to a new shelf.
"""

from __future__ import annotations

import json
import random
import struct
from collections import Counter
from collections.abc import Callable, Sequence
from functools import partial
from itertools import count
from math import inf

from redraft.accel.scan import key_slot
from redraft.commands.reply import ZERO
from redraft.simulation.checkers.search_history import Document, Shelf, State
from redraft.simulation.workloads.clients import outcome_of
from redraft.simulation.workloads.scripts import Scripts
from redraft.simulation.workloads.single_commands import tags_of_group
from redraft.simulation.world.cluster import Cluster
from redraft.simulation.world.event_queue import MS
from redraft.simulation.world.machine import Process
from redraft.tools.consistency.history import Outcome

COLORS = (b"red", b"green", b"blue")
LIVES_MS = (1, 10, 40)
LONG_LIFE = b"%d" % 10**12
SCRIPTS_SHARE = 0.2
RETRY_MS = 20

Commands = list[list[bytes]]
Edit = Callable[[Shelf, State, bytes], Commands]
"""A function that modifies the model of a client's keys, and returns the commands with the same effect."""


class Writers:
    """The clients that modify documents.  Each kind of edit is a method."""

    def __init__(self, cluster: Cluster, rng: random.Random) -> None:
        self._cluster, self._rng = cluster, rng
        self.tags = [tag for group in cluster.map.groups for tag in tags_of_group(cluster, group.group_id)]
        self.shelves: list[Shelf] = []
        self.counts = Counter[str]()
        self.pending: list[int] = []
        """The send times of all unanswered requests."""
        self.json_share = 0.4
        self.edits: list[Edit] = [self.put, self.put_all, self.recolor, self.move, self.remove, self.expire]
        self._scripts, self._versions = Scripts(rng), count(1)
        self._think_us = 0

    def new_shelf(self, tags: Sequence[bytes] = ()) -> Shelf:
        """Add an empty set of keys for one client, under `tags` or else two random hash tags."""
        self.shelves.append(Shelf(len(self.shelves), tags or self._rng.sample(self.tags, 2)))
        return self.shelves[-1]

    def start(self, clients: int, *, think_ms: int, tags: Sequence[bytes] = ()) -> None:
        """Start clients that edit documents through random nodes."""
        self._think_us = think_ms * MS + 1
        for _ in range(clients):
            self._schedule_write(self.new_shelf(tags))

    def stop(self) -> None:
        self._think_us = 0

    def later(self, delay_us: int, action: Callable[[Process], None]) -> None:
        """After a delay, call `action` with a random node, unless stopped by then."""

        def act() -> None:
            if self._think_us and (alive := self._cluster.processes):
                action(self._rng.choice(alive))
            elif self._think_us:
                self.later(RETRY_MS * MS, action)

        self._cluster.events.after(delay_us + 1, act)

    def send(self, process: Process, commands: Commands, then: Callable[[bytes], None]) -> None:
        """Send a pipeline in RESP2 or RESP3, and call `then` with its last reply, or -TIMEOUT if lost."""
        session, sent_us = process.server.session(self._rng.choice((2, 3))), self._cluster.events.now_us

        def answered(replies: list[bytes] | None) -> None:
            self.pending.remove(sent_us)
            session.release()
            then(replies[-1] if replies else b"-TIMEOUT")

        self.pending.append(sent_us)
        session.send(commands, answered)

    def _schedule_write(self, shelf: Shelf) -> None:
        edit = self._rng.choice(self.edits)
        self.later(self._rng.randint(0, 2 * self._think_us), partial(self.write, shelf, edit))

    def write(self, shelf: Shelf, edit: Edit, process: Process) -> None:
        """Send an edit as a command, transaction or script.

        If the key has no document, create one instead.
        """
        state, key = dict(shelf.writes[-1].state), self._rng.choice(list(shelf.keys))
        edit = edit if state.get(key) or edit == self.put_all else self.put
        commands = edit(shelf, state, key)
        write = shelf.begin(state, self._cluster.events.now_us)
        write.is_expiry = edit == self.expire
        if self._rng.random() < SCRIPTS_SHARE:
            commands = [self._scripts.call(commands)]

        def then(reply: bytes) -> None:
            outcome = outcome_of(reply)
            self.counts[f"document_{edit.__name__}"] += outcome is Outcome.OK
            if outcome is Outcome.FAILED:
                shelf.writes.pop()
            elif outcome is Outcome.OK and write.is_expiry:
                return self.later(0, partial(self._await_expiry, shelf, b"timer" + key))
            elif outcome is Outcome.OK:
                write.done_us = self._cluster.events.now_us
            return self._schedule_write(self.new_shelf() if outcome is Outcome.UNKNOWN else shelf)

        self.send(process, [[b"MULTI"], *commands, [b"EXEC"]] if commands[1:] else commands, then)

    def _await_expiry(self, shelf: Shelf, timer: bytes, process: Process) -> None:
        """Poll a timer key that expires just after a document, since reading the document would remove it.

        The client resumes writing only after all older queries have ended, as they may still show the
        document.
        """
        expiry = shelf.writes[-1]

        def then(reply: bytes) -> None:
            if reply == ZERO:
                expiry.done_us = min(expiry.done_us, self._cluster.events.now_us)
            if expiry.done_us < min(self.pending, default=inf):
                self._schedule_write(shelf)
            else:
                self.later(RETRY_MS * MS, partial(self._await_expiry, shelf, timer))

        self.send(process, [[b"EXISTS", timer]], then)

    # ---- edits ----

    def put(self, _shelf: Shelf, state: State, key: bytes) -> Commands:
        """Store a new version of a document, possibly replacing a value of another type."""
        color = self._rng.choice(COLORS)
        new = Document(self._rng.random() < self.json_share, next(self._versions), color)
        old, state[key] = state.get(key, new), new
        fields = {"version": new.version, "rank": new.rank, "color": color.decode()}
        fields["place"] = f"{(new.rank + 330) % 360 - 180},0"  # Rank 30 lies on the date line.
        fields["body"] = b" ".join(new.words).decode()
        if new.is_json:
            words = [b"JSON.SET", key, b"$", json.dumps(fields | {"point": [new.rank]}).encode()]
        else:
            pairs = [str(word).encode() for pair in fields.items() for word in pair]
            words = [b"HSET", key, *pairs, b"point", struct.pack("<f", new.rank)]
        return [words] if old and old.is_json == new.is_json else [[b"DEL", key], words]

    def put_all(self, shelf: Shelf, state: State, _key: bytes) -> Commands:
        """Store new versions of all of a client's documents, which span two slots."""
        return [words for key in shelf.keys for words in self.put(shelf, state, key)]

    def recolor(self, _shelf: Shelf, state: State, key: bytes) -> Commands:
        """Change one field, and perhaps set an expiry time that is never reached."""
        old, color = state[key], self._rng.choice(COLORS)
        assert old is not None
        state[key] = old._replace(color=color)
        words = (
            [b"JSON.SET", key, b"$.color", b'"%b"' % color]
            if old.is_json
            else [b"HSET", key, b"color", color]
        )
        return self._rng.choice(([words], [words, [b"PEXPIRE", key, LONG_LIFE]]))

    def move(self, shelf: Shelf, state: State, key: bytes) -> Commands:
        """Rename or copy a document to another of the client's keys."""
        target, keeps = self._rng.choice(sorted(shelf.keys.keys() - {key})), self._rng.random() < 0.3
        state[target] = state[key] if keeps else state.pop(key)
        return [[b"COPY", key, target, b"REPLACE"] if keeps else [b"RENAME", key, target]]

    def remove(self, shelf: Shelf, state: State, key: bytes) -> Commands:
        """Delete documents, overwrite them with strings, or rename one out of the indexed prefix."""
        other = self._rng.choice(list(shelf.keys))
        lines = (b"DEL # ?", b"UNLINK #", b"SET # x", b"MSET # x ? x", b"RENAME # old#", b"PEXPIRE # 0")
        words = self._rng.choice(lines).replace(b"#", key).replace(b"?", other).split()
        for each in filter(shelf.keys.__contains__, words):
            state[each] = None
            if b"x" not in words:
                del state[each]
        return [words]

    def expire(self, _shelf: Shelf, state: State, key: bytes) -> Commands:
        """Make a document or its color field expire soon, and a timer key in its slot just afterwards."""
        old, life_ms = state.pop(key), self._rng.choice(LIVES_MS)
        words = [b"PEXPIRE", key, b"%d" % life_ms]
        if old and not old.is_json and self._rng.random() < 0.5:
            state[key] = old._replace(color=None)
            words = [b"HPEXPIRE", *words[1:], b"FIELDS", b"1", b"color"]
        return [words, [b"SET", b"timer" + key, b"", b"PX", b"%d" % (life_ms + 1)]]


def group_of(process: Process, tag: bytes) -> int:
    """Return the group that owns a hash tag, as far as a node knows."""
    return process.node.topology.group_of_slot[key_slot(tag)]
