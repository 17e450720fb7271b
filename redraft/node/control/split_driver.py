"""Drives the in-place splits of the groups that a node leads (docs/internals/splits.md).

    ask       check that the voters can divide their states; DECLINE if one can't or the split was canceled.
              A disk engine first flushes a large memtable, so that the new group need not wait for that.
    BEGIN     each replica divides (`redraft.node.control.divisions`), and the new group elects a leader
    publish   the topology assigns the slots to the new group, or turns the split into a migration
    END       proposed once the new group has answered a read, which proves that a majority has the keys

No progress is stored.  Each step follows from the parent's applied state (`redraft.replica.state.splits`) and
can be repeated, so the next leader can continue the split.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Mapping
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from msgspec import Struct, field

from redraft.node.control.divisions import divides_in_place
from redraft.node.runtime.questions import Submit, ask
from redraft.node.runtime.scheduler import defer, sleep, wait_until
from redraft.node.transport.keyspace_messages import SplitAnswer, SplitQuestion
from redraft.replica.state.splits import Action, SplitStep
from redraft.replica.state.stored_reads import INDEX_REQUEST
from redraft.topology.group_changes import SplitDecided
from redraft.topology.slot_migrations import EndMigration
from redraft.topology.slots import format_ranges

if TYPE_CHECKING:
    from redraft.node.control.divisions import Divisions
    from redraft.node.control.topology_client import TopologyClient
    from redraft.node.control.topology_follower import TopologyFollower
    from redraft.node.hosting.checkpoints import Checkpoints
    from redraft.node.peers.heartbeat import Heartbeat
    from redraft.node.peers.peer_links import Links
    from redraft.node.requests.pending_work import PendingWork
    from redraft.node.runtime.context import NodeContext
    from redraft.replica.replica import Replica
    from redraft.topology.records import MigrationRecord

ANSWER_MS: Final = 200.0
"""How long a split waits for the remaining voters once a majority is ready."""
READY_BYTES: Final = 4 << 20
"""The memtable size above which a replica writes a checkpoint before it agrees to a split."""
CHECKPOINTS_MAX: Final = 3
"""The number of checkpoints after which a replica agrees to a split regardless of its memtable's size.

Clients are then evidently writing about as fast as the disk.
"""

log = logging.getLogger("redraft.node")


class _Split(Struct):
    """The state of one split during one term of this node's leadership of the parent group."""

    record: MigrationRecord
    replica: Replica
    term: int
    phase: str = "asking"
    answers: dict[int, bool] = field(default_factory=dict)
    """Maps each voter that has answered to whether it can split its replica in place."""
    is_logged: bool = False


