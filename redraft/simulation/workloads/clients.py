"""The basic clients, which send requests, time out, reconnect, and record a history for checking.

A client has one connection to one node, with one request in flight.  A request is a command or a pipeline for
one group, as the front end of a real node would produce.  An error that guarantees that the command was not
executed makes the outcome FAILED.  A timeout, a closed connection or a missing reply leaves it UNKNOWN.

There are four kinds of keys: registers (SET, GET), expiring registers (SET PX, modeled as a write and a later
deletion), counters (INCR, GET) and lists (APPEND of a token, GET).
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable, Sequence
from functools import partial
from typing import TypeVar

from redraft.accel.scan import key_slot
from redraft.base.resp import encode_request
from redraft.replica.request import Request
from redraft.simulation.workloads.single_commands import names_in_group, tags_of_group
from redraft.simulation.world.cluster import Cluster
from redraft.simulation.world.event_queue import MS
from redraft.simulation.world.machine import Process
from redraft.simulation.world.server import LIMIT_ERRORS
from redraft.simulation.world.timed_applier import long_command
from redraft.simulation.world.violations import Checker
from redraft.tools.consistency.history import Kind, Operation, Outcome
from redraft.topology.cluster_map import Group

REFUSALS = (b"-CLUSTERDOWN", b"-TRYAGAIN", b"-MISCONF", b"-OOM", b"-EXECABORT")
"""The errors that guarantee that a command was not executed."""
TRACED_BYTES = 200
PADDING_BYTES_MAX = 5000
PADDING_BYTES = (0, 0, 0, 1000, PADDING_BYTES_MAX)
READS_REPLIES_US = 100
"""The time that a client takes to read the partial replies of a pipeline before the rest is executed."""
ONE_SHOT_NUMBER = 100
"""The offset added to the numbers of single-request clients, to tell them from regular clients."""
NEVER_SENT = b"-TRYAGAIN"
"""The reply recorded for pipeline commands that weren't sent because they belong to a different group."""
OnReply = Callable[[bytes], None]
Command = tuple[list[bytes], OnReply]
Item = TypeVar("Item")


def is_about_delivery(reply: bytes) -> bool:
    """Return whether a reply says that its command was not executed, or that this is not known."""
    return reply.startswith((b"-TIMEOUT", *REFUSALS, *LIMIT_ERRORS))


def outcome_of(reply: bytes | None) -> Outcome:
    """Classify a reply, where None means a closed connection.  An unexpected error fails the run."""
    if reply is None or reply.startswith(b"-TIMEOUT"):
        return Outcome.UNKNOWN
    if not reply.startswith(b"-"):
        return Outcome.OK
    Checker.REPLIES.require(is_about_delivery(reply), f"a client got {reply!r}")
    return Outcome.FAILED


class Pipeline(Request):
    """A client's commands for one group."""

    __slots__ = ("_first_replies", "_on_replies", "_submit_rest", "author")

    def __init__(
        self,
        group: int,
        commands: Sequence[Command],
        *,
        write: bool,
        on_replies: Callable[[list[bytes]], None],
        submit_rest: Callable[[Request], None],
    ) -> None:
        data = b"".join([encode_request(arguments) for arguments, _on_reply in commands])
        super().__init__(group, data, len(commands), 2, write)
        self._on_replies: Callable[[list[bytes]], None] | None = on_replies
        self._submit_rest = submit_rest
        self._first_replies: list[bytes] = []
        self.author = 0

    def complete(self, replies: list[bytes]) -> None:
        assert self._on_replies is not None, "a request has one reply"
        assert len(replies) == self.count
        on_replies, self._on_replies = self._on_replies, None
        on_replies(self._first_replies + replies)

    def complete_part(self, replies: list[bytes]) -> None:
        assert self._on_replies is not None, "a request has one reply"
        assert 0 < len(replies) < self.count
        self._first_replies += replies
        self.leave_out(len(replies))
        self._submit_rest(self)


class Client:
    """A client, with one connection at a time; each connection is a session."""

    __slots__ = (
        "answered",
        "number",
        "on_reply",
        "one_shot",
        "process",
        "reads_only",
        "reconnect_probability",
        "requests",
        "session",
        "timeout_us",
    )

    def __init__(
        self,
        number: int,
        *,
        reads_only: bool = True,
        reconnect_probability: float = 0.0,
        timeout_us: int = 5000 * MS,
        one_shot: bool = False,
    ) -> None:
        self.number = number
        self.reads_only = reads_only
        self.reconnect_probability = reconnect_probability
        """The probability that the client reconnects to a random node before a request."""
        self.timeout_us = timeout_us
        """The time after which the client abandons a request and closes its connection."""
        self.one_shot = one_shot
        """Whether the client sends only one request."""
        self.on_reply: Callable[[], None] | None = None
        self.session = 0
        self.process: Process | None = None
        self.requests = 0
        """The number of the client's latest request.  Replies to earlier requests are ignored."""
        self.answered = True


