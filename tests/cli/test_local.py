"""`redraft local` with fake nodes: output, failures and signals."""

from __future__ import annotations

import io
import os
import signal
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
import trio
from rich.console import Console

from redraft.cli.serve import child_process, local, local_directory
from redraft.cli.serve.local import LocalCluster
from redraft.cli.serve.local_directory import LocalDirectory
from tests.support.cluster.ports import LOCALHOST, free_client_port

FAKE_NODE = str(Path(__file__).with_name("fake_node.py"))
PATIENCE_S = 30.0


class Screen(io.StringIO):
    """What a console wrote; `shows` waits for a text to appear on it."""

    def __init__(self) -> None:
        super().__init__()
        self._changed = trio.Event()

    def write(self, text: str) -> int:
        count = super().write(text)
        self._changed.set()
        self._changed = trio.Event()
        return count

    async def shows(self, text: str) -> None:
        """Return once the text is on the screen."""
        with trio.fail_after(PATIENCE_S):
            while text not in self.getvalue():
                await self._changed.wait()


class Running:
    """A local cluster of stand-ins while it runs; `code` is its exit code after that."""

    def __init__(self, directory: LocalDirectory, behaviours: tuple[str, ...], *, terminal: bool) -> None:
        self.screen = Screen()
        console = Console(file=self.screen, force_terminal=terminal, width=120)
        self.cluster = LocalCluster(directory, console, [sys.executable, FAKE_NODE, *behaviours])
        self.code: int | None = None

    async def run(self) -> None:
        self.code = await self.cluster.run()

    @property
    def text(self) -> str:
        return self.screen.getvalue()


@asynccontextmanager
async def running(
    directory: LocalDirectory, *behaviours: str, terminal: bool = False
) -> AsyncIterator[Running]:
    """Run a local cluster in the background; the block must bring it to an end."""
    directory.save({})
    one = Running(directory, behaviours, terminal=terminal)
    with trio.fail_after(PATIENCE_S):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(one.run)
            yield one


@pytest.fixture
def directory(tmp_path: Path) -> LocalDirectory:
    """A new local directory with free ports."""
    return LocalDirectory(tmp_path / "data", {"port": free_client_port(3, LOCALHOST)})


def interrupt() -> None:
    os.kill(os.getpid(), signal.SIGINT)


@pytest.mark.slow
async def test_local_shows_each_node_and_stops_cleanly(directory: LocalDirectory) -> None:
    """One line for each state of a node, then the cluster is up; Ctrl-C ends it with exit code 0."""
    async with running(directory) as one:
        await one.screen.shows("The cluster is up")
        interrupt()
    assert one.code == 0
    for number, address in enumerate(directory.shape.addresses, 1):
        assert f"node {number}  {address.client}  ready" in one.text
    assert f"redis-cli -p {directory.shape.port}" in one.text
    assert "Stopped." in one.text
    assert "\x1b" not in one.text


@pytest.mark.slow
async def test_local_draws_a_banner_on_a_terminal(directory: LocalDirectory) -> None:
    """It shows how to use the cluster."""
    async with running(directory, terminal=True) as one:
        await one.screen.shows("Ctrl-C")
        interrupt()
    assert "╭" in one.text
    assert "leads group 3" in one.text
    assert f"kill -9 {one.cluster.nodes[1].pid}" in one.text


@pytest.mark.slow
async def test_local_reports_a_killed_node(directory: LocalDirectory) -> None:
    """With the signal and the log file; the others keep running, and the node is not restarted."""
    async with running(directory) as one:
        await one.screen.shows("The cluster is up")
        os.kill(one.cluster.nodes[1].pid, signal.SIGKILL)
        await one.screen.shows("Start it again")
        assert [child.running for child in one.cluster.nodes] == [True, False, True]
        interrupt()
    assert "Node 2 has exited (killed by SIGKILL)" in one.text
    assert str(directory.log_of(2)) in one.text
    assert f"redraft server --config {directory.settings_of(2)}" in one.text
    assert one.code == 0


