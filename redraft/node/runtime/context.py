"""What the parts of a node share: its identity, its settings, its clock, and who serves its clients."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol

from redraft.base.configuration.config import Config
from redraft.commands import semantics
from redraft.node.runtime.awake import Awake
from redraft.node.runtime.clock import Clock
from redraft.node.runtime.machine_share import MachineShare
from redraft.node.runtime.measurements import Measurements
from redraft.node.runtime.pacer import Pacer
from redraft.node.runtime.request_clock import RequestClock
from redraft.node.runtime.scheduler import Scheduler
from redraft.node.transport.node_messages import Published
from redraft.replica.replica import Replica
from redraft.replica.request import Request, not_executed
from redraft.topology.role import ClusterRole


class Clients(Protocol):
    """Who serves the clients (`redraft.server`), as far as the node calls it."""

    @property
    def waiting(self) -> bool:
        """Whether refused commands wait for their slots to be served."""
        ...

    @property
    def over_memory(self) -> bool:
        """Whether no more large replies should be made, as clients have not read those that are there."""
        ...

    @property
    def held_bytes(self) -> int:
        """The memory of the clients' buffers."""
        ...

    def refused(self, request: Request, replies: list[bytes]) -> None:
        """Take back a request that ends in commands whose slots its group does not serve."""
        ...

    def map_changed(self) -> None:
        """The node has another map of slots, other users or another role."""
        ...

    def published(self, message: Published) -> int:
        """A client of another node has published a message; returns how many clients received it here."""
        ...


class NoClients:
    """Stands in until somebody serves clients."""

    waiting = False
    over_memory = False
    held_bytes = 0

    def refused(self, request: Request, replies: list[bytes]) -> None:
        """Answer that the commands were not executed: nobody sends them to another group."""
        not_executed(request, replies)

    def map_changed(self) -> None:
        """Do nothing."""

    def published(self, message: Published) -> int:  # noqa: ARG002 - there are no subscribers
        """Return 0: there are no subscribers."""
        return 0


class Transactions(Protocol):
    """Who carries out transactions over several groups (`redraft.transactions`)."""

    @property
    def idle(self) -> bool:
        """Whether it is drained and finishes no abandoned transaction."""

    @property
    def drained(self) -> bool:
        """Whether no client's commands wait there, and none has locks."""
        ...

    def review(self) -> None:
        """Finish the transactions that other nodes have abandoned."""
        ...

    def applied(self, replica: Replica, /) -> Sequence[int]:
        """A replica has applied entries; return the followers that should learn that at once."""
        ...


class NoTransactions:
    """Stands in until somebody carries them out."""

    idle = drained = True

    def review(self) -> None:
        """Do nothing."""

    def applied(self, _replica: Replica, /) -> Sequence[int]:
        """Return none: nobody waits for unlocked keys."""
        return ()


class NodeContext:
    """One node's; `config` is replaced when settings change, so read it each time."""

    __slots__ = (
        "awake",
        "checkpoints_fail",
        "clients",
        "clock",
        "config",
        "drains_writes",
        "incarnation",
        "measurements",
        "node_id",
        "now_ms",
        "pacer",
        "request_clock",
        "role",
        "scheduler",
        "semantics",
        "share",
        "started_ms",
        "stopping",
        "transactions",
    )  # fmt: skip

    def __init__(self, config: Config, node_id: int, incarnation: int, clock: Clock) -> None:
        self.config = config
        self.node_id = node_id
        self.incarnation = incarnation
        """Counts the starts of this node, so that messages of an earlier process are recognized."""
        self.clock = clock
        self.now_ms = clock.now_ms
        self.scheduler = Scheduler(clock.now_ms)
        self.request_clock = RequestClock(clock.now_ms)
        self.checkpoints_fail = False
        """Whether an engine on disk can't write (`redraft.node.hosting.checkpoints`)."""
        self.started_ms = clock.now_ms()
        self.semantics = semantics.OLDEST
        """The semantics version that the cluster uses, and so the one of new entries."""
        self.role = ClusterRole()
        self.drains_writes = False
        """Whether writes that were admitted under an older role may still be under way on this node."""
        self.stopping = False
        self.share = MachineShare(node_id, lambda: self.config)
        self.measurements = Measurements()
        self.pacer = Pacer(clock, lambda: self.config.snapshot_bytes_per_s, self.measurements.commit_times)
        self.awake = Awake()
        self.awake.on_remove.append(self.pacer.forget)
        self.clients: Clients = NoClients()
        self.transactions: Transactions = NoTransactions()

    @property
    def evicts(self) -> bool:
        """Whether a policy is in force that evicts keys."""
        return (
            self.config.maxmemory_policy != "noeviction"
            and self.semantics >= semantics.RELEASE_0_2
            and not (self.role.is_standby or self.drains_writes)
        )

    def refused(self, request: Request, replies: list[bytes]) -> None:
        """Give back a request whose group does not serve the slots of its last commands."""
        self.clients.refused(request, replies)
