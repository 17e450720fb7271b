"""Draws a `Report` as tables of machines, nodes, groups, migrations and other long operations."""

from __future__ import annotations

import sys
from collections import Counter, defaultdict
from typing import TypeVar

from msgspec.structs import replace
from rich.console import Console
from rich.table import Table
from rich.text import Text

from redraft.base.address import Address
from redraft.base.plurals import counted, format_numbers, plural
from redraft.base.progress import format_amount, most_telling
from redraft.base.units import format_duration, format_size
from redraft.cli.client.fitted_table import PIPE_COLUMNS, fitted_table
from redraft.cli.client.program import program, runnable
from redraft.cli.client.status_headlines import headlines, is_whole, lost_quorums, way_back_to_quorum
from redraft.tools.status import GroupRow, NodeRow, Report
from redraft.topology.risks import describe_risks

LARGE_LAG = 1000  # A follower's lag is shown in red from this many entries.
GROUPS_SHOWN_MAX = 32  # With more groups than this, only groups that need attention are listed.
NODES_SHOWN_MAX = 64  # With more nodes or machines than this, only those that need attention are listed.
LEADS_CHARACTERS_MAX = 24  # A list of IDs longer than this is replaced by a count.

T = TypeVar("T")


def stdout_console() -> Console:
    """Return a console for standard output.  Redirected output is neither truncated nor wrapped."""
    return Console() if sys.stdout.isatty() else Console(width=PIPE_COLUMNS, soft_wrap=True)


def print_report(report: Report, source: Address, console: Console, *, in_full: bool = False) -> None:
    """Print the status report of the node at `source`.  Long tables are summarized unless `in_full`."""
    console.print(*headlines(report, source, console.width), Text(), sep="\n")
    _print_members(report, console, len(report.nodes) if in_full else NODES_SHOWN_MAX)
    if in_full or len(report.groups) <= GROUPS_SHOWN_MAX:
        console.print(groups_table(report))
    else:
        _print_many_groups(report, console)
    _print_risks(report, console)
    if report.why_together and is_whole(report):
        console.print(Text(), Text(runnable(report.why_together)), sep="\n")
    if report.compared_s is not None:
        age = format_duration(report.compared_s)
        console.print(
            Text(), Text(f"The replicas of node {report.node} matched a majority {age} ago."), sep="\n"
        )
    if report.set_aside:
        console.print(Text(), set_aside_table(report), sep="\n")
    if any(lock.waits_for for group in report.groups for lock in group.locks):
        console.print(Text(), locks_table(report), sep="\n")
    if report.migrations:
        console.print(Text(), migrations_table(report), sep="\n")
    if (operations := operations_table(report)).rows:
        console.print(Text(), operations, sep="\n")
    if advice := way_back_to_quorum(report):
        console.print(Text(), Text(advice, style="bold red"), sep="\n")


def _print_risks(report: Report, console: Console) -> None:
    """Print the failures that working groups would not survive.  The headlines name the other groups."""
    lost = lost_quorums(report)
    led = (each for each in (report.topology, *report.groups) if each and each.leader)
    if lines := describe_risks({each.id: each.risks for each in led if each.id not in lost}):
        lines += [f"Controller: {sentence}" for sentence in report.postponed]
        console.print(Text("\n".join(["", *lines]), style="yellow"))


def _print_members(report: Report, console: Console, rows_max: int) -> None:
    machines = report.machines()
    if any(row.machine for row in report.nodes):
        notable = [rows for rows in machines if any(map(_is_notable, rows))]
        notable.sort(key=lambda rows: sum(row.alive for row in rows) / len(rows))
        if shown := _shown("machines", machines, notable, console, rows_max):
            console.print(machines_table(report, shown), Text(), sep="\n")
    # If all nodes of a machine are in the same state, the machine's row is enough.
    mixed = [rows for rows in machines if len(rows) == 1 or len({_state(row).plain for row in rows}) > 1]
    nodes = [row for rows in machines for row in rows]
    odd = sorted((row for rows in mixed for row in rows if _is_notable(row)), key=lambda row: row.alive)
    if listed := _shown("nodes", nodes, odd, console, rows_max):
        console.print(nodes_table(report, listed), Text(), sep="\n")


def _shown(what: str, everything: list[T], notable: list[T], console: Console, rows_max: int) -> list[T]:
    """Return all rows if they fit, or else print a note and return only rows that need attention."""
    if len(everything) <= rows_max:
        return everything
    shown = notable[:GROUPS_SHOWN_MAX]
    some = f"{len(shown)} of " if len(shown) < len(notable) else ""
    listed = f"; {some}{len(notable)} that need attention are listed" if notable else ""
    listed = "; the one that needs attention is listed" if len(notable) == 1 else listed
    console.print(Text(f"{len(everything):,} {what}{listed}. --all shows all."), Text(), sep="\n")
    return shown


def _is_notable(row: NodeRow) -> bool:
    return not row.alive or row.sick or row.leaving or row.draining or row.disk_full or row.over_memory


