"""Checks that a change of the users is in force everywhere, whether or not a client logs in.

- Once a change is acknowledged, no node trusts an older version of the users.
- A node confirms only a version that it has saved.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager

from redraft.node.control.cluster_users import ClusterUsers, Edit
from redraft.node.transport.node_messages import AclVersion
from redraft.simulation.world.cluster import Cluster
from redraft.simulation.world.machine import Process
from redraft.simulation.world.patching import wrapped
from redraft.simulation.world.violations import Checker


class Logins:
    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._version = 0
        """A version of the users that an acknowledged change has reached."""
        cluster.on_turn.append(self._check)
        cluster.on_message.append(self._sent)

    def watching(self) -> AbstractContextManager[None]:
        return wrapped(ClusterUsers, change=self._change)

    def _change(self, change: Callable[..., None], users: ClusterUsers, edit: Edit) -> None:
        version = users.acl.version + 1
        change(users, edit)
        self._version = max(self._version, version)
        for process in self._cluster.processes:
            self._check(process)

    def _sent(self, sender: int, _receiver: int, _group: int, message: object) -> None:
        if type(message) is AclVersion:
            saved = self._cluster.machines[sender].metadata.topology
            is_saved = saved is not None and saved.acl.version >= message.version
            Checker.REPLIES.require(is_saved, f"node {sender} confirms users that it has not saved")

    def _check(self, process: Process) -> None:
        if self._version and (users := process.node.users).acl.version < self._version:
            Checker.REPLIES.require(
                not users.is_current(b"anybody"), f"node {process.number} still trusts outdated users"
            )
