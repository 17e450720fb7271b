"""Holds every read against what was true when it arrived, even if a stale state would give the same reply.

- A leader confirms a read only under a lease, or once a quorum has answered a Ping that was sent after the
  read arrived.  A voter that was already in a later term doesn't count.
- A node accepts a read index, or the replies to a forwarded read, only if it asked after the read arrived.
- The read index, and the state on which the read executes, cover all that was committed when it arrived.  The
  read's time is not before that of those entries.
- The holder of a lease may skip unapplied entries that don't change the reply.  That is tested whenever it
  applies entries, by running the group's recent reads before and after them.
"""

from __future__ import annotations

from collections import Counter, defaultdict, deque
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from functools import partial
from itertools import count
from typing import Any

from redraft.accel.scan import scan_commands
from redraft.base.limits import GIB
from redraft.base.long_reply import whole
from redraft.commands.command import CommandKind
from redraft.commands.table.all_commands import ids_of
from redraft.node.requests.group_gateway import GroupGateway
from redraft.node.requests.leased_reads import LeasedReads
from redraft.node.requests.read_executor import Read, ReadExecutor
from redraft.node.requests.read_path import ReadPath
from redraft.node.transport.node_messages import ForwardRead, ReadIndexReply, ReadIndexRequest, ReadReply
from redraft.raft.messages import Ping, Pong
from redraft.replica.apply import Applier
from redraft.replica.read_index import ReadBatch, ReadIndexQueue
from redraft.replica.replica import Replica
from redraft.replica.request import Request
from redraft.replica.unapplied_writes import UnappliedWrites
from redraft.server.execution.fast_path import Bundle
from redraft.simulation.checkers.leases import Leases, reached_by_quorum
from redraft.simulation.world.cluster import Cluster
from redraft.simulation.world.machine import Process
from redraft.simulation.world.patching import wrapped
from redraft.simulation.world.violations import Checker
from redraft.storage.keyspace.keyspace import ExpiredKeyError

RECENT_READS = 6
"""The number of a group's latest reads that are tried at the holders of leases."""
_REPEATABLE = ids_of(lambda row: row.kind is CommandKind.READ and row.keys[0] > 0 and b"rand" not in row.name)

Method = Callable[..., Any]


@dataclass(slots=True)
class _Arrival:
    """What was true when a read arrived at a node, or when another node asked that node."""

    order: int
    index: int
    clock_ms: int
    last_round: int
    """The latest round whose Ping the node had sent."""
    terms: list[tuple[Process, int]]
    is_leased: bool = False
    """Whether the node has since led the group with a right to answer without a round."""


