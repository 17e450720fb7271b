"""Decides when a node with `auto_join` discards its identity and rejoins as a new node.

A node rejoins if its directory was restored from an older copy, or if its removal began before it started.  A
node that is removed while running as a full member stops instead, because the removal was deliberate, and
rejoins at its next start.  The old files are moved aside (`DataDirectory.retire`), and deleted once the
cluster has admitted the new node.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from typing import TYPE_CHECKING, Final

import trio

from redraft.base.configuration.config import Config
from redraft.base.errors import RedraftError, RemovedError, reason_of
from redraft.node.startup.data_directory import DataDirectory, explaining_errors
from redraft.node.startup.joining import change_topology
from redraft.node.transport.handshake import Refusal, RefusalKind, RemoteRefusalError
from redraft.topology.state import Forget

if TYPE_CHECKING:
    from redraft.node.node import Node

POLL_S: Final = 0.05
ASK_EPOCH: Final = Forget(0)
"""A topology command that only returns the current epoch.  It has no effect, because there is no node 0."""

log = logging.getLogger("redraft.node")


class RetiredError(RedraftError):
    """A supervised process has moved its old data aside, and must be restarted to join as a new node."""

    exit_code = 0


class Rejoining:
    """Tracks a node's membership during one run, to decide whether it should rejoin after an error."""

    def __init__(self, config: Config) -> None:
        self._config = config
        self._was_full_member = False

    @contextmanager
    def open_directory(self) -> Iterator[DataDirectory]:
        """Open the node's data directory.

        With `auto_join`, raise an error if the directory is marked as an older copy or its node was removed.
        """
        with closing(DataDirectory.open(self._config.dir)) as directory:
            if self._config.auto_join:
                self._check(directory)
            yield directory

    @staticmethod
    def _check(directory: DataDirectory) -> None:
        identity, topology = directory.identity, directory.topology
        if identity.is_older_copy:
            raise RemoteRefusalError(Refusal(RefusalKind.OLDER_COPY, "It was restored from an older copy."))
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
        else:
            return False
        with closing(DataDirectory.open(config.dir)) as directory, explaining_errors(config.dir):
            kept = directory.retire()
        log.warning("this node %s: its files are now in %s, and it joins as a new node", what, kept)
        return True
