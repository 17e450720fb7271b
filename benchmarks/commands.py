"""`python -m benchmarks.commands`: a server's CPU time for each data command, beside a peer's.

One client sends a pipeline of calls to a single node, and then to the first peer that has the command.  The
time is that of the whole process, so it includes the network and redraft's log.  The data is rebuilt after
every round that writes.  The fastest round counts, which leaves out background work such as checkpoints.
"""

from __future__ import annotations

import re
import shutil
import socket
import statistics
import time
from collections.abc import Iterable, Sequence
from contextlib import ExitStack
from dataclasses import asdict, dataclass
from functools import lru_cache
from pathlib import Path
from typing import Any, Final

import click
import hiredis
from rich.markup import escape
from rich.progress import track
from rich.table import Table

from benchmarks import machine
from benchmarks.command_calls import CALLS, FIRST, LEFT_OUT, ROWS, Row, Sample, calls_in
from benchmarks.load import HOST, LoadError
from benchmarks.options import dir_option, json_option
from benchmarks.results import write_json
from benchmarks.systems import Kvrocks, OneGroup, Redis, System
from redraft.base.resp import encode_request
from redraft.commands.command import Command, CommandKind
from redraft.commands.table.all_commands import find_row
from redraft.storage.stores.registry import STORES
from tests.support import redis_server

TIMEOUT_S: Final = 120
ROW_CPU_S: Final = 0.2
"""A server that has spent this long on a row gets no more rounds after its second."""
FIRST_NAMED: Final = FIRST + 5
"""The first member that calls name, which is in the middle of a small collection."""


def command_of(row: Row) -> Command:
    command = find_row(row.call.encode().split())
    assert command is not None, row
    return command


def encoded(calls: Iterable[str]) -> list[bytes]:
    return [encode_request(call.encode().split()) for call in calls]


@lru_cache(maxsize=2)
def building(sample: Sample, prefix: str, first: int) -> list[bytes]:
    """Return the requests that create a sample's keys, with members from the number `first` on."""
    numbers = [str(first + at) for at in range(sample.members)]
    text = re.sub("<(.*?)>", lambda part: "".join(part[1].replace("#", n) for n in numbers), sample.build)
    calls = calls_in(text)
    return encoded(call.replace("KEY", f"{prefix}:{key}") for key in range(sample.keys) for call in calls)


def has_data(reply: object) -> bool:
    """Return whether a reply has more than zeros, nulls and the negative codes for something missing."""
    if isinstance(reply, list):
        return any(map(has_data, reply))
    return reply > 0 if isinstance(reply, int) else bool(reply)


