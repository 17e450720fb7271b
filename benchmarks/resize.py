"""`python -m benchmarks.resize`: a cluster with more data than memory is repaired, grows, and shrinks.

Three nodes in three zones, each with a memory limit, are filled with values that can't be compressed.  Then
clients at every node read and write skewed keys at a fixed rate, and check every reply, while drawn loads
come in bursts (`benchmarks.resize_clients`).  A node's clients leave it just before it stops.  Each step
lasts until the controller has nothing left to do, not even a merge.

With `--kill-leaders`, a leader that has sent a part of a snapshot gets kill -9 and is restarted, while the
cluster grows or shrinks.  Its paced clients move only after the kill.  The steps that have already lost a
node are spared, because groups would lose their majority.  Paced requests may fail around a kill.

Exits with 1 if another request has failed, a value is wrong or missing, a node has died, the replicas'
digests differ, or the settled cluster is not calm.  That happens on a virtual machine whose host steals CPU
time.  With `--kill-leaders` it also does if no leader was killed, or the kills made a step send far too much.
"""

from __future__ import annotations

import shutil
import statistics
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import asdict, dataclass
from functools import partial
from pathlib import Path
from typing import Any

import click
from rich.table import Column, Table

from benchmarks import machine
from benchmarks.cgroups import MemoryLimits
from benchmarks.fill import fill_at_once, fill_redis
from benchmarks.options import dir_option, json_option
from benchmarks.paced import start_writer
from benchmarks.resize_clients import Clients
from benchmarks.results import write_json
from benchmarks.zoned_cluster import INSTALLED, NODES_MAX, ZonedCluster, ask, wide_groups
from benchmarks.zones import ZONES, open_zones, zone_options
from redraft.storage.stores.registry import STORES
from tests.support.cluster.harness import Node

STEPS = ("wipe", "snapshot", "grow", "lose", "shrink")
GRACE_S, SLOWEST_BYTES_PER_S = 300, 1_000_000
"""A step that is slower than this, after that much time, has failed."""
REST_S = 12.0
"""A step is over when nothing has moved or been planned for this long.  That time does not count."""
IDLE_S_MAX = 120.0
"""A step has failed if the cluster rests for this long without reaching the step's goal."""
PROGRESS_S = 30.0
CONNECTIONS = 16
SPARE_KEYS, SPARE_BYTES = 1000, 4000
"""These keys follow the checked ones.  Clients use them during the fill, and they make the logs grow."""
FILL_RATE = 50
"""The paced requests per second during the fill."""
NO_HOLD = "controller_off=gather"
SHARE_MIN = 0.2
"""A node has its share once it stores this part of what the average node does."""
BASELINE_TRIES = 5
STOLEN_PERCENT_MAX = 3.0
KILLED_SHARES = 0.25, 0.9
"""A leader is killed when the share of a snapshot that it has sent lies between these."""
DOWN_S = 2.0
SENT_RATIO_MAX = 1.5
"""The most bytes that a step with kills may send for each byte of its new replicas."""
COLUMNS = {
    "seconds": ("s", 1),
    "p50_ms": ("p50 ms", 1),
    "p99_ms": ("p99 ms", 1),
    "longest_ms": ("longest ms", 1),
    "burst_p99_ms": ("p99 in bursts", 1),
    "groups": ("groups", 1),
    "peak_disk_bytes": ("peak MB on each disk", 1e6),
    "peak_bytes": ("peak MB of memory", 1e6),
    "stolen_percent": ("CPU stolen, %", 1),
    "kills": ("kills", 1),
    "failed": ("failed", 1),
    "sent_bytes": ("MB sent", 1e6),
    "created_bytes": ("MB of new replicas", 1e6),
    "restarts": ("restarts", 1),
}
"""The heading and the unit of each field of a row that the table shows."""


@dataclass(frozen=True)
class Plan:
    """The options that the steps use."""

    steps: tuple[str, ...]
    megabytes: int
    size: int
    rate: float
    calm_s: float
    calm_ms: float
    rest_s: float
    kill_s: float
    burst_every_s: float
    seed: int

    @property
    def keys(self) -> int:
        return self.megabytes * 1_000_000 // self.size


