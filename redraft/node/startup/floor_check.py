"""Keeps a node whose cluster is older than the previous release from running beside older nodes.

Such a node would write and send what they can't read (`redraft.commands.semantics.FLOOR`), and could then not
go back.  It may have been upgraded by mistake, or together with its whole cluster.  To find out which, it
asks all members for their release before it opens a replica.  Until then, its old release can still use the
data directory.

A member that runs the previous release counts as older too.  The cluster hasn't switched to that release, so
the member still behaves like its predecessor.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence
from typing import Final

import trio

from redraft import __version__
from redraft.base.address import Address
from redraft.base.errors import DirectoryError, PeerRefusedError
from redraft.base.limits import DIAL_BACKOFF_LAST_MS
from redraft.commands.semantics import FLOOR, FLOOR_RELEASE, NEWEST
from redraft.node.startup.data_directory import DataDirectory
from redraft.node.startup.joining import describe
from redraft.node.startup.known_members import KnownMembers
from redraft.node.transport.handshake import NodeDescriptor, RemoteRefusalError
from redraft.node.transport.peers import FINAL_REFUSALS, Peers

ADVICE: Final = (
    f"Either start this node with its previous release again, upgrade all nodes to {FLOOR_RELEASE} and wait "
    f"for the switch, or stop all nodes and then start them with {__version__}."
)

_Answers = dict[Address, NodeDescriptor | OSError | PeerRefusedError]

log = logging.getLogger("redraft.node")


def is_below_floor(directory: DataDirectory) -> bool:
    """Return whether a directory belongs to a cluster that hasn't switched to the previous release."""
    identity = directory.identity
    return bool(identity.cluster_id) and max(directory.semantics, identity.founding_semantics) < FLOOR


async def await_upgraded_majority(
    directory: DataDirectory, members: KnownMembers, peers: Peers, configured: Sequence[Address]
) -> None:
    """Wait until most members run this release.  Raises DirectoryError if one runs an older release.

    The `configured` addresses are asked too, because members may have moved.
    """
    own, logged = directory.identity, ""
    while True:
        listed = [Address(each.host, each.client_port, each.peer_port) for each in members.members()]
        answers = await _identify_all(
            peers, [each for each in (*listed, *configured) if each.client != own.address]
        )
        found = [each for each in answers.values() if isinstance(each, NodeDescriptor)]
        found = [each for each in found if each.cluster_id == own.cluster_id]
        if older := [each for each in found if each.semantics < NEWEST]:
            raise DirectoryError(
                f"The cluster of {directory.path} hasn't switched to release {FLOOR_RELEASE}, so "
                f"{__version__} can't run beside {older[0].address}, which runs {older[0].software}. The "
                f"data is unchanged. {ADVICE}"
            )
        errors = {address: each for address, each in answers.items() if isinstance(each, Exception)}
        if any(
            isinstance(each, RemoteRefusalError) and each.kind in FINAL_REFUSALS for each in errors.values()
        ):
            return  # The links will get the same refusal, and act on it.
        if 2 * len({own.hex_id, *(each.hex_id for each in found)}) > len(members.topology.nodes):
            return
        missing = "; ".join(sorted({f"{at.client}: {describe(error)}" for at, error in errors.items()}))
        if missing != logged:
            log.warning(
                "the cluster hasn't switched to %s, so this node waits until most nodes run %s (%s). %s",
                *(FLOOR_RELEASE, __version__, missing, ADVICE),
            )
            logged = missing
        await trio.sleep(DIAL_BACKOFF_LAST_MS / 1000)


async def _identify_all(peers: Peers, addresses: Sequence[Address]) -> _Answers:
    answers: _Answers = {}

    async def identify(address: Address) -> None:
        try:
            answers[address] = await peers.identify(address.host, address.peer_port)
        except (OSError, PeerRefusedError) as error:
            answers[address] = error

    async with trio.open_nursery() as nursery:
        for address in set(addresses):
            nursery.start_soon(identify, address)
    return answers
