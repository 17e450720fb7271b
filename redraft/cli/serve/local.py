"""`redraft local`: runs a whole cluster on this machine, in the foreground.

`LocalCluster` starts the nodes, reports what happens to them, and stops them.
"""

from __future__ import annotations

import os
import shlex
import signal
from collections.abc import Mapping, Sequence
from contextlib import closing
from pathlib import Path

import click
import trio
from rich.console import Console

from redraft.base.configuration.config_loader import LISTEN_PARTS, settings_in_file
from redraft.base.configuration.settings import SETTING_BY_NAME, SETTINGS
from redraft.base.errors import ConfigError
from redraft.cli.client.local_path import LocalPath
from redraft.cli.client.options import SettingOption
from redraft.cli.client.status_changes import StatusChanges
from redraft.cli.serve.child_process import NODE_COMMAND, describe_exit
from redraft.cli.serve.lifetimes import background_tasks
from redraft.cli.serve.local_directory import OWN_SETTINGS, PORT_SETTINGS, LocalDirectory, ignored_variables
from redraft.cli.serve.local_node import LocalNode
from redraft.cli.serve.local_view import LocalView
from redraft.cli.serve.port_checks import check_ports

START_POLL_S = 0.05
CHANGES_POLL_S = 1.0
SLOW_START_S = 15.0
SETTLE_S = 5.0  # Status changes aren't reported for this long after startup, while leaders rebalance.
STOP_S = 20.0
# Signals this close together count as one, because a terminal and a supervisor may both forward one Ctrl-C.
DOUBLE_SIGNAL_S = 0.5
ABSENT_MEMBERS = (
    "The cluster is waiting for members that joined it later: {names}. Leave this running, and start each "
    "with the `redraft server` command that added it. If their data is gone, create a new cluster with "
    "another --dir."
)
_CHOSEN = OWN_SETTINGS + PORT_SETTINGS + LISTEN_PARTS
"""The settings that neither a flag nor the configuration file may give."""
_OWN_FLAGS = ("groups", "http_port", "dir", "engine")
"""The settings for which `redraft local` declares its own flags."""


@click.command(
    params=[
        SettingOption(each, hidden=True)
        for each in SETTINGS
        if not each.secret and each.name not in _OWN_FLAGS
    ]
)
@click.option("--nodes", type=int, metavar="N", help="The number of nodes.  [default: 3]")
@click.option(
    "--groups",
    type=int,
    metavar="N",
    envvar="REDRAFT_GROUPS",
    help="The initial number of Raft groups.  [default: 3]",
)
@click.option(
    "-p",
    "--port",
    type=int,
    metavar="PORT",
    help="The client port of the first node; the others use the next ones.  [default: 6379]",
)
@click.option(
    "--http-port",
    type=int,
    metavar="PORT",
    envvar="REDRAFT_HTTP_PORT",
    help="Serve the web page and metrics: the first node on this port, the others on the next ones.",
)
@click.option(
    "--dir",
    "path",
    type=LocalPath(),
    metavar="DIR",
    default=Path("redraft-data"),
    help="The directory for data, logs and the cluster secret.  [default: ./redraft-data]",
)
@click.option(
    "--engine",
    metavar="|".join(SETTING_BY_NAME["engine"].choices),
    envvar="REDRAFT_ENGINE",
    help="The storage engine.  [default: hash]",
)
@click.option(
    "--config",
    "config_file",
    type=LocalPath(dir_okay=False),
    metavar="FILE",
    envvar="REDRAFT_CONFIG",
    help="A TOML file with other settings for all nodes.",
)
def local(
    path: Path,
    config_file: Path | None,
    nodes: int | None,
    groups: int | None,
    port: int | None,
    engine: str | None,
    **flags: int | str | None,
) -> int:
    """Run a whole cluster on this machine, in the foreground. Stop it with Ctrl-C.

    If you start it again with the same directory, it keeps its data. To change other settings, use the
    flags of `redraft server`, such as --maxmemory 100mb, or --config or REDRAFT_* variables
    (docs/reference/configuration.md).
    """
    extra = _settings_in(config_file) | _settings_from(flags)
    for variable in ignored_variables():
        click.echo(f"Ignoring {variable}: `redraft local` chooses this setting.", err=True)
    if engine is not None:
        engine = SETTING_BY_NAME["engine"].read(engine)
    shape = {"nodes": nodes, "groups": groups, "port": port, "engine": engine}
    with closing(LocalDirectory(path, shape)) as directory:
        configs = directory.configs(extra)
        check_ports(configs, "choose another one with --port")
        directory.save(extra)
        cluster = LocalCluster(directory, Console(), NODE_COMMAND, configs[0].http_port)
        return trio.run(cluster.run)


def _settings_from(flags: Mapping[str, object]) -> dict[str, object]:
    """Return the settings that flags give, and unset their variables, which would override a node's file."""
    values = {name: value for name, value in flags.items() if value is not None}
    for name in values:
        setting = SETTING_BY_NAME[name]
        if name in _CHOSEN or name == "join":
            raise ConfigError(
                f"`redraft local` does not take {setting.flag}: remove it, or use `redraft server`."
            )
        os.environ.pop(setting.variable, None)
    return values


def _settings_in(config_file: Path | None) -> dict[str, object]:
    if config_file is None:
        return {}
    values = settings_in_file(config_file)
    if "requirepass" in values:
        raise ConfigError(
            f"{config_file} sets requirepass, which would be copied to each node's settings: "
            "use requirepass_file or REDRAFT_REQUIREPASS."
        )
    for name in values:
        if name in _CHOSEN or SETTING_BY_NAME[name].secret:
            raise ConfigError(
                f"{config_file} sets {name}, which `redraft local` sets itself: remove it from the file."
            )
    return values


