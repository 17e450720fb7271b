"""One client overloads a cluster of three nodes, while a client at each node goes on with small commands.

    python -m tests.drills.overload [--scale 0.1] [--engine btree] [SUBJECT ...]

For each case it prints the time, the others' longest wait and that for a bare fdatasync, their errors, the
elections, and the most memory that a node had.  It fails on an error, a wrong reply, an election without a
lost or stalled node, or a node that ends.

The client sends the largest commands and requests the largest replies, while each node may allocate 4 GB.
`--scale 0.1` uses a tenth of each size, and `--code DIRECTORY` runs the nodes from another checkout.
"""

from __future__ import annotations

import argparse
import json
import math
import re
import resource
import signal
import socket
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, chdir, contextmanager, suppress
from os import kill
from pathlib import Path

import redis

from redraft.base.limits import GIB, MIB
from redraft.base.resp import encode_request
from tests.drills.bystanders import REPLY_S, bystanders
from tests.support.cluster.harness import ROOT, Cluster, Node, redraft_command
from tests.support.cluster.ports import HOST
from tests.support.cluster.wait import wait_until
from tests.support.resources import raise_open_files, usage

OK = b"+OK\r\n"
END = b"end-of-replies"
BUSY_S = 0.3
"""A node that has used this much CPU time after a long command was sent is executing it."""


def request(line: str, *more: bytes) -> bytes:
    """Encode the words of a line, and more arguments."""
    return encode_request([*line.encode().split(), *more])


def numbers(count: int, *, each: int = 1) -> list[bytes]:
    """Return distinct arguments; `each=2` for fields with values, or scores with members."""
    return [b"%d" % number for number in range(count) for _ in range(each)]


def read_replies(connection: socket.socket, begin: bytes, size_min: int = 0) -> None:
    """Read all outstanding replies; they are not parsed, which would take longer than making them."""
    connection.sendall(request("PING", END))
    head = tail = b""
    size = 0
    while not tail.endswith(END + b"\r\n"):
        data = connection.recv(MIB)
        assert data, f"disconnected after {size} bytes"
        head += data[: 100 - len(head)]
        tail = (tail + data[-100:])[-100:]
        size += len(data)
    assert head.startswith(begin), head
    assert size >= size_min, f"only {size} bytes: {tail!r}"


class Trial:
    """A cluster and its cases.  Keys have the tag {a}; the heavy client is at a follower of their group."""

    def __init__(self, cluster: Cluster, scale: float) -> None:
        cluster.wait_until_leaders_stay()
        self.cluster = cluster
        self.leader = cluster.leader_of("{a}")
        self.node = cluster.others(self.leader)[0]
        self.failures: list[str] = []
        self._scale = scale

    def scaled(self, full: int, scale_max: float = math.inf) -> int:
        """Return a size; beyond `scale_max` it would pass a limit of the server, or 1 GB of data."""
        return max(1, int(full * min(self._scale, scale_max)))

    def connect(self) -> socket.socket:
        return socket.create_connection((HOST, self.node.port), REPLY_S)

    def ask(self, requests: bytes, begin: bytes, size_min: int = 0) -> None:
        """Send all requests, then read the replies, and check how they begin and their size."""
        with self.connect() as connection:
            connection.sendall(requests)
            read_replies(connection, begin, size_min)

    def run(self, name: str, requests: bytes, begin: bytes, size_min: int = 0) -> None:
        """Measure a case that is one `ask`."""
        with self.case(name):
            self.ask(requests, begin, size_min)

    @contextmanager
    def case(self, name: str, *, without: Node | None = None) -> Iterator[None]:
        """Measure a block and print its row.

        `without` is a node that it ends or starts.  Without one, there must be no election.
        """
        nodes = [node for node in self.cluster.nodes if node is not without]
        problems = []
        terms = self._terms()
        for node in nodes:
            Path(f"/proc/{node.process.pid}/clear_refs").write_text("5")  # resets the peak of its memory
        with bystanders([node.port for node in nodes]) as others:
            start = time.monotonic()
            try:
                yield
            except (AssertionError, OSError, redis.RedisError) as error:
                problems.append(repr(error))
            took_s = time.monotonic() - start
        self.cluster.check()
        elections = self._terms() - terms
        print(
            f"| {name} | {took_s:.2f} s | {others.longest_wait_s:.2f} s | {others.longest_sync_s:.2f} s "
            f"| {len(others.errors)} | {elections} | {max(map(_peak_bytes, nodes)) // MIB:,} MB |",
            flush=True,
        )
        if elections and without is None:
            problems.append(f"{elections} elections")
        self.failures += [f"{name}: {problem}" for problem in problems + others.errors[:1]]

    def _terms(self) -> int:
        with self.cluster.client(self.node, timeout_s=REPLY_S) as client:
            groups = json.loads(client.execute_command("REDRAFT", "STATUS"))["groups"]
        return sum(group["term"] for group in groups)


def _peak_bytes(node: Node) -> int:
    status = Path(f"/proc/{node.process.pid}/status").read_text()
    return int(re.findall(r"VmHWM:\s*(\d+)", status)[0]) * 1024


