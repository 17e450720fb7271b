"""Scenarios in which node 3 delegates scripts to node 1, which leads their session group, group 1.

Each call appends a mark to some strings, so these show how often and in which order the calls took effect.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import AbstractContextManager
from dataclasses import replace
from functools import partial

from redraft.accel.keepalive import SCRIPT_BUSY_MAX_S
from redraft.commands.reply import OK, bulk, integer
from redraft.node.transport.node_messages import BatchReply, Delegate, ForwardBatch
from redraft.server.scripts.delegated_calls import ScriptCosts
from redraft.server.scripts.host import ScriptHost
from redraft.server.sessions import session as server_session
from redraft.simulation.runs.run import BUSY_SETTINGS, Shape
from redraft.simulation.scenarios.migrations import await_migrations, begin_migration
from redraft.simulation.scenarios.splits import begin_split
from redraft.simulation.scenarios.stage import Match, Stage, scenario
from redraft.simulation.workloads.single_commands import tags_of_group
from redraft.simulation.world.event_queue import MS
from redraft.simulation.world.patching import replaced
from redraft.simulation.world.server import Session
from redraft.simulation.world.violations import Checker
from redraft.transactions.batching import returning_jobs
from redraft.transactions.jobs import batch

ONE_GROUP = Shape(front_ends=True, settings={"request_timeout_ms": 5000, "leader_wait_ms": 3000})
TWO_GROUPS = replace(ONE_GROUP, groups=2)
IN_SCRIPT = replace(ONE_GROUP, busy_max_s=SCRIPT_BUSY_MAX_S)
KEEPS_LEAD = replace(ONE_GROUP, settings={**ONE_GROUP.settings, **BUSY_SETTINGS})
"""A busy leader's first keepalive comes within this election timeout, so it isn't replaced."""
HANG_MS = 5000
DELEGATE, ORIGIN = 1, 3
STEP_MS = 5
"""The virtual time that each of a script's steps takes within `_slow_steps`."""
SCRIPT = b"""
for step = 1, ARGV[2] do redis.call('TIME') end
local length
for at = 3, #ARGV do length = redis.call('APPEND', ARGV[at], ARGV[1]) end
return length
"""
RECALL = Match(ForwardBatch, sender=ORIGIN, group=1)


class _Client:
    """A client of the origin, whose scripts declare a key of group 1 and write a key in each of `groups`."""

    def __init__(self, stage: Stage, *groups: int) -> None:
        self._stage = stage
        self._declared = b"declared" + tags_of_group(stage.cluster, 1)[0]
        self.keys = [b"marks" + tags_of_group(stage.cluster, group)[0] for group in groups]
        self._answers: list[list[bytes] | None] = []
        # The origin learns that the script writes, and then the delegate caches it.
        for _ in range(2):
            stage.call(ORIGIN, [b"DEL", self._declared], self.script(b"-"))
            stage.wait(30)
        stage.call(ORIGIN, *([b"SET", key, b""] for key in self.keys))
        stage.wait(30)

    def script(self, mark: bytes, steps: int = 0) -> list[bytes]:
        return [b"EVAL", SCRIPT, b"1", self._declared, mark, b"%d" % steps, *self.keys]

    def delegate(self, commands: Sequence[list[bytes]] = ()) -> None:
        """Send a pipeline, by default one call with the mark "x", and wait until the origin delegates."""
        session = self._stage.process(ORIGIN).server.session()
        session.send(commands or [self.script(b"x")], self._answers.append)
        self._stage.await_sent(Match(Delegate, sender=ORIGIN))

    def expect(self, marks: bytes = b"x", error: bytes = b"") -> None:
        """Check that the keys have these marks, and that the last reply is their number or else `error`."""
        self._stage.until(lambda: self._answers, "the replies to the scripts")
        reply = (self._answers.pop() or [b"nothing"])[-1]
        self._stage.wait(50)
        found = self._stage.call(ORIGIN, *([b"GET", key] for key in self.keys))
        Checker.REPLIES.require(
            set(found) == {bulk(marks)} and reply.startswith(error or integer(len(marks))),
            f"scripts that should leave {marks!r} have replied {reply!r} and left {found}",
        )


def _recall(stage: Stage) -> None:
    """Replace the origin's link to the delegate, which makes it recall its jobs."""
    stage.link(DELEGATE, ORIGIN)
    stage.await_sent(RECALL)


# ---- the results are lost ----


def _lose_results(stage: Stage, *groups: int) -> _Client:
    client = _Client(stage, *groups)
    client.delegate()
    stage.hold(Match(BatchReply, sender=DELEGATE, receiver=ORIGIN, group=1))
    stage.await_held()
    stage.release(lose=True)
    return client


