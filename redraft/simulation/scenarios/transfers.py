"""Scenarios of snapshot transfers, mostly between disk engines.  Node 1 leads, and the last one lags."""

from __future__ import annotations

import fnmatch
from collections.abc import Callable

import msgspec

from redraft.node.hosting.checkpoints import Checkpoints
from redraft.node.peers.peer_links import Links
from redraft.node.snapshots import outgoing_snapshot, snapshot_sender
from redraft.node.transport.snapshot_messages import DelegatedOffer, SnapshotNotice, SnapshotOffer
from redraft.raft.messages import InstallSnapshot
from redraft.replica.replica import Replica
from redraft.simulation.runs.run import Shape
from redraft.simulation.scenarios.splits import SHORT_LOGS
from redraft.simulation.scenarios.stage import STEP_MS, Match, Stage, scenario
from redraft.simulation.workloads.long_operations import LongOperations
from redraft.simulation.world.disk import BOUNDLESS
from redraft.simulation.world.network import Link, Message
from redraft.simulation.world.offline import change_engine
from redraft.simulation.world.patching import replaced, wrapped
from redraft.simulation.world.violations import Checker

SHAPE = Shape(disk_engines=1.0, long_operations=True)
SENDER, RECEIVER = 1, 3
MOVE_SHAPE = Shape(nodes=4, disk_engines=1.0, long_operations=True)


def _fall_behind(stage: Stage, file_format: str = "tables") -> None:
    """Keep the receiver down while the leader writes several table files, and then restart it."""
    stage.cluster.kill(RECEIVER, power=False)
    stage.cluster.machines[SENDER].file_format = "tables"
    stage.cluster.machines[RECEIVER].file_format = file_format
    for _ in range(2):
        stage.send_large(SENDER, 2)
        stage.write(SENDER)
        for number in (SENDER, 2):
            stage.process(number).node.snapshots.checkpoints.request(1)
        stage.wait(100)
    stage.restart(SENDER)  # The new file format takes effect on restart.
    stage.transfer(SENDER)
    stage.restart(RECEIVER)


def _is_installed(stage: Stage) -> Callable[[], bool]:
    node = stage.process(RECEIVER).node
    return lambda: bool(node.hosted.installed_count)


def _cut_power_after_transfer(stage: Stage) -> None:
    stage.until(_is_installed(stage), "the snapshot")
    stage.write(SENDER)
    stage.wait(50)
    stage.restart(RECEIVER, power=True)


@scenario(SHAPE)
def power_cut_after_transfer_of_files(stage: Stage) -> None:
    """A follower installs a snapshot sent as store files, appends more entries, and loses power."""
    _fall_behind(stage)
    _cut_power_after_transfer(stage)


@scenario(SHAPE)
def power_cut_after_stream_to_disk(stage: Stage) -> None:
    """A follower with another store format installs a streamed snapshot, appends, and loses power."""
    _fall_behind(stage, "other tables")
    _cut_power_after_transfer(stage)


def _kill_before_name_is_synced(stage: Stage, call: str, *, has_disk_engine: bool) -> None:
    machine = stage.cluster.machines[RECEIVER]
    stage.cluster.kill(RECEIVER, power=False)
    if not has_disk_engine:
        change_engine(machine)
    stage.restart(RECEIVER)
    _fall_behind(stage)
    process = stage.process(RECEIVER)

    def kill_if_installing(made: str, _directory: str) -> None:
        incoming = process.node.snapshots.receiver.incoming.get(1)
        if made == call and incoming is not None and incoming.is_installing:
            process.effects_until_crash = 1

    machine.files.on_name_change = kill_if_installing
    stage.until(lambda: not process.alive, "the installation")
    stage.restart(RECEIVER)
    process = stage.process(RECEIVER)
    sequence = process.log.sequence
    stage.wait(50, lambda: process.log.progress()[0] > sequence)
    stage.restart(RECEIVER, power=True)


@scenario(SHAPE)
def kill_after_rename_of_snapshot(stage: Stage) -> None:
    """A node is killed before it syncs a received snapshot's name.  It restarts from it, and loses power."""
    _kill_before_name_is_synced(stage, "rename", has_disk_engine=False)


@scenario(SHAPE)
def kill_after_move_of_store(stage: Stage) -> None:
    """A node is killed before it syncs a received store's name.  It restarts from it, and loses power."""
    _kill_before_name_is_synced(stage, "move of a directory", has_disk_engine=True)


