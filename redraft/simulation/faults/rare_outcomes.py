"""Makes rare outcomes common at the places where they arise, as FoundationDB's BUGGIFY does.

A *site* is a function of the server that may have another result at any time, for reasons that its callers
can't know: a deadline has passed, a peer is slow, or an estimate is off.  A run turns on some sites, each
with a probability of its own.  No guarantee may depend on them, and they rest once the faults end.
"""

from __future__ import annotations

import errno
import os
import random
from binascii import crc32
from collections import Counter
from collections.abc import Callable, Collection, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, suppress
from copy import copy
from functools import partial
from math import inf
from types import SimpleNamespace
from typing import Any, NamedTuple, cast

import msgspec

from redraft.base.limits import GIB
from redraft.node.control import divisions, migration_driver
from redraft.node.control.group_lifecycle import GroupLifecycle
from redraft.node.control.split_driver import SplitDriver
from redraft.node.control.topology_follower import TopologyFollower
from redraft.node.hosting.hosted_replicas import HostedReplicas
from redraft.node.hosting.replica_storage import DiskStorage
from redraft.node.message_dispatch import RaftMessages
from redraft.node.node import Node
from redraft.node.parts import NodeParts
from redraft.node.peers import publisher
from redraft.node.peers.peer_links import Links
from redraft.node.peers.sickness import LEVEL_MS
from redraft.node.requests import prefetcher
from redraft.node.requests.group_gateway import GroupGateway
from redraft.node.requests.read_path import ReadPath
from redraft.node.requests.request_router import RequestRouter
from redraft.node.runtime.context import NodeContext
from redraft.node.runtime.health import Health
from redraft.node.runtime.pacer import TokenBucket
from redraft.node.runtime.questions import Question
from redraft.node.runtime.request_clock import RequestClock
from redraft.node.runtime.scheduler import Action, Cancelled, Scheduler, current_task
from redraft.node.runtime.stalls import Stalls
from redraft.node.snapshots import snapshot_receiver, snapshot_sources
from redraft.node.snapshots.incoming_snapshot import IncomingSnapshot
from redraft.node.snapshots.log_compactor import LogCompactor
from redraft.node.snapshots.snapshot_receiver import SnapshotReceiver
from redraft.node.snapshots.snapshot_scheduler import SnapshotScheduler
from redraft.node.snapshots.snapshot_sender import ABSENCE_MS, SnapshotSender
from redraft.node.snapshots.snapshot_sources import StreamSource
from redraft.replica.replica import Replica
from redraft.replica.request import Request
from redraft.server.execution.joined_pipeline import JoinedPipeline
from redraft.server.frontend import FrontEnd
from redraft.simulation.world.disk import CALLS, FailingCalls, SimulatedFileSystem
from redraft.simulation.world.patching import replaced, wrapped
from redraft.storage.engine.store_reader import SLOW_MS
from redraft.storage.snapshot.worker import Worker
from redraft.storage.stores.disk_store import StoreCorruptionError
from redraft.topology.records import Topology
from redraft.topology.state import TOPOLOGY_GROUP
from redraft.transactions.batching.contended_keys import ContendedKeys
from redraft.transactions.batching.quorums import Quorums
from redraft.transactions.commit.protocol import Commit
from redraft.transactions.commit.steps import Steps
from redraft.transactions.requests.delegation import Delegation
from redraft.transactions.requests.transaction import Retries
from redraft.transactions.workspace.workspace import Workspace

Method = Callable[..., Any]
LATE_MS = (10, 40, 150)
"""How much later than due a timer may fire."""
SPELL_MS = 150
"""The length of a state that must last to have an effect, such as a lag."""
FREE_BYTES = (0, 200, 2000, 20_000)
"""What another program may leave of a disk for a moment."""


class Site(NamedTuple):
    owner: object
    attribute: str
    instead: Method
    """Is called with the run's random generator, the function, and its arguments."""
    probabilities: tuple[float, ...] = (0.05, 0.3, 1.0)


def _returns(result: object) -> Method:
    return lambda *_arguments, **_options: result


@contextmanager
def _changed(context: NodeContext, name: str, value: object) -> Iterator[None]:
    before = getattr(context, name)
    setattr(context, name, value)
    try:
        yield
    finally:
        setattr(context, name, before)


