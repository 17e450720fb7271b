"""The sites in snapshots, splits, the topology, and what may outlast a replica."""

from __future__ import annotations

import errno
import os
import random
from functools import partial
from math import inf
from typing import Any

import msgspec

from redraft.node.control import divisions, migration_driver
from redraft.node.control.group_lifecycle import GroupLifecycle
from redraft.node.control.split_driver import SplitDriver
from redraft.node.control.topology_follower import TopologyFollower
from redraft.node.hosting import hosted_replicas
from redraft.node.hosting.hosted_replicas import HostedReplicas
from redraft.node.hosting.replica_storage import DiskStorage
from redraft.node.message_dispatch import RaftMessages
from redraft.node.node import Node
from redraft.node.requests.group_gateway import GroupGateway
from redraft.node.requests.thrifty import Thrifty
from redraft.node.runtime.pacer import TokenBucket
from redraft.node.runtime.scheduler import Cancelled, current_task
from redraft.node.snapshots import snapshot_receiver, snapshot_sources
from redraft.node.snapshots.incoming_snapshot import IncomingSnapshot, NoRoomError
from redraft.node.snapshots.log_compactor import LogCompactor
from redraft.node.snapshots.snapshot_receiver import SnapshotReceiver
from redraft.node.snapshots.snapshot_scheduler import SnapshotScheduler
from redraft.node.snapshots.snapshot_sender import ABSENCE_MS, SnapshotSender
from redraft.node.snapshots.snapshot_sources import StreamSource
from redraft.replica.replica import Replica
from redraft.simulation.faults.sites.site import (
    ALWAYS,
    LATE_MS,
    OFTEN,
    REPEAT_MS,
    SELDOM,
    Method,
    Site,
    raises,
    repeat_later,
    returns,
    setting,
)
from redraft.simulation.world.disk import CALLS, FailingCalls, SimulatedFileSystem
from redraft.simulation.world.patching import replaced, wrapped
from redraft.storage.snapshot.worker import Worker
from redraft.storage.stores.disk_store import StoreCorruptionError
from redraft.topology.records import GroupRecord, Topology

FREE_BYTES = (0, 200, 2000, 20_000)
"""What another program may leave of a disk for a moment."""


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


def _save(_rng: random.Random, tick: Method, node: Node) -> None:
    if node.snapshots.saves.began_ms is None:
        node.snapshots.saves.begin()
    tick(node)


def _report(_rng: random.Random, tick: Method, node: Node) -> None:
    """Act as if an operator asked for the status of the snapshots."""
    for group in node.replicas:
        node.snapshots.status(group)
    tick(node)


def _outlive_replica(rng: random.Random, replica_removed: Method, gateway: GroupGateway) -> None:
    """Act as if a disk read and the timers of a read round and a batch ended after the removal."""
    replica_removed(gateway)
    work, scheduler = gateway._work, gateway._services.context.scheduler
    for late in partial(work.wake, gateway), partial(work.touch, gateway), gateway.reads._ask_spare_replicas:
        scheduler.call_later(late, rng.choice(LATE_MS))


