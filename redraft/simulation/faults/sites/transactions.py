"""The sites in transactions, scripts and pipelines."""

from __future__ import annotations

import random
from collections.abc import Collection
from functools import partial
from math import inf
from typing import Any

from redraft.accel.multiplexer import JOINED
from redraft.accel.scan import KIND_WRITE
from redraft.base.apply_format import TRANSACTION_REPLIES_BYTES_MAX
from redraft.base.resp import CommandError, error
from redraft.commands.acl.permissions import command_of
from redraft.commands.errors import CROSSSLOT
from redraft.node.node_api import NodeApi
from redraft.node.runtime.overload import Overload
from redraft.node.runtime.scheduler import current_task, sleep
from redraft.replica.proposals import CLUSTERDOWN
from redraft.replica.request import refuse_all
from redraft.replica.state.request_slots import slots_of_requests
from redraft.server.clients.pipeline import fan_out, single_commands
from redraft.server.clients.waiting import BlockedOn
from redraft.server.execution import command_checks, long_commands, queued_commands
from redraft.server.execution.joined_pipeline import JoinedPipeline
from redraft.server.execution.operations import MESSAGES, STATELESS
from redraft.server.execution.planner import Planner
from redraft.server.scripts.host import ScriptHost
from redraft.server.sessions.multi import EXEC, CommandQueue, ScannedCommand
from redraft.server.sessions.session import Session
from redraft.simulation.faults.sites.site import LATE_MS, OFTEN, SELDOM, Method, Site, raises, returns
from redraft.simulation.world.patching import replaced
from redraft.simulation.world.server import LIMIT_ERRORS
from redraft.transactions import versioned_hash
from redraft.transactions.batching.batches import QueueHistory
from redraft.transactions.batching.contended_keys import ContendedKeys
from redraft.transactions.commit.protocol import Commit
from redraft.transactions.commit.steps import Steps
from redraft.transactions.jobs import pending_jobs
from redraft.transactions.jobs.batch import JobContext
from redraft.transactions.jobs.job import Host
from redraft.transactions.jobs.job_runs import Run
from redraft.transactions.jobs.pending_jobs import PendingJobs
from redraft.transactions.pauses import Pauses
from redraft.transactions.requests import delegation
from redraft.transactions.requests.delegation import Delegation
from redraft.transactions.requests.plan import WatchedKey
from redraft.transactions.requests.transaction import LockedError, Retries
from redraft.transactions.scripting import interpreter
from redraft.transactions.workspace.read_set import GroupView, ReadSet
from redraft.transactions.workspace.workspace import Workspace


def _any_group(rng: random.Random, first_silent: Method, steps: Steps, groups: Collection[int]) -> Any:
    return first_silent(steps, groups) or rng.choice(sorted(groups) or [0])


def _all_keys(_rng: random.Random, _among: Method, _contended: ContendedKeys, keys: list[bytes]) -> Any:
    return list(dict.fromkeys(keys))


def _forget_voters(_rng: random.Random, _review: Method, context: JobContext) -> None:
    context.groups_differ = True


def _exceed_message(_rng: random.Random, confirm: Method, sent: Delegation, outcome: object) -> None:
    with replaced(delegation, FORWARDED_REPLY_BYTES_MAX=0):
        confirm(sent, outcome)


def _lose_answer(_rng: random.Random, _confirm: Method, sent: Delegation, _outcome: object) -> None:
    """Act as if a link had broken, unnoticed by the sequencer, which therefore has its round forgotten."""
    sent.ask_for_recall()
    sent.needs_kept_replies = False


def _ask_late(rng: random.Random, results_of: Method, *arguments: object, **options: object) -> Any:
    sleep(rng.choice(LATE_MS))
    return results_of(*arguments, **options)


def _end_slice(_rng: random.Random, execute: Method, *arguments: object, **options: object) -> Any:
    current_task().slice_end_ms = -inf
    return execute(*arguments, **options)


def _refuse(connection: Session, requests: list[tuple[int, bytes]], *, write: bool, then: Method) -> None:
    """Replace `Session.fan_out`, and act as a group that has just given up some of a command's slots."""
    (part,) = single_commands(requests, connection.proto, write=write, client=connection)
    part.submitted_ms = connection.front.node.request_clock_ms()
    connection.block(BlockedOn.GROUPS)
    fan_out(
        [part],
        lambda _part: refuse_all([part], connection.front.node.clients.refused),
        # A block with a command on all keys is refused, and clients accept only the usual errors for that.
        lambda replies: then([CLUSTERDOWN] if replies == [error(CROSSSLOT)] else replies),
    )


