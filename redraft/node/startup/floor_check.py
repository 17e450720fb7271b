"""Keeps a node whose cluster is older than the previous release from running beside older nodes.

Such a node would write and send what they can't read (`redraft.commands.semantics.FLOOR`), and could then not
go back.  It may have been upgraded by mistake, or together with its whole cluster.  It may also just not know
that its cluster has switched, because it is new or has lost the saved version.  So it asks all members before
it opens a replica, and follows the first rule that applies:

1. If a member runs at the floor or above, the node starts.
2. If a member runs an older release, the node exits, and that release can still use its data directory.  The
   previous release counts too, because it behaves like its predecessor until the switch.
3. If most machines run this release, the node starts.
4. Otherwise it asks again.
"""

from __future__ import annotations

import logging
from collections.abc import Collection, Sequence
from typing import Final, NamedTuple

import trio

from redraft import __version__
from redraft.base.address import Address
from redraft.base.errors import DirectoryError, PeerRefusedError
from redraft.base.limits import DIAL_BACKOFF_LAST_MS
from redraft.commands.semantics import FLOOR, FLOOR_RELEASE, NEWEST
from redraft.node.startup.bootstrap import Bootstrap
from redraft.node.startup.discovery import raise_if_final
from redraft.node.startup.joining import at_either_port, describe
from redraft.node.transport.handshake import NodeDescriptor, RefusalKind, RemoteRefusalError
from redraft.node.transport.peers import Peers
from redraft.topology.machines import by_machine
from redraft.topology.records import Topology

ADVICE: Final = (
    f"Either start this node with the others' release, upgrade all nodes to {FLOOR_RELEASE} and wait for the "
    f"switch, or stop all nodes and then start them with {__version__}."
)

log = logging.getLogger("redraft.node")


class _Answers(NamedTuple):
    members: list[NodeDescriptor]
    errors: dict[Address, OSError | PeerRefusedError]


async def await_floor(bootstrap: Bootstrap, peers: Peers, moved: Sequence[Address]) -> None:
    """Wait until the node may run.  Raises DirectoryError, or the error for a final refusal.

    `moved` has further addresses to ask, at which members may be now.
    """
    own, logged = bootstrap.descriptor(), ""
    while bootstrap.is_below_floor:
        listed = [Address(each.host, each.client_port, each.peer_port) for each in bootstrap.members()]
        others = {each for each in (*listed, *moved) if each.client != own.address}
        members, errors = await _ask_all(peers, others, own.cluster_id)
        for error in errors.values():
            raise_if_final(error)
        if any([await _runs_at_floor(peers, each) for each in members]):
            break
        if older := [each for each in members if each.semantics < NEWEST]:
            raise DirectoryError(
                f"The cluster hasn't switched to release {FLOOR_RELEASE}, so {__version__} can't run beside "
                f"{older[0].address}, which runs {older[0].software}. The data is unchanged. {ADVICE}"
            )
        if _are_most_machines(bootstrap.known_members.topology, {each.hex_id for each in (own, *members)}):
            break
        missing = "; ".join(sorted({f"{at.client}: {describe(error)}" for at, error in errors.items()}))
        if missing != logged:
            log.warning(
                "the cluster hasn't switched to %s, so this node waits until most nodes run %s (%s). %s",
                *(FLOOR_RELEASE, __version__, missing, ADVICE),
            )
            logged = missing
        await trio.sleep(DIAL_BACKOFF_LAST_MS / 1000)
    bootstrap.has_passed_floor = True


async def _ask_all(peers: Peers, addresses: Collection[Address], cluster_id: str) -> _Answers:
    answers = _Answers([], {})

    async def ask(address: Address) -> None:
        try:
            peer = await at_either_port(peers.identify, address)
        except (OSError, PeerRefusedError) as error:
            answers.errors[address] = error
        else:
            if peer.cluster_id == cluster_id:
                answers.members.append(peer)

    async with trio.open_nursery() as nursery:
        for address in addresses:
            nursery.start_soon(ask, address)
    return answers


async def _runs_at_floor(peers: Peers, member: NodeDescriptor) -> bool:
    if member.semantics != FLOOR:
        return member.cluster_semantics >= FLOOR
    # Release 0.9 doesn't state its cluster's version, but refuses a node that claims an older one.
    try:
        await peers.identify(member.host, member.peer_port, semantics=FLOOR - 1)
    except (OSError, PeerRefusedError) as error:
        return isinstance(error, RemoteRefusalError) and error.kind == RefusalKind.VERSION
    return False


def _are_most_machines(topology: Topology, hex_ids: Collection[str]) -> bool:
    machines = by_machine(topology.nodes).values()
    return 2 * sum(any(each.hex_id in hex_ids for each in nodes) for nodes in machines) > len(machines)
