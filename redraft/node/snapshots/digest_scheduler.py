"""Computes digests of the local replicas, so that the replicas of a group can be compared.

A digest is requested by an entry in the group's log, so every replica hashes the same state.  It is computed
from a read view, for which a disk engine first writes a checkpoint, and is shown by REDRAFT STATUS.  A new
request replaces the previous one.  A replica whose state is already being read or checkpointed reports
"busy", and the request must be repeated.  So does one that needs the view back meanwhile.

A node hashes one replica at a time, for part of each tick, at the rate that the pacer allows.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Final

from redraft.base.limits import TICK_MS
from redraft.base.wiring import unwired
from redraft.node.hosting.checkpoints import Checkpoints
from redraft.node.hosting.jobs import SingleTask
from redraft.node.runtime.context import NodeContext
from redraft.node.runtime.scheduler import sleep
from redraft.replica.digest import DigestBuilder
from redraft.replica.replica import Replica

STEP_KEYS: Final = 200
"""The number of keys to hash between checks of the time slice."""
SLICE_MS: Final = TICK_MS / 2
UNHURRIED_SLICE_MS: Final = TICK_MS / 20
TICK_STEPS_MAX: Final = 100
BUSY: Final = "busy"


class Digests:
    def __init__(
        self, context: NodeContext, checkpoints: Checkpoints, ask_for_view: Callable[[Replica], bool]
    ) -> None:
        self._now_ms = context.now_ms
        self._budget = context.pacer.budget(is_capped=False)
        self._checkpoints = checkpoints
        self._ask_for_view = ask_for_view
        self._hashing = SingleTask(context.scheduler, self._hash_all)
        self._builders: dict[int, DigestBuilder] = {}
        self._latest: dict[int, tuple[int, str]] = {}
        self.unhurried: dict[int, int] = {}
        """Maps each group to the log index of the last digest that no operator has requested."""
        self._awaited: set[int] = set()
        self.on_finished: Callable[[int], object] = unwired

    @property
    def idle(self) -> bool:
        """Whether no digest is being computed."""
        return not self._builders

    def latest(self, group: int) -> tuple[int, str]:
        """Return the log index and value of a group's latest digest.  The value is "" until it is ready."""
        return self._latest.get(group, (0, ""))

    def remember(self, group: int, index: int, value: str) -> None:
        """Go on reporting the digest of a state that has been replaced."""
        self._latest[group] = index, value

    def reads(self, group: int) -> bool:
        """Return whether a group's state is being read for a digest."""
        return group in self._builders

    def automatic(self) -> list[int]:
        """Return the groups whose states are being read although no operator has asked for that."""
        return [group for group, each in self._builders.items() if self.unhurried.get(group) == each.index]

    def hurry(self, group: int) -> None:
        """Note that other work waits for the read view of a group's digest, if it has one."""
        self._awaited.add(group)

    def progress(self) -> Iterator[tuple[int, int, int]]:
        """Yield (group, keys read, total keys) for each digest in progress."""
        return ((group, each.keys_read, each.keys_total) for group, each in self._builders.items())

    def begin(self, replica: Replica) -> None:
        """Start computing a digest of a replica's state as of its last applied entry."""
        group, index = replica.group.group_id, replica.applier.applied_index
        self.cancel(group)
        if not self._ask_for_view(replica):
            self._latest[group] = index, BUSY
            return
        self._latest[group] = index, ""
        self._awaited.discard(group)
        builder = self._builders[group] = DigestBuilder(replica.applier)
        if replica.disk is not None:
            self._checkpoints.begin(replica, lambda _is_written: self._open(group, builder))
        else:
            builder.open()
        self._hashing.start()

    def _open(self, group: int, builder: DigestBuilder) -> None:
        if self._builders.get(group) is builder:
            builder.open()

    def _hash_all(self) -> None:
        while self._builders:
            sleep()
            self._hash_slice()

    def _hash_slice(self) -> None:
        is_unhurried = self._builders.keys() <= set(self.automatic()) - self._awaited
        until_ms = self._now_ms() + (UNHURRIED_SLICE_MS if is_unhurried else SLICE_MS)
        for _ in range(TICK_STEPS_MAX):
            group = next((group for group, each in self._builders.items() if each.is_open), None)
            if group is None or self._budget.available <= 0:
                return
            builder = self._builders[group]
            self._budget.spend(builder.step(STEP_KEYS))
            if builder.finished:
                del self._builders[group]
                self._latest[group] = builder.index, builder.hexdigest
                self.on_finished(group)
            if self._now_ms() >= until_ms:
                return

    def give_up(self, group: int) -> None:
        """Free a group's read view if a digest has it, and report "busy"."""
        if (builder := self._builders.get(group)) is not None and builder.is_open:
            self.cancel(group)
            self._latest[group] = builder.index, BUSY

    def cancel(self, group: int) -> None:
        """Forget a group's digest, and stop reading its state."""
        builder = self._builders.pop(group, None)
        if builder is not None:
            builder.close()
        self._latest.pop(group, None)