def _groups_of(connection: Session, command: ScannedCommand) -> set[int]:
    return {connection.port.slot_map[slot] for slot in slots_of_requests(command.request)}


def _route_by_old_map(
    rng: random.Random, way_of: Method, planner: Planner, command: ScannedCommand, **options: bool
) -> Any:
    """Act as if a migration had separated a command's keys after it was sent."""
    way, connection = way_of(planner, command, **options), planner._connection
    if way != JOINED or not (MESSAGES | STATELESS).isdisjoint(each.number for each in command.block):
        return way
    if len(groups := _groups_of(connection, command)) < 2:
        return way
    requests, write = [(rng.choice(sorted(groups - {0})), command.request)], command.kind == KIND_WRITE
    return partial(_refuse, connection, requests, write=write, then=connection.send_replies)


def _exec_by_old_map(
    rng: random.Random, execute: Method, connection: Session, queue: CommandQueue, watched: list[WatchedKey]
) -> None:
    """Do the same to a block with WATCH or local commands.  Its watched keys must not seem to have moved."""
    groups = {each.group for each in watched} or {rng.choice(connection.port.leaders.all_groups)}
    command = ScannedCommand(b"", b"", EXEC, KIND_WRITE, 0, 1, 0)
    way = queued_commands._way_in_group(connection, queue, command, min(groups), watched)
    needs_job = queue.runs_as_script or queued_commands._is_stamped(connection, queue)
    if needs_job or len(groups) > 1 or len(_groups_of(connection, command)) < 2:
        execute(connection, queue, watched)
    elif isinstance(way, int):
        _refuse(connection, [(way, command.request)], write=True, then=connection.send_replies)
    elif callable(way):
        with replaced(Session, fan_out=_refuse):
            way()


def _exceed_receipt(_rng: random.Random, fill_receipts: Method, *arguments: object) -> Any:
    with replaced(pending_jobs, DELEGATED_BYTES_MAX=0):
        return fill_receipts(*arguments)


def _exceed_joint_receipt(
    rng: random.Random, fill_receipts: Method, of: PendingJobs[Any], *arguments: Any
) -> Any:
    """Do the same only if a delegation has several results, which few have."""
    senders = [job.delegation for job in of.jobs[: len(arguments[-1])] if job.delegation is not None]
    if len(set(senders)) < len(senders):
        return _exceed_receipt(rng, fill_receipts, of, *arguments)
    return fill_receipts(of, *arguments)


def _end_run(
    rng: random.Random, execute: Method, run: Run[Any], jobs: list[Any], *rest: object, **options: bool
) -> None:
    """Act as if the run's time were up after some job.  A single job would guess differently."""
    execute(run, jobs[: rng.randint(2, max(2, len(jobs)))], *rest, **options)


def _slow_down_script(_rng: random.Random, call: Method, host: ScriptHost, *command: object) -> Any:
    """Act as if a local script had computed for long, while other nodes' jobs share its batch."""
    if host.script.must_be_short and host.script.call.delegation is None:
        host.script.mark_slow()
    return call(host, *command)


def _outdate_view(_rng: random.Random, latest_clock_ms: Method, reads: ReadSet, view: GroupView) -> Any:
    """Act as if the machine had been suspended for nearly as long as an unconfirmed view lasts."""
    return latest_clock_ms(reads, view) and view.clock_ms


def _miss_pause(
    _rng: random.Random, send: Method, pauses: Pauses, ask: Method, needs_ms: float, _until: float
) -> Any:
    """Act as if a query had no time left to wait for its pause."""
    return send(pauses, ask, needs_ms, pauses._node.now_ms())


def _lose_race(rng: random.Random, _write: Method, node: NodeApi, _command: object) -> bytes:
    """Act as if another change of the libraries had come first, possibly after a long time."""
    sleep(rng.choice((0, node.config.capped_request_timeout_ms)))
    return b""


def _kill_sender(
    _rng: random.Random, send: Method, pipeline: JoinedPipeline, *rest: object, **options: bool
) -> Any:
    pipeline._connection.close()
    return send(pipeline, *rest, **options)


def _exceed_replies(_rng: random.Random, counted: Method, host: Host[Any], reply: bytes) -> Any:
    """Act as if the earlier replies were huge, in the runs whose clients accept the error for that."""
    host.reply_bytes += TRANSACTION_REPLIES_BYTES_MAX * bool(LIMIT_ERRORS)
    return counted(host, reply)


