"""Transactions over several groups that may lock a key together, because they commute.

Such transactions only add, change or remove members that they name, and no member is named by two of them.
So each has the same replies in any order, and the key ends with the same members.  Workers that note their
jobs in one hash and one sorted set, as Celery's do, then need not wait for each other.

The key and its fields must have no deadline, for each transaction is executed as of its own vote.  It must
not be read, watched or required to be absent.  For all other commands it is locked while one of them has it.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING, Final

from redraft.accel.scan import key_slot
from redraft.accel.words import split_request
from redraft.commands.table.all_commands import COMMANDS
from redraft.storage.engine.value_record import due_of
from redraft.storage.keyspace.group_votes import Branch, Phase, Vote

if TYPE_CHECKING:
    from redraft.storage.keyspace.keyspace import Keyspace

_COMMANDS: Final = {row.name: (row.group, row.members) for row in COMMANDS if row.members is not None}
"""The type of the key, and the words that are members."""

_Members = dict[bytes, tuple[str, set[bytes]]]
"""By key, its type and the members that are written."""


def may_share(branch: Branch) -> bool:
    """Whether a branch is of the kind that may share its locks."""
    return _members_of([branch]) is not None


def _members_of(branches: Iterable[Branch]) -> _Members | None:
    """Return what branches write; None if they do anything else."""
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
    """Decides for the branches of one PREPARE."""

    __slots__ = ("_held", "_keyspace")

    def __init__(self, keyspace: Keyspace) -> None:
        self._keyspace = keyspace
        self._held: list[tuple[set[bytes], _Members | None]] | None = None
        """For each transaction with locks, its keys and what it writes."""

    def admit(self, branch: Branch) -> bool:
        """Whether a branch commutes with all that have locked its keys; none has a whole slot of it."""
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
    return _members_of(branch for at, branch in enumerate(vote.branches) if at not in vote.left_out)
