"""The cluster's role as data: a primary, or a standby that only its owner may write to.

The record is a key of the topology group, so a restore leaves it behind.  Its field names are a format.
"""

from __future__ import annotations

from typing import Final

import msgspec

ROLE_KEY: Final = b"{06S}role"


class ClusterRole(msgspec.Struct, frozen=True, omit_defaults=True):
    """A committed version of the role.  Nodes also send it to each other as a message."""

    version: int = 0
    """It counts all changes."""
    epoch: int = 0
    """It counts the changes of who may write."""
    loads: int = 0
    """It counts the times that loading has begun."""
    is_standby: bool = False
    is_loading: bool = False
    owner: str = ""
    source: str = ""
    instant_ms: int = 0
    """The standby has all writes of its source through this Unix time.  It is 0 until that is known."""
    held_ms: int = 0
    """The clocks of a standby's groups don't advance beyond this Unix time."""

    @property
    def name(self) -> str:
        """The role as users see it."""
        return "standby" if self.is_standby else "primary"

    def may_write(self, owner: str) -> bool:
        """Whether a connection may write, given the owner that it has attached as, or ""."""
        return owner == (self.owner if self.is_standby else "")

    def group_time_ms(self, wall_ms: float) -> float:
        """Return the Unix time that the groups' clocks should show."""
        return min(wall_ms, self.held_ms) if self.is_standby else wall_ms

    def info(self, wall_ms: float) -> dict[str, object]:
        """Return the fields for INFO and REDRAFT STATUS."""
        standby = {
            "standby_source": self.source,
            "standby_loading": int(self.is_loading),
            "standby_lag_seconds": round(max(0, wall_ms - (self.instant_ms or self.held_ms)) / 1000, 3),
        }
        return {"cluster_role": self.name, **(standby if self.is_standby else {})}
