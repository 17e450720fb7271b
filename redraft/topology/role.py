"""The cluster's role as data: a primary, or a standby that only its owner may write to.

The record is a key of the topology group, so a restore leaves it behind.  Its field names are part of the
stored format.
"""

from __future__ import annotations

from typing import Final

import msgspec

ROLE_KEY: Final = b"{06S}role"
FENCED: Final = "fenced"
"""The placeholder owner that blocks a primary's writes while a planned switch can still be cancelled."""
RETIRED: Final = "retired"
"""The placeholder owner of an old primary once the standby has all its writes and may be promoted."""


class ClusterRole(msgspec.Struct, frozen=True, omit_defaults=True):
    """A committed version of the cluster's primary or standby role, which nodes also send to each other."""

    version: int = 0
    """The number of changes to the cluster's role record."""
    epoch: int = 0
    """The number of times that the right to write to the cluster has changed hands."""
    loads: int = 0
    """The number of times that the standby has begun to load its source's data."""
    is_standby: bool = False
    is_loading: bool = False
    owner: str = ""
    source: str = ""
    instant_ms: int = 0
    """The Unix time through which the standby has all writes of its source, or 0 if unknown."""
    held_ms: int = 0
    """The Unix time beyond which the clocks of a standby's groups do not advance."""
    last_indexes: tuple[tuple[int, int], ...] = ()
    """Each group of a RETIRED primary, and a log index after which it has no writes."""

    @property
    def name(self) -> str:
        return "standby" if self.is_standby else "primary"

    @property
    def is_retired(self) -> bool:
        """Whether a switch has replaced this primary, so that its data may be outdated."""
        return self.owner == RETIRED

    def may_write(self, owner: str) -> bool:
        """Return whether a connection may write.  `owner` is the standby owner it attached as, or ""."""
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
