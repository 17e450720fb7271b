"""Decides which scripts go to the leader, and carries their callers there.

A batch goes if one of its scripts has written before, and it is cheap or its keys are contended.  Scripts
that only read, and those whose CPU time matters more than a round trip, thus use the cores of all nodes.

Without a local replica, each read of a collection or an undeclared key takes a round trip.  Scripts that have
needed any then go too, and a batch counts as cheap if each of its scripts is.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import lru_cache
from itertools import count
from typing import Final

from msgspec import Struct, msgpack

from redraft.base.limits import SCRIPT_SLICE_MS
from redraft.commands.acl.permissions import User
from redraft.commands.reply import integer
from redraft.commands.table.all_commands import COMMAND_IDS, reads_usage
from redraft.node.transport.node_messages import Stamp
from redraft.server.protocol.selected_database import Databases
from redraft.server.scripts.calls import Call, Job, PlainCommands, ScriptedExec
from redraft.topology.users import SelectorRecord, UserRecord
from redraft.transactions.requests.delegation import NO_SCRIPT, DeclinedError, Delegation, Effect, SentJob
from redraft.transactions.requests.plan import ClientCommand

CHEAP_BATCH_MS: Final = 2.0
"""The most CPU time that a batch on uncontended keys may take from the leader."""
NOISE_MS: Final = 0.1
MEASURED_EVERY: Final = 256
"""One in this many batches on uncontended keys stays at its node, which measures its scripts again."""
PROGRAMS_MAX: Final = 4096
CALLERS_MAX: Final = 256

CountReceivers = Callable[[bytes, bool], int]
"""A function that counts the cluster's subscribers, given a channel and whether it is a shard channel."""


class ScriptCosts:
    """The CPU time of the scripts and functions that have written, fetched data or run long on this node."""

    def __init__(self) -> None:
        self._ms: dict[int, float] = {}
        self._readers: set[int] = set()
        """Those of them that have only fetched data."""
        self._batches = count(1)

    def note(self, call: Call, duration_ms: float, *, has_written: bool, has_fetched: bool) -> None:
        name, is_long = hash(call.words[1]), duration_ms > SCRIPT_SLICE_MS
        if name in self._ms:
            # The node may have waited for a core, so one short run changes little.
            self._ms[name] = duration_ms if is_long else min(duration_ms, 2 * self._ms[name] + NOISE_MS)
        elif has_written or is_long or has_fetched:
            if len(self._ms) >= PROGRAMS_MAX:
                self._ms.clear()
                self._readers.clear()
            self._ms[name] = duration_ms
            self._readers.add(name)
        if has_written or is_long:
            self._readers.discard(name)

    def is_short_reader(self, call: Call) -> bool:
        """Return whether a script has neither written nor run long on this node."""
        name = hash(call.words[1])
        return name in self._readers or name not in self._ms

    def favor_leader(
        self, calls: Sequence[Call], *, has_replicas: bool, is_contended: bool, has_conflicted: bool
    ) -> bool:
        """Return whether a batch with these calls should run at the leader."""
        names, ignored = [hash(call.words[1]) for call in calls if not call.failure], self._readers
        known = [
            self._ms[name] for name in names if name in self._ms and not (has_replicas and name in ignored)
        ]
        if not known:  # A conflict may have ended the scripts before their first write.
            return is_contended and has_conflicted
        if is_contended:
            return max(known) <= SCRIPT_SLICE_MS
        cost_ms = sum(known) if has_replicas else max(known)
        return cost_ms <= CHEAP_BATCH_MS and next(self._batches) % MEASURED_EVERY != 0


class _SentCaller(Struct, array_like=True, frozen=True):
    selectors: tuple[SelectorRecord, ...]
    databases: int
    no_touch: bool
    is_observed: bool


@lru_cache(maxsize=CALLERS_MAX)
def encode_caller(user: User, databases: int, no_touch: bool, is_observed: bool) -> bytes:
    """Describe a client for the delegate, without its user's passwords."""
    return msgpack.encode(_SentCaller(user.record.selectors, databases, no_touch, is_observed))


