"""Lets cross-group transactions share the lock on a key if their writes commute.

Transactions commute if they only add, change or remove explicitly named members, as HSET, HDEL, SADD, SREM,
ZADD and ZREM do, and no two of them name the same member.  In any order, they then get the same replies and
leave the same members.  Workers that record their jobs in one hash and one sorted set, as Celery's do,
therefore need not wait for each other.

Neither the key nor its fields may have an expiry time, because each transaction executes as of its own vote.
The branches must do nothing else: they may not read or watch a key, or require it to be absent.

Other commands are locked out while any transaction holds the lock.  Overlapping transactions can hold it
continuously, until the waiting commands make the group suspend new locks (KEEPFREE).
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING, Final

from redraft.accel.scan import key_slot
from redraft.accel.words import split_request
from redraft.commands.table.all_commands import COMMANDS
from redraft.replica.state import tallies
from redraft.storage.engine.value_record import due_of
from redraft.storage.keyspace.group_votes import Branch, Phase, Vote

if TYPE_CHECKING:
    from redraft.storage.keyspace.keyspace import Keyspace

_COMMANDS: Final = {row.name: (row.group, row.members) for row in COMMANDS if row.members is not None}
"""Maps each command that may share a lock to its data type and the slice of arguments that are members."""

_Members = dict[bytes, tuple[str, set[bytes]]]
"""Maps each key to its data type and the names of the members that are written."""


def may_share(branch: Branch) -> bool:
    """Return whether a branch only writes named members, and is thus eligible for shared locks."""
    return _members_of([branch]) is not None


def _members_of(branches: Iterable[Branch]) -> _Members | None:
    """Return the members that the branches write, by key, or None if the branches do anything else."""
    found: _Members = {}
    for branch in branches:
        if branch.watched or branch.absent or branch.whole_slots:
            return None
        for words in map(split_request, branch.requests):
            name = words[0].lower()
            if name not in _COMMANDS or len(words) < 3:
                return None
            value_type, positions = _COMMANDS[name]
            known_type, members = found.setdefault(words[1], (value_type, set()))
            if known_type != value_type:
                return None
            members.update(words[positions])
        if not found.keys() >= set(branch.keys):
            return None
    return found


class SharedLocks:
    """Decides which branches of one PREPARE may share the locks that other transactions hold."""

    __slots__ = ("_held", "_keyspace")

    def __init__(self, keyspace: Keyspace) -> None:
        self._keyspace = keyspace
        self._held: list[tuple[set[bytes], _Members | None]] | None = None
        """The locked keys and written members of each transaction that holds locks, computed lazily."""

    def admit(self, branch: Branch) -> bool:
        """Return whether a branch commutes with every transaction that has locked one of its keys.

        The caller must have checked that none of the branch's slots is locked as a whole.
        """
        keyspace = self._keyspace
        if not keyspace.transactions.locks((), branch.keys):
            return True
        wanted = _members_of([branch])
        if wanted is None:
            return False
        if self._held is None:
            votes = keyspace.transactions.votes.values()
            self._held = [(set(vote.keys), _written_by(vote)) for vote in votes if vote.keys]
        for keys, held in self._held:
            for key in keys.intersection(wanted):
                if held is None or key not in held:
                    return False
                record = keyspace.engine.get(key_slot(key), key)
                if record is not None and due_of(record) is not None:
                    return False
                if held[key][0] != wanted[key][0] or not held[key][1].isdisjoint(wanted[key][1]):
                    return False
        return True


def _written_by(vote: Vote) -> _Members | None:
    if vote.phase is not Phase.PREPARED:
        return None
    return _members_of(tallies.without(vote.branches, vote.left_out))