# ---- the subjects ----


def collections(trial: Trial) -> None:
    """Commands on a million members."""
    count = trial.scaled(1_000_000, 4)
    pairs, all_of_them = numbers(count, each=2), b":%d\r\n" % count
    trial.run(f"ZADD of {count:,} members", request("ZADD {a}z", *pairs), all_of_them)
    trial.run("ZUNIONSTORE of them", request("ZUNIONSTORE {a}union 2 {a}z {a}z"), all_of_them)
    trial.run("ZRANGE of them", request("ZRANGE {a}z 0 -1"), b"*%d\r\n" % count)
    trial.run("DEL of both", request("DEL {a}z {a}union"), b":2")
    trial.run(f"HSET of {count:,} fields", request("HSET {a}h", *pairs), all_of_them)
    trial.run("HGETALL of them", request("HGETALL {a}h"), b"*%d\r\n" % len(pairs))
    trial.run("COPY of them", request("COPY {a}h {a}copy"), b":1")


def requests(trial: Trial) -> None:
    """Many arguments, patterns and queued commands."""
    count = trial.scaled(56)
    adds = b"".join(request(f"PFADD {{a}}p{key}", *numbers(3000)) for key in range(count))
    trial.run(f"{count} PFADDs of 3,000 elements", adds, b":1")
    count = trial.scaled(100_000)
    patterns = request("PSUBSCRIBE", *(b"news.%d.*" % number for number in range(count)))
    with trial.case(f"PSUBSCRIBE of {count:,} patterns, PUBLISH"), trial.connect() as subscriber:
        subscriber.sendall(patterns)
        read_replies(subscriber, b"*3\r\n$10\r\npsubscribe")
        trial.ask(request("PUBLISH news.0.today hello"), b":1")
        read_replies(subscriber, b"*4\r\n$8\r\npmessage")
    count = trial.scaled(131_072, 1)
    with trial.case(f"MULTI of {count:,} commands"):
        trial.ask(request("MULTI") + request("INCR {a}n") * count + request("EXEC"), OK)
        trial.ask(request("INCRBY {a}n 0"), b":%d\r\n" % count)


