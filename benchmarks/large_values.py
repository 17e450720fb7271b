"""`python -m benchmarks.large_values`: how long a command on a large collection stalls others, beside a peer.

One client sends the command to a single node, while another sends a GET every millisecond.  The *stall* is
the most CPU time that the server's main thread spends between two replies to GET, so other programs on the
machine hardly affect it.  The total is that thread's time for the whole command.  The best round counts.

The calls have the placeholders of `benchmarks.command_calls`.  In addition, HALF is half the number of
members, the part in `<>` is repeated for each member, and `@` is a score that is unrelated to the order.
"""

from __future__ import annotations

import re
import select
import socket
from contextlib import ExitStack
from functools import lru_cache
from itertools import pairwise
from pathlib import Path
from typing import Final, NamedTuple

import click
from rich.markup import escape
from rich.progress import track
from rich.table import Table

from benchmarks import machine
from benchmarks.command_calls import calls_in
from benchmarks.commands import TIMEOUT_S, Server, installed_peers, single_node
from benchmarks.load import HOST, LoadError
from benchmarks.options import dir_option, json_option
from benchmarks.results import write_json
from benchmarks.systems import System
from redraft.base.resp import encode_request
from redraft.commands.command import CommandKind
from redraft.commands.table.all_commands import find_row
from redraft.storage.stores.registry import STORES

PROBE_EVERY_MS: Final = 1
END: Final = b"the end of the reply"

CALLS: Final = {
    "ZADD KEY <@ member:# >": """
        ZADD NEW <@ member:# > | ZADD NEW NX <@ member:# > | ZADD KEY <# member:# > | ZREM KEY <member:# >
        ZRANGESTORE NEW KEY 0 -1 | ZUNIONSTORE NEW 2 KEY OTHER | ZINTERSTORE NEW 2 KEY OTHER
        ZDIFFSTORE NEW 2 KEY OTHER | ZPOPMIN KEY HALF | ZMPOP 1 KEY MAX COUNT HALF
        ZREMRANGEBYRANK KEY 0 HALF | ZRANGE KEY 0 -1 WITHSCORES | ZUNION 2 KEY OTHER WITHSCORES
        ZINTER 2 KEY OTHER | ZDIFF 2 KEY OTHER | ZINTERCARD 2 KEY OTHER | ZRANDMEMBER KEY HALF WITHSCORES
        DUMP KEY | RESTORE NEW 0 DUMPED
        """,
    "SADD KEY <member:# >": """
        SADD NEW <member:# > | SREM KEY <member:# > | SUNIONSTORE NEW KEY OTHER | SINTERSTORE NEW KEY OTHER
        SDIFFSTORE NEW KEY OTHER | SPOP KEY HALF | SRANDMEMBER KEY HALF | SRANDMEMBER KEY -HALF
        SINTERCARD 2 KEY OTHER | SUNION KEY OTHER | DUMP KEY | RESTORE NEW 0 DUMPED
        """,
    "HSET KEY <field:# @ >": """
        HSET NEW <field:# @ > | HDEL KEY <field:# > | HRANDFIELD KEY HALF WITHVALUES | DUMP KEY
        RESTORE NEW 0 DUMPED
        """,
    "RPUSH KEY <@ >": """
        RPUSH NEW <@ > | LPOP KEY HALF | LTRIM KEY HALF -1 | SORT KEY | SORT KEY ALPHA STORE NEW | DUMP KEY
        RESTORE NEW 0 DUMPED
        """,
}
"""Maps the call that builds KEY to the calls that are measured on it."""


class Times(NamedTuple):
    stall_ms: float
    total_ms: float


