"""The request scanner: finds the commands in a buffer of RESP requests, in C or in Python.

`redraft.accel.twins.scan` documents the functions.  Call `configure` with all commands before the first scan.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from redraft.accel.native import NATIVE
from redraft.accel.twins import scan as pyscan
from redraft.accel.twins.scan import (
    BAD_BULK,
    BAD_COUNT,
    BAD_TYPE,
    BIG_BULK,
    BIG_COUNT,
    INLINE,
    KIND_READ,
    KIND_SLOW,
    KIND_WRITE,
    LINE_BYTES_MAX,
    LOOSE,
    NO_KEY,
    OK,
    SEVERAL,
    SLOTS,
    CommandSpec,
    GroupCommands,
    ScanResult,
)
from redraft.base.apply_format import Local

if TYPE_CHECKING or NATIVE is None:
    from redraft.accel.twins.scan import Scanner, key_slot, scan_args, scan_buffer_args
    from redraft.accel.twins.scan import configure as configure_chosen
else:
    from redraft.accel._words import key_slot
    from redraft.accel.cscan import Scanner, scan_args, scan_buffer_args
    from redraft.accel.cscan import configure as configure_chosen

COMMAND_FIELDS: Final[Local] = 6
"""The number of integers per command in the list that `Scanner.commands` returns."""

_configured: list[CommandSpec] = []


def configure(commands: Sequence[CommandSpec]) -> None:
    """Set the command table of both the C and the Python scanner, unless it is unchanged."""
    if _configured == list(commands):
        return
    _configured[:] = commands
    pyscan.configure(commands)
    configure_chosen(commands)


__all__ = [
    "BAD_BULK",
    "BAD_COUNT",
    "BAD_TYPE",
    "BIG_BULK",
    "BIG_COUNT",
    "COMMAND_FIELDS",
    "INLINE",
    "KIND_READ",
    "KIND_SLOW",
    "KIND_WRITE",
    "LINE_BYTES_MAX",
    "LOOSE",
    "NO_KEY",
    "OK",
    "SEVERAL",
    "SLOTS",
    "CommandSpec",
    "GroupCommands",
    "ScanResult",
    "Scanner",
    "configure",
    "key_slot",
    "scan_args",
    "scan_buffer_args",
]
