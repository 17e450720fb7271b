"""Messages of the consensus layer: Raft's RPCs per group, and liveness messages per pair of nodes.

`redraft.node.transport.frames` defines their encoding, `core` and `liveness` their handling.  Messages
contain neither group nor sender: the frame carries the group, and the link identifies the sender.  Requests
and replies are one-way messages.  A reply names what it answers, so a late or duplicate one is harmless.
Terms, indexes, rounds and versions are unsigned 64-bit numbers, groups are 16-bit; `wall_ms` is the sender's
wall clock in milliseconds since 1970.
"""

from __future__ import annotations

from typing import TypeAlias

import msgspec

from redraft.raft.entry import Entry

# ---- one group (Raft figure 2, thesis §3.10 and §9.6) ----


class RequestVote(msgspec.Struct, frozen=True, gc=False):
    """A candidate asks for a vote.  With `pre_vote`, `term` is the one it would campaign in (thesis §9.6).

    `transfer` means that the leader requested this election (thesis §3.10), so voters need not wait for its
    lease.
    """

    term: int
    pre_vote: bool
    last_log_index: int
    last_log_term: int
    transfer: bool


class VoteReply(msgspec.Struct, frozen=True, gc=False):
    """The answer to a RequestVote.  `term` is the voter's, or the requested term in a granted pre-vote.

    A denied pre-vote also answers a leader whose term is over.
    """

    term: int
    pre_vote: bool
    granted: bool


class AppendEntries(msgspec.Struct, frozen=True, gc=False):
    """Carries the entries after `prev_log_index`.

    An empty append is a probe, or announces `commit_index`.
    """

    term: int
    prev_log_index: int
    prev_log_term: int
    commit_index: int
    entries: tuple[Entry, ...]


class AppendReply(msgspec.Struct, frozen=True, gc=False):
    """The answer to an AppendEntries, sent once the log entries that it acknowledges are durable.

    - Success: the log matches the leader's up to `match_index`, and the hints are 0.  If the follower has
      only assumed that, because the entry is committed, `hint_term` is the entry's term for the leader to
      check.
    - Rejection: `match_index` is the rejected prev_log_index.  (`hint_index`, `hint_term`) is the last entry
      of the follower at or below it whose term is not above the leader's prev_log_term, so that the leader
      can skip all conflicting entries of a term at once (Raft §5.3).
    - Rejection of index 0, which every log has: the replica is uninitialized and needs a snapshot that ends
      at `hint_index` or later.
    """

    term: int
    success: bool
    match_index: int
    hint_index: int
    hint_term: int


class TimeoutNow(msgspec.Struct, frozen=True, gc=False):
    """The leader's request that a follower take over by campaigning without a pre-vote (thesis §3.10)."""

    term: int


class InstallSnapshot(msgspec.Struct, frozen=True, gc=False):
    """A chunk, from `offset` on, of a snapshot of `size` bytes that ends at (index, snapshot_term).

    Raft figure 13.  The leader may have several chunks in flight; the reply says where to continue.
    """

    term: int
    index: int
    snapshot_term: int
    size: int
    offset: int
    data: bytes


class InstallSnapshotReply(msgspec.Struct, frozen=True, gc=False):
    """Acknowledges a snapshot's bytes below `offset`, or with `done` that it is durable and installed.

    `term` is copied from the request.  If the leader has sent more than `offset` bytes, it resumes from
    there.
    """

    term: int
    index: int
    snapshot_term: int
    offset: int
    done: bool


# ---- the log of a replica that may not campaign (log_handover.py), since release 0.9 ----


