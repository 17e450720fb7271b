"""Contacts the listed nodes repeatedly until this node is a member of a cluster.

The transport performs the handshakes, and `stages` draws the conclusions.  A node with `auto_join` also asks
to join whenever a contact turns out to be a member, and keeps retrying unless a rejection is permanent.
"""

from __future__ import annotations

import logging
import random
from collections.abc import Awaitable, Callable
from typing import Final

import trio

from redraft.base.address import Address
from redraft.base.errors import PeerRefusedError, RemovedError, ShareTooLargeError
from redraft.base.limits import DIAL_BACKOFF_FIRST_MS, DIAL_BACKOFF_LAST_MS
from redraft.base.wiring import unwired
from redraft.node.startup.bootstrap import Bootstrap
from redraft.node.startup.initial_cluster import InitialCluster
from redraft.node.startup.joining import ask_to_join, describe
from redraft.node.startup.stages import Share
from redraft.node.transport.handshake import BootstrapStage, RefusalKind, RemoteRefusalError
from redraft.node.transport.peers import INTRODUCE_AGAIN_S, Peers

WAITING_LOG_MS: Final = 2000
"""How long a starting node waits before it logs which nodes are missing."""
LISTEN_S: Final = INTRODUCE_AGAIN_S + 1.0
"""How long a node with `auto_join` listens for an existing cluster before it bootstraps a new one.

This exceeds the interval at which members redial a missing node.
"""
MEMBERS_ASKED_MAX: Final = 3
"""The number of members that a node with `auto_join` asks for admission in one round."""

LOST_DATA: Final = (RefusalKind.WIPED, RefusalKind.OLDER_COPY)
BY_A_MEMBER: Final = (RefusalKind.WIPED, RefusalKind.CLUSTER)

LoadBackup = Callable[[Share], Awaitable[str]]
"""A function that loads a founder's groups from a backup, and returns the label of their data."""
_Failures = dict[Address, OSError | PeerRefusedError]

log = logging.getLogger("redraft.node")


async def form_cluster(bootstrap: Bootstrap, peers: Peers, load: LoadBackup = unwired) -> InitialCluster:
    """Wait until the listed nodes have formed a cluster, and return its founding members and settings.

    Raises PeerRefusedError if the cluster knows that this node has lost data.
    """
    rounds = _Rounds()
    while not bootstrap.is_formed:
        changed = peers.stage_changed()
        if (failures := await _introduce_to_all(bootstrap, peers)) is None:
            continue
        for error in failures.values():
            if _kind(error) in LOST_DATA:
                raise error
        if not await _load_if_due(bootstrap, load) and not bootstrap.is_formed:
            await rounds.pause(changed, _missing(failures) or bootstrap.stages.disagreement)
    return _result(bootstrap)


async def find_cluster(
    bootstrap: Bootstrap, peers: Peers, member: Address | None, load: LoadBackup = unwired
) -> InitialCluster:
    """Implement `auto_join`: keep an existing membership, or else join a cluster, or else bootstrap one.

    `member` is the address in the `join` setting, if any.  Raises RemovedError if this node was removed, and
    PeerRefusedError if its directory was restored from an older copy or it lacks the password.
    """
    rounds, stages = _Rounds(), bootstrap.stages
    listens_until = trio.current_time() + LISTEN_S
    while not bootstrap.is_formed:
        changed = peers.stage_changed()
        if trio.current_time() >= listens_until:
            stages.end_listening()
        if (failures := await _introduce_to_all(bootstrap, peers)) is None:
            continue
        for address, error in failures.items():
            raise_if_final(error)
            if kind := _kind(error):
                stages.refused_by(address, kind)
        members = [
            address
            for address, error in failures.items()
            if _kind(error) in BY_A_MEMBER and stages.is_given(address.client)
        ]
        refusal = await _join_any(bootstrap, peers, [member] if member else members)
        if not await _load_if_due(bootstrap, load) and not bootstrap.is_formed:
            await rounds.pause(changed, refusal or _why_waiting(bootstrap, failures))
    return _result(bootstrap)


