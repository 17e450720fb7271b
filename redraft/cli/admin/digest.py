"""`redraft digest`: compares the replicas of each group by a digest as of the same log entry."""

from __future__ import annotations

from collections import Counter
from math import inf

import click
import trio
from rich.box import SIMPLE_HEAD
from rich.table import Table

from redraft.base.address import Address
from redraft.base.errors import RedraftError
from redraft.base.plurals import format_numbers
from redraft.cli.client.node_client import POLL_S, NoAnswerError, send_command
from redraft.cli.client.options import at_option, timeout_option
from redraft.cli.client.progress import Progress
from redraft.cli.client.status_report import fetch_others, fetch_report
from redraft.cli.client.status_view import stdout_console
from redraft.tools.status import GroupRow, Report

RETRY_S_MAX = 3.0
"""The upper limit of the backoff before a busy group's digest is requested again.

Each request costs the group's other replicas a checkpoint.
"""
NODE_GROUPS_MAX = 16
NODE_BYTES_MAX = 1 << 30
"""No more digests are requested from a node with this many bytes, or NODE_GROUPS_MAX groups, in progress.

Each running digest keeps an old version of its group's data alive.
"""
NODE_TIMEOUT_S = 3.0
REQUEST_TIMEOUT_S = 10.0
"""How long a node may take to ask all groups for digests; with hundreds of groups this takes seconds."""
SILENCE_MAX_S = 6.0
"""The comparison fails, naming the node, when a voter has not responded for this many seconds."""
BUSY = "busy"
"""The value that a replica reports instead of a digest while its state is being written to disk."""

Digests = dict[int, dict[int, str]]
"""Maps each group to its replicas' digests, keyed by node ID."""


class DigestError(RedraftError):
    """Replicas differ, or could not be compared."""


@click.command()
@at_option
@timeout_option(300.0)
def digest(address: Address, timeout_s: float) -> None:
    """Compare the replicas of each group. Exits with 1 if any differ.

    Every replica computes a digest of its state as of the same log entry, while clients use the cluster.
    There is no overall time limit: the command gives up only if no replica makes progress for --timeout.
    """
    entries, digests = trio.run(_compare, address, timeout_s)
    table = Table("group", "entry", "nodes", "digest", box=SIMPLE_HEAD)
    equal = True
    for group, index in sorted(entries.items()):
        nodes_by_digest: dict[str, list[int]] = {}
        for node, value in sorted(digests[group].items()):
            nodes_by_digest.setdefault(value, []).append(node)
        equal = equal and len(nodes_by_digest) == 1
        for value, nodes in nodes_by_digest.items():
            table.add_row(str(group), str(index), ", ".join(map(str, nodes)), value)
    stdout_console().print(table)
    if not equal:
        raise DigestError(
            "Replicas of a group differ. One that differs from a majority is now rebuilt, once the cluster "
            "has switched to this release. Otherwise, keep the data directories, and see `redraft rebuild`."
        )
    click.echo("All replicas of each group are equal.")


async def _compare(address: Address, timeout_s: float) -> tuple[dict[int, int], Digests]:
    """Return the log index at which each group was compared, and the digests of its replicas."""
    comparison, answered_s = _Comparison(), dict[int, float]()
    moved_s = trio.current_time()
    with Progress("digest") as progress:
        while True:
            reports = await _fetch_reports(address, answered_s)
            comparison.take(reports)
            if not comparison.unfinished:
                return comparison.entries, comparison.digests
            progress.update(*comparison.keys(reports))
            if comparison.has_moved(reports):
                moved_s = trio.current_time()
            elif trio.current_time() - moved_s >= timeout_s:
                groups = format_numbers([group.id for group in comparison.unfinished])
                raise DigestError(
                    f"The digests of group {groups} have made no progress for {timeout_s:g} s: "
                    "see `redraft status`, or set a longer --timeout."
                )
            if groups_due := comparison.due():
                comparison.requested |= await _request_digests(address, groups_due)
            await trio.sleep(POLL_S)


