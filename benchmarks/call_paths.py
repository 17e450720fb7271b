"""`python -m benchmarks.call_paths`: through how much of the code one request goes.

A warm node with three groups runs in this process, and no tick comes while a request is traced.  A *change of
file* is a Python call whose file is not that of the call before it: each is a jump for whoever reads along.
"""

from __future__ import annotations

import sys
from itertools import groupby
from pathlib import Path
from types import FrameType
from typing import Any

import click

import redraft
from tests.support.server.harness import request
from tests.support.server.served_cluster import ServedCluster

PACKAGE = str(Path(redraft.__file__).parent)
TURNS = 30
"""Of the event loop, after each command; the last ones have nothing to do."""
REQUESTS = {
    "SET": [("SET", "a", "1")],
    "MSET over three groups": [("MSET", "a", "1", "b", "1", "c", "1")],
    "EVAL": [("EVAL", "return redis.call('incr', KEYS[1])", "1", "n")],
    "BLPOP and its LPUSH": [("BLPOP", "q", "0"), ("LPUSH", "q", "job")],
}
"""Each command is another client's."""


@click.command()
@click.option("--files", "shows_files", is_flag=True, help="Also list the files, in the order of the calls.")
def main(*, shows_files: bool) -> None:
    """Count Python calls, files and changes of file for four requests."""
    click.echo(f"{'':24}{'calls':>7}{'files':>7}{'changes of file':>17}")
    for name, commands in REQUESTS.items():
        with ServedCluster(size=1) as site:
            clients = [site.client() for _ in commands]
            for _ in range(4):
                site.run(200)
                calls = trace(site, clients, commands)
        path = [file for file, _ in groupby(calls)]
        click.echo(f"{name:24}{len(calls):7}{len(set(calls)):7}{len(path) - 1:17}")
        if shows_files:
            click.echo(" ".join(path))


def trace(site: Any, clients: list[Any], commands: list[tuple[str, ...]]) -> list[str]:
    """Return the file of each call in the turns of the event loop that have work."""
    calls: list[str] = []
    turns: list[list[str]] = []
    node, reactor, disk = site.cluster.nodes[1], site.reactors[1], site.cluster.disks[1]

    def note(frame: FrameType, event: str, _argument: object) -> None:
        if event == "call" and frame.f_code.co_filename.startswith(PACKAGE):
            calls.append(frame.f_code.co_filename[len(PACKAGE) + 1 :])

    for client, command in zip(clients, commands, strict=True):
        client.sock.sendall(request(*command))
        for _ in range(TURNS):
            traced = len(calls)
            sys.setprofile(note)
            if disk.sync():
                node.on_durable()
            reactor.cycle()
            node.flush()
            sys.setprofile(None)
            site.cluster.now += 1
            turns.append(calls[traced:])
    idle = turns[-1]
    for client in clients:
        assert not client.sock.recv(1 << 16).startswith(b"-")
    return [file for turn in turns if turn != idle for file in turn]


if __name__ == "__main__":
    main()
