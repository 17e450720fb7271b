"""The position that a standby stores with each transaction."""

from __future__ import annotations

from typing import Final

import msgspec

from redraft.base.databases import STANDBY_KEY
from redraft.raft import history as timelines
from redraft.tools.client import Client
from redraft.tools.standby.role import ChangedClusterError
from redraft.tools.transfer.target import Phase, Position, PositionKey

REQUEST_FIELD: Final = "request"
"""The field of the position key with which a comparison asks the replicator for `Cuts`."""


class Load(msgspec.Struct, frozen=True):
    """A staged file of writes, of which the position's `offset` counts the applied ones."""

    path: str
    sha256: str
    instant_ms: int
    """The standby's instant once the load is complete."""
    sent_alone: int = -1
    """The number of the latest write that was to be sent outside a transaction."""


class Cuts(msgspec.Struct, frozen=True):
    """A consistent cut of each cluster's logs, at which both must have the same data."""

    source: dict[int, int]
    standby: dict[int, int]


class StandbyPosition(Position, frozen=True):
    """Says exactly which writes of which history a standby has."""

    copy: str = ""
    """The ID of the working copy to which `taken` refers, or "" if no replicator can continue from here."""
    taken: dict[int, int] = {}
    """The value of `MergedLogs.taken` after the last unit that the standby has applied."""
    checked: dict[int, int] | None = None
    """The value of `taken` up to which all commands are known to have succeeded, or else None."""
    ends: dict[int, timelines.Position] = {}
    """A position in each of the source's logs, at or after the last entry that the standby has applied."""
    has_diverged: bool = False
    """Whether an earlier release has seen another history of a source that had no timelines to show it."""
    load: Load | None = None
    cuts: Cuts | None = None
    script_flushes: int | None = None
    """How often the source had flushed its scripts when they were last copied, if that is known."""


NOWHERE: Final = StandbyPosition(Phase.SNAPSHOT, "")


class StandbyKey(PositionKey):
    """A standby's position key, which also notices if the standby has lost a transaction."""

    extra_fields = (REQUEST_FIELD,)

    def __init__(self, client: Client) -> None:
        super().__init__(client, STANDBY_KEY)
        self.wants_cuts = False

    def read(self) -> StandbyPosition:
        """Return the stored position, which the next transaction expects to find."""
        [(self.last_commit, stored)] = self.client.call_in(0, [("HMGET", STANDBY_KEY, "commit", "position")])
        try:
            return msgspec.json.decode(stored or b"", type=StandbyPosition)
        except msgspec.DecodeError:
            return NOWHERE

    def check_fields(self, commit: bytes | None, *extra: bytes | None) -> None:
        if commit != self.last_commit:
            raise ChangedClusterError("The standby has lost writes: its disks may have been rolled back.")
        self.wants_cuts |= any(extra)
