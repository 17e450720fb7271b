"""Carries out the splits in place of the groups that a node leads (docs/internals/splits.md).

    ask       can the voters divide their states?  If one cannot, or the split was cancelled: DECLINE.
              An engine on disk first writes a large memtable, for which the new group would wait otherwise
    BEGIN     each replica divides (`redraft.node.control.divisions`), and the new group elects a leader
    publish   the topology gives the slots to the new group, or turns the split into a migration
    END       once the new group has answered a read, a majority of its voters has the keys

No progress is stored.  Each step follows from the parent's applied state (`redraft.replica.state.splits`) and
may be repeated, so the next leader goes on from there.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any, Final

from msgspec import Struct, field

from redraft.commands.semantics import RELEASE_0_3
from redraft.node.control.divisions import divides_in_place
from redraft.node.transport.keyspace_messages import SplitAnswer, SplitQuestion
from redraft.replica.request import Request
from redraft.replica.state.splits import Action, SplitStep, is_over, outgoing_of
from redraft.replica.state.stored_reads import INDEX_REQUEST
from redraft.storage.engine.interface import is_durable
from redraft.topology.group_changes import SplitDecided
from redraft.topology.slot_migrations import EndMigration
from redraft.topology.slots import format_ranges, slots_in

if TYPE_CHECKING:
    from redraft.node.control.divisions import Divisions
    from redraft.node.control.topology_client import TopologyClient
    from redraft.node.control.topology_follower import TopologyFollower
    from redraft.node.peers.heartbeat import Heartbeat
    from redraft.node.peers.peer_links import Links
    from redraft.node.requests.pending_work import PendingWork
    from redraft.node.runtime.context import NodeContext
    from redraft.node.storage.checkpoints import Checkpoints
    from redraft.replica.replica import Replica
    from redraft.topology.records import MigrationRecord

ANSWER_MS: Final = 200.0
"""How long the answers of a minority are waited for."""
ASK_MS: Final = 50.0
"""How often the question is repeated."""
READY_BYTES: Final = 4 << 20
"""A replica with more in its memtable writes a checkpoint before it answers."""
CHECKPOINTS_MAX: Final = 3
"""After so many it answers anyway: clients write about as fast as its disk."""

log = logging.getLogger("redraft.node")


class _ChildRead(Request):
    """A linearizable read: its answer shows that the group has committed an entry."""

    __slots__ = ("_then",)
    reroutes = False

    def __init__(self, group: int, then: Callable[[bool], None]) -> None:
        super().__init__(group, INDEX_REQUEST, 1, 2, write=False)
        self._then = then

    def complete(self, replies: list[bytes]) -> None:
        """See `Request.complete`."""
        self._then(replies[0].startswith(b"$"))


class _Split(Struct):
    """What this node has learned of one split, while it leads the parent in one term."""

    replica: Replica
    term: int
    phase: str = "asking"
    asked_ms: float = -math.inf
    ready_ms: float = math.inf
    """Since when a majority is ready."""
    answers: dict[int, bool] = field(default_factory=dict)
    proposed_index: int = 0
    announced_index: int = 0
    is_reading: bool = False
    child_has_committed: bool = False

    def child_answered(self, has_committed: bool) -> None:
        self.is_reading, self.child_has_committed = False, has_committed


class SplitDriver:
    """One node's."""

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
        submit: Callable[[Request], None],
        client: TopologyClient,
    ) -> None:
        self._context = context
        self._topology = topology
        self._replicas = replicas
        self._divisions = divisions
        self._checkpoints = checkpoints
        self._prepared: dict[int, tuple[int, int, int]] = {}
        """By group: its last split, the entry of its last checkpoint, and how many it has written for it."""
        self._links = links
        self._heartbeat = heartbeat
        self._work = work
        self._submit = submit
        self._client = client
        self._splits: dict[int, _Split] = {}
        """By the id of the migration's record."""

    @property
    def idle(self) -> bool:
        """Whether no group that this node leads is being split."""
        return not self._splits

    def tick(self, now_ms: float) -> None:
        """Take the next step of each split."""
        before, self._splits = self._splits, {}
        for record in self._topology.current.migrations:
            replica = self._replicas.get(record.source) if record.in_place else None
            if replica is None or not replica.can_propose or self._context.semantics < RELEASE_0_3:
                continue
            split = before.get(record.migration_id)
            if split is None or split.replica is not replica or split.term != replica.raft.term:
                split = _Split(replica, replica.raft.term)
            self._splits[record.migration_id] = split
            if split.proposed_index <= replica.applier.applied_index:
                self._advance(split, record, now_ms)

    def _advance(self, split: _Split, record: MigrationRecord, now_ms: float) -> None:
        keyspace, number = split.replica.applier.keyspace, record.migration_id
        outgoing = outgoing_of(keyspace, number)
        if is_over(keyspace, number):
            split.phase = "ending"
            self._client.put(EndMigration(number) if record.accepted else SplitDecided(number, in_place=True))
        elif outgoing is None:
            action = self._choose(split, record, now_ms)
            if action is not None and not self._context.stopping:
                self._propose(split, record, action)
        elif outgoing.split is None:
            self._client.put(SplitDecided(number, in_place=False))
        else:
            split.phase = "handing over"
            self._announce(split, outgoing.index)
            if not record.accepted:
                self._client.put(SplitDecided(number, in_place=True))
            self._end_if_safe(split, record)

    def _choose(self, split: _Split, record: MigrationRecord, now_ms: float) -> Action | None:
        """Return how a split begins; None if it has to wait."""
        raft, records = split.replica.raft, self._topology.records
        founders = set(records[record.target].initial_voters)
        if record.accepted:  # `redraft recover` has taken a replica that had not got BEGIN
            return Action.BEGIN
        if record.cancelled:
            return Action.DECLINE
        if founders != set(raft.configuration.voters) or not raft.is_settled:
            return None if founders == set(records[record.source].voters) else Action.DECLINE
        answers = split.answers
        if (
            raft.node_id not in answers
            and (own := self._answer(record.source, record.migration_id)) is not None
        ):
            answers[raft.node_id] = own
        if not all(answers.values()):
            return Action.DECLINE
        awaited = sorted(founders.intersection(self._links.by_peer).difference(answers))
        if now_ms - split.asked_ms >= ASK_MS:
            split.asked_ms = now_ms
            for peer in awaited:
                self._links.send(peer, record.source, SplitQuestion(record.migration_id))
        if raft.node_id not in answers or not raft.configuration.is_quorum(set(answers)):
            return None
        split.ready_ms = min(split.ready_ms, now_ms)
        return Action.BEGIN if not awaited or now_ms - split.ready_ms >= ANSWER_MS else None

    def _announce(self, split: _Split, index: int) -> None:
        """Let the followers apply BEGIN now, and not with the next message."""
        if split.announced_index < index:
            split.announced_index, raft = index, split.replica.raft
            for peer in raft.progress:
                raft.send_commit_index(peer)
            self._work.stepped(split.replica)

    def _end_if_safe(self, split: _Split, record: MigrationRecord) -> None:
        if not split.child_has_committed:
            if not split.is_reading:
                split.is_reading = True
                self._submit(_ChildRead(record.target, split.child_answered))
        elif not self._divisions.is_expected(record.target):  # or the parent's clients would wait for it
            self._propose(split, record, Action.END)

    def _propose(self, split: _Split, record: MigrationRecord, action: Action) -> None:
        replica, keyspace = split.replica, split.replica.applier.keyspace
        counts: tuple[int, ...] = ()
        if action is Action.END and keyspace.weights.known:
            slots = slots_in(record.slots)
            counts = (keyspace.count(slots), *keyspace.weights.of(slots))
        if not split.proposed_index:
            how = "by a migration" if action is Action.DECLINE else "in place"
            slots_text = format_ranges(record.slots)
            log.info(
                "group %d: slots %s are moving to group %d %s", record.source, slots_text, record.target, how
            )
        step = SplitStep(action, record.migration_id, record.target, record.slots, counts)
        split.proposed_index = replica.propose_split(self._heartbeat.group_clock_ms(replica), step)
        self._work.stepped(replica)

    # ---- the question ----

    def _answer(self, group: int, migration: int) -> bool | None:
        """Whether this node's replica can divide in place; None while it is not ready for that."""
        replica = self._replicas.get(group)
        if replica is None or replica.raft.is_uninitialized or self._context.checkpoints_fail:
            return None
        engine = replica.applier.keyspace.engine
        if not (is_durable(engine) and engine.copies_by_links):
            return divides_in_place(replica)
        if not replica.applier.keyspace.weights.known:
            return None  # until the weigher has read the keys
        last, durable_index, count = self._prepared.get(group, (0, 0, 0))
        if last != migration:
            durable_index, count = engine.durable_index, 0
        count += engine.durable_index != durable_index
        self._prepared[group] = migration, engine.durable_index, count
        if count >= CHECKPOINTS_MAX or (engine.dirty_bytes <= READY_BYTES and not engine.checkpointing):
            return True
        if not engine.checkpointing:
            self._checkpoints.begin(replica)
        return None

    def on_question(self, peer: int, group: int, message: SplitQuestion) -> None:
        """The group's leader is about to split it."""
        if (in_place := self._answer(group, message.migration)) is not None:
            self._links.send(peer, group, SplitAnswer(message.migration, in_place))

    def on_answer(self, peer: int, _group: int, message: SplitAnswer) -> None:
        """A voter answers."""
        split = self._splits.get(message.migration)
        if split is not None:
            split.answers[peer] = message.in_place

    def status(self) -> list[dict[str, Any]]:
        """Return how far each split is, as `SlotMigration.status` does."""
        nothing = dict.fromkeys(("attempt", "keys", "keys_to_do", "changed", "bytes", "bytes_per_s"), 0)
        return [
            {"id": number, "phase": split.phase, **nothing, "remaining_s": None}
            for number, split in self._splits.items()
        ]
