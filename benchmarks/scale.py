"""`python -m benchmarks.scale`: what grows with the cluster: the topology, the map, what clients are told.

A cluster of 100 nodes and 10,000 groups does not fit on a machine; what each of its nodes has to do for it
does.  Times are CPU times of one core, the least of some runs.
"""

from __future__ import annotations

import random
import tempfile
import time
from contextlib import suppress
from pathlib import Path

import click
from rich.table import Table

from benchmarks import machine
from benchmarks.options import dir_option, json_option
from benchmarks.results import write_json
from redraft.node.balancer.facts import ClusterFacts, GroupFacts, NodeFacts
from redraft.node.balancer.policy import make_plan
from redraft.node.balancer.thresholds import Thresholds
from redraft.topology.cluster_map import ClusterMap
from redraft.topology.map_builder import build_map
from redraft.topology.records import (
    FORMAT,
    INITIAL_EPOCH,
    GroupRecord,
    NodeRecord,
    Topology,
    encode_topology,
)
from redraft.topology.slots import contiguous_ranges
from redraft.topology.state import Remove, apply
from tests.support.node.big_node import done, held, least, saved
from tests.support.server.fake_node import FakeNode
from tests.support.server.harness import Client, Site, request

RUNS = 3


def topology_of(nodes: int, groups: int) -> Topology:
    """A topology with placements at random."""
    chance = random.Random(1)
    ids = range(1, nodes + 1)
    return Topology(
        FORMAT,
        INITIAL_EPOCH,
        nodes + 1,
        3,
        tuple(
            NodeRecord(
                number, f"{number:040x}", f"10.0.{number // 250}.{number % 250 + 1}", 6379, 7379, 8379, 16379
            )
            for number in ids
        ),
        tuple(
            GroupRecord(number, (slots,), tuple(chance.sample(ids, 3)))
            for number, slots in enumerate(contiguous_ranges(groups), 1)
        ),
    )


def measured(nodes: int, groups: int, parent: Path) -> dict[str, float]:
    """Milliseconds and bytes, by what they are of."""
    topology = topology_of(nodes, groups)
    found = {
        "the topology, bytes": float(len(encode_topology(topology))),
        "apply Remove, ms": least(lambda: apply(topology, Remove(1), 9)),
        "make a plan, ms": planning_ms(topology),
    }
    found |= asked(build_map(topology, "c", {}))
    with tempfile.TemporaryDirectory(dir=parent) as directory:
        found |= saved(topology, Path(directory))
    return found | held(nodes, groups) | done(nodes, groups)


def planning_ms(topology: Topology) -> float:
    """What a plan of the controller costs the topology group's leader."""
    facts = ClusterFacts(
        topology,
        {node.node_id: NodeFacts(node.node_id, 0.0, 0.1) for node in topology.nodes},
        {
            group.group_id: GroupFacts(group.group_id, group.voters[0], 10_000.0, 1e6, 100.0)
            for group in topology.groups
        },
    )
    return least(lambda: make_plan(facts, Thresholds()))


def asked(cluster: ClusterMap) -> dict[str, float]:
    """What a client's questions cost: the first one, one after a group's leader has changed, and one more."""
    found: dict[str, float] = {}
    for name in ("SLOTS", "SHARDS", "NODES", "INFO"):
        runs = [questions(cluster, request("CLUSTER", name)) for _ in range(RUNS)]
        found |= {f"CLUSTER {name}{what}": min(run[what] for run in runs) for what in runs[0]}
    return found


def questions(cluster: ClusterMap, words: bytes) -> dict[str, float]:
    """One question of a node that was just started."""
    found: dict[str, float] = {}
    node = FakeNode(contexts={})
    node.map, node.group_of_slot = cluster, cluster.group_of_slot
    node.led_by = {group.group_id: group.voters[0] for group in cluster.groups}
    with Site(node) as site:
        client = site.client(site.front.primary_port)
        for which in ("first", "after a change", "again"):
            if which == "after a change":
                node.led_by[1] = cluster.groups[0].voters[1]
            turns, size = question(site, client, words)
            found[f", {which}, ms"] = sum(turns) * 1000
            found[f", {which}, its longest turn, ms"] = max(turns) * 1000
        found[", bytes"] = size
    return found


def question(site: Site, client: Client, words: bytes) -> tuple[list[float], int]:
    """Ask; returns the seconds that each turn of the loop took, and the size of the reply."""
    turns, received = [], 0
    client.sock.sendall(words)
    while not received or client.connection.blocked_on or client.connection.output.waiting:
        begun = time.thread_time()
        site.reactor.cycle()
        turns.append(time.thread_time() - begun)
        with suppress(BlockingIOError):
            while data := client.sock.recv(1 << 22):
                received += len(data)
    return turns, received


@click.command()
@click.option("--sizes", default="3x3,10x100,100x1000,100x10000", show_default=True, help="NODESxGROUPS.")
@json_option
@dir_option
def main(sizes: str, json_path: Path | None, parent: Path) -> None:
    """What a cluster's size costs one node."""
    console = machine.console()
    facts = machine.facts(parent)
    machine.show(console, facts)
    results = {}
    for size in sizes.split(","):
        nodes, groups = size.split("x")
        with console.status(size):
            results[size] = measured(int(nodes), int(groups), parent)
    table = Table(title="nodes x groups", title_justify="left")
    table.add_column("")
    for size in results:
        table.add_column(size, justify="right")
    for name in next(iter(results.values())):
        figures = (each[name] for each in results.values())
        table.add_row(name, *(f"{each:.2f}" if name.endswith("ms") else f"{each:,.0f}" for each in figures))
    write_json(json_path, {"machine": facts, "results": results})
    console.print(table)


if __name__ == "__main__":
    main()
