"""A queue workload: clients push to lists, sorted sets or streams, and workers block on them.

All commands go through the front end.  A worker waits on queues in one or several groups, with or without a
timeout, sometimes between two writes of a pipeline, and sometimes disconnects.  Other clients pop without
blocking, and transactions lock the queues or other keys with the same hash tag.  Some workers of streams
leave their entries pending, and others take these over with CLAIM.
`redraft.simulation.checkers.queue_history` checks the replies.
"""

from __future__ import annotations

import math
import random
import re
from collections import Counter
from collections.abc import Callable, Sequence
from functools import partial

from redraft.commands.blocking.wait_conditions import NULL_REPLIES
from redraft.raft.messages import LAGGING
from redraft.simulation.checkers.queue_history import SERVED_MS, Claim, check_claims, check_queues
from redraft.simulation.workloads.clients import outcome_of
from redraft.simulation.workloads.single_commands import tags_of_group
from redraft.simulation.workloads.tails import FOLLOWERS, Tails
from redraft.simulation.world.cluster import Cluster
from redraft.simulation.world.event_queue import MS
from redraft.simulation.world.machine import Process
from redraft.simulation.world.server import Session
from redraft.simulation.world.violations import Checker
from redraft.tools.consistency.history import Outcome
from redraft.tools.consistency.queues import Pop, Push

LIST, SORTED_SET, STREAM = b"list", b"zset", b"stream"
QUEUES_PER_GROUP = 2
TAILS = 6
"""The number of blocked readers whose streams are written again just after their entries come."""
ALL = 1_000_000
"""A pop count that is large enough to empty any queue."""
REGISTERED_MS = 80
"""The time that a blocking command needs to make its first attempt and register with the leader."""
CLAIM_SHARE, IDLE_MS = 0.4, (b"0", b"20", b"100")
"""The fraction of the blocking reads of streams that have CLAIM, and its possible arguments."""

_ELEMENT = re.compile(rb"<\d+>")
_ENTRY = re.compile(rb"(\d+-\d+)\r\n\*2\r\n\$7\r\nelement\r\n\$\d+\r\n(<\d+>)\r\n(?::(-?\d+)\r\n:(\d+))?")
"""A stream entry's ID and element.  With CLAIM, its idle time and its number of earlier deliveries follow."""
_READ_GROUP = [b"XREADGROUP", b"GROUP", b"workers", b"worker"]


