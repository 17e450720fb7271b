"""Scenarios of snapshots between engines on disk.  Node 1 leads, and node 3 needs the snapshot."""

from __future__ import annotations

from collections.abc import Callable

import msgspec

from redraft.node.transport.snapshot_messages import SnapshotOffer
from redraft.raft.messages import InstallSnapshot
from redraft.simulation.runs.run import Shape
from redraft.simulation.scenarios.stage import Match, Stage, scenario
from redraft.simulation.world.disk import BOUNDLESS
from redraft.simulation.world.network import Link, Message

SHAPE = Shape(disk_engines=1.0, long_operations=True)
SENDER, RECEIVER = 1, 3
FAULTS = ("kill", "power cut", "full disk")
SEEDS_PER_STEP = 2 * len(FAULTS)
"""The seeds of `fault_in_transfer_of_files`: each fault on each side, for one step after the other."""
STEPS = 200
"""A transfer has fewer effects on either side (`redraft.simulation.world.machine`)."""


def _fall_behind(stage: Stage, file_format: str = "tables") -> None:
    """Let the receiver miss entries that go to several tables, and come back."""
    stage.cluster.kill(RECEIVER, power=False)
    stage.cluster.machines[SENDER].file_format = "tables"
    stage.cluster.machines[RECEIVER].file_format = file_format
    for _ in range(2):
        stage.send_large(SENDER, 2)
        stage.write(SENDER)
        for number in (SENDER, 2):
            stage.process(number).node.snapshots.checkpoints.request(1)
        stage.wait(100)
    stage.restart(SENDER)  # its stores have that format from now on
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
    """The receiver has taken entries after the snapshot."""
    _fall_behind(stage)
    _cut_power_after_transfer(stage)


@scenario(SHAPE)
def power_cut_after_stream_to_disk(stage: Stage) -> None:
    """The same in the common format, as the receiver's store has another format."""
    _fall_behind(stage, "other tables")
    _cut_power_after_transfer(stage)


@scenario(SHAPE)
def power_cuts_in_transfer_of_files(stage: Stage) -> None:
    """The receiver is killed or loses its power after each file, and goes on with those that it has."""
    _fall_behind(stage)
    files = stage.cluster.machines[RECEIVER].files

    def complete() -> int:
        return sum(path.suffix == ".sst" and "incoming" in path.parts for path in files.walk())

    for _ in range(4):
        before, is_installed = complete(), _is_installed(stage)
        stage.until(lambda: complete() > before or is_installed(), "a file")  # noqa: B023
        stage.restart(RECEIVER, power=before % 2 == 1)
        if is_installed():
            return


@scenario(SHAPE)
def damaged_chunk_of_a_file(stage: Stage) -> None:
    """A bit flips on the way."""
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
    """The receiver restarts with a part of the files, and then needs the common format."""
    _fall_behind(stage)
    stage.await_sent(Match(InstallSnapshot, group=1, where=lambda message: message.offset > 5000))
    stage.cluster.machines[RECEIVER].file_format = "other tables"
    stage.restart(RECEIVER)


@scenario(SHAPE)
def fault_in_transfer_of_files(stage: Stage) -> None:
    """The seed chooses the side, the fault, and the effect before which it happens."""
    step, rest = divmod(stage.seed % (STEPS * SEEDS_PER_STEP), SEEDS_PER_STEP)
    number, fault = (SENDER, RECEIVER)[rest % 2], FAULTS[rest // 2]
    _fall_behind(stage)
    if number == RECEIVER:
        stage.await_sent(Match(SnapshotOffer, group=1))
    else:
        stage.until(lambda: not stage.process(SENDER).node.snapshots.sources.idle, "a source")
    process, files = stage.process(number), stage.cluster.machines[number].files
    if fault == "full disk":
        left = iter(range(step, -1, -1))

        def fill_at_step() -> None:
            if next(left, None) == 0:
                files.capacity = files.used

        files.effect = fill_at_step
    else:
        process.effects_until_crash, process.loses_power = step + 1, fault == "power cut"
    stage.wait(1500, lambda: not process.alive)
    process.effects_until_crash, files.capacity, files.effect = 0, BOUNDLESS, process.effect
    if not process.alive:
        stage.restart(number)
