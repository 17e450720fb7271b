"""Ranks nodes for replica placement by the failure domains that they share with other replicas.

A machine (`redraft.topology.machines`) is the narrowest failure domain, and the only strict one: a second
replica there protects nothing, so a group never gets two replicas on one machine.

Every prefix of a locality is a failure domain: `region=eu,zone=a` is in `region=eu` and in its zone.  A node
without a locality shares no domain.  A placement has a cost for each pair of replicas in one domain, which is
far higher in a narrow domain than in a wide one.  A still smaller cost applies if no replica is on a node
that is preferred for leaders.

Domains are nested, and each further replica in one costs more than the last.  So adding the cheapest node
repeatedly gives a cheapest placement, and any other placement can be improved by moving one replica.

The topology's state machine depends on these choices: changing them needs a new semantics version.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Sequence
from functools import lru_cache
from itertools import accumulate
from typing import Final

from redraft.base.apply_format import TIER_FACTOR, Local
from redraft.base.locality import tiers_of
from redraft.topology.machines import by_machine
from redraft.topology.records import NodeRecord

CACHED_RANKINGS_MAX: Final[Local] = 256
"""The number of cached node rankings.  Each combination of replica localities needs its own ranking."""
CACHED_PLACEMENTS_MAX: Final[Local] = 16_384
"""The number of cached `is_cheapest` results, one for each combination of replica localities."""

Places = tuple[tuple[str, ...], ...]
"""The failure domains of each of several nodes, sorted so that they can serve as a cache key."""


class FailureDomains:
    """Groups the members by machine and locality, to choose where replicas should go."""

    def __init__(self, nodes: Sequence[NodeRecord], preferred: frozenset[int]) -> None:
        self.preferred = preferred
        """The nodes on which leaders should be; empty if that does not matter."""
        self.has_localities = any(node.locality for node in nodes)
        self._domains = {
            node.node_id: tuple(accumulate(tiers_of(node.locality), "{},{}".format)) for node in nodes
        }
        machines = [frozenset(node.node_id for node in each) for each in by_machine(nodes).values()]
        self.processes = {node: machine for machine in machines for node in machine}
        """Maps each node to all nodes on its machine, including itself."""
        self.has_shared_machines = len(machines) < len(nodes)
        self.are_alike = not (self.has_localities or self.has_shared_machines)
        """Whether failure domains are irrelevant, because no node has a locality or shares a machine."""
        self.members: dict[str, list[int]] = {}
        """Maps each failure domain to its nodes."""
        for node, domains in self._domains.items():
            for domain in domains:
                self.members.setdefault(domain, []).append(node)
        self._ranking = lru_cache(CACHED_RANKINGS_MAX)(self._rank)
        self._levels = lru_cache(CACHED_RANKINGS_MAX)(self._level)
        self._cheapest: dict[tuple[tuple[tuple[str, ...], bool], ...], bool] = {}

    def occupied(self, voters: Iterable[int]) -> frozenset[int]:
        """Return `voters` and all other nodes on their machines."""
        if not self.has_shared_machines:
            return frozenset(voters)
        return frozenset[int]().union(*[self.processes[voter] for voter in voters])

    def best(self, candidates: Iterable[int], beside: Collection[int]) -> list[int]:
        """Return, in their given order, the candidates that best spread a group with replicas `beside`."""
        taken = self.occupied(beside)
        free = [node for node in candidates if node not in taken]
        if not free or not self.has_localities:
            return free
        rank = next(rank for rank in self._ranks(beside) if not rank.isdisjoint(free))
        return [node for node in free if node in rank]

    def extend(self, voters: tuple[int, ...], candidates: Sequence[int], count: int) -> tuple[int, ...]:
        """Add the best-placed candidates until there are `count` voters.  Ties go to the first."""
        while len(voters) < count and (best := self.best(candidates, voters)):
            voters = (*voters, best[0])
        return voters

    def substitutes(self, voters: Sequence[int], voter: int, *, or_equal: bool = False) -> frozenset[int]:
        """Return the nodes that would improve a group's spread over failure domains by replacing `voter`."""
        others = [each for each in voters if each != voter]
        better, as_good = self._levels(self._places(others), self.preferred.isdisjoint(others))[voter]
        return (as_good if or_equal else better) - self.occupied(others) - {voter}

    def is_cheapest(self, voters: Sequence[int]) -> bool:
        """Return whether no voter could move to a better locality.  This is faster than `substitutes`."""
        key = tuple([(self._domains[voter], voter in self.preferred) for voter in voters])
        if key not in self._cheapest:
            if len(self._cheapest) >= CACHED_PLACEMENTS_MAX:
                self._cheapest.clear()
            self._cheapest[key] = all(
                voter in self._ranks([each for each in voters if each != voter])[0] for voter in voters
            )
        return self._cheapest[key]

    def count(self, voters: Iterable[int]) -> Counter[str]:
        """Return how many of the voters each failure domain has."""
        return Counter(domain for voter in voters for domain in self._domains[voter])

    def critical(self, voters: Sequence[int]) -> list[str]:
        """Return the failure domains whose loss would leave `voters` without a majority."""
        return [domain for domain, count in self.count(voters).items() if 2 * count >= len(voters)]

    def _ranks(self, beside: Collection[int]) -> list[frozenset[int]]:
        """Group all nodes by the cost of adding them to the replicas `beside`, cheapest first."""
        return self._ranking(self._places(beside), self.preferred.isdisjoint(beside))

    def _places(self, nodes: Iterable[int]) -> Places:
        return tuple(sorted([self._domains[node] for node in nodes]))

    def _level(self, places: Places, lacks_leader: bool) -> dict[int, tuple[frozenset[int], frozenset[int]]]:
        """Map each node to the nodes with a lower placement cost, and to those with no higher cost."""
        levels: dict[int, tuple[frozenset[int], frozenset[int]]] = {}
        better: frozenset[int] = frozenset()
        for rank in self._ranking(places, lacks_leader):
            as_good = better | rank
            levels.update(dict.fromkeys(rank, (better, as_good)))
            better = as_good
        return levels

    def _rank(self, places: Places, lacks_leader: bool) -> list[frozenset[int]]:
        costs = dict.fromkeys(self._domains, 0)
        for node in self.preferred if lacks_leader else ():
            costs[node] -= 1
        for domains in places:
            for tier, domain in enumerate(domains, start=1):
                cost = TIER_FACTOR**tier
                for node in self.members[domain]:
                    costs[node] += cost
        ranks: dict[int, list[int]] = {}
        for node, cost in costs.items():
            ranks.setdefault(cost, []).append(node)
        return [frozenset(ranks[cost]) for cost in sorted(ranks)]


@lru_cache(maxsize=4)
def failure_domains(nodes: tuple[NodeRecord, ...], preferred: frozenset[int] = frozenset()) -> FailureDomains:
    """Return a cached `FailureDomains` for these members, so that its rankings are reused."""
    return FailureDomains(nodes, preferred)
