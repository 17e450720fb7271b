"""Puts a steady load on a simulated cluster, and counts what each operation costs.

Time is virtual, so the figures don't depend on the machine.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from cProfile import Profile
from functools import cache, partial
from itertools import cycle, islice
from statistics import mean
from typing import NamedTuple, TypeVar

import redraft.simulation
from redraft.node.control.leader_balance import LeaderBalance
from redraft.simulation.runs.run import Shape
from redraft.simulation.scenarios.stage import Scenario, Stage
from redraft.simulation.workloads.single_commands import tags_of_group
from redraft.simulation.world.disk_threads import DiskThreads
from redraft.simulation.world.machine import Process
from redraft.simulation.world.patching import replaced, unwrapped

Result = TypeVar("Result")

PACKAGE, SIMULATOR = redraft.__path__[0], redraft.simulation.__path__[0]
TURN_US = 30
SETTINGS = {"replication_factor": 3, "read_mode": "lease", "request_timeout_ms": 5000}

SCRIPT = "EVAL return(redis.call('INCRBY',KEYS[1],redis.call('INCR',KEYS[2]))) 2 sum{1} count{1}"
MULTI = "MULTI; INCR count{1}; INCR count{2}; INCR count{3}; EXEC"
INCR = "INCR count{1}"
PUSH, POP = "RPUSH queue{1} job", "BLPOP queue{1} 1"


class Load(NamedTuple):
    """What the clients send, and where.  By default, the nodes are in different zones and have slow disks."""

    clients: tuple[str, ...]
    """The operations of each client of a node, which it repeats in a cycle.

    " | " separates operations, and "; " the commands of one pipeline.  The n-th client begins with the n-th
    operation.  An operation that begins with "@N " goes to node N.  "{N}" stands for a hash tag of group N,
    and "{own}" for the client's number.
    """
    leaders: tuple[int, ...]
    """The leader of each group."""
    nodes: tuple[int, ...] = (1, 2, 3)
    """The nodes that have clients."""
    size: int = 3
    """The number of nodes.  Only the first three have replicas of group 1."""
    entry_bytes_max: int = 1 << 20
    settings: tuple[tuple[str, object], ...] = ()
    pause_us: int = 0
    """The longest of a client's random pauses between operations."""
    hop_us: int = 500
    sync_us: int = 2000
    warm_up_rounds: int = 12
    measured_rounds: int = 18
    profiled: tuple[int, ...] = ()
    """The nodes whose function calls are counted, which makes the run several times slower."""

    @property
    def round_us(self) -> int:
        """The length of a round of replication."""
        return 2 * self.hop_us + self.sync_us


class Costs(NamedTuple):
    """The mean costs of an operation."""

    rounds: float
    slowest_rounds: float
    """The mean latency of the slowest client."""
    fastest_rounds: float
    entries: float
    messages: float
    calls: float
    """The calls of the server's Python functions at the profiled nodes."""


class Disk:
    """Syncs only what was written before the sync began.  The simulator's own disk includes later writes."""

    def __init__(self, process: Process, sync_us: int) -> None:
        self._process, self._events, self._sync_us = process, process._events, sync_us
        self._is_busy = self._has_work = False

    def request(self) -> None:
        self._has_work = True
        if not self._is_busy:
            self._is_busy = True
            self._events.after(0, self._begin)

    def _begin(self) -> None:
        self._has_work = False
        self._process.log.step()
        self._events.after(self._sync_us, partial(self._process.run_in_turn, self._end))

    def _end(self) -> None:
        self._is_busy, worker = False, self._process.worker
        self._process.node.on_durable()
        if worker.step():
            worker.take_done()
        if self._has_work or worker.busy:
            self.request()