@lru_cache(maxsize=4)
def request_of(call: str, members: int, first: int = 0, dumped: bytes = b"") -> bytes:
    """Encode a call, with the members from the number `first` on."""

    def repeated(part: re.Match[str]) -> str:
        pattern = part[1].replace("#", "{0}").replace("@", "{1}")
        return "".join([pattern.format(n, n * 7919 % 1_000_003) for n in range(first, first + members)])

    words = re.sub("<(.*?)>", repeated, call.replace("HALF", str(members // 2))).encode().split()
    return encode_request([dumped if word == b"DUMPED" else word for word in words])


class ProbedServer(Server):
    """A running system with a second connection, whose replies are not parsed, for the long command."""

    def __init__(self, system: System, stack: ExitStack) -> None:
        super().__init__(system, stack)
        self._built = ""
        self._long = stack.enter_context(socket.create_connection((HOST, system.port), TIMEOUT_S))
        self._poll = select.poll()
        self._poll.register(self._long, select.POLLIN)

    def times(self, build: str, call: str, members: int) -> Times:
        """Run a call once, on keys that no earlier call has changed."""
        if self._built != build:
            self.call("FLUSHALL")
            self.ask([request_of(build, members)])
            self.ask([request_of(build.replace("KEY", "OTHER"), members, members // 2)])
            self._built = build
        self.call("DEL NEW")
        times = self._run(request_of(call, members, 0, self.call("DUMP KEY") if "DUMPED" in call else b""))
        command = find_row(call.encode().split())
        if command is not None and command.kind is CommandKind.WRITE and "NEW" not in call:
            self.call("DEL KEY")
            self.ask([request_of(build, members)])
        return times

    def _run(self, request: bytes) -> Times:
        self._cpu_s()  # This waits until the server is idle.
        clock_ms, received = [self._clock_ms()], bytearray()
        self._long.sendall(request + encode_request([b"ECHO", END]))
        while not received.endswith(END + b"\r\n"):
            if self._poll.poll(PROBE_EVERY_MS):
                received += self._long.recv(1 << 24)
            self.call("GET probe")
            clock_ms.append(self._clock_ms())
        if received.startswith(b"-"):
            raise LoadError(f"{self.name} answered {request[:200]!r} with {received[:200]!r}")
        stall_ms = max(after - before for before, after in pairwise(clock_ms))
        return Times(stall_ms, clock_ms[-1] - clock_ms[0])

    def _clock_ms(self) -> float:
        return int(Path(f"/proc/{self._pid}/schedstat").read_text().split()[0]) / 1e6


def times_table(results: dict[str, dict[str, Times]], names: list[str]) -> Table:
    """Show the times of each call on the servers `names`, the last of which is the peer."""
    table = Table("ms: stall (ratio to the peer), total", *names, box=None)
    for row, times in results.items():
        peer_ms = max(times[names[-1]].stall_ms, PROBE_EVERY_MS)
        cells = (f"{stall:.0f} ({stall / peer_ms:.1f}), {total:.0f}" for stall, total in times.values())
        table.add_row(escape(row), *cells)
    return table


@click.command()
@click.option("--engine", "engines", type=click.Choice(["hash", *STORES]), multiple=True, default=["hash"])
@click.option("--only", default="", help="Measure only the rows that match this regular expression.")
@click.option("--members", type=click.IntRange(2), default=300_000, show_default=True, help="In each key.")
@click.option("--rounds", type=click.IntRange(1), default=3, show_default=True, help="The best counts.")
@json_option
@dir_option
def main(
    engines: list[str], only: str, members: int, rounds: int, json_path: Path | None, parent: Path
) -> None:
    """Measure the stalls that commands on large collections cause, beside Valkey; loads only 127.0.0.1."""
    rows = {
        row: (build, call)
        for build, calls in CALLS.items()
        for call in calls_in(calls)
        if re.search(only, row := f"{call} (after {build.split()[0]})")
    }
    console = machine.console()
    peers = sorted(installed_peers(parent), key=lambda peer: "valkey" not in peer.name.lower())
    if not rows or not peers:
        raise click.UsageError("The peer must be on the PATH." if rows else f"No row matches {only}.")
    facts = machine.facts(parent)
    machine.show(console, facts)
    with ExitStack() as stack:
        systems = [single_node(parent, engine) for engine in engines]
        servers = [ProbedServer(each, stack) for each in (*systems, peers[0])]
        results = {
            row: {each.name: min(each.times(*rows[row], members) for _ in range(rounds)) for each in servers}
            for row in track(rows, console=console, transient=True)
        }
    parameters = {"members": members, "rounds": rounds}
    write_json(json_path, {"machine": facts, "parameters": parameters, "results": results})
    console.print(times_table(results, [each.name for each in servers]))


if __name__ == "__main__":
    main()