def _print_many_groups(report: Report, console: Console) -> None:
    groups = report.groups
    notable = sorted(
        (each for each in groups if _needs_attention(each, report)), key=lambda group: bool(group.leader)
    )
    # A dead node is listed once among the nodes, instead of with each of its idle groups.
    sizes, down = [group.stored_bytes for group in groups], {row.id for row in report.nodes if not row.alive}
    in_sync = sum(down.isdisjoint(each.voters) and not _needs_attention(each, report) for each in groups)
    console.print(
        Text(
            f"{len(groups)} groups with {counted(sum(group.keys for group in groups), 'key')} and "
            f"{format_size(sum(sizes))}, the largest with {format_size(max(sizes))}; "
            f"{in_sync} {'is' if in_sync == 1 else 'are'} in sync. `{program()} group list` shows all."
        )
    )
    if notable:
        shown = replace(report, groups=notable[:GROUPS_SHOWN_MAX])
        console.print(Text(), groups_table(shown), sep="\n")
    if more := notable[GROUPS_SHOWN_MAX:]:
        console.print(Text(f"and {len(more)} more not in sync", style="yellow"))


def _is_down(node: int, report: Report) -> bool:
    return any(row.id == node and not row.alive for row in report.nodes)


def _needs_attention(group: GroupRow, report: Report) -> bool:
    if any(report.is_broken(voter, group.leader) for voter in group.voters):
        return True
    is_changing = group.reconfiguring or group.dropping or bool(group.snapshot_sending)
    return not group.leader or is_changing or group.lags is None or any(group.lags.values())


def machines_table(report: Report, machines: list[list[NodeRow]]) -> Table:
    has_localities = any(row.locality for row in report.nodes)
    leads = Counter(group.leader for group in report.groups)
    replicas = Counter(voter for group in report.groups for voter in group.voters)
    table = fitted_table(
        "machine", *["locality"] * has_localities, "state", "nodes", "leaders", "replicas", "id"
    )
    for rows in machines:
        table.add_row(
            Text(rows[0].address, style="bold" if any(row.alive for row in rows) else "dim"),
            *([Text(rows[0].locality or "-")] if has_localities else []),
            _machine_state(rows),
            _short([row.id for row in rows], "nodes"),
            str(sum(leads[row.id] for row in rows)),
            str(sum(replicas[row.id] for row in rows)),
            Text(rows[0].machine[:8], style="dim"),
        )
    return table


def _machine_state(rows: list[NodeRow]) -> Text:
    states = {state.plain: state for state in map(_state, rows)}
    if len(states) == 1:
        return _state(rows[0])
    counts = Counter(_state(row).plain for row in rows)
    return Text(", ").join(Text(f"{counts[word]} {word}", style=states[word].style) for word in states)


def _short(numbers: list[int], what: str) -> str:
    listed = format_numbers(numbers) or "-"
    return listed if len(listed) <= LEADS_CHARACTERS_MAX else f"{len(numbers)} {what}"


def nodes_table(report: Report, rows: list[NodeRow] | None = None) -> Table:
    """Return a table of the given nodes, by default all.

    The "other ports" column lists the primary, replica and peer ports.  Releases appear during an upgrade.
    """
    has_localities = any(row.locality for row in report.nodes)
    has_machines = any(row.machine for row in report.nodes)
    has_releases = bool(report.upgrade) or len({row.release for row in report.nodes} - {""}) > 1
    where = ("machine", "process") if has_machines else ("address",)
    table = fitted_table(
        "node",
        *where,
        *["locality"] * has_localities,
        "state",
        *["release"] * has_releases,
        "leads groups",
        "other ports",
        "round trip",
        "id",
    )
    machines, leads = report.machines(), defaultdict(list)
    addresses = {row.id: each[0].address for each in machines for row in each}
    for group in report.groups:
        leads[group.leader].append(group.id)
    for row in [row for each in machines for row in each] if rows is None else rows:
        table.add_row(
            str(row.id),
            Text(addresses[row.id], style="bold" if row.alive else "dim"),
            *([str(row.process)] if has_machines else []),
            *([Text(row.locality or "-")] if has_localities else []),
            _state(row),
            *([Text(row.release or "-")] if has_releases else []),
            _short(leads[row.id], "groups"),
            f"{row.primary_port} {row.replica_port} {row.peer_port}"
            + (f", TLS {row.tls_port}" if row.tls_port else ""),
            f"{row.rtt_ms:.1f} ms"
            if row.rtt_ms is not None
            and row.alive
            and row.id != report.node
            and not report.is_broken(row.id, report.node)
            else "-",
            Text(row.hex_id[:8], style="dim"),
        )
    return table


def groups_table(report: Report) -> Table:
    """Return a table with a row for each group: its leader, its indexes and its followers' lag."""
    table = fitted_table("group", "slots", "leader", "term", "commit", "applied", "keys", "followers")
    for group in report.groups:
        leader = Text(f"node {group.leader}") if group.leader else Text("none", style="bold red")
        applied = Text(
            str(group.applied_index), style="" if group.applied_index == group.commit_index else "yellow"
        )
        table.add_row(
            str(group.id),
            ", ".join(f"{low}-{high}" for low, high in group.slots) or "-",
            leader,
            str(group.term),
            str(group.commit_index),
            applied,
            str(group.keys),
            _followers(group, report),
        )
    return table


