"""Holds each step of a cross-group transaction against what all its groups have done.

- A group that has answered ASK with a no never votes yes, and one that has voted yes repeats that vote.
- A group commits only if all groups have voted yes, and leaves out exactly the branches that any of them has.
- COMMIT has the latest time of the votes, and also leaves out those whose watched keys expire by then.
- No group drops its yes vote for a transaction that all groups vote for.
- A group forgets a commit, and a node asks for that, only after all groups have committed.
- A group withholds a transaction's keys until its end, and serves their slots until it forgets the vote.
- A yes needs unused receipts.  They are undecided until their write ends, and stay only if it commits.
- A yes needs unchanged watched keys, and locks them.
- No attempt commits that its coordinator has ended as not executed.
- COMMIT gives the replies that the clients got before it.

A mixed transaction is checked write by write instead (`redraft.simulation.checkers.mixed_outcomes`).

A step counts when the first replica applies it, which is before any node can know its reply.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from itertools import chain
from typing import Any

import msgspec

from redraft.accel.scan import key_slot
from redraft.commands.context import Context
from redraft.commands.reply import OK
from redraft.replica.apply import Applier
from redraft.replica.state import group_transactions, receipts
from redraft.replica.state.group_transactions import NO, decode_replies, is_yes
from redraft.replica.state.stored_reads import ConflictError
from redraft.simulation.checkers.mixed_outcomes import MixedOutcomes
from redraft.simulation.world.first_applies import FirstApplies
from redraft.simulation.world.patching import wrapped
from redraft.simulation.world.violations import Checker, ViolationError
from redraft.storage.keyspace.group_votes import (
    LOCKING,
    POSITIONS,
    TIMED,
    Branch,
    Phase,
    Tally,
    TransactionId,
    Vote,
)
from redraft.transactions.commit.mixed_commit import MixedCommit, Verdict
from redraft.transactions.commit.protocol import Commit, Replies
from redraft.transactions.commit.steps import Steps
from redraft.transactions.requests.outcomes import AbortError

_ReceiptStates = dict[bytes, tuple[receipts.Receipt, bool, object]]
"""Maps each encoded receipt to itself, whether its write awaits a decision, and its session's reply."""


@dataclass
class _Transaction:
    groups: set[int] = field(default_factory=set)
    yes: dict[int, set[int]] = field(default_factory=dict)
    """Maps each group that has voted yes to the branches that it has left out."""
    no: set[int] = field(default_factory=set)
    times: dict[int, list[list[bytes]]] = field(default_factory=dict)
    """Maps each group that has voted yes to its times, each after the position of its watcher, if any."""
    too_late: set[int] = field(default_factory=set)
    """The branches or writes whose watched keys have expired by the transaction's time."""
    committed: set[int] = field(default_factory=set)
    dropped: set[int] = field(default_factory=set)
    is_denied: bool = False
    """Whether the coordinator has said that nothing was executed."""
    promised: Replies = field(default_factory=dict, repr=False)
    """The replies that the clients may have got before COMMIT."""
    replies: dict[int, list[bytes]] = field(default_factory=dict, repr=False)


def _left_out(vote: bytes) -> set[int]:
    return set(map(int, filter(bytes.isdigit, vote.split())))


