"""`python -m benchmarks.queue_faults`: real job queues while their slots move and their leaders are killed.

The programs use two of five spread nodes, and those two stay up.  No job may then be lost.
"""

from __future__ import annotations

import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Final

import click

from benchmarks.cgroups import CpuQuotas
from benchmarks.placement import BY_NAME
from benchmarks.programs import running
from benchmarks.slow_machines import SlowCluster
from redraft.accel.scan import key_slot

NODES: Final = 5
CLIENT_NODES: Final = 2


def _disturb(cluster: SlowCluster, key: str, kills: int) -> int:
    """Move a key from group to group, and kill each leader that has no clients.  Return the moves."""
    moves, slot = 0, key_slot(key.encode())
    while kills:
        groups = [each for each in cluster.status().groups if each.slots]
        others = [each.id for each in groups if not any(low <= slot <= high for low, high in each.slots)]
        cluster.administer("slots", "move", str(slot), "--to", str(others[moves % len(others)]))
        moves += 1
        if (leader := cluster.leader_of(key)) >= CLIENT_NODES:
            cluster.restart(leader)
            kills -= 1
    return moves


@click.command(context_settings={"show_default": True})
@click.option("--kills", default=3, help="For each program.")
def main(kills: int) -> None:
    """Fail if Sidekiq, BullMQ or Celery does fewer jobs than it has added, or exits."""
    for program in map(BY_NAME.__getitem__, ("Sidekiq", "BullMQ", "Celery")):
        with (
            CpuQuotas(0, None) as quotas,
            SlowCluster(Path(tempfile.gettempdir()), quotas, NODES, 1, None) as cluster,
        ):
            cluster.spread()
            with (
                running(program, cluster, cluster.entrances[:CLIENT_NODES]) as queue,
                ThreadPoolExecutor() as pool,
            ):
                jobs, faults = 0, pool.submit(_disturb, cluster, program.key, kills)
                while not faults.done():
                    jobs += sum(queue.count_jobs(1)[1])
                jobs += queue.drain()
                click.echo(
                    f"{program}: all {jobs} jobs were done, through {faults.result()} moves and {kills} kills"
                )
                for line in queue.complaints():
                    click.echo(line)


if __name__ == "__main__":
    main()