class Reads:
    def __init__(self, cluster: Cluster, leases: Leases) -> None:
        self._cluster = cluster
        self._leases = leases
        self._order = count()
        self._committed: dict[int, tuple[int, int]] = {}
        """Maps each group to its commit index and the time of an entry up to that."""
        self._arrivals: dict[Request, _Arrival] = {}
        self._asked: dict[tuple[int, int, int], _Arrival] = {}
        """Maps (node, group, request id) to the first use of that id, by any of the node's processes."""
        self._pinged = Counter[int]()
        self._answered = Counter[tuple[int, int]]()
        """Maps (node, peer) to the node's latest round that the peer has answered."""
        self._paths: dict[ReadIndexQueue, ReadPath] = {}
        self._recent = defaultdict[int, deque[bytes]](lambda: deque(maxlen=RECENT_READS))
        cluster.on_turn.append(self._turned)
        cluster.on_message.append(self._sent)

    @contextmanager
    def watching(self) -> Iterator[None]:
        """Check the reads of the nodes that start within the context."""
        with (
            wrapped(GroupGateway, submit=self._submit, _apply_slice=self._apply_slice),
            wrapped(Bundle, split=self._divide, _part=self._divide),
            wrapped(ReadPath, __init__=self._create, _answer_followers=self._answer_followers),
            wrapped(ReadPath, on_read_index_reply=self._on_index, on_read_reply=self._on_replies),
            wrapped(ReadIndexQueue, begin=self._begin, confirm=self._confirm),
            wrapped(LeasedReads, take_settled=self._take_settled),
            wrapped(ReadExecutor, _try=self._execute, _search=self._execute),
        ):
            yield

    # ---- the truth ----

    def _turned(self, process: Process) -> None:
        for group, led in process.node.leaders.led.items():
            known = led.raft.commit_index, led.applier.clock_ms
            if known != self._committed.get(group) and known[0] == self._commit_index(group):
                process.at_own_time(partial(self._committed.__setitem__, group, known))

    def _commit_index(self, group: int) -> int:
        """Return the commit index, including what a long turn will commit only at its end."""
        return len(self._cluster.invariants.committed.get(group, ()))

    def _sent(self, sender: int, receiver: int, group: int, message: object) -> None:
        if type(message) is Ping:
            self._pinged[sender] = max(self._pinged[sender], message.round)
        elif type(message) is Pong:
            self._answered[receiver, sender] = max(self._answered[receiver, sender], message.round)
        elif type(message) is ReadIndexRequest or type(message) is ForwardRead:
            self._asked.setdefault((sender, group, message.request_id), self._arrival(receiver, group))

    def _arrival(self, number: int, group: int) -> _Arrival:
        terms = [
            (each, replica.raft.term)
            for each in self._cluster.processes
            if each.number != number and (replica := each.node.replicas.get(group))
        ]
        return _Arrival(next(self._order), *self._committed.get(group, (0, 0)), self._pinged[number], terms)

    def _create(self, create: Method, path: ReadPath, *args: object) -> None:
        create(path, *args)
        self._paths[path.queue] = path

    def _submit(self, submit: Method, gateway: GroupGateway, request: Request) -> None:
        if not request.write:
            self._arrivals[request] = self._arrival(gateway._services.context.node_id, gateway.group_id)
            self._recent[gateway.group_id].append(bytes(request.data))
        submit(gateway, request)

    def _divide(self, divide: Method, bundle: Bundle, *args: object) -> Any:
        parts = divide(bundle, *args)
        if (arrival := self._arrivals.get(bundle)) is not None:
            for part in parts if isinstance(parts, list) else [parts]:
                self._arrivals[part] = replace(arrival)
        return parts

    def _arrivals_of(self, requests: Iterable[Request]) -> list[_Arrival]:
        return [self._arrivals[request] for request in requests]

    # ---- at the leader ----

    def _begin(self, begin: Method, queue: ReadIndexQueue, *args: object) -> None:
        path = self._paths[queue]
        replica, context, group = path._gateway.replica, path._node.context, path._gateway.group_id
        if replica is not None and replica.leads:
            needed_ms = float("inf") if context.config.read_mode == "index" else context.now_ms()
            is_leased = self._leases.promised_ms(replica) >= needed_ms
            asked = [self._asked[peer, group, number] for peer, number in queue.followers]
            for arrival in self._arrivals_of(queue.pending) + asked:
                arrival.is_leased = is_leased
        begin(queue, *args)

    def _confirm(self, confirm: Method, queue: ReadIndexQueue, round_id: int) -> Any:
        ready, path = len(queue.ready), self._paths[queue]
        result = confirm(queue, round_id)
        for batch in list(queue.ready)[ready:]:
            self._check_index(path, batch)
            for arrival in self._arrivals_of(batch.requests):
                self._check_quorum(path, arrival)
        return result

    def _answer_followers(
        self, answer: Method, path: ReadPath, replica: Replica, batches: list[ReadBatch]
    ) -> None:
        for batch in batches:
            for peer, number in batch.followers:
                self._check_quorum(path, self._asked[peer, replica.group.group_id, number], peer)
        answer(path, replica, batches)

    def _check_quorum(self, path: ReadPath, arrival: _Arrival, asker: int = 0) -> None:
        if arrival.is_leased:
            return
        assert path._gateway.replica is not None
        raft = path._gateway.replica.raft
        # A crash may take back a term that wasn't durable.
        ahead = {each.number for each, term in arrival.terms if term > raft.term and each.alive}

        def confirms(voter: int) -> bool:
            has_answered = self._answered[raft.node_id, voter] > arrival.last_round
            return voter in {raft.node_id, asker} or (has_answered and voter not in ahead)

        Checker.READS.require(
            bool(reached_by_quorum(raft.configuration, confirms)),
            f"{_who(path)} confirmed a read, but no quorum has followed it in term {raft.term} since the read"
            " arrived",
        )

    def _check_index(self, path: ReadPath, batch: ReadBatch) -> None:
        index = max((each.index for each in self._arrivals_of(batch.requests)), default=0)
        Checker.READS.require(
            batch.read_index >= index,
            f"{_who(path)} has the read index {batch.read_index} for a read that arrived after entry {index}"
            " was committed",
        )

    # ---- away from the leader ----

    def _on_index(self, handle: Method, path: ReadPath, message: ReadIndexReply) -> None:
        ready = len(path.queue.ready)
        handle(path, message)
        for batch in list(path.queue.ready)[ready:]:
            self._check_asked(path, message.request_id, batch)
            self._check_index(path, batch)

    def _on_replies(self, handle: Method, path: ReadPath, message: ReadReply) -> None:
        if (batch := path.queue.forwarded.get(message.request_id)) is not None:
            self._check_asked(path, message.request_id, batch)
        handle(path, message)

    def _check_asked(self, path: ReadPath, number: int, batch: ReadBatch) -> None:
        asked = self._asked[path._node.context.node_id, path._gateway.group_id, number]
        Checker.READS.require(
            all(each.order < asked.order for each in self._arrivals_of(batch.requests)),
            f"{_who(path)} uses the answer to request {number} for a read that arrived after it was sent",
        )

    def _take_settled(self, take: Method, leases: LeasedReads, replica: Replica) -> Any:
        settled, clock_ms = take(leases, replica)
        applied_index, last_index = replica.applier.applied_index, replica.raft.last_index
        for request in settled:
            arrival = self._arrivals[request]
            if applied_index < arrival.index <= last_index:
                is_exempt = UnappliedWrites(replica).are_settled(replica, request.data, clock_ms)
                arrival.index = applied_index if is_exempt else arrival.index
        return settled, clock_ms

    def _apply_slice(self, apply: Method, gateway: GroupGateway, replica: Replica) -> None:
        leases, applier = gateway.reads.leases, replica.applier
        # On disk, these reads would fill the cache, and so hide the paths for cold data.
        if leases is None or replica.disk is not None or (view := leases.view(replica)) is None:
            apply(gateway, replica)
            return
        before = {
            reads: _replies(applier, reads, view.clock_ms)
            for reads in self._recent[gateway.group_id]
            if _REPEATABLE.issuperset(scan_commands(reads)[::3])
            and view.unapplied.are_settled(replica, reads, view.clock_ms)
        }
        version = applier.semantics
        apply(gateway, replica)
        # A reservation makes a read wait, although it changes no value.
        if applier.semantics != version or applier.keyspace.reserved is not None:
            return
        for reads, old in before.items():
            if old is not None and (new := _replies(applier, reads, view.clock_ms)) != old:
                Checker.READS.require(
                    False,
                    f"{_who(gateway.reads)} would have answered {reads!r} under its lease, but the entries up"
                    f" to {applier.applied_index} change the replies from {old!r:.200} to {new!r:.200}",
                )

    # ---- on every replica ----

    def _execute(self, execute: Method, executor: ReadExecutor, read: Read, **options: bool) -> Any:
        index, ownership = read.replica.applier.applied_index, read.replica.ownership
        clock_ms = max(read.clock_ms, ownership.clock_ms if ownership is not None else 0)
        for arrival in self._arrivals_of(read.requests):
            if index < arrival.index or clock_ms < arrival.clock_ms:
                Checker.READS.require(
                    False,
                    f"{_who(self._paths[read.group.read_queue])} reads at entry {index} and time {clock_ms},"
                    f" but the read arrived after entry {arrival.index} and time {arrival.clock_ms}",
                )
        return execute(executor, read, **options)


def _replies(applier: Applier, reads: bytes, clock_ms: int) -> list[bytes] | None:
    """Run reads without taking virtual time.  Return None if they must wait for an expired key's removal."""
    marks = [(len(scan_commands(reads)) // 3, 2)]
    try:
        return list(map(whole, Applier.read(applier, reads, marks, clock_ms, reply_bytes_max=GIB)))
    except ExpiredKeyError:
        return None


def _who(path: ReadPath) -> str:
    return f"node {path._node.context.node_id} in group {path._gateway.group_id}"
