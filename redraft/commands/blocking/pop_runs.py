"""Lets a pipeline with blocking pops go into one log entry, although a pop may have to wait.

    REDRAFT POPS "" ""    -> OK; once a pop of this run has found nothing, the rest of the run is refused

Identical pops that follow it directly get their nulls instead, so that they can be executed together.
`redraft.replica.state.slot_guard` implements this, and `redraft.server.execution.pop_bundles` sends it.
"""

from __future__ import annotations

from typing import Final

from redraft.base.resp import encode_request
from redraft.commands.table.all_commands import BLOCKING_COMMANDS, MOVABLE_KEY_COMMANDS

NAME: Final = b"POPS"
REQUEST: Final = encode_request([b"REDRAFT", NAME, b"", b""])
POPS: Final = BLOCKING_COMMANDS - MOVABLE_KEY_COMMANDS
"""The IDs of the blocking commands whose keys the scanner finds.  A null means that one had no effect."""
