"""The state that a node's components share: identity, settings, clocks and hooks into higher layers."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol

from redraft.base.configuration.config import Config
from redraft.commands import semantics
from redraft.node.runtime.awake import Awake
from redraft.node.runtime.clock import Clock
from redraft.node.runtime.cluster_time import ClusterTime
from redraft.node.runtime.machine_share import MachineShare
from redraft.node.runtime.measurements import Measurements
from redraft.node.runtime.miscounts import Miscounts
from redraft.node.runtime.overload import Overload
from redraft.node.runtime.pacer import Pacer
from redraft.node.runtime.request_clock import RequestClock
from redraft.node.runtime.scheduler import Scheduler
from redraft.node.transport.node_messages import Delegate, Published, Unlocked
from redraft.replica.replica import Replica
from redraft.replica.request import Request, not_executed
from redraft.topology.role import ClusterRole


class Clients(Protocol):
    """The calls that the node makes into the front end (`redraft.server`)."""

    @property
    def waiting(self) -> bool:
        """Whether any accepted commands have yet to be submitted, or to be answered after a redirect."""
        ...

    @property
    def over_memory(self) -> bool:
        """Whether client buffers exceed `maxmemory_clients`, so that large replies must wait."""
        ...

    @property
    def are_giving_up(self) -> bool:
        """Whether so many clients time out that new connections must wait for admission."""
        ...

    @property
    def received_bytes(self) -> int:
        """A counter of the bytes that clients have sent."""
        ...

    @property
    def held_bytes(self) -> int:
        """The memory used by connections and their buffers."""
        ...

    def refused(self, request: Request, replies: list[bytes]) -> None:
        """Redirect the last commands of a request, whose slots its group doesn't serve."""
        ...

    def map_changed(self) -> None:
        """React to a change in the slot map, the users or the cluster's role."""
        ...

    def published(self, message: Published) -> int:
        """Deliver a message published on another node, and return the number of local recipients."""
        ...


class NoClients:
    """A placeholder for the front end until it is attached to the node."""

    waiting = False
    over_memory = are_giving_up = False
    held_bytes = received_bytes = 0

    def refused(self, request: Request, replies: list[bytes]) -> None:
        """Reply that the commands weren't executed, since there is no front end to redirect them."""
        not_executed(request, replies)

    def map_changed(self) -> None:
        """Do nothing."""

    def published(self, message: Published) -> int:  # noqa: ARG002 - there are no subscribers
        return 0


class Transactions(Protocol):
    """The calls that the node makes into the transaction layer (`redraft.transactions`)."""

    @property
    def idle(self) -> bool:
        """Whether no transaction is in progress, including the recovery of abandoned transactions."""

    @property
    def drained(self) -> bool:
        """Whether no transaction of this node's clients is queued or holds locks."""
        ...

    def review(self) -> None:
        """Finish the transactions that other nodes have abandoned."""
        ...

    def applied(self, replica: Replica, /) -> Sequence[int]:
        """React to a replica's newly applied entries.

        Return the followers that need the commit index now.
        """
        ...

    def on_unlocked(self, group: int, message: Unlocked, /) -> None:
        """Wake whatever waits for locks in a group of which this node has no replica."""

    def on_delegate(self, peer: int, group: int, message: Delegate, /) -> None:
        """Run the jobs that a peer has sent under its session with a group."""


class NoTransactions:
    """A placeholder for the transaction layer until it is attached to the node."""

    idle = drained = True

    def review(self) -> None:
        """Do nothing."""

    def applied(self, _replica: Replica, /) -> Sequence[int]:
        return ()

    def on_unlocked(self, _group: int, _message: Unlocked, /) -> None:
        """Do nothing."""

    def on_delegate(self, _peer: int, _group: int, _message: Delegate, /) -> None:
        raise AssertionError("a node has its transaction layer before it leads a group")


class NodeContext:
    """The state shared by a node's components.  Don't cache `config`: changing a setting replaces it."""

    __slots__ = (
        "awake",
        "checkpoint_errno",
        "checkpoints_fail",
        "clients",
        "clock",
        "cluster_time",
        "config",
        "drains_writes",
        "incarnation",
        "measurements",
        "miscounts",
        "node_id",
        "now_ms",
        "overload",
        "pacer",
        "request_clock",
        "role",
        "scheduler",
        "semantics",
        "share",
        "started_ms",
        "stop_announced",
        "stopping",
        "transactions",
    )  # fmt: skip

    def __init__(self, config: Config, node_id: int, incarnation: int, clock: Clock) -> None:
        self.config = config
        self.node_id = node_id
        self.incarnation = incarnation
        """The number of times that this node has started, which identifies messages from before a restart."""
        self.clock = clock
        self.now_ms = clock.now_ms
        self.cluster_time = ClusterTime(clock.wall_ms() - clock.now_ms(), clock.now_ms())
        self.scheduler = Scheduler(clock.now_ms)
        self.request_clock = RequestClock(clock.now_ms)
        self.miscounts = Miscounts(clock.now_ms)
        self.checkpoint_errno = 0
        """The number of the error for which checkpoints last failed."""
        self.checkpoints_fail = False
        """Whether a disk engine is failing to write checkpoints (`redraft.node.hosting.checkpoints`)."""
        self.started_ms = clock.now_ms()
        self.semantics = semantics.FLOOR
        """The cluster's current semantics version, which new entries use."""
        self.role = ClusterRole()
        self.drains_writes = False
        """Whether writes admitted under the cluster's previous role may still be in progress on this node."""
        self.stop_announced = False
        """Whether peers are told that this node stops.  It still serves clients until it is `stopping`."""
        self.stopping = False
        self.share = MachineShare(node_id, lambda: self.config)
        self.measurements = Measurements()
        self.pacer = Pacer(clock, lambda: self.config.snapshot_bytes_per_s, self.measurements.commit_times)
        self.overload = Overload(clock)
        self.awake = Awake()
        self.awake.on_remove.append(self.pacer.forget)
        self.clients: Clients = NoClients()
        self.transactions: Transactions = NoTransactions()

    def wall_ms(self) -> float:
        """Return the cluster time, as a Unix time."""
        return self.now_ms() + self.cluster_time.offset_ms

    @property
    def evicts(self) -> bool:
        """Whether this node currently evicts keys when it exceeds `maxmemory`."""
        return self.config.maxmemory_policy != "noeviction" and not (
            self.role.is_standby or self.drains_writes
        )

    def refused(self, request: Request, replies: list[bytes]) -> None:
        """Return a request to the front end, because its group doesn't serve its last commands' slots."""
        self.clients.refused(request, replies)
