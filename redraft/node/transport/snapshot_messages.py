"""The messages of a snapshot transfer, apart from Raft's InstallSnapshot and its reply.

1. The leader sends a SnapshotOffer, and repeats it on each new link, in each new term and after a silence.
2. The follower answers with an InstallSnapshotReply, whose offset is the next byte that it needs.  It delays
   the answer while it waits for its turn, its disk or its pacer.
3. The leader sends InstallSnapshot chunks from that offset.  The follower answers each in the same way, and
   ignores a chunk that lacks the byte it needs.
4. A reply with `done` means that the snapshot is durable.

An offer without files is followed by a snapshot in the common format, which ends with its footer.  An offer
with files is followed by exactly `size` bytes, which are the files in the listed order.  Each chunk of files
starts with a u32 that offsets don't count: the CRC-32C of the transfer ID (u64), the offset (u64) and the
chunk's bytes.

A sender that no longer leads continues with a DelegatedOffer, and with chunks whose term is 0.  The voters
learn of a transfer from a SnapshotNotice.

Each body is a MessagePack array of the fields.
"""

from __future__ import annotations

from typing import Annotated, Final, TypeAlias

import msgspec

from redraft.raft.messages import InstallSnapshot

TRANSFER_ID_MIN: Final = 1 << 62
"""The lowest snapshot transfer ID.  A sender never uses an ID for two snapshots.

The ID travels in the `size` field of InstallSnapshot, since a stream's size isn't known in advance.  Release
0.9 takes a lower number there for a size.
"""

_Number: TypeAlias = Annotated[int, msgspec.Meta(ge=0, le=(1 << 63) - 1)]


class StoreFileList(msgspec.Struct, frozen=True, array_like=True):
    """The files of a disk store's snapshot, as (name, size), in the order in which they are sent.

    The follower accepts them only if its own stores have the same `file_format`, and there are 1 to 1,000,000
    distinct names.  Each name must match `[A-Za-z0-9][A-Za-z0-9._-]{0,99}`, must not end with ".new", and
    must not be "damaged".
    """

    file_format: str
    store_id: _Number
    """Among one node's offers with the same store ID, .sst and .blob files of the same name are identical.

    The follower skips the files that it already has by answering with a later offset.
    """
    files: list[tuple[str, _Number]]


class SnapshotOffer(msgspec.Struct, frozen=True, array_like=True):
    """Announces a snapshot transfer.  The follower's InstallSnapshotReply says how much it already has."""

    term: _Number
    index: _Number
    snapshot_term: _Number
    transfer_id: _Number
    size: _Number
    """The snapshot's size in bytes, which is exact for store files and an estimate otherwise."""
    store: StoreFileList | None = None
    """The store files to be sent, or None for a snapshot in the engine-independent common format."""

    @property
    def probe(self) -> InstallSnapshot:
        """The offer in the form that the Raft core understands, an InstallSnapshot without data."""
        return InstallSnapshot(self.term, self.index, self.snapshot_term, self.transfer_id, 0, b"")


class DelegatedOffer(SnapshotOffer, frozen=True, array_like=True):
    """The offer of a sender that doesn't lead.  `term` is its current term, which the follower must have."""


class SnapshotNotice(msgspec.Struct, frozen=True, array_like=True):
    """Tells a group's voters that a follower needs the log after `index`, and who sends it a snapshot.

    The leader and the sender repeat it every second.
    """

    follower: _Number
    index: _Number = 0
    sender: _Number = 0
    """The node that sends the snapshot of entry `index`, or 0 if the follower only has to catch up."""
    arrived_bytes: _Number = 0
    wait_ms: _Number = 0
    """How long a leader should wait for a silent sender before it sends a snapshot of its own."""


class SnapshotRefusal(msgspec.Struct, frozen=True, array_like=True):
    """Tells the leader that the follower can't use or hold its store files, and needs the common format."""

    transfer_id: _Number
    why: str


class SnapshotFloor(msgspec.Struct, frozen=True, array_like=True):
    """Tells a peer to throttle a snapshot or migration for the sender's clients, down to this rate."""

    bytes_per_s: _Number


TransferMessage: TypeAlias = SnapshotOffer | DelegatedOffer | SnapshotNotice | SnapshotRefusal | SnapshotFloor