@scenario(ONE_GROUP)
def delegate_dies_after_commit(stage: Stage) -> None:
    """A leader commits a delegated script, and dies before the origin has the result."""
    client = _lose_results(stage, 1)
    stage.restart(DELEGATE)
    client.expect()


@scenario(TWO_GROUPS)
def recall_from_unwritten_session_group(stage: Stage) -> None:
    """The result is lost of a script that has written only outside its session group."""
    client = _lose_results(stage, 2)
    _recall(stage)
    client.expect()


@scenario(TWO_GROUPS)
def recall_after_migration(stage: Stage) -> None:
    """A script's keys migrate out of its session group between the commit and the recall."""
    client = _lose_results(stage, 1)
    begin_migration(stage)
    await_migrations(stage)
    _recall(stage)
    client.expect()


@scenario(ONE_GROUP)
def recall_after_split(stage: Stage) -> None:
    """A script's keys are split off its session group between the commit and the recall."""
    client = _lose_results(stage, 1)
    begin_split(stage)
    await_migrations(stage)
    _recall(stage)
    client.expect()


# ---- the recall comes first ----


def _run_behind_recall(stage: Stage, *groups: int) -> None:
    client = _Client(stage, *groups)
    stage.hold(Match(Delegate))
    client.delegate()
    for machine in stage.cluster.machines.values():
        machine.sync_latency_us = (30 * MS, 31 * MS)
    _recall(stage)
    stage.wait(3)
    stage.release()
    client.expect()


@scenario(ONE_GROUP)
def write_set_behind_recall(stage: Stage) -> None:
    """A delegate runs a script whose recall is in the log, but isn't applied yet."""
    _run_behind_recall(stage, 1)


@scenario(TWO_GROUPS)
def prepare_behind_recall(stage: Stage) -> None:
    """A delegate runs a script over two groups whose recall is in the log, but isn't applied yet."""
    _run_behind_recall(stage, 1, 2)


# ---- the recall comes between the votes ----


def _recall_after_first_vote(stage: Stage) -> _Client:
    client = _Client(stage, 1, 2)
    stage.hold(Match(ForwardBatch, sender=DELEGATE, group=2, word=b"PREPARE"))
    client.delegate()
    stage.until(
        lambda: stage.replica(DELEGATE).applier.keyspace.transactions.locked, "the session group's vote"
    )
    _recall(stage)
    stage.wait(10)
    return client


@scenario(TWO_GROUPS)
def recall_before_commit(stage: Stage) -> None:
    """A script is recalled after its session group has voted, and then the other group votes yes."""
    client = _recall_after_first_vote(stage)
    stage.release()
    client.expect()


@scenario(TWO_GROUPS)
def recall_before_abort(stage: Stage) -> None:
    """A script is recalled after its session group has voted, and then the other group votes no."""
    client = _recall_after_first_vote(stage)
    stage.call(2, [b"DEL", client.keys[1]])
    stage.release()
    stage.hold(Match(BatchReply, sender=DELEGATE, receiver=ORIGIN))  # Only the log may tell the origin.
    stage.wait(50)
    stage.release(lose=True)
    _recall(stage)
    client.expect()


# ---- the delegate doesn't answer ----


def _stop_delegate(stage: Stage) -> _Client:
    """Stop the delegate before it has run a script, as if its machine had lost power."""
    client = _Client(stage, 1)
    stage.pause(DELEGATE)
    client.delegate()
    return client


def _hang_delegate(stage: Stage) -> _Client:
    """Keep the delegate computing from the moment that it is sent a script."""
    client = _Client(stage, 1)
    stage.hold(Match(Delegate))
    client.delegate()
    stage.keep_busy(DELEGATE, HANG_MS)
    return client


@scenario(ONE_GROUP)
def delegate_loses_power(stage: Stage) -> None:
    """A leader goes silent after it was sent a script, so the origin runs that script."""
    _stop_delegate(stage).expect()


@scenario(IN_SCRIPT)
def delegate_hangs(stage: Stage) -> None:
    """A leader computes without end after it was sent a script, which must then run nowhere else."""
    _hang_delegate(stage).expect(b"", error=b"-TRYAGAIN")


