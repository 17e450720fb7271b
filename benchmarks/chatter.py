"""`python -m benchmarks.chatter`: the frames of idle clusters in the simulator, with the default times."""

from __future__ import annotations

import argparse
from collections import Counter
from statistics import median

from redraft.simulation.world.cluster import Cluster
from redraft.simulation.world.event_queue import MS

SETTLE_S = 5
COUNTED_S = 2


def frames(nodes: int, groups: int) -> list[float]:
    """The frames that each node of an idle cluster sends and receives per second."""
    cluster = Cluster(1, nodes=nodes, groups=groups, settings={"controller": True})
    counts: Counter[int] = Counter()
    try:
        for number in cluster.machines:
            cluster.start(number)
        cluster.events.run(SETTLE_S * 1000 * MS)
        assert cluster.is_upgraded()
        cluster.on_message.append(
            lambda sender, receiver, _group, _message: counts.update((sender, receiver))
        )
        cluster.events.run(COUNTED_S * 1000 * MS)
    finally:
        cluster.close()
    return [counts[number] / COUNTED_S for number in cluster.machines]


def main() -> None:
    """Print a line for each size of cluster."""
    parser = argparse.ArgumentParser(description=frames.__doc__)
    parser.add_argument("--nodes", type=int, nargs="+", default=[3, 24, 100])
    parser.add_argument("--groups-per-node", type=float, default=1)
    arguments = parser.parse_args()
    print("nodes  groups  median node  busiest node   (frames sent and received per second)")
    for nodes in arguments.nodes:
        groups = max(1, round(nodes * arguments.groups_per_node))
        rates = frames(nodes, groups)
        print(f"{nodes:5}  {groups:6}  {median(rates):11.0f}  {max(rates):12.0f}", flush=True)


if __name__ == "__main__":
    main()
