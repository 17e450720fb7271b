"""Random runs of transactions over three groups while nodes crash, pause, and lose their links.

Clients move elements between lists of all groups.  Every read must find all elements: one that is missing, or
there twice, was moved by half a transaction.  In the end every client has its answer and no key is locked.
"""

from __future__ import annotations

import random
from collections.abc import Sequence
from typing import Any

import pytest

from redraft.accel.scan import key_slot
from redraft.accel.words import split_request
from redraft.base.resp import encode_request
from redraft.node.node import Node
from redraft.node.runtime.context import NoClients
from redraft.replica.request import Request
from redraft.server.execution.redirects import Redirects
from redraft.simulation.world.stand_ins import bare_coordinator
from redraft.topology.state import TOPOLOGY_GROUP
from redraft.transactions.requests.outcomes import Executed, Outcome
from redraft.transactions.requests.plan import ClientCommand
from tests.support.campaign import seeds
from tests.support.node.cluster_in_memory import Cluster

STEPS = 150
ELEMENTS = 12
QUIET_MS = 60_000


class Clients(NoClients):
    """A node's clients, whose refused requests are sent again."""

    def __init__(self, node: Node) -> None:
        self.redirects = Redirects(bare_coordinator(node.api))

    @property
    def waiting(self) -> bool:
        return self.redirects.waiting

    def refused(self, request: Request, replies: list[bytes]) -> None:
        self.redirects.refused(request, replies)

    def map_changed(self) -> None:
        self.redirects.map_changed()


class ClusterWithClients(Cluster):
    """Each process of a node has clients of its own."""

    def boot(self, number: int) -> Node:
        node = super().boot(number)
        node.context.clients = Clients(node)
        return node

    def run(self, duration_ms: float, **options: Any) -> bool:
        for node in self.nodes.values():
            clients = node.context.clients
            assert isinstance(clients, Clients)
            if clients.waiting:
                clients.redirects.retry()
        return super().run(duration_ms, **options)


class Run:
    """One run."""

    def __init__(self, seed: int) -> None:
        self.rng = random.Random(seed)
        self.cluster = ClusterWithClients(size=3, groups=3, seed=seed)
        self.cluster.elect()
        group_of_slot = self.nodes[1].api.group_of_slot
        names = [b"list:%d" % number for number in range(50)]
        self.lists = [
            name for group in (1, 2, 3) for name in names if group_of_slot[key_slot(name)] == group
        ][::8]
        self.unanswered: dict[int, int] = {}
        """The node of each client that waits."""
        self.clients = self.reads = self.writes = 0
        self.write(1, [b"RPUSH", self.lists[0], *(b"%d" % number for number in range(ELEMENTS))])
        self.wait(lambda: not self.unanswered)

    @property
    def nodes(self) -> dict[int, Node]:
        return self.cluster.nodes

    def wait(self, until: Any) -> None:
        """Let time pass until something holds."""
        for _ in range(QUIET_MS // 20):
            if until():
                return
            self.cluster.run(20)
        raise AssertionError("it takes too long")

    def begin(self, node: int) -> int:
        """Return the number of a new client."""
        self.clients += 1
        self.unanswered[self.clients] = node
        return self.clients

    def write(self, node: int, *commands: Sequence[bytes]) -> None:
        """Execute commands as one transaction."""
        client = self.begin(node)

        def then(found: Outcome) -> None:
            del self.unanswered[client]
            self.writes += isinstance(found, Executed)

        requests = [ClientCommand(encode_request(words), 2) for words in commands]
        self.nodes[node].api.transactions.execute(requests, then)

    def read(self, node: int) -> None:
        """Look at all lists as of one moment."""
        client = self.begin(node)

        def then(found: Outcome) -> None:
            del self.unanswered[client]
            if isinstance(found, Executed):
                self.reads += 1
                elements = [int(element) for reply in found.replies for element in split_request(reply)]
                assert sorted(elements) == list(range(ELEMENTS))

        reads = [ClientCommand(encode_request([b"LRANGE", name, b"0", b"-1"]), 2) for name in self.lists]
        self.nodes[node].api.transactions.execute(reads, then)

    def step(self) -> None:
        """Begin something at a node, let something happen to the nodes, and let a little time pass."""
        rng, cluster = self.rng, self.cluster
        for _ in range(rng.randint(0, 3)):
            node, (one, other) = rng.choice(sorted(self.nodes)), rng.sample(self.lists, 2)
            move = [b"LMOVE", one, other, b"LEFT", b"RIGHT"]
            if rng.random() < 0.3:
                self.read(node)
            elif rng.random() < 0.5:
                self.write(node, move)
            else:
                self.write(node, move, [b"LMOVE", other, one, b"RIGHT", b"LEFT"], move)
        rng.choice(
            (self.crash, self.cut, self.pause, *[cluster.heal] * 2, *[self.restart] * 3, *[int] * 12)
        )()
        cluster.run(rng.choice((20, 20, 40, 200)))

    def crash(self) -> None:
        """Crash a node, if all run."""
        if len(self.nodes) == 3:
            victim = self.rng.choice(sorted(self.nodes))
            self.cluster.crash(victim)
            self.unanswered = {client: node for client, node in self.unanswered.items() if node != victim}

    def restart(self) -> None:
        """Let all nodes run."""
        self.cluster.paused = set()
        for number in {1, 2, 3}.difference(self.nodes):
            self.cluster.start(number)

    def cut(self) -> None:
        """Cut a link."""
        one, other = self.rng.sample((1, 2, 3), 2)
        if one in self.nodes and other in self.nodes:
            self.cluster.partition(one, other)

    def pause(self) -> None:
        """Stop a node for a while."""
        self.cluster.paused = {self.rng.choice((1, 2, 3))}

    def end(self) -> None:
        """Check that nobody waits for ever, and that nothing stays locked."""
        self.cluster.heal()
        self.restart()
        self.wait(lambda: not self.unanswered)
        keyspaces = [
            replica.applier.keyspace
            for node in self.nodes.values()
            for group, replica in node.replicas.items()
            if group != TOPOLOGY_GROUP
        ]
        self.wait(lambda: not any(keyspace.transactions.locked for keyspace in keyspaces))
        before = self.reads
        self.read(1)
        self.wait(lambda: self.reads > before)


@pytest.mark.parametrize("seed", seeds(1, 60))
@pytest.mark.slow
def test_elements_are_neither_lost_nor_doubled(seed: int) -> None:
    """Whichever node fails in the middle of moving them."""
    run = Run(seed)
    for _ in range(STEPS):
        run.step()
    run.end()
    assert run.reads > 10
    assert run.writes > 30
