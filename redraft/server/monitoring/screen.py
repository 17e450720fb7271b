"""Turns a cluster overview into the text and figures for `redraft top` and the web page, without layout."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable
from heapq import nsmallest
from typing import Final, Literal, TypeVar

from msgspec import Struct

from redraft.base.plurals import plural
from redraft.base.progress import format_amount, most_telling
from redraft.base.units import UNKNOWN, format_count, format_duration, format_ms, format_size
from redraft.server.monitoring.vitals import HISTORY_SECONDS, GroupView, NodeView, Overview

T = TypeVar("T")
Tone = Literal["", "good", "warn", "bad", "dim"]
RANGES_SHOWN_MAX: Final = 2
ROWS_MAX: Final = 64
"""The most nodes or machines that are listed in full.

A larger cluster shows only ROWS_OF_MANY rows: the unhealthy ones first, then the busiest.
"""
ROWS_OF_MANY: Final = 12
BUSY_CPU: Final = 0.9
SLOW_MS: Final = 100.0

_TONES: Final[dict[str, Tone]] = {
    "healthy": "good",
    "up": "good",
    "unavailable": "bad",
    "down": "bad",
    "sick": "bad",
    "disk full": "bad",
    "can't write": "bad",
    "over maxmemory": "bad",
}


class Cell(Struct, omit_defaults=True):
    """A table cell: plain text, with an optional progress bar whose value is between 0 and 1."""

    text: str
    tone: Tone = ""
    bar: float | None = None


class Column(Struct):
    """A table column.  A narrow terminal drops the columns with the highest `detail` first."""

    title: str
    kind: Literal["word", "number", "prose"] = "number"
    detail: int = 0


class Section(Struct):
    """A table, with a note beside its title."""

    title: str
    note: str
    columns: list[Column]
    rows: list[list[Cell]]
    is_half: bool = False


class Chart(Struct):
    """A time series with one value per second, scaled so that its peak is 1."""

    title: str
    now: str
    note: str
    values: list[float]
    seconds: int = HISTORY_SECONDS


class Screen(Struct):
    """The whole content of the monitoring screen, with fields in top-to-bottom order."""

    health: Cell
    source: str
    problems: list[str]
    notes: list[str]
    totals: dict[str, Cell]
    charts: list[Chart]
    sections: list[Section]


def screen_of(view: Overview) -> Screen:
    under_way = [each for each in (_migrations(view), _operations(view)) if each.rows]
    role = "This cluster is a standby, and refuses writes." if view.is_standby else ""
    advice = "" if view.problems else view.why_together
    return Screen(
        Cell(view.health, _TONES.get(view.health, "warn")),
        f"cluster {view.cluster_id[:12]}, seen from node {view.node}",
        view.problems,
        [each for each in (view.upgrade, role, advice, _cross_slot(view)) if each],
        _totals(view),
        _charts(view),
        [
            *_machines(view),
            _nodes(view),
            _groups(view),
            *under_way,
            _commands(view),
            _hot_slots(view),
            _controller(view),
        ],
    )


def _cross_slot(view: Overview) -> str:
    if (spans := view.cross_slot) is None or not spans.command:
        return ""
    keys = f' on "{spans.prefix}*"' if spans.prefix else ""
    return (
        f"{spans.share(spans.writes + spans.reads):.0%} of commands span slots (writes "
        f"{spans.share(spans.writes):.0%}, reads {spans.share(spans.reads):.0%}), "
        f"most often {spans.command.upper()}{keys}."
    )


def _totals(view: Overview) -> dict[str, Cell]:
    up = sum(each.state not in {"down", "sick"} for each in view.nodes)
    led = view.group_count - view.leaderless_count
    figures = [each.figures for each in view.nodes if each.figures]
    errors = sum(each.errors_per_s for each in figures)
    return {
        "nodes up": Cell(f"{up}/{len(view.nodes)}", "bad" if up < len(view.nodes) else ""),
        "groups led": Cell(f"{led}/{view.group_count}", "bad" if view.leaderless_count else ""),
        "keys": Cell(format_count(view.keys)),
        "clients": Cell(format_count(sum(each.clients for each in figures))),
        "errors/s": Cell(format_count(errors), "warn" if errors else ""),
        "p50": _time(view.load.p50_ms),
    }


def _charts(view: Overview) -> list[Chart]:
    charts = []
    for title, now, values, show in (
        ("commands/s", view.load.per_s, [each[0] for each in view.history], format_count),
        ("p99 latency", view.load.p99_ms, [each[1] for each in view.history], format_ms),
    ):
        peak = max(values, default=0.0)
        note = f"peak {show(peak)}" if peak else "none"
        charts.append(Chart(title, show(now), note, [round(each / (peak or 1), 3) for each in values]))
    return charts


def _section(
    title: str,
    note: str,
    columns: list[Column],
    rows: Iterable[dict[str, Cell | str]],
    *,
    is_half: bool = False,
) -> Section:
    """Build a table from rows that map column titles to cells.  Unused columns are left out."""
    rows = list(rows)
    columns = [column for column in columns if any(column.title in row for row in rows)]
    table = [[row.get(column.title, UNKNOWN) for column in columns] for row in rows]
    cells = [[Cell(each) if isinstance(each, str) else each for each in row] for row in table]
    return Section(title, note, columns, cells, is_half)


def _most_telling(items: list[T], rank: Callable[[T], tuple[float, float]]) -> tuple[list[T], str]:
    """Return the items to show, and a note if only the unhealthiest and busiest were selected."""
    if len(items) <= ROWS_MAX:
        return items, ""
    chosen = nsmallest(ROWS_OF_MANY, range(len(items)), key=lambda at: rank(items[at]))
    chosen.sort(key=lambda at: (rank(items[at])[0], at))  # Sorting by load would make the rows jump around.
    return [items[at] for at in chosen], _selection(len(chosen), len(items))


def _selection(shown: int, total: int) -> str:
    return f"{shown} of {total:,}: unhealthy first, then the busiest"


def _rank(nodes: list[NodeView]) -> tuple[float, float]:
    figures = [each.figures for each in nodes if each.figures]
    trouble = sum(each.state != "up" for each in nodes) + sum(each.state == "down" for each in nodes)
    trouble += sum(bool(each.problems) for each in figures)
    return -trouble / len(nodes), -max((each.cpu for each in figures), default=0.0)


def _by_machine(view: Overview) -> list[list[NodeView]]:
    """Return the nodes grouped by machine, or [] if no machine runs several nodes."""
    machines: dict[str, list[NodeView]] = {}
    for node in view.nodes:
        if node.machine:
            machines.setdefault(node.machine, []).append(node)
    return list(machines.values())


def _machines(view: Overview) -> list[Section]:
    columns = [
        Column("machine", "word"),
        Column("state", "word"),
        Column("locality", "word", 6),
        Column("nodes", detail=3),
        Column("leads", detail=2),
        Column("cpu", detail=1),
        Column("busiest"),
        Column("cmds/s"),
        Column("p99"),
        Column("clients", detail=7),
        Column("memory", detail=4),
        Column("disk free", detail=8),
    ]
    shown, note = _most_telling(_by_machine(view), _rank)
    return [_section("Machines", note, columns, map(_machine_row, shown))] if shown else []


def _machine_row(nodes: list[NodeView]) -> dict[str, Cell | str]:
    states = Counter(each.state for each in nodes)
    if len(states) == 1:
        state = Cell(nodes[0].state, _TONES.get(nodes[0].state, "warn"))
    else:
        state = Cell(", ".join(f"{count} {word}" for word, count in states.items() if word != "up"), "warn")
    row: dict[str, Cell | str] = {
        "machine": nodes[0].machine or "",
        "state": state,
        "nodes": str(len(nodes)),
        "leads": f"{sum(each.leads for each in nodes)} of {sum(each.replicas for each in nodes)}",
    }
    if nodes[0].locality:
        row["locality"] = Cell(nodes[0].locality, "dim")
    if not (figures := [each.figures for each in nodes if each.figures]):
        return row
    free = [each.disk_free_bytes for each in figures if each.disk_free_bytes is not None]
    return row | {
        "cpu": f"{sum(each.cpu for each in figures):.0%}",
        "busiest": _cpu(max(each.cpu for each in figures)),
        "cmds/s": format_count(sum(each.load.per_s for each in figures)),
        "p99": _time(max((each.load.p99_ms for each in figures if each.load.p99_ms), default=None)),
        "clients": format_count(sum(each.clients for each in figures)),
        "memory": format_size(sum(each.resident_bytes for each in figures)),
        "disk free": format_size(min(free, default=None)),
    }


def _cpu(share: float) -> Cell:
    return Cell(f"{share:.0%}", "warn" if share > BUSY_CPU else "", min(1.0, share))


def _nodes(view: Overview) -> Section:
    columns = [
        Column("node", "word"),
        Column("state", "word"),
        Column("address", "word", 1),
        Column("machine", "word", 1),
        Column("process", detail=6),
        Column("release", "word", 1),
        Column("locality", "word", 6),
        Column("leads", detail=2),
        Column("cpu"),
        Column("cmds/s"),
        Column("p99"),
        Column("commit", detail=5),
        Column("fsync", detail=3),
        Column("clients", detail=7),
        Column("memory", detail=4),
        Column("disk free", detail=8),
        Column("archive lag", detail=9),
    ]
    mute = [str(each.id) for each in view.nodes if each.state != "down" and not each.figures]
    who = (
        f"{plural(len(mute), 'node')} {', '.join(mute)}"
        if len(mute) <= ROWS_OF_MANY
        else f"{len(mute)} nodes"
    )
    # The nodes of a dead machine rank last, because the machine's row already reports them.
    dead = {nodes[0].machine for nodes in _by_machine(view) if all(each.state == "down" for each in nodes)}
    shown, note = _most_telling(view.nodes, lambda each: (1, 0) if each.machine in dead else _rank([each]))
    notes = [note, f"no data from {who}: busy" if mute else ""]
    has_releases = view.upgrade or len({each.release for each in view.nodes} - {""}) > 1
    rows = (
        _node_row(each) | ({"release": each.release or UNKNOWN} if has_releases else {}) for each in shown
    )
    return _section("Nodes", "; ".join(filter(None, notes)), columns, rows)


def _node_row(node: NodeView) -> dict[str, Cell | str]:
    row: dict[str, Cell | str] = {
        "node": str(node.id),
        "state": Cell(node.state, _TONES.get(node.state, "warn")),
        "leads": f"{node.leads} of {node.replicas}",
    }
    row |= (
        {"machine": node.machine, "process": str(node.process)} if node.machine else {"address": node.address}
    )
    if node.locality:
        row["locality"] = Cell(node.locality, "dim")
    if (figures := node.figures) is None:
        return row
    if figures.archive_lag_s is not None:
        row["archive lag"] = format_duration(figures.archive_lag_s)
    return row | {
        "cpu": _cpu(figures.cpu),
        "cmds/s": format_count(figures.load.per_s),
        "p99": _time(figures.load.p99_ms),
        "commit": _time(figures.commit_ms),
        "fsync": _time(figures.sync_ms),
        "clients": format_count(figures.clients),
        "memory": format_size(figures.resident_bytes),
        "disk free": format_size(figures.disk_free_bytes),
    }


def _groups(view: Overview) -> Section:
    columns = [
        Column("group", "word"),
        Column("state", "prose"),
        Column("slots", "word", 2),
        Column("leader", "word"),
        Column("replicas", "word", 3),
        Column("term", detail=5),
        Column("keys", detail=1),
        Column("size", detail=4),
        Column("writes/s"),
        Column("reads/s"),
    ]
    shown = len(view.groups)
    note = _selection(shown, view.group_count) if shown < view.group_count else ""
    return _section("Groups", note, columns, map(_group_row, view.groups))


def _group_row(group: GroupView) -> dict[str, Cell | str]:
    figures = group.figures
    if not group.leader:
        state = Cell("no leader", "bad")
    elif group.notes:
        state = Cell(", ".join(group.notes), "warn")
    else:
        state = Cell("in sync", "good") if figures else Cell("no data", "dim")
    return {
        "group": str(group.id),
        "state": state,
        "slots": _slots(group.slots),
        "leader": f"node {group.leader}" if group.leader else UNKNOWN,
        "replicas": ", ".join(map(str, group.voters)),
        "term": str(figures.term) if figures else UNKNOWN,
        "keys": format_count(figures.keys if figures else None),
        "size": format_size(figures.bytes if figures else None),
        "writes/s": format_count(figures.writes_per_s if figures else None),
        "reads/s": format_count(group.reads_per_s),
    }


def _migrations(view: Overview) -> Section:
    columns = [
        Column("migration", "word", 2),
        Column("state", "word"),
        Column("slots", "word"),
        Column("from", "word"),
        Column("to", "word"),
        Column("copied"),
        Column("keys", detail=3),
        Column("rate", detail=4),
        Column("remaining", detail=1),
    ]
    rows = []
    for each in view.migrations:
        done = each.keys / max(1, each.keys_to_do)
        rows.append(
            [
                Cell(str(each.id)),
                Cell(each.phase, "warn"),
                Cell(_slots(each.slots)),
                Cell(f"group {each.source}"),
                Cell(f"group {each.target}"),
                Cell(f"{done:.0%}", bar=done),
                Cell(format_count(each.keys_to_do)),
                Cell(f"{format_size(each.bytes_per_s)}/s"),
                Cell(UNKNOWN if each.remaining_s is None else format_duration(each.remaining_s)),
            ]
        )
    return Section("Migrations", "", columns, rows)


def _operations(view: Overview) -> Section:
    columns = [
        Column("operation", "word"),
        Column("of", "word"),
        Column("node", "word", 2),
        Column("done"),
        Column("amount", detail=3),
        Column("remaining", detail=1),
    ]
    shown, more = most_telling(view.operations)
    rows = [
        [
            Cell(each.kind, "warn"),
            Cell(each.subject or UNKNOWN),
            Cell(str(each.node)),
            Cell(f"{each.share:.0%}", bar=each.share),
            Cell(format_amount(each.done, each.total, each.unit)),
            Cell(UNKNOWN if each.left_s is None else format_duration(each.left_s)),
        ]
        for each in shown
    ]
    return Section("Operations", f"and {more} more" if more else "", columns, rows)


def _commands(view: Overview) -> Section:
    columns = [Column("command", "word"), Column("calls/s"), Column("p50", detail=1), Column("p99")]
    rows = [
        [
            Cell(name.upper().replace("|", " ")),
            Cell(format_count(load.per_s), bar=load.per_s / (view.load.per_s or 1)),
            Cell(format_ms(load.p50_ms)),
            Cell(format_ms(load.p99_ms)),
        ]
        for name, load in view.commands.items()
    ]
    return Section("Commands", "" if rows else "no recent commands", columns, rows, is_half=True)


def _hot_slots(view: Overview) -> Section:
    columns = [Column("slot", "word"), Column("group", "word"), Column("uses/s", detail=1), Column("share")]
    rows = [
        [
            Cell(str(each.slot)),
            Cell(str(each.group)),
            Cell(format_count(each.per_s)),
            Cell(f"{each.share:.0%}", bar=each.share),
        ]
        for each in view.hot_slots
    ]
    return Section("Hot slots", "" if rows else "no hot slots", columns, rows, is_half=True)


def _controller(view: Overview) -> Section:
    controller = view.controller
    rows = [
        [Cell("now", "dim"), Cell("postponed", "warn"), Cell(why)]
        for why in (controller.postponed if controller else ())
    ]
    for each in view.decisions:
        is_refused = each.outcome not in ("asked", "done")
        why = f"{each.reason} (refused: {each.outcome})" if is_refused else each.reason
        when = Cell(f"{format_duration(each.age_s)} ago", "dim")
        rows.append([when, Cell(each.kind, "warn" if is_refused else ""), Cell(why)])
    if controller is None:
        note = "no node reports an active controller"
    elif not controller.is_on:
        note = f"switched off on node {controller.node}"
    else:
        note = f"runs on node {controller.node}"
        note += f"; switched off: {', '.join(controller.switched_off)}" if controller.switched_off else ""
        note += "" if rows else "; no decisions so far"
    return Section(
        "Controller", note, [Column("when", "word"), Column("what", "word"), Column("why", "prose")], rows
    )


def _time(duration_ms: float | None) -> Cell:
    return Cell(format_ms(duration_ms), "warn" if (duration_ms or 0) > SLOW_MS else "")


def _slots(text: str) -> str:
    ranges = text.split(",")
    more = len(ranges) - RANGES_SHOWN_MAX
    return (", ".join(ranges[:RANGES_SHOWN_MAX]) or "none") + (f" +{more}" if more > 0 else "")
