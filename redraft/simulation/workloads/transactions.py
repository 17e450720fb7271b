"""A transaction workload: clients append to lists in all groups, and read several lists atomically.

All commands go through the front end, and the history must be strictly serializable, in an order that
agrees with that of each pipeline.

MSET writes only new keys, which the checker treats as lists of one element.  MGET and KEYS read them.
Transactions that share locks have checks of their own (`shared_collections`).

In some runs, clients instead delete and count all keys, nodes run out of memory, and no other workload
writes.  A client that calls FLUSHALL watches the lists, so it knows what they held, and restarts each list
with its transaction number.  Later reads are prefixed with the deleted elements, so to the checker every list
only grows.
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable, Sequence
from functools import partial
from itertools import islice

from redraft.accel.scan import key_slot
from redraft.accel.words import split_request
from redraft.commands.reply import NIL, NULL_ARRAY, OK, ONE, bulk, integer
from redraft.simulation.checkers.ordering import Ordering
from redraft.simulation.workloads.clients import outcome_of
from redraft.simulation.workloads.scripts import Scripts
from redraft.simulation.workloads.shared_collections import SharedCollections
from redraft.simulation.workloads.single_commands import tags_of_group
from redraft.simulation.world.cluster import Cluster
from redraft.simulation.world.event_queue import MS
from redraft.simulation.world.machine import Process
from redraft.simulation.world.server import Session, items_of, words_in
from redraft.simulation.world.violations import Checker
from redraft.tools.consistency.history import Outcome
from redraft.tools.consistency.serializability import Append, ObservedTransaction, Read, find_anomaly

LISTS_PER_GROUP = 2
MORE_KEYS = 3
"""The exclusive limit on the extra keys that a client creates after FLUSHALL, to vary DBSIZE."""
THINK_MS = (0, 0, 5, 50, 300)
"""The possible delays between a client's read and the transaction that depends on it."""
BURST = 3
"""The number of transactions that start together at one node, so that they share a batch."""
LATEST_STRINGS = 8
TOKENS = 6
LIFE_MS = (10, 20, 40, 80, 160)
"""The possible TTLs of keys that should expire just before or while a transaction locks them."""
LONG_VALUE_BYTES = (2000, 20_000)
"""The value sizes in long replies: one that is copied into the reply, and one that is only referenced."""
LONG_REPLY_BYTES = 150_000
"""The size of a long reply: over twice the size at which the C code hands a transaction over to Python."""
COMBINED_READS = 4
"""The number of times that a client reads the union of its expiring sets."""
ASIDES = ("PING", "PUBLISH unheard 0", "EVAL return 0", "EXISTS {} {}", "DEL no{} no{}")
"""Commands that change how the rest of their pipeline is executed."""

Kind = Callable[[Process, Sequence[bytes]], None]
"""A function that starts one kind of transaction, given a node and the lists to use."""
Commands = Sequence[list[bytes]]
Reads = tuple[Read, ...]