def set_aside_table(report: Report) -> Table:
    """Return a table of the replicas that have stopped before an entry which crashes their nodes."""
    table = fitted_table("set aside", "on node", "at entry", "command", "way out")
    for row in report.set_aside:
        way_out = f"{program()} group retry|skip {row.group} {row.entry}"
        table.add_row(
            Text(f"group {row.group}", style="bold red"),
            str(row.node),
            str(row.entry),
            Text(row.command),
            f"rebuilding from node {row.rebuilt_from}" if row.rebuilt_from else way_out,
        )
    return table


def locks_table(report: Report) -> Table:
    """Return a table of the transaction locks that wait for a leaderless group.

    Other locks last only milliseconds, and are omitted.
    """
    table = fitted_table("transaction", "in group", "locked keys", "waits for")
    for group in report.groups:
        for lock in (each for each in group.locks if each.waits_for):
            more = (lock.keys or 0) - len(lock.first_keys)
            keys = ", ".join(lock.first_keys) + (f" and {more} more" if more > 0 else "")
            table.add_row(
                lock.transaction,
                str(group.id),
                Text(
                    f"all of {lock.slots} {plural(lock.slots, 'slot')}" if lock.keys is None else keys or "-"
                ),
                Text(f"group {format_numbers(lock.waits_for)} (no leader)", style="bold red"),
            )
    return table


def migrations_table(report: Report) -> Table:
    """Return a table with a row for each migration of slots and its progress."""
    table = fitted_table("migration", "slots", "from", "to", "state", "keys", "MB/s", "remaining")
    for migration in report.migrations:
        state = "cancelled" if migration.cancelled else migration.phase or "waiting for a leader"
        table.add_row(
            str(migration.id),
            ", ".join(f"{low}-{high}" for low, high in migration.slots),
            f"group {migration.source}",
            f"group {migration.target}",
            Text(state, style="yellow"),
            f"{migration.keys:,} of {migration.keys_to_do:,}",
            f"{migration.bytes_per_s / 1e6:.1f}",
            "-" if migration.remaining_s is None else format_duration(migration.remaining_s),
        )
    return table


def operations_table(report: Report) -> Table:
    """Return a table of the long operations, except migrations."""
    table = fitted_table("operation", "of", "on node", "done", "amount", "remaining")
    shown, more = most_telling(report.operations)
    for each in shown:
        table.add_row(
            Text(each.kind, style="yellow"),
            each.subject or "-",
            str(each.node),
            f"{each.share:.0%}",
            format_amount(each.done, each.total, each.unit),
            "-" if each.left_s is None else format_duration(each.left_s),
        )
    if more:
        table.add_row(Text(f"and {more} more", style="dim"))
    return table


def _followers(group: GroupRow, report: Report) -> Text:
    """Return each follower's lag, which only the leader knows."""
    if group.lags is None and group.role != "leader":
        refuses = any(row.refuses_login for row in report.nodes if row.id == group.leader)
        reason = "refused the login" if refuses else "did not answer"
        return Text(f"unknown (the leader {reason})" if group.leader else "-", style="dim")
    text, states = Text(), {replica.node: replica.state for replica in group.replicas}
    for node, lag in (group.lags or {}).items():
        style = "green" if lag == 0 else "yellow" if lag < LARGE_LAG else "red"
        text.append(", " if text else "")
        text.append(f"{node} ")
        if _is_down(node, report):
            text.append("down", style="bold red")
            continue
        if report.is_broken(node, group.leader):
            text.append("cut off", style="bold red")
            continue
        text.append("in sync" if lag == 0 else f"-{lag}", style=style)
        received, size = group.snapshot_sending.get(node, (0, 0))
        if size:
            text.append(f" (snapshot {100 * received // size}%)", style="dim")
        elif (state := states.get(node, "")) not in ("", "replicate"):
            text.append(f" ({state})", style="dim")
        elif node in group.lease_holders:
            text.append(" (lease)", style="dim")
    if group.reconfiguring:
        text.append(", " if text else "")
        text.append(f"moving to {', '.join(map(str, group.voters))}", style="yellow")
    if group.dropping:
        text.append(", " if text else "")
        text.append("being dropped", style="yellow")
    return text if text else Text("none", style="dim")


def _state(row: NodeRow) -> Text:
    if row.alive and (row.sick or row.disk_full or row.over_memory):
        problem = "sick" if row.sick else "can't write" if row.disk_full else "over maxmemory"
        return Text(problem + ", leaving" * row.leaving + ", drained" * row.draining, style="bold red")
    if row.leaving:
        return Text("leaving" if row.alive else "down, leaving", style="yellow")
    if row.draining:
        return Text("drained" if row.alive else "down, drained", style="yellow")
    return Text("up", style="green") if row.alive else Text("down", style="bold red")
