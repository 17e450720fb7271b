"""A standby follows a distant cluster through faults, takes over when that is lost, and hands back.

    python -m tests.drills.standby_drill [--round-trip-ms N] [--seconds N] [--keys N] [--dir DIR]

East has three nodes with the hash engine, and west has fewer nodes and groups with RocksDB.  Each node is in
a network namespace, and the `redraft standby` commands run beside the standby.  The drill fails if a read of
the standby has a wrong total or goes back in time, if the standby accepts a write, or if a transfer is lost
that is older than the instant of the unplanned promotion or newer than that promotion.
It needs `unshare`, `nsenter`, `ip` and /dev/net/tun, and root or user namespaces.

By default, west has two nodes and the round trip takes 50 ms.  While clients transfer money across groups,
the drill breaks the link, splits a group on each side, partitions the primary, and kills each cluster and the
`follow` command.  It then promotes west without warning, makes east the standby, and switches back with a
planned promotion.  It prints the lag that readers saw, and each promotion's duration and lost writes.
"""

from __future__ import annotations

import argparse
import json
import secrets
import signal
import statistics
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from itertools import pairwise
from pathlib import Path
from typing import Any

import pytest
import redis

from tests.drills.standby_clients import ACCOUNTS, COUNTERS, PAID_IN, Auditor, Teller
from tests.support.cluster.harness import server_environment
from tests.support.cluster.machines import POLL_S, Machine
from tests.support.cluster.namespaces import SlowLink, add_bridge, ip, leave_host_network, namespace
from tests.support.cluster.processes import Process
from tests.support.cluster.wait import wait_until

PORT = 6379
PHASE_S = 120.0
KEYS_PER_REQUEST = 1000


class Site:
    """A site is a cluster on a bridge of its own, with one more machine for the commands."""

    def __init__(self, stack: ExitStack, directory: Path, subnet: str, size: int, flags: str) -> None:
        self.name, self.network, self._directory = directory.name, f"{subnet}.0/24", directory
        add_bridge(self.name, f"{subnet}.254")
        hosts = [f"{subnet}.{number + 1}" for number in range(size + 1)]
        self._launchers = [
            stack.enter_context(namespace(f"{self.name}{number}", self.name, host))
            for number, host in enumerate(hosts)
        ]
        for launcher in self._launchers:
            ip(f"route add default via {subnet}.254", launcher)
        members = [f"{host}:{PORT}" for host in hosts[:size]]
        words = ["--cluster", ",".join(members), "--protected-mode", "no", *flags.split()]
        settings = {"REDRAFT_CLUSTER_SECRET": secrets.token_hex(32), "REDRAFT_CONTROLLER": "no"}
        self.machines = [
            stack.enter_context(
                Machine(
                    directory,
                    PORT,
                    *words,
                    number=n,
                    host=hosts[n],
                    launcher=self._launchers[n],
                    settings=settings,
                )
            )
            for n in range(size)
        ]
        self.nodes = [each.node for each in self.machines]
        self.address, self.url = members[0], f"redis://{members[0]}"
        self.follower = Process(
            f"the follower in {self.name}", [], directory / "follow.log", server_environment()
        )
        stack.callback(self.follower.discard)
        stack.push(lambda kind, *_: print(self.follower.tail()) if kind else None)

    def start(self) -> None:
        for machine in self.machines:
            machine.start(None)

    def wait_ready(self) -> None:
        for machine in self.machines:
            machine.wait_for(1)

    def kill(self) -> None:
        for machine in self.machines:
            machine.process.kill()

    def _command(self, *words: str) -> list[str]:
        return [*self._launchers[-1], sys.executable, "-m", "redraft", *words, "--at", self.address]

    def admin(self, *words: str) -> None:
        done = subprocess.run(
            self._command(*words),
            env=server_environment(),
            capture_output=True,
            text=True,
            timeout=PHASE_S,
            check=False,
        )
        assert done.returncode == 0, done.stdout + done.stderr

    def follow(self, source: Site, *flags: str) -> None:
        self.follower.command = self._command(
            "standby", "follow", source.url, "--work-dir", str(self._directory), *flags
        )
        self.follower.start()

    def ask(self, *words: str) -> Any:
        with self.machines[0].client() as client:
            return client.execute_command(*words)

    def instant(self) -> float:
        """Return the time before which the cluster claims to have all writes, on the monotonic clock."""
        instant_ms = json.loads(self.ask("REDRAFT", "STANDBY", "STATE"))["instant_ms"]
        return float(instant_ms / 1000 - time.time() + time.monotonic())

    def check_refuses_writes(self) -> None:
        for machine in self.machines:
            with machine.client() as client, pytest.raises(redis.ReadOnlyError):
                client.incr(ACCOUNTS[0])

    @contextmanager
    def first_node_cut_off(self) -> Iterator[None]:
        """The node loses its peers, but clients and the follower, which was given its address, reach it."""
        routes = [(node.host, self._launchers[0]) for node in self.nodes[1:]]
        routes += [(self.nodes[0].host, launcher) for launcher in self._launchers[1:-1]]
        for host, launcher in routes:
            ip(f"route add unreachable {host}", launcher)
        yield
        for host, launcher in routes:
            ip(f"route delete unreachable {host}", launcher)


