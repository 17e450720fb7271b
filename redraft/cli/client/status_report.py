"""The reply to REDRAFT STATUS: its fields, and how to get it from one node or from all.

A report is one node's view: of a group that it leads it knows all replicas, of other groups only its own.
`merge_reports` combines several.  All fields have defaults, as other versions may leave some out.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

import msgspec
import trio
from msgspec import field

from redraft.base.address import Address, parse_address
from redraft.base.progress import Operation
from redraft.cli.client.credentials import Credentials, share_local_login
from redraft.cli.client.node_client import AccessDeniedError, NoAnswerError, fetch
from redraft.cli.client.tls_options import uses_tls
from redraft.commands.semantics import RELEASE_0_3

OTHERS_TIMEOUT_S: Final = 1.0
AT_ONCE_MAX: Final = 64
"""How many nodes a command asks at the same time."""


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
    disk_full: bool = False
    over_memory: bool = False
    machine: str = ""
    """Its id; "" in a cluster where each node is a machine of its own."""
    process: int = 0
    refuses_login: bool = False
    """Set by `merge_with_others`."""

    @property
    def client_address(self) -> Address:
        """Where the running command reaches this very node, although a machine's client port is shared."""
        address = parse_address(self.address)
        if uses_tls():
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
    """None: all keys of the slots."""
    first_keys: list[str] = []
    waits_for: list[int] = []
    """Those of its groups that have no leader."""


class GroupRow(msgspec.Struct):
    """A group; `leader` is 0 or null while none is known."""

    id: int
    slots: list[tuple[int, int]] = []
    role: str = ""
    leader: int | None = 0
    term: int = 0
    commit_index: int = 0
    applied_index: int = 0
    last_index: int = 0
    replicas: list[ReplicaRow] = []
    keys: int = 0
    stored_bytes: int = 0
    snapshot_index: int = 0
    snapshot_sending: dict[int, tuple[int, int]] = {}
    """By follower: (bytes received, size) of the snapshot that the reporting node sends."""
    voters: list[int] = []
    reconfiguring: bool = field(name="moving", default=False)
    dropping: bool = False
    locks: list[LockRow] = []
    digest_index: int = 0
    digest: str = ""
    lags: dict[int, int] | None = None
    """By follower; set by `redraft.cli.client.status_lags` where they are known."""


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
    """A replica that has stopped before an entry, because its node kept dying there."""

    group: int
    node: int
    entry: int
    command: str = ""
    rebuilt_from: int = 0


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
    """Above the ids of all migrations that the node knows of."""
    operations: list[Operation] = []
    semantics: int = 0
    set_aside: list[SetAsideRow] = []

    def group(self, group_id: int) -> GroupRow | None:
        """Return the group with that id, None if there is none."""
        return next((group for group in self.groups if group.id == group_id), None)

    def machines(self) -> list[list[NodeRow]]:
        """Return the nodes of each machine, in the order of their processes' numbers."""
        found: dict[str | int, list[NodeRow]] = {}
        for row in self.nodes:
            found.setdefault(row.machine or row.id, []).append(row)
        return [sorted(rows, key=lambda row: row.process) for rows in found.values()]

    def machine_of(self, node_id: int) -> list[NodeRow]:
        """Return the nodes of a member's machine, [] if there is no such member."""
        return next((rows for rows in self.machines() if any(row.id == node_id for row in rows)), [])

    def address_of(self, row: NodeRow, asked: Address) -> Address:
        """Return where to reach a node, given where this report came from: that may be the only way."""
        return asked if row.id == self.node and len(self.machine_of(row.id)) == 1 else row.client_address


async def fetch_report(address: Address, timeout_s: float, login: Credentials | None = None) -> Report:
    """Return the report of the node at an address; raises NoAnswerError."""
    return read_report(await fetch(address, timeout_s, "REDRAFT", "STATUS", login=login), address)


def read_report(reply: bytes, address: Address) -> Report:
    """Decode the reply to REDRAFT STATUS; raises NoAnswerError if it is not one."""
    try:
        report = msgspec.json.decode(reply, type=Report)
    except msgspec.MsgspecError as error:
        raise NoAnswerError(f"The status of {address.client} can't be read ({error}).") from None
    if report.nodes and report.nodes[0].machine:
        share_local_login(address, [row.client_address for row in report.machine_of(report.node)])
    return report


async def fetch_others(
    report: Report, rows: Iterable[NodeRow], timeout_s: float
) -> tuple[list[Report], dict[int, NoAnswerError]]:
    """Return what nodes of a report know of their own replicas, and by id why some have not answered."""
    reports: list[Report] = []
    errors: dict[int, NoAnswerError] = {}
    words = ("REDRAFT", "STATUS", "OWN") if report.semantics >= RELEASE_0_3 else ("REDRAFT", "STATUS")
    limiter = trio.CapacityLimiter(AT_ONCE_MAX)

    async def fetch_one(row: NodeRow) -> None:
        async with limiter:
            try:
                reports.append(
                    read_report(await fetch(row.client_address, timeout_s, *words), row.client_address)
                )
            except NoAnswerError as error:
                errors[row.id] = error

    async with trio.open_nursery() as nursery:
        for row in rows:
            nursery.start_soon(fetch_one, row)
    return reports, errors


async def fetch_merged_report(address: Address, timeout_s: float) -> Report:
    """Return the merged reports of the node at an address and of all nodes it knows; raises NoAnswerError."""
    return await merge_with_others(await fetch_report(address, timeout_s))


async def merge_with_others(report: Report) -> Report:
    """Merge a node's report with those of the other nodes that answer."""
    rows = [row for row in report.nodes if row.alive and row.id != report.node]
    others, errors = await fetch_others(report, rows, OTHERS_TIMEOUT_S)
    for row in rows:  # the groups of one that has not answered are shown as the first node sees them
        row.refuses_login = isinstance(errors.get(row.id), AccessDeniedError)
    return merge_reports(report, others)


def merge_reports(first: Report, others: list[Report]) -> Report:
    """Return `first` with each group as its leader reports it, each migration as its source's leader,
    and the operations of all.
    """
    groups = {group.id: group for group in first.groups}
    migrations = {migration.id: migration for migration in first.migrations}
    for report in others:
        for group in report.groups:
            known = groups.get(group.id)
            if known is None or (group.role == "leader" and group.term >= known.term):
                groups[group.id] = group
        migrations |= {each.id: each for each in report.migrations if each.phase and each.id in migrations}
    return msgspec.structs.replace(
        first,
        groups=[groups[number] for number in sorted(groups)],
        migrations=list(migrations.values()),
        operations=[each for report in (first, *others) for each in report.operations],
    )