def _setting(context: NodeContext, name: str, value: object) -> AbstractContextManager[None]:
    """Give a node another setting within the context, without checking its range."""
    config = copy(context.config)
    object.__setattr__(config, name, value)
    return _changed(context, "config", config)


def _fire_early(
    rng: random.Random, call_later: Method, of: Scheduler, action: Action, delay_ms: float = 0
) -> Any:
    """A timeout that is too short looks like a slow event.  A plain sleep may count on its length."""
    awaits_event = getattr(getattr(action, "__self__", None), "event", None) is not None
    return call_later(of, action, delay_ms * rng.random() ** 4 if awaits_event else delay_ms)


def _fire_late(
    rng: random.Random, call_later: Method, of: Scheduler, action: Action, delay_ms: float = 0
) -> Any:
    return call_later(of, action, delay_ms + rng.choice(LATE_MS))


def _time_out_requests(_rng: random.Random, time_out: Method, gateway: GroupGateway, now_ms: float) -> None:
    time_out(gateway, now_ms + gateway._services.context.config.capped_request_timeout_ms + 1)


def _resend(_rng: random.Random, pump: Method, gateway: GroupGateway) -> None:
    """Act as after a change of the route, which repeats all unanswered writes and reads."""
    gateway._change_route(None)
    pump(gateway)


def _any_group(rng: random.Random, first_silent: Method, steps: Steps, groups: Collection[int]) -> Any:
    return first_silent(steps, groups) or rng.choice(sorted(groups) or [0])


def _all_keys(_rng: random.Random, _among: Method, _contended: ContendedKeys, keys: list[bytes]) -> Any:
    return list(dict.fromkeys(keys))


def _forget_voters(_rng: random.Random, _review: Method, quorums: Quorums) -> None:
    quorums._names, quorums.differ = {}, True


def _end_slice(_rng: random.Random, execute: Method, *arguments: object, **options: object) -> Any:
    current_task().slice_end_ms = -inf
    return execute(*arguments, **options)


def _exceed_memory(_rng: random.Random, measure: Method, health: Health) -> None:
    measure(health)
    health.over_memory = True


def _renew_slot_map(_rng: random.Random, tick: Method, node: Node) -> None:
    """Act as after a migration of unused slots, which gives the same answers from another map."""
    node.topology.group_of_slot = copy(node.topology.group_of_slot)
    tick(node)


def _back_up_log(rng: random.Random, follow_log: Method, stalls: Stalls) -> None:
    follow_log(stalls)
    stalls.is_log_backed_up = True
    stalls.sync_ms += rng.choice((0, 0, LEVEL_MS + 1))


# ---- requests ----


