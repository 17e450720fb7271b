"""`python -m benchmarks.chart`: the throughput over time, from the files of `benchmarks.growth`."""

from __future__ import annotations

import json
from itertools import groupby
from pathlib import Path

import click
import matplotlib as mpl
from matplotlib.figure import Figure

COLOUR = "#3572a5"


@click.command()
@click.argument("runs", nargs=-1, required=True, type=click.Path(exists=True, path_type=Path))
@click.argument("output", type=click.Path(path_type=Path))
def main(runs: tuple[Path, ...], output: Path) -> None:
    """Draw the chart, in the format that the suffix of OUTPUT names."""
    documents = [json.loads(run.read_text()) for run in runs]
    panels = [(each, name) for each in documents for name in each["samples"][0]["rates"]]
    figure = Figure(figsize=(7.5, 0.6 + 1.9 * len(panels)), layout="constrained")
    for (document, name), axes in zip(panels, figure.subplots(len(panels), squeeze=False)[:, 0], strict=True):
        samples, unit = (
            document["samples"],
            "jobs" if document["parameters"]["load"] == "queues" else "commands",
        )
        rates = [each["rates"][name] for each in samples]
        axes.plot([each["s"] for each in samples], rates, color=COLOUR)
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
    with mpl.rc_context({"svg.fonttype": "none", "svg.hashsalt": "redraft"}):
        figure.savefig(output, metadata={"Date": None})


if __name__ == "__main__":
    main()