class Client:
    """Repeats its operations, and notes the latency of each one that overlaps the measured time."""

    def __init__(self, stage: Stage, load: Load, node: int, operations: list[str], number: int) -> None:
        self._events, self._round_us = stage.cluster.events, load.round_us
        self._from_us = self._events.now_us + load.warm_up_rounds * load.round_us
        self._until_us = self._from_us + load.measured_rounds * load.round_us
        session_at = cache(lambda number: stage.process(number).server.session())
        sends = []
        for each in operations:
            at, pipeline = (int(each[1]), each[3:]) if each.startswith("@") else (node, each)
            sends.append(
                partial(session_at(at).send, [line.encode().split() for line in pipeline.split("; ")])
            )
        self._sends = islice(cycle(sends), number, None)
        self._pause_us = partial(stage.rng_of(f"client {number}").randint, 0, load.pause_us)
        self.rounds: list[float] = []
        self.answered = 0
        self.is_measured = self.is_stopped = False
        self._begin()

    def _begin(self) -> None:
        if not self.is_stopped:
            next(self._sends)(partial(self._end, self._events.now_us))

    def _end(self, began_us: int, replies: list[bytes] | None) -> None:
        if self.is_stopped:
            return
        assert replies
        assert not replies[-1].startswith((b"-", b"*-1")), replies
        self.answered += 1
        now_us = self._events.now_us
        if now_us > self._from_us and not self.is_measured:
            self.rounds.append((now_us - began_us) / self._round_us)
            self.is_measured = now_us > self._until_us
        self._events.after(self._pause_us(), self._begin)


def _start_clients(stage: Stage, load: Load) -> list[Client]:
    tags = [""]
    for group, leader in enumerate(load.leaders, start=1):
        stage.transfer(leader, group)
        tags.append(tags_of_group(stage.cluster, group)[0].decode())
    stage.wait(100)
    places = [(node, text) for node in load.nodes for text in load.clients]
    return [
        Client(stage, load, node, text.format(*tags, own=number).split(" | "), number)
        for number, (node, text) in enumerate(places)
    ]


def _count(stage: Stage, load: Load) -> Costs:
    clients, messages = _start_clients(stage, load), Counter[None]()
    stage.cluster.on_message.append(lambda *_message: messages.update([None]))

    def totals() -> tuple[int, int, int]:
        logs = [stage.replica(leader, group).raft for group, leader in enumerate(load.leaders, start=1)]
        return sum(each.answered for each in clients), sum(each.last_index for each in logs), messages[None]

    stage.cluster.events.run(load.warm_up_rounds * load.round_us, None)
    before, profile = totals(), Profile(builtins=False)
    with _profiling(load.profiled, profile):
        stage.until(lambda: all(each.is_measured for each in clients), "the last replies")
    operations, entries, sent = (now - then for now, then in zip(totals(), before, strict=True))
    for each in clients:
        each.is_stopped = True
    latencies = [each.rounds for each in clients]
    overall = mean(each for own in latencies for each in own)
    counts = entries, sent, _calls_in_server(profile)
    means = list(map(mean, latencies))
    return Costs(overall, max(means), min(means), *(each / operations for each in counts))


def _profiling(nodes: tuple[int, ...], profile: Profile) -> AbstractContextManager[None]:
    take_turn = Process._take_turn

    def take_profiled_turn(process: Process) -> None:
        with profile if process.number in nodes else nullcontext():
            take_turn(process)

    return replaced(Process, _take_turn=take_profiled_turn)


def _calls_in_server(profile: Profile) -> int:
    files = [(getattr(each.code, "co_filename", ""), each.callcount) for each in profile.getstats()]
    return sum(count for file, count in files if file.startswith(PACKAGE) and not file.startswith(SIMULATOR))


def measure(load: Load, seed: int = 1) -> Costs:
    return on_stage(load, _count, seed)


def on_stage(load: Load, script: Callable[[Stage, Load], Result], seed: int = 1) -> Result:
    """Run `script` on a cluster with the shape and the delays of `load`, and return its result."""
    found: list[Result] = []
    settings = SETTINGS | dict(load.settings, entry_bytes_max=load.entry_bytes_max)
    shape = Shape(nodes=load.size, groups=len(load.leaders), front_ends=True, settings=settings)
    stage = Stage(seed, Scenario("rounds", shape, lambda stage: found.append(script(stage, load))))
    # Nodes remember their shortest round, so the delays must apply from the start.
    stage.network.conditions.latency_us = (load.hop_us, load.hop_us + 40)
    stage.cluster.reads_all = True
    for machine in stage.cluster.machines.values():
        machine.turn_duration_us = TURN_US
    disk_of = cache(partial(Disk, sync_us=load.sync_us))
    with (
        unwrapped(),  # The checkers of requests call the server, which would add to its counts.
        replaced(LeaderBalance, balance=lambda _self: None),
        replaced(DiskThreads, schedule=lambda threads: disk_of(threads._host).request()),
    ):
        stage.execute()
    return found[0]
