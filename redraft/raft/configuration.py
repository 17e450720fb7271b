"""The members of a group, and what counts as a quorum of them (Raft §6, thesis §4.3).

A configuration is simple, or *joint* while voters change.  In a joint configuration `outgoing` holds the
voters of C_old, and elections and commitment need a majority of both lists.  Learners receive the log but
have no vote (thesis §4.2.1).  An outgoing voter that stays as a learner is in both lists.  A configuration is
an immutable value; `membership` decides which one is in force.

    encoded = version u8, voters u16, outgoing u16, learners u16, then that many ids u64, in this order

Little-endian.  Entries of kind EntryKind.CONFIGURATION and snapshots carry these bytes.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Mapping
from typing import NamedTuple

from redraft.base.errors import CorruptionError
from redraft.raft.quorum import Number, VoteResult, count_votes, quorum_value

_HEAD = struct.Struct("<BHHH")
_VERSION = 1


class Configuration(NamedTuple):
    """The voters, learners and, while joint, outgoing voters of a group, by node id.

    It is empty on an uninitialized replica, which waits for a snapshot from its leader.
    """

    voters: tuple[int, ...] = ()
    outgoing: tuple[int, ...] = ()
    learners: tuple[int, ...] = ()

    @property
    def is_joint(self) -> bool:
        """Whether a change of voters is in progress (C_old,new)."""
        return bool(self.outgoing)

    @property
    def nodes(self) -> tuple[int, ...]:
        """The ids of all voters and learners, in ascending order."""
        return tuple(sorted({*self.voters, *self.outgoing, *self.learners}))

    @property
    def sole_voter(self) -> int:
        """The id of the only voter, or 0 unless there is exactly one."""
        return self.voters[0] if len(self.voters) == 1 and not self.outgoing else 0

    def is_voter(self, node_id: int) -> bool:
        """Return whether the node counts in elections and for commitment, as outgoing voters still do."""
        return node_id in self.voters or node_id in self.outgoing

    def is_quorum(self, nodes: set[int]) -> bool:
        """Return whether `nodes` include a majority of the voters, and of any outgoing voters."""
        voters, outgoing, _learners = self
        return 2 * len(nodes.intersection(voters)) > len(voters) and (
            not outgoing or 2 * len(nodes.intersection(outgoing)) > len(outgoing)
        )

    def quorum_value(self, value_of: Callable[[int], Number]) -> Number:
        """Return the highest value reached by a majority of the voters, and of any outgoing voters."""
        value = quorum_value(map(value_of, self.voters))
        if self.outgoing:
            value = min(value, quorum_value(map(value_of, self.outgoing)))
        return value

    def count_votes(self, votes: Mapping[int, bool]) -> VoteResult:
        """Return whether an election is won, lost or pending, ignoring the votes of non-voters."""
        result = count_votes(votes, self.voters)
        if self.outgoing and result is not VoteResult.LOST:
            old = count_votes(votes, self.outgoing)
            return old if result is VoteResult.WON or old is VoteResult.LOST else result
        return result

    def encode(self) -> bytes:
        ids = (*self.voters, *self.outgoing, *self.learners)
        head = _HEAD.pack(_VERSION, len(self.voters), len(self.outgoing), len(self.learners))
        return head + struct.pack(f"<{len(ids)}Q", *ids)

    @classmethod
    def decode(cls, data: bytes) -> Configuration:
        """Decode a configuration, or raise CorruptionError if it is invalid."""
        try:
            version, voters, outgoing, learners = _HEAD.unpack_from(data)
            ids = struct.unpack(f"<{voters + outgoing + learners}Q", data[_HEAD.size :])
        except struct.error as error:
            raise CorruptionError(f"a Raft configuration of {len(data)} bytes is damaged: {error}") from None
        found = cls(ids[:voters], ids[voters : voters + outgoing], ids[voters + outgoing :])
        if version != _VERSION or not found.is_valid:
            raise CorruptionError(f"a Raft configuration is invalid: version {version}, {found}")
        return found

    @property
    def is_valid(self) -> bool:
        """Whether all node ids are positive, and each node has a single role in the new configuration."""
        ids = (*self.voters, *self.learners)
        return (
            0 not in (*ids, *self.outgoing)
            and len(set(ids)) == len(ids)
            and len(set(self.outgoing)) == len(self.outgoing)
            and (bool(self.voters) or not (self.outgoing or self.learners))
        )
