"""`python -m benchmarks.large_values`: how long a command on a large collection stalls others, beside a peer.

One client sends the command to a single node, while another sends a GET every millisecond.  The *stall* is
the most CPU time that the server's main thread spends between two replies to GET, so other programs on the
machine hardly affect it.  The total is that thread's time for the whole command.  The best round counts.

The calls have the placeholders of `benchmarks.command_calls`.  In addition, HALF is half the number of
members, the part in `<>` is repeated for each member, and `@` is a score that is unrelated to the order.

With `--cold`, the collections are backlogs of jobs on disk, and the peer is Kvrocks.  Each call follows a
restart with an empty page cache, the other client sends SET, and both times are elapsed times.  `job:N` is a
job of `--job-bytes`, MOST is the number of members less 100, and `;` separates the commands of a pipeline.
"""

from __future__ import annotations

import hashlib
import re
import select
import shutil
import socket
import tempfile
import time
from contextlib import ExitStack
from functools import lru_cache
from itertools import pairwise
from math import nan
from pathlib import Path
from typing import Final, NamedTuple

import click
from rich.markup import escape
from rich.progress import track
from rich.table import Table

from benchmarks import machine
from benchmarks.command_calls import calls_in
from benchmarks.commands import TIMEOUT_S, Server, encoded, installed_peers, single_node
from benchmarks.compare import before_option
from benchmarks.load import HOST, LoadError
from benchmarks.results import write_json
from benchmarks.systems import Kvrocks, Redis, Redraft, SpeaksRedis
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

COLD_CALLS: Final = {
    "RPUSH KEY <job:# >": """
        LREM KEY 1 none | LREM KEY -1 none | LREM KEY 1 job:5 | LREM KEY 1 job:HALF | LPOS KEY job:MOST
        LINSERT KEY BEFORE job:MOST new | LTRIM KEY HALF -1 | LTRIM KEY MOST -1 | LPOP KEY 1000
        LMPOP 1 KEY RIGHT COUNT 1000 | LRANGE KEY 0 HALF | DEL KEY | RENAME KEY NEW
        LINDEX KEY HALF; LSET KEY 500 new; LMOVE KEY NEW LEFT RIGHT; BRPOP KEY 1; LPUSH KEY new; LLEN KEY
        MULTI; LREM KEY 1 none; LTRIM KEY HALF -1; EXEC
        EVAL CALL 1 KEY LREM 1 none | EVAL CALL 1 KEY LTRIM HALF -1
        """,
    "<XADD KEY #-1 job job:#;>": """
        XADD KEY MAXLEN ~ 100 * job new | XADD KEY MINID ~ MOST * job new | XTRIM KEY MAXLEN HALF
        XTRIM KEY MAXLEN 100 | XTRIM KEY MINID HALF | XTRIM KEY MINID MOST | XRANGE KEY - HALF
        XREVRANGE KEY + - COUNT 1000 | XREAD COUNT 1000 STREAMS KEY HALF | DEL KEY
        XDEL KEY HALF-1; XINFO STREAM KEY; XADD KEY * job new; XLEN KEY | EVAL CALL 1 KEY XTRIM MAXLEN HALF
        """,
    "XGROUP CREATE KEY g $ MKSTREAM | <XADD KEY #-1 job job:#;> XREADGROUP GROUP g c STREAMS KEY >": """
        XAUTOCLAIM KEY g d 0 0 COUNT 1000 | XAUTOCLAIM KEY g d 99999999 0 | XGROUP DESTROY KEY g
        XGROUP DELCONSUMER KEY g c | XPENDING KEY g IDLE 99999999 - + 10
        XPENDING KEY g IDLE 99999999 - + 10 c | XREADGROUP GROUP g c COUNT 1000 STREAMS KEY 0
        XGROUP CREATE KEY h 0; XREADGROUP GROUP h c COUNT 1000 STREAMS KEY >
        XACK KEY g 5-1; XCLAIM KEY g d 0 HALF-1; XPENDING KEY g; XINFO GROUPS KEY
        XTRIM KEY MAXLEN HALF ACKED | XTRIM KEY MAXLEN HALF DELREF
        """,
    "ZADD KEY <# job:# >": """
        ZREMRANGEBYSCORE KEY 0 HALF | ZREMRANGEBYSCORE KEY 0 MOST | ZREMRANGEBYRANK KEY 0 HALF
        ZREMRANGEBYRANK KEY -10 -1 | ZPOPMIN KEY 1000 | ZMPOP 1 KEY MAX COUNT 1000 | ZRANGE KEY -10 -1
        ZRANGE KEY 0 HALF BYSCORE | ZCOUNT KEY 0 HALF | ZRANK KEY job:HALF | ZRANGESTORE NEW KEY 0 1000
        ZSCORE KEY job:5; ZINCRBY KEY 1 job:6; ZREM KEY job:7; BZPOPMIN KEY 1; ZSCAN KEY 0 | DEL KEY
        ZRANDMEMBER KEY 10 | EVAL CALL 1 KEY ZREMRANGEBYSCORE 0 HALF
        """,
}
"""The same for `--cold`.  The last call of a build is repeated, for BUILT_AT_ONCE members each time."""
BUILT_AT_ONCE: Final = 100
COLD_FLAGS: Final = ("--memory-budget", "128mb", "--request-memory", "512mb")
CALL: Final = b"return redis.call(ARGV[1], KEYS[1], unpack(ARGV, 2))"


