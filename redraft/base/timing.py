"""The timing settings that a node tells its peers, since theirs may differ."""

from __future__ import annotations

from typing import Annotated, Final

import msgspec


class Timing(msgspec.Struct, frozen=True):
    """What a node needs from its leaders, and what it promises them.  It is constant while the node runs."""

    heartbeat_ms: Annotated[int, msgspec.Meta(ge=0)] = 0
    """The longest interval between heartbeats that suits the node's election timeout, or 0 if unknown."""
    promise_ms: Annotated[int, msgspec.Meta(ge=0)] = 0
    """For how long after a leader's heartbeat the node helps elect no other leader, even if it restarts."""


UNKNOWN_TIMING: Final = Timing()
"""The timing of a peer that has stated none, and so promises nothing."""
