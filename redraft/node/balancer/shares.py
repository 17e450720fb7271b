"""Works out how much of the data each machine should hold, and how many groups that takes.

A machine's *share* is a fraction of all keys.  Each group's replicas go to as many failure domains as
possible, and the machines of a domain divide its replicas equally.  With three replicas, three machines thus
have a share of 1 each, six have 1/2, and five have 3/5.

Equal groups fit these shares exactly if their number is the shares' common denominator: 1, 2 and 5.  Single
moves reach that fit if each replica has a domain to itself, or all machines are alike.  Other clusters may
have a group for each machine.
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from fractions import Fraction
from functools import lru_cache
from typing import Final, NamedTuple

from redraft.base.locality import tiers_of
from redraft.topology.machines import by_machine
from redraft.topology.records import NodeRecord

EXACT_MACHINES_MAX: Final = 12
"""A cluster with more machines may keep a group for each, even if fewer groups would fit.

The common denominator changes with every machine that joins, and merging would copy most of the data each
time.  More groups also let more nodes send replicas during a repair.
"""


class Shares(NamedTuple):
    """How some nodes should divide the data."""

    of_node: Mapping[int, Fraction]
    """Maps each node to the share of its machine."""
    machines: int
    groups: int
    """The number of groups that the machines need if they all have room for their shares."""


@lru_cache(maxsize=4)
def fair_shares(nodes: tuple[NodeRecord, ...], replicas: int) -> Shares:
    """Return the shares of these nodes in the data of groups with this many replicas."""
    paths = [(*tiers_of(processes[0].locality), name) for name, processes in by_machine(nodes).items()]
    shares = _divide(paths, Fraction(min(replicas, len(paths))), 0) if paths else {}
    exact = math.lcm(*{share.denominator for share in shares.values()})
    if exact > 1 and (len(paths) > EXACT_MACHINES_MAX or _count_domains(paths) not in {replicas, len(paths)}):
        exact = len(paths)
    of_node = {node.node_id: shares[node.machine] for node in nodes}
    return Shares(of_node, len(paths), max(1, min(exact, len(paths))))


def _count_domains(paths: Sequence[tuple[str, ...]]) -> int:
    """Return the number of domains in the widest tier that has several."""
    return next(count for tier in zip(*paths, strict=False) if (count := len(set(tier))) > 1)


def _divide(paths: Sequence[tuple[str, ...]], replicas: Fraction, tier: int) -> dict[str, Fraction]:
    """Divide a domain's replicas among its machines.  A path lists a machine's domains, and then its id."""
    if len(paths) == 1:
        return {paths[0][-1]: replicas}
    domains: dict[str, list[tuple[str, ...]]] = {}
    for path in paths:
        domains.setdefault(path[tier], []).append(path)
    shares: dict[str, Fraction] = {}
    for name, part in _apportion({name: len(each) for name, each in domains.items()}, replicas).items():
        shares |= _divide(domains[name], part, tier + 1)
    return shares


def _apportion(machines: Mapping[str, int], replicas: Fraction) -> dict[str, Fraction]:
    """Divide replicas among domains by their machines, but keep the domains within one replica."""
    even = replicas / len(machines)
    most = math.ceil(even)
    while sum(min(most, count) for count in machines.values()) < replicas:
        most += 1
    parts: dict[str, Fraction] = {}
    while rest := {name: count for name, count in machines.items() if name not in parts}:
        per_machine = (replicas - sum(parts.values())) / sum(rest.values())
        wanted = {name: per_machine * count for name, count in rest.items()}
        over = {name: min(most, rest[name]) for name in rest if wanted[name] > min(most, rest[name])}
        least = {name: min(math.floor(even), count) for name, count in rest.items()}
        under = {name: least[name] for name in rest if wanted[name] < least[name]}
        # Settle the domains that are further from their bound in total, since they stay there in the end.
        settled = max(over, under, key=lambda each: sum(abs(wanted[name] - each[name]) for name in each))
        parts |= {name: Fraction(part) for name, part in (settled or wanted).items()}
    return parts