class Drill:
    """The steps on one cluster.  Each adds a row to `rows`, and then calls `publish`."""

    def __init__(
        self, cluster: ZonedCluster, plan: Plan, publish: Callable[[Drill], None], problems: list[str]
    ) -> None:
        self._cluster, self._plan, self._publish, self._problems = cluster, plan, publish, problems
        self._at = cluster.nodes[0]
        self._clients: Clients
        self._kills_leaders = False
        self.rows: list[dict[str, Any]] = []

    def run(self, upgraded: dict[str, str] | None) -> None:
        """Take the steps.  `upgraded` has the settings with which the nodes restart first, if they do."""
        plan = self._plan
        self._let_size_count()
        fill_redis(self._at.port, SPARE_KEYS, plan.size, plan.keys, is_random=True, host=self._at.host)
        with self._paced(FILL_RATE, SPARE_KEYS, f"--first={plan.keys}"):
            self._step("fill", self._fill)
        with (
            self._paced(plan.rate, plan.keys, "--skewed"),
            self._clients.bursts(plan.burst_every_s, plan.seed),
        ):
            self._step("after the fill", self._settle)
            self._baseline()
            if upgraded is not None:
                self._step("upgrade", partial(self._upgrade, upgraded))
                self._step("after the upgrade", self._settle)
            for name in plan.steps:
                getattr(self, f"_{name}")()
        self._step("compare digests", partial(self._cluster.administer, "digest"), has_clients=False)
        with self._cluster.client() as client:
            if missing := plan.keys + SPARE_KEYS - client.dbsize():
                self._problems.append(f"{missing} keys are missing.")
        if plan.kill_s and not self._clients.kills:
            self._problems.append("No transfer lasted long enough for its leader to be killed.")

    @contextmanager
    def _paced(self, rate: float, keys: int, flag: str) -> Iterator[None]:
        with start_writer(rate, keys, self._plan.size, "--reads=0.5", flag) as writer:
            try:
                self._clients = Clients(writer, self._problems)
                self._aim()
                yield
                self._clients.finish()
            finally:
                writer.kill()

    def _let_size_count(self) -> None:
        """Keep the controller from holding the data in one group, as it would for loads that span slots.

        This can't be a setting from the start, because the cluster would then not begin gathered.
        """
        self._cluster.settings = settings_of(NO_HOLD) | dict(self._cluster.settings)
        switched_off = self._cluster.settings["REDRAFT_CONTROLLER_OFF"]
        for node in self._cluster.living:
            self._cluster.ask(node, "CONFIG", "SET", "controller-off", switched_off)

    def _aim(self, without: Node | None = None) -> None:
        self._clients.aim(self._cluster.entrances(without))

    # ---- the steps ----

    def _fill(self) -> None:
        fill_at_once([self._at.port] * CONNECTIONS, self._plan.keys, self._plan.size, self._at.host)

    def _settle(self) -> None:
        time.sleep(self._plan.calm_s)
        self._cluster.wait_until(
            lambda: not any(ask(node, "STATUS")["operations"] for node in self._cluster.living),
            "the end of the compactions",
        )

    def _baseline(self) -> None:
        """Measure the settled cluster, and try again if stolen CPU time may have kept it from being calm."""
        for _ in range(BASELINE_TRIES):
            row = self._step("settled", partial(time.sleep, self._plan.calm_s))
            if row.get("p99_ms", 0) <= self._plan.calm_ms:
                return
            if row["stolen_percent"] <= STOLEN_PERCENT_MAX:
                break
        self._problems.append(f"The settled cluster is not calm: p99 is {row['p99_ms']:.0f} ms.")

    def _upgrade(self, settings: dict[str, str]) -> None:
        """Follow the manual, and end with the first node, which is most likely to lead."""
        cluster = self._cluster
        cluster.settings = settings_of(NO_HOLD) | settings
        ping = ("ping", "--wait", f"{cluster.timeout_s:.0f}", "--check")
        for node in reversed(cluster.nodes):
            cluster.administer(*ping, "safe-to-stop", at=node.number)
            self._aim(without=node)
            cluster.stop(node, kill=False)
            cluster.start(node)
            cluster.administer(*ping, "node", at=node.number)
            self._aim()
        cluster.administer("upgrade", "finish")

    def _wipe(self) -> None:
        cluster, node = self._cluster, self._cluster.nodes[1]

        def replace() -> None:
            self._aim(without=node)
            cluster.destroy(node)
            cluster.join(node.number)
            cluster.wait_until_all_serve()
            self._aim()

        def is_refilled() -> bool:
            return all(len(group["voters"]) == ZONES for group in ask(self._at, "STATUS")["groups"])

        self._step("wipe and refill", replace, is_refilled)

    def _snapshot(self) -> None:
        """Write while a node is down, until no other node's logs connect to its own."""
        cluster, node, at = self._cluster, self._cluster.nodes[2], self._at
        needed: dict[int, int] = {}

        def is_outrun() -> bool:
            fill_redis(at.port, SPARE_KEYS, SPARE_BYTES, self._plan.keys, is_random=True, host=at.host)
            views = [wide_groups(cluster.status(each)) for each in cluster.living]
            return all(
                view[each]["first_index"] > needed[each] for view in views for each in needed.keys() & view
            )

        def keep_down() -> None:
            self._aim(without=node)
            cluster.stop(node)
            for group_id, group in wide_groups(cluster.status(at)).items():
                needed[group_id] = group["last_index"] + 1
            cluster.wait_until(is_outrun, "the logs are compacted")

        def catch_up() -> None:
            logged = len(node.process.log.read_text())
            cluster.start(node)
            cluster.administer(
                "ping", "--wait", f"{cluster.timeout_s:.0f}", "--check", "node", at=node.number
            )
            installed = {int(group) for group, _ in INSTALLED.findall(node.process.log.read_text(), logged)}
            if without := (needed.keys() & wide_groups(cluster.status(at))) - installed:
                self._problems.append(f"The node got no snapshot of the groups {sorted(without)}.")
            self._aim()

        self._step("keep one down", keep_down, rests=False)
        self._step("catch up by snapshot", catch_up)

    def _grow(self) -> None:
        def join() -> None:
            for number in range(ZONES, NODES_MAX):
                self._cluster.join(number)
            self._cluster.wait_until_all_serve()
            self._aim()

        def all_have_a_share() -> bool:
            stored = self._cluster.stored_bytes()
            return min(stored) >= SHARE_MIN * statistics.mean(stored)

        with self._killing_leaders():
            self._step("grow to six", join, all_have_a_share)

    def _lose(self) -> None:
        def lose() -> None:
            self._aim(without=self._cluster.nodes[1])
            self._cluster.destroy(self._cluster.nodes[1])

        self._step("lose one", lose)

    def _shrink(self) -> None:
        """Leave the first node of each zone."""
        cluster = self._cluster

        def shrink() -> None:
            for node in [each for each in cluster.living if has_elder(cluster, each)]:
                node_id = str(cluster.status(node)["node"])
                cluster.administer("node", "drain", node_id, meanwhile=partial(self._kill_sender, self._at))
                self._aim(without=node)
                cluster.status(node)
                cluster.administer("node", "remove", node_id)
                node.process.wait()
                shutil.rmtree(node.directory)

        with self._killing_leaders():
            self._step("shrink to three", shrink)

    # ---- kills ----

    @contextmanager
    def _killing_leaders(self) -> Iterator[None]:
        self._kills_leaders = bool(self._plan.kill_s)
        yield
        self._kills_leaders = False

    def _kill_sender(self, spared: Node | None = None) -> None:
        """Kill and restart a leader in the middle of a transfer, if there is one and a kill is due."""
        cluster, kills = self._cluster, self._clients.kills
        if not self._kills_leaders or (kills and time.monotonic() < kills[-1][1] + self._plan.kill_s):
            return
        victim = next(
            (node for node in cluster.living if node is not spared and is_sending(cluster.status(node))), None
        )
        if victim is not None:
            self._clients.aim_bursts(cluster.entrances(without=victim))
            began = time.monotonic()
            cluster.stop(victim)
            self._aim()
            time.sleep(DOWN_S)
            cluster.start(victim)
            self._aim()
            kills.append((began, time.monotonic()))

    # ---- measuring a step ----

    def _step(
        self,
        name: str,
        begin: Callable[[], None],
        goal: Callable[[], bool] = lambda: True,
        *,
        rests: bool = True,
        has_clients: bool = True,
    ) -> dict[str, Any]:
        cluster, clients = self._cluster, self._clients
        before, kills = cluster.copies(), len(clients.kills)
        began, stolen_s = time.monotonic(), machine.stolen_s()
        with cluster.disk_peaks() as peaks:
            begin()
            ended = self._wait_for_rest(name, goal) if rests else time.monotonic()
        row = {
            "step": name,
            "seconds": ended - began,
            "stolen_percent": 100 * (machine.stolen_s() - stolen_s) / (time.monotonic() - began),
            "groups": len(wide_groups(cluster.status(self._at))),
            "stored_bytes": cluster.stored_bytes(),
            "disk_bytes": [machine.disk_bytes(node.directory) for node in cluster.living],
            "peak_disk_bytes": [peaks[number] for number in sorted(peaks)],
            "peak_bytes": cluster.peak_resident_bytes(),
            "kills": len(clients.kills) - kills,
            **{name: count - before[name] for name, count in cluster.copies().items()},
            **(clients.latencies(began, ended) if has_clients else {}),
        }
        if row["kills"] and row["sent_bytes"] > SENT_RATIO_MAX * row["created_bytes"]:
            self._problems.append(f"The step '{name}' has copied replicas more than once.")
        self.rows.append(row)
        self._publish(self)
        return row

    def _wait_for_rest(self, name: str, goal: Callable[[], bool] = lambda: True) -> float:
        """Return when the cluster was last busy, or short of its goal."""
        busy_at = unfinished_at = told_at = time.monotonic()

        def has_rested() -> bool:
            nonlocal busy_at, unfinished_at, told_at
            self._kill_sender()
            work, now = self._cluster.work_left(), time.monotonic()
            if work:
                busy_at = now
                if now > told_at + PROGRESS_S:
                    told_at = now
                    click.echo(f"{name}: {work[:200]}")
            if work or not goal():
                unfinished_at = now
                if now > busy_at + IDLE_S_MAX:
                    stored = self._cluster.stored_bytes()
                    raise click.ClickException(
                        f"'{name}' has stalled, with these bytes on the nodes: {stored}"
                    )
            return now - unfinished_at > self._plan.rest_s

        self._cluster.wait_until(has_rested, f"the end of '{name}'")
        return unfinished_at


