"""`redraft top`: a live view of the cluster in a terminal."""

from __future__ import annotations

import dataclasses
import math
import threading
from contextlib import closing
from typing import Final

import click
import msgspec
import trio
from rich.console import Console

from redraft.base.address import Address, parse_address
from redraft.cli.admin.top_terminal import TopTerminal
from redraft.cli.admin.top_view import TopView
from redraft.cli.client.node_client import node_endpoint
from redraft.cli.client.options import at_option, timeout_option
from redraft.server.monitoring.screen import screen_of
from redraft.server.monitoring.vitals import Overview
from redraft.tools.client import Client, Endpoint, RefusedError, TransferError

PIPE_WIDTH: Final = 180


@click.command()
@at_option
@click.option(
    "--interval",
    "interval_s",
    type=click.FloatRange(0.5, 3600),
    default=1.0,
    show_default=True,
    metavar="SECONDS",
    help="The time between updates.",
)
@click.option("--once", is_flag=True, help="Print the view once. This is the default in a pipe.")
@click.option("--json", "as_json", is_flag=True, help="Print the figures once, as JSON.")
@timeout_option(3.0)
def top(address: Address, interval_s: float, once: bool, as_json: bool, timeout_s: float) -> None:
    """Watch a cluster live.

    Shows nodes, groups, load, latency, hot slots, migrations, and what the controller does and why.
    Keys: q quits, p pauses, arrows scroll.
    """
    if math.isnan(interval_s):
        raise click.BadParameter("it is not a number", param_hint="--interval")
    with closing(OverviewSource(node_endpoint(address, timeout_s))) as source:
        first, console = source.fetch(), Console()
        if as_json:
            click.echo(msgspec.json.encode(first))
        elif console.is_terminal and not (once or console.is_dumb_terminal):
            trio.run(TopTerminal(console, first, source.fetch).run, interval_s)
        else:
            console = console if console.is_terminal else Console(width=PIPE_WIDTH)
            with console.capture() as capture:
                console.print(
                    TopView(console.options, is_piped=not console.is_terminal).draw(screen_of(first))
                )
            click.echo("\n".join(line.rstrip() for line in capture.get().splitlines()))


class OverviewSource:
    """Fetches the cluster overview, and switches to the next node after a failure.

    The connection is reused, because a new login needs a quorum.
    """

    def __init__(self, endpoint: Endpoint) -> None:
        self._given = endpoint
        self._client = Client(endpoint)
        self._next: list[Endpoint] = []
        self._lock = threading.Lock()  # After Ctrl-Z, an abandoned thread may still be fetching.

    def fetch(self) -> Overview:
        """Return the current overview of the cluster.  Raises TransferError."""
        with self._lock:
            try:
                view = self._ask()
            except TransferError:
                self.close()
                self._next.append(self._client.endpoint)
                self._client = Client(self._next.pop(0))
                raise
            self._next = [each for each in self._endpoints(view) if each != self._client.endpoint]
            return view

    def _ask(self) -> Overview:
        other = TransferError(f"The server at {self._client.endpoint.address.client} is not a redraft node.")
        try:
            return msgspec.json.decode(self._client.call("REDRAFT", "OVERVIEW"), type=Overview)
        except RefusedError as error:
            raise other if error.reply.startswith("ERR unknown") else error from None
        except (msgspec.MsgspecError, TypeError):
            raise other from None

    def _endpoints(self, view: Overview) -> list[Endpoint]:
        given, found = self._given, []
        if (login := given.login_elsewhere) is not None:
            for node in sorted(view.nodes, key=lambda each: each.state == "down"):
                address = parse_address(node.machine or node.address)
                port = node.tls_port if given.tls else address.port
                if port and node.id != view.node:
                    found.append(dataclasses.replace(given, address=address._replace(port=port), login=login))
        return [*dict.fromkeys(found), given]

    def close(self) -> None:
        self._client.close()
