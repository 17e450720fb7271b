"""One attempt to commit a workspace's buffered writes, optimistically or under locks taken beforehand.

    only reads           the groups confirm that the keys are unchanged, or that the locks were held
    writes, one group    one entry, which checks the keys (`redraft.replica.state.write_sets`)
    anything else        an atomic commit (`transactions.commit.protocol`) that watches the unlocked keys

Once all groups have voted yes, a write set can't fail, and its keys stay locked until it is stored.  Clients
can therefore be answered before COMMIT.

A commit with messages needs positions at which it had all its keys at once, or stamps could form a cycle.  It
therefore votes if it has read several groups without locks, even if it has written nothing.

ConflictError means that nothing was written.  AbortError carries the reply for the clients, which may say
that the outcome is unknown.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from itertools import repeat
from math import inf
from operator import attrgetter
from typing import Final

from redraft.accel.words import slots_of_keys
from redraft.base.resp import encode_request
from redraft.commands.context import AFTER_ENTRY
from redraft.commands.transaction import Position, position_in
from redraft.node.peers.publications import stamp_of
from redraft.node.requests.latches import Latch
from redraft.node.runtime.questions import Answer, send_all
from redraft.node.transport.node_messages import Stamp
from redraft.replica.request import Authorship
from redraft.replica.state.stored_reads import ConflictError
from redraft.replica.state.write_sets import KeyWrite, encode_write_set
from redraft.storage.keyspace.group_votes import Branch
from redraft.transactions.commit.protocol import Branches, Commit, locks_on
from redraft.transactions.commit.steps import Steps
from redraft.transactions.requests.delegation import Delegation
from redraft.transactions.requests.outcomes import AbortError
from redraft.transactions.requests.transaction import Retries
from redraft.transactions.workspace.read_set import ReadSet
from redraft.transactions.workspace.workspace import Workspace

_IS_LISTENING: Final = attrgetter("payload.is_listening")

Delegated = dict[int, list[Delegation]]
"""Maps each group to the delegations whose receipts it stores."""


class UnconfirmedError(Exception):
    """An attempt skipped its initial linearizable read, and its view proved stale.  Retry without locks."""


class Attempt:
    """One attempt to commit a workspace.  The caller must always call `release`, even after `commit`."""

    def __init__(self, steps: Steps, retries: Retries, latch: Latch | None = None) -> None:
        self._steps, node = steps, steps.node
        self._latch = latch or Latch(node.latches, node.scheduler)
        self._retries = retries
        self._locks: Commit | None = None
        self.decided: Commit | None = None
        """A transaction that has all its yes votes and that `release` must still commit, or None."""
        self.delays_commit = False
        """Whether that transaction's COMMIT may wait for the node's next write."""
        self.slot_map, self.denial = node.group_of_slot, node.denial
        self.until_ms = inf
        """The time on the request clock at which the attempt stops waiting for locks and leaders."""
        self.has_barrier = False
        """Whether the attempt began at an open barrier in its groups (`redraft.node.requests.barriers`)."""
        self.on_sent: Callable[[], None] | None = None
        """Called once a write set that needs no votes is on its way."""
        self.author: Authorship = 0
        self._name: tuple[int, int, int] | None = None
        self._positions: dict[int, Position] = {}

    def expect_messages(self, workspace: Workspace) -> None:
        """Have the commit find its positions if it has messages, and give these an estimated stamp."""
        node = self._steps.node
        if workspace.messages.count and node.stamps_messages:
            self._name = node.publications.new_name()
            workspace.messages.stamp = self.stamp(workspace.reads)

    @property
    def is_stamped(self) -> bool:
        return self._name is not None

    def stamp(self, reads: ReadSet) -> Stamp | None:
        """Return the stamp of the commit.

        A group that has reported no position counts as of its view, since when the keys were unchanged.
        """
        if self._name is None:
            return None
        used = [
            (self._positions.get(group) or (view.era, view.index, AFTER_ENTRY), view.records)
            for group, view in reads.views.items()
            if view.records
        ]
        return stamp_of(self._name, used)

    def _open_commit(self) -> Commit:
        """Return the transaction that holds the attempt's locks, or else a new one."""
        if (commit := self._locks) is None:
            commit = Commit(self._steps, self._retries, self._latch)
            commit.until_ms, commit.goes_first = self.until_ms, self.has_barrier
        commit.positions, commit.author = self._positions if self.is_stamped else None, self.author
        return commit

    def lock(self, keys: Collection[bytes] | None) -> None:
        """Lock `keys`, or the whole keyspace if that is None."""
        assert self._locks is None, "an attempt takes all its locks at once"
        commit = self._open_commit()
        commit.lock(locks_on(keys, self.slot_map))
        self._locks = commit

    def release(self) -> None:
        """Finish any decided commit and release all locks.  Later attempts see this attempt's writes."""
        if self.decided is not None:
            self.decided.finish(delays=self.delays_commit)
        elif self._locks is not None:
            self._locks.release()
        self._latch.release()

    def commit(self, workspace: Workspace, delegations: Sequence[Delegation] = ()) -> None:
        """Store a workspace's writes and the receipts of its `delegations`, unless what it read has changed.

        The call may return before the groups have executed COMMIT.
        """
        assert self.decided is None, "an attempt commits once"
        assert workspace.reads.slot_map is self.slot_map
        reads, writes, locks = workspace.reads, workspace.write_sets(), self._locks
        if locks is None:
            assert reads.locked is not None, "only locks protect a read of all keys"
            assert not reads.locked, "keys that count as locked are not checked"
        workspace.close()  # Stop sharing the replica's trees, or applying the writes would have to copy them.
        views = {group: view for group, view in reads.views.items() if view.records}
        needs_positions = (
            self.is_stamped
            and len(views) > 1
            and any(reads.unlocked(view.records) for view in views.values())
        )
        if reads.leased and (
            writes
            or needs_positions
            or workspace.has_written
            or workspace.has_shown_time
            or reads.has_unsettled_keys()
        ):
            raise UnconfirmedError
        is_read = not (workspace.engine.is_cleared or needs_positions or (writes and workspace.has_written))
        latest_ms = reads.latest_clocks_ms()
        delegated: Delegated = {}
        for each in () if is_read else delegations:
            delegated.setdefault(each.session_group, []).append(each)
        if locks is None and len(views.keys() | delegated.keys()) <= 1:
            if latest_ms and not writes:
                _confirm(reads)
            keys = {group: list(views[group].records) for group in writes}
            assert len(writes) <= 1, "write sets without votes are not atomic together"
            self._store(workspace, writes, keys, delegated)
        elif is_read:
            reads.validate()
            if locks is not None:
                locks.unlock()
            # Even reads can remove expired keys and produce events, but those effects needn't be atomic.
            keys = {group: [write.key for write in own] for group, own in writes.items()}
            self._store(workspace, writes, keys, delegated)
        else:
            commit = self._open_commit()
            has_all_locks = locks is not None and not any(
                reads.unlocked(view.records) for view in views.values()
            )
            if has_all_locks:  # The vote frees the keys that were only read, but the views were under locks.
                commit.positions = None
            branches = _branches(workspace, writes, delegated)
            commit.vote(branches, frees_reads=has_all_locks, latest_ms=latest_ms)
            if commit.may_answer_early and not any(map(_IS_LISTENING, delegations)):
                self.decided = commit
            else:
                _check(Answer(reply) for replies in commit.commit().values() for reply in replies)

    def _store(
        self,
        workspace: Workspace,
        writes: Mapping[int, Sequence[KeyWrite]],
        checked: Mapping[int, Sequence[bytes]],
        delegated: Delegated,
    ) -> None:
        """Send each group its write set independently, conditional on its `checked` keys being unchanged."""
        assert delegated.keys() <= writes.keys(), "every receipt must be stored"
        reads, requests = workspace.reads, {}
        is_positioned = self.is_stamped and self._locks is None
        for group, own in writes.items():
            view, events = reads.views[group], workspace.events.get(group, ())
            latest_ms, expired = reads.latest_clock_ms(view), workspace.take_expired_fields()
            carried = [each.receipt for each in delegated.get(group, ())]
            requests[group] = encode_write_set(
                view.index,
                checked[group],
                own,
                events,
                latest_ms,
                expired_fields=expired,
                carried=carried,
                is_positioned=is_positioned,
            )
        answers = send_all(
            self._steps.node.submit, requests, write=True, author=self.author, goes_first=self.has_barrier
        )
        if requests and self.on_sent is not None:
            self.on_sent()
        if self._latch.keys:
            self._latch.end()
        _check(answers.result().values())
        if is_positioned:
            self._positions |= {group: position_in(each.reply) for group, each in answers.value.items()}


