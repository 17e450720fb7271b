"""Tables that fit a terminal by leaving out details and wrapping cells, where rich would cut every cell."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from typing import Final

from rich.box import SIMPLE_HEAD
from rich.console import Console, ConsoleOptions, RenderResult
from rich.table import Table
from rich.text import Text

PIPE_COLUMNS: Final = 10_000  # In a pipe, rich would truncate tables to 80 columns.
HOST_COLUMNS: Final = ("address", "machine")
_DETAILS: Final = ("id", "round trip", "other ports", "term", "applied", "commit", "MB/s", "amount")
"""The columns that a narrow terminal drops, in this order."""
_WRAPPED: Final = (*HOST_COLUMNS, "locality", "slots", "state", "command", "locked keys", "of", "way out")
_NUMBERS: Final = ("term", "commit", "applied", "keys", "round trip", "leaders", "replicas")
_NEXT_FOLLOWER: Final = re.compile(r", (?=\d+ |[a-z])")
_GAP: Final = 3

_Columns = dict[str, list[Text]]


def fitted_table(*titles: str) -> Table:
    """Return an empty table with these columns."""
    return _FittedTable(*titles)


def shared_domain(addresses: Iterable[str]) -> str:
    """Return the end that all host names share, from a dot on, or "" if there is none."""
    hosts = [address.rpartition(":")[0] for address in addresses]
    ends = (hosts[0][dot.start() :] for dot in re.finditer(r"\.", hosts[0])) if hosts else ()
    return next((end for end in ends if end[-1].isalpha() and all(each.endswith(end) for each in hosts)), "")


def without_domain(address: Text, domain: str) -> Text:
    """Return an address without the `shared_domain` of its host."""
    return Text(address.plain.replace(f"{domain}:", ":"), address.style)


class _FittedTable(Table):
    def __rich_console__(self, console: Console, options: ConsoleOptions) -> RenderResult:
        columns: _Columns = {
            str(column.header): [
                cell.copy() if isinstance(cell, Text) else Text(str(cell)) for cell in column.cells
            ]
            for column in self.columns
        }
        notes, steps = [], _narrow(columns)
        while _width(columns) > options.max_width and (note := next(steps, None)) is not None:
            notes.append(note)
        table = Table(box=SIMPLE_HEAD, pad_edge=False, header_style="dim", show_edge=False)
        for title in columns:
            table.add_column(
                title,
                justify="right" if title in _NUMBERS else "left",
                no_wrap=title not in _WRAPPED,
                overflow="fold",
            )
        for row in zip(*columns.values(), strict=True):
            table.add_row(*row)
        yield table
        yield from (Text(note, "dim") for note in notes if note)


def _width(columns: _Columns) -> int:
    lines = (
        [title, *(line for cell in cells for line in cell.plain.split("\n"))]
        for title, cells in columns.items()
    )
    return sum(max(map(len, each)) + _GAP for each in lines) - _GAP


def _narrow(columns: _Columns) -> Iterator[str]:
    """Make the columns narrower step by step.  After each, yield what the reader must be told, or ""."""
    for title in _DETAILS:
        columns.pop(title, None)
        yield ""
    for title in columns.keys() & HOST_COLUMNS:
        if domain := shared_domain(cell.plain for cell in columns[title]):
            columns[title] = [without_domain(cell, domain) for cell in columns[title]]
            yield f"Host names end in {domain}"
    for cell in columns.get("followers", ()):
        cell.plain = _NEXT_FOLLOWER.sub(",\n", cell.plain)  # The length stays, and with it the styles.
    yield ""
    for cell in columns.get("locality", ()):
        cell.plain = cell.plain.replace(",", ",\n")
    yield ""
    columns.pop("keys" if "migration" in columns else "locality", None)
    yield ""
