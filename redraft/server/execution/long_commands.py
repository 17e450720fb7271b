"""Rejects an oversized command by its lengths alone, before it is copied, queued or replicated."""

from __future__ import annotations

from typing import Final

from redraft.accel.scan import scan_buffer_args
from redraft.base.resp import CommandError
from redraft.commands.command import Command
from redraft.commands.table.scripting import SCRIPT_CALLS
from redraft.node.requests.large_writes import ARGUMENT_BYTES_MIN
from redraft.storage.keyspace.budget import too_much_memory

COPIES: Final = 5
"""The approximate number of copies that a node makes of a request while logging and executing it."""
UPLOADED_COPIES: Final = 3
SCRIPT_COPIES: Final = 4
"""Half the measured copies of arguments that a script stores, as it may take the free memory: two budgets."""
TRANSACTION_COPIES: Final = 7
"""The measured number of copies of a transaction at the peak, including the values that it stores."""
DIVIDED_TRANSACTION_COPIES: Final = 9
"""The same for a transaction over several groups."""
PLANNED_COPIES: Final = 3
"""The same for a command that the planner inspects.  Adding a database's prefix takes one more copy."""
WORD_BYTES: Final = 200
"""The memory overhead of each argument of a command during execution."""


def has_room_for_copies(size: int, copies: int, bytes_max: int) -> bool:
    """Return whether a node can copy a request.  That may take its free memory, which is two budgets."""
    return size * copies <= 2 * bytes_max


def check(command: Command, request: bytes, word_count: int, bytes_max: int, *, is_uploaded: bool) -> None:
    """Raise CommandError if a request exceeds a limit of its command, or needs over `bytes_max` of memory.

    `is_uploaded` means that long arguments reach the group in chunks (`redraft.node.requests.large_writes`).
    """
    is_uploaded = is_uploaded and len(request) >= word_count * ARGUMENT_BYTES_MIN // 2
    copies = UPLOADED_COPIES if is_uploaded else COPIES
    if command in SCRIPT_CALLS:
        copies = min(copies, SCRIPT_COPIES)
    needed = copies * len(request) + WORD_BYTES * word_count
    if WORD_BYTES * word_count <= bytes_max and command.accepts(word_count):
        stored_at = command.stores_at or command.edits_at
        spans = scan_buffer_args(request)[1] if stored_at or command.check_lengths else ()
        if command.check_lengths is not None:
            view = memoryview(request)
            command.check_lengths(
                [view[start:end] for start, end in zip(spans[::2], spans[1::2], strict=True)]
            )
        if stored_at and is_uploaded:  # The uploaded chunks become the value without another copy.
            needed -= (copies - 1) * (spans[2 * stored_at + 1] - spans[2 * stored_at])
    if needed > bytes_max:
        raise CommandError(too_much_memory(bytes_max))
