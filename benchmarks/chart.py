"""`python -m benchmarks.chart`: the charts of the docs, from the JSON files of other benchmarks."""

from __future__ import annotations

import json
from pathlib import Path

import click
import matplotlib as mpl
from matplotlib.figure import Figure

from benchmarks.paired import DEFAULT

COLOURS = ("#3572a5", "#d9822b")


@click.group()
def main() -> None:
    """Draw a chart, in the format that the suffix of OUTPUT names."""


@main.command()
@click.argument("workloads", type=click.Path(exists=True, path_type=Path))
@click.argument("programs", type=click.Path(exists=True, path_type=Path))
@click.argument("output", type=click.Path(path_type=Path))
def speed(workloads: Path, programs: Path, output: Path) -> None:
    """Draw the default cluster's ratios as bars, from the files of `workloads` and `programs`."""
    figure = Figure(figsize=(7.5, 6.5), layout="constrained")
    axes = figure.subplots()
    for label, path, colour in zip(("workloads", "programs"), (workloads, programs), COLOURS, strict=True):
        rows = [row for row in json.loads(path.read_text())["results"] if row["system"] == DEFAULT]
        rows.sort(key=lambda row: -row["ratio"])
        names, ratios = [row["case"] for row in rows], [row["ratio"] for row in rows]
        axes.bar_label(axes.barh(names, ratios, color=colour, label=label), fmt="%.2f", padding=3, size=8)
    axes.axvline(1, color="grey", linestyle="--", linewidth=1)
    axes.set_xlabel("three redraft nodes ÷ one Valkey with appendfsync always", size=9)
    axes.margins(x=0.08, y=0.01)
    axes.invert_yaxis()
    axes.tick_params(labelsize=8, left=False)
    axes.spines[["top", "right"]].set_visible(False)
    axes.legend(loc="lower center", bbox_to_anchor=(0.75, 0), frameon=False, fontsize=8)
    _save(figure, output)


@main.command()
@click.argument("counts", type=click.Path(exists=True, path_type=Path))
@click.argument("output", type=click.Path(path_type=Path))
def capacity(counts: Path, output: Path) -> None:
    """Draw how the work of the busiest node falls with the number of nodes, from the file of `counted`."""
    calls: dict[tuple[str, str], dict[int, float]] = {}
    for row in json.loads(counts.read_text())["results"]:
        calls.setdefault((row["load"], row["clients"]), {})[row["nodes"]] = row["busiest"]["calls"]
    figure = Figure(figsize=(7.5, 3.7), layout="constrained")
    axes = figure.subplots()
    for (load, clients), line in calls.items():
        style, colour = "o-" if load == "set" else "s:", COLOURS[clients != "cluster"]
        label = f"{load.upper()}, {clients} clients"
        axes.loglog(list(line), list(line.values()), style, color=colour, markersize=3, label=label)
        axes.set_xticks(list(line), map(str, line))
    axes.minorticks_off()
    axes.yaxis.set_major_formatter("{x:g}")
    axes.set_xlabel("nodes", size=9)
    axes.set_ylabel("calls at the busiest node per command", size=9)
    axes.tick_params(labelsize=8)
    axes.spines[["top", "right"]].set_visible(False)
    axes.legend(frameon=False, fontsize=8)
    _save(figure, output)


def _save(figure: Figure, output: Path) -> None:
    with mpl.rc_context({"svg.fonttype": "none", "svg.hashsalt": "redraft"}):
        figure.savefig(output, metadata={"Date": None})


if __name__ == "__main__":
    main()