@scenario(SHAPE)
def power_cuts_in_transfer_of_files(stage: Stage) -> None:
    """A snapshot's receiver crashes after each file, and resumes with the files that it already has."""
    _fall_behind(stage)
    files = stage.cluster.machines[RECEIVER].files

    def complete() -> int:
        return sum(path.suffix == ".sst" and "incoming" in path.parts for path in files.walk())

    # The last crash keeps the power, because a power cut would remove an unfinished file.
    for power in (False, True, False, True, False):
        before, is_installed = complete(), _is_installed(stage)
        stage.until(lambda: complete() > before or is_installed(), "a file")  # noqa: B023
        stage.restart(RECEIVER, power=power)
        if is_installed():
            return


@scenario(SHAPE)
def damaged_chunk_of_a_file(stage: Stage) -> None:
    """A bit of a snapshot file is flipped in transit."""
    is_chunk = Match(InstallSnapshot, group=1, where=lambda message: message.data)
    damaged: list[Message] = []

    def damage(link: Link, message: Message) -> bool:
        if damaged or not is_chunk(link.here.number, link.there.number, *message):
            return False
        data = message[1].data
        damaged.append((1, msgspec.structs.replace(message[1], data=data[:-1] + bytes([data[-1] ^ 1]))))
        stage.network.deliver_late(link, damaged[0])
        return True

    stage.network.intercept = damage
    _fall_behind(stage)
    stage.until(_is_installed(stage), "the snapshot")


@scenario(SHAPE)
def transfer_of_files_is_abandoned(stage: Stage) -> None:
    """A follower restarts during a file transfer with another store format, so its files become useless."""
    _fall_behind(stage)
    stage.await_sent(Match(InstallSnapshot, group=1, where=lambda message: message.offset > 5000))
    stage.cluster.machines[RECEIVER].file_format = "other tables"
    stage.restart(RECEIVER)


def _discard_state(stage: Stage) -> None:
    """Offer the receiver files that fit only in place of its own, and wait until it has discarded those."""
    stage.send_large(SENDER, 2)
    stage.write(SENDER)
    stage.wait(100)
    stage.snapshot(RECEIVER)
    stage.wait(100)
    stage.write(SENDER)  # This makes the compaction of the receiver's log durable.
    stage.wait(50)
    offers = stage.record(Match(SnapshotOffer, group=1))
    _fall_behind(stage)
    stage.until(lambda: offers, "an offer")
    files = stage.cluster.machines[RECEIVER].files
    files.store_quota = offers[0][1].size + files.store_bytes * 3 // 4
    stage.until(lambda: stage.replica(RECEIVER).raft.is_uninitialized, "the discarding")


@scenario(SHAPE, is_swept=False)
def leader_lost_after_discard(stage: Stage) -> None:
    """A follower discards its state for a snapshot and loses power, and the sender stays down."""
    _discard_state(stage)
    stage.cluster.kill(SENDER, power=True)
    stage.wait(100)
    stage.restart(RECEIVER, power=True)
    stage.cluster.machines[RECEIVER].files.store_quota = BOUNDLESS
    Checker.CONVERGENCE.require(
        stage.wait(STEP_MS, lambda: stage.leads(2)), "the two other voters elect no leader"
    )
    stage.write(2)


@scenario(SHAPE, is_swept=False)
def second_leader_lost_after_discard(stage: Stage) -> None:
    """A follower without a state helps a restarted leader to commit, and then has the best log."""

    def begin(method: Callable[..., None], checkpoints: Checkpoints, replica: Replica, *rest: object) -> None:
        if replica.raft.node_id != 2:  # After its restart, that node must not know what is committed.
            method(checkpoints, replica, *rest)

    with wrapped(Checkpoints, begin=begin):
        _discard_state(stage)
    stage.cluster.kill(SENDER, power=False)
    stage.hold(Match(SnapshotOffer, group=1))
    stage.restart(2)
    stage.until(lambda: stage.leads(2), "the second leader")
    blank, term = stage.replica(RECEIVER).raft, stage.replica(2).raft.term
    stage.until(lambda: blank.log.term(blank.last_index) == term, "an entry of the second leader")
    stage.cluster.kill(2, power=False)
    stage.release(lose=True)
    stage.cluster.machines[RECEIVER].files.store_quota = BOUNDLESS
    stage.restart(SENDER)
    Checker.CONVERGENCE.require(
        stage.wait(STEP_MS, lambda: stage.leads(SENDER)), "the two other voters elect no leader"
    )
    stage.write(SENDER)


