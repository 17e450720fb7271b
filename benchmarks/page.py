"""`python -m benchmarks.page`: measure docs/reference/performance.md, and rewrite its tables.

This runs the commands that the page shows, and the one for uncached data in long-runs.md.  It also rewrites
the README's table.  Nothing is written until all of them have passed, at one commit and on a quiet machine.
An interrupted run continues where it stopped.  With HEADINGS, only those sections are measured for now.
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
LONG_RUNS: Final = ROOT / "docs/reference/long-runs.md"
README: Final = ROOT / "README.md"
STOLEN_SHARE_MAX: Final = 0.05
PROGRAMS: Final = ("redis-server", "valkey-server", "kvrocks", "etcd", "wrk", "node")
COMMAND: Final = re.compile(r"(?m)^\$ python -m benchmarks\.(.+)$")
TABLE: Final = re.compile(r"(?m)(?:^\|.*\n)+")
MEASURED_WITH: Final = re.compile(r"(?m)^Measured with .*$")


def section(text: str, heading: str) -> str:
    """Return a page's text from a heading to the next one of any level."""
    if not (found := re.search(rf"(?ms)^#+ {re.escape(heading)}\n.*?(?=^#|\Z)", text)):
        raise click.ClickException(f"The heading {heading!r} is missing.")
    return found[0]


def page_of(heading: str) -> Path:
    return LONG_RUNS if heading == page_tables.UNCACHED else PAGE


def command_of(heading: str) -> str:
    """Return the benchmark below a heading, with its options."""
    if len(found := COMMAND.findall(section(page_of(heading).read_text(), heading))) != 1:
        raise click.ClickException(f"{heading!r} has {len(found)} commands instead of one.")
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


def with_origin(text: str, heading: str, facts: dict[str, str]) -> str:
    """Return a page in which the line "Measured with" below a heading names this run."""
    old, release = section(text, heading), facts["redraft"].split()[0]
    return text.replace(old, MEASURED_WITH.sub(f"Measured with release {release} ({facts['cpu']}).", old))


def rewritten(documents: dict[str, Document]) -> dict[Path, str]:
    """Return the new text of each page, given the results for every heading."""
    texts = {path: path.read_text() for path in (PAGE, LONG_RUNS, README)}
    tables = {heading: page_tables.BY_HEADING[heading](each) for heading, each in documents.items()}
    for heading, new in tables.items():
        texts[page_of(heading)] = with_tables(texts[page_of(heading)], heading, new)
    texts[PAGE] = with_tables(texts[PAGE], "Method", [page_tables.method(list(documents.values()))])
    texts[README] = with_tables(texts[README], "Speed", [page_tables.summary(tables)])
    for path, heading in ((LONG_RUNS, page_tables.UNCACHED), (README, "Speed")):
        texts[path] = with_origin(texts[path], heading, documents[page_tables.UNCACHED]["machine"])
    return texts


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
        taken_s = time.monotonic() - began_s
        share = (machine.stolen_s() - stolen_s) / taken_s
        click.echo(f"This took {taken_s / 60:.1f} minutes.")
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
@click.argument(
    "headings", nargs=-1, type=click.Choice(list(page_tables.BY_HEADING)), metavar="[HEADINGS]..."
)
@click.option("--results", type=Path, help="The folder for the results.  Default: build/performance/COMMIT")
def main(headings: tuple[str, ...], results: Path | None) -> None:
    results = (results or ROOT / "build/performance" / machine.commit().removesuffix("-dirty")).resolve()
    results.mkdir(parents=True, exist_ok=True)
    commands = {heading: command_of(heading) for heading in page_tables.BY_HEADING}
    documents = {
        heading: measured(command, results)
        for heading, command in commands.items()
        if not headings or heading in headings or file_of(command, results).exists()
    }
    if missing := [heading for heading in commands if heading not in documents]:
        click.echo(f"No page is written until these are measured too: {', '.join(missing)}.")
        return
    check_one_run(list(documents.values()))
    for path, text in rewritten(documents).items():
        path.write_text(text)
    click.echo("The tables are written.  Check that the text around them still holds.")


if __name__ == "__main__":
    main()
