"""Medians, ratios to a peer, the table and the JSON file of a comparison."""

from __future__ import annotations

import json
import statistics
from collections import defaultdict
from dataclasses import asdict
from pathlib import Path
from typing import Any, ClassVar, Protocol

from rich.table import Table

from benchmarks.load import Rate


class Case(Protocol):
    """What is measured: a frozen dataclass, whose `str` names its row."""

    __dataclass_fields__: ClassVar[dict[str, Any]]


class Results:
    """Rates per case and system, one per round; `base` is the system whose rate is 1."""

    def __init__(self, base: str) -> None:
        self.base = base
        self.rates: defaultdict[Case, dict[str, list[Rate]]] = defaultdict(dict)

    def add(self, case: Case, system: str, rate: Rate) -> None:
        self.rates[case].setdefault(system, []).append(rate)

    @property
    def systems(self) -> list[str]:
        seen: dict[str, None] = {}
        for by_system in self.rates.values():
            seen.update(dict.fromkeys(by_system))
        return list(seen)

    def median(self, case: Case, system: str) -> float | None:
        rates = self.rates[case].get(system)
        return statistics.median(rate.rps for rate in rates) if rates else None

    def ratio(self, case: Case, system: str) -> float | None:
        """Median over the rounds of the ratio within a round: what disturbs a round disturbs both."""
        rates = self.rates[case]
        pairs = list(zip(rates.get(system, []), rates.get(self.base, []), strict=False))
        return statistics.median(ours.rps / theirs.rps for ours, theirs in pairs) if pairs else None

    def ratios(self, system: str) -> list[float]:
        """The ratio of each case that was measured on `system`."""
        return [ratio for case in self.rates if (ratio := self.ratio(case, system)) is not None]

    def spread(self, case: Case, system: str) -> float:
        """(highest - lowest) / median of the rounds."""
        rates = [rate.rps for rate in self.rates[case].get(system, [])]
        return (max(rates) - min(rates)) / statistics.median(rates) if rates else 0.0

    def ratio_table(self, title: str) -> Table:
        """The base's rate and the other systems' ratios, then their geometric mean and the lowest."""
        others = [system for system in self.systems if system != self.base]
        table = Table(title=title, title_justify="left", header_style="bold")
        table.add_column("")
        for heading in (self.base, *others):
            table.add_column(heading, justify="right")
        for case in self.rates:
            ratios = (
                f"{self.ratio(case, system):.2f} ±{self.spread(case, system) / 2:4.0%}" for system in others
            )
            table.add_row(str(case), short_rate(self.median(case, self.base) or 0), *ratios)
        table.add_section()
        for name, summary in (("geometric mean", statistics.geometric_mean), ("lowest", min)):
            table.add_row(name, "", *(f"{summary(self.ratios(each)):.2f}" for each in others), style="bold")
        return table

    def document(self, machine: dict[str, str], parameters: dict[str, object]) -> dict[str, object]:
        rows = [
            {
                "case": str(case),
                **asdict(case),
                "system": system,
                "median_rps": self.median(case, system),
                "ratio": self.ratio(case, system),
                "rounds": [asdict(rate) for rate in rates],
            }
            for case, by_system in self.rates.items()
            for system, rates in by_system.items()
        ]
        return {"machine": machine, "parameters": parameters, "base": self.base, "results": rows}


def write_json(path: Path | None, document: dict[str, object]) -> None:
    if path is not None:
        path.write_text(json.dumps(document, indent=1) + "\n")


def short_rate(rps: float) -> str:
    for unit, suffix in ((1e6, "M"), (1e3, "k")):
        if rps >= unit:
            return f"{rps / unit:.3g}{suffix}/s"
    return f"{rps:.0f}/s"
