"""Lays out the `Screen` of `redraft top` to fit a terminal's width."""

from __future__ import annotations

import math
from collections.abc import Iterator
from itertools import groupby
from typing import Final

from rich.console import ConsoleOptions, Group, RenderableType
from rich.table import Table
from rich.text import Text

from redraft.cli.client.fitted_table import HOST_COLUMNS, shared_domain, without_domain
from redraft.server.monitoring.screen import Cell, Chart, Screen, Section

GAP: Final = 2
HALVES_GAP: Final = 4
HALF_WIDTH_MIN: Final = 36
PROSE_WIDTH_MIN: Final = 14
BAR_WIDTH: Final = 6
TALL_LINES: Final = 40
"""In terminals with at least this many lines, charts are three lines high instead of one."""

_STYLES: Final = {"": "", "good": "green", "warn": "yellow", "bad": "bold red", "dim": "dim"}


def printable(text: str, style: str = "") -> Text:
    """Return the text in a form that can't be interpreted as markup or terminal control codes."""
    return Text("".join(each if each.isprintable() else "?" for each in text), style)


class TopView:
    """Renders the cluster overview for a console's size and character encoding."""

    def __init__(self, options: ConsoleOptions, *, is_piped: bool = False) -> None:
        self._is_piped = is_piped
        self._width = options.max_width
        half = (self._width - HALVES_GAP) // 2
        self._half = half if half >= HALF_WIDTH_MIN else self._width
        self._chart_lines = 3 if options.size.height >= TALL_LINES else 1
        self._is_ascii = options.ascii_only
        self._levels, self._bar = (" ..::||##", "#.") if options.ascii_only else (" ▁▂▃▄▅▆▇█", "━─")

    def draw(self, screen: Screen) -> Group:
        """Render the whole screen, even if it is taller than the terminal."""
        return Group(*self._parts(screen))

    def _parts(self, screen: Screen) -> Iterator[RenderableType]:
        tone = _STYLES[screen.health.tone]
        health = printable(f" {screen.health.text} ", f"bold reverse {tone}")
        yield Text("  ").join([Text("redraft", "bold"), health, printable(screen.source, "dim")])
        totals = Text("  ").join(
            Text.assemble((f"{title} ", "dim"), (cell.text, f"bold {_STYLES[cell.tone]}"))
            for title, cell in screen.totals.items()
        )
        problems = [printable(f"! {problem}", tone) for problem in screen.problems]
        # Programs find the totals in the second line.
        yield from (totals, *problems) if self._is_piped else (*problems, totals)
        yield from (printable(note, "dim") for note in screen.notes)
        yield from self._halves(
            [self._chart(*each) for each in zip(screen.charts, ("cyan", "magenta"), strict=True)]
        )
        for is_half, sections in groupby(screen.sections, lambda each: each.is_half):
            if is_half:
                yield from self._halves([self._section(each, self._half) for each in sections])
            else:
                yield from (self._section(each, self._width) for each in sections)

    def _halves(self, parts: list[Group]) -> Iterator[RenderableType]:
        if self._half == self._width:
            yield from parts
            return
        grid = Table.grid()
        for width in (self._half, HALVES_GAP, self._half):
            grid.add_column(width=width)
        grid.add_row(parts[0], "", parts[1])
        yield grid

    def _chart(self, chart: Chart, style: str) -> Group:
        """Render a chart in which each column shows the peak of the seconds that it covers."""
        values, width = [0.0] * (chart.seconds - len(chart.values)) + chart.values, self._half
        peaks = [
            max(values[at * len(values) // width : math.ceil((at + 1) * len(values) / width)])
            for at in range(width)
        ]
        eighths = [max(1, round(peak * 8 * self._chart_lines)) for peak in peaks]
        lines = [
            Text("".join(self._levels[min(8, max(0, each - 8 * line))] for each in eighths), style)
            for line in reversed(range(self._chart_lines))
        ]
        title = Text.assemble(
            f"{chart.title} ", (chart.now, "bold"), (f"  {chart.note} in {chart.seconds // 60} min", "dim")
        )
        return Group("", title, *lines)

    def _section(self, section: Section, width: int) -> Group:
        title = Text.assemble((section.title, "bold"), "  ", printable(section.note, "dim"))
        if not section.rows:
            return Group("", title)
        rows = [[self._cell(cell) for cell in row] for row in section.rows]
        shown = _fitting(section, rows, width)
        for at, column in enumerate(section.columns if len(shown) < len(section.columns) else ()):
            if column.title in HOST_COLUMNS and (domain := shared_domain(row[at].plain for row in rows)):
                for row in rows:
                    row[at] = without_domain(row[at], domain)
                title.append_text(printable(f"{'; ' * bool(section.note)}hosts end in {domain}", "dim"))
                shown = _fitting(section, rows, width)
        table = Table(box=None, padding=(0, GAP // 2), pad_edge=False, header_style="dim")
        for column in (section.columns[at] for at in shown):
            table.add_column(
                column.title,
                justify="right" if column.kind == "number" else "left",
                no_wrap=column.kind != "prose" and column.title not in HOST_COLUMNS,
                overflow="fold" if column.title in HOST_COLUMNS else "crop" if self._is_ascii else "ellipsis",
            )
        for row in rows:
            table.add_row(*(row[at] for at in shown))
        return Group("", title, table)

    def _cell(self, cell: Cell) -> Text:
        if cell.bar is None:
            return printable(cell.text, _STYLES[cell.tone])
        filled = min(BAR_WIDTH, round(cell.bar * BAR_WIDTH))
        bar = (self._bar[0] * filled, "cyan"), (self._bar[1] * (BAR_WIDTH - filled), "bright_black")
        return Text.assemble(*bar, printable(f" {cell.text:>5}", _STYLES[cell.tone]))


def _fitting(section: Section, rows: list[list[Text]], width: int) -> list[int]:
    """Return the indexes of the table columns that fit the width, dropping the least important first."""
    needed = {}
    for at, column in enumerate(section.columns):
        widest = max(len(column.title), *(row[at].cell_len for row in rows))
        needed[at] = GAP + (min(widest, PROSE_WIDTH_MIN) if column.kind == "prose" else widest)
    for at in sorted(needed, key=lambda at: -section.columns[at].detail):
        if section.columns[at].detail and sum(needed.values()) - GAP > width:
            del needed[at]
    return list(needed)