class OfferEntries(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """Carries some entries after `prev_log_index`, of a log that ends at `last_log_index` in `term`."""

    term: int
    last_log_index: int
    prev_log_index: int
    prev_log_term: int
    entries: tuple[Entry, ...]


class RequestEntries(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """Asks for the entries after (`hint_index`, `hint_term`), beyond which the two logs can't match.

    `term` is copied from the offer.
    """

    term: int
    hint_index: int
    hint_term: int


# ---- read leases (read_leases.py) ----


class LeaseRequest(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """A follower asks for a read lease.  `asked_ms` is its own monotonic time."""

    term: int
    asked_ms: float


class LeaseGrant(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """For `length_ms` after the request of `asked_ms`, no entry after `index` commits without the follower.

    `clock_ms` is the group's time when that request arrived.
    """

    term: int
    asked_ms: float
    length_ms: float
    index: int
    clock_ms: int


class Received(msgspec.Struct, frozen=True, gc=False):
    """The holder of a lease has the leader's entries up to `index`, though perhaps not yet on its disk."""

    term: int
    index: int


class RevokeLease(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """The leader asks a holder to release its lease."""

    term: int


class ReleaseLease(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """The follower will use no lease that it has asked for so far."""

    term: int


LeaseMessage: TypeAlias = LeaseRequest | LeaseGrant | Received | RevokeLease | ReleaseLease
HandoverMessage: TypeAlias = OfferEntries | RequestEntries
RaftMessage: TypeAlias = (
    RequestVote | VoteReply | AppendEntries | AppendReply | TimeoutNow | HandoverMessage | LeaseMessage
)
"""Messages handled by `Raft.step`, except for LeaseRequest, which goes to `Raft.offer_lease`."""
SnapshotMessage: TypeAlias = InstallSnapshot | InstallSnapshotReply
"""The snapshot transfer messages, which the driver handles.

It first passes each to `Raft.on_install_snapshot` or `Raft.on_install_snapshot_reply`.
"""

# ---- a pair of nodes (liveness.py) ----


class Busy(msgspec.Struct, frozen=True, gc=False):
    """The sender is alive, but one long operation keeps it from sending a Ping.

    It counts as a heartbeat for the groups that the sender leads as of `set_version`, and as contact with a
    supporter.  It answers no round, so it confirms no read and extends no lease.
    """

    set_version: int


class Ping(msgspec.Struct, frozen=True, gc=False):
    """A heartbeat for every (group, term) that the sender leads as of `set_version`; starts a liveness round.

    Round numbers never repeat, because the sender's incarnation is their upper half.
    """

    round: int
    set_version: int
    wall_ms: int
    flags: int


class Pong(msgspec.Struct, frozen=True, gc=False):
    """Answers the Ping of `round` and all earlier Pings.

    `set_version` is the version of the last LeaderClaims that the sender received.
    """

    round: int
    set_version: int
    wall_ms: int
    flags: int


class LeaderClaims(msgspec.Struct, frozen=True, gc=False):
    """The groups that the sender leads: changes up to `version`, or with `full` the complete set.

    Pairs are (group, term); the term is 0 for a group that it no longer leads.
    """

    version: int
    full: bool
    groups: tuple[tuple[int, int], ...]


class Support(msgspec.Struct, frozen=True, gc=False):
    """Says that the sender follows the receiver as leader in each of these (group, term) pairs."""

    pairs: tuple[tuple[int, int], ...]


class WithdrawSupport(msgspec.Struct, frozen=True, gc=False):
    """Revokes the sender's Support for these (group, term) pairs.  It precedes any later Pong."""

    pairs: tuple[tuple[int, int], ...]


LivenessMessage: TypeAlias = Ping | Pong | LeaderClaims | Support | WithdrawSupport

OVER_MEMORY = 1
"""The heartbeat flag of a node that is over its memory limit."""
DISK_FULL = 2
"""The heartbeat flag of a node whose log disk is full, and which should therefore lead no group."""
STOPPING = 4
"""The heartbeat flag of a node that is shutting down, and should therefore lead no group."""
LAGGING = 8
"""The heartbeat flag of a node that is behind in applying entries, and should not be offered leadership."""
SICK = 16
"""The heartbeat flag of a node that stalls while others don't (`redraft.node.peers.sickness`)."""
INDEXES_FULL = 32
"""The heartbeat flag of a node whose search indexes are over their memory limit."""
LOADING = 64
"""The heartbeat flag of a node that leads a group, but must apply a backlog of its log before it serves."""
DISK_SHORT = 128
"""The heartbeat flag of a node whose disk has no room for more data, but still has its reserve."""
ROOM_SHIFT = 8
ROOM_BITS = 0x3FFF << ROOM_SHIFT
"""These bits of the heartbeat flags give the room on the node's disk (`redraft.node.runtime.disk_room`)."""
RESERVE_LOW = 1 << 22
"""The heartbeat flag of a short node whose reserve can spare space only for deletions."""
RESERVE_INCOMPLETE = 1 << 23
"""The heartbeat flag of a node whose disk has too little space for the whole reserve."""
STALL_LEVEL_SHIFT = 24
"""The highest byte of the heartbeat flags says how long the node has recently stalled."""
