"""What nodes tell each other about a snapshot, besides Raft's InstallSnapshot and its reply.

A body is the fields as an array in MessagePack.  They are sent only to peers that know the semantics version
of release 0.3.
"""

from __future__ import annotations

from typing import Annotated, Final, TypeAlias

import msgspec

from redraft.raft.messages import InstallSnapshot

TRANSFER_ID_MIN: Final = 1 << 62
"""The `size` of InstallSnapshot is the id of its transfer, at least this number: the size of a stream is not
known in advance.  Releases 0.1 and 0.2 take it for an upper bound; they send real sizes."""

_Number: TypeAlias = Annotated[int, msgspec.Meta(ge=0, le=(1 << 63) - 1)]


class StoreFileList(msgspec.Struct, frozen=True, array_like=True):
    """The files of a copy of a store, as (name, size), in the order in which they are sent."""

    file_format: str
    store_id: _Number
    """Among the copies that one node makes with this id, immutable files of the same name are equal."""
    files: list[tuple[str, _Number]]


class SnapshotOffer(msgspec.Struct, frozen=True, array_like=True):
    """Describes a transfer, and asks how much of it the follower has; InstallSnapshotReply answers."""

    term: _Number
    index: _Number
    snapshot_term: _Number
    transfer_id: _Number
    size: _Number
    """Exact for files, an estimate for the common format."""
    store: StoreFileList | None = None
    """None: the common format."""

    @property
    def probe(self) -> InstallSnapshot:
        """The same question as Raft knows it: a chunk without data."""
        return InstallSnapshot(self.term, self.index, self.snapshot_term, self.transfer_id, 0, b"")


class SnapshotRefusal(msgspec.Struct, frozen=True, array_like=True):
    """The follower can't use the files of a transfer, and wants the common format."""

    transfer_id: _Number
    why: str


class SnapshotFloor(msgspec.Struct, frozen=True, array_like=True):
    """The sender serves clients, so the follower should pace its work, but not below this rate."""

    bytes_per_s: _Number


TransferMessage: TypeAlias = SnapshotOffer | SnapshotRefusal | SnapshotFloor
