"""When a new node with `auto_join` may take the place of the member that had its address.

The new node never gets the old id: the old member is removed as an operator would remove it, and the new one
joins once the cluster has forgotten it.  So consistency does not depend on these rules.  They keep the
cluster from giving up a member that still runs, or whose directory is the only way back to a majority:

1. The member that is asked has no link to the old member.
2. The topology group, and each group of the old member, has a majority of linked voters before and after.
3. The member that is asked finds the new node when it dials that address (`joining` checks this).

The processes of a machine share a directory.  So a node that names no machine replaces all of them.
"""

from __future__ import annotations

from collections.abc import Collection

from redraft.commands.semantics import RELEASE_0_2, RELEASE_0_3
from redraft.node.transport.handshake import NodeDescriptor
from redraft.topology.change_checks import objection
from redraft.topology.machines import processes_of
from redraft.topology.records import Topology
from redraft.topology.state import Refused, Remove


def make_room(
    topology: Topology, peer: NodeDescriptor, alive: Collection[int], semantics: int
) -> Remove | Refused | None:
    """Return the removal that has to precede a node's join, or why it has to wait; None if it can join."""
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
    removal = Remove(going[0], silent if semantics >= RELEASE_0_2 else (), tuple(going[1:]))
    refusal = objection(topology, removal, alive.__contains__, release_0_3=semantics >= RELEASE_0_3)
    if refusal is not None:
        return Refused(f"Node {holder.node_id} had this address, and can't be replaced yet. {refusal.reason}")
    return removal


def being_removed(node_id: int) -> str:
    """Return what a new node is told until the cluster has forgotten the old one."""
    return (
        f"Node {node_id} is being removed to make room for the new node, but its groups are still being "
        "reconfigured."
    )