def strings(trial: Trial) -> None:
    """The largest value, and commands on long ones."""
    size = trial.scaled(512, 1) * MIB
    trial.run(f"SET of {size // MIB} MB", request("SET {a}s", b"x" * size), OK)
    trial.run("GET of it", request("GET {a}s"), b"$", size)
    small = request("STRLEN {a}s") + request("GETRANGE {a}s 1000 1009") + request("EXPIRE {a}s 1000")
    trial.run("100 times STRLEN, GETRANGE and EXPIRE of it", small * 100, b":%d\r\n$10" % size)
    trial.run("GETRANGE of all of it", request("GETRANGE {a}s 1 -1"), b"$", size)
    trial.run("GET of it in MULTI", request("MULTI") + request("GET {a}s") + request("EXEC"), OK, size)
    trial.run("GETDEL of it", request("GETDEL {a}s"), b"$", size)
    size = trial.scaled(100, 1) * MIB
    steps = request("APPEND {a}s", b"x" * (MIB // 4)) * (4 * size // MIB)
    trial.run(f"APPEND up to {size // MIB} MB in steps of 256 KB", steps, b":262144")
    trial.run("MGET of it, four times", request("MGET" + " {a}s" * 4), b"*4", 4 * size)
    trial.run("APPEND of as much at once", request("APPEND {a}s", b"x" * size), b":%d\r\n" % (2 * size))


def replies(trial: Trial) -> None:
    """Clients that ask a node with 1 GB of data for much more than it has memory."""
    value, count = b"x" * MIB, trial.scaled(400, 1)
    with trial.case(f"writes of {count + trial.scaled(624, 1):,} values of 1 MB"):
        for number in range(trial.scaled(624, 1)):
            trial.ask(request(f"SET {{a}}{number}", value), OK)
        for _ in range(count):
            trial.ask(request("RPUSH {a}list", value), b":")
    trial.run(f"LRANGE of {count} MB", request("LRANGE {a}list 0 -1"), b"*", count * MIB)
    trial.ask(request("SET {a}small", value[:10_000]), OK)
    count = trial.scaled(60_000)
    trial.run(f"{count:,} GETs of 10 kB in a pipeline", request("GET {a}small") * count, b"$", count * 10_000)
    count = trial.scaled(4000)
    _never_read(trial, f"{count:,} GETs of 1 MB, never read", request("GET {a}0") * count, clients=1)
    clients = trial.scaled(200, 1)
    _never_read(trial, f"the same from {clients} clients", request("GET {a}0") * count, clients=clients)
    clients = trial.scaled(20, 1)
    _never_read(
        trial,
        f"that LRANGE from {clients} clients, never read",
        request("LRANGE {a}list 0 -1"),
        clients=clients,
    )


def _never_read(trial: Trial, name: str, requests: bytes, *, clients: int) -> None:
    with ExitStack() as stack, trial.case(name):
        connections = [stack.enter_context(trial.connect()) for _ in range(clients)]
        for connection in connections:
            connection.sendall(requests)
        for connection in connections:
            with suppress(ConnectionError):  # beyond `maxmemory_clients` the node disconnects them
                connection.recv(1)


def scripts(trial: Trial) -> None:
    """Long scripts yield, in Lua and in its library.  These end before other clients would get -BUSY."""
    count = trial.scaled(20_000_000)
    loop = b"for _ = 1, %d do end return redis.call('incr', KEYS[1])" % count
    trial.run(f"a script with {count:,} loops", request("EVAL", loop, b"1", b"{a}n"), b":1")
    search = b"return string.find(string.rep('a', 700), '.-.-b') or 1"
    trial.run("a script with a pattern that backtracks", request("EVAL", search, b"0"), b":1")


def failover(trial: Trial) -> None:
    """A leader that is lost while it is busy with a read, and one that replays a long log."""
    cluster, leader, count = trial.cluster, trial.leader, 300_000
    trial.ask(request("ZADD {a}z", *numbers(count, each=2)), b":")
    for name, lose, bring_back in (
        ("SIGSTOP", cluster.pause, cluster.resume),
        ("kill -9", cluster.kill, cluster.restart),
    ):
        cluster.wait_ready()
        with socket.create_connection((HOST, leader.port)) as connection:
            _keep_busy(leader, connection)
            with trial.case(f"{name} of a busy leader", without=leader):
                lose(leader)
                trial.ask(request("SET {a}k v"), OK)
        with trial.case("its return, until it leads again", without=leader):
            bring_back(leader)
            cluster.wait_until_leaders_stay()


def _keep_busy(node: Node, connection: socket.socket) -> None:
    busy_s = usage(node.process.pid).cpu_s + BUSY_S
    connection.sendall(request("MULTI") + request("SORT_RO {a}z LIMIT 0 1") * 4 + request("EXEC"))
    wait_until(lambda: usage(node.process.pid).cpu_s > busy_s, timeout_s=REPLY_S, what="the node is busy")


def machine(trial: Trial) -> None:
    """What the operating system refuses or sends."""
    with trial.case("CONFIG SET tcp-keepalive 32768, SIGHUP"):
        trial.ask(request("CONFIG SET tcp-keepalive 32768"), OK)
        kill(trial.node.process.pid, signal.SIGHUP)
        trial.ask(request("SET {a}k v"), OK)
    trial.cluster.terminate(trial.node)
    trial.node.process.command[:0] = ["sh", "-c", 'ulimit -n 1024 && exec "$@"', "sh"]
    trial.cluster.restart(trial.node)
    trial.cluster.wait_until_leaders_stay()
    with trial.case("2,000 idle clients at a limit of 1,024 files"), ExitStack() as stack:
        first, *_, last = [stack.enter_context(trial.connect()) for _ in range(2000)]
        assert last.recv(100).startswith(b"-ERR max number of clients")
        first.sendall(request("SET {a}k v") * 1000)
        read_replies(first, OK * 10)
        stack.close()
        trial.cluster.wait_ready()


SUBJECTS: dict[str, Callable[[Trial], None]] = {
    subject.__name__: subject
    for subject in (collections, requests, strings, replies, scripts, failover, machine)
}


def _run(subject: str, options: argparse.Namespace) -> list[str]:
    """Run the cases of a subject on a new cluster; return what went wrong."""
    command = redraft_command("--groups", "3", "--engine", options.engine)
    failures: list[str] = []
    with tempfile.TemporaryDirectory(prefix="redraft-overload-") as directory, chdir(options.code):
        try:
            with Cluster(Path(directory), command=command) as cluster:
                for node in cluster.nodes:
                    cap = int(options.memory_gb * GIB)
                    resource.prlimit(node.process.pid, resource.RLIMIT_DATA, (cap, cap))
                trial = Trial(cluster, options.scale)
                failures = trial.failures
                SUBJECTS[subject](trial)
        except (AssertionError, OSError, EOFError, redis.RedisError) as error:
            failures.append(f"{subject}: {type(error).__name__}: {error}")
    return failures


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("subjects", nargs="*", metavar="SUBJECT", help=f"{', '.join(SUBJECTS)}; default: all")
    parser.add_argument("--scale", type=float, default=1.0, help="a factor for all sizes")
    parser.add_argument("--engine", default="hash")
    parser.add_argument("--memory-gb", type=float, default=4.0, help="what a node may allocate; default: 4")
    parser.add_argument("--code", type=Path, default=ROOT, help="another built checkout for the nodes")
    options = parser.parse_args()
    if unknown := set(options.subjects) - set(SUBJECTS):
        parser.error(f"no such subject: {', '.join(sorted(unknown))}")
    raise_open_files()
    print("| case | time | others' longest wait | longest fdatasync | errors | elections | a node's memory |")
    print("| --- " * 7 + "|", flush=True)
    failures = [failure for subject in options.subjects or SUBJECTS for failure in _run(subject, options)]
    sys.exit("\n".join(failures) or 0)


if __name__ == "__main__":
    main()
