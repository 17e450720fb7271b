"""`python -m benchmarks.file_backups`: backups of keys and of files, beside copies of Kvrocks's checkpoints.

The disk holds at most one server's data, one case's backups and one restored copy.  Each figure is printed
and saved when it is known.  A failed case doesn't stop the others, but the exit code is then 1.
`benchmarks/README.md` describes the method.
"""

from __future__ import annotations

import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
import traceback
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import asdict, dataclass
from itertools import product
from pathlib import Path
from typing import Any

import click

from benchmarks import machine, paced
from benchmarks.backup_sources import FILES, FORMATS, KVROCKS, KvrocksSource, RedraftSource, Source
from benchmarks.backups import BUCKET, FOLDER, WARM_UP_BYTES
from benchmarks.fill import key
from benchmarks.load import HOST, expect
from benchmarks.options import dir_option, json_option
from benchmarks.results import write_json
from redraft.storage.archive.locations import location_of
from tests.support.cluster.harness import ROOT
from tests.support.cluster.processes import STOP_S
from tests.support.cluster.wait import DeadlineError
from tests.support.object_store import SeaweedFS, list_files

LOAD, FIRST, START, NEXT, ROTATE, LATENCY = PARTS = ("load", "first", "start", "next", "rotate", "latency")
WARM_UP_S = 1.0


@dataclass(frozen=True)
class Plan:
    keys: int
    size: int
    formats: tuple[str, ...]
    destinations: tuple[str, ...]
    parts: tuple[str, ...]
    memory_budget: str
    rate: float
    seconds: float
    settle: float
    keep: bool


