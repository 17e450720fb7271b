"""Decides which requests may share an outcome, so that a lost group holds up only those that need it.

Groups with the same voters lose their quorums together, so they count as one *quorum*.  A commit that waits
for a lost group keeps its keys locked, and so do those that have seen its writes.  One rule therefore holds
for all *operations*, which are commands, scripts and MULTI blocks: those that have the same outcome, or that
use a common key in one commit, either all need the same quorums or form a *chain*.  An operation joins a
chain by using one of its keys, unless it needs a group that is known to have no leader.

Without chains, scripts that name their keys after a shared counter would each need a commit of their own.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Hashable, Iterable, Sequence
from itertools import filterfalse
from operator import attrgetter
from typing import Final

from msgspec import Struct
from msgspec.structs import astuple

from redraft.accel.words import slots_of_keys
from redraft.node.node_api import NodeApi

_ID: Final = attrgetter("group_id")


class Quorums:
    def __init__(self, node: NodeApi) -> None:
        self._node = node
        self._names: dict[int, int] = {}
        """Maps each group to the first one with the same voters."""
        self.differ = True
        """Whether there may be several quorums.  Otherwise, any operations may share an outcome."""
        self.lost = frozenset[int]()
        """The quorums that have a group without a leader."""

    def review(self) -> None:
        """Catch up with the topology.  Until then, a new group counts as a quorum of its own.

        So does a group that is moving, because the topology has only the voters that it should get.
        """
        firsts: dict[frozenset[int], int] = {}
        moving = self._node.moving_groups
        self._names = {
            group.group_id: firsts.setdefault(frozenset(group.voters), group.group_id)
            for group in self._node.groups
            if group.group_id not in moving
        }
        self.differ = len(firsts) + len(moving) > 1
        self.lost = self.of_groups(filterfalse(self._node.has_leader, map(_ID, self._node.groups)))

    def of_groups(self, groups: Iterable[int]) -> frozenset[int]:
        return frozenset([self._names.get(group, group) for group in groups])

    def of_keys(self, keys: Sequence[bytes]) -> frozenset[int]:
        return self.of_groups(groups_of(self._node, keys))

    def are_spanned_by(self, keys: Sequence[bytes]) -> bool:
        return self.differ and len(self.of_keys(keys)) > 1

    def are_alike(self, operations: Sequence[Sequence[bytes]]) -> bool:
        """Return whether operations with these keys may have one outcome."""
        return not self.differ or SharedCommit(self).admit(operations, outcome=True) == len(operations)

    def partition(self, requests: Sequence[Sequence[Sequence[bytes]]]) -> list[list[int]]:
        """Return the positions of the requests that may share each outcome, given their operations' keys."""
        if not self.are_spanned_by([key for own in requests for keys in own for key in keys]):
            return [list(range(len(requests)))]
        needs = (frozenset(map(self.of_keys, filter(None, own))) for own in requests)
        return positions_by_value(own if len(own) <= 1 else at for at, own in enumerate(needs))


class _Fate(Struct, eq=False):
    """Stands for the operations of a commit that wait for the same groups."""

    quorums: frozenset[int] | None
    """What each of them needs, or None if they differ."""
    is_chain: bool


class SharedCommit:
    """Collects the operations that may be in one commit."""

    def __init__(self, quorums: Quorums) -> None:
        self._quorums = quorums
        self._fates: dict[Hashable, _Fate] = {}
        """Maps each key and each outcome to its fate, and each fate that has been merged to its successor."""

    def admit(self, operations: Sequence[Sequence[bytes]], outcome: Hashable = None) -> int:
        """Return how many of the leading operations fit, given their keys.  They join only if all do.

        `outcome` names the one that they share, or is None if each has its own.
        """
        own: dict[Hashable, _Fate] = {}
        for at, keys in enumerate(operations):
            if not keys:
                continue
            needed, by_key = self._quorums.of_keys(keys), self._fates_of(keys, own)
            met = by_key | self._fates_of([outcome], own)
            is_alike = all(each.quorums == needed for each in met)
            is_linked = met == by_key and all(each.is_chain for each in met)
            is_chain = is_linked and needed.isdisjoint(self._quorums.lost)
            if not (is_alike or is_chain):
                return at
            fate = _Fate(needed if is_alike else None, is_chain)
            # A fate that stays as it is needs no successor, which keeps the searches short.
            fate = next((each for each in met if astuple(each) == astuple(fate)), fate)
            own |= dict.fromkeys([*keys, *(met - {fate}), *([outcome] if outcome else ())], fate)
        self._fates |= own
        return len(operations)

    def _fates_of(self, links: Iterable[Hashable], own: dict[Hashable, _Fate]) -> set[_Fate]:
        found = set()
        for link in links:
            fate = None
            while successor := own.get(fate or link) or self._fates.get(fate or link):
                fate = successor
            if fate is not None:
                found.add(fate)
        return found


def groups_of(node: NodeApi, keys: Sequence[bytes]) -> frozenset[int]:
    return frozenset(map(node.group_of_slot.__getitem__, slots_of_keys(keys)))


def positions_by_value(values: Iterable[Hashable]) -> list[list[int]]:
    positions = defaultdict(list)
    for at, value in enumerate(values):
        positions[value].append(at)
    return list(positions.values())


def connected(links: Sequence[Iterable[Hashable]]) -> list[int]:
    """Return for each request the first one with which it shares a link other than None, also indirectly."""
    parents, first_with = list(range(len(links))), dict[Hashable, int]()

    def root_of(at: int) -> int:
        while parents[at] != at:
            parents[at] = at = parents[parents[at]]
        return at

    for at, own in enumerate(links):
        for other in {first_with.setdefault(link, at) for link in own if link is not None} - {at}:
            first, last = sorted((root_of(other), root_of(at)))
            parents[last] = first
    return list(map(root_of, range(len(links))))