def _confirm(reads: ReadSet) -> None:
    try:
        reads.validate()
    except ConflictError:
        raise UnconfirmedError from None


def _check(answers: Iterable[Answer]) -> None:
    for answer in answers:
        if answer.has_error():
            raise AbortError(answer.reply)
        if not answer.reply.startswith(b"+OK"):
            raise ConflictError


def _branches(
    workspace: Workspace, writes: Mapping[int, Sequence[KeyWrite]], delegated: Delegated
) -> Branches:
    """Build each group's branches, which store the writes and watch the keys read without a lock."""
    reads = workspace.reads
    branches: dict[int, list[Branch]] = {}
    if workspace.engine.is_cleared:
        flush = [encode_request([b"FLUSHALL"])]
        branches = {
            group: [Branch(own.slots, [], flush, whole_slots=True)]
            for group, (own,) in locks_on(None, reads.slot_map).items()
        }
    for group in dict.fromkeys([*reads.views, *delegated, *writes]):
        view, written, delegations = reads.views.get(group), writes.get(group, ()), delegated.get(group, ())
        keys, requests = reads.unlocked(view.records) if view else [], []
        watched = tuple(zip(keys, repeat(view.index))) if view else ()
        if group in writes or delegations:
            keys = list(dict.fromkeys(keys + [write.key for write in written]))
            events, expired = workspace.events.get(group, ()), workspace.take_expired_fields()
            carried = [each.receipt for each in delegations]
            requests = [encode_write_set(0, (), written, events, expired_fields=expired, carried=carried)]
        if keys or requests:
            # A vote must have a slot, or its group could be merged away.
            slots = slots_of_keys(keys) or [each.payload.session_slot for each in delegations]
            branches.setdefault(group, []).append(Branch(slots, keys, requests, watched=watched))
    return branches