class Server:
    """A running system, with one connection to it."""

    def __init__(self, system: System, stack: ExitStack) -> None:
        stack.enter_context(system)
        self.name = system.name
        self._pid = system.nodes[0].process.pid
        self._socket = stack.enter_context(socket.create_connection((HOST, system.port), TIMEOUT_S))
        self._reader = hiredis.Reader()
        self._intact: tuple[Sample, bool] | None = None
        """The sample that the server holds unchanged, and whether it has the OTHER keys too."""
        self.commands = {each[0].lower() for each in self.call("COMMAND")}

    def call(self, text: str) -> Any:
        return self.ask(encoded([text]))[0]

    def ask(self, requests: Sequence[bytes]) -> list[Any]:
        """Send a pipeline and return its replies.  Raises LoadError if one is an error."""
        self._socket.sendall(b"".join(requests))
        replies = []
        for request in requests:
            while (reply := self._reader.gets()) is False:
                if not (data := self._socket.recv(1 << 20)):
                    raise LoadError(f"{self.name} closed the connection at {request[:200]!r}")
                self._reader.feed(data)
            if hiredis.ReplyError in map(type, reply if isinstance(reply, list) else [reply]):
                raise LoadError(f"{self.name} answered {request[:200]!r} with {reply}")
            replies.append(reply)
        return replies

    def measure(self, row: Row, rounds: int, pipeline: int) -> float:
        """Return the CPU microseconds of one call in the fastest round."""
        self._build(row)
        requests = self._requests(row)
        batches = [requests[at : at + pipeline] for at in range(0, CALLS, pipeline)]
        spent_s: list[float] = []
        while len(spent_s) < rounds and (len(spent_s) < 2 or sum(spent_s) < ROW_CPU_S):
            self._build(row)
            began_s = self._cpu_s()
            replies = [reply for batch in batches for reply in self.ask(batch)]
            spent_s.append(self._cpu_s() - began_s)
            if command_of(row).kind is CommandKind.WRITE:
                self._intact = None
            self._check(row, replies)
        return min(spent_s) / CALLS * 1e6

    def _cpu_s(self) -> float:
        """Return the server's CPU time once it is idle, because the clock of a running process lags."""
        status, give_up_s = Path(f"/proc/{self._pid}/status"), time.monotonic() + TIMEOUT_S
        while "(running)" in status.read_text():
            if time.monotonic() > give_up_s:
                raise LoadError(f"{self.name} stays busy without requests")
            time.sleep(0.0002)
        return machine.cpu_s(self._pid)

    def _check(self, row: Row, replies: list[Any]) -> None:
        if row.sample.keys < CALLS and not self.call("EXISTS key:0"):
            raise LoadError(f"{row} emptied its key on {self.name}")
        if "CURSOR" in row.call:  # A single page may be empty.
            replies = [[page for _cursor, page in replies]]
        if not row.call.endswith("?") and not all(map(has_data, replies)):
            raise LoadError(f"{row} found no data on {self.name}")

    def _build(self, row: Row) -> None:
        sample, has_other = wanted = row.sample, "OTHER" in row.call
        if self._intact != wanted:
            self.call("FLUSHALL")
            self.ask(building(sample, "key", FIRST))
            if has_other:
                self.ask(building(sample, "other", FIRST + sample.members // 2))
            self._intact = wanted

    def _requests(self, row: Row) -> list[bytes]:
        filled = {b"CURSOR": b"0", b"DUMPED": self.call("DUMP key:0") if "DUMPED" in row.call else b""}
        requests = []
        for number in range(CALLS):
            turn, key = divmod(number, row.sample.keys)
            filled |= {name: b"%b:%d" % (name.lower(), key) for name in (b"KEY", b"OTHER", b"NEW")}
            words = row.call.removesuffix("?").replace("#", str(FIRST_NAMED + turn)).encode().split()
            requests.append(encode_request([filled.get(word, word) for word in words]))
            if b"CURSOR" in words:
                filled[b"CURSOR"] = self.ask(requests[-1:])[0][0]
        return requests


@dataclass(frozen=True)
class Cost:
    """The CPU microseconds per call of one row, on each of our servers and on the peer, if there is one."""

    row: str
    ours_us: dict[str, float]
    peer: str | None
    peer_us: float | None

    def ratio(self, name: str) -> float | None:
        return self.ours_us[name] / self.peer_us if self.peer_us else None


def cost_of(row: Row, ours: list[Server], peers: list[Server], rounds: int, pipeline: int) -> Cost:
    name = command_of(row).name.partition(b"|")[0]
    ours_us = {each.name: each.measure(row, rounds, pipeline) for each in ours}
    peer = next((each for each in peers if name in each.commands), None)
    return Cost(str(row), ours_us, peer and peer.name, peer and peer.measure(row, rounds, pipeline))


def installed_peers(parent: Path) -> list[System]:
    """Return the peers on the PATH, in order of preference."""
    peers: list[System] = []
    for found in filter(None, map(redis_server.find, redis_server.KINDS)):
        peer = Redis(parent, name=str(found))
        peer.program = (found.path, *Redis.program[1:])
        peers.append(peer)
    return [*peers, Kvrocks(parent)] if shutil.which("kvrocks") else peers


def single_node(parent: Path, engine: str) -> System:
    return OneGroup(parent, "--engine", engine, name=engine, size=1)


def costs_table(costs: list[Cost], names: list[str]) -> Table:
    table = Table("CPU us per call (ratio to the peer)", *names, "peer", box=None)
    for cost in sorted(costs, key=lambda each: each.ratio(names[-1]) or 0):
        cells = {
            name: f"{us:.1f} ({cost.ratio(name):.1f})" if cost.peer else f"{us:.1f}"
            for name, us in cost.ours_us.items()
        }
        peer = f"{cost.peer_us:.1f} {cost.peer}" if cost.peer else "-"
        table.add_row(escape(cost.row), *(cells[name] for name in names), peer)
    return table


def summary_table(costs: list[Cost], names: list[str]) -> Table:
    table = Table("", "rows with a peer", "median ratio", "under 10", "over 30", "worst")
    for name in names:
        if ratios := [ratio for cost in costs if (ratio := cost.ratio(name))]:
            table.add_row(
                name,
                f"{len(ratios)} of {len(costs)}",
                f"{statistics.median(ratios):.1f}",
                f"{sum(ratio < 10 for ratio in ratios) / len(ratios):.0%}",
                str(sum(ratio > 30 for ratio in ratios)),
                f"{max(ratios):.0f}",
            )
    return table


@click.command()
@click.option("--engine", "engines", type=click.Choice(["hash", *STORES]), multiple=True, default=["hash"])
@click.option("--only", default="", help="Measure only the rows that match this regular expression.")
@click.option("--rounds", type=click.IntRange(1), default=3, show_default=True, help="The fastest counts.")
@click.option("--pipeline", type=click.IntRange(1, CALLS), default=CALLS, help="Calls sent together.")
@json_option
@dir_option
def main(
    engines: list[str], only: str, rounds: int, pipeline: int, json_path: Path | None, parent: Path
) -> None:
    """Measure the CPU time of every data command beside Redis; loads only 127.0.0.1."""
    if not (rows := [row for row in ROWS if re.search(only, str(row))]):
        raise click.UsageError(f"No row matches {only}.")
    console = machine.console()
    facts = machine.facts(parent)
    machine.show(console, facts)
    with ExitStack() as stack:
        ours = [Server(single_node(parent, engine), stack) for engine in engines]
        peers = [Server(each, stack) for each in installed_peers(parent)]
        costs = [
            cost_of(row, ours, peers, rounds, pipeline)
            for row in track(rows, console=console, transient=True)
        ]
    results = [asdict(cost) for cost in costs]
    write_json(
        json_path,
        {"machine": facts, "parameters": {"rounds": rounds, "pipeline": pipeline}, "results": results},
    )
    for reason, commands in () if only else LEFT_OUT.items():
        console.print(f"Left out: {', '.join(commands.split())}. {reason}.", highlight=False)
    names = [each.name for each in ours]
    console.print(costs_table(costs, names), summary_table(costs, names))


if __name__ == "__main__":
    main()