class Keys:
    """The clients' keys in one group."""

    __slots__ = ("counters", "expiring", "lists", "registers")

    def __init__(self, owned: Callable[[str, int], list[bytes]]) -> None:
        self.registers = owned("register", 2)
        self.expiring = owned("expiring", 2)
        self.counters = owned("counter", 1)
        self.lists = owned("list", 1)

    @property
    def all_keys(self) -> list[bytes]:
        return self.registers + self.expiring + self.counters + self.lists


class Clients:
    """All clients of a run, and the history of their operations."""

    def __init__(self, cluster: Cluster, rng: random.Random, groups: Sequence[Group] = ()) -> None:
        """Create keys for the clients in `groups`, or in all groups by default."""
        self.history: list[Operation] = []
        self._cluster = cluster
        self._rng = rng
        self._think_us = 0
        self._clients: list[Client] = []
        self._open = Counter[Process]()
        """The number of unanswered requests at each process, including those that clients have abandoned."""
        self._time = 0
        self._sessions = 0
        self._active = True
        self._writes = rng.choice((0.5, 0.8, 1.0))
        self._writes_paused_until_us = 0
        """The time until which no client writes.  Pauses let a partitioned follower's log stay up to date."""
        self._two_slots = rng.random() < 0.4
        """Whether all keys of a group are in only two of its slots."""
        self._padding = "." * rng.choice(PADDING_BYTES)
        """Filler for values.  Large values force one entry per message, and fill log segments and caches."""
        self.keys = {
            group.group_id: Keys(partial(self._owned, group.group_id))
            for group in groups or cluster.map.groups
        }
        for keys in self.keys.values():
            self._record_deletions(keys.expiring)

    def start(self, *, count: int, think_ms: int, pauses: bool = True) -> None:
        """Start `count` clients that send random requests.  `pauses` allows periods without writes."""
        rng, self._think_us = self._rng, think_ms * MS
        clients = [
            Client(
                number,
                reads_only=number % 2 == 0,
                reconnect_probability=rng.choice((0.02, 0.3, 1.0)),
                timeout_us=rng.choice((300, 1000, 4000)) * MS,
            )
            for number in range(1, count + 1)
        ]
        self._clients += clients
        for client in clients:
            self._schedule_request(client)
        if pauses and rng.random() < 0.6:
            self._schedule_pause()

    def _schedule_pause(self) -> None:
        rng = self._rng
        self.pause_writes(rng.choice((200, 600, 1000)))
        self._cluster.events.after(rng.choice((600, 1500, 3000)) * MS, self._schedule_pause)

    def pause_writes(self, duration_ms: int) -> None:
        """Stop all writes for a while; reads continue."""
        events = self._cluster.events
        self._writes_paused_until_us = max(self._writes_paused_until_us, events.now_us + duration_ms * MS)

    def _owned(self, group: int, prefix: str, count: int) -> list[bytes]:
        kind = prefix.encode()
        if self._two_slots:
            two = tags_of_group(self._cluster, group)
            return [b"%s%d%s" % (kind, number, two[number % 2]) for number in range(count)]
        return names_in_group(self._cluster, group, kind + b"%d", count)

    def _record_deletions(self, keys: list[bytes]) -> None:
        """Record two initial deletions per key, or the checker would assume that nil is written once."""
        for key in keys * 2:
            deletion, _ = self._operation(-1, key, Kind.WRITE, None)
            deletion.outcome, deletion.end = Outcome.OK, self._now()

    def _now(self) -> int:
        """Return the next logical timestamp, so that every event in the history has a distinct time."""
        self._time += 1
        return self._time

    # ---- requests ----

    def only_read(self) -> None:
        """Disable writes for the rest of the run."""
        self._writes = 0.0

    def stop(self) -> None:
        self._active = False

    @property
    def unanswered(self) -> int:
        """The number of requests that running nodes have not answered, or whose replies are on their way."""
        waiting = sum(
            not each.answered and each.process is not None and each.process.alive for each in self._clients
        )
        return max(waiting, sum(count for process, count in self._open.items() if process.alive))

    def process_died(self, process: Process) -> None:
        """Close the connections to a dead process; the outcome of pending requests stays unknown."""
        for client in list(self._clients):
            if client.process is process:
                self._disconnect(client)

    def _disconnect(self, client: Client) -> None:
        client.process = None
        if not client.answered:
            client.answered = True
            client.requests += 1
            self._schedule_request(client)

    def _schedule_request(self, client: Client) -> None:
        if client.one_shot:
            self._clients.remove(client)
            return
        self._cluster.events.after(
            self._rng.randrange(self._think_us // 4, 2 * self._think_us), partial(self._send_request, client)
        )

    def _send_request(self, client: Client) -> None:
        if not self._active:
            return
        rng = self._rng
        if client.process is None or not client.process.alive or rng.random() < client.reconnect_probability:
            self._connect(client)
        if client.process is None:
            self._schedule_request(client)
            return
        group = rng.choice(sorted(self.keys))
        write = (
            not (client.reads_only or self._cluster.events.now_us < self._writes_paused_until_us)
            and rng.random() < self._writes
        )
        commands = [
            self._command(client, self.keys[group], write) for _ in range(rng.choice((1, 1, 1, 2, 4)))
        ]
        (owner, first), *others = _by_group(client.process, commands, _key_of).items()
        for _owner, commands in others:
            for _arguments, on_reply in commands:
                on_reply(NEVER_SENT)
        self.submit(client, client.process, owner, first, write=write)

    def _connect(self, client: Client) -> None:
        """Connect a client to any running node, preferably to one with a fault."""
        cluster, rng = self._cluster, self._rng
        alive = cluster.processes
        client.process = rng.choice(alive) if alive else None
        faulty = cluster.machines[cluster.fault_site].process if cluster.fault_site else None
        if faulty is not None and rng.random() < 0.4:
            client.process = faulty
        self._sessions += 1
        client.session = self._sessions

    def submit(
        self, client: Client, process: Process, group: int, commands: list[Command], *, write: bool
    ) -> None:
        """Send a client's request to a node, and schedule its timeout."""
        client.requests += 1
        client.answered = False
        self._open[process] += 1
        events, rng, number = self._cluster.events, self._rng, client.requests

        def send_replies(replies: list[bytes]) -> None:
            self._open[process] -= 1
            process.effect()
            take = partial(self._take, client, number, commands, replies)
            process.at_own_time(partial(events.after, rng.randrange(20, 500), take))

        def submit_rest(request: Request) -> None:
            process.effect()
            process.at_own_time(partial(events.after, READS_REPLIES_US, partial(_arrive, process, request)))

        request = Pipeline(group, commands, write=write, on_replies=send_replies, submit_rest=submit_rest)
        if self._cluster.trace is not None:
            self._trace(client, f"sends to n{process.number} g{group}: {_format_commands(commands)}")
        events.after(rng.randrange(20, 500), partial(_arrive, process, request))
        events.after(client.timeout_us, partial(self._time_out, client, number))

    def _take(self, client: Client, number: int, commands: list[Command], replies: list[bytes]) -> None:
        if client.requests != number or client.answered:
            return
        client.answered = True
        self._trace(client, f"gets {b' '.join(replies)[:TRACED_BYTES]!r}")
        for (_arguments, on_reply), reply in zip(commands, replies, strict=True):
            on_reply(reply)
        if client.on_reply is not None:
            client.on_reply()
        self._schedule_request(client)

    def _time_out(self, client: Client, number: int) -> None:
        if client.requests == number and not client.answered:
            self._trace(client, "gives up")
            self._disconnect(client)

    def _trace(self, client: Client, event: str) -> None:
        trace = self._cluster.trace
        if trace is not None:
            trace.line(f"c{client.number}", event)

    # ---- commands ----

    def _command(self, client: Client, keys: Keys, write: bool) -> Command:
        rng, session = self._rng, client.session
        if write and rng.random() < 0.7:
            kind = rng.randrange(4)
            if kind == 0:
                return self._set(session, rng.choice(keys.registers))
            if kind == 1:
                return self._set_expiring(session, rng.choice(keys.expiring))
            if kind == 2:
                return self._increment(session, rng.choice(keys.counters))
            return self._append(session, rng.choice(keys.lists))
        return self._get(session, rng.choice(keys.registers + keys.expiring + keys.counters + keys.lists))

    def read_all(self) -> None:
        """Read every key from every running node."""
        for process in self._cluster.processes:
            self.probe(process.number)

    def probe(self, number: int) -> None:
        """Read every key from a node, with new clients."""
        process = self._cluster.machines[number].process
        if process is None:
            return
        for keys in self.keys.values():
            names = keys.registers + keys.counters + keys.lists
            for group, some in _by_group(process, names, _identity).items():
                client = self._one_shot_client(process)
                commands = [self._get(client.session, key) for key in some]
                self.submit(client, process, group, commands, write=False)

    def send_long_command(self, number: int, duration_ms: int, *, write: bool) -> None:
        """Send a slow command to a node from a new client."""
        process = self._cluster.machines[number].process
        if process is None or not self._active:
            return
        neighbour = self._rng.choice(self.keys[self._rng.choice(sorted(self.keys))].registers)
        group = process.node.topology.group_of_slot[key_slot(neighbour)]
        command = long_command(duration_ms, neighbour, write=write), _ignore
        self.submit(self._one_shot_client(process), process, group, [command], write=write)

    def _one_shot_client(self, process: Process) -> Client:
        self._sessions += 1
        client = Client(ONE_SHOT_NUMBER + self._sessions, one_shot=True)
        client.process, client.session = process, self._sessions
        self._clients.append(client)
        return client

    def check_deposed_leader(self, group: int, leader: int, deposed: int) -> None:
        """Write to a new leader, and read from the old one, which may not know that it was deposed."""
        if not self._active:
            return
        rng, events = self._rng, self._cluster.events
        events.after(rng.randrange(MS), partial(self.write, group, leader, partial(self.probe, deposed)))
        for _ in range(rng.choice((0, 1, 3))):
            write_us = rng.choice((5, 50, 200)) * rng.randrange(100, MS)
            events.after(write_us, partial(self.write, group, leader, partial(self.probe, deposed)))

    def write(self, group: int, number: int, then: Callable[[], None] | None = None) -> None:
        """Write through a node to the keys that a group owned initially.  Call `then` after each reply."""
        process = self._cluster.machines[number].process
        if process is None or not self._writes:
            return
        keys = self.keys[group]
        for owner, some in _by_group(process, keys.counters + keys.lists, _identity).items():
            client = self._one_shot_client(process)
            client.on_reply = then
            commands = [
                (self._increment if key in keys.counters else self._append)(client.session, key)
                for key in some
            ]
            self.submit(client, process, owner, commands, write=True)

    def _operation(
        self, session: int, key: bytes, kind: Kind, argument: str | int | None
    ) -> tuple[Operation, OnReply]:
        now = self._now()
        operation = Operation(key.decode(), kind, argument, now, session=session, number=now)
        self.history.append(operation)

        def on_reply(reply: bytes) -> None:
            operation.outcome = outcome_of(reply)
            if operation.outcome is not Outcome.UNKNOWN:
                operation.end = self._now()
            if operation.outcome is Outcome.OK:
                operation.result = _value(reply)
                if kind is Kind.READ and isinstance(operation.result, str) and key.startswith(b"counter"):
                    operation.result = int(operation.result)

        return operation, on_reply

    def _get(self, session: int, key: bytes) -> Command:
        return [b"GET", key], self._operation(session, key, Kind.READ, None)[1]

    def _set(self, session: int, key: bytes) -> Command:
        value = f"v{self._time}{self._padding[:PADDING_BYTES_MAX]}"
        return [b"SET", key, value.encode()], self._operation(session, key, Kind.WRITE, value)[1]

    def _set_expiring(self, session: int, key: bytes) -> Command:
        value = f"v{self._time}{self._padding[:PADDING_BYTES_MAX]}"
        operation, on_reply = self._operation(session, key, Kind.WRITE, value)
        deletion, _ = self._operation(-1, key, Kind.WRITE, None)

        def on_set_reply(reply: bytes) -> None:
            on_reply(reply)
            if operation.outcome is Outcome.FAILED:
                deletion.outcome = Outcome.FAILED

        ttl_ms = self._rng.choice((1, 60, 400))
        return [b"SET", key, value.encode(), b"PX", b"%d" % ttl_ms], on_set_reply

    def _increment(self, session: int, key: bytes) -> Command:
        return [b"INCR", key], self._operation(session, key, Kind.INCREMENT, 1)[1]

    def _append(self, session: int, key: bytes) -> Command:
        token = f"{self._time};"
        return [b"APPEND", key, token.encode()], self._operation(session, key, Kind.APPEND, token)[1]


def _arrive(process: Process, request: Request) -> None:
    if process.alive:
        process.submit(request)


def _by_group(
    process: Process, items: Sequence[Item], key_of: Callable[[Item], bytes]
) -> dict[int, list[Item]]:
    """Split commands or keys by group, as the front end of the node does."""
    table = process.node.topology.group_of_slot
    divided: dict[int, list[Item]] = {}
    for item in items:
        divided.setdefault(table[key_slot(key_of(item))], []).append(item)
    return divided


def _ignore(_reply: bytes) -> None:
    """Discard a reply that is not part of the checked history."""


def _identity(key: bytes) -> bytes:
    return key


def _key_of(command: Command) -> bytes:
    return command[0][1]


def _format_commands(commands: Sequence[Command]) -> str:
    return ", ".join(b" ".join(arguments).decode().rstrip(".") for arguments, _on_reply in commands)


def _value(reply: bytes) -> str | int | None:
    if reply.startswith(b":"):
        return int(reply[1:])
    if reply in (b"+OK\r\n", b"$-1\r\n"):
        return None
    assert reply.startswith(b"$"), reply
    return reply.split(b"\r\n", 1)[1][:-2].decode()
