"""Determines which followers lag, ignoring entries that are merely in flight."""

from __future__ import annotations

from contextlib import suppress
from typing import Final

import msgspec
import trio

from redraft.base.address import Address
from redraft.cli.client.node_client import NoAnswerError, fetch
from redraft.cli.client.status_report import fetch_merged_report, merge_with_others
from redraft.server.monitoring.vitals import Overview
from redraft.tools.status import GroupRow, Report

SETTLE_S: Final = 0.5
"""A follower counts as in sync if it has every entry that was committed this many seconds ago."""


async def with_lags(report: Report, address: Address, timeout_s: float) -> Report:
    """Merge a node's status report with the other nodes' reports, and fill in each follower's lag.

    During an upgrade, the node's overview also supplies the time that is left to roll back.
    """
    earlier = report = await merge_with_others(report)
    if any(any(lags_of(group, group).values()) for group in report.groups):
        await trio.sleep(SETTLE_S)
        report = await fetch_merged_report(address, timeout_s)
    before = {group.id: group for group in earlier.groups}
    for group in report.groups:
        if group.role == "leader":
            group.lags = lags_of(group, before.get(group.id, group))
    if report.upgrade or any(group.leader and group.lags is None for group in report.groups):
        with suppress(NoAnswerError, msgspec.MsgspecError):
            reply = await fetch(address, timeout_s, "REDRAFT", "OVERVIEW")
            overview = msgspec.json.decode(reply, type=Overview)
            _add_relayed_lags(report, overview)
            report.upgrade = overview.upgrade or report.upgrade
    return report


def lags_of(group: GroupRow, earlier: GroupRow) -> dict[int, int]:
    """Return how many entries each follower is behind the commit index of an earlier report."""
    followers = (replica for replica in group.replicas if replica.node != group.leader)
    return {each.node: max(0, earlier.commit_index - each.match_index) for each in followers}


def _add_relayed_lags(report: Report, overview: Overview) -> None:
    """Fill in follower lags from a node's overview, for leaders that the CLI can't query directly.

    This happens with `--node-dir`, whose login is valid on one machine only.
    """
    for view in overview.groups:
        group = report.group(view.id)
        if group is not None and group.lags is None and view.figures and view.leader == group.leader:
            followers = {*view.voters, *view.figures.lags} - {view.leader}
            group.lags = {node: view.figures.lags.get(node, 0) for node in sorted(followers)}