@pytest.mark.slow
async def test_local_stops_if_a_node_fails_to_start(directory: LocalDirectory) -> None:
    """It shows the last line of the node's log."""
    async with running(directory, "2:dies") as one:
        pass
    assert one.code == 1
    assert "Node 2 has exited (exit code 1)" in one.text
    assert "The directory is read-only." in one.text
    assert not any(child.running for child in one.cluster.nodes)


@pytest.mark.slow
async def test_local_kills_nodes_on_a_second_signal(
    directory: LocalDirectory, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A node that does not stop is killed, and the exit code is 1."""
    monkeypatch.setattr(local, "DOUBLE_SIGNAL_S", -1.0)
    async with running(directory, "3:deaf") as one:
        await one.screen.shows("The cluster is up")
        interrupt()
        await one.screen.shows("Stopping the nodes")
        interrupt()
    assert one.code == 1
    assert "Node 3 did not stop cleanly (killed by SIGKILL)" in one.text


@pytest.mark.slow
async def test_local_ignores_a_duplicate_signal(directory: LocalDirectory) -> None:
    """A terminal and a supervisor may both pass on the same Ctrl-C."""
    async with running(directory) as one:
        await one.screen.shows("The cluster is up")
        interrupt()
        interrupt()
    assert one.code == 0


@pytest.mark.slow
async def test_local_reports_a_slow_start(directory: LocalDirectory, monkeypatch: pytest.MonkeyPatch) -> None:
    """With the log files of the nodes that are not ready."""
    monkeypatch.setattr(local, "SLOW_START_S", 0.0)
    async with running(directory, "3:late") as one:
        await one.screen.shows("longer than usual")
        await one.screen.shows("node 3  " + directory.shape.addresses[2].client + "  electing leaders")
        interrupt()
    assert one.code == 0
    assert "The cluster is up" not in one.text
    assert "joined it later" not in one.text


@pytest.mark.slow
async def test_local_names_the_joined_nodes_that_it_waits_for(
    directory: LocalDirectory, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It names each once, and leaves out its own nodes and those that are running."""
    monkeypatch.setattr(local, "SLOW_START_S", 0.0)
    async with running(directory, "2:outvoted", "3:outvoted") as one:
        await one.screen.shows("start each with the `redraft server` command that added it")
        for address in directory.shape.addresses[1:]:
            await one.screen.shows(f"{address.client}  electing leaders")
        await one.screen.shows(f"{directory.shape.addresses[0].client}  ready")
        interrupt()
    assert one.text.count("joined it later: node 4 at 127.0.0.1:7004. ") == 1


@pytest.mark.slow
async def test_local_nodes_stop_when_their_parent_dies(directory: LocalDirectory) -> None:
    """Their standard input closes then."""
    async with running(directory) as one:
        await one.screen.shows("The cluster is up")
        for child in one.cluster.nodes:
            child._popen.stdin.close()
    assert one.code == 1
    assert "All nodes have exited." in one.text


@pytest.mark.parametrize(
    ("code", "words"),
    [(0, "exit code 0"), (3, "exit code 3"), (-9, "killed by SIGKILL"), (-99, "killed by signal 99")],
)
def test_exit_codes_are_described(code: int, words: str) -> None:
    """An exit code is told as people say it."""
    assert child_process.describe_exit(code) == words


def test_node_environment_has_the_settings_of_the_user(monkeypatch: pytest.MonkeyPatch) -> None:
    """But not those that `redraft local` sets itself."""
    for name in ("MAXMEMORY", "LISTEN", "DIR", "PEER_PORT", "CONFIG", "CLUSTER_SECRET"):
        monkeypatch.setenv(f"REDRAFT_{name}", "1")
    kept = {name for name in local_directory.node_environment() if name.startswith("REDRAFT_")}
    assert "REDRAFT_MAXMEMORY" in kept
    assert not kept & {
        f"REDRAFT_{name}" for name in ("LISTEN", "DIR", "PEER_PORT", "CONFIG", "CLUSTER_SECRET")
    }


def test_nodes_run_this_installation() -> None:
    """With the interpreter of the command itself."""
    assert list(child_process.NODE_COMMAND) == [sys.executable, "-m", "redraft", "server"]
