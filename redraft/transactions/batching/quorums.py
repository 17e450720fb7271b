"""Decides which requests may share an outcome, so that a lost group holds up only those that need it.

Groups with the same voters lose their quorums together, so they count as one *quorum*.  A commit that waits
for a lost group keeps its keys locked, and so do those that have seen its writes.  One rule therefore holds
for all *operations*, which are commands, scripts and MULTI blocks: those that have the same outcome, or that
use a common key in one commit, need the same quorums.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Hashable, Iterable, Sequence
from itertools import chain

from redraft.accel.words import slots_of_keys
from redraft.node.node_api import NodeApi


class Quorums:
    def __init__(self, node: NodeApi) -> None:
        self._node = node
        self._names: dict[int, int] = {}
        """Maps each group to the first one with the same voters."""
        self.differ = True
        """Whether there may be several quorums.  Otherwise, any operations may share an outcome."""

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

    def of_groups(self, groups: Iterable[int]) -> frozenset[int]:
        return frozenset([self._names.get(group, group) for group in groups])

    def of_keys(self, keys: Sequence[bytes]) -> frozenset[int]:
        return self.of_groups(groups_of(self._node, keys))

    def are_spanned_by(self, keys: Sequence[bytes]) -> bool:
        return self.differ and len(self.of_keys(keys)) > 1

    def are_alike(self, operations: Sequence[Sequence[bytes]]) -> bool:
        """Return whether operations with these keys may have one outcome."""
        return not self.differ or SharedCommit(self).admit(operations, outcome=True) == len(operations)

    def partition(self, requests: Sequence[Sequence[bytes]]) -> list[list[int]]:
        """Return the positions of the requests that may share each outcome, given every request's keys."""
        if not self.are_spanned_by(list(chain.from_iterable(requests))):
            return [list(range(len(requests)))]
        parts = defaultdict(list)
        for at, keys in enumerate(requests):
            parts[self.of_keys(keys)].append(at)
        return list(parts.values())


class SharedCommit:
    """Collects the operations that may be in one commit."""

    def __init__(self, quorums: Quorums) -> None:
        self._quorums = quorums
        self._needs: dict[Hashable, frozenset[int]] = {}
        """Maps each key and each outcome to the quorums that its operations need."""

    def admit(self, operations: Sequence[Sequence[bytes]], outcome: Hashable = None) -> int:
        """Return how many of the leading operations fit, given their keys.  They join only if all do.

        `outcome` names the one that they share, or is None if each has its own.
        """
        own: dict[Hashable, frozenset[int]] = {}
        for at, keys in enumerate(operations):
            needed = self._quorums.of_keys(keys)
            for link in (*keys, outcome) if keys and outcome else keys:
                if own.setdefault(link, self._needs.get(link, needed)) != needed:
                    return at
        self._needs |= own
        return len(operations)


def groups_of(node: NodeApi, keys: Sequence[bytes]) -> frozenset[int]:
    return frozenset(map(node.group_of_slot.__getitem__, slots_of_keys(keys)))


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
