"""Clients that keep values of every type, so that snapshots, engines, migrations and splits must carry them.

The model is a keyspace that is never replicated, stored or moved.  A *pair* is two keys of one type, with one
write at a time, which the model executes first.  The cluster must give the same reply, and a read must show
the pair as it was at some time during the read.  A refused write must not show, and is repeated.  After an
unknown outcome, the pair is only read, and a new one takes its place.

The keys of a pair share a slot, and may be in different databases.  With front ends, some pairs are instead
in any two slots, and are written by transactions and scripts too.

If reads are sliced, a hash and a sorted set are also read while they are written.  Each write gives all their
members one number, so these need no model: a read must show a single number.
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial

from redraft.accel.scan import key_slot
from redraft.base.apply_format import PACKED_STRING_BYTES_MAX
from redraft.base.databases import prefix_of
from redraft.base.long_reply import whole
from redraft.base.resp import encode_request
from redraft.commands.context import Context
from redraft.commands.reply import array
from redraft.replica.state.execute import execute_batch
from redraft.simulation.workloads.clients import REFUSALS, Pipeline, outcome_of
from redraft.simulation.workloads.single_commands import names_in_each_group, tags_of_group
from redraft.simulation.world.cluster import Cluster
from redraft.simulation.world.event_queue import MS
from redraft.simulation.world.machine import Process
from redraft.simulation.world.server import words_in
from redraft.simulation.world.violations import Checker
from redraft.storage.engine.hash_engine import HashEngine
from redraft.storage.keyspace.keyspace import Keyspace
from redraft.tools.consistency.history import Outcome
from redraft.topology.slots import SLOTS

TYPES = {
    "GET key": (
        "APPEND key value", "SET key value KEEPTTL", "SETRANGE key 20 value", "GETSET key value",
        "MSET key value other value", "GETDEL key", "SETBIT key 99 1", "MGET key other",
    ),
    "HGETALL key": (
        "HSET key name value name value name number", "HDEL key name name", "HINCRBY key count number",
        "HSETNX key name value",
    ),
    "SMEMBERS key": (
        "SADD key name name value", "SREM key name name", "SMOVE key other name", "SUNIONSTORE key key other",
        "SORT key ALPHA LIMIT 0 2",
    ),
    "ZRANGE key 0 -1 WITHSCORES": (
        "ZADD key number name number name number value", "ZINCRBY key number name", "ZPOPMIN key 2",
        "ZREMRANGEBYRANK key 1 2", "ZUNIONSTORE key 2 key other AGGREGATE MAX",
    ),
    "LRANGE key 0 -1": (
        "RPUSH key name value name", "LPOP key", "LMOVE key other RIGHT LEFT", "LREM key 1 name",
        "LINSERT key BEFORE name value", "LTRIM key 1 5",
    ),
    "XRANGE key - +": (
        "XADD key number name value", "XADD key MAXLEN 3 number name name", "XTRIM key MAXLEN 1",
    ),
}  # fmt: skip
"""Maps the read of each type to its writes, of which the first creates a key.  Lowercase words are drawn."""
ANY_TYPE = (
    "DEL key", "UNLINK key other", "RENAME key other", "COPY key other REPLACE", "PEXPIRE key 1000000000000",
    "PERSIST key", "PEXPIREAT key 1",
)  # fmt: skip
VALUE_BYTES = (1, 1, 70, 330)
"""The lengths of values.  The longer ones keep a collection from being packed, and may be uploaded."""
PAIRS_MAX = 24
RACED_MEMBERS = [b"m%d" % at for at in range(11)] + [b"m" * (PACKED_STRING_BYTES_MAX + 1)]
"""Enough members for a read to last several turns.  The long one keeps the collection from being packed."""
RACED_READS_MAX = 8
"""The most raced reads in flight.  Tiny slices make them so slow that more would only form a queue."""
RACE_MS = 15
SCRIPT = b"""local replies, at = {}, 1
while at < #ARGV do
  replies[#replies + 1] = redis.call(unpack(ARGV, at + 1, at + ARGV[at]))
  at = at + ARGV[at] + 1
end
return replies"""
"""Runs the commands in its arguments, each of which follows the number of its words."""

Commands = list[list[bytes]]
Then = Callable[[list[bytes] | None], None]


@dataclass(eq=False)
class _Pair:
    read: str
    keys: list[bytes]
    uses_front_end: bool
    versions: list[list[object]] = field(default_factory=list)
    """What `reads` return at first, and after each write."""
    oldest: int = 0
    """The oldest version that a new read may show."""
    refused: tuple[Commands, bytes] | None = None
    """The write to repeat, with its expected reply."""
    is_busy: bool = False

    @property
    def reads(self) -> Commands:
        name, _key, *rest = self.read.encode().split()
        return [[name, key, *rest] for key in self.keys] + [[b"PTTL", key] for key in self.keys]


class Values:
    def __init__(self, cluster: Cluster, rng: random.Random) -> None:
        self._cluster, self._rng = cluster, rng
        self.counts = Counter[str]()
        self.names: list[bytes] = []
        """A hash tag for each slot that the keys may be in, once the workload has started."""
        self._model = Context(Keyspace(HashEngine(), range(SLOTS), (0, 0, 0)))
        self._pairs: list[_Pair] = []
        self._written: list[_Pair] = []
        self._open: dict[Then, Process] = {}
        self._raced_reads: set[Then] = set()
        self._mean_us = self._number = 0
        cluster.on_death.append(self._process_died)

    @property
    def unanswered(self) -> int:
        return len(self._open)

    def start(self, *, mean_ms: int) -> None:
        """Start sending random requests, `mean_ms` apart on average."""
        cluster, self._mean_us = self._cluster, mean_ms * MS
        # One slot of each group is shared with other workloads, and one can become empty.
        self.names = [tags_of_group(cluster, group.group_id)[0] for group in cluster.map.groups]
        self.names += [b"{%b}" % name for name in names_in_each_group(cluster, b"own", 1)]
        for read in TYPES:
            self._add_pair(read)
        self._act()

    def race_reads(self) -> None:
        """Keep reading collections while they are written, from `start` until `stop`."""
        if not self._mean_us:
            return
        rng, processes = self._rng, self._cluster.processes
        self._cluster.events.after(rng.randrange(2 * RACE_MS * MS), self.race_reads)
        if not processes:
            return
        self._number += 1
        is_hash, number, process = rng.random() < 0.5, b"%d" % self._number, rng.choice(processes)
        key = b"raced%d%b" % (is_hash, rng.choice(self.names[:2]))
        write = [b"HSET" if is_hash else b"ZADD", key]
        write += [word for name in RACED_MEMBERS for word in ((name, number) if is_hash else (number, name))]
        read = [b"HGETALL", key] if is_hash else [b"ZRANGE", key, b"0", b"-1", b"WITHSCORES"]

        def answered(replies: list[bytes] | None) -> None:
            for reply in replies or ():
                if outcome_of(reply) is Outcome.OK and reply.startswith(b"*") and (words := words_in(reply)):
                    is_whole = sorted(words[::2]) == sorted(RACED_MEMBERS) and len(set(words[1::2])) == 1
                    Checker.VALUES.require(is_whole, f"{read} shows parts of several writes: {words}")
                    self.counts["raced_read"] += 1

        pair = _Pair("", [key], uses_front_end=False)
        # Each request needs its own callback.
        self._send(process, pair, [write], partial(answered), write=True)
        self._raced_reads &= self._open.keys()
        if len(self._raced_reads) < RACED_READS_MAX:
            self._raced_reads.add(answered)
            self._send(process, pair, [read, read], answered, write=False)

    def stop(self) -> None:
        self._mean_us = 0

    def read_all(self) -> None:
        for pair in self._pairs:
            self._read(self._rng.choice(self._cluster.processes), pair, pair.reads)

    def check(self) -> None:
        """Do nothing, because replies are checked on arrival."""

    def _add_pair(self, read: str) -> None:
        rng, cluster = self._rng, self._cluster
        uses_front_end = cluster.has_front_ends and rng.random() < 0.6
        tags = rng.choices(self.names, k=2) if uses_front_end else [rng.choice(self.names)] * 2
        keys = [b"value%d.%d%b" % (len(self._pairs), at, tag) for at, tag in enumerate(tags)]
        if not uses_front_end and rng.random() < 0.3:
            keys[1] = prefix_of(1) + keys[0]
        pair = _Pair(read, keys, uses_front_end)
        self._apply(pair, [])
        self._pairs.append(pair)
        self._written.append(pair)

    def _retire(self, pair: _Pair) -> None:
        self._written.remove(pair)
        if len(self._pairs) < PAIRS_MAX:
            self._add_pair(pair.read)

    def _act(self) -> None:
        if not self._mean_us:
            return
        rng, processes = self._rng, self._cluster.processes
        self._cluster.events.after(rng.randrange(2 * self._mean_us), self._act)
        if not processes:
            return
        # Writes that are sent together share an entry, which costs the run far less than one each.
        process = rng.choice(processes)
        for pair in list(self._written):
            if not pair.is_busy and rng.random() < 0.5:
                self._write(process, pair)
        pair = rng.choice(self._pairs)
        self._read(rng.choice(processes), pair, rng.sample(pair.reads, rng.choice((1, 2, 4))))

    # ---- the model ----

    def _execute(self, words: list[bytes]) -> bytes:
        self._model.begin(now_ms=1, write=True)
        self._model.keyspace.budget.begin_batch()
        return whole(execute_batch(self._model, encode_request(words), [(1, 2)])[0])

    def _apply(self, pair: _Pair, commands: Commands) -> list[bytes]:
        replies = list(map(self._execute, commands))
        pair.versions.append([_meaning(words, self._execute(words)) for words in pair.reads])
        return replies

    def _draw(self, pair: _Pair) -> list[bytes]:
        rng, writes = self._rng, TYPES[pair.read]
        key, other = rng.sample(pair.keys, 2)
        exists = self._execute([b"EXISTS", key]) == b":1\r\n"
        line = rng.choice(rng.choice((writes, writes, ANY_TYPE))) if exists else writes[0]
        self._number += 1
        draws: dict[str, Callable[[], bytes]] = {
            "key": lambda: key,
            "other": lambda: other,
            "name": lambda: b"m%d" % rng.randrange(6),
            "number": lambda: b"%d" % self._number,
            "value": lambda: (b"v%d" % self._number).ljust(rng.choice(VALUE_BYTES), b"."),
        }
        return [draws.get(word, word.encode)() for word in line.split()]

    # ---- requests ----

    def _write(self, process: Process, pair: _Pair) -> None:
        rng = self._rng
        if pair.refused is not None:
            commands, expected = pair.refused
        elif rng.random() < 0.03:
            self._expire(process, pair)
            return
        elif pair.uses_front_end and rng.random() < 0.6:
            commands = [self._draw(pair) for _ in range(rng.choice((1, 2, 4, 8)))]
            expected = array(replies := self._apply(pair, commands))
            if rng.random() < 0.4 and not any(reply.startswith(b"-") for reply in replies):
                words = [word for each in commands for word in (b"%d" % len(each), *each)]
                commands = [[b"EVAL", SCRIPT, b"2", *pair.keys, *words]]
            else:
                commands = [[b"MULTI"], *commands, [b"EXEC"]]
        elif not pair.uses_front_end and rng.random() < 0.03:
            (expected,) = self._apply(pair, commands := [[b"HSET", pair.keys[0]]])  # It lacks arguments.
        else:
            (expected,) = self._apply(pair, commands := [self._draw(pair)])

        def answered(replies: list[bytes] | None) -> None:
            pair.is_busy, pair.refused = False, None
            if replies is None or replies[-1].startswith(b"-TIMEOUT"):
                self._retire(pair)
            elif replies[-1].startswith(REFUSALS):
                pair.refused = commands, expected
            else:
                Checker.VALUES.require(
                    replies[-1] == expected, f"{commands} has replied {replies[-1]!r} instead of {expected!r}"
                )
                pair.oldest = len(pair.versions) - 1
                self.counts["typed_write"] += 1

        pair.is_busy = True
        self._send(process, pair, commands, answered, write=True)

    def _expire(self, process: Process, pair: _Pair) -> None:
        """Let a key expire soon, which for the model is a deletion at an unknown time."""
        commands = [[b"PEXPIRE", pair.keys[0], self._rng.choice((b"1", b"50", b"400"))]]
        self._apply(pair, commands)
        self._apply(pair, [[b"DEL", pair.keys[0]]])
        self._retire(pair)
        self._send(process, pair, commands, lambda _replies: None, write=True)

    def _read(self, process: Process, pair: _Pair, commands: Commands) -> None:
        oldest = pair.oldest

        def answered(replies: list[bytes] | None) -> None:
            for words, reply in zip(commands, replies or (), strict=False):
                if reply.startswith((b"-TIMEOUT", *REFUSALS)):
                    continue
                found, at = _meaning(words, reply), pair.reads.index(words)
                end = len(pair.versions) - (pair.refused is not None and not pair.is_busy)
                allowed = [version[at] for version in pair.versions[oldest:end]]
                Checker.VALUES.require(found in allowed, f"{words} shows {found}, which is none of {allowed}")
                pair.oldest = max(pair.oldest, oldest + allowed.index(found))

        self._send(process, pair, commands, answered, write=False)

    def _send(self, process: Process, pair: _Pair, commands: Commands, then: Then, *, write: bool) -> None:
        self._open[then] = process
        if pair.uses_front_end:
            process.server.call(commands, partial(self._answer, then))
            return

        def answered(replies: list[bytes]) -> None:
            if self._cluster.trace is not None:
                self._cluster.trace_event(process.number, f"{commands!r:.200}: {replies!r:.200}")
            process.at_own_time(partial(self._answer, then, replies))

        group = process.node.topology.group_of_slot[key_slot(pair.keys[0])]
        unchecked = [(words, lambda _reply: None) for words in commands]
        request = Pipeline(group, unchecked, write=write, on_replies=answered, submit_rest=process.submit)
        if write and self._rng.random() < 0.05:
            request.author = (
                1  # Its batch is then executed one connection at a time, as with CLIENT TRACKING.
            )
        process.submit(request)

    def _answer(self, then: Then, replies: list[bytes] | None) -> None:
        if self._open.pop(then, None) is not None:
            then(replies)

    def _process_died(self, process: Process) -> None:
        for then in [then for then, at in self._open.items() if at is process]:
            self._answer(then, None)


def _meaning(read: list[bytes], reply: bytes) -> object:
    """Strip from a reply what depends on the time or on how the value is stored."""
    words = words_in(reply)
    if reply.startswith(b"-"):
        return reply
    if read[0] == b"PTTL":
        return min(int(words[0]), 0)
    if read[0] == b"HGETALL":
        return sorted(zip(words[::2], words[1::2], strict=True))
    return sorted(words) if read[0] == b"SMEMBERS" else reply
