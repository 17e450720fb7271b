"""`redraft verify`: checks on a running cluster that no acknowledged write is lost and no read is stale.

Exit code 1 always means a violation.  Anything that prevents a verdict, even a bug, gives exit code 3.  The
workload runs in a separate thread, so that the main thread can show progress and handle signals.
"""

from __future__ import annotations

import dataclasses
import json
import math
import os
import re
import signal
import time
import traceback
from collections.abc import Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor, wait
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

import click

from redraft.base.address import parse_address, parse_addresses
from redraft.base.errors import ConfigError, RedraftError
from redraft.base.local_login import LOCAL_LOGIN
from redraft.base.plurals import counted, plural
from redraft.cli.client.credentials import given_credentials, login_options
from redraft.cli.client.local_path import LocalPath
from redraft.cli.client.node_client import node_endpoint
from redraft.cli.client.options import timeout_option
from redraft.cli.client.own_node import choose_node
from redraft.cli.client.program import runnable
from redraft.cli.client.progress import Progress
from redraft.cli.client.tls_options import has_tls_options, tls_options
from redraft.tools.client import Endpoint, RefusedError
from redraft.tools.consistency.history import Outcome
from redraft.tools.verify.page import render
from redraft.tools.verify.run import POLL_S, RUN_ID_BYTES, Options, Run, remove_keys
from redraft.tools.verify.servers import IN_USE_MAX
from redraft.tools.verify.verdict import Result, Verdict, format_seconds

RATE_MAX: Final = 10_000
SECONDS_MAX: Final = 10_000_000
_COLOURS: Final = {Verdict.PASSED: "green", Verdict.VIOLATED: "red", Verdict.INCONCLUSIVE: "yellow"}


@click.command()
@click.option(
    "--at",
    "addresses",
    envvar="REDRAFT_AT",
    multiple=True,
    default=["127.0.0.1:6379"],
    show_default=True,
    metavar="HOST:PORT",
    help="The client address of a node, of a load balancer, or of a Redis server. Can be repeated.",
)
@login_options
@tls_options
@click.option(
    "--duration",
    "duration_s",
    type=click.IntRange(0, SECONDS_MAX),
    default=60,
    show_default=True,
    metavar="SECONDS",
    help="How long the load runs. Use 0 to run until Ctrl-C or SIGTERM.",
)
@click.option(
    "--rate",
    type=click.IntRange(1, RATE_MAX),
    default=int(Options.rate),
    show_default=True,
    metavar="N",
    help="The total number of operations per second, across all addresses.",
)
@timeout_option(5.0)
@click.option(
    "--wait",
    "wait_s",
    type=click.IntRange(0, SECONDS_MAX),
    default=int(Options.wait_s),
    show_default=True,
    metavar="SECONDS",
    help="How long to wait for the cluster to come back if it is down when the load ends.",
)
@click.option(
    "--discover/--no-discover", default=True, help="Also use the other nodes of the cluster (default)."
)
@click.option(
    "--report",
    type=LocalPath(dir_okay=False),
    metavar="FILE",
    help="Where to write the HTML report.  [default: redraft-verify-RUN.html]",
)
@click.option("--no-report", is_flag=True, help="Write no report.")
@click.option("--json", "as_json", is_flag=True, help="Print the result as JSON.")
@click.option("--remove", metavar="RUN", help="Only remove the keys that an earlier run has left behind.")
def verify(
    *,
    addresses: Sequence[str],
    duration_s: int,
    rate: int,
    timeout_s: float,
    wait_s: int,
    discover: bool,
    report: Path | None,
    no_report: bool,
    as_json: bool,
    remove: str | None,
) -> int:
    """Check that a cluster loses no acknowledged write and serves no stale read, while you break things.

    It runs registers, transfers and queues on its own keys, checks every reply, and removes the keys.
    Ctrl-C stops the load early and still prints the verdict. The command also works with Redis and Valkey.

    The exit code is 0 if the cluster passed, 1 for a violation, and 3 if the run was inconclusive.
    """
    if report is not None and no_report:
        raise click.UsageError("--report and --no-report can't be used together.")
    if remove is not None and not re.fullmatch(f"[0-9a-f]{{{2 * RUN_ID_BYTES}}}", remove):
        raise click.UsageError(f"--remove needs the ID of a run, which has {2 * RUN_ID_BYTES} hex digits.")
    endpoints = _endpoints(addresses, timeout_s)
    try:
        if remove is not None:
            return _remove(endpoints, remove)
        run = Run(endpoints, Options(rate, wait_s, discover))
        path = None if no_report else _writable(report or Path(f"redraft-verify-{run.id}.html"))
        with _counted_signals() as signals:
            return _conclude(_follow(run, duration_s, rate, signals), path, as_json)
    except click.UsageError:
        raise
    except RedraftError as error:
        _say(f"redraft: {error}", err=True)
    except Exception:  # noqa: BLE001 - Python's own exit code would mean a violation
        traceback.print_exc()
    return Verdict.INCONCLUSIVE.value


def _endpoints(texts: Sequence[str], timeout_s: float) -> list[Endpoint]:
    context = click.get_current_context()
    is_default = {
        name: context.get_parameter_source(name) is click.core.ParameterSource.DEFAULT
        for name in ("addresses", "node_dir")
    }
    try:
        if is_default["addresses"] and (own := choose_node(context, None, tls=has_tls_options())):
            endpoint = node_endpoint(parse_address(own), timeout_s)
            # Unless --node-dir was given, use a login that is valid on all nodes.
            login = endpoint.login_elsewhere if is_default["node_dir"] else endpoint.login
            return [_with_password_file(dataclasses.replace(endpoint, login=login or ()))]
        names = dict.fromkeys(address.client for text in texts for address in parse_addresses(text))
        if not 1 <= len(names) <= IN_USE_MAX:
            raise ConfigError(f"--at needs between 1 and {IN_USE_MAX} addresses.")
        return [_with_password_file(node_endpoint(parse_address(name), timeout_s)) for name in names]
    except ConfigError as error:
        raise click.UsageError(str(error)) from None