class Transactions:
    """The lists of a run, the clients that use them, and the history.  Each kind of client is a method."""

    def __init__(self, cluster: Cluster, ordering: Ordering, rng: random.Random, *, one_tag: bool) -> None:
        self.history: list[ObservedTransaction] = []
        self.names = [
            b"%d%b" % (at, tags_of_group(cluster, group.group_id)[0 if one_tag else at])
            for group in cluster.map.groups
            for at in range(LISTS_PER_GROUP)
        ]
        self.counts = Counter[str]()
        """The number of transactions by outcome, and of other notable events."""
        self.unanswered = 0
        self.scripts_share = 0.0
        """The fraction of transactions that are sent as Lua scripts."""
        self.think_ms: Sequence[int] = THINK_MS
        self.protocols: Sequence[int] = (2,)
        self._cluster, self._ordering = cluster, ordering
        self._rng = rng
        self._active = True
        self._scripts = Scripts(rng)
        self._flagless_scripts = Scripts(rng, may_have_flags=False)
        self._tokens: list[bytes] = []
        """The keys that must exist, because any transaction that tried to delete them was refused."""
        self._time = 0
        self.counts_keys = False
        """Whether `count_all` has run, which expects no keys of other workloads."""
        self._held: dict[str, dict[bytes, tuple[str, ...]]] = {}
        """Maps the number of each FLUSHALL transaction to the list contents that it deleted."""
        self._strings: dict[bytes, str] = {}
        """Maps each key that was sent in an MSET to that transaction's number."""
        self._collections = SharedCollections(self.names[::LISTS_PER_GROUP], rng)

    def _now(self) -> int:
        """Return the next logical timestamp, so that every event in the history has a distinct time."""
        self._time += 1
        return self._time

    def start(self, kinds: Sequence[Kind], *, mean_ms: int, open_max: int) -> None:
        """Begin transactions of these kinds at random times and nodes."""

        def begin() -> None:
            if self._active:
                self._cluster.events.after(int(self._rng.expovariate(1 / (mean_ms * MS))) + 1, begin)
                if self.unanswered < open_max:
                    self.begin_one(kinds)

        begin()

    def begin_one(self, kinds: Sequence[Kind]) -> None:
        """Begin a transaction of one of these kinds at a random node."""
        rng = self._rng
        if self._active and (alive := self._cluster.processes):
            process = rng.choice(alive)
            names = rng.sample(self.names, min(len(self.names), rng.choice((2, 2, 3, len(self.names)))))
            rng.choice(kinds)(process, names)

    def stop(self) -> None:
        self._active = False

    # ---- lists ----

    def append(self, process: Process, names: Sequence[bytes]) -> None:
        """Append to one list, with a plain command."""
        number = len(self.history)
        appends = (Append(names[0].decode(), str(number)),)
        self._execute(process, [[b"RPUSH", names[0], b"%d" % number]], appends, is_plain=True)

    def read(self, process: Process, names: Sequence[bytes]) -> None:
        """Read several lists atomically."""
        self._execute(process, _ranges(names), (), partial(self._reads, names))

    def read_one(self, process: Process, names: Sequence[bytes]) -> None:
        """Read one list, with a plain command."""
        self._execute(process, _ranges(names[:1]), (), partial(self._reads, names[:1]), is_plain=True)

    def use_one_list(self, process: Process, names: Sequence[bytes]) -> None:
        """Read or append to a single list.  As a script, this may run on a stale replica."""
        self._rng.choice((self.read, self.write))(process, names[:1])

    def write(self, process: Process, names: Sequence[bytes], also: Commands = ()) -> None:
        """Append to a random subset of the lists and read the rest, in one transaction."""
        self.write_some(process, names, self._rng.sample(names, self._rng.randint(1, len(names))), also)

    def write_some(
        self, process: Process, names: Sequence[bytes], written: Sequence[bytes], also: Commands = ()
    ) -> None:
        """In one transaction, append to the `written` lists, read the other `names`, and execute `also`."""
        number = str(len(self.history))
        others = [name for name in names if name not in written]
        commands = [*_ranges(others), *([b"RPUSH", name, number.encode()] for name in written), *also]
        appends = tuple(Append(name.decode(), number) for name in written)
        self._execute(process, commands, appends, lambda got: self._reads(others, got[: len(others)]))

    def delete_and_write(self, process: Process, names: Sequence[bytes]) -> None:
        """Delete a token before an append.  A cluster that lacks room must do both or neither.

        Only a script without flags can have deleted the token by the time that the append is refused.
        """
        rng, number = self._rng, len(self.history)
        if len(self._tokens) <= rng.randrange(TOKENS // 2):
            tokens = [b"token:%d:%d:%b" % (number, at, rng.choice(names)) for at in range(TOKENS)]

            def created(_replies: list[bytes]) -> Reads:
                self._tokens += tokens
                return ()

            self._execute(process, [[b"SET", each, b""] for each in tokens], (), created)
            return
        token = self._tokens.pop()

        def deleted(replies: list[bytes]) -> Reads:
            Checker.REPLIES.require(replies[0] == ONE, f"a refused transaction has deleted {token!r}")
            return ()

        self._execute(
            process,
            [[b"DEL", token], [b"RPUSH", names[0], b"%d" % number]],
            (Append(names[0].decode(), str(number)),),
            deleted,
            scripts=self._flagless_scripts if rng.random() < 0.7 else None,
            on_refused=partial(self._tokens.append, token),
        )

    def write_combined(self, process: Process, names: Sequence[bytes]) -> None:
        """Append to lists in a transaction with a cross-group SUNION, which must read before it writes."""
        self.write(process, names, [[b"SUNION", *(b"set" + name for name in self.names)]])

    def write_burst(self, process: Process, _names: Sequence[bytes]) -> None:
        """Start several transactions at once, each of which appends to one list in every group."""
        for _ in range(BURST):
            starts = range(0, len(self.names), LISTS_PER_GROUP)
            names = [self.names[at + self._rng.randrange(LISTS_PER_GROUP)] for at in starts]
            self.write_some(process, names, names)

    def write_new_lists(self, process: Process, _names: Sequence[bytes]) -> None:
        """Do the same to new lists, and read them later.  Keys that nobody has competed for share a batch."""
        names = [b"new:%d:%b" % (len(self.history), name) for name in self.names[::LISTS_PER_GROUP]]
        for _ in range(BURST):
            self.write_some(process, names, names)
        self._cluster.events.after(30 * MS, lambda: self.read(process, names) if process.alive else None)

    def mix(self, kind: Kind, process: Process, _names: Sequence[bytes]) -> None:
        """Start several transactions at once, each with two lists of any groups, to share a batch."""
        for _ in range(BURST):
            kind(process, self._rng.sample(self.names, 2))

    def write_all_watched(self, process: Process, names: Sequence[bytes]) -> None:
        self.write_if_unchanged(process, names, names)

    def write_watched(self, process: Process, names: Sequence[bytes]) -> None:
        """Let two clients watch the same lists and append to different ones: write skew if both succeed."""
        count = self._rng.randint(1, len(names))
        for written in filter(None, (names[:count], names[count:])):
            self.write_if_unchanged(process, names, written, is_disturbed=self._rng.random() < 0.3)

    def write_if_unchanged(
        self,
        process: Process,
        names: Sequence[bytes],
        written: Sequence[bytes],
        *,
        is_disturbed: bool = False,
    ) -> None:
        """WATCH and read the lists in `names`, and then append to those in `written`."""

        def write(session: Session, found: list[bytes]) -> None:
            number = str(len(self.history))
            commands = [[b"RPUSH", name, number.encode()] for name in written]
            appends = tuple(Append(name.decode(), number) for name in written)
            self._execute(process, commands, appends, lambda _got: self._reads(names, found), session)
            if is_disturbed:  # Put a conflicting write in the same request batch as the PREPARE.
                self.append(process, names)

        self._watch(process, names, write)

    def watch_expiring(self, process: Process, names: Sequence[bytes], life_ms: int = 0) -> None:
        """WATCH lists that expire soon, and check that EXEC succeeds only if they are unchanged."""
        keys = [b"expiring:%d:%b" % (len(self.history), name) for name in names]
        life = b"%d" % (life_ms or self._rng.choice(LIFE_MS))

        def created(_replies: list[bytes]) -> Reads:
            self._watch(process, keys, execute, thinks=False)
            return ()

        def execute(session: Session, found: list[bytes]) -> None:
            def read(replies: list[bytes]) -> Reads:
                is_same = replies[: len(keys)] == found
                Checker.REPLIES.require(is_same, f"watched keys have expired before EXEC: {keys}")
                return ()

            commands = [*_ranges(keys), *([b"PERSIST", key] for key in keys)]
            self._execute(process, commands, (), read, session)

        commands = [words for key in keys for words in ([b"RPUSH", key, b""], [b"PEXPIRE", key, life])]
        self._execute(process, commands, (), created)

    def watch_untouched(self, process: Process, names: Sequence[bytes]) -> None:
        """WATCH unwritten keys in the lists' slots, and check that EXEC succeeds unless slots migrate."""
        keys, before = [b"untouched" + name for name in names], process.node.topology.current

        def unchanged() -> None:
            now = self._cluster.topology()
            has_migrated = now is None or now.next_migration_id != before.next_migration_id
            Checker.REPLIES.require(
                has_migrated or bool(before.migrations), f"EXEC has failed, but nobody writes {keys}"
            )

        def write(session: Session, _found: list[bytes]) -> None:
            number = str(len(self.history))
            commands = [[b"RPUSH", name, number.encode()] for name in names]
            appends = tuple(Append(name.decode(), number) for name in names)
            self._execute(process, commands, appends, watching=session, on_changed=unchanged)

        self._watch(process, keys, write)

    def write_with_long_reply(self, process: Process, names: Sequence[bytes]) -> None:
        """Append to lists in a transaction that also reads large strings, and verify the long reply."""
        names, number = names[: self._rng.choice((1, 2))], str(len(self.history))
        keys = [b"long" + name for name in names]
        values = {key: self._rng.randbytes(self._rng.choice(LONG_VALUE_BYTES)) for key in keys}
        asked = keys * (LONG_REPLY_BYTES // sum(map(len, values.values())) + 1)
        commands = [
            *([b"RPUSH", name, number.encode()] for name in names),
            *([b"SET", key, value, b"GET"] for key, value in values.items()),
            *([b"GET", key] for key in asked),
            [b"DEL", *keys],
        ]

        def read(replies: list[bytes]) -> Reads:
            is_whole = replies[-len(asked) - 1 : -1] == [bulk(values[key]) for key in asked]
            Checker.REPLIES.require(is_whole, f"the long reply to transaction {number} is damaged")
            self.counts["long_reply"] += 1
            return ()

        self._execute(process, commands, tuple(Append(name.decode(), number) for name in names), read)

    # ---- clocks ----

    def combine_expiring(self, process: Process, names: Sequence[bytes]) -> None:
        """Create sets that expire soon, each containing its own name, and read their union a few times.

        However the groups' clocks differ, a set must expire by its own group's clock, and never reappear.
        """
        rng, gone = self._rng, set[bytes]()
        keys = [b"combined:%d:%b" % (len(self.history), name) for name in names]
        life_ms = rng.choice(LIFE_MS)

        def combine(left: int) -> None:
            if left and self._active and (alive := self._cluster.processes):
                some = rng.sample(keys, rng.randint(1, len(keys)))
                read = partial(combined, some, left)
                looks = rng.choice(([], [[b"SMEMBERS", key] for key in some] + [[b"EXISTS", *some]]))
                self._execute(rng.choice(alive), [*looks, [b"SUNION", *some]], (), read, is_plain=not looks)

        def combined(some: list[bytes], left: int, replies: list[bytes]) -> Reads:
            found = set(words_in(replies[-1]))
            early = [key for reply in replies[:-2] for key in words_in(reply) if key not in found]
            Checker.REPLIES.require(not early, f"keys have expired by the clock of another group: {early}")
            Checker.REPLIES.require(not found & gone, f"expired keys have come back: {sorted(found & gone)}")
            gone.update(set(some) - found)
            self.counts["combine_expiring"] += 1
            self._cluster.events.after(rng.randrange(life_ms * MS // 2), partial(combine, left - 1))
            return ()

        def created(_replies: list[bytes]) -> Reads:
            self._cluster.events.after(1, partial(combine, COMBINED_READS))
            return ()

        commands = [[b"SADD", key, key] for key in keys] + [
            [b"PEXPIRE", key, b"%d" % life_ms] for key in keys
        ]
        self._execute(process, commands, (), created)

    # ---- all keys ----

    def delete_all(self, process: Process, _names: Sequence[bytes]) -> None:
        """WATCH and read the lists, and then run FLUSHALL and recreate the lists in one transaction."""

        def delete(session: Session, found: list[bytes]) -> None:
            number = len(self.history)
            reads = self._reads(self.names, found)
            self._held[str(number)] = {
                name: read.values for name, read in zip(self.names, reads, strict=True)
            }
            commands = [
                [b"FLUSHALL"],
                *([b"RPUSH", name, b"%d" % number] for name in self.names),
                *([b"SET", b"more%d" % key, b""] for key in range(number % MORE_KEYS)),
            ]

            def read(replies: list[bytes]) -> Reads:
                created = replies[1 : len(self.names) + 1]
                Checker.REPLIES.require(set(created) == {ONE}, f"after FLUSHALL lists had lengths {created}")
                return reads

            appends = tuple(Append(name.decode(), str(number)) for name in self.names)
            self._execute(process, commands, appends, read, session)

        self._watch(process, self.names, delete, thinks=False)

    def count_all(self, process: Process, _names: Sequence[bytes]) -> None:
        """Run DBSIZE and read all lists in one transaction, and check that the results agree."""

        def read(replies: list[bytes]) -> Reads:
            lists = [split_request(reply) for reply in replies[1:]]
            began = next((values[0].decode() for values in lists if values), "")
            expected = sum(map(bool, lists)) + (int(began) % MORE_KEYS if began in self._held else 0)
            Checker.REPLIES.require(
                replies[0] == integer(expected), f"there are {expected} keys, DBSIZE says {replies[0]!r}"
            )
            return self._reads(self.names, replies[1:])

        self.counts_keys = True
        self._execute(process, [[b"DBSIZE"], *_ranges(self.names)], (), read)

    # ---- strings ----

    def set_strings(self, process: Process, names: Sequence[bytes], keys: Sequence[bytes] = ()) -> None:
        """Write new keys with MSET, and read them both concurrently and right after the reply."""
        number = str(len(self.history))
        keys = keys or [b"string:%b:%b" % (number.encode(), name) for name in names]
        self._strings |= dict.fromkeys(keys, number)

        def read(_replies: list[bytes]) -> Reads:
            self._cluster.events.after(1, partial(self._get_anywhere, keys))
            return ()

        command = [b"MSET", *(word for key in keys for word in (key, b"<%b>" % key))]
        appends = tuple(Append(key.decode(), number) for key in keys)
        self._execute(process, [command], appends, read, is_plain=True)
        self._get_anywhere(list(islice(reversed(self._strings), LATEST_STRINGS)))

    def _get_anywhere(self, keys: Sequence[bytes]) -> None:
        if alive := self._cluster.processes:
            self.get_strings(self._rng.choice(alive), keys)

    def get_strings(self, process: Process, keys: Sequence[bytes]) -> None:
        """Read string keys with MGET, and record which of them exist."""
        read = partial(self._strings_read, keys, b"<%b>")
        self._execute(process, [[b"MGET", *keys]], (), read, is_plain=True)

    def list_strings(self, process: Process, _names: Sequence[bytes]) -> None:
        """List the string keys with KEYS, and record which of them exist."""

        def read(replies: list[bytes]) -> Reads:
            return self._strings_read(list(self._strings), b"%b", replies)

        self._execute(process, [[b"KEYS", b"string:*"]], (), read, is_plain=True)

    def _strings_read(self, keys: Sequence[bytes], form: bytes, replies: list[bytes]) -> Reads:
        return tuple(
            Read(key.decode(), (self._strings[key],) if form % key in replies[0] else ()) for key in keys
        )

    def send_pipeline(self, process: Process, names: Sequence[bytes]) -> None:
        """Pipeline a cross-group write between plain commands, and check that all take effect in order."""
        one, other = (b"pipeline:%d:%b" % (self._now(), name) for name in names[:2])
        commands = [[b"GET", other], [b"SET", one, b"1"], [b"MSET", one, b"2", other, b"2"], [b"GET", one]]
        commands[0][0] = commands[-1][0] = self._rng.choice((b"GET", b"GETDEL"))
        commands += self._rng.choice(([], [[b"EVAL", b"return", b"0"]]))  # The planner then cuts it in steps.

        def answered(replies: list[bytes] | None) -> None:
            self.unanswered -= 1
            if replies is not None and all(outcome_of(reply) is Outcome.OK for reply in replies):
                Checker.REPLIES.require(
                    replies[:4] == [NIL[2], OK, OK, bulk(b"2")],
                    f"a pipeline was executed out of order: {replies}",
                )

        self.unanswered += 1
        process.server.call(commands, answered)

    def use_in_order(self, process: Process, _names: Sequence[bytes], *, may_pop: bool = False) -> None:
        """Send two pipelines at once that use the lists of two groups in opposite orders.

        Each goes to the leader of its last list if possible, where that command could overtake the first.
        With `may_pop`, some also pass an element through a list of their own.
        """
        rng, cluster = self._rng, self._cluster
        first = rng.randrange(len(self.names))
        names = [self.names[first], self.names[first - LISTS_PER_GROUP]]
        writes_share, asides_share = rng.choice((0.0, 0.5, 0.5, 1.0, 1.0)), rng.choice((0.0, 0.5))
        for own in (names, names[::-1]):
            leader = cluster.leader(process.node.topology.group_of_slot[key_slot(own[-1])])
            others = [each for each in cluster.processes if each is not process] or [process]
            process = next((each for each in others if each.number == leader), rng.choice(others))
            self._send_in_order(process, own, writes_share, asides_share, pops=may_pop and rng.random() < 0.4)

    def _send_in_order(
        self,
        process: Process,
        names: Sequence[bytes],
        writes_share: float,
        asides_share: float,
        *,
        pops: bool,
    ) -> None:
        """Pipeline reads and appends, each of which is a command or a block on one list."""
        rng, start, keeps_order = self._rng, self._now(), self._ordering.of_pipeline(process)
        blocks_share = rng.choice((0.0, 0.3))
        queue = b"popped:%d:%b" % (start, rng.choice(self.names))
        commands: list[list[bytes]] = [[b"RPUSH", queue, queue]] * pops
        sent: list[tuple[int, bytes, int]] = []
        """Each operation's position in the history, its list, and the position of its reply."""
        for name in [*names, *rng.choices(names, k=rng.randrange(3))]:
            number, writes = len(self.history), rng.random() < writes_share
            self.history.append(ObservedTransaction((Append(name.decode(), str(number)),) * writes, start))
            own = [[b"RPUSH", name, b"%d" % number]] if writes else _ranges([name])
            commands += [[b"MULTI"], *own, [b"EXEC"]] if rng.random() < blocks_share else own
            sent.append((number, name, len(commands) - 1))
            if rng.random() < asides_share:
                commands.append(rng.choice(ASIDES).format(*map(bytes.decode, names)).encode().split())
        commands += [[b"LPOP", queue]] * pops

        def answered(replies: list[bytes] | None) -> None:
            self.unanswered -= 1
            ends = [replies[0], replies[-1]] if replies and pops else []
            if ends and all(outcome_of(each) is Outcome.OK for each in ends):
                Checker.REPLIES.require(ends == [ONE, bulk(queue)], f"a push and its pop have got {ends}")
            executed: dict[int, bytes] = {}
            for number, name, at in sent:
                operations, outcome = (
                    self.history[number].operations,
                    outcome_of(replies[at] if replies else None),
                )
                if replies and outcome is Outcome.OK:
                    got = items_of(replies[at]) if commands[at] == [b"EXEC"] else [replies[at]]
                    follows = tuple(each for each, other in executed.items() if keeps_order(other, name))
                    self.history[number] = ObservedTransaction(
                        operations or self._reads([name], got), start, self._now(), outcome, follows
                    )
                    executed[number] = name
                elif outcome is Outcome.FAILED:
                    self.history[number] = ObservedTransaction(operations, start, self._now(), outcome)

        self.unanswered += 1
        process.server.call(commands, answered)

    # ---- shared locks ----

    def write_member(self, process: Process, _names: Sequence[bytes], member: bytes = b"") -> None:
        """Add a member to a collection of each group, or remove it."""

        def read(replies: list[bytes]) -> Reads:
            self._collections.check_written(replies)
            self.counts["write_shared_key"] += 1
            return ()

        self._execute(process, self._collections.writes(member), (), read)

    def read_members(self, process: Process, _names: Sequence[bytes]) -> None:
        """Read the shared collections of all groups atomically, and check that they are equal."""

        def read(replies: list[bytes]) -> Reads:
            self._collections.check_read(replies)
            return ()

        self._execute(process, self._collections.reads(), (), read)

    # ---- shared steps ----

    def _watch(
        self,
        process: Process,
        names: Sequence[bytes],
        then: Callable[[Session, list[bytes]], None],
        *,
        thinks: bool = True,
    ) -> None:
        """Watch and read lists; `then` gets the connection and the replies, unless something fails."""
        if not process.alive:
            return
        session = process.server.session(self._rng.choice(self.protocols))

        def go_on(found: list[bytes]) -> None:
            if session.is_open and self._active:
                then(session, found)

        def answered(replies: list[bytes] | None) -> None:
            self.unanswered -= 1
            if replies is None or any(outcome_of(reply) is not Outcome.OK for reply in replies):
                session.close()
            else:
                think_us = self._rng.choice(self.think_ms) * MS if thinks else 0
                self._cluster.events.after(think_us, partial(go_on, replies[1:]))

        self.unanswered += 1
        session.send([[b"WATCH", *names], *_ranges(names)], answered)

    def _execute(
        self,
        process: Process,
        commands: Commands,
        appends: tuple[Append, ...],
        read: Callable[[list[bytes]], Reads] = lambda _replies: (),
        watching: Session | None = None,
        *,
        is_plain: bool = False,
        scripts: Scripts | None = None,
        on_changed: Callable[[], None] = lambda: None,
        on_refused: Callable[[], None] = lambda: None,
    ) -> None:
        """Execute commands as one transaction, and record it in the history.

        `read` converts the replies into the reads to record.  With `is_plain`, the single command is sent
        without MULTI.  With `scripts`, the commands are always sent as one of those.
        """
        number, start = len(self.history), self._now()
        self.history.append(ObservedTransaction(appends, start))
        is_script = scripts is not None or self._rng.random() < self.scripts_share
        scripts = scripts or self._scripts
        if is_script:
            commands, is_plain = [scripts.call(commands)], watching is None
        session = watching or process.server.session(self._rng.choice(self.protocols))

        def answered(replies: list[bytes] | None) -> None:
            self.unanswered -= 1
            session.release()
            reply = replies[-1] if replies else None
            outcome = outcome_of(reply)
            if watching and reply == NULL_ARRAY[session.proto]:
                outcome = Outcome.FAILED
                on_changed()
            if reply is not None and outcome is Outcome.OK:
                got = [reply] if is_plain else items_of(reply)
                if is_script and (outcome := outcome_of(got[0])) is Outcome.OK:
                    got = scripts.replies_in(got[0])
                    self.counts["script"] += 1
                if outcome is Outcome.OK:
                    has_error = any(each.startswith(b"-") for each in got)
                    Checker.REPLIES.require(not has_error, f"a transaction was executed in part: {got}")
                    Checker.REPLIES.require(is_script or len(got) == len(commands), f"too few replies: {got}")
                    self.history[number] = ObservedTransaction(
                        (*read(got), *appends), start, self._now(), outcome
                    )
            if outcome is Outcome.FAILED:
                self.history[number] = ObservedTransaction(appends, start, self._now(), outcome)
                on_refused()
            self.counts[f"transaction_{outcome.value}"] += 1

        self.unanswered += 1
        session.send(commands if is_plain else [[b"MULTI"], *commands, [b"EXEC"]], answered)

    def _reads(self, names: Sequence[bytes], replies: Sequence[bytes]) -> Reads:
        """Convert LRANGE replies to reads for the checker, restoring the elements that FLUSHALL deleted."""
        reads = []
        for name, reply in zip(names, replies, strict=True):
            values = tuple(value.decode() for value in split_request(reply))
            held = self._held[values[0]][name] if values and values[0] in self._held else ()
            reads.append(Read(name.decode(), held + values))
        return tuple(reads)

    # ---- final checks ----

    def read_all(self) -> None:
        """Read all lists and collections from all nodes, and all strings and tokens."""
        tokens, self._tokens = self._tokens, []

        def count_tokens(replies: list[bytes]) -> Reads:
            Checker.REPLIES.require(
                set(replies) == {ONE}, f"refused transactions have deleted some of {tokens}"
            )
            return ()

        if tokens and self._cluster.processes:
            self._execute(
                self._cluster.processes[0], [[b"EXISTS", each] for each in tokens], (), count_tokens
            )
        for process in self._cluster.processes if self.history else ():
            self.read(process, self.names)
            if self.counts["write_shared_key"]:
                self.read_members(process, ())
        if self._strings:
            self._get_anywhere(list(self._strings))

    def check(self) -> None:
        """Raise ViolationError if the history is not strictly serializable."""
        anomaly = find_anomaly(self.history)
        Checker.SERIALIZABILITY.require(
            anomaly is None, f"the transactions are not strictly serializable: {anomaly}"
        )


def _ranges(names: Sequence[bytes]) -> list[list[bytes]]:
    return [[b"LRANGE", name, b"0", b"-1"] for name in names]
