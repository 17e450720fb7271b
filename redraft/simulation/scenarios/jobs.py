"""Scenarios in which scripts guess what they read, or share a batch.

Node N leads group N.  The scripts run at node 5, which has no replica of the groups 1 and 2.
"""

from __future__ import annotations

from redraft.base.limits import SCRIPT_CLOCK_LAG_MS_MAX
from redraft.commands.reply import bulk, integer
from redraft.node.transport.node_messages import ForwardBatch, ForwardRead
from redraft.simulation.runs.run import Shape
from redraft.simulation.scenarios.stage import Match, Stage, scenario
from redraft.simulation.workloads.pipeline_client import OWN
from redraft.simulation.workloads.single_commands import tags_of_group
from redraft.simulation.world.violations import Checker

SPREAD = Shape(nodes=5, groups=2, front_ends=True, settings={"replication_factor": 3})
NODE = 5


def _keys(stage: Stage, stem: bytes) -> list[bytes]:
    return [stem + tags_of_group(stage.cluster, group)[0] for group in (1, 2)]


def _guess_wrongly(stage: Stage, mistake: bytes) -> None:
    keys = _keys(stage, b"guessed")
    stage.call(NODE, [b"SET", keys[0], b"1"])
    script = b"return redis.call('GET', ARGV[1]) or " + mistake
    (reply,) = stage.call(NODE, [b"EVAL", script, b"0", *keys])
    Checker.REPLIES.require(reply == bulk(b"1"), f"a script that should read 1 has replied {reply!r}")


@scenario(SPREAD)
def wrong_guess_exceeds_a_limit(stage: Stage) -> None:
    """A script runs out of memory if it finds a key absent, which exists."""
    _guess_wrongly(stage, b"string.rep('x', 2e9)")


@scenario(SPREAD)
def wrong_guess_needs_a_silent_group(stage: Stage) -> None:
    """A script reads from a group that doesn't answer if it finds a key absent, which exists."""
    stage.hold(Match(ForwardRead, sender=NODE, group=2))
    _guess_wrongly(stage, b"redis.call('GET', ARGV[2])")
    stage.release()


@scenario(SPREAD)
def guessed_time_is_behind(stage: Stage) -> None:
    """A script sets an expiry time in a group whose clock is ahead of the one that it has read first."""
    keys, ttl_ms, ahead_ms = _keys(stage, b"timed"), 60_000, SCRIPT_CLOCK_LAG_MS_MAX * 3 // 4
    stage.transfer(2, 2)
    stage.faults.machines.advance_group_clock(stage.replica(2, 2), ahead_ms)
    script = b"redis.call('GET', KEYS[1]) return redis.call('SET', ARGV[1], '', 'PX', %d)" % ttl_ms
    stage.call(NODE, [b"EVAL", script, b"1", *keys])
    (left,) = stage.call(NODE, [b"PTTL", keys[1]])
    Checker.REPLIES.require(int(left[1:]) > ttl_ms - ahead_ms / 2, f"only {left!r} of {ttl_ms} ms are left")


@scenario(SPREAD)
def one_job_conflicts(stage: Stage) -> None:
    """Two of three scripts share an undeclared counter, and a key of the first changes before the vote."""
    script = b"redis.call('INCR', KEYS[1]) redis.call('INCR', KEYS[2]) return redis.call('INCR', ARGV[1])"
    for group in (1, 2):
        stage.transfer(group, group)
    stage.call(NODE, [b"SCRIPT", b"LOAD", script])
    (shared, apart), changed = _keys(stage, b"counter"), _keys(stage, b"first")[1]
    answers: list[list[bytes] | None] = []
    stage.hold(Match(ForwardBatch, sender=NODE, group=2))
    for stem, counter in ((b"first", shared), (b"second", shared), (b"third", apart)):
        call = [b"EVAL", script, b"2", *_keys(stage, stem), counter]
        stage.process(NODE).server.session().send([call], answers.append)
    stage.await_held()
    stage.call(2, [b"INCR", changed])
    stage.release()
    stage.until(lambda: len(answers) == 3, "the replies to the scripts")
    found = stage.call(NODE, [b"GET", shared], [b"GET", changed])
    Checker.REPLIES.require(
        found == [bulk(b"2")] * 2 and sorted(filter(None, answers)) == [[integer(n)] for n in (1, 1, 2)],
        f"the scripts have replied {answers} and left {found}",
    )


@scenario(SPREAD)
def scripts_of_one_group_meet_others(stage: Stage) -> None:
    """Scripts within one group reach a node together with scripts that span groups, or stray into another."""
    script, answers = b"redis.call('INCR', KEYS[1]) return redis.call('INCR', %b)", list[object]()
    (confined, _), spanning, straying = (_keys(stage, OWN + stem) for stem in (b"c", b"s", b"u"))
    stage.pipelines.link([confined])
    calls = (
        [b"EVAL", script % b"KEYS[2]", b"2", confined, confined],
        [b"EVAL", script % b"KEYS[2]", b"2", *spanning],
        [b"EVAL", script % b"ARGV[1]", b"1", *straying],
    )
    for call in calls:
        stage.call(1, [b"SCRIPT", b"LOAD", call[1]])
    with stage.in_one_turn(1):
        for call in calls:
            stage.process(1).server.session().send([call], answers.append)
    stage.until(lambda: len(answers) == len(calls), "the replies to the scripts")