def has_elder(cluster: ZonedCluster, node: Node) -> bool:
    """Return whether an earlier node of the same zone is running."""
    return node.number >= ZONES and cluster.nodes[node.number - ZONES].living


def is_sending(status: Any) -> bool:
    """Return whether a node leads a group, and is in the middle of sending its snapshot."""
    least, most = KILLED_SHARES
    return any(
        least * size < sent < most * size
        for group in status["groups"]
        if group["role"] == "leader"
        for sent, size in group["snapshot_sending"].values()
    )


def table_of(rows: list[dict[str, Any]]) -> Table:
    """Return the steps as a table, without the columns that have only zeros."""

    def cell(value: float | list[float] | None, unit: float) -> str:
        values = [] if value is None else value if isinstance(value, list) else [value]
        return " ".join(f"{each / unit:.0f}" for each in values)

    shown = {name: column for name, column in COLUMNS.items() if any(row.get(name) for row in rows)}
    table = Table(Column("step", no_wrap=True), *(heading for heading, _ in shown.values()))
    for row in rows:
        table.add_row(row["step"], *(cell(row.get(name), unit) for name, (_, unit) in shown.items()))
    return table


def steps_in(text: str) -> tuple[str, ...]:
    """Return the steps of a list such as `grow,shrink`, in the order in which they are taken."""
    names = set(filter(None, text.split(",")))
    if unknown := names - set(STEPS):
        raise ValueError(f"there is no step {unknown.pop()!r}")
    if names & {"lose", "shrink"} and "grow" not in names:
        raise ValueError("'lose' and 'shrink' need 'grow'")
    return tuple(name for name in STEPS if name in names)


