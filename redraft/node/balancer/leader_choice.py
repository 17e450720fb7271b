"""Which node should lead a group: a decision of the node that leads it now.

Each leader hands over only groups that it leads itself, to the first voter of the placement that can lead
now.  The placements are rotated from group to group, so leaders end up spread evenly over the nodes that
live.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

from redraft.topology.cluster_map import Group
from redraft.topology.placement import preferred_leader


def choose_transfer(
    node_id: int, led: Iterable[Group], usable: Callable[[int, Group], bool]
) -> tuple[Group, int] | None:
    """Return a group that this node leads and should hand over, and its new leader; None if there is none.

    `usable(voter, group)` tells whether a voter can lead now: alive for a while, caught up, with room on its
    disk.  One transfer at a time, so the next decision knows the result.
    """
    for group in led:
        target = preferred_leader(group.voters, lambda voter, group=group: usable(voter, group))  # type: ignore[misc]
        if target and target != node_id:
            return group, target
    return None


def choose_successor(
    node_id: int, voters: Iterable[int], match_index: Callable[[int], int], alive: Callable[[int], bool]
) -> int:
    """Return the next leader when this node stops: the living voter with the longest log, 0 if none lives."""
    others = [voter for voter in voters if voter != node_id and alive(voter)]
    return max(others, key=match_index, default=0)