def _move_slowly(stage: Stage, file_format: str, disturb: Callable[[], None]) -> None:
    """Move a replica under writes, disturb its transfer once the voters know of it, and require only one."""
    for number, machine in stage.cluster.machines.items():
        machine.file_format = file_format
        stage.restart(number)
    stage.transfer(SENDER)
    offers = stage.record(Match(SnapshotOffer, group=1))
    operations = LongOperations(stage.cluster, stage.administration, stage.rng_of("long"), ["move_replica"])
    stage.await_sent(Match(SnapshotNotice, group=1, where=lambda notice: notice.arrived_bytes))
    stage.wait(20)
    disturb()
    Checker.LONG_OPERATIONS.require(
        stage.wait(20_000, lambda: operations.done), "the replica never catches up"
    )
    count = len({(offer.index, offer.transfer_id) for _group, offer in offers})
    Checker.LONG_OPERATIONS.require(count == 1, f"the replica was sent {count} snapshots")


@scenario(MOVE_SHAPE, is_swept=False)
def leaders_change_in_transfer(stage: Stage) -> None:
    """The leadership goes round while a former leader sends files or a stream, and its link breaks."""

    def disturb() -> None:
        for number in (3, 2, 1, 2):
            stage.transfer(number)
            stage.link(SENDER, 4)
            stage.wait(100)

    _move_slowly(stage, "tables" if stage.seed % 2 else "", disturb)


@scenario(MOVE_SHAPE, is_swept=False)
def sender_restarts_in_transfer(stage: Stage) -> None:
    """The leader is killed while it sends its files, and comes back after another node has taken over."""

    def disturb() -> None:
        stage.cluster.kill(SENDER, power=False)
        stage.leader((2, 3))
        stage.wait(700)
        stage.hold(Match(SnapshotNotice, receiver=SENDER))  # It catches up before it learns of the pin.
        stage.restart(SENDER)
        stage.wait(500)
        stage.release()

    _move_slowly(stage, "tables", disturb)


def _damage_sender(stage: Stage) -> list[Message]:
    """Restart a sender without its state while the notices name it, and return the offers that it makes."""
    stage.cluster.kill(RECEIVER, power=False)
    stage.send_large(SENDER, 2)
    stage.wait(100)
    for number in (2, SENDER):
        stage.snapshot(number)
    stage.until(
        lambda: all(stage.replica(each).raft.log.first_index > 2 for each in (2, SENDER)), "compaction"
    )
    stage.write(SENDER)
    stage.hold(Match(InstallSnapshot, group=1))
    stage.restart(RECEIVER)
    stage.await_sent(Match(SnapshotNotice, group=1))
    stage.wait(20)
    stage.cluster.kill(SENDER, power=False)
    machine, offers = stage.cluster.machines[SENDER], stage.record(Match(DelegatedOffer, group=1))
    machine.corrupted = True
    for path in fnmatch.filter(machine.files.paths(), "*/00001-*.snap"):
        machine.files.overwrite(path, b"damaged")
    stage.until(lambda: stage.replica(2).leads, "the election")
    stage.release(lose=True)
    stage.hold(Match(InstallSnapshot, receiver=SENDER))
    stage.restart(SENDER)
    stage.wait(500)
    Checker.SCENARIO.require(stage.replica(SENDER).raft.is_uninitialized, "the sender has kept its state")
    stage.release()
    return offers


@scenario(Shape(settings=SHORT_LOGS), is_swept=False)
def sender_returns_damaged(stage: Stage) -> None:
    """A sender restarts with a damaged state, and must not resume its transfer from the blank one."""
    Checker.RECOVERY.require(not _damage_sender(stage), "a blank replica has offered a snapshot")


@scenario(Shape(settings=SHORT_LOGS), is_swept=False)
def damaged_sender_resumes(stage: Stage) -> None:
    """Such a sender resumes through a bug, and the follower must keep its own state."""

    def may_send(replica: Replica, peer: int, links: Links) -> bool:
        return replica.raft.is_uninitialized or checked(replica, peer, links)

    checked = outgoing_snapshot.may_send
    with replaced(outgoing_snapshot, may_send=may_send), replaced(snapshot_sender, may_send=may_send):
        Checker.SCENARIO.require(bool(_damage_sender(stage)), "the blank replica has offered nothing")