def settings_of(*changes: str) -> dict[str, str]:
    """Return the environment for settings such as `engine=hash`."""
    pairs = (change.partition("=") for change in changes)
    return {f"REDRAFT_{name.upper().replace('-', '_')}": value for name, _, value in pairs}


@click.command(context_settings={"show_default": True})
@click.option(
    "--steps", type=steps_in, default=",".join(STEPS), metavar="NAMES", help="These follow the fill."
)
@click.option("--engine", type=click.Choice(["hash", *STORES]), default="rocksdb")
@click.option("--megabytes", default=8000, help="Of values on each of the first nodes.")
@click.option("--size", default=1900, help="Bytes of a value.")
@click.option("--memory", default=2000, help="MB for each node, page cache included; 0: any.")
@click.option("--cgroup", type=Path, help="The parent of the nodes' cgroups.")
@click.option("--rate", default=500.0, help="Paced requests in a second; half of them are SETs.")
@click.option("--burst-every", "burst_every_s", default=15.0, help="Seconds between bursts; 0: none.")
@click.option("--seed", default=1, help="That of the first drawn load.")
@click.option("--calm", "calm_s", default=30.0, help="Seconds of load before the first change.")
@click.option("--calm-ms", default=50.0, help="The highest p99 of a settled cluster.")
@zone_options
@click.option("--rest", "rest_s", default=REST_S, help="Idle seconds that end a step.")
@click.option(
    "--kill-leaders",
    "kill_s",
    default=0.0,
    metavar="SECONDS",
    help="Kill a sending leader at most this often.",
)
@click.option(
    "--upgrade-from",
    type=click.Path(exists=True, file_okay=False, path_type=Path),
    help="Start with the server of this checkout, built in place, and upgrade.",
)
@click.option("--set", "changes", multiple=True, metavar="NAME=VALUE", help="A setting of the nodes.")
@click.option("--logs", type=Path, help="Keep the nodes' logs in this directory.")
@json_option
@dir_option
def main(
    *,
    engine: str,
    memory: int,
    cgroup: Path | None,
    loopback: bool,
    rtt_ms: float,
    sync_ms: float,
    upgrade_from: Path | None,
    changes: tuple[str, ...],
    logs: Path | None,
    json_path: Path | None,
    parent: Path,
    **options: Any,
) -> None:
    """Time to repair, grow and shrink a cluster under load; needs six times the data in free disk space."""
    plan, console, facts = Plan(**options), machine.console(), machine.facts(parent)
    machine.show(console, facts)
    first_settings = settings = settings_of(f"engine={engine}", *changes)
    if upgrade_from:
        first_settings = settings | {"PYTHONPATH": str(upgrade_from.resolve())}
    parameters = asdict(plan) | {"memory": memory, "first_settings": first_settings, "settings": settings}
    problems: list[str] = []

    def publish(drill: Drill) -> None:
        console.print(table_of(drill.rows))
        for problem in problems:
            click.echo(problem)
        results = {"results": drill.rows, "problems": problems}
        write_json(json_path, {"machine": facts, "parameters": parameters, **results})

    with ExitStack() as stack:
        zones = stack.enter_context(open_zones(loopback, rtt_ms, sync_ms))
        console.print(zones.name, highlight=False)
        parameters["network"] = zones.name
        limits = stack.enter_context(MemoryLimits(memory * 1_000_000, cgroup))
        timeout_s = GRACE_S + plan.keys * plan.size / SLOWEST_BYTES_PER_S
        cluster = ZonedCluster(
            parent, zones=zones, limits=limits, settings=first_settings, timeout_s=timeout_s
        )
        stack.enter_context(cluster)
        if logs is not None:
            only_logs = shutil.ignore_patterns("node-?", "port")
            stack.callback(shutil.copytree, cluster.directory, logs, ignore=only_logs, dirs_exist_ok=True)
        drill = Drill(cluster, plan, publish, problems)
        drill.run(settings if upgrade_from else None)
    if problems:
        publish(drill)
        raise click.ClickException("The run has failed, for the reasons above.")


if __name__ == "__main__":
    main()
