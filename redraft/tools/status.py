"""The structure of the reply to REDRAFT STATUS, as all commands and tools decode it.

A report is one node's view.  The node knows about all replicas of the groups that it leads, but only about
its own replica of other groups.  The fields have defaults, because other releases may omit some.
"""

from __future__ import annotations

import msgspec
from msgspec import field

from redraft.base.address import Address, parse_address
from redraft.base.progress import Operation
from redraft.topology.risks import Risk


class NodeRow(msgspec.Struct):
    """A member of the cluster."""

    id: int
    hex_id: str = ""
    address: str = ""
    primary_port: int = 0
    replica_port: int = 0
    peer_port: int = 0
    alive: bool = False
    rtt_ms: float | None = None
    leaving: bool = False
    draining: bool = False
    tls_port: int = 0
    locality: str = ""
    release: str = ""
    sick: bool = False
    loading: bool = False
    disk_full: bool = False
    over_memory: bool = False
    machine: str = ""
    """The ID of the node's machine, or "" in a cluster where every machine runs a single node."""
    process: int = 0
    refuses_login: bool = False
    """Whether the node rejected the CLI's login.  Set by `merge_with_others`, not by the server."""

    def own_address(self, *, tls: bool) -> Address:
        """Return an address that reaches this specific node, rather than its machine's shared client port."""
        address = parse_address(self.address)
        if tls:
            return address._replace(port=self.tls_port)
        return address._replace(port=self.primary_port) if self.machine and self.primary_port else address


class ReplicaRow(msgspec.Struct):
    """A replica of a group, as the group's leader knows it."""

    node: int
    match_index: int = 0
    state: str = ""


class LockRow(msgspec.Struct):
    """A transaction that has locked keys of a group."""

    transaction: str
    slots: int = 0
    keys: int | None = 0
    """The number of locked keys, or None if whole slots are locked."""
    first_keys: list[str] = []
    waits_for: list[int] = []
    """The transaction's groups that have no leader."""


class ChangeStreamRow(msgspec.Struct):
    """A stream whose changes are held up in a group, or were recently dropped there."""

    stream: str
    database: int = 0
    waiting_bytes: int = 0
    wait_s: float = 0.0
    error: str = ""
    """The error of the last delivery.  Only the leader knows it."""
    overflow_age_s: float | None = None


class GroupRow(msgspec.Struct):
    """The status of a Raft group.  `leader` is 0 or None while no leader is known."""

    id: int
    slots: list[tuple[int, int]] = []
    role: str = ""
    leader: int | None = 0
    term: int = 0
    commit_index: int = 0
    applied_index: int = 0
    last_index: int = 0
    replicas: list[ReplicaRow] = []
    lease_holders: list[int] = []
    """The followers that hold a read lease.  Only the leader knows them."""
    keys: int = 0
    stored_bytes: int = 0
    snapshot_index: int = 0
    snapshot_sending: dict[int, tuple[int, int]] = {}
    """Maps each follower to (bytes received, total size) of the snapshot that this node is sending it."""
    voters: list[int] = []
    reconfiguring: bool = field(name="moving", default=False)
    dropping: bool = False
    locks: list[LockRow] = []
    change_streams: list[ChangeStreamRow] = []
    risks: list[Risk] = []
    digest_index: int = 0
    digest: str = ""
    lags: dict[int, int] | None = None
    """Maps each follower to its lag in entries, or is None if unknown.  Set by `cli.client.status_lags`."""


class MigrationRow(msgspec.Struct):
    """A migration of slots; only the node that carries it out knows its `phase` and progress."""

    id: int
    slots: list[tuple[int, int]] = []
    source: int = 0
    target: int = 0
    cancelled: bool = False
    accepted: bool = False
    phase: str = ""
    keys: int = 0
    keys_to_do: int = 0
    changed: int = 0
    bytes: int = 0
    bytes_per_s: int = 0
    remaining_s: float | None = None


class SetAsideRow(msgspec.Struct):
    """A replica that has stopped applying its log, because the next entry kept crashing its node."""

    group: int
    node: int
    entry: int
    command: str = ""
    rebuilt_from: int = 0


class RefusalRow(msgspec.Struct):
    """A state in which a node refuses a class of requests."""

    node: int
    reason: str
    text: str


class Report(msgspec.Struct):
    """One node's view of itself and its cluster."""

    node: int = 0
    hex_id: str = ""
    cluster_id: str = ""
    version: str = ""
    ready: bool = False
    nodes: list[NodeRow] = []
    groups: list[GroupRow] = []
    uptime_s: float = 0.0
    epoch: int = 0
    migrations: list[MigrationRow] = field(name="moves", default_factory=list)
    next_migration: int = field(name="next_move", default=0)
    """A number greater than the ID of every migration that the node knows of."""
    operations: list[Operation] = []
    semantics: int = 0
    upgrade: str = ""
    """While the cluster has not switched to the node's release, what operators should know and can do."""
    set_aside: list[SetAsideRow] = []
    compared_s: int | None = None
    """The time within which a majority has confirmed each of the node's replicas, if it has."""
    refusals: list[RefusalRow] = []
    topology: GroupRow | None = None
    postponed: list[str] = []
    """What the controller can't do yet, and why.  Only its own node knows."""
    home_group: int = 0
    """The group in which the slots are gathered, or 0."""
    why_together: str = ""
    read_mode: str = ""
    reads: int = 0
    local_reads: int = 0
    """How many of the `reads` that the node's replicas have answered needed no message to another node."""
    broken_links: list[tuple[int, int]] = []
    """The pairs of running nodes that can't reach each other, with the lower ID first."""
    replication: dict[str, str | int | float] = {}
    """The INFO fields that describe the cluster's role as a primary or a standby."""

    def group(self, group_id: int) -> GroupRow | None:
        return next((group for group in self.groups if group.id == group_id), None)

    def is_broken(self, one: int, other: int | None) -> bool:
        """Return whether the link between two nodes is broken."""
        return (one, other) in self.broken_links or (other, one) in self.broken_links

    def machines(self) -> list[list[NodeRow]]:
        """Return the nodes grouped by machine, and ordered by process number within each machine."""
        found: dict[str | int, list[NodeRow]] = {}
        for row in self.nodes:
            found.setdefault(row.machine or row.id, []).append(row)
        return [sorted(rows, key=lambda row: row.process) for rows in found.values()]

    def machine_of(self, node_id: int) -> list[NodeRow]:
        """Return all nodes on the given node's machine, or [] if the node is not a member."""
        return next((rows for rows in self.machines() if any(row.id == node_id for row in rows)), [])
