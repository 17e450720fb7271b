"""Chooses the node to which a leader should transfer its group.

A node decides only for the groups that it leads, and picks the first voter in the placement that is able to
lead.  Placements are rotated from group to group, so leaders end up evenly spread over the live nodes.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

from redraft.topology.cluster_map import Group
from redraft.topology.placement import preferred_leader


def choose_transfer(
    node_id: int, led: Iterable[Group], usable: Callable[[int, Group], bool]
) -> tuple[Group, int] | None:
    """Return one group whose leadership this node should transfer, with its new leader, or None.

    `usable(voter, group)` says whether a voter can lead now: it has been alive for a while, has caught up,
    and has disk space.  Choosing one transfer at a time lets the next choice take it into account.
    """
    for group in led:
        target = preferred_leader(group.voters, lambda voter, group=group: usable(voter, group))  # type: ignore[misc]
        if target and target != node_id:
            return group, target
    return None


def choose_successor(
    node_id: int, voters: Iterable[int], match_index: Callable[[int], int], alive: Callable[[int], bool]
) -> int:
    """Return the live voter with the longest log, to take over when this node stops, or 0 if none."""
    others = [voter for voter in voters if voter != node_id and alive(voter)]
    return max(others, key=match_index, default=0)
