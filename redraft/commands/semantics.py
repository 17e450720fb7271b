"""Semantics versions: how replicas carry out the commands of a log entry.  Each release has one.

Every entry carries the version by which each replica applies it, today and after any upgrade.  So a change of
what a command does, or replies, in an entry is conditional on the version of the release that brings it:

    if ctx.semantics >= semantics.RELEASE_0_3: ...

The code for older versions stays as long as such entries may stand in a log.  A cluster begins to use a
version when all its nodes know it (`redraft.node.control.semantics_upgrade`), so the same condition guards
new messages between nodes.
"""

from __future__ import annotations

from typing import Final

RELEASE_0_1: Final = 1
RELEASE_0_2: Final = 5
RELEASE_0_3: Final = 6
RELEASE_0_4: Final = 7

RELEASED: Final = (RELEASE_0_1, RELEASE_0_2, RELEASE_0_3, RELEASE_0_4)
"""All versions.  No release has used the numbers in between."""
OLDEST: Final = RELEASED[0]
NEWEST: Final = RELEASED[-1]
