"""`python -m benchmarks.page`: measure docs/reference/performance.md, and rewrite its tables and chart.

This runs the commands that the page shows, and also rewrites the README's table.  Nothing is written unless
all of them pass, at one commit and on a quiet machine.  An interrupted run continues where it stopped.
"""

from __future__ import annotations

import json
import os
import re
import shlex
import shutil
import subprocess
import sys
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Final

import click

from benchmarks import machine, page_tables
from benchmarks.page_tables import Document, Table
from benchmarks.results import write_json
from tests.support.cluster.harness import ROOT

PAGE: Final = ROOT / "docs/reference/performance.md"
CHART: Final = ROOT / "docs/images/speed.svg"
README: Final = ROOT / "README.md"
STOLEN_SHARE_MAX: Final = 0.05
PROGRAMS: Final = ("redis-server", "valkey-server", "kvrocks", "etcd", "wrk", "sidekiq", "node")
COMMAND: Final = re.compile(r"(?m)^\$ python -m benchmarks\.(.+)$")
TABLE: Final = re.compile(r"(?m)(?:^\|.*\n)+")


def section(text: str, heading: str) -> str:
    """Return a page's text from a heading to the next one of any level."""
    if not (found := re.search(rf"(?ms)^#+ {re.escape(heading)}\n.*?(?=^#|\Z)", text)):
        raise click.ClickException(f"The heading {heading!r} is missing.")
    return found[0]


def markdown(table: Table) -> str:
    headings, *rows = table
    return "".join(f"| {' | '.join(row)} |\n" for row in (headings, ["---"] * len(headings), *rows))


def with_tables(text: str, heading: str, tables: Sequence[Table]) -> str:
    """Return a page in which the tables below a heading are replaced."""
    old = section(text, heading)
    *before, last = TABLE.split(old)
    if len(before) != len(tables):
        raise click.ClickException(f"{heading!r} has {len(before)} tables instead of {len(tables)}.")
    new = "".join(prose + markdown(table) for prose, table in zip(before, tables, strict=True))
    return text.replace(old, new + last)


def run(module: str, *flags: str | Path) -> None:
    if subprocess.run([sys.executable, "-m", f"benchmarks.{module}", *flags], cwd=ROOT).returncode:
        raise click.ClickException(f"benchmarks.{module} failed.")


def file_of(command: str, results: Path) -> Path:
    return results / (re.sub(r"\W+", "-", command) + ".json")


def measured(command: str, results: Path) -> Document:
    """Return a benchmark's results.  It runs unless they have been saved."""
    path, unchecked = file_of(command, results), results / "unchecked"
    if not path.exists():
        check_ready(results)
        click.secho(f"\n{command}", bold=True)
        began_s, stolen_s = time.monotonic(), machine.stolen_s()
        run(*shlex.split(command), "--json", unchecked)
        share = (machine.stolen_s() - stolen_s) / (time.monotonic() - began_s)
        document = json.loads(unchecked.read_text()) | {"stolen_share": share}
        check_conditions(command, document)
        write_json(path, document)
        unchecked.unlink()
    return json.loads(path.read_text())


def check_ready(results: Path) -> None:
    """Report now what would otherwise spoil the run after many minutes."""
    if machine.commit().endswith("-dirty"):
        raise click.ClickException("Commit your changes first, so that the page can name the code.")
    if missing := [name for name in PROGRAMS if not shutil.which(name)]:
        raise click.ClickException(f"These programs are not on the PATH: {', '.join(missing)}.")
    if os.geteuid():
        raise click.ClickException("The page needs root for its zones.")
    saved = (json.loads(path.read_text()) for path in results.glob("*.json"))
    check_one_run([{"machine": machine.facts(results)}, *saved])


def check_conditions(command: str, document: Document) -> None:
    if document["stolen_share"] > STOLEN_SHARE_MAX:
        raise click.ClickException(f"The host took {document['stolen_share']:.0%} of the CPU time.")
    if document["parameters"].get("network") == "loopback" and "--loopback" not in command:
        raise click.ClickException("The page needs zones, which this machine could not set up.")


def check_one_run(documents: Sequence[Document]) -> None:
    for fact in ("redraft", "cpu"):
        if len(found := {each["machine"][fact] for each in documents}) > 1:
            raise click.ClickException(f"The saved results mix {' and '.join(sorted(found))}.")


@click.command(help=__doc__)
@click.option("--results", type=Path, help="The folder for the results.  Default: build/performance/COMMIT")
def main(results: Path | None) -> None:
    results = (results or ROOT / "build/performance" / machine.commit().removesuffix("-dirty")).resolve()
    results.mkdir(parents=True, exist_ok=True)
    page = PAGE.read_text()
    commands = {heading: COMMAND.findall(section(page, heading)) for heading in page_tables.BY_HEADING}
    documents = {heading: [measured(each, results) for each in lines] for heading, lines in commands.items()}
    everything = [each for some in documents.values() for each in some]
    check_one_run(everything)
    for heading, tables_of in page_tables.BY_HEADING.items():
        page = with_tables(page, heading, tables_of(*documents[heading]))
    page = with_tables(page, "Method", [page_tables.method(everything)])
    summary = page_tables.summary(*documents[page_tables.PEERS], *documents[page_tables.DRAWN])
    readme = with_tables(README.read_text(), "Speed", [summary])
    charted = (commands[heading][0] for heading in (page_tables.WORKLOADS, page_tables.PROGRAMS))
    run("chart", "speed", *(file_of(command, results) for command in charted), CHART)
    PAGE.write_text(page)
    README.write_text(readme)
    click.echo("The tables and the chart are written.  Check that the text around them still holds.")


if __name__ == "__main__":
    main()
