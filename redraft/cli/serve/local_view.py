"""The output of `redraft local`: the nodes while they start, a banner, then one line for each event.

On a terminal the nodes are shown in a table that is redrawn until all are ready.  Elsewhere (a pipe, a file)
every change of a node's state is a line.
"""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime

from rich.box import ROUNDED
from rich.console import Console, Group
from rich.live import Live
from rich.panel import Panel
from rich.spinner import Spinner
from rich.table import Table
from rich.text import Text

from redraft import __version__
from redraft.base.plurals import counted, format_numbers, plural
from redraft.cli.client.program import program, runnable
from redraft.cli.serve.local_directory import LocalDirectory
from redraft.cli.serve.local_node import LocalNode

STYLES = {"ready": "green", "starting": "dim"}


class LocalView:
    def __init__(
        self, console: Console, directory: LocalDirectory, nodes: Sequence[LocalNode], http_port: int = 0
    ) -> None:
        self._url = f"http://127.0.0.1:{http_port}/" if http_port else ""
        self._console = console
        self._directory = directory
        self._nodes = nodes
        self._shown: dict[int, str] = {}
        self._live: Live | None = None

    def start(self) -> None:
        """Announce the cluster that is starting, and on a terminal begin the live table of nodes."""
        shape = self._directory.shape
        action = "Starting a new cluster" if self._directory.new else "Restarting the cluster"
        self._line(
            Text.assemble(
                ("redraft ", "bold"),
                (__version__, "bold"),
                f"  {action} in {self._directory.path}: ",
                f"{counted(shape.nodes, 'node')}, {counted(shape.groups, 'initial group')}, ",
                f"engine {shape.engine}",
            )
        )
        if self._console.is_terminal:
            self._live = Live(self._table(), console=self._console, auto_refresh=False, transient=True)
            self._live.start()

    def update(self) -> None:
        if self._live is not None:
            self._live.update(self._table(), refresh=True)
            return
        for node in self._nodes:
            state = node.state()
            if self._shown.get(node.number) != state:
                self._shown[node.number] = state
                self._line(Text(f"node {node.number}  {node.address.client}  {state}"))

    def _finish_table(self) -> None:
        """Stop the live table of nodes, if it is active, and print its final state."""
        if self._live is not None:
            self._live.update(Text(""), refresh=True)
            self._live.stop()
            self._live = None
            self._console.print(self._table())

    def banner(self) -> None:
        """Print how to use the cluster."""
        self._finish_table()
        shape = self._directory.shape
        port = shape.port
        name = program()
        at = "" if port == 6379 else f" --at 127.0.0.1:{port}"
        rows = [
            (f"redis-cli -p {port}", "connect; every node serves the whole cluster"),
            (f"redis.Redis(port={port})", "the same from Python; any Redis client works"),
            (f"{name} status{at}", "show nodes, groups, leaders, lag"),
            (f"{name} top{at}", "watch it live" + ("" if self._url else "; --http-port adds a web page")),
        ]
        if self._url:
            rows.append((self._url, "the same in a browser; /metrics for Prometheus"))
        if shape.nodes > 2:
            rows.append((f"kill -9 {self._nodes[1].pid}", "crash node 2; no acknowledged write is lost"))
        rows.append(("Ctrl-C", "stop; the same command restarts it"))
        if not self._console.is_terminal:
            self._line(Text(f"The cluster is up: redis-cli -p {port}, {name} status{at}"))
            if self._url:
                self._line(Text(f"Web page: {self._url}  metrics: {self._url}metrics"))
            return
        grid = Table.grid(padding=(0, 3))
        grid.add_column(no_wrap=True)  # A wrapped command can't be copied.
        for command, meaning in rows:
            grid.add_row(Text(command, style="bold cyan"), Text(meaning))
        self._console.print(
            Panel(grid, title="[bold green]The cluster is up[/]", box=ROUNDED, padding=(1, 2), expand=False)
        )

    def event(self, sentence: str, style: str = "") -> None:
        """Print a message with a timestamp."""
        moment = datetime.now().astimezone().strftime("%H:%M:%S")
        self._line(Text.assemble((f"{moment}  ", "dim"), (runnable(sentence), style)))

    def print(self, sentence: str) -> None:
        """Print a message without a timestamp."""
        self._line(Text(runnable(sentence)))

    def _line(self, text: Text) -> None:
        self._finish_table()
        self._console.print(text, soft_wrap=True)

    def _table(self) -> Group:
        table = Table.grid(padding=(0, 2))
        for node in self._nodes:
            state = node.state()
            style = STYLES.get(state, "red" if node.exit_code is not None else "yellow")
            waiting = node.running and not node.ready
            leads = [each.id for each in node.report.groups if each.role == "leader"] if node.report else []
            table.add_row(
                Spinner("dots", style=style) if waiting else Text("●", style=style),
                Text(f"node {node.number}", style="bold"),
                node.address.client,
                Text(state, style=style),
                Text(f"leads {plural(len(leads), 'group')} {format_numbers(leads)}" if leads else ""),
                Text(f"pid {node.pid}  log {node.log}", style="dim"),
            )
        return Group(Text(""), table, Text(""))
