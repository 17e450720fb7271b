"""The budget of a request: the work that it may do, and the memory that it may need.

Work is counted in *steps* of roughly 50 ns, and memory in estimated bytes.  Both follow from the request and
the data alone, and the leader writes the memory limit into each entry.  So all replicas refuse the same
requests, whatever their engines and machines.

1. A command asks the budget before it does or builds anything large.  If it is refused, it is undone.
2. A transaction that writes is admitted as a whole (`redraft.replica.state.admission`).  After that a
   write is refused only if it overdraws the steps by a second full allowance.
3. The requests of a batch share BATCH_STEPS.  Once these are spent the others are postponed, so that every
   request begins with all its steps, and other clients get their turn.
4. Memory that a request adds to the data is no longer available to later requests of the same entry.
5. A command that removes or shifts many members works in slices, and can't be undone or refused after the
   first.  It needs memory only where writes are buffered, as in the memtable of a disk engine.

Commands in C count members exactly as `visit` does, and leave to their handlers whatever might be refused.  A
handler must therefore not call `spend` in a case that C executes too.
"""

from __future__ import annotations

from typing import ClassVar, Final

from redraft.base.apply_format import (
    BATCH_STEPS,
    BYTES_PER_STEP,
    REQUEST_MEMORY_BYTES_MIN,
    REQUEST_STEPS_MAX,
    Format,
)
from redraft.base.limits import MIB
from redraft.base.resp import CommandError

UNLIMITED: Final[Format] = 1 << 62

EXCEEDED: Final = b"exceeds the request budget"
TOO_MUCH_WORK: Final = b"ERR This request %b for work; not executed. Send less at a time" % EXCEEDED
TOO_MANY_MEMBERS: Final = (
    b"ERR The command has to visit too many members; the limit for commands that are executed together is %d"
    % REQUEST_STEPS_MAX
)


def too_much_memory(bytes_max: int) -> bytes:
    """Return the error for a request that needs more than `bytes_max` bytes."""
    return b"OOM This request %b of %d MiB (request_memory); not executed" % (EXCEEDED, bytes_max // MIB)


class RequestBudget:
    """The work and memory that the current request may still use.  Exceeding either raises CommandError."""

    __slots__ = (
        "_bytes_max",
        "batch_end",
        "buffers_writes",
        "bytes_left",
        "copies_rest",
        "counts_bytes",
        "is_final",
        "is_waived",
        "member_steps",
        "refusal",
        "steps_left",
    )  # fmt: skip

    allows_slices: ClassVar[bool] = True
    """Whether commands may work in slices, as rule 5 describes."""

    def __init__(
        self, steps: int = UNLIMITED, bytes_max: int = UNLIMITED, buffers_writes: bool = True
    ) -> None:
        self.buffers_writes = buffers_writes
        self.copies_rest = False
        """Whether a long trim may copy the few members that stay, instead of deleting all others."""
        self.steps_left = steps
        self.bytes_left = self._bytes_max = bytes_max
        self.batch_end = -UNLIMITED
        """The value of `steps_left` below which the batch's remaining requests are postponed."""
        self.member_steps = 1
        """The steps that the current command takes for each member that it visits."""
        self.counts_bytes = False
        """Whether long members cost extra steps, which is never so for commands that may run in C."""
        self.is_waived = False
        """Whether the limits are relaxed, because the command is a write in an admitted transaction."""
        self.is_final = False
        """Whether the current command can no longer be undone, and so must not be refused."""
        self.refusal = b""
        """The error of the last command that was refused."""

    def begin_batch(self) -> None:
        """Grant the steps for a batch whose last requests can be postponed."""
        self.steps_left, self.batch_end = REQUEST_STEPS_MAX + BATCH_STEPS, REQUEST_STEPS_MAX

    def shorten_batch(self, steps: int) -> None:
        """Charge `steps` of work to the batch, but not to the current request."""
        self.batch_end += steps

    def visit(self, members: int, member_bytes: int = 0, /) -> None:
        """Charge for visiting members of average size `member_bytes`.  A single member may go uncharged."""
        self.spend(members * (self.member_steps + self.counts_bytes * member_bytes // (2 * BYTES_PER_STEP)))

    def spend(self, steps: int) -> None:
        """Charge for work that a command is about to do, or raise CommandError if over budget."""
        if steps and steps > self.steps_left + self.is_waived * REQUEST_STEPS_MAX:
            self._refuse(TOO_MUCH_WORK)
        self.steps_left -= steps

    def need(self, size: int) -> None:
        """Check that the current command may hold `size` bytes at once."""
        if size > self.bytes_left and not self.is_waived:
            self._refuse(too_much_memory(self._bytes_max))

    def can_buffer(self, size: float) -> bool:
        """Return whether the current command may write tombstones or moved members of a loaded `size`.

        A buffer holds them in about half the memory that they take when loaded.
        """
        return not self.buffers_writes or size <= 2 * self.bytes_left

    def buffer(self, size: int) -> None:
        """Raise CommandError unless `can_buffer` holds, or the transaction has been admitted."""
        if not self.can_buffer(size) and not self.is_waived:
            self._refuse(too_much_memory(self._bytes_max))

    def build(self, size: int) -> None:
        """Check the memory, and count the work, of building `size` bytes."""
        self.need(size)
        self.spend(size // BYTES_PER_STEP)

    def keep(self, size: int) -> None:
        """Charge for `size` bytes that a command has added to the data.  This never raises."""
        self.bytes_left -= max(0, min(size, self.bytes_left - REQUEST_MEMORY_BYTES_MIN))
        self.steps_left -= min(size // BYTES_PER_STEP, BATCH_STEPS + 1)

    def _refuse(self, error: bytes) -> None:
        if not self.is_final:
            self.refusal = error
            raise CommandError(error)


class UnslicedBudget(RequestBudget):
    """The budget of entries of release 0.4, whose commands load all the members that they remove."""

    __slots__ = ()

    allows_slices = False


class OlderBudget(UnslicedBudget):
    """The budget of entries before release 0.4, which limits only the members that a whole entry visits."""

    __slots__ = ()

    def visit(self, members: int, _member_bytes: int = 0, /) -> None:
        if members > self.steps_left:
            raise CommandError(TOO_MANY_MEMBERS)
        self.steps_left -= members

    def begin_batch(self) -> None:
        pass

    def spend(self, steps: int) -> None:
        pass

    def keep(self, size: int) -> None:
        pass
