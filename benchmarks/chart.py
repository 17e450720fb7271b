"""`python -m benchmarks.chart`: the charts of the docs, from the JSON files of other benchmarks."""

from __future__ import annotations

import json
from itertools import groupby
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
@click.argument("runs", nargs=-1, required=True, type=click.Path(exists=True, path_type=Path))
@click.argument("output", type=click.Path(path_type=Path))
def growth(runs: tuple[Path, ...], output: Path) -> None:
    """Draw the throughput over time, from files of `growth`."""
    documents = [json.loads(run.read_text()) for run in runs]
    panels = [(each, name) for each in documents for name in each["samples"][0]["rates"]]
    figure = Figure(figsize=(7.5, 0.6 + 1.9 * len(panels)), layout="constrained")
    for (document, name), axes in zip(panels, figure.subplots(len(panels), squeeze=False)[:, 0], strict=True):
        samples, unit = (
            document["samples"],
            "jobs" if document["parameters"]["load"] == "queues" else "commands",
        )
        rates = [each["rates"][name] for each in samples]
        axes.plot([each["s"] for each in samples], rates, color=COLOURS[0])
        for machines, step in groupby(samples, lambda each: each["machines"]):
            since_s = next(step)["s"]
            axes.axvline(since_s, color="grey", linestyle="--", linewidth=1)
            axes.text(
                since_s, 0.98, f" {machines} nodes", transform=axes.get_xaxis_transform(), va="top", size=8
            )
        axes.set_ylim(0, 1.15 * max(rates))
        axes.set_title(name, loc="left", size=9)
        axes.set_ylabel(f"{unit} per second", size=9)
        axes.tick_params(labelsize=8)
        axes.spines[["top", "right"]].set_visible(False)
    axes.set_xlabel("seconds", size=9)
    _save(figure, output)


def _save(figure: Figure, output: Path) -> None:
    with mpl.rc_context({"svg.fonttype": "none", "svg.hashsalt": "redraft"}):
        figure.savefig(output, metadata={"Date": None})


if __name__ == "__main__":
    main()