class LocalCluster:
    def __init__(
        self, directory: LocalDirectory, console: Console, command: Sequence[str], http_port: int = 0
    ) -> None:
        self._directory = directory
        self._command = command
        self.nodes = [LocalNode(directory, number + 1) for number in range(directory.shape.nodes)]
        self._view = LocalView(console, directory, self.nodes, http_port)
        self._up = False
        self._stopping = False
        self._stopping_since = 0.0
        self._has_failed = False

    async def run(self) -> int:
        """Run until all nodes have stopped or died; return the exit code."""
        try:
            await self._run_nodes()
        finally:
            self._signal_nodes(signal.SIGKILL)
        if self._has_failed or not self._stopping:
            self._view.print("All nodes have exited.")
            return 1
        self._view.print(f"Stopped. The data is in {self._directory.path}; run the same command to continue.")
        return 0

    async def _run_nodes(self) -> None:
        async with background_tasks() as background, trio.open_nursery() as running:
            await background.start(self._forward_signals, background)
            for node in self.nodes:
                node.start(self._command)
                running.start_soon(self._watch, node)
            self._view.start()
            background.start_soon(self._report)

    async def _watch(self, node: LocalNode) -> None:
        """Wait for a node's process to exit, and report an unexpected or unclean exit."""
        code = await node.ended()
        if not self._stopping:
            self._report_death(node, code)
        elif code != 0:
            self._view.event(
                f"Node {node.number} did not stop cleanly ({describe_exit(code)}); see {node.log}", "red"
            )

    def _report_death(self, node: LocalNode, code: int) -> None:
        last_line = node.last_log_line() if code >= 0 else ""
        self._view.event(f"Node {node.number} has exited ({describe_exit(code)}); see {node.log}", "bold red")
        if last_line:
            self._view.print(f"          {last_line}")
        if self._up:
            settings = shlex.quote(str(node.settings))
            self._view.print(f"          Start it again with: redraft server --config {settings}")
        else:
            self._has_failed = True
            self._stop_nodes()

    async def _report(self) -> None:
        """Show the nodes' states until all are ready, and then report changes in the cluster."""
        with trio.move_on_after(SLOW_START_S) as patience:
            await self._until_ready()
        if patience.cancelled_caught:
            logs = ", ".join(str(node.log) for node in self.nodes if not node.ready)
            self._view.event(f"Startup is taking longer than usual; see {logs}", "yellow")
            await self._until_ready(or_absent=True)
            if absent := self._absent_members():
                names = ", ".join(f"node {number} at {address}" for number, address in absent.items())
                self._view.event(ABSENT_MEMBERS.format(names=names), "yellow")
            await self._until_ready()
        if self._stopping:
            return
        self._up = True
        self._view.banner()
        await self._report_changes()

    def _absent_members(self) -> dict[int, str]:
        """Map the IDs of the nodes that joined the cluster later, and are down, to their addresses."""
        own = {node.address.client for node in self.nodes}
        members = [row for node in self.nodes if node.report for row in node.report.nodes]
        return {row.id: row.address for row in members if not row.alive and row.address not in own}

    async def _until_ready(self, *, or_absent: bool = False) -> None:
        """Poll the nodes until all are ready or, with `or_absent`, until one reports an absent member."""
        while not self._stopping:
            async with trio.open_nursery() as nursery:
                for node in self.nodes:
                    if node.running:
                        nursery.start_soon(node.update_report)
            self._view.update()
            if all(node.ready for node in self.nodes) or (or_absent and self._absent_members()):
                return
            await trio.sleep(START_POLL_S)

    async def _report_changes(self) -> None:
        """Poll one node's reports, and show what has changed."""
        changes = StatusChanges()
        settled_at = trio.current_time() + SETTLE_S
        while not self._stopping:
            node = next((each for each in self.nodes if each.running), None)
            if node is not None:
                await node.update_report()
                sentences = changes.update(node.report) if node.report is not None else []
                if not self._stopping and trio.current_time() > settled_at:
                    for sentence in sentences:
                        self._view.event(sentence)
            await trio.sleep(CHANGES_POLL_S)

    async def _forward_signals(self, nursery: trio.Nursery, task_status: trio.TaskStatus[None]) -> None:
        """Stop all nodes cleanly at the first signal, kill them at the second."""
        with trio.open_signal_receiver(signal.SIGINT, signal.SIGTERM, signal.SIGHUP) as signals:
            task_status.started()
            async for _ in signals:
                if not self._stopping:
                    self._view.event("Stopping the nodes. Press Ctrl-C again to kill them.")
                    self._stop_nodes()
                    nursery.start_soon(self._kill_late)
                elif trio.current_time() - self._stopping_since > DOUBLE_SIGNAL_S:
                    self._kill_nodes("Second signal: killing the nodes.")

    def _stop_nodes(self) -> None:
        self._stopping = True
        self._stopping_since = trio.current_time()
        self._signal_nodes(signal.SIGTERM)

    async def _kill_late(self) -> None:
        await trio.sleep(STOP_S)
        self._kill_nodes(f"The nodes did not stop within {STOP_S:g} s: killing them.")

    def _kill_nodes(self, reason: str) -> None:
        self._has_failed = True
        self._view.event(reason, "red")
        self._signal_nodes(signal.SIGKILL)

    def _signal_nodes(self, number: signal.Signals) -> None:
        for node in self.nodes:
            node.signal(number)