def _exceed_log_limit(_rng: random.Random, find_largest: Method, snapshots: SnapshotScheduler) -> Any:
    """Act as if the logs were twice as long as `log_bytes_max`, whose least value is too large for a run."""
    with setting(snapshots._context, "log_bytes_max", snapshots._log_bytes() // 2):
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


def _ask_spares_late(rng: random.Random, quorum_answered: Method, thrifty: Thrifty) -> None:
    """Act as if the timer for the followers outside the quorum were late, and could not be canceled."""
    thrifty._context.scheduler.call_later(thrifty._ask_all, rng.choice(REPEAT_MS))
    quorum_answered(thrifty)


def _divide_late(
    _rng: random.Random, _is_ready: Method, own: divisions.Divisions, _parent: Replica, child: GroupRecord
) -> bool:
    """Act as if the parent's checkpoint took so long that the child's messages stop waiting for it."""
    own._expected[child.group_id].heard_ms = -inf
    return False


def _forget_weights(_rng: random.Random, watch: Method, hosted: HostedReplicas, replica: Replica) -> None:
    """Act as if a store that was just opened or received came from release 0.2."""
    watch(hosted, replica)
    if replica.disk is not None and replica.disk.durable_index:
        replica.weights.known = False


def _is_unweighed(_rng: random.Random, is_weighed: Method, replica: Replica) -> Any:
    return replica.disk is None and is_weighed(replica)


_NO_MEMORY = partial(OSError, errno.ENOMEM, os.strerror(errno.ENOMEM))
_NO_ROOM = partial(NoRoomError, 1, 0)
_DAMAGED = partial(StoreCorruptionError, "A received file is damaged.")
SITES = {
    "rate is used up": Site(TokenBucket, "available", returns(0.0), OFTEN),
    "worker's job fails": Site(Worker, "_run_job", _fail_calls, (0.03, 0.1, 0.3)),
    "client saves": Site(Node, "tick", _save, (0.02, 0.1)),
    "snapshot is due": Site(SnapshotScheduler, "_interval_due_ms", returns(0.0), OFTEN),
    "snapshot awaits replies": Site(Replica, "keeps_large_replies", returns(True), OFTEN),
    "logs are too long": Site(SnapshotScheduler, "_find_largest", _exceed_log_limit),
    "reply is repeated": Site(RaftMessages, "on_append_reply", repeat_later, (0.05, 0.3)),
    "spares are asked late": Site(Thrifty, "quorum_answered", _ask_spares_late, (0.05, 0.3)),
    "topology is late": Site(TopologyFollower, "applied", _adopt_late, (0.1, 0.4)),
}  # fmt: skip
REMOTE_SITES = {
    "logs outgrow pins": Site(LogCompactor, "bytes_max", returns(0), OFTEN),
    "stores lack room": Site(DiskStorage, "free_bytes", _little_room, (0.05, 0.2, 0.5)),
    "snapshot lacks memory": Site(SnapshotReceiver, "_lacks_memory", returns(True), (0.5, 1.0)),
    "stale state is needed": Site(HostedReplicas, "discard_state", returns(False), OFTEN),
    "follower is absent": Site(SnapshotSender, "_review", _review_late, SELDOM),
    "sent file has shrunk": Site(snapshot_sources, "run_job", _read_short, OFTEN),
    "received file is damaged": Site(snapshot_receiver, "check_copy", raises(_DAMAGED), (0.5, 1.0)),
    "slots can't be checked": Site(migration_driver, "check_slots", raises(_NO_MEMORY), OFTEN),
    "group is forgotten early": Site(GroupLifecycle, "forget_dropped", _forget_early, ALWAYS),
    "store is not weighed": Site(HostedReplicas, "watch", _forget_weights, ALWAYS),
    "weighing is slow": Site(Replica, "is_weighed", _is_unweighed, OFTEN),
    "snapshot is late": Site(SnapshotScheduler, "_find_due", returns(None), (0.9,)),
    "voter is not ready": Site(SplitDriver, "_answer", returns(None), (0.5, 0.9)),
    "voter can't divide": Site(SplitDriver, "_answer", returns(False), (0.1, 0.3)),
    "node prefers a snapshot": Site(divisions, "divides_in_place", returns(False), ALWAYS),
    "chunk is damaged": Site(IncomingSnapshot, "deliver", _damage_chunk, (0.05, 0.3)),
    "transfer is dropped": Site(IncomingSnapshot, "read", _give_up, SELDOM),
    "stream loses its view": Site(StreamSource, "read", _take_view, SELDOM),
    "receiver's job fails": Site(snapshot_receiver, "run_job", _fail_job, OFTEN),
    "sender's job fails": Site(snapshot_sources, "run_job", _fail_job, (0.05, 0.3)),
    "division fails": Site(divisions, "run_job", _fail_job, (0.5, 0.9)),
    "receiver's job is slow": Site(snapshot_receiver, "run_job", _end_late, (0.5, 1.0)),
    "division is late": Site(divisions.Divisions, "_is_ready", _divide_late, (0.7, 0.9)),
    "disk fills during a transfer": Site(SnapshotReceiver, "_check_room", raises(_NO_ROOM), SELDOM),
    "mark can't be written": Site(hosted_replicas, "run_job", raises(_NO_MEMORY), (0.5,)),
    "progress is repeated": Site(RaftMessages, "on_install_snapshot_reply", repeat_later, OFTEN),
    "transfer begins twice": Site(SnapshotReceiver, "_begin_again", repeat_later, ALWAYS),
    "division is slow": Site(divisions, "run_job", _end_late, (0.5, 1.0)),
    "status is asked for": Site(Node, "tick", _report, (0.2,)),
    "work outlives a replica": Site(GroupGateway, "replica_removed", _outlive_replica, ALWAYS),
}  # fmt: skip
LATE_IN_TRANSFERS = (
    "received file is damaged", "receiver's job is slow", "progress is repeated", "status is asked for",
    "division is slow",
)  # fmt: skip
"""The remote sites that stop no transfer before its last byte has arrived."""