class RefusedError(LoadError):
    """The measured call got an error."""


class Times(NamedTuple):
    stall_ms: float
    total_ms: float


@lru_cache(maxsize=4)
def request_of(call: str, members: int, first: int = 0, dumped: bytes = b"", job_bytes: int = 0) -> bytes:
    """Encode a call, with the members from the number `first` on."""

    def repeated(part: re.Match[str]) -> str:
        pattern = part[1].replace("#", "{0}").replace("@", "{1}")
        return "".join([pattern.format(n, n * 7919 % 1_000_003) for n in range(first, first + members)])

    def filled(word: bytes) -> bytes:
        if word.startswith(b"job:"):
            return hashlib.shake_128(word).digest(job_bytes)
        return dumped if word == b"DUMPED" else CALL if word == b"CALL" else word

    call = call.replace("HALF", str(members // 2)).replace("MOST", str(members - 100))
    commands = re.sub("<(.*?)>", repeated, call).encode().split(b";")
    return b"".join(encode_request(list(map(filled, each.split()))) for each in commands if each)


class ProbedServer(Server):
    """A running system with a second connection, whose replies are not parsed, for the long command."""

    probe = "GET probe"

    def __init__(self, system: SpeaksRedis, stack: ExitStack) -> None:
        super().__init__(system, stack)
        self._built = ""

    def _connect(self, system: SpeaksRedis, stack: ExitStack) -> None:
        super()._connect(system, stack)
        self._long = stack.enter_context(socket.create_connection((HOST, system.port(0)), TIMEOUT_S))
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
            self.call(self.probe)
            clock_ms.append(self._clock_ms())
        if re.match(rb"([+:*].*\n)*-", received):
            raise RefusedError(f"{self.name} answered {request[:200]!r} with {received[:200]!r}")
        stall_ms = max(after - before for before, after in pairwise(clock_ms))
        return Times(stall_ms, clock_ms[-1] - clock_ms[0])

    def _clock_ms(self) -> float:
        return int(Path(f"/proc/{self._pid}/schedstat").read_text().split()[0]) / 1e6


class ColdServer(ProbedServer):
    """A system that is restarted for each call, on a copy of its files that is not in the page cache."""

    probe = "SET probe 1"

    def __init__(self, system: SpeaksRedis, stack: ExitStack, job_bytes: int) -> None:
        super().__init__(system, stack)
        assert isinstance(system, Redis | Redraft)
        self._system, self._stack, self._job_bytes = system, stack, job_bytes
        self._copies = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=system.directory.parent)))
        self._restart(system.directory, self._copies / "empty")

    def times(self, build: str, call: str, members: int) -> Times:
        if self._built != build:
            self._build_backlog(build, members)
        self._restart(self._copies / "built", self._system.directory)
        try:
            return self._run(request_of(call, members, job_bytes=self._job_bytes))
        except RefusedError as error:  # Kvrocks lacks some options, and a script's writes are limited.
            click.echo(error, err=True)
            return Times(nan, nan)

    def _build_backlog(self, build: str, members: int) -> None:
        self._restart(self._copies / "empty", self._system.directory)
        *once, repeated = calls_in(build)
        self.ask(encoded(once))
        for first in range(0, members, BUILT_AT_ONCE):
            count = min(BUILT_AT_ONCE, members - first)
            self._run(request_of(repeated, count, first, job_bytes=self._job_bytes))
        self.call("SAVE" if isinstance(self._system, Redraft) else "FLUSHMEMTABLE")
        self._restart(self._system.directory, self._copies / "built")
        self._built = build

    def _restart(self, source: Path, target: Path) -> None:
        """Replace the directory `target` with a copy of `source` while the system is down."""
        self._system.kill()
        shutil.rmtree(target, ignore_errors=True)
        shutil.copytree(source, target)
        machine.drop_page_cache(target)
        self._system.again()
        self._connect(self._system, self._stack)
        self.call(self.probe)

    def _clock_ms(self) -> float:
        return time.monotonic() * 1000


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
@click.option("--cold", is_flag=True, help="Measure backlogs on disk, beside Kvrocks.")
@click.option("--job-bytes", type=click.IntRange(8), default=36, show_default=True, help="With --cold.")
@before_option
@click.option("--json", "json_path", type=click.Path(path_type=Path), help="Write everything measured there.")
@click.option("--dir", "parent", type=click.Path(path_type=Path), help="For the data; default: temporary.")
def main(
    engines: list[str],
    only: str,
    members: int,
    rounds: int,
    cold: bool,
    job_bytes: int,
    before: Path | None,
    json_path: Path | None,
    parent: Path | None,
) -> None:
    """Measure the stalls that commands on large collections cause, beside Valkey; loads only 127.0.0.1."""
    rows = {
        row: (build, call)
        for build, calls in (COLD_CALLS if cold else CALLS).items()
        for call in calls_in(calls)
        if re.search(only, row := f"{call} (after {build.split()[0].lstrip('<')})")
    }
    console, parent = machine.console(), parent or Path(tempfile.gettempdir())
    peers = sorted(installed_peers(parent), key=lambda peer: "valkey" not in peer.name.lower())
    if cold:
        peers = [each for each in peers if isinstance(each, Kvrocks)]
    if not rows or not peers:
        raise click.UsageError("The peer must be on the PATH." if rows else f"No row matches {only}.")
    facts = machine.facts(parent)
    machine.show(console, facts)
    checkouts = (before, None) if before else (None,)
    flags = COLD_FLAGS if cold else ()
    systems = [single_node(parent, engine, each, flags) for engine in engines for each in checkouts]
    with ExitStack() as stack:
        servers = [
            ColdServer(each, stack, job_bytes) if cold else ProbedServer(each, stack)
            for each in (*systems, peers[0])
        ]
        results = {
            row: {each.name: min(each.times(*rows[row], members) for _ in range(rounds)) for each in servers}
            for row in track(rows, console=console, transient=True)
        }
    parameters = {"members": members, "rounds": rounds, "cold": cold, "job_bytes": job_bytes}
    write_json(json_path, {"machine": facts, "parameters": parameters, "results": results})
    console.print(times_table(results, [each.name for each in servers]))


if __name__ == "__main__":
    main()
