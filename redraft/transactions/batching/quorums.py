"""Decides which requests may share an outcome, so that a lost group holds up only those that need it.

Groups with the same voters lose their quorums together, so they count as one *quorum*.  Requests may share an
outcome if they need the same quorums.  Jobs that use a common key must, because one sees the other's writes.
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

    def review(self) -> None:
        """Catch up with the topology.  Until then, a new group counts as a quorum of its own."""
        firsts: dict[frozenset[int], int] = {}
        self._names = {
            group.group_id: firsts.setdefault(frozenset(group.voters), group.group_id)
            for group in self._node.groups
        }

    def of_groups(self, groups: Iterable[int]) -> frozenset[int]:
        return frozenset([self._names.get(group, group) for group in groups])

    def of_keys(self, keys: Sequence[bytes]) -> frozenset[int]:
        return self.of_groups(groups_of(self._node, keys))

    def partition(self, requests: Sequence[Sequence[bytes]]) -> list[list[int]]:
        """Return the positions of the requests that may share each outcome, given every request's keys."""
        if len(requests) == 1 or len(self.of_keys(list(chain.from_iterable(requests)))) <= 1:
            return [list(range(len(requests)))]
        firsts, keys = connected(requests), defaultdict[int, list[bytes]](list)
        for first, own in zip(firsts, requests, strict=True):
            keys[first] += own
        needed = {first: self.of_keys(own) for first, own in keys.items()}
        parts = defaultdict(list)
        for at, first in enumerate(firsts):
            parts[needed[first]].append(at)
        return list(parts.values())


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
