"""A cluster in which each node runs either an earlier release or today's code.

Only the previous release serves beside today's, so an older cluster is upgraded with `start_all_with_today`.

`python -m tests.compatibility.mixed_cluster --minutes 5` upgrades and downgrades random nodes under load,
after SIGTERM or kill -9, while slots migrate.  It checks all replies at the end.
"""

from __future__ import annotations

import random
import re
import tempfile
import time
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import Any

import click

from redraft.commands.semantics import FLOOR_RELEASE
from tests.compatibility import release
from tests.support.cluster.digests import check_digests, groups
from tests.support.cluster.harness import Cluster, Node, redraft_command, server_environment
from tests.support.cluster.operator import status
from tests.support.cluster.parameters import SEED
from tests.support.cluster.slot_moves import begin_move, until_no_moves
from tests.support.cluster.wait import DeadlineError, wait_until
from tests.support.cluster.workload import Workload

SETTINGS = {"REDRAFT_SNAPSHOT_LOG_BYTES": "64kb", "REDRAFT_LOG_TAIL_BYTES": "1kb"}
FILL_KEYS, FILL_BYTES_MAX = 300, 2000
SNAPSHOT_S, SWITCH_S, FOUNDING_S = 30.0, 30.0, 20.0
INSTALLED = "installed the snapshot of entry"


class MixedCluster(Cluster):
    """Nodes that start with the release that is installed at `installed`."""

    def __init__(
        self,
        directory: Path,
        installed: Path,
        engine: str = "hash",
        groups: int = 3,
        size: int = 3,
        **more: str,
    ) -> None:
        self.installed = installed
        self._chance = random.Random(SEED)
        self._filled: dict[str, bytes] = {}
        settings = {**SETTINGS, "REDRAFT_ENGINE": engine, **release.settings(installed), **more}
        super().__init__(directory, size=size, command=partial(_command, groups), settings=settings)

    def start(self) -> None:
        """Start all nodes.  Before 0.3, two founders could fail to connect until one was restarted."""
        if re.search(r'(?m)^version = "0\.[12]\.', (self.installed / "pyproject.toml").read_text("utf-8")):
            founders = [node for node in self.nodes if not node.directory.exists()]
            for node in founders:
                node.process.start()
            try:
                self.wait_ready(founders, timeout_s=FOUNDING_S)
            except DeadlineError:
                self.kill_all()
        super().start()

    def set_for_next_start(self, **settings: object) -> None:
        for node in self.nodes:
            for name, value in settings.items():
                node.process.environment[f"REDRAFT_{name.upper()}"] = str(value)

    def install(self, node: Node, *, today: bool) -> None:
        """Choose the code for a node's next start."""
        node.process.environment |= self._settings_of(today=today)

    def _settings_of(self, *, today: bool) -> dict[str, str]:
        code = server_environment() if today else release.settings(self.installed)
        return {"PYTHONPATH": code["PYTHONPATH"], "PYTHONSAFEPATH": "1"}

    def restart_with(self, node: Node, *, today: bool) -> None:
        """Start a stopped node again on its directory, with today's code or the release's."""
        self.install(node, today=today)
        self.restart(node)
        assert runs_today(node) is today

    def start_all_with_today(self) -> None:
        """Start all nodes at once, after all have stopped."""
        for node in self.nodes:
            self.install(node, today=True)
        super().start()
        assert all(map(runs_today, self.nodes))

    def join_with(self, at: Node, *, today: bool) -> Node:
        """Start a new node that asks a member to admit it, and don't wait for it."""
        before = self.environment
        self.environment = before | self._settings_of(today=today)
        try:
            return self.join(at, wait=False)
        finally:
            self.environment = before

    def wait_for_version(self, version: int) -> None:
        """Wait until each node has saved a semantics version, and uses it."""

        def has_switched(node: Node) -> bool:
            saved = int((node.directory / "semantics").read_text())
            return saved == status(self, node)["semantics"] == version

        wait_until(
            lambda: all(map(has_switched, self.nodes)),
            timeout_s=SWITCH_S,
            what=f"the cluster switches to version {version}",
            expected=(FileNotFoundError,),
        )

    def switch(self, node: Node, *, today: bool, outrun: bool = False) -> bool:
        """Restart a node with either code; return whether it needed a snapshot, as it must with `outrun`."""
        held = self.last_indexes(node)
        self.terminate(node)
        if outrun:
            self.outrun(node, held)
        before = node.process.log.stat().st_size
        self.restart_with(node, today=today)

        def has_installed() -> bool:
            return INSTALLED.encode() in node.process.log.read_bytes()[before:]

        if outrun:
            wait_until(has_installed, timeout_s=SNAPSHOT_S, what="a snapshot")
        self.wait_until_caught_up(node)
        self.check_digests()
        return has_installed()

    def wait_until_caught_up(self, node: Node) -> None:
        """Wait for all groups, because a later snapshot would skip the entry that asks for a digest."""
        wanted = self.last_indexes(self.others(node)[0])

        def has_caught_up() -> bool:
            held = self.last_indexes(node)
            return all(held.get(group, 0) >= index for group, index in wanted.items())

        wait_until(has_caught_up, timeout_s=SNAPSHOT_S, what="the node has caught up")

    def fill(self, at: Node) -> None:
        """Overwrite some keys.  Half of the values are long enough for blob files and heads."""
        chance = self._chance
        with self.client(at) as client:
            pipe = client.pipeline(transaction=False)
            for number in range(FILL_KEYS):
                value = self._filled[f"filled:{number}"] = chance.randbytes(chance.randrange(FILL_BYTES_MAX))
                pipe.set(f"filled:{number}", value)
            pipe.execute()

    def outrun(self, stopped: Node, held: dict[str, int]) -> None:
        """Write until another node has cut each group's log beyond the indexes in `held`."""
        others = self.others(stopped)

        def outran() -> bool:
            self.fill(others[0])
            rows = [self._groups(node) for node in others]
            return all(any(each[group]["first_index"] > held[group] + 1 for each in rows) for group in held)

        wait_until(
            outran,
            timeout_s=SNAPSHOT_S,
            what="the stopped node needs snapshots",
        )

    def fill_until_snapshots(self) -> None:
        """Write until each node has cut the log of each group, and so can't start without its snapshots."""

        def are_cut() -> bool:
            self.fill(self.nodes[0])
            return all(row["first_index"] > 1 for node in self.nodes for row in self._groups(node).values())

        wait_until(are_cut, timeout_s=SNAPSHOT_S, poll_s=0.5, what="all logs are cut")

    def last_indexes(self, node: Node) -> dict[str, int]:
        """Return the last log index of each group on a node."""
        return {group: row["last_index"] for group, row in self._groups(node).items()}

    def check_digests(self) -> None:
        """Assert that all replicas of each group are equal, and have what `fill` wrote last."""
        check_digests(self)
        with self.client(0) as client:
            pipe = client.pipeline(transaction=False)
            for key in self._filled:
                pipe.get(key)
            assert pipe.execute() == list(self._filled.values())

    def _groups(self, node: Node) -> dict[str, dict[str, Any]]:
        with self.client(node) as client:
            return groups(client)


