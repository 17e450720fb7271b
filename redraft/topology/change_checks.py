"""Checks an operator's topology change against the nodes that are alive, before it is proposed.

The node that receives the command knows which nodes it can reach.  That is one node's view at one moment, so
these checks are advice for the operator: nothing in the state machine relies on them.  A change that passed
and then loses its nodes waits for them, or is replaced by another change.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from redraft.base.plurals import counted
from redraft.topology.changes import edit_of
from redraft.topology.group_changes import CreateGroup, SplitGroup
from redraft.topology.records import GROUP_ID, Topology
from redraft.topology.state import Command, Place, Refused, Remove, apply, topology_group_placement


def objection(
    topology: Topology, command: Command, alive: Callable[[int], bool], *, is_repair: bool = False
) -> Refused | None:
    """Return why a command should not be proposed now, None if it may be.

    That includes what the state machine would refuse according to this node's topology, so the operator gets
    that answer without a round through the log.  A split that `is_repair` may include a dead voter.
    """
    after, answer = apply(topology, command, topology.epoch + 1, release_0_3=True)
    if isinstance(answer, Refused):
        return answer
    if isinstance(command, Place):
        return _dead_target(topology, command, alive) or _lost_majority(topology, after, alive)
    if isinstance(command, Remove):
        return _lost_majority(topology, after, alive)
    if isinstance(command, CreateGroup | SplitGroup) and not is_repair:
        return _dead_initial_voter(after, alive)
    return None


def _dead_target(topology: Topology, command: Place, alive: Callable[[int], bool]) -> Refused | None:
    group = topology.group(command.group_id)
    assert group is not None
    for voter in command.voters:
        if voter not in group.voters and not alive(voter):
            return Refused(f"Node {voter} does not answer: it can be given replicas once it does.")
    return None


def _dead_initial_voter(after: Topology, alive: Callable[[int], bool]) -> Refused | None:
    for voter in after.groups[-1].voters:
        if not alive(voter):
            return Refused(f"Node {voter} does not answer: choose other nodes for the new group.")
    return None


def _lost_majority(before: Topology, after: Topology, alive: Callable[[int], bool]) -> Refused | None:
    """Refuse a change of voters unless majorities of both the old and new voters are alive (Raft §6)."""
    for at, new in edit_of(before.groups, after.groups, GROUP_ID).replaced:
        old = before.groups[at]
        if old.voters != new.voters:
            for voters, which in ((old.voters, "present"), (new.voters, "remaining")):
                refusal = _check_majority(f"group {old.group_id}", voters, which, alive)
                if refusal is not None:
                    return refusal
    old_voters, new_voters = topology_group_placement(before)[0], topology_group_placement(after)[0]
    return _check_majority("the topology group", old_voters, "present", alive) or _check_majority(
        "the topology group", new_voters, "remaining", alive
    )


def _check_majority(
    group: str, voters: Sequence[int], which: str, alive: Callable[[int], bool]
) -> Refused | None:
    living = sum(map(alive, voters))
    if 2 * living > len(voters):
        return None
    dead = ", ".join(str(voter) for voter in voters if not alive(voter))
    return Refused(
        f"Of the {which} {counted(len(voters), 'voter')} of {group} only {living} would be alive "
        f"(node {dead} does not answer), which is no majority: restart those nodes first, or add new ones "
        "with --join."
    )
