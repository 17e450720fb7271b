"""`Cluster` and `Node`: a test cluster whose nodes are linked by a network that can be partitioned."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import ExitStack
from types import TracebackType
from typing import Any, Final, Self

from redraft.base.configuration.config_loader import load_config
from redraft.cli.serve.local_directory import LISTENERS
from redraft.testing._logs import shown_on_failure
from redraft.testing._network import RELAYED_NODE, Network
from redraft.testing._node import HOST, BaseNode, hold_ports, wait_for
from redraft.testing._settings import checked_settings
from redraft.testing._workspace import temporary_workspace

SIZE_MAX: Final = 9
"""The largest test cluster.  Each ordered pair of nodes needs a relay in the test's own process."""
DEFAULTS: Final = {"controller": "no"}
"""The default settings of a test cluster.

The controller is off, so that leaders and slots don't move during a test.
"""


class Node(BaseNode):
    """A node of a test cluster.  Only `Cluster` creates instances."""

    def __init__(self, cluster: Cluster, settings: Mapping[str, str]) -> None:
        super().__init__(settings)
        self._cluster = cluster
        self._is_cut_off = False

    def restart(self) -> None:
        """Start the node again with its ports and data, and return when it answers.

        If it is still running, it is killed first.  This does not wait for a quorum, so that a test can bring
        several nodes back one by one; `Cluster.wait_ready` does.
        """
        self.kill()
        self._process.start()
        wait_for([self], self._status, "the node answers")

    def cut_off(self) -> None:
        """Partition this node from its peers by holding back their traffic.  Clients can still reach it."""
        self._check_in_use()
        self._is_cut_off = True
        self._cluster._update_network()

    def reconnect(self) -> None:
        """Heal the partition made by `cut_off`, and deliver the traffic that was held back."""
        self._check_in_use()
        self._is_cut_off = False
        self._cluster._update_network()

    @property
    def _is_healthy(self) -> bool:
        return self._process.running and not (self._is_paused or self._is_cut_off)


class Cluster:
    """A cluster of `size` nodes on free ports and in a temporary directory, which runs inside a `with` block.

    `settings` apply to all nodes, and use the names and values of docs/reference/configuration.md.  Invalid
    settings raise ValueError.  Entering the block waits until all nodes accept writes, or raises NodeError.

    A node is *healthy* unless it was killed, paused or cut off.
    """

    def __init__(self, *, size: int = 3, settings: Mapping[str, object] | None = None) -> None:
        if not 1 <= size <= SIZE_MAX:
            raise ValueError(f"A Cluster has 1 to {SIZE_MAX} nodes, not {size}.")
        self._settings = DEFAULTS | checked_settings(settings)
        for name in self._settings.keys() & LISTENERS:
            raise ValueError(f"The setting {name} can't be passed to a Cluster: its nodes can't share it.")
        self._nodes = tuple(Node(self, self._settings) for _ in range(size))
        self._network: Network | None = None
        self._resources = ExitStack()

    def __enter__(self) -> Self:
        if self._nodes[0]._attached is not None:
            raise RuntimeError("This Cluster is already running.")
        with ExitStack() as resources:
            workspace = resources.enter_context(temporary_workspace())
            ports = sorted(hold_ports(resources) for _ in self._nodes)  # Node IDs are assigned in port order.
            self._network = resources.enter_context(Network(HOST, len(ports)).running())
            for number, node in enumerate(self._nodes):
                flags = ("--cluster", self._network.members(number, ports))
                node._is_cut_off = False
                resources.enter_context(node._started(workspace, ports[number], RELAYED_NODE, flags))
            if not load_config(self._settings).controller:
                wait_for(self._nodes, self._leaders_stay, "each group has the leader that it will keep")
            self.wait_ready()
            resources.enter_context(shown_on_failure(lambda: [node._process for node in self._nodes]))
            self._resources = resources.pop_all()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._resources.__exit__(kind, error, trace)

    @property
    def nodes(self) -> tuple[Node, ...]:
        """All nodes, in the order of their ids.  Each of them serves every key."""
        return self._nodes

    def leader_of(self, key: str | bytes) -> Node:
        """Return the healthy node that leads the key's group, waiting for an election if there is none.

        Raises NodeError if none is elected in time.
        """
        healthy = self._healthy()

        def find() -> Node | None:
            with healthy[0]._connect() as client:
                slot = client.call("CLUSTER", "KEYSLOT", key)
            # A leader that was paused or partitioned may not know of its successor, whose term is higher.
            views = [(_group_of(slot, node._status()), node) for node in healthy]
            newest = max(group["term"] for group, _ in views)
            leaders = (node for group, node in views if (group["role"], group["term"]) == ("leader", newest))
            return next(leaders, None)

        return wait_for(healthy, find, f"a healthy node leads the group of {key!r}")

    def wait_ready(self) -> None:
        """Return when every healthy node can serve every key; raises NodeError if that takes too long."""
        healthy = self._healthy()
        wait_for(healthy, lambda: all(node._serves() for node in healthy), "the healthy nodes accept writes")

    def _healthy(self) -> list[Node]:
        healthy = [node for node in self._nodes if node._is_healthy]
        if not healthy:
            raise RuntimeError("No node is healthy: restart, resume or reconnect some first.")
        return healthy

    def _leaders_stay(self) -> bool:
        return all(led_by_first_voters(node._status()) for node in self._nodes)

    def _update_network(self) -> None:
        network = self._network
        assert network is not None
        cut_off = [number for number, node in enumerate(self._nodes) if node._is_cut_off]
        network.cut_only(*(pair for number in cut_off for pair in network.isolating(number)))


def led_by_first_voters(status: Mapping[str, Any]) -> bool:
    """Return whether a status report shows every group led by its preferred leader, the first voter."""
    return all(group["leader"] == group["voters"][0] for group in status["groups"])


def _group_of(slot: int, status: Mapping[str, Any]) -> Any:
    return next(each for each in status["groups"] if any(low <= slot <= high for low, high in each["slots"]))
