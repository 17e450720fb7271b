"""Scripts that take long: they let the node work in between, can be killed, and make it answer -BUSY."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from redraft.base.limits import SCRIPT_SLICE_MS
from redraft.base.resp import CommandError, error
from redraft.node.runtime.scheduler import current_task, pause_if_due
from redraft.transactions.scripting.interpreter import AbortError

if TYPE_CHECKING:
    from redraft.node.node_api import NodeApi
    from redraft.server.scripts.calls import Call
    from redraft.transactions.read_set import ReadSet


class LongScripts:
    """Those of one node that have run for more than a slice, the oldest first."""

    def __init__(self, node: NodeApi, busy_changed: Callable[[], None]) -> None:
        self.node = node
        self.running: list[RunningScript] = []
        self.is_busy = False
        """Whether one has run for more than `busy_reply_threshold`."""
        self._busy_changed = busy_changed

    def refresh(self) -> None:
        """Update `is_busy`."""
        is_busy = (
            bool(self.running) and 0 < self.node.config.busy_reply_threshold < self.running[0].duration_ms
        )
        if is_busy != self.is_busy:
            self.is_busy = is_busy
            self._busy_changed()

    def busy_error(self) -> CommandError:
        """Return the error for other clients."""
        kind = self.running[0].kind
        return CommandError(f"BUSY Redis is busy running a script. You can only call {kind} KILL.")

    def kill(self, kind: str) -> None:
        """End the oldest SCRIPT or FUNCTION; raises CommandError if there is none."""
        script = next((each for each in self.running if each.kind == kind), None)
        if script is None:
            raise (
                self.busy_error()
                if self.is_busy
                else CommandError("NOTBUSY No scripts in execution right now.")
            )
        script.is_killed = True
        script.end()


class RunningScript:
    """The call that a batch is running."""

    __slots__ = (
        "_long",
        "_now_ms",
        "_reads",
        "_since_ms",
        "_task",
        "_validate_ms",
        "call",
        "is_killed",
        "is_long",
    )

    def __init__(self, long_scripts: LongScripts, reads: ReadSet) -> None:
        self._long = long_scripts
        self._now_ms = long_scripts.node.now_ms
        self._task = current_task()
        self._reads = reads
        self.is_killed = False
        """Then no other call follows on this workspace."""

    def begin(self, call: Call, now_ms: float) -> None:
        """The next call begins."""
        self.call = call
        self._since_ms = now_ms
        self._validate_ms: float = SCRIPT_SLICE_MS
        self.is_long = False
        """Whether it was ever among the `LongScripts`; only then it needs an `end`."""

    @property
    def kind(self) -> str:
        """The command whose KILL ends it."""
        return "FUNCTION" if self.call.is_function else "SCRIPT"

    @property
    def duration_ms(self) -> float:
        """How long it has run."""
        return self._now_ms() - self._since_ms

    def computes(self) -> None:
        """Called by the machine's CPU time; so that a simulation repeats, only the node's clock decides."""
        if self._now_ms() > self._task.slice_end_ms:
            self.checkpoint()

    def checkpoint(self) -> None:
        """Give way if it is time; raises AbortError if the script was killed, or what the `ReadSet` does."""
        now_ms = self._now_ms()
        duration_ms = now_ms - self._since_ms
        if duration_ms <= SCRIPT_SLICE_MS and now_ms <= self._task.slice_end_ms:
            return  # only a long script can have been killed
        if duration_ms > SCRIPT_SLICE_MS and not self.is_killed:
            if not self.is_long:
                self.is_long = True
                self._long.running.append(self)
            self._long.refresh()
        pause_if_due()
        if duration_ms > self._validate_ms and not self.is_killed:
            # It may loop only because it has read two groups at different times.
            self._validate_ms = 2 * duration_ms
            self._reads.validate()
        self.check_killed()

    def check_killed(self) -> None:
        """Raise AbortError if the script was killed."""
        if self.is_killed:
            raise AbortError(error(f"ERR Script killed by user with {self.kind} KILL. Not executed"))

    def end(self) -> None:
        """It does not count as running any more."""
        if self in self._long.running:
            self._long.running.remove(self)
            self._long.refresh()
