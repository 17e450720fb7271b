"""`python -m benchmarks.listeners`: what tracking, MONITOR and keyspace notifications cost other clients.

Each rate is divided by that of the same system just before, without the listener.  Listeners are at the
loaded node, and read all that they are sent.
"""

from __future__ import annotations

import socket
import statistics
import subprocess
import tempfile
from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

import click
import redis
from rich.table import Table

from benchmarks import machine
from benchmarks.load import HOST, suite_load
from benchmarks.systems import Redis, Redraft

TRACKED_KEYS: Final = 1_000_000
KEYS_AT_ONCE: Final = 1000
LOADED_KEYS: Final = 100_000
CONNECTIONS: Final = 50
REQUESTS_BY_PIPELINE: Final = {1: 20_000, 16: 100_000}


@contextmanager
def _tracking(port: int) -> Iterator[None]:
    with redis.Redis(HOST, port, protocol=3, single_connection_client=True) as client:
        client.client_tracking_on()
        for first in range(0, TRACKED_KEYS, KEYS_AT_ONCE):
            client.mget(f"{{idle}}{n}" for n in range(first, first + KEYS_AT_ONCE))
        yield
        if client.info("stats")["tracking_total_keys"] != TRACKED_KEYS:
            raise click.ClickException("The tracked keys were invalidated meanwhile.")


@contextmanager
def _listening(port: int, *words: str) -> Iterator[None]:
    with socket.create_connection((HOST, port)) as connection:
        connection.sendall(" ".join(words).encode() + b"\r\n")
        connection.recv(1)
        with subprocess.Popen(["cat"], stdin=connection.fileno(), stdout=subprocess.DEVNULL) as reader:
            try:
                yield
                if reader.poll() is not None:
                    raise click.ClickException("The listener was disconnected.")
            finally:
                reader.kill()


@contextmanager
def _notifications(port: int) -> Iterator[None]:
    with redis.Redis(HOST, port) as client, _listening(port, "PSUBSCRIBE", "*"):
        client.config_set("notify-keyspace-events", "KEA")
        yield
        client.config_set("notify-keyspace-events", "")


LISTENERS: Final = {
    "MONITOR": lambda port: _listening(port, "MONITOR"),
    "all notifications": _notifications,
    "1,000,000 tracked keys": _tracking,  # last: a node goes on listening for a while
}


def _rates(port: int) -> dict[str, float]:
    return {
        f"{command} x{pipeline}": rate.rps
        for pipeline, requests in REQUESTS_BY_PIPELINE.items()
        for command, rate in suite_load(port, CONNECTIONS, pipeline, requests, LOADED_KEYS, "set,get").items()
    }


@click.command()
@click.option("--rounds", default=3, show_default=True)
def main(rounds: int) -> None:
    """Rates with a listener, as ratios; loads only 127.0.0.1."""
    ratios: defaultdict[tuple[str, str], list[list[float]]] = defaultdict(list)
    plain: dict[str, float] = {}
    for kind in (Redraft, Redis) * rounds:
        with kind(Path(tempfile.gettempdir())) as system:
            port = system.port(0)
            for name, listener in LISTENERS.items():
                plain = _rates(port)
                with listener(port):
                    ratios[name, system.name].append(
                        [rps / plain[load] for load, rps in _rates(port).items()]
                    )
    table = Table("", "", *plain, header_style="bold")
    for names, rows in sorted(ratios.items()):
        table.add_row(*names, *(f"{statistics.median(column):.2f}" for column in zip(*rows, strict=True)))
    machine.console().print(table)


if __name__ == "__main__":
    main()
