"""Gets the status report (`tools.status`) of one node, or of all nodes merged."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

import msgspec
import trio

from redraft.base.address import Address
from redraft.cli.client.credentials import Credentials, share_local_login
from redraft.cli.client.node_client import AccessDeniedError, NoAnswerError, fetch
from redraft.cli.client.tls_options import uses_tls
from redraft.tools.status import NodeRow, Report

OTHERS_TIMEOUT_S: Final = 1.0
CONCURRENT_QUERIES_MAX: Final = 64
"""The number of nodes that a CLI command queries concurrently."""


def client_address(row: NodeRow) -> Address:
    """Return a node's client address, with the TLS port if the running command uses TLS."""
    return row.own_address(tls=uses_tls())


def address_of(report: Report, row: NodeRow, asked: Address) -> Address:
    """Return the address at which to reach a node.

    For the reporting node, prefer the address already used (`asked`), which may be the only reachable one.
    """
    return asked if row.id == report.node and len(report.machine_of(row.id)) == 1 else client_address(row)


async def fetch_report(address: Address, timeout_s: float, login: Credentials | None = None) -> Report:
    """Return the report of the node at an address; raises NoAnswerError."""
    return read_report(await fetch(address, timeout_s, "REDRAFT", "STATUS", login=login), address)


def read_report(reply: bytes, address: Address) -> Report:
    """Decode the reply to REDRAFT STATUS.  Raises NoAnswerError if the reply is malformed."""
    try:
        report = msgspec.json.decode(reply, type=Report)
    except msgspec.MsgspecError as error:
        raise NoAnswerError(f"The status of {address.client} can't be read ({error}).") from None
    if report.nodes and report.nodes[0].machine:
        share_local_login(address, [client_address(row) for row in report.machine_of(report.node)])
    return report


async def fetch_others(
    rows: Iterable[NodeRow], timeout_s: float
) -> tuple[list[Report], dict[int, NoAnswerError]]:
    """Ask the given nodes about their own replicas.  Return the reports, and any errors by node ID."""
    reports: list[Report] = []
    errors: dict[int, NoAnswerError] = {}
    limiter = trio.CapacityLimiter(CONCURRENT_QUERIES_MAX)

    async def fetch_one(row: NodeRow) -> None:
        async with limiter:
            try:
                reply = await fetch(address := client_address(row), timeout_s, "REDRAFT", "STATUS", "OWN")
                reports.append(read_report(reply, address))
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
    others, errors = await fetch_others(rows, OTHERS_TIMEOUT_S)
    for row in rows:  # Groups whose leader didn't respond are shown as the first node sees them.
        row.refuses_login = isinstance(errors.get(row.id), AccessDeniedError)
    return merge_reports(report, others)


def merge_reports(first: Report, others: list[Report]) -> Report:
    """Combine the status reports of several nodes, starting from `first`.

    Each group is taken from its leader's report, and each migration from that of the source group's leader.
    The transfers, the long-running operations, the refusals and the reads of all nodes are included.
    Upgraded nodes report the upgrade, of which a first node of the previous release doesn't know.
    """
    groups = {group.id: group for group in first.groups}
    migrations = {migration.id: migration for migration in first.migrations}
    for report in others:
        for group in report.groups:
            known = groups.get(group.id)
            if known is None or (group.role == "leader" and group.term >= known.term):
                risks = group.risks or (known.risks if known else [])
                groups[group.id] = msgspec.structs.replace(group, risks=risks)
        migrations |= {each.id: each for each in report.migrations if each.phase and each.id in migrations}
    for group in (each for report in (first, *others) for each in report.groups if each.snapshot_sending):
        sending = group.snapshot_sending | groups[group.id].snapshot_sending
        groups[group.id] = msgspec.structs.replace(groups[group.id], snapshot_sending=sending)
    return msgspec.structs.replace(
        first,
        upgrade=first.upgrade or max((each.upgrade for each in others), default=""),
        groups=[groups[number] for number in sorted(groups)],
        migrations=list(migrations.values()),
        operations=[each for report in (first, *others) for each in report.operations],
        refusals=[each for report in (first, *others) for each in report.refusals],
        postponed=[each for report in (first, *others) for each in report.postponed],
        reads=sum(report.reads for report in (first, *others)),
        local_reads=sum(report.local_reads for report in (first, *others)),
    )