def _is_in_spell(gateway: GroupGateway) -> bool:
    """Return True for every third stretch of SPELL_MS, which differs by node and group."""
    context = gateway._services.context
    return (context.now_ms() // SPELL_MS + context.node_id + gateway.group_id) % 3 == 0


def _lag(_rng: random.Random, apply: Method, gateway: GroupGateway, replica: Replica) -> Any:
    if gateway.group_id == TOPOLOGY_GROUP or not _is_in_spell(gateway):
        return apply(gateway, replica)
    gateway._services.context.scheduler.call_later(partial(gateway._work.wake, gateway))
    return False


def _expire_in_bursts(
    _rng: random.Random, expire_keys: Method, gateway: GroupGateway, **_options: bool
) -> None:
    """Act as if active expiry were turned off for a while, and a node then needed the memory."""
    with _setting(gateway._services.context, "active_expire", not _is_in_spell(gateway)):
        expire_keys(gateway, is_urgent=True)


def _find_sibling(_rng: random.Random, voting_sibling: Method, reads: ReadPath, leader: int) -> Any:
    """Act as if the group's voters were processes on this node's machine."""
    share = SimpleNamespace(processes=dict.fromkeys(reads._gateway.group.voters))
    with _changed(reads._node.context, "share", share):
        return voting_sibling(reads, leader)


def _defer(_rng: random.Random, is_deferred: Method, request: Request) -> Any:
    """Act as if half of the clients had closed their sending side."""
    return is_deferred(request) or (not isinstance(request, Question) and crc32(request.data) % 2 == 0)


def _sweep_at_once(_rng: random.Random, on_message: Method, raft: RaftMessages, *arguments: object) -> None:
    """Let a tick fall between a change of leader and the flush that acts on it."""
    work = raft._work
    version = work.leaders.version
    on_message(raft, *arguments)
    if work.leaders.version != version:
        for gateway in list(work.unanswered):
            cast("GroupGateway", gateway).time_out(raft._context.request_clock.now_ms())


def _lacks_memory(*_arguments: object) -> None:
    raise MemoryError


def _fail_prefetch(_rng: random.Random, run: Method, job: Any) -> None:
    job.store = SimpleNamespace(get_many=_lacks_memory, read_page=_lacks_memory)
    with suppress(OSError):  # The thread would pass it to `done`, which ignores it.
        run(job)


def _wait_for_disk(rng: random.Random, run: Method, job: Any) -> None:
    job.now_ms = iter((0, 2 * SLOW_MS)).__next__
    with replaced(prefetcher, _disk_reads=rng.random):
        run(job)


# ---- snapshots ----


def _shortage(rng: random.Random) -> FailingCalls:
    error = rng.choice((errno.ENOSPC, errno.EMFILE, errno.ENOMEM))
    return FailingCalls(frozenset(CALLS), error, rng.choice((0.2, 1.0)))


def _fail_calls(rng: random.Random, run_job: Method, worker: Any, *arguments: object) -> None:
    """Let a shortage hit one job of the worker.  One that lasted would mostly stop the node at its log."""
    if not hasattr(worker, "_files"):  # It changes the engine of a machine that is down.
        run_job(worker, *arguments)
        return
    with replaced(worker._files, failing=_shortage(rng)):
        run_job(worker, *arguments)


def _raises(error: Callable[[], Exception]) -> Method:
    def fail(*_arguments: object, **_options: object) -> None:
        raise error()

    return fail


def _save(_rng: random.Random, tick: Method, node: Node) -> None:
    if node.snapshots.saves.began_ms is None:
        node.snapshots.saves.begin()
    tick(node)


def _exceed_log_limit(_rng: random.Random, find_largest: Method, snapshots: SnapshotScheduler) -> Any:
    """Act as if the logs were twice as long as `log_bytes_max`, whose least value is too large for a run."""
    with _setting(snapshots._context, "log_bytes_max", snapshots._log_bytes() // 2):
        return find_largest(snapshots)


def _little_room(rng: random.Random, free_bytes: Method, storage: DiskStorage) -> int:
    return min(free_bytes(storage) or 0, rng.choice(FREE_BYTES))


def _review_late(
    _rng: random.Random, review: Method, sender: SnapshotSender, follower: Any, now_ms: float
) -> None:
    review(sender, follower, now_ms + ABSENCE_MS + 1)


def _damage_chunk(rng: random.Random, deliver: Method, incoming: IncomingSnapshot, chunk: Any) -> None:
    if data := bytearray(chunk.data):
        data[rng.randrange(len(data))] ^= 1 << rng.randrange(8)
    deliver(incoming, msgspec.structs.replace(chunk, data=bytes(data)))


def _give_up(*_arguments: object) -> None:
    """Act as if the sender had been silent for too long."""
    raise Cancelled


def _take_view(_rng: random.Random, read: Method, stream: StreamSource, *arguments: int) -> Any:
    """Act as if a failed checkpoint or a long log needed the read view at the next tick."""
    take = partial(stream._sources.take_view, stream.replica, snapshot_sources.NO_ROOM)
    stream.task.scheduler.call_later(take)
    return read(stream, *arguments)


def _fail_job(rng: random.Random, run_job: Method, submit: Method, job: Method) -> Any:
    """Let a shortage hit the system calls of the job that a task waits for."""

    def begin(original: Method, files: SimulatedFileSystem, call: str) -> None:
        with replaced(files, failing=_shortage(rng)):
            original(files, call)

    def fail() -> Any:
        with wrapped(SimulatedFileSystem, begin=begin):
            return job()

    return run_job(submit, fail)


def _end_late(rng: random.Random, run_job: Method, submit: Method, job: Method) -> Any:
    def submit_slowly(run: Method, done: Method) -> None:
        submit(run, lambda error: scheduler.call_later(partial(done, error), delay_ms))

    scheduler, delay_ms = current_task().scheduler, 3 * rng.choice(LATE_MS)
    return run_job(submit_slowly, job)


def _read_short(_rng: random.Random, run_job: Method, *arguments: object) -> Any:
    result = run_job(*arguments)
    return result[:-1] if isinstance(result, bytes) else result


# ---- the topology and splits ----


def _adopt_late(rng: random.Random, applied: Method, follower: TopologyFollower) -> None:
    """Act as after a failure to save the new topology."""
    context = follower._context
    if follower.is_behind and follower._saving is None:
        delay_ms = rng.choice(LATE_MS) * 3
        follower._retry_ms = context.now_ms() + delay_ms
        context.scheduler.call_later(follower.applied, delay_ms + 1)
    applied(follower)


def _forget_early(
    _rng: random.Random, forget: Method, lifecycle: GroupLifecycle, topology: Topology, now_ms: float
) -> None:
    """To the other nodes, a leader that waits too briefly looks like a pause of their own."""
    forget(lifecycle, topology, now_ms)
    forget(lifecycle, topology, inf)


def _forget_weights(_rng: random.Random, watch: Method, hosted: HostedReplicas, replica: Replica) -> None:
    """Act as if a store that was just opened or received came from release 0.2."""
    watch(hosted, replica)
    if replica.disk is not None and replica.disk.durable_index:
        replica.weights.known = False


SELDOM = (0.01, 0.05, 0.2)
OFTEN = (0.2, 0.5)
ALWAYS = (1.0,)
_NO_MEMORY = partial(OSError, errno.ENOMEM, os.strerror(errno.ENOMEM))
_DAMAGED = partial(StoreCorruptionError, "A received file is damaged.")
SITES = {
    "timeout comes early": Site(Scheduler, "call_later", _fire_early),
    "timer fires late": Site(Scheduler, "call_later", _fire_late, SELDOM),
    "requests time out": Site(GroupGateway, "time_out", _time_out_requests, SELDOM),
    "batches are resent": Site(GroupGateway, "pump", _resend, SELDOM),
    "clients are not read": Site(RequestRouter, "overloaded", _returns(True), SELDOM),
    "log is backed up": Site(Stalls, "follow_log", _back_up_log, SELDOM),
    "link is congested": Site(publisher, "is_congested", _returns(True), SELDOM),
    "memory is exceeded": Site(Health, "measure", _exceed_memory, (0.05, 0.3)),
    "slot map is renewed": Site(Node, "tick", _renew_slot_map, SELDOM),
    "leader is unknown": Site(NodeParts, "has_leader", _returns(False), (0.005, 0.05)),
    "group is lost": Site(Steps, "has_lost_group", _returns(True)),
    "group is silent": Site(Steps, "first_silent", _any_group, SELDOM),
    "transaction is late": Site(Retries, "is_late", _returns(True), SELDOM),
    "retry pauses": Site(Retries, "should_pause", _returns(True)),
    "keys are contended": Site(ContendedKeys, "among", _all_keys),
    "keys are uncontended": Site(ContendedKeys, "among", _returns([])),
    "sequencer is crowded": Site(ContendedKeys, "is_crowded", _returns(True)),
    "voters are unknown": Site(Quorums, "review", _forget_voters, (1.0,)),
    "reply awaits commit": Site(Commit, "may_answer_early", _returns(False)),
    "jobs are recalled": Site(Delegation, "is_wanted", _returns(False), SELDOM),
    "step joins workspace": Site(JoinedPipeline, "_is_cheaper_alone", _returns(False), (1.0,)),
    "job yields": Site(Workspace, "execute", _end_slice, SELDOM),
    "apply lags": Site(GroupGateway, "apply", _lag, ALWAYS),
    "expiry comes in bursts": Site(GroupGateway, "expire_keys", _expire_in_bursts, ALWAYS),
    "peer is backed up": Site(Links, "queued_bytes", _returns(GIB), SELDOM),
    "clients exceed memory": Site(FrontEnd, "over_memory", _returns(True), SELDOM),
    "log has no room": Site(Health, "has_room", _returns(False), (0.005, 0.05)),
    "node has resumed": Site(RequestClock, "has_resumed", _returns(True), OFTEN),
    "rate is used up": Site(TokenBucket, "available", _returns(0.0), OFTEN),
    "worker's job fails": Site(Worker, "_run_job", _fail_calls, (0.03, 0.1, 0.3)),
    "client saves": Site(Node, "tick", _save, (0.02, 0.1)),
    "snapshot is due": Site(SnapshotScheduler, "_interval_due_ms", _returns(0.0), OFTEN),
    "snapshot awaits replies": Site(Replica, "keeps_large_replies", _returns(True), OFTEN),
    "logs are too long": Site(SnapshotScheduler, "_find_largest", _exceed_log_limit),
    "topology is late": Site(TopologyFollower, "applied", _adopt_late, (0.1, 0.4)),
}  # fmt: skip
REMOTE_SITES = {
    "readers are deferred": Site(Request, "is_deferred", _defer, ALWAYS),
    "voter is a sibling": Site(ReadPath, "_voting_sibling", _find_sibling, (0.3, 1.0)),
    "tick follows new leader": Site(RaftMessages, "on_message", _sweep_at_once, ALWAYS),
    "prefetch fails": Site(prefetcher._Job, "run", _fail_prefetch, OFTEN),
    "prefetch waits": Site(prefetcher._Job, "run", _wait_for_disk, OFTEN),
    "logs outgrow pins": Site(LogCompactor, "bytes_max", _returns(0), OFTEN),
    "stores lack room": Site(DiskStorage, "free_bytes", _little_room, (0.05, 0.2, 0.5)),
    "snapshot lacks memory": Site(SnapshotReceiver, "_lacks_memory", _returns(True), (0.5, 1.0)),
    "stale state is needed": Site(HostedReplicas, "discard_state", _returns(False), OFTEN),
    "follower is absent": Site(SnapshotSender, "_review", _review_late, SELDOM),
    "sent file has shrunk": Site(snapshot_sources, "run_job", _read_short, OFTEN),
    "received file is damaged": Site(snapshot_receiver, "check_copy", _raises(_DAMAGED), (0.5, 1.0)),
    "slots can't be checked": Site(migration_driver, "check_slots", _raises(_NO_MEMORY), OFTEN),
    "group is forgotten early": Site(GroupLifecycle, "forget_dropped", _forget_early, ALWAYS),
    "store is not weighed": Site(HostedReplicas, "watch", _forget_weights, ALWAYS),
    "voter is not ready": Site(SplitDriver, "_answer", _returns(None), (0.5, 0.9)),
    "voter can't divide": Site(SplitDriver, "_answer", _returns(False), (0.1, 0.3)),
    "node prefers a snapshot": Site(divisions, "divides_in_place", _returns(False), ALWAYS),
    "chunk is damaged": Site(IncomingSnapshot, "deliver", _damage_chunk, (0.05, 0.3)),
    "transfer is dropped": Site(IncomingSnapshot, "read", _give_up, SELDOM),
    "stream loses its view": Site(StreamSource, "read", _take_view, SELDOM),
    "receiver's job fails": Site(snapshot_receiver, "run_job", _fail_job, OFTEN),
    "sender's job fails": Site(snapshot_sources, "run_job", _fail_job, (0.05, 0.3)),
    "division fails": Site(divisions, "run_job", _fail_job, OFTEN),
    "receiver's job is slow": Site(snapshot_receiver, "run_job", _end_late, (0.5, 1.0)),
    "division is slow": Site(divisions, "run_job", _end_late, (0.5, 1.0)),
}  # fmt: skip
"""The sites that few runs come to, such as those of transfers.  They cost nothing in the others."""
REMOTE_SHARE = 0.5
"""The chance of each to be on, in a run that has any other site."""
_ALL = SITES | REMOTE_SITES


class RareOutcomes:
    def __init__(self, names: Collection[str], rng: random.Random, trace: Callable[[str], None]) -> None:
        self.counts = Counter[str]()
        self.is_active = False
        names = [*names, *(name for name in REMOTE_SITES if names and rng.random() < REMOTE_SHARE)]
        self._probabilities = {name: rng.choice(_ALL[name].probabilities) for name in names}
        self._rng, self._trace = rng, trace

    @contextmanager
    def installed(self) -> Iterator[None]:
        """Put the sites into the nodes that start within the context."""
        with ExitStack() as stack:
            for name in self._probabilities:
                site = _ALL[name]
                stack.enter_context(wrapped(site.owner, **{site.attribute: partial(self._call, name)}))
            yield

    def _call(self, name: str, function: Method, /, *arguments: object, **options: object) -> Any:
        if not self.is_active or self._rng.random() >= self._probabilities[name]:
            return function(*arguments, **options)
        self.counts[name] += 1
        self._trace(f"rare outcome: {name}")
        return _ALL[name].instead(self._rng, function, *arguments, **options)