class SplitDriver:
    """Runs a task for each split whose parent this node leads."""

    __slots__ = (
        "_checkpoints", "_client", "_context", "_divisions", "_heartbeat", "_links", "_prepared", "_replicas",
        "_splits", "_submit", "_topology", "_work",
    )  # fmt: skip

    def __init__(
        self,
        context: NodeContext,
        topology: TopologyFollower,
        replicas: Mapping[int, Replica],
        *,
        divisions: Divisions,
        checkpoints: Checkpoints,
        links: Links,
        heartbeat: Heartbeat,
        work: PendingWork,
        submit: Submit,
        client: TopologyClient,
    ) -> None:
        self._context = context
        self._topology = topology
        self._replicas = replicas
        self._divisions = divisions
        self._checkpoints = checkpoints
        self._prepared: dict[int, tuple[int, int, int]] = {}
        """Maps each group to its latest split's id, its durable index, and the checkpoints written so far."""
        self._links = links
        self._heartbeat = heartbeat
        self._work = work
        self._submit = submit
        self._client = client
        self._splits: dict[int, _Split] = {}
        """The splits that this node is driving, keyed by migration id."""

    def follow_topology(self) -> None:
        """Start a task for each new in-place split whose parent group this node leads."""
        for record in self._topology.current.migrations:
            if record.in_place and record.migration_id not in self._splits:
                replica = self._replicas.get(record.source)
                if replica is not None and replica.can_propose:
                    split = self._splits[record.migration_id] = _Split(record, replica, replica.raft.term)
                    self._context.scheduler.spawn(self._run, split, only_while=partial(self._refresh, split))

    def _refresh(self, split: _Split) -> bool:
        """Reload a split's record from the topology, and return whether this node should still drive it."""
        replica, record = split.replica, self._topology.current.migration(split.record.migration_id)
        if record is None or not record.in_place or self._replicas.get(record.source) is not replica:
            return False
        split.record = record
        return replica.can_propose and replica.raft.term == split.term

    def _run(self, split: _Split) -> None:
        """Carry out a split.  The task is canceled when the split leaves the topology."""
        replica, number = split.replica, split.record.migration_id
        defer(partial(self._splits.pop, number))
        while replica.outgoing(number) is None and not replica.has_ended(number):
            self._propose(split, self._choose(split))  # BEGIN has no effect while keys are locked.
        if (outgoing := replica.outgoing(number)) is not None:
            if outgoing.split is None:
                self._client.insist(SplitDecided(number, in_place=False))
            split.phase = "handing over"
            for peer in replica.raft.progress:  # Followers should divide now, not with the next message.
                replica.raft.send_commit_index(peer)
            self._work.stepped(replica)
        self._client.insist(SplitDecided(number, in_place=True), lambda: split.record.accepted)
        if not replica.has_ended(number):
            assert outgoing is not None
            assert outgoing.split is not None, "END follows BEGIN"
            self._await_first_commit(split.record.target)
            # The parent's clients would otherwise wait at END for this node's own division.
            wait_until(lambda: not self._divisions.is_expected(split.record.target))
            self._propose(split, Action.END)
        assert replica.has_ended(number), "the topology follows the parent's log"
        split.phase = "ending"
        self._client.insist(EndMigration(number))

    def _choose(self, split: _Split) -> Action:
        """Poll the voters until the split can either BEGIN in place or must be declined."""
        raft, answers, ready_ms = split.replica.raft, split.answers, math.inf
        while True:
            wait_until(lambda: not self._context.stopping)
            record, groups = split.record, self._topology.records
            founders = set(groups[record.target].initial_voters)
            if record.accepted:  # `redraft recover` kept a replica that had not received BEGIN.
                return Action.BEGIN
            if record.cancelled or not all(answers.values()):
                return Action.DECLINE
            if founders == set(raft.configuration.voters) and raft.is_settled:
                awaited = self._ask_voters(split, founders)
                if (
                    raft.node_id in answers
                    and all(answers.values())
                    and raft.configuration.is_quorum(set(answers))
                ):
                    ready_ms = min(ready_ms, self._context.now_ms())
                    if not awaited or self._context.now_ms() - ready_ms >= ANSWER_MS:
                        return Action.BEGIN
            elif founders != set(groups[record.source].voters):
                return Action.DECLINE
            sleep()

    def _ask_voters(self, split: _Split, voters: set[int]) -> list[int]:
        """Ask the remaining voters whether they can split in place, and return the peers that were asked."""
        group, number, own = split.record.source, split.record.migration_id, self._context.node_id
        if own not in split.answers and (answer := self._answer(group, number)) is not None:
            split.answers[own] = answer
        awaited = sorted(voters.intersection(self._links.by_peer).difference(split.answers))
        for peer in awaited:
            self._links.send(peer, group, SplitQuestion(number))
        return awaited

    def _await_first_commit(self, child: int) -> None:
        """Wait until the new group answers a linearizable read, which needs a committed entry."""
        while not ask(self._submit, child, INDEX_REQUEST, write=False).is_done:
            sleep()

    def _propose(self, split: _Split, action: Action) -> None:
        """Propose a split's BEGIN, END or DECLINE entry, and wait until it is applied."""
        replica, record = split.replica, split.record
        assert replica.raft.term == split.term, "a split is driven within one term"
        if not split.is_logged:
            split.is_logged = True
            how = "by a migration" if action is Action.DECLINE else "in place"
            slots_text = format_ranges(record.slots)
            log.info(
                "group %d: slots %s are moving to group %d %s", record.source, slots_text, record.target, how
            )
        step = SplitStep(action, record.migration_id, record.target, record.slots)
        index = replica.propose_split(self._heartbeat.group_clock_ms(replica), step)
        self._work.stepped(replica)
        wait_until(lambda: replica.applier.applied_index >= index)

    # ---- readiness of the voters ----

    def _answer(self, group: int, migration: int) -> bool | None:
        """Return whether the local replica can split in place, or None if it is not ready to answer.

        Starts a checkpoint if the memtable is large or the checkpoint worker is busy.
        """
        replica = self._replicas.get(group)
        if replica is None or replica.raft.is_uninitialized or self._context.checkpoints_fail:
            return None
        engine = replica.disk
        if engine is None or not engine.copies_by_links:
            return divides_in_place(replica)
        if not replica.is_weighed:
            return None  # The slot sizes are still being measured.
        last, durable_index, count = self._prepared.get(group, (0, 0, 0))
        if last != migration:
            durable_index, count = engine.durable_index, 0
        count += engine.durable_index != durable_index
        if count >= CHECKPOINTS_MAX or (engine.dirty_bytes <= READY_BYTES and self._checkpoints.may_begin()):
            return True
        if not engine.checkpointing:
            # Count this checkpoint now if it won't advance the durable index.
            count += engine.durable_index == replica.applier.applied_index
            self._checkpoints.begin(replica)
        self._prepared[group] = migration, engine.durable_index, count
        return None

    def on_question(self, peer: int, group: int, message: SplitQuestion) -> None:
        """Tell the leader whether the local replica can split in place, or stay silent until it is ready."""
        if (in_place := self._answer(group, message.migration)) is not None:
            self._links.send(peer, group, SplitAnswer(message.migration, in_place))

    def on_answer(self, peer: int, _group: int, message: SplitAnswer) -> None:
        """Record whether a voter can split its replica in place."""
        split = self._splits.get(message.migration)
        if split is not None:
            split.answers[peer] = message.in_place

    def status(self) -> list[dict[str, Any]]:
        """Return the phase of each split, in the format of `SlotMigration.status`."""
        nothing = dict.fromkeys(("attempt", "keys", "keys_to_do", "changed", "bytes", "bytes_per_s"), 0)
        return [
            {"id": number, "phase": split.phase, **nothing, "remaining_s": None}
            for number, split in self._splits.items()
        ]