class Run:
    """The cases of one run.  Everything but the loaded servers is below `scratch`."""

    def __init__(self, plan: Plan, scratch: Path, facts: dict[str, str], json_path: Path | None) -> None:
        self._plan, self._scratch, self._facts, self._json_path = plan, scratch, facts, json_path
        self._rows: dict[str, dict[str, float]] = {}
        self.failed: list[str] = []
        self._store = SeaweedFS(scratch) if BUCKET in plan.destinations else None
        if self._store:
            os.environ.update(self._store.environment)  # Nodes inherit it, because they upload the files.

    def measure(self, name: str, source: Source, formats: list[str]) -> None:
        plan, cases = self._plan, list(product(formats, self._plan.destinations))
        with self._case(name), source.running():
            if (missing := plan.keys - source.keys) > 0:
                began = time.monotonic()
                source.fill_to(plan.keys)
                seconds = time.monotonic() - began
                self._settle(source)
                disk_mb = machine.disk_bytes(source.directory) / 1e6
                self._note(f"{name}, load", {"s": seconds, "keys": missing, "MB on disk": disk_mb})
            for format_, destination in cases if {*plan.parts} - {LOAD, LATENCY} else ():
                with self._case(f"{format_}, {destination}") as case, self._empty(destination) as parent:
                    self._back_up_and_restore(case, source, format_, parent)
            if LATENCY in plan.parts:
                with self._case(f"{name}, latency without a backup") as case:
                    self._note(case, self._latency(source))
                for format_, destination in cases:
                    with (
                        self._case(f"{format_}, {destination}, latency") as case,
                        self._empty(destination) as parent,
                    ):
                        self._note(case, self._latency(source, format_, parent))

    def _back_up_and_restore(self, case: str, source: Source, format_: str, parent: str) -> None:
        parts = self._plan.parts
        with self._storing(f"{case}, first backup", source, parent):
            run(source.prepare_backup(format_, parent))
        if START in parts:
            with self._case(f"{case}, start") as name:
                self._note(name, self._start(source, f"{parent}/first"))
        if NEXT in parts:
            source.fill_to(source.keys + source.keys // 100)
            with self._storing(f"{case}, next backup", source, parent):
                run(source.prepare_backup(format_, parent, is_next=True))
        if ROTATE in parts and format_ == FILES:
            assert isinstance(source, RedraftSource)
            with self._storing(f"{case}, rotate", source, parent):
                run(source.command("backup", "rotate", parent, "--files", "--keep=1"))

    @contextmanager
    def _storing(self, name: str, source: Source, parent: str) -> Iterator[None]:
        """Measure a block that writes a backup."""
        before = stored_files(parent)
        self._settle(source)
        began = time.monotonic()
        yield
        if isinstance(folder := location_of(parent), Path):
            machine.sync_files(folder)
        seconds = time.monotonic() - began
        new_bytes = sum(size for _, size in stored_files(parent) - before)
        self._note(name, {"s": seconds, "new MB": new_bytes / 1e6, "keys": source.keys})

    def _start(self, source: Source, backup: str) -> dict[str, float]:
        self._settle(source)
        began = time.monotonic()
        with (
            tempfile.TemporaryDirectory(dir=self._scratch) as directory,
            source.serve(Path(directory), backup) as copy,
        ):
            machine.sync_files(Path(directory))
            seconds = time.monotonic() - began
            source.check_copy(copy)
            return {"s": seconds, "peak MB": copy.peak_resident_bytes() / 1e6}

    def _latency(self, source: Source, format_: str | None = None, parent: str = "") -> dict[str, float]:
        """Load the server for one window, during a backup in this format if one is given."""
        self._settle(source)
        with clients(source, self._plan.rate) as loads:
            began = time.monotonic()
            with ExitStack() as stack:
                if format_:
                    backup = stack.enter_context(interruptible(source.prepare_backup(format_, parent)))
                    with suppress(subprocess.TimeoutExpired):
                        expect("The backup's exit code", backup.wait(self._plan.seconds), 0)
                else:
                    time.sleep(self._plan.seconds)
                ended = time.monotonic()
                reports = {name: json.loads(paced.tell(load, "report")) for name, load in loads.items()}
        row = {"s": ended - began}
        for name, report in reports.items():
            expect(f"The wrong replies to {name}", report["wrong"], [])
            figures = paced.summary([ms for due, ms in report["rows"] if began <= due <= ended])
            row |= {f"{name} {unit}": figure for unit, figure in figures.items()}
        return row | {"errors": sum(len(each["failures"]) for each in reports.values())}

    def _settle(self, source: Source) -> None:
        """Wait for compactions, and empty the page cache."""
        source.restart_if_dead()
        try:
            source.system.wait_until_idle(self._plan.settle)
        except DeadlineError:
            click.echo(f"The server is still busy after {self._plan.settle:g} s.")
        for directory in (source.directory, self._scratch):
            machine.drop_page_cache(directory)

    @contextmanager
    def _empty(self, destination: str) -> Iterator[str]:
        """Yield a place for backups, and then free its space, which a running SeaweedFS would do late."""
        with ExitStack() as stack:
            stack.callback(self._clear_scratch)
            if destination == FOLDER:
                yield str(self._scratch / "backups")
            else:
                assert self._store is not None
                stack.enter_context(self._store)
                location_of(self._store.new_url()).write_bytes(os.urandom(WARM_UP_BYTES))
                yield self._store.new_url()

    def _clear_scratch(self) -> None:
        for path in self._scratch.iterdir():
            if path.is_dir():
                shutil.rmtree(path)
            elif path.name != "s3.json":
                path.unlink()

    @contextmanager
    def _case(self, name: str) -> Iterator[str]:
        try:
            yield name
        except Exception:  # noqa: BLE001 - the other cases are still worth measuring
            self.failed.append(name)
            click.echo(f"{name}: FAILED\n{traceback.format_exc()}")

    def _note(self, name: str, row: dict[str, float]) -> None:
        self._rows[name] = row
        click.echo(f"{name}: " + "; ".join(f"{round(figure, 2):,} {unit}" for unit, figure in row.items()))
        document = {"machine": self._facts, "parameters": asdict(self._plan), "results": self._rows}
        write_json(self._json_path, dict(document))


def run(command: list[str]) -> None:
    subprocess.run(command, cwd=ROOT, stdout=sys.stderr, check=True)


@contextmanager
def interruptible(command: list[str]) -> Iterator[subprocess.Popen[bytes]]:
    """Start a command, and end it as Ctrl-C does, so that it can tell the server to stop too."""
    with subprocess.Popen(command, cwd=ROOT, stdout=sys.stderr) as process:
        try:
            yield process
        finally:
            process.send_signal(signal.SIGINT)
            with suppress(subprocess.TimeoutExpired):
                process.wait(STOP_S)
            process.kill()


@contextmanager
def clients(source: Source, rate: float) -> Iterator[dict[str, subprocess.Popen[bytes]]]:
    """Overwrite the first few keys, and read all the others, each at half the rate."""
    first, loads = source.overwritten, {}
    shares = {"GET": (source.keys - first, [f"--first={first}", "--reads=1"]), "SET": (first, [])}
    with ExitStack() as stack:
        for name, (keys, flags) in shares.items():
            load = paced.start_writer(rate / 2, keys, source.size, *flags)
            loads[name] = stack.enter_context(load)
            stack.callback(load.kill)
        for load in loads.values():
            paced.aim(load, [f"{HOST}:{source.system.port}"])
        time.sleep(WARM_UP_S)
        yield loads


def stored_files(parent: str) -> set[tuple[str, int]]:
    """Return the name and size of each file or object below a directory."""
    return {(str(each), each.stat().st_size) for each in list_files(location_of(parent))}


def choices(flag: str, name: str, values: tuple[str, ...]) -> Any:
    kind = click.Choice(values)
    return click.option(
        flag, name, type=kind, multiple=True, default=values, help="Repeatable; default: all."
    )


@click.command(context_settings={"show_default": True})
@click.option("--keys", type=click.IntRange(1000), default=10_000_000)
@click.option("--size", type=click.IntRange(16, 1_000_000), default=285, help="Bytes of a value.")
@choices("--format", "formats", FORMATS)
@choices("--to", "destinations", (FOLDER, BUCKET))
@choices("--part", "parts", PARTS)
@click.option("--memory-budget", default="800mb", help="Of a redraft node; that of a container of 2 GB.")
@click.option("--rate", default=1000.0, help="Requests per second, of which half are SETs.")
@click.option("--seconds", default=20.0, help="The longest window for a latency.")
@click.option("--settle", default=60.0, help="The longest wait for compactions, in seconds.")
@click.option("--keep", is_flag=True, help="Leave the loaded servers' data for a later run.")
@json_option
@dir_option
def main(json_path: Path | None, parent: Path, **options: Any) -> None:
    """Measure backups of keys and of files; this needs three times the data in free disk space."""
    plan, parent = Plan(**options), parent.resolve()
    needed = ["weed"] * (BUCKET in plan.destinations) + ["kvrocks", "rclone"] * (KVROCKS in plan.formats)
    if missing := [each for each in needed if not shutil.which(each)]:
        raise click.ClickException(f"These programs are not on the PATH: {', '.join(missing)}.")
    parent.mkdir(parents=True, exist_ok=True)
    facts = machine.facts(parent)
    machine.show(machine.console(), facts)
    click.echo(f"{plan.keys:,} keys, {plan.keys * (plan.size + len(key(0))) / 1e9:.2f} GB")
    for name in [each for each in os.environ if each.startswith(("AWS_", "REDRAFT_", "RCLONE_"))]:
        del os.environ[name]  # The user's own endpoint and keys must not apply.
    systems = (
        ("redraft", RedraftSource, [each for each in plan.formats if each != KVROCKS]),
        ("Kvrocks", KvrocksSource, [each for each in plan.formats if each == KVROCKS]),
    )
    with tempfile.TemporaryDirectory(dir=parent) as scratch:
        cases = Run(plan, Path(scratch), facts, json_path)
        for name, kind, formats in (each for each in systems if each[2]):
            directory = parent / f"{name.lower()}-{plan.keys}x{plan.size}"
            try:
                cases.measure(name, kind(directory, plan.size, plan.memory_budget), formats)
            finally:
                if not plan.keep:
                    shutil.rmtree(directory)
    if cases.failed:
        raise click.ClickException(f"These cases failed: {'; '.join(cases.failed)}.")


if __name__ == "__main__":
    main()
