"""Decides when a node with `auto_join` discards its identity and rejoins as a new node.

A node whose log is damaged, or whose directory was restored from an older copy, may have forgotten entries
and votes.  It must never vote under its id again, so it rejoins if its groups can do without it.  Otherwise,
and without `auto_join`, it exits and says how to go on.

A node also rejoins if its removal began before it started.  One that is removed while running as a full
member stops instead, because the removal was deliberate, and rejoins at its next start.  The old files are
moved aside (`DataDirectory.retire`), and deleted once the cluster has admitted the new node.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Final

import trio

from redraft.base.configuration.config import Config
from redraft.base.errors import CorruptionError, RedraftError, RemovedError, reason_of
from redraft.node.startup.data_directory import DataDirectory, explaining_errors
from redraft.node.startup.initial_cluster import known_members_of
from redraft.node.startup.joining import change_topology
from redraft.node.startup.set_aside import is_movable
from redraft.node.transport.handshake import BootstrapStage, RefusalKind, RemoteRefusalError
from redraft.raft.configuration import Configuration
from redraft.topology.machines import processes_of
from redraft.topology.records import Topology
from redraft.topology.state import Forget, topology_group_placement

if TYPE_CHECKING:
    from redraft.node.node import Node

POLL_S: Final = 0.05
ASK_EPOCH: Final = Forget(0)
"""A topology command that only returns the current epoch.  It has no effect, because there is no node 0."""

log = logging.getLogger("redraft.node")


class RetiredError(RedraftError):
    """A supervised process has moved its old data aside, and must be restarted to join as a new node."""

    exit_code = 0


class ReplaceableError(CorruptionError):
    """A node has lost a part of its state, and other nodes can give a new node all of it."""

    def __init__(self, what: str, path: Path) -> None:
        super().__init__(
            f"{what}. This node may lack votes and writes that it has acknowledged: run `redraft rebuild` on "
            f"{path}, and start the node with --join to copy the data from its peers."
        )
        self.what = what


def lost_state(directory: DataDirectory, what: str, *, can_go_on: bool) -> CorruptionError:
    """Return the error that says how to go on.  `can_go_on` means that the rest of the data can be opened."""
    if directory.identity.stage != BootstrapStage.FORMED:
        return CorruptionError(f"{what}: put the right files back, or run `redraft rebuild --offline`.")
    if _is_replaceable(known_members_of(directory).topology, directory.identity.member_id):
        return ReplaceableError(what, directory.path)
    way_on = (
        " To go on with what is left, run `redraft recover --accept-loss` on the node with the most data."
    )
    return CorruptionError(
        f"{what}. Acknowledged writes may be missing, and too few other nodes have this node's groups to "
        f"rebuild it: put the right files back, or restore a backup.{way_on * can_go_on}"
    )


def _is_replaceable(topology: Topology, node_id: int) -> bool:
    """Return whether all groups have a majority without a node.  Process 0 takes its machine with it."""
    machine = [each.node_id for each in processes_of(topology, node_id)]
    going = set(machine) if machine[:1] == [node_id] else {node_id}
    electorates = [topology_group_placement(topology)[0], *(each.voters for each in topology.groups)]
    return all(Configuration(voters).is_quorum(set(voters) - going) for voters in electorates)


class Rejoining:
    """Tracks a node's membership during one run, to decide whether it should rejoin after an error."""

    def __init__(self, config: Config) -> None:
        self._config = config
        self._was_full_member = False

    @contextmanager
    def open_directory(self) -> Iterator[DataDirectory]:
        """Open the node's data directory.

        Raise an error if the directory is an older copy, or with `auto_join` if its node was removed.
        """
        with closing(DataDirectory.open(self._config.dir)) as directory:
            if directory.identity.is_older_copy:
                what = f"Data directory {directory.path} was restored from an older copy, wholly or in part"
                raise lost_state(directory, what, can_go_on=True)
            if self._config.auto_join:
                self._check(directory)
            yield directory

    @staticmethod
    def _check(directory: DataDirectory) -> None:
        identity, topology = directory.identity, directory.topology
        if identity.member_id and topology is not None and topology.was_removed(identity.member_id):
            raise RemovedError(f"Node {identity.member_id} was removed from the cluster.")

    async def watch(self, node: Node, wake: Callable[[], None]) -> None:
        """Record whether the node is a member that is not being removed.

        The local topology may be stale, so first wait until it has reached the cluster's current epoch.
        """
        reply = b""
        while not reply.startswith(b":"):
            await trio.sleep(POLL_S)
            reply = await change_topology(node.requests.submit, wake, ASK_EPOCH)
        while node.topology.current.epoch < int(reply[1:]):  # noqa: ASYNC110 - no event tells of it
            await trio.sleep(POLL_S)
        own = node.topology.current.node(node.context.node_id)
        self._was_full_member = own is not None and not own.leaving

    def retire_after(self, error: Exception) -> bool:
        """Return whether the node should rejoin after an error, and if so move its files aside.

        Raises DirectoryError.
        """
        config, reason = self._config, reason_of(error)
        if not config.auto_join:
            return False
        if isinstance(reason, RemovedError) and not (self._was_full_member or config.is_surplus):
            what = "was removed from the cluster"
        elif isinstance(reason, RemoteRefusalError) and reason.kind == RefusalKind.OLDER_COPY:
            what = "was restored from an older copy"
        elif isinstance(reason, ReplaceableError):
            what = f"has lost data ({reason.what})"
        else:
            return False
        with closing(DataDirectory.open(config.dir)) as directory, explaining_errors(config.dir):
            if isinstance(reason, ReplaceableError) and not is_movable(directory.path):
                return False
            kept = directory.retire()
        log.warning("this node %s: its files are now in %s, and it joins as a new node", what, kept)
        return True