class AtomicCommit:
    def __init__(self, applies: FirstApplies) -> None:
        self._applies = applies
        self._transactions = defaultdict[TransactionId, _Transaction](_Transaction)
        self.mixed: dict[TransactionId, MixedOutcomes] = {}
        self._receipts: dict[tuple[int, TransactionId], group_transactions.Carried] = {}
        self.on_prepare: list[Callable[[int, TransactionId, Sequence[Branch]], None]] = []
        self._broken: list[str] = []
        """The violations in the current entry.  A command's handler would turn an exception into a reply."""
        applies.observers.append(self._applied)

    @contextmanager
    def watching(self) -> Iterator[None]:
        with (
            wrapped(group_transactions, execute_step=self._execute),
            wrapped(Steps, send=self._send, forget=self._forget),
            wrapped(MixedCommit, verdicts=self._verdicts),
            wrapped(Commit, vote=self._vote, predict=self._predict, finish=self._finish),
        ):
            yield

    def prepares(self, group: int, name: TransactionId, branches: Sequence[Branch]) -> None:
        """Note a PREPARE when it is sent, because it may never reach a log."""
        for observe in self.on_prepare:
            observe(group, name, branches)
        if branches and branches[0].owners is not None:
            self.mixed.setdefault(name, MixedOutcomes()).add(group, branches[0])
        if carried := receipts.by_write(branches):
            self._receipts[group, name] = carried

    def _send(
        self,
        send: Callable[..., None],
        steps: Steps,
        group: int,
        words: Sequence[bytes],
        *rest: Any,
        **more: Any,
    ) -> None:
        if words[0] == b"PREPARE":
            branches = msgspec.msgpack.decode(words[-1], type=list[Branch])
            self.prepares(group, TransactionId.decode(words[1]), branches)
        send(steps, group, words, *rest, **more)

    def _verdicts(
        self, verdicts: Callable[..., Iterator[Verdict]], commit: MixedCommit, *rest: Any, **more: Any
    ) -> Iterator[Verdict]:
        name = commit._commit.id
        for verdict in verdicts(commit, *rest, **more):
            if isinstance(verdict.outcome, ConflictError):
                self._report(name, self.mixed[name].failed(verdict.writes))
            elif not isinstance(verdict.outcome, Exception):
                self._report(name, self.mixed[name].answered(verdict.writes))
                self._promise(name, verdict.outcome)
            yield verdict

    def _vote(self, vote: Callable[..., object], commit: Commit, *rest: Any, **more: Any) -> object:
        try:
            return vote(commit, *rest, **more)
        except (ConflictError, AbortError) as failure:
            is_unknown = isinstance(failure, AbortError) and failure.reply.startswith(b"-TIMEOUT")
            self._transactions[commit.id].is_denied = not is_unknown
            self._check_dropped(commit.id)
            raise

    def _predict(self, predict: Callable[..., Replies | None], commit: Commit) -> Replies | None:
        self._promise(commit.id, (replies := predict(commit)) or {})
        return replies

    def _finish(self, finish: Callable[..., None], commit: Commit, **more: Any) -> None:
        """Note that the clients of a transaction without a prediction rely on OK from every request."""
        counts = {group: sum(len(each.requests) for each in own) for group, own in commit._branches.items()}
        self._promise(commit.id, {group: [OK] * count for group, count in counts.items()})
        finish(commit, **more)

    def _promise(self, name: TransactionId, replies: Replies) -> None:
        """Note early replies, and compare all that are known.  Those of unexecuted writes are empty."""
        known = self._transactions[name]
        known.promised = known.promised or replies
        for group in sorted(known.promised.keys() & known.replies.keys()):
            for early, late in zip(known.promised[group], known.replies[group], strict=False):
                if early and late and early != late:
                    self._report(name, [f"group {group} replies {late!r:.200}, not {early!r:.200}"])

    def _execute(
        self, step: Callable[..., bytes], ctx: Context, words: list[bytes], execute: Any, *rest: object
    ) -> bytes:
        def record(ctx: Context, data: bytes, runs: object) -> object:
            executed.append(data)
            return execute(ctx, data, runs)

        executed: list[bytes] = []
        votes, group = ctx.keyspace.transactions.votes, self._applies.group_of(ctx.keyspace)
        before = {name: vote.phase for name, vote in votes.items()} if group else {}
        is_named = group and words[2] in {b"PREPARE", b"ASK", b"COMMIT", b"ABORT"}
        earlier = self._receipt_states(ctx, group, TransactionId.decode(words[3])) if is_named else {}
        reply = step(ctx, words, record, *rest)
        if is_named and words[2] != b"ABORT":
            name = TransactionId.decode(words[3])
            self._check_time(group, name, words, reply, is_executed=bool(executed))
            if (mixed := self.mixed.get(name)) is None:
                self._stepped(group, name, words, reply, votes.get(name))
            elif words[2] == b"COMMIT":
                tally = Tally.decode(words[4:])
                self._report(name, mixed.committed(group, ctx.keyspace.index, tally, b"".join(executed)))
            elif is_yes(reply):
                self._report(name, mixed.voted(group, _left_out(reply)))
            elif words[2] == b"ASK":
                self._report(name, mixed.voted(group, None))
            if words[2] == b"PREPARE" and is_yes(reply):
                self._check_watched(ctx, name)
            elif words[2] == b"COMMIT" and executed and ctx.keyspace.interceptor is None:
                self._transactions[name].replies[group] = decode_replies(reply)
                self._promise(name, {})
        for name in sorted(before.keys() - votes.keys()):
            self._removed(group, name, before[name])
        if earlier and ctx.keyspace.interceptor is None:  # An operator may have skipped a write set.
            self._check_receipts(ctx, group, words, earlier, b"".join(executed))
        return reply

    def _check_time(
        self, group: int, name: TransactionId, words: list[bytes], reply: bytes, *, is_executed: bool
    ) -> None:
        """Note a vote's times, or check COMMIT's time and count late watchers as left out."""
        known = self._transactions[name]
        if is_yes(reply):
            times = [word.split(TIMED) for word in reply.split() if TIMED in word]
            self._require(known.times.setdefault(group, times) == times, name, f"{reply!r} has new times")
        elif words[2] == b"COMMIT":
            times = list(chain.from_iterable(known.times.values()))
            latest = sorted(int(ms) for at, ms in times if not at)[-1:]
            is_right = [int(word[1:]) for word in words[4:] if word.startswith(TIMED)] == latest
            self._require(is_right or not is_executed, name, f"group {group} commits with {words[4:]}")
            known.too_late = {int(at) for at, ms in times if at and int(ms) <= latest[0]}
            if name in self.mixed:
                self.mixed[name].too_late = known.too_late

    def _check_watched(self, ctx: Context, name: TransactionId) -> None:
        vote = ctx.keyspace.transactions.votes[name]
        for at, branch in enumerate(vote.branches):
            for key, index in branch.watched if vote.is_mixed or at not in vote.left_out else ():
                if vote.keys is None or key in vote.keys:
                    has_changed = ctx.keyspace.has_changed(key_slot(key), key, index)
                    self._require(not has_changed, name, f"it gets a yes although {key!r} has changed")
                else:  # A mixed vote may have left out the writes that watch the key.
                    self._require(vote.is_mixed, name, f"its vote does not lock the watched {key!r}")

    def _receipt_states(self, ctx: Context, group: int, name: TransactionId) -> _ReceiptStates:
        votes, mixed, states = ctx.keyspace.transactions, self.mixed.get(name), _ReceiptStates()
        is_prepared = name in votes.votes and votes.votes[name].phase is Phase.PREPARED
        for write, own in self._receipts.get((group, name), {}).items():
            is_open = is_prepared and (mixed is None or write in mixed.open.get(group, ()))
            for each in own:
                if session := receipts._session_of(votes, each):
                    states[msgspec.msgpack.encode(each)] = each, is_open, session.replies.get(each.sequence)
        return states

    def _check_receipts(
        self, ctx: Context, group: int, words: list[bytes], earlier: _ReceiptStates, executed: bytes
    ) -> None:
        name, positions = TransactionId.decode(words[3]), words[-1] * words[-1].startswith(POSITIONS)
        for encoded, (receipt, is_open, stored) in self._receipt_states(ctx, group, name).items():
            _receipt, was_open, due = earlier[encoded]
            if is_open:
                self._require(was_open or due is None, name, f"group {group} votes for the used {receipt}")
                due = receipts.UNDECIDED
            elif was_open:
                is_executed = encoded in executed or receipt in self._executed_receipts(group, name)
                due = [receipt.reply + positions] if is_executed else None
            self._require(stored == due, name, f"group {group} has {stored} instead of {due} for {receipt}")

    def _executed_receipts(self, group: int, name: TransactionId) -> list[receipts.Receipt]:
        """Return the receipts of a round's executed writes, which are not among the executed requests."""
        writes = self.mixed[name].executed.get(group, ()) if name in self.mixed else ()
        return [each for write in writes for each in self._receipts[group, name].get(write, ())]

    def _forget(
        self, forget: Callable[..., None], steps: Steps, groups: Iterable[int], *names: bytes
    ) -> None:
        for name in map(TransactionId.decode, names):
            known = self._transactions[name]
            is_over = known.yes.keys() != known.groups or known.committed == known.groups
            if name in self.mixed:
                is_over = self.mixed[name].is_over
            self._require(is_over, name, f"node {steps.node.node_id} wants it forgotten too early")
        forget(steps, groups, *names)

    def _stepped(
        self, group: int, name: TransactionId, words: list[bytes], reply: bytes, vote: Vote | None
    ) -> None:
        known = self._transactions[name]
        if is_yes(reply):
            left_out = _left_out(reply)
            if words[2] == b"PREPARE":
                known.groups |= {group, *map(int, words[5].replace(TIMED, b"").split(b","))}
                known.yes.setdefault(group, left_out)
            is_first = group not in known.no and known.yes.get(group) == left_out
            self._require(is_first, name, f"group {group} has changed its vote to {reply!r}")
            self._require(vote is not None and set(vote.groups) == known.groups, name, "its groups differ")
            self._check_dropped(name)
        elif words[2] == b"ASK" and reply == NO:
            known.no.add(group)
            may_deny = group not in known.yes or group in known.dropped or known.committed == known.groups
            self._require(may_deny, name, f"group {group} denies its yes")
        elif words[2] == b"COMMIT":
            if reply.startswith(b"$"):
                known.committed.add(group)
            self._require(group in known.groups == known.yes.keys(), name, "it commits without all votes")
            is_same = set(Tally.decode(words[4:]).left_out) == known.too_late.union(*known.yes.values())
            self._require(is_same, name, f"group {group} commits without the branches {words[4:]}")

    def _removed(self, group: int, name: TransactionId, phase: Phase) -> None:
        known = self._transactions[name]
        if name in self.mixed:
            is_over = phase in {Phase.REFUSED, Phase.LOCKED} or self.mixed[name].is_over
            self._require(is_over, name, f"group {group} has forgotten it too early")
        elif group in known.committed and phase is not Phase.REFUSED:
            self._require(known.committed == known.groups, name, f"group {group} has forgotten it too early")
        elif phase is Phase.PREPARED:
            known.dropped.add(group)
            self._check_dropped(name)

    def _check_dropped(self, name: TransactionId) -> None:
        known = self._transactions[name]
        is_decided, is_aborted = (
            known.yes and known.yes.keys() == known.groups,
            known.dropped or known.is_denied,
        )
        self._require(not (is_aborted and is_decided), name, "it is aborted although all have voted yes")

    def _require(self, condition: bool, name: TransactionId, what: str) -> None:
        if not condition:
            self._report(name, [what])

    def _report(self, name: TransactionId, violations: Iterable[str]) -> None:
        for what in violations:
            self._broken.append(f"{name}: {what}: {self.mixed.get(name) or self._transactions[name]}")

    def _applied(self, group: int, applier: Applier) -> None:
        if self._broken:
            raise ViolationError(Checker.ATOMIC_COMMIT, self._broken[0])
        keyspace = applier.keyspace
        for name, vote in keyspace.transactions.votes.items():
            if not keyspace.foreign.isdisjoint(vote.slot_set):
                raise ViolationError(Checker.LOCK_RULES, f"group {group} has given up slots of {name}")
            taken = [branch for at, branch in enumerate(vote.branches) if at not in vote.left_out]
            if name in self.mixed and vote.phase in {Phase.PREPARED, Phase.COMMITTED}:
                taken, due = [], self.mixed[name].locked_keys(group)
                if set(vote.keys or ()) != due or bool(due) != (vote.phase is Phase.PREPARED):
                    raise ViolationError(Checker.LOCK_RULES, f"{name} locks {vote.keys} instead of {due}")
            if vote.phase not in LOCKING:
                continue
            for key in [*(vote.keys or ()), *(key for branch in taken for key in branch.keys)]:
                slot = key_slot(key)
                is_locked = slot in (keyspace.guarded or ()) and keyspace.transactions.locks((slot,), (key,))
                if not (is_locked and keyspace.serves(slot)):
                    raise ViolationError(Checker.LOCK_RULES, f"{name} has lost {key!r} in group {group}")