def _with_password_file(endpoint: Endpoint) -> Endpoint:
    """Adapt an endpoint to reread the local user's password, which changes if the node restarts."""
    given = given_credentials(endpoint.address)
    directory = given.directory if given and endpoint.login[:1] == (given.user,) else None
    return dataclasses.replace(endpoint, role="server", password_file=directory and directory / LOCAL_LOGIN)


def _writable(path: Path) -> Path:
    """Check that the report file can be written, before starting a run that may take hours."""
    if not (
        os.access(path, os.W_OK)
        if path.exists()
        else path.parent.is_dir() and os.access(path.parent, os.W_OK)
    ):
        raise click.UsageError(f"The report can't be written to {path}. Use --report FILE or --no-report.")
    return path


def _remove(endpoints: Sequence[Endpoint], run_id: str) -> int:
    code = 0
    for endpoint in endpoints:
        counts: list[int] = []
        try:
            remove_keys(dataclasses.replace(endpoint, cluster=None), run_id, counts.append)
            _say(f"Removed {counted(sum(counts), 'key')} at {endpoint.address.client}.")
        except RedraftError as error:
            _say(f"redraft: {error}", err=True)
            if not (isinstance(error, RefusedError) and error.reply.startswith("READONLY")):
                code = Verdict.INCONCLUSIVE.value
    return code


@contextmanager
def _counted_signals() -> Iterator[list[int]]:
    """Yield a list that collects termination signals.  SIGHUP stays ignored under nohup."""
    received: list[int] = []
    numbers = [signal.SIGINT, signal.SIGTERM]
    numbers += [signal.SIGHUP] * (signal.getsignal(signal.SIGHUP) is not signal.SIG_IGN)
    before = {each: signal.signal(each, lambda number, _frame: received.append(number)) for each in numbers}
    try:
        yield received
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)


def _follow(run: Run, duration_s: int, rate: int, signals: list[int]) -> Result:
    """Run the verification and show its progress."""
    warnings = run.prepare()
    how_long = f"for {duration_s} s; Ctrl-C ends it early" if duration_s else "until Ctrl-C"
    _say(
        f"Verifying with {rate} {plural(rate, 'operation')} per second on the keys "
        f"{run.result.prefix}* {how_long}.",
        err=True,
    )
    for warning in warnings:
        _say(warning, err=True)
    with ThreadPoolExecutor(1) as pool:
        future = pool.submit(run.run)
        try:
            with suppress(OSError):  # The terminal may have been closed.
                _show_load(run, future, duration_s, signals)
        finally:
            run.end_load()
        ended, earlier = time.monotonic(), min(1, len(signals))
        while not wait([future], POLL_S).done:
            if time.monotonic() > ended + 1:
                ended = math.inf
                _say(
                    "Waiting for the last reads. Press Ctrl-C to give up on servers that are down.", err=True
                )
            if len(signals) > earlier:
                run.give_up()
            if len(signals) > earlier + 1:
                _say(runnable(f"INCONCLUSIVE: Interrupted. The keys are left behind. {run.how_to_remove()}"))
                os._exit(Verdict.INCONCLUSIVE.value)  # A normal exit would wait for the worker thread.
        return future.result()


def _show_load(run: Run, future: Future[Result], duration_s: int, signals: list[int]) -> None:
    """Show the workload's progress until the time is up, a signal arrives or the run ends."""
    began, told, result = run.now(), 0, run.result
    with Progress("Verifying", duration_s or None, "seconds") as progress:
        while not (signals or wait([future], POLL_S).done or 0 < duration_s <= run.now() - began):
            for found in result.findings[told:]:
                progress.say(f"Violation: {found.title}.")
                told += 1
            outcomes, silent_s = result.timeline.outcomes, run.now() - result.timeline.written_at
            succeeded, failed = outcomes[Outcome.OK], outcomes[Outcome.FAILED] + outcomes[Outcome.UNKNOWN]
            note = f"{counted(succeeded, 'operation')} succeeded, {failed:,} did not"
            if silent_s >= result.timeline.outage_min_s:
                note += f", no write for {format_seconds(silent_s)}"
            progress.update(int(run.now() - began), note=note + ", VIOLATED" * bool(told))


def _conclude(result: Result, path: Path | None, as_json: bool) -> int:
    """Write the HTML report, print the verdict and return the exit code.

    The report comes first, because Ctrl-C may have killed the program that reads standard output.
    """
    note = ""
    if path is not None:
        try:
            path.write_text(render(result), encoding="utf-8")
            note = f"The report is in {path}."
        except OSError as error:
            note = f"The report could not be written to {path}: {error.strerror}."
    if as_json:
        _say(json.dumps(result.summary(), indent=2))
    else:
        first, *lines = result.lines()
        _say(runnable("\n".join([click.style(first, fg=_COLOURS[result.verdict], bold=True), *lines])))
    if note:
        _say(note, err=as_json)
    return result.verdict.value


def _say(text: str, *, err: bool = False) -> None:
    with suppress(OSError):
        click.echo(text, err=err)
