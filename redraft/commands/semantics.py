"""Semantics versions, which make all replicas apply a log entry identically across upgrades.

Each release has one version, and every log entry records the version with which it must be applied.  A
cluster switches to a version once all its nodes support it (`redraft.node.control.semantics_upgrade`), so
versions also guard new messages between nodes.  A node applies entries of every version, but writes and sends
nothing older than FLOOR.

Code never compares a version with a release.  Each change in behavior has a named gate in
`redraft.commands.gates`, and a new command has its release in its row of the command table.
"""

from __future__ import annotations

from typing import Final

RELEASE_0_1: Final = 1
RELEASE_0_2: Final = 5
RELEASE_0_3: Final = 6
RELEASE_0_4: Final = 7
RELEASE_0_5: Final = 8
RELEASE_0_6: Final = 9
RELEASE_0_7: Final = 10
RELEASE_0_8: Final = 11
RELEASE_0_9: Final = 12
RELEASE_0_10: Final = 13

RELEASED: Final = (
    RELEASE_0_1,
    RELEASE_0_2,
    RELEASE_0_3,
    RELEASE_0_4,
    RELEASE_0_5,
    RELEASE_0_6,
    RELEASE_0_7,
    RELEASE_0_8,
    RELEASE_0_9,
    RELEASE_0_10,
)
"""All semantics versions, oldest first.  No release used the numbers in between."""
OLDEST: Final = RELEASED[0]
FLOOR: Final = RELEASE_0_9
"""The version of the previous release.  No node runs at an older one, and peers must support it."""
FLOOR_RELEASE: Final = "0.9"
"""The name of that release, for messages."""
NEWEST: Final = RELEASED[-1]
