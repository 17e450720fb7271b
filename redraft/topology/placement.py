"""Placements: which nodes should hold the replicas of a group.

A placement is a group's wanted voters, the preferred leader first.  This module computes the placements of a
new cluster, of a new group, and after a node has joined or is removed.  The balancer improves them later
(`redraft.node.balancer`).

No placement has two nodes of one machine, so a group has `replication_factor` replicas or one per machine.

All functions are pure and break ties deterministically, so every node computes the same result.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Mapping, Sequence

from redraft.topology.failure_domains import FailureDomains

Placements = dict[int, tuple[int, ...]]
"""Maps each group id to its desired voters, with the preferred leader first."""


def place_replicas(group_id: int, members: Sequence[int], replication_factor: int) -> tuple[int, ...]:
    """Return the placement of a group in a new cluster: `replication_factor` members, or all.

    The list of members is rotated by the group's id.  That spreads the preferred leaders evenly, and also
    the leaders that take over when a node has failed.
    """
    if group_id < 1 or not members:
        raise ValueError("a group needs an id of 1 or more and at least one member")
    start = (group_id - 1) % len(members)
    rotated = [*members[start:], *members[:start]]
    return tuple(rotated[: max(1, min(replication_factor, len(members)))])


def spread_over_domains(
    placements: Mapping[int, tuple[int, ...]], nodes: Sequence[int], domains: FailureDomains
) -> Placements:
    """Move the followers of a new cluster to the best failure domains, and to the emptiest nodes in them.

    The loop ends, because each move makes a placement cheaper or else the nodes more equal.  Every start
    derives the first topology again, so the result must never change.
    """
    result, before = dict(placements), None
    load = Counter(voter for voters in result.values() for voter in voters)
    while result != before:
        before = dict(result)
        for group, voters in before.items():
            for at, voter in enumerate(voters[1:], start=1):
                head, tail = result[group][:at], voters[at + 1 :]
                load[voter] -= 1
                best = min(domains.best((voter, *nodes), head + tail), key=load.__getitem__)
                load[best] += 1
                result[group] = (*head, best, *tail)
    return result


def preferred_leader(voters: Sequence[int], can_lead: Callable[[int], bool]) -> int:
    """Return the first voter that can lead now (alive, caught up, willing), 0 if none can."""
    return next((voter for voter in voters if can_lead(voter)), 0)


def fill_groups(
    placements: Mapping[int, tuple[int, ...]], node_id: int, replication_factor: int, domains: FailureDomains
) -> Placements:
    """Give a new node a replica of each group that has too few and none on its machine, as the last voter."""
    machine = domains.processes[node_id]
    return {
        group: (*voters, node_id)
        if len(voters) < replication_factor and machine.isdisjoint(voters)
        else voters
        for group, voters in placements.items()
    }


def place_new_group(
    placements: Mapping[int, tuple[int, ...]],
    nodes: Sequence[int],
    replication_factor: int,
    domains: FailureDomains,
) -> tuple[int, ...]:
    """Return the placement of a new group on some of `nodes`.

    The leader is the node that is preferred by the fewest groups, the others are those with the fewest
    replicas in other failure domains.
    """
    load, leads = Counter(dict.fromkeys(nodes, 0)), Counter(dict.fromkeys(nodes, 0))
    for voters in placements.values():
        load.update(voters)
        leads.update(voters[:1])
    leader = min(nodes, key=lambda node: (leads[node], load[node], node))
    others = sorted((node for node in nodes if node != leader), key=lambda node: (load[node], node))
    return domains.extend((leader,), others, replication_factor)


def replace_node(
    placements: Mapping[int, tuple[int, ...]],
    node_id: int,
    remaining: Sequence[int],
    avoid: Sequence[int],
    domains: FailureDomains,
) -> Placements:
    """Replace a node in all placements, each time by the node of `remaining` with the fewest replicas.

    Nodes to `avoid` are taken only if there is no other.  Failure domains take priority over the number of
    replicas.

    A group with another replica on each remaining machine gets one replica less; no placement becomes empty.
    Where `node_id` was the preferred leader, the voter preferred by the fewest groups takes that role.
    """
    assert remaining, "a cluster needs a node"
    load, leads = Counter(dict.fromkeys(remaining, 0)), Counter(dict.fromkeys(remaining, 0))
    for voters in placements.values():
        load.update(voter for voter in voters if voter in load)
        leads.update(voters[:1])
    result: Placements = {}
    for group in sorted(placements):
        voters = placements[group]
        if node_id in voters:
            others = set(voters) - {node_id}
            taken = domains.occupied(others)
            free = [node for node in remaining if node not in taken]
            answering = [node for node in free if node not in avoid]
            best = domains.best(answering or free, others)
            replacement = sorted(best, key=lambda node: (load[node], node))[:1]
            load.update(replacement)
            first = voters[0]
            at = voters.index(node_id)
            voters = (*voters[:at], *replacement, *voters[at + 1 :])
            if first == node_id:
                leader = min(voters, key=leads.__getitem__)
                leads.update([leader])
                voters = (leader, *(voter for voter in voters if voter != leader))
        result[group] = voters
    return result