@lru_cache(maxsize=CALLERS_MAX)
def _decode_caller(encoded: bytes) -> tuple[_SentCaller, User]:
    sent = msgpack.decode(encoded, type=_SentCaller)
    return sent, User(UserRecord(b"", selectors=sent.selectors))


def to_send(job: Job) -> SentJob | None:
    """Describe a job for the delegate, or return None if only this node can run it."""
    caller = job.caller.encode()
    if not caller or job.is_withdrawn:
        return None
    if isinstance(job, Call):
        return None if job.failure else SentJob([(job.request, job.proto, job.database)], caller=caller)
    if any(call.failure or call.caller is not job.caller for call in job.calls):
        return None
    if any(isinstance(each, ClientCommand) and each.row.name == b"time" for each in job.commands):
        return None
    commands = [
        (each.request, each.proto, each.database if isinstance(each, Call) else NO_SCRIPT)
        for each in job.commands
    ]
    return SentJob(commands, job.watched, caller=caller)


def received_jobs(delegation: Delegation, count_receivers: CountReceivers) -> list[Job]:
    """Rebuild the jobs that another node has described with `to_send`."""
    jobs: list[Job] = []
    for position, sent in enumerate(delegation.payload.jobs):
        caller = _RemoteCaller(sent.caller, delegation, position, count_receivers)
        commands = [
            ClientCommand(request, proto) if database == NO_SCRIPT else Call(caller, request, proto, database)
            for request, proto, database in sent.commands
        ]
        if len(commands) == 1 and isinstance(commands[0], Call) and not sent.watched:
            jobs.append(commands[0])
        elif sent.watched or not all(map(_is_plain, commands)):
            jobs.append(ScriptedExec(caller, commands, sent.watched))
        else:
            jobs.append(PlainCommands(caller, commands, ()))
        jobs[-1].delegation = delegation
    return jobs


def _is_plain(command: Call | ClientCommand) -> bool:
    return isinstance(command, ClientCommand) and not reads_usage(
        COMMAND_IDS[command.row.name], command.request
    )


class _RemoteCaller:
    """The `Caller` for another node's client.  It declines whatever needs that client's connection."""

    is_on_cluster_port = is_read_only = False
    author = 0

    def __init__(
        self, encoded: bytes, delegation: Delegation, position: int, count_receivers: CountReceivers
    ) -> None:
        self._delegation, self._position, self._count_receivers = delegation, position, count_receivers
        self._sent, self._user = sent, user = _decode_caller(encoded)
        self.permits = None if user.may_do_everything else user.permits
        self.no_touch, self.is_observed = sent.no_touch, sent.is_observed
        self.is_checked = sent.no_touch or sent.is_observed

    @property
    def may_debug(self) -> bool:
        raise DeclinedError

    @property
    def databases(self) -> Databases:
        return Databases(self._sent.databases)

    def encode(self) -> bytes:
        return b""

    def denial(self, words: list[bytes], database: int, *, record: bool) -> bytes | None:
        if self._user.may_do_everything or self._user.check(words, database) is None:
            return None
        if record:
            raise DeclinedError
        return b"NOPERM"

    def execute_local(self, words: list[bytes], _proto: int, /) -> bytes:
        name = words[0].lower()
        if not name.endswith(b"publish"):
            raise DeclinedError
        return integer(self._count_receivers(words[1], name == b"spublish"))

    def drop_indexes(self) -> bytes:
        raise AssertionError("a delegate declines a script that flushes")

    def executed(self, words: list[bytes], database: int, /) -> None:
        self._delegation.effects.append(Effect(self._position, words, database, is_message=False))

    def audit(self, _words: list[bytes], _database: int, _reply: bytes, /) -> bool:
        raise DeclinedError

    def publish(self, words: list[bytes], _stamp: Stamp | None, rank: int, /) -> None:
        self._delegation.effects.append(Effect(self._position, words, 0, is_message=True, rank=rank))