async def _load_if_due(bootstrap: Bootstrap, load: LoadBackup) -> bool:
    """Load this founder's share of the backup if it is time to, and return whether it was."""
    if (share := bootstrap.stages.begin_load()) is None:
        return False
    try:
        bootstrap.stages.loaded(await load(share))
    except ShareTooLargeError:
        if not bootstrap.stages.ask_for_equal_shares():
            raise
        log.warning(
            "this node's part of its zone's keys exceeds maxmemory: restoring without regard to localities, "
            "so the cluster may not survive the loss of a zone"
        )
    return True


class _Rounds:
    """Backs off between rounds of discovery, and logs what the node is waiting for."""

    def __init__(self) -> None:
        self._backoff_ms = DIAL_BACKOFF_FIRST_MS
        self._logs_from = trio.current_time() + WAITING_LOG_MS / 1000
        self._logged = ""

    async def pause(self, changed: trio.Event, reason: str) -> None:
        if reason and reason != self._logged and trio.current_time() > self._logs_from:
            log.info("%s", reason)
            self._logged = reason
        with trio.move_on_after(self._backoff_ms / 1000):
            await changed.wait()
        longer_ms = min(2 * self._backoff_ms, DIAL_BACKOFF_LAST_MS)
        self._backoff_ms = DIAL_BACKOFF_FIRST_MS if changed.is_set() else longer_ms


async def _introduce_to_all(bootstrap: Bootstrap, peers: Peers) -> _Failures | None:
    """Contact all nodes concurrently, and return the errors of those that were unreachable or refused.

    Return None if this node's identity or stage has changed meanwhile, which outdates the refusals.
    """
    failures: _Failures = {}
    introduced = bootstrap.descriptor()

    async def contact(address: Address) -> None:
        try:
            await peers.introduce(address)
        except (OSError, PeerRefusedError) as error:
            failures[address] = error

    async with trio.open_nursery() as nursery:
        for address in bootstrap.stages.contacts:
            nursery.start_soon(contact, address)
    now = bootstrap.descriptor()
    return failures if (now.hex_id, now.stage) == (introduced.hex_id, introduced.stage) else None


async def _join_any(bootstrap: Bootstrap, peers: Peers, members: list[Address]) -> str:
    """Ask a few random members in turn to admit this node.  Returns a reason for any failure, or ""."""
    reasons: list[str] = []
    for member in random.sample(members, min(len(members), MEMBERS_ASKED_MAX)):
        if bootstrap.stage != BootstrapStage.NEW:
            break
        try:
            await ask_to_join(bootstrap, peers, member)
        except (OSError, PeerRefusedError) as error:
            raise_if_final(error)
            reasons.append(describe(error))
    return f"waiting to join: {min(reasons)}" if reasons else ""


def _kind(error: Exception) -> str:
    return error.kind if isinstance(error, RemoteRefusalError) else ""


def raise_if_final(error: Exception) -> None:
    """Raise an error if a peer's refusal means that this node can't go on."""
    if _kind(error) == RefusalKind.REMOVED:
        raise RemovedError(str(error))
    if _kind(error) in (RefusalKind.OLDER_COPY, RefusalKind.PASSWORD):
        raise error


def _missing(failures: _Failures) -> str:
    names = ", ".join(sorted(each.client for each in failures))
    return names and f"waiting for {names}: all nodes in --cluster are needed to form the cluster"


def _why_waiting(bootstrap: Bootstrap, failures: _Failures) -> str:
    stages = bootstrap.stages
    if bootstrap.is_joining:
        return (
            "waiting for a member to answer: this node knows that a cluster exists, so it does not bootstrap "
            "another one. If all members are waiting, `redraft recover` gets the data out of a `former-*` "
            "folder. If that cluster is gone for good, empty the data directories of all nodes with "
            "`redraft rebuild --offline`"
        )
    if stages.unlisted:
        return (
            f"waiting for {', '.join(stages.unlisted)}, which an earlier --cluster listed and which may hold "
            "a cluster's data. If they hold none, empty this node's data directory with "
            "`redraft rebuild --offline`"
        )
    return _missing(failures) or stages.disagreement


def _result(bootstrap: Bootstrap) -> InitialCluster:
    cluster = bootstrap.initial_cluster
    log.info("node %d of cluster %s", cluster.node_id, cluster.cluster_id[:12])
    return cluster
