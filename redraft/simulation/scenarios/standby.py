"""Scenarios in which a cluster becomes a standby or is promoted while some nodes are out of touch."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from redraft.raft.messages import AppendEntries
from redraft.replica.group_clock import STEP_LASTS_MS, STEP_MS
from redraft.simulation.runs.run import Shape
from redraft.simulation.scenarios.stage import Match, Stage, scenario
from redraft.simulation.workloads.single_commands import names_in_each_group
from redraft.simulation.world.event_queue import MS
from redraft.simulation.world.violations import Checker
from redraft.topology.state import TOPOLOGY_GROUP

PATIENT = Shape(groups=2, front_ends=True, settings={"request_timeout_ms": 3000})
TRIES_MAX = 20
_STANDBY = [b"REDRAFT", b"STANDBY"]
_TEMPORARY = (b"-TRYAGAIN", b"-TIMEOUT", b"-CLUSTERDOWN")


def _send(stage: Stage, number: int, owner: bytes, *commands: list[bytes]) -> list[bytes]:
    """Send commands on a new connection, attached as the standby's `owner` if one is given.

    Return a list that will receive the last reply, or b"" if the connection closes.
    """
    session, answers = stage.process(number).server.session(), list[bytes]()

    def answered(replies: list[bytes] | None) -> None:
        answers.append(replies[-1] if replies else b"")
        session.close()

    def attached(replies: list[bytes] | None) -> None:
        if replies == [b"+OK\r\n"]:
            session.send(commands, answered)
        else:
            answered(replies)

    if owner:
        session.send([[*_STANDBY, b"ATTACH", owner]], attached)
    else:
        session.send(commands, answered)
    return answers


def _call(stage: Stage, number: int, *words: bytes, owner: bytes = b"") -> bytes:
    """Send a command and return its reply, retrying after temporary errors."""
    for _ in range(TRIES_MAX):
        answers = _send(stage, number, owner, list(words))
        stage.until(answers.__len__, f"the reply to {words}")
        if not answers[0].startswith(_TEMPORARY):
            break
    return answers[0]


def _change(stage: Stage, *words: bytes, at: int = 1) -> bytes:
    reply = _call(stage, at, *_STANDBY, *words)
    Checker.SCENARIO.require(reply.startswith((b":", b"+")), f"{words} has failed: {reply!r}")
    return reply[1:-2]


def _expect(reply: bytes, expected: bytes, what: str) -> None:
    Checker.REPLIES.require(reply.startswith(expected), f"{what}: {reply!r} instead of {expected!r}")


def _writes(keys: list[bytes], value: bytes) -> list[list[bytes]]:
    """Return commands that cover each write path: plain, cross-group and scripted."""
    return [
        [b"INCR", keys[0]],
        [b"INCR", keys[1]],
        [b"MSET", keys[0], value, keys[1], value],
        [b"COPY", *keys, b"REPLACE"],
        [b"EVAL", b"redis.call('INCR', KEYS[1]) redis.call('INCR', KEYS[2])", b"2", *keys],
    ]


@scenario(PATIENT, is_swept=False)
def writes_behind_fence(stage: Stage) -> None:
    """A partitioned node has writes in flight during STANDBY BEGIN, a change of owner, and PROMOTE."""
    keys = names_in_each_group(stage.cluster, b"fenced", 1)
    for owner, change in ((b"", b"BEGIN a source"), (b"a", b"BEGIN b source"), (b"b", b"PROMOTE")):
        writes = _writes(keys, b"1")
        sessions = [stage.process(3).server.session() for _ in writes]
        answers: list[list[bytes] | None] = []
        for session in sessions:
            session.send([[*_STANDBY, b"ATTACH", owner], [b"GET", keys[0]]], answers.append)
            stage.until(answers.__len__, "a connection")
            answers.clear()
        stage.isolate(3)
        for session, words in zip(sessions, writes, strict=True):
            session.send([words], answers.append)
            stage.wait(2)
        _change(stage, *change.split())
        stage.reconnect()
        stage.wait(300)
        _expect(_call(stage, 3, b"EXISTS", *keys), b":0", f"keys that were written after {change!r}")


@scenario(PATIENT, is_swept=False)
def roles_change_under_faults(stage: Stage) -> None:
    """Clients write through all nodes, and one node is cut off, paused or killed at each change of role."""
    keys, rng = names_in_each_group(stage.cluster, b"fenced", 1), stage.rng_of("roles")
    faults: list[Callable[[int], None]] = [stage.isolate, stage.pause, partial(stage.restart, power=True)]

    def write(owner: bytes) -> None:
        choices = [*_writes(keys, b"%d" % rng.getrandbits(40)), [b"EXISTS", *keys]]
        commands = rng.choices(choices, k=rng.choice((1, 1, 3, 6)))
        commands = rng.choice((commands, commands, [[b"MULTI"], *commands, [b"EXEC"]]))
        _send(stage, rng.choice(stage.cluster.processes).number, owner, *commands)

    for owner, change in ((b"", b"BEGIN a source"), (b"a", b"BEGIN b source"), (b"b", b"PROMOTE")):
        victim, other = rng.sample(sorted(stage.cluster.machines), 2)
        for _ in range(40):
            stage.cluster.events.after(rng.randrange(60 * MS), partial(write, owner))
        stage.wait(rng.randrange(10, 50))
        rng.choice(faults)(victim)
        _change(stage, *change.split(), at=other)
        before = _call(stage, other, b"MGET", *keys)
        stage.reconnect()
        stage.process(victim).resume()
        stage.wait(300)
        _expect(_call(stage, victim, b"MGET", *keys), before, f"the values after {change!r}")


@scenario(PATIENT, is_swept=False)
def read_behind_loading(stage: Stage) -> None:
    """A node that receives no topology updates has a read in flight when the standby starts loading."""
    key = names_in_each_group(stage.cluster, b"loaded", 1)[0]
    _change(stage, b"BEGIN", b"a", b"source")
    _call(stage, 3, *_STANDBY, b"STATE")
    stage.hold(Match(AppendEntries, receiver=3, group=TOPOLOGY_GROUP))
    stage.isolate(3)
    answers = _send(stage, 3, b"", [b"GET", key])
    _change(stage, b"LOADING", b"a")
    _expect(_call(stage, 1, b"SET", key, b"half", owner=b"a"), b"+OK", "the owner's write")
    stage.reconnect()
    stage.until(lambda: answers, "the end of the read")
    Checker.REPLIES.require(b"half" not in answers[0], "a client has read half-loaded data")
    _expect(_call(stage, 3, b"GET", key), b"-LOADING", "a later read")
    stage.release()
    _change(stage, b"AT", b"a", b"1")
    _change(stage, b"PROMOTE")


@scenario(PATIENT, is_swept=False)
def read_behind_retirement(stage: Stage) -> None:
    """A node that has missed a whole planned switch gets a read after it."""
    key = names_in_each_group(stage.cluster, b"outdated", 1)[0]
    _expect(_call(stage, 3, b"SET", key, b"old"), b"+OK", "the last write")
    stage.hold(Match(AppendEntries, receiver=3, group=TOPOLOGY_GROUP))
    stage.isolate(3)
    _change(stage, b"BEGIN", b"fenced", b"standby")
    _change(stage, b"BEGIN", b"retired", b"standby")
    answers = _send(stage, 3, b"", [b"GET", key])
    stage.reconnect()
    stage.until(lambda: answers, "the end of the read")
    Checker.REPLIES.require(b"old" not in answers[0], "a client has read a retired primary's data")
    _expect(_call(stage, 3, b"GET", key), b"-MASTERDOWN", "a later read")
    stage.release()
    _change(stage, b"PROMOTE")


@scenario(PATIENT, is_swept=False)
def standby_holds_its_clocks(stage: Stage) -> None:
    """A standby's keys must not expire before AT or PROMOTE, even across a full restart and a split."""
    keys = names_in_each_group(stage.cluster, b"held", 2)
    begun_ms = int(_change(stage, b"BEGIN", b"a", b"source"))
    times = [b"%d" % (begun_ms + life_ms) for life_ms in (100, 200, 300, 3_600_000)]
    for key, time in zip(keys, times, strict=True):
        _call(stage, 1, b"SET", key, b"", b"PXAT", time, owner=b"a")
    stage.wait(400)
    stage.hold(Match(group=TOPOLOGY_GROUP))
    for number in stage.cluster.machines:
        stage.cluster.kill(number, power=True)
    for number in stage.cluster.machines:
        stage.restart(number)
    _expect(_call(stage, 2, b"EXISTS", *keys), b":4", "keys after the restart")
    stage.release(lose=True)
    _expect(_call(stage, 1, b"REDRAFT", b"SPLIT-GROUP", b"1"), b":", "the split")
    stage.wait(STEP_MS + STEP_LASTS_MS)
    _expect(_call(stage, 2, b"EXISTS", *keys), b":4", "keys after the split")
    _change(stage, b"AT", b"a", b"%d" % (begun_ms + 150))
    stage.wait(200)
    _expect(_call(stage, 2, b"EXISTS", *keys), b":3", "keys after AT")
    _change(stage, b"PROMOTE")
    _expect(_call(stage, 2, b"EXISTS", *keys), b":1", "keys after PROMOTE")
    _expect(_call(stage, 2, b"PEXPIRETIME", keys[-1]), b":" + times[-1], "the expiry time")