@scenario(IN_SCRIPT)
def hung_delegate_is_killed(stage: Stage) -> None:
    """A watchdog kills a leader that has been computing since it was sent a script, and restarts it."""
    client = _hang_delegate(stage)
    stage.hold(Match(ForwardBatch, sender=ORIGIN, group=1))
    stage.wait(HANG_MS // 3)
    stage.restart(DELEGATE)
    stage.release()
    client.expect(b"", error=b"-TRYAGAIN")


@scenario(KEEPS_LEAD)
def busy_delegate_is_killed(stage: Stage) -> None:
    """A leader is killed in a long command while a script waits there, so the origin runs that script."""
    client = _hang_delegate(stage)
    stage.wait(HANG_MS // 3)
    stage.restart(DELEGATE)
    client.expect()


@scenario(KEEPS_LEAD)
def slow_delegate_dies(stage: Stage) -> None:
    """A leader is killed while a script has long waited there.  It has recovered from being busy."""
    client = _Client(stage, 1)
    stage.hold(Match(Delegate))
    client.delegate()
    stage.keep_busy(DELEGATE, 500)
    stage.wait(1500)
    stage.restart(DELEGATE)
    client.expect()


@scenario(ONE_GROUP)
def delegate_steps_down(stage: Stage) -> None:
    """A leader hands its group over before it gets a script, so the origin recalls and runs that script."""
    client = _Client(stage, 1)
    stage.hold(Match(Delegate))
    client.delegate()
    stage.transfer(2)
    client.expect()


# ---- jobs that come back ----


def _slow_steps(stage: Stage) -> AbstractContextManager[None]:
    """Make TIME in a script take STEP_MS, because Lua itself takes no virtual time."""
    call = ScriptHost._call

    def slow_call(self: ScriptHost, proto: int, words: list[bytes]) -> bytes:
        if words == [b"TIME"]:
            stage.process(self._node.node_id).main_thread.work(STEP_MS * MS)
        return call(self, proto, words)

    return replaced(ScriptHost, _call=slow_call)


@scenario(ONE_GROUP)
def pipeline_is_delegated_in_parts(stage: Stage) -> None:
    """A delegate has time for only some scripts of a pipeline, whose last two wait at the origin."""
    client = _Client(stage, 1)
    slow = [client.script(b"%d" % mark, steps=3) for mark in range(9)]
    with _slow_steps(stage):
        client.delegate([*slow, [b"EVALSHA", b"0" * 40, b"0"], client.script(b"9")])
        client.expect(b"0123456789")


@scenario(ONE_GROUP)
def delegated_script_turns_long(stage: Stage) -> None:
    """A script that used to be short runs for long, and is killed at its origin."""
    client = _Client(stage, 1)
    with _slow_steps(stage):
        client.delegate([client.script(b"x", steps=60)])
        stage.wait(100)
        stage.call(ORIGIN, [b"SCRIPT", b"KILL"])
        client.expect(b"", error=b"-ERR Script killed")


@scenario(ONE_GROUP)
def returned_script_conflicts(stage: Stage) -> None:
    """A script that the leader has handed back meets a conflict at its origin, and must still stay there."""
    client = _Client(stage, 1)
    sent = stage.record(Match(Delegate, sender=ORIGIN))
    with _slow_steps(stage), replaced(ScriptCosts, favor_leader=lambda *_calls, **_options: True):
        client.delegate([client.script(b"x", steps=20)])
        stage.hold(Match(ForwardBatch, sender=ORIGIN, word=b"WRITESET"))
        stage.await_held()
        stage.call(2, [b"SET", client.keys[0], b"-"])
        stage.release()
        client.expect(b"-x")
    Checker.REPLIES.require(len(sent) == 1, f"a script was delegated {len(sent)} times")


@scenario(ONE_GROUP)
def delegated_script_is_forbidden(stage: Stage) -> None:
    """A delegated script writes a key that it hasn't declared, and that its user may not access."""
    created = stage.call(ORIGIN, b"ACL SETUSER guest on nopass +@all ~declared*".split())
    Checker.SCENARIO.require(created == [OK], f"the user is not created: {created}")
    client = _Client(stage, 1)
    client.delegate([[b"AUTH", b"guest", b"any"], client.script(b"x")])
    client.expect(b"", error=b"-")


@scenario(ONE_GROUP)
def gathered_scripts(stage: Stage) -> None:
    """Clients of both followers keep sending scripts on one key, which wait for each other in long rounds."""
    key, sizes = b"count" + tags_of_group(stage.cluster, 1)[0], [2, 2, 1] * 6
    script, counts = [b"EVAL", b"return redis.call('INCR', KEYS[1])", b"1", key], list[bytes]()

    def send(client: Session, rest: list[int], replies: list[bytes] | None) -> None:
        counts.extend(replies or ())
        if rest:
            client.send([script] * rest[0], partial(send, client, rest[1:]))

    with (
        replaced(batch, LONG_ROUND_MS=0),
        replaced(server_session, LONG_ROUND_MS=0),
        replaced(returning_jobs, WAIT_SHARE=2),
    ):
        for node in (2, 3):
            send(stage.process(node).server.session(), sizes, [])
        stage.until(lambda: len(counts) == 2 * sum(sizes), "the replies to the scripts")
    expected = {integer(each + 1) for each in range(len(counts))}
    Checker.REPLIES.require(set(counts) == expected, f"scripts that count have replied {counts}")