class Drill:
    def __init__(self, stack: ExitStack, directory: Path, given: argparse.Namespace) -> None:
        self.given = given
        self.east = Site(stack, directory / "east", "10.77.1", 3, "--groups 3")
        self.west = Site(
            stack, directory / "west", "10.77.2", given.west_nodes, "--groups 2 --engine rocksdb"
        )
        self.sites = (self.east, self.west)
        self.link = SlowLink({each.name: each.network for each in self.sites}, given.round_trip_ms / 2000)
        self.tellers = [Teller(self.east.nodes, number, given.seed) for number in range(len(COUNTERS))]
        self.auditors: list[Auditor] = []
        self.followers: list[Process] = []
        """These must keep running."""
        self.reads = 0

    def wait(self, condition: Callable[[], object], what: str) -> None:
        def checked() -> object:
            processes = [node.process for site in self.sites for node in site.nodes]
            for each in (*processes, *self.followers, *self.tellers, *self.auditors):
                each.check()
            return condition()

        wait_until(checked, timeout_s=PHASE_S, what=what, poll_s=POLL_S, expected=(redis.RedisError,))

    def hold(self, seconds: float = 0) -> None:
        end = time.monotonic() + (seconds or self.given.seconds)
        while time.monotonic() < end:
            self.wait_for_transfers()

    def wait_for_transfers(self) -> None:
        now = time.monotonic()
        self.wait(
            lambda: all(each.kept and each.kept[-1].acknowledged_at > now for each in self.tellers),
            "each teller completes a transfer",
        )

    def catch_up(self) -> None:
        """Wait until each auditor has seen a transfer of each teller that is acknowledged from now on."""
        self.wait_for_transfers()
        wanted = [each.kept[-1].number for each in self.tellers]
        self.wait(
            lambda: all(all(map(int.__ge__, each.counts, wanted)) for each in self.auditors),
            "the standby catches up",
        )

    @contextmanager
    def phase(self, name: str) -> Iterator[None]:
        """Report what the auditors see from now until the standby has caught up after the block."""
        before = [(each, len(each.lags_s), each.errors.copy()) for each in self.auditors]
        yield
        ended = time.monotonic()
        self.catch_up()
        lags = [lag for each, start, _ in before for lag in each.lags_s[start:]]
        errors = sum((each.errors.copy() - old for each, _, old in before), Counter[str]())
        print(
            f"{name}: caught up in {time.monotonic() - ended:.1f} s; {len(lags)} reads, lag median "
            f"{statistics.median(lags):.2f} s, max {max(lags):.2f} s; failed reads: {dict(errors) or 0}"
        )

    @contextmanager
    def following(self, source: Site, standby: Site, *flags: str) -> Iterator[None]:
        """Start the follower, and audit the standby from its first complete copy on."""
        began = time.monotonic()
        standby.follow(source, *flags)
        self.followers.append(standby.follower)
        self.wait(lambda: standby.instant() > began, "the standby has a copy")
        print(f"{standby.name} has a copy of {source.name} after {time.monotonic() - began:.1f} s")
        standby.check_refuses_writes()
        self.auditors = [Auditor(standby.nodes, first, self.tellers) for first in range(2)]
        with self.auditors[0], self.auditors[1]:
            self.catch_up()
            with self.phase("no fault"):
                self.hold()
            yield
        self.reads += sum(len(each.lags_s) for each in self.auditors)

    def cause_faults(self) -> None:
        with self.phase(f"the link breaks for {self.given.outage:g} s"):
            self.link.is_broken = True
            self.hold(self.given.outage)
            self.link.is_broken = False
        with self.phase("a group splits on each side"):
            for site in self.sites:
                site.admin("group", "split", "1")
        with self.phase("east's network splits"), self.east.first_node_cut_off():
            self.hold()
        for site in self.sites:
            with self.phase(f"all of {site.name} is killed and restarted"):
                site.kill()
                site.start()
                site.wait_ready()
        self.west.check_refuses_writes()
        with self.phase("the follower is killed and restarted"):
            self.west.follower.kill()
            self.west.follower.start()

    def promote(self, name: str, standby: Site, argument: str) -> list[float]:
        """Promote the standby and move the tellers there; return the times of the lost transfers."""
        assert not any(each.lost for each in self.tellers), "transfers were lost without a promotion"
        began = time.monotonic()
        standby.admin("standby", "promote", argument)
        took_s = time.monotonic() - began
        for teller in self.tellers:
            teller.nodes = standby.nodes
        self.followers.clear()  # The follower ends by itself, and must do no harm until then.
        self.wait_for_transfers()
        lost = sorted(each.acknowledged_at for teller in self.tellers for each in teller.lost)
        times = sorted(each.acknowledged_at for teller in self.tellers for each in teller.kept + teller.lost)
        pause_s = max(later - earlier for earlier, later in pairwise(times) if later > began)
        print(
            f"{name}: the command took {took_s:.1f} s, writes paused for {pause_s:.1f} s, and {len(lost)} "
            f"acknowledged transfers were lost" + (f" (the last {lost[-1] - lost[0]:.2f} s)" if lost else "")
        )
        for teller in self.tellers:
            teller.lost.clear()
        return lost

    def fill(self) -> None:
        with self.east.machines[0].client() as client:
            client.mset(dict.fromkeys(ACCOUNTS, PAID_IN))
            for start in range(0, self.given.keys, KEYS_PER_REQUEST):
                numbers = range(self.given.keys)[start : start + KEYS_PER_REQUEST]
                client.mset({f"other:{number}": secrets.token_hex(50) for number in numbers})

    def run(self) -> None:
        east, west = self.sites
        for step in (east.start, west.start, east.wait_ready, west.wait_ready, self.fill):
            step()
        with ExitStack() as working:
            for teller in self.tellers:
                working.enter_context(teller)
            with self.following(east, west):
                self.cause_faults()
                self.hold()
                self.link.is_broken = True
                east.kill()
                lost = self.promote("unplanned promotion of west", west, "--without-source")
                assert not lost or lost[0] >= west.instant(), (
                    "a transfer before the standby's instant is lost"
                )
            self.link.is_broken = False
            east.start()
            east.wait_ready()
            with self.following(west, east, "--flush"):
                assert not self.promote("planned promotion of east", east, west.url)
                west.check_refuses_writes()
        for site in self.sites:
            assert site.follower.wait(PHASE_S) == 0, site.follower.tail()
        assert not any(each.lost for each in self.tellers)
        assert east.ask("DBSIZE") == len(ACCOUNTS) + len(COUNTERS) + self.given.keys
        transfers = sum(len(each.kept) for each in self.tellers)
        print(f"{transfers} transfers; the standby's total was right at all {self.reads} reads")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--round-trip-ms", type=float, default=50, help="between the sites")
    parser.add_argument("--seconds", type=float, default=10, help="length of calm phases and of the split")
    parser.add_argument("--outage", type=float, default=30, help="seconds for which the link is broken")
    parser.add_argument("--keys", type=int, default=20_000, help="number of keys beside the accounts")
    parser.add_argument("--west-nodes", type=int, default=2)
    parser.add_argument("--dir", type=Path, help="keep the data and the logs there")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--outer", help=argparse.SUPPRESS)
    given = parser.parse_args()
    leave_host_network("tests.drills.standby_drill", given.outer)
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # The nodes must not outlive the drill.
    with tempfile.TemporaryDirectory() as temporary, ExitStack() as stack:
        Drill(stack, given.dir or Path(temporary), given).run()


if __name__ == "__main__":
    main()
