"""The network of `redraft.testing`, which can be cut, between the nodes of `harness.Cluster`."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from redraft.testing import _network
from redraft.testing._network import RELAYED_NODE, Pair
from tests.support.cluster.harness import Command, redraft_command
from tests.support.cluster.ports import HOST

__all__ = ["Network", "Pair"]


class Network(_network.Network):
    """Relays between `size` nodes on this process's loopback address."""

    def __init__(self, size: int) -> None:
        super().__init__(HOST, size)

    def cut(self, *pairs: Pair) -> None:
        """Cut more pairs."""
        self.cut_only(*self.cut_pairs, *pairs)

    def heal(self) -> None:
        """Let everything through, what was held back first."""
        self.cut_only()

    def command(self, *flags: str) -> Command:
        """Return how to start a node whose peers are reached through the relays."""
        plain = redraft_command(*flags)

        def command(number: int, ports: Sequence[int], directory: Path) -> list[str]:
            line = plain(number, ports, directory)
            line[line.index("--cluster") + 1] = self.members(number, ports)
            line[line.index("-m") + 1] = RELAYED_NODE
            return line

        return command