class Queues:
    """The queues of a run, and the clients that push and pop."""

    def __init__(self, cluster: Cluster, rng: random.Random, kind: bytes, *, one_tag: bool) -> None:
        self.names = [
            b"queue%d%b" % (at, tags_of_group(cluster, group.group_id)[0 if one_tag else at])
            for group in cluster.map.groups
            for at in range(QUEUES_PER_GROUP)
        ]
        self.counts = Counter[str]()
        self.tails = Tails(cluster, rng, self.names)
        self.calm_since_us = math.inf
        """The time since which no fault has affected the queues, or infinity while faults may occur."""
        self.protocols: Sequence[int] = (2,)
        self._cluster = cluster
        self._rng = rng
        self._kind = kind
        self._active = False
        self._pushes: dict[bytes, Push] = {}
        self._pops: list[Pop] = []
        self._claims: list[Claim] = []
        self._acked_us: dict[bytes, float] = {}
        self._blocked: dict[Session, Pop] = {}
        """The outstanding blocking pops that have no timeout, by connection."""
        self._open = 0
        self._prepared: set[bytes] = set()
        """The streams whose consumer group is known to exist."""

    def start(self, *, workers: int, push_ms: int, disturbers: int) -> None:
        """Start a producer, blocking `workers`, and `disturbers` that lock keys or pop without blocking."""
        self._active = True
        for _ in range(workers):
            self._later(20, self._work)
        for _ in range(disturbers):
            self._later(20, self._disturb)
        self._produce(push_ms)

    def stop(self) -> None:
        self._active = False

    def expect_calm(self) -> None:
        """Check all wake-ups of a run without faults, once no node is too overloaded to apply its entries."""

        def note_lag(process: Process) -> None:
            if process.node.health.flags & LAGGING:
                self.calm_since_us = self._cluster.events.now_us

        self.calm_since_us = 0
        self._cluster.on_tick.append(note_lag)

    @property
    def unanswered(self) -> int:
        """The number of outstanding requests, excluding blocking pops that may legitimately wait forever."""
        return self._open - len(self._blocked)

    def _later(self, within_ms: int, act: Callable[[Process], None]) -> None:
        def at_any_node() -> None:
            if self._active and (alive := self._cluster.processes):
                act(self._rng.choice(alive))
            elif self._active:
                self._later(20, act)

        self._cluster.events.after(self._rng.randrange(within_ms * MS), at_any_node)

    # ---- random clients ----

    def _produce(self, mean_ms: int) -> None:
        def produce(process: Process) -> None:
            self._produce(mean_ms)
            count = 2 if self._rng.random() < 0.2 else 1
            self.push(process, self._rng.sample(self.names, count))

        self._later(2 * mean_ms, produce)

    def _work(self, process: Process) -> None:
        rng = self._rng
        names = rng.sample(self.names, rng.choice((1, 1, 2, len(self.names))))
        moves = self._kind == LIST and rng.random() < 0.2
        session = self.pop(
            process,
            names[:1] if moves else names,
            rng.choice((0, 0, 10, 200)),
            destination=b"taken" + rng.choice(self.names) if moves else None,
            is_pipelined=rng.random() < 0.3,
            then=partial(self._later, 20, self._work),
        )
        if rng.random() < 0.1:
            leave = partial(
                self._leave, session, self._pops[-1], rng.choice((session.hang_up, session.close))
            )
            self._cluster.events.after(rng.randrange(300 * MS), leave)
        if rng.random() < 0.3:  # Race a push against the client that is about to block.
            self._later(2, partial(self.push, names=[rng.choice(names)]))

    def _leave(self, session: Session, pop: Pop, leave: Callable[[], None]) -> None:
        if pop.end == math.inf:
            self._blocked.pop(session, None)
            leave()

    def _disturb(self, process: Process) -> None:
        rng, again = self._rng, partial(self._later, 20, self._disturb)
        if rng.random() < 0.4:
            self.take(process, rng.choice(self.names), 1, again)
        else:
            prefix = rng.choice((b"", b"neighbour", b"neighbour"))
            self.lock(process, [prefix + name for name in rng.sample(self.names, 2)], again)

    # ---- commands ----

    def push(self, process: Process, names: Sequence[bytes]) -> None:
        """Push an element to each queue, in one transaction if there are several."""
        commands, pushes = [], []
        for name in names:
            number = len(self._pushes)
            element = b"<%d>" % number
            pushes.append(Push(name, self._cluster.events.now_us, is_ordered=self._kind != SORTED_SET))
            self._pushes[element] = pushes[-1]
            forms = {
                LIST: [b"RPUSH", name, element],
                SORTED_SET: [b"ZADD", name, b"%d" % number, element],
                STREAM: [b"XADD", name, b"*", b"element", element],
            }
            commands.append(forms[self._kind])

        def pushed(reply: bytes | None) -> None:
            for push in pushes:
                push.end, push.outcome = self._cluster.events.now_us, outcome_of(reply)

        self._send(process, commands if len(names) == 1 else [[b"MULTI"], *commands, [b"EXEC"]], pushed)

    def pop(
        self,
        process: Process,
        names: Sequence[bytes],
        timeout_ms: int,
        *,
        destination: bytes | None = None,
        is_pipelined: bool = False,
        then: Callable[[], None] = lambda: None,
    ) -> Session:
        """Send a blocking pop and return its connection.  A timeout of 0 blocks indefinitely."""
        seconds = b"%.3f" % (timeout_ms / 1000)
        if destination is not None:
            words = [b"BLMOVE", *names, destination, b"LEFT", b"RIGHT", seconds]
        elif self._kind == STREAM:
            words = [*_READ_GROUP, *self._rng.choice(([], [b"NOACK"])), b"COUNT", b"1"]
            if self._rng.random() < CLAIM_SHARE:
                words += [b"CLAIM", self._rng.choice(IDLE_MS)]
            words += [b"BLOCK", b"%d" % timeout_ms, b"STREAMS", *names, *[b">"] * len(names)]
        else:
            words = [b"BLPOP" if self._kind == LIST else b"BZPOPMIN", *names, seconds]
        session = self._pop(process, names, words, then, is_pipelined=is_pipelined)
        if not timeout_ms:
            self._blocked[session] = self._pops[-1]
        return session

    def take(
        self, process: Process, name: bytes, count: int, then: Callable[[], None] = lambda: None
    ) -> None:
        """Pop up to `count` elements from a queue without blocking."""
        forms = {
            LIST: [b"LPOP", name, b"%d" % count],
            SORTED_SET: [b"ZPOPMIN", name, b"%d" % count],
            STREAM: [*_READ_GROUP, b"NOACK", b"COUNT", b"%d" % count, b"STREAMS", name, b">"],
        }
        self._pop(process, [name], forms[self._kind], then)

    def lock(self, process: Process, keys: Sequence[bytes], then: Callable[[], None] = lambda: None) -> None:
        """Send a transaction that takes write locks on `keys` but changes nothing."""
        commands = [[b"MULTI"], *([b"PERSIST", key] for key in keys), [b"EXEC"]]
        self._send(process, commands, lambda _reply: then())

    def _pop(
        self,
        process: Process,
        names: Sequence[bytes],
        words: list[bytes],
        then: Callable[[], None],
        *,
        is_pipelined: bool = False,
    ) -> Session:
        pop = Pop(b" ".join(words), names, self._cluster.events.now_us)
        self._pops.append(pop)
        new = [name for name in names if self._kind == STREAM and name not in self._prepared]

        def popped(reply: bytes | None) -> None:
            has_no_timeout = self._blocked.pop(session, None) is not None
            Checker.QUEUES.require(not (has_no_timeout and reply in NULL_REPLIES), f"{pop} has not waited")
            pop.end = self._cluster.events.now_us
            pop.outcome = Outcome.FAILED if new and reply and b"NOGROUP" in reply else outcome_of(reply)
            if reply is not None and pop.outcome is Outcome.OK:
                pop.elements = _ELEMENT.findall(reply)
                self._prepared.update(new)
                self.counts["pop_from_queue" if pop.elements else "nil_from_queue"] += 1
                if self._kind == STREAM:
                    self._note_entries(pop, words, reply)
            then()

        creations = [[b"XGROUP", b"CREATE", name, b"workers", b"0", b"MKSTREAM"] for name in new]
        counter = b"acks%d%b" % (len(self._pops), names[0]) if is_pipelined else None
        session = self._send(process, [*creations, words], popped, counter)
        return session

    def _note_entries(self, pop: Pop, words: list[bytes], reply: bytes) -> None:
        """Set a reply's claimed entries apart from its new ones, and acknowledge some that are pending."""
        for entry_id, element, idle_ms, deliveries in _ENTRY.findall(reply):
            if int(deliveries or 0):
                early_ms = int(words[words.index(b"CLAIM") + 1]) - int(idle_ms)
                self._claims.append(Claim(element, int(deliveries), early_ms, pop))
                self.counts["claim_from_queue"] += 1
                pop.elements = [each for each in pop.elements if each != element]
                if not pop.elements:  # Unlike a nil, this reply doesn't say that the queues were empty.
                    pop.outcome = Outcome.FAILED
            elif b"NOACK" in words:
                self._acked_us[element] = -math.inf
            if self._rng.random() < 0.5 and element not in self._acked_us:
                self._later(5, partial(self._acknowledge, entry_id=entry_id, element=element))

    def _acknowledge(self, process: Process, entry_id: bytes, element: bytes) -> None:
        def answered(reply: bytes | None) -> None:
            if outcome_of(reply) is Outcome.OK:
                self._acked_us.setdefault(element, self._cluster.events.now_us)

        self._send(process, [[b"XACK", self._pushes[element].key, b"workers", entry_id]], answered)

    def _send(
        self,
        process: Process,
        commands: Sequence[list[bytes]],
        then: Callable[[bytes | None], object],
        counter: bytes | None = None,
    ) -> Session:
        """Send a pipeline; `then` gets the last reply.  A new `counter` is written before and after it."""
        if counter is not None:
            commands = [[b"PERSIST", counter], *commands, [b"INCR", counter]]

        def answered(replies: list[bytes] | None) -> None:
            self._open -= 1
            session.release()
            if replies and counter is not None:
                Checker.QUEUES.require(replies.pop() != b":2\r\n", "a command behind a pop has run twice")
            then(replies[-1] if replies else None)

        self._open += 1
        session = process.server.session(self._rng.choice(self.protocols))
        session.send(commands, answered)
        return session

    # ---- final checks ----

    def drain(self) -> None:
        """Let the workers finish, empty the queues, and check that new elements reach blocked clients."""
        if not self._pops:
            return
        events = self._cluster.events
        self.calm_since_us = min(self.calm_since_us, events.now_us)
        self._empty()
        for name in self.names:
            self.pop(self._rng.choice(self._cluster.processes), [name], 0)
        events.run(REGISTERED_MS * MS)
        for name in self.names:
            self.push(self._rng.choice(self._cluster.processes), [name])
        self._empty()
        self.counts["entry_for_blocked_reader"] += self.tails.play(self._rng.sample(FOLLOWERS, TAILS))

    def check(self) -> None:
        if self._pops:
            check_queues(self._pushes, self._pops, self.calm_since_us)
            check_claims(self._pushes, self._claims, self._acked_us)

    def _empty(self) -> None:
        events, time_us = self._cluster.events, (SERVED_MS + 100) * MS
        self._await_answers()
        events.run(time_us, until=self._is_served, every_us=10 * MS)
        for name in self.names:
            self.take(self._rng.choice(self._cluster.processes), name, ALL)
        drains = self._pops[-len(self.names) :]
        self._await_answers()
        Checker.ANSWERS.require(
            all(pop.outcome is Outcome.OK for pop in drains), "a pop has failed, although nothing is wrong"
        )
        if self._kind == STREAM:  # A pending entry could wake a worker at any later time.
            for name in self.names:
                forget = [b"XGROUP", b"DELCONSUMER", name, b"workers", b"worker"]
                self._send(self._rng.choice(self._cluster.processes), [forget], outcome_of)
            self._await_answers()

    def _await_answers(self) -> None:
        is_answered = self._cluster.events.run(SERVED_MS * MS, until=lambda: not self.unanswered)
        Checker.ANSWERS.require(is_answered, "a command on a queue has no answer, although nothing is wrong")

    def _is_served(self) -> bool:
        """Return whether no worker is blocked on a queue that may still contain an element."""
        popped = {element for pop in self._pops for element in pop.elements}
        waited_for = {key for pop in self._blocked.values() for key in pop.keys}
        return not any(
            push.key in waited_for and push.outcome is not Outcome.FAILED and element not in popped
            for element, push in self._pushes.items()
        )
