"""Decides when a new node with `auto_join` may replace the member that had its address.

The new node never inherits the old id.  The old member is removed just as an operator would remove it, and
the new node joins afterward, so consistency doesn't depend on these rules.  They prevent the removal of a
member that is still running, or whose data is needed to regain a majority:

1. The member that handles the join has no link to the old member.
2. The topology group, and each group of the old member, has a majority of connected voters before and after.
3. The member that handles the join reaches the new node when it dials that address (checked in `joining`).

The processes of a machine share a directory, so a new node that names no machine replaces all of them.
"""

from __future__ import annotations

from collections.abc import Collection

from redraft.node.transport.handshake import NodeDescriptor
from redraft.topology.change_checks import objection
from redraft.topology.machines import processes_of
from redraft.topology.records import Topology
from redraft.topology.state import Refused, Remove


def make_room(topology: Topology, peer: NodeDescriptor, alive: Collection[int]) -> Remove | Refused | None:
    """Return the removal that must precede a node's join, a reason to wait, or None if it can join now."""
    holder = next((each for each in topology.nodes if each.address == peer.address), None)
    if holder is None or any(each.hex_id == peer.hex_id for each in topology.nodes):
        return None
    old = [holder] if peer.machine else processes_of(topology, holder.node_id)
    if running := [each for each in old if each.node_id in alive]:
        return Refused(
            f"Node {running[0].node_id} is still connected at {running[0].address}, so it is not replaced: "
            "if it is running, give the new node another address."
        )
    going = [each.node_id for each in old if not each.leaving]
    if not going:
        return Refused(being_removed(holder.node_id))
    silent = tuple(each.node_id for each in topology.nodes if each.node_id not in alive)
    removal = Remove(going[0], silent, tuple(going[1:]))
    refusal = objection(topology, removal, alive.__contains__)
    if refusal is not None:
        return Refused(f"Node {holder.node_id} had this address, and can't be replaced yet. {refusal.reason}")
    return removal


def being_removed(node_id: int) -> str:
    """Return the message for a joining node that must wait until its predecessor has been removed."""
    return (
        f"Node {node_id} is being removed to make room for the new node, but its groups are still being "
        "reconfigured."
    )