class _Comparison:
    """Schedules digest requests a few groups at a time, and retries groups that had a busy replica."""

    def __init__(self) -> None:
        self.entries: dict[int, int] = {}
        self.digests: Digests = {}
        """The digests of the finished groups.  `entries` holds the matching log indexes."""
        self.requested: dict[int, int] = {}
        """Maps each group whose digest was requested to the log index of the request."""
        self._attempts = Counter[int]()
        self._retry_s: dict[int, float] = {}
        self.unfinished: list[GroupRow] = []
        self._groups: list[GroupRow] = []
        self._sizes: dict[int, GroupRow] = {}
        self._furthest: dict[int, dict[int, float]] = {}
        """Maps group and node to the most keys read in any digest attempt, or to infinity once finished."""
        self._finished_count = 0

    def take(self, reports: list[Report]) -> None:
        """Record the digests in the nodes' reports.  The first report defines the groups and their voters."""
        rows = {(row.id, report.node): row for report in reports for row in report.groups}
        self._sizes |= {row.id: row for row in rows.values() if row.keys}
        self._groups = reports[0].groups
        for group in self._groups:
            if group.id in self.requested and group.id not in self.digests:
                self._take_group(group.id, {node: rows.get((group.id, node)) for node in group.voters})
        self.unfinished = [group for group in self._groups if group.id not in self.digests]

    def _take_group(self, group: int, rows: dict[int, GroupRow | None]) -> None:
        # A newer digest that another client requested serves just as well.
        index = max([self.requested[group], *(row.digest_index for row in rows.values() if row)])
        made = {node: row.digest if row and row.digest_index == index else "" for node, row in rows.items()}
        # A replica that restarted or installed a later snapshot will never compute the requested digest.
        has_missed = any(row and row.digest_index < index <= row.applied_index for row in rows.values())
        if has_missed:
            self._furthest.pop(group, None)
        if BUSY in made.values() or has_missed:
            del self.requested[group]
            self._attempts[group] += 1
            self._retry_s[group] = trio.current_time() + min(
                POLL_S * (self._attempts[group] - 1), RETRY_S_MAX
            )
        elif all(made.values()):
            self.entries[group], self.digests[group] = index, made

    def due(self) -> list[int]:
        """Return the groups whose digests should be requested now."""
        counts, sizes, due = Counter[int](), Counter[int](), []
        for group in sorted(self.unfinished, key=lambda group: group.id not in self.requested):
            if group.id not in self.requested:
                if trio.current_time() < self._retry_s.get(group.id, 0):
                    continue
                if any(counts[n] >= NODE_GROUPS_MAX or sizes[n] >= NODE_BYTES_MAX for n in group.voters):
                    continue
                due.append(group.id)
            counts.update(group.voters)
            sizes.update(dict.fromkeys(group.voters, self._sizes.get(group.id, group).stored_bytes))
        return due

    def has_moved(self, reports: list[Report]) -> bool:
        """Return whether any digest has made progress.  Newly written keys and repeated work don't count."""
        has_moved, self._finished_count = len(self.digests) > self._finished_count, len(self.digests)
        for report in reports:
            reading = _keys_read(report)
            for row in filter(self._is_under_way, report.groups):
                read = inf if row.digest not in ("", BUSY) else reading.get(row.id, 0)
                furthest = self._furthest.setdefault(row.id, {})
                if read > furthest.get(report.node, 0):
                    furthest[report.node], has_moved = read, True
        return has_moved

    def _is_under_way(self, row: GroupRow) -> bool:
        return row.id not in self.digests and row.digest_index >= self.requested.get(row.id, inf)

    def keys(self, reports: list[Report]) -> tuple[int, int]:
        """Return the number of keys digested so far and the total number, summed over all replicas."""
        keys = {each.id: self._sizes.get(each.id, each).keys * len(each.voters) for each in self._groups}
        done = sum(count for group, count in keys.items() if group in self.digests)
        for report in reports:
            reading = _keys_read(report)
            for row in filter(self._is_under_way, report.groups):
                done += row.keys if row.digest not in ("", BUSY) else reading.get(row.id, 0)
        return done, sum(keys.values())


def _keys_read(report: Report) -> dict[int | None, int]:
    return {each.group: each.done for each in report.operations if each.kind == "digest"}


async def _request_digests(address: Address, groups: list[int]) -> dict[int, int]:
    """Request new digests, and return the log index at which each group will compute its digest."""
    reply = await send_command(address, REQUEST_TIMEOUT_S, "REDRAFT", "DIGEST", *map(str, groups))
    if isinstance(reply, Exception):
        raise DigestError(f"The node at {address.client} answered: {reply}")
    if not isinstance(reply, list):
        raise NoAnswerError(f"The server at {address.client} is not a redraft node.")
    return dict(reply)


async def _fetch_reports(address: Address, answered_s: dict[int, float]) -> list[Report]:
    """Return the status reports of the nodes that respond.

    Raises DigestError if a voter has been unresponsive for too long.
    """
    first = await fetch_report(address, REQUEST_TIMEOUT_S)
    rows, now_s = [row for row in first.nodes if row.id != first.node], trio.current_time()
    others, errors = await fetch_others(rows, NODE_TIMEOUT_S)
    voters = {voter for group in first.groups for voter in group.voters}
    answered_s |= {each.node: trio.current_time() for each in (first, *others)}
    for node, error in sorted(errors.items()):
        if trio.current_time() - answered_s.setdefault(node, now_s) >= SILENCE_MAX_S and node in voters:
            raise DigestError(
                f"Node {node} has replicas to compare but does not answer. {error} Start it, or remove it "
                "from the cluster (`redraft node remove`)."
            )
    return [first, *others]