def runs_today(node: Node) -> bool:
    """Return whether a node's process has loaded today's C extension."""
    return str(release.ROOT / "redraft") in Path(f"/proc/{node.process.pid}/maps").read_text(encoding="utf-8")


def _command(groups: int, number: int, ports: Sequence[int], directory: Path) -> list[str]:
    python, *arguments = redraft_command("--groups", str(groups))(number, ports, directory)
    return [python, "-P", *arguments]


@click.command()
@click.option("--minutes", default=5.0, show_default=True)
@click.option("--seed", default=1, show_default=True)
def main(minutes: float, seed: int) -> None:
    """Restart random nodes with either release; exit with 1 if a check fails."""
    click.echo(f"seed {seed}")
    chance = random.Random(seed)
    end = time.monotonic() + 60 * minutes
    with tempfile.TemporaryDirectory() as made:
        installed = release.unpack(Path(made) / "release", release.COMMITS[FLOOR_RELEASE])
        release.build(installed)
        cluster = MixedCluster(Path(made) / "cluster", installed)
        with cluster:
            with Workload(cluster, seed=seed) as load:
                while time.monotonic() < end:
                    begin_move(cluster, chance.choice(cluster.nodes), chance)
                    node, today = chance.choice(cluster.nodes), chance.random() < 0.5
                    (cluster.kill if chance.random() < 0.5 else cluster.terminate)(node)
                    load.progress(chance.randint(1, 200), cluster.others(node))
                    cluster.restart_with(node, today=today)
                    load.progress(chance.randint(1, 200))
                    click.echo(f"node {node.number + 1} runs {'today' if today else 'the release'}")
                until_no_moves(cluster, cluster.nodes[0])
            wrong = [*load.judge(cluster.nodes), *load.judge_errors()]
            cluster.check_digests()
    click.echo("\n".join([str(load.summary()), *wrong]))
    raise SystemExit(bool(wrong))


if __name__ == "__main__":
    main()