def _run_long_script(_rng: random.Random, check: Method, connection: Session, words: list[bytes]) -> None:
    """Act as if a script had made the node busy, with an error that all clients accept for their data."""
    scripts, busy = connection.front.scripts.long_scripts, CommandError("TRYAGAIN A script is running")
    is_busy = scripts.is_busy or command_of(words).uses_data
    with replaced(scripts, is_busy=is_busy), replaced(type(scripts), busy_error=returns(busy)):
        check(connection, words)


def _refuse_long(_rng: random.Random, check: Method, *arguments: object, **options: bool) -> None:
    check(*arguments[:-1], 0, **options)


def _exhaust_lua(
    rng: random.Random, enter: Method, lua: interpreter.Interpreter, size: int, call: Method, words: object
) -> Any:
    """Lack memory before a call or within the sandbox, with an error that all clients accept."""
    if call in (lua._compile, lua._load):  # Such a failure would not abort the script's transaction.
        return enter(lua, size, call, words)
    with replaced(interpreter, OUT_OF_MEMORY="OOM A script lacks memory"):
        return enter(lua, rng.choice((0, lua.memory_bytes_max)), raises(lua._lua_error), ())


SITES = {
    "group is lost": Site(Steps, "has_lost_group", returns(True)),
    "group is silent": Site(Steps, "first_silent", _any_group, SELDOM),
    "transaction is late": Site(Retries, "is_late", returns(True), SELDOM),
    "retry pauses": Site(Retries, "should_pause", returns(True)),
    "keys are contended": Site(ContendedKeys, "among", _all_keys),
    "keys are uncontended": Site(ContendedKeys, "among", returns([])),
    "rounds are contended": Site(ContendedKeys, "spans_groups", returns(True), (0.3, 1.0)),
    "groups may differ": Site(JobContext, "review", _forget_voters, (1.0,)),
    "reply awaits commit": Site(Commit, "may_answer_early", returns(False)),
    "jobs are recalled": Site(Delegation, "is_wanted", returns(False), SELDOM),
    "answer is lost": Site(Delegation, "confirm_replies", _lose_answer, OFTEN),
    "step joins workspace": Site(JoinedPipeline, "_is_cheaper_alone", returns(False), (1.0,)),
    "job yields": Site(Workspace, "execute", _end_slice, SELDOM),
    "node is starved": Site(Overload, "is_starved", returns(True)),
    "jobs have queued too long": Site(QueueHistory, "wait_ms_max", returns(-1.0), SELDOM),
    "locks are not awaited": Site(Steps, "lock_patience_ms", returns(0.0)),
    "locks are refused": Site(Commit, "lock", raises(LockedError), SELDOM),
    "run yields": Site(Run, "execute", _end_slice),
    "receipts are large": Site(PendingJobs, "fill_receipts", _exceed_receipt, (0.05, 0.5)),
    "copies lack memory": Site(queued_commands, "has_room_for_copies", returns(False), (0.01, 0.05)),
    "script lacks memory": Site(interpreter.Interpreter, "_enter", _exhaust_lua, (0.01, 0.05)),
}  # fmt: skip
REMOTE_SITES = {
    "keys were in one group": Site(Planner, "_way", _route_by_old_map, (0.05, 0.3)),
    "block was in one group": Site(queued_commands, "_execute_in_several_groups", _exec_by_old_map, OFTEN),
    "long command lacks memory": Site(long_commands, "check", _refuse_long, SELDOM),
    "answer is too large": Site(Delegation, "confirm_replies", _exceed_message, SELDOM),
    "replies are read late": Site(Steps, "results_of", _ask_late, OFTEN),
    "libraries have changed": Site(versioned_hash, "write", _lose_race, OFTEN),
    "pipeline's client is killed": Site(JoinedPipeline, "_send", _kill_sender, (0.01, 0.05)),
    "replies are too large": Site(Host, "_counted", _exceed_replies, (0.01, 0.05)),
    "script is busy": Site(command_checks, "_check_not_busy", _run_long_script, (0.01, 0.05)),
    "group is set aside": Site(NodeApi, "refusal_of", returns(CLUSTERDOWN), SELDOM),
    "delegate is unknown": Site(delegation, "destination_of", returns(None), (0.01, 0.05)),
    "joint receipts are large": Site(PendingJobs, "fill_receipts", _exceed_joint_receipt, SELDOM),
    "run ends early": Site(Run, "execute", _end_run, OFTEN),
    "script is slow": Site(ScriptHost, "_call", _slow_down_script, SELDOM),
    "view is outdated": Site(ReadSet, "latest_clock_ms", _outdate_view, SELDOM),
    "pause comes late": Site(Pauses, "send", _miss_pause, OFTEN),
}  # fmt: skip
