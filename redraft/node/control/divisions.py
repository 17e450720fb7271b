"""Makes a new group's replica from this node's replica of the split group (docs/internals/splits.md).

A replica *divides* while its state is between the split's BEGIN and END.  It applies END only afterwards.  An
engine on disk writes a checkpoint, and the worker turns a copy of its store into the child's.  The engine in
memory shares its slots with the child at once.

Always true:

- A child's log holds nothing unless its first state is on disk, or can be made again from the parent's
  snapshot and log.  Until the child has a snapshot, the parent `lends` these: it writes no snapshot, takes
  none, and is not dropped.
- A division never replaces a state: only a node whose log never had an entry of the child divides, or one
  that has lost the child's first state with its process.  Terms and votes stay.
- A node that cannot divide gets the child's snapshot, like any new replica.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Final

from msgspec import Struct, field

from redraft.base.errors import DirectoryError
from redraft.node.hosting.jobs import run_job
from redraft.node.runtime.scheduler import wait_until
from redraft.raft.configuration import Configuration
from redraft.raft.entry import EntryKind
from redraft.raft.log_view import matches_term
from redraft.replica.division import divide, divide_copy, split_point
from redraft.replica.request_batch import decode_split
from redraft.replica.snapshot_conversion import checkpoint_has_weights
from redraft.topology.changes import edit_of
from redraft.topology.records import GROUP_ID

if TYPE_CHECKING:
    from redraft.node.control.topology_follower import TopologyFollower
    from redraft.node.hosting.hosted_replicas import HostedReplicas
    from redraft.node.hosting.replica_loader import ReplicaLoader
    from redraft.node.peers.group_leaders import GroupLeaders
    from redraft.node.requests.pending_work import PendingWork
    from redraft.node.runtime.context import NodeContext
    from redraft.node.runtime.node_log import NodeLog
    from redraft.node.snapshots.snapshot_scheduler import SnapshotScheduler
    from redraft.replica.apply import Applier
    from redraft.replica.replica import Replica
    from redraft.topology.records import Birth, GroupRecord, Topology

RETRY_MS: Final = 2000.0
"""How long after a failure (a full disk) a division is tried again."""
PATIENCE_TIMEOUTS: Final = 5
"""For this number of election timeouts the child's messages wait for a parent that has not come to BEGIN."""

log = logging.getLogger("redraft.node")


class _Division(Struct):
    """A division that this node may have to make."""

    child: int
    birth: Birth
    is_running: bool = False
    retry_ms: float = 0.0
    """Not 0 after a failure."""
    heard_ms: float | None = None
    """When the child's first message came."""
    messages: dict[int, Callable[[], None]] = field(default_factory=dict)
    """By peer: delivers its last message."""


class Divisions:
    """Runs a task for each division when it has become possible."""

    def __init__(
        self,
        context: NodeContext,
        topology: TopologyFollower,
        hosted: HostedReplicas,
        *,
        loader: ReplicaLoader,
        node_log: NodeLog,
        snapshots: SnapshotScheduler,
        leaders: GroupLeaders,
        work: PendingWork,
    ) -> None:
        self._context = context
        self._topology = topology
        self._hosted = hosted
        self._loader = loader
        self._log = node_log
        self._snapshots = snapshots
        self._leaders = leaders
        self._work = work
        self._followed: Topology | None = None
        self._due: set[int] = set()
        """Groups that lacked their first state then; others are looked at again only when they change."""
        self._expected: dict[int, _Division] = {}
        """By child."""
        self._lenders: list[int] = []
        """The parent of each child that has no snapshot yet."""
        hosted.lends, hosted.may_end_split = self.lends, self.may_end

    @property
    def idle(self) -> bool:
        """Whether nothing needs ticks."""
        return not any(map(self._is_coming, self._expected.values()))

    def is_expected(self, child: int) -> bool:
        """Whether this node has yet to divide for a group, can do so, and has not failed at it."""
        self._follow()
        division = self._expected.get(child)
        return division is not None and self._is_coming(division)

    def _is_coming(self, division: _Division) -> bool:
        return division.is_running or (not division.retry_ms and self._is_possible(division))

    def may_end(self, parent: int, child: int) -> bool:
        """Whether a replica may apply a split's END now; if not, it is asked to try again."""
        self._follow()
        is_known = child < self._topology.current.next_group_id
        if is_known and not (self.is_expected(child) or child in self._loader.stateless):
            return True
        self._context.scheduler.call_later(partial(self._apply_again, parent))
        return False

    def _apply_again(self, parent: int) -> None:
        if (replica := self._hosted.replicas.get(parent)) is not None:
            replica.applier.is_waiting = False
            self._work.stepped(replica)

    def lends(self, parent: int) -> bool:
        """Whether a group's snapshot and log must stay here, as another group's state is made from them."""
        if parent in self._lenders:
            return True
        self._follow()
        return any(
            each.birth.parent == parent and (each.is_running or child in self._loader.stateless)
            for child, each in self._expected.items()
        )

    def may_vote_blank(self, child: int) -> bool:
        """Whether a group without a replica here gets a blank one for a vote: it has promised nothing."""
        return self._loader.has_never_followed(child)

    def defers(self, child: int, peer: int, deliver: Callable[[], None]) -> bool:
        """Whether a message for a group without a replica waits for the division; then `deliver` follows."""
        self._follow()
        division, now_ms = self._expected.get(child), self._context.now_ms()
        if division is None:
            return False
        if division.heard_ms is None:
            division.heard_ms = now_ms
        patience_ms = PATIENCE_TIMEOUTS * self._context.config.election_timeout_ms
        is_near = self._is_coming(division) and now_ms - division.heard_ms < patience_ms
        if not (division.is_running or is_near or child in self._loader.stateless):
            return False
        division.messages[peer] = deliver
        return True

    def begin_possible(self) -> None:
        """Begin the divisions that are possible now, and give up those that never will be."""
        self._follow()
        for division in list(self._expected.values()):
            if not division.is_running:
                self._advance(division)

    def _follow(self) -> None:
        """Expect the groups of a new topology that this node may have to make."""
        topology = self._topology.current
        lacks_state = not self._loader.stateless <= self._expected.keys()
        if topology is not self._followed or lacks_state:
            known = () if lacks_state or self._followed is None else self._followed.groups
            self._followed, records = topology, self._topology.records
            self._due.update(each.group_id for each in edit_of(known, topology.groups, GROUP_ID).written)
            looked_at, self._due = sorted(self._due), set()
            for group in looked_at:
                record = records.get(group)
                if record is not None and record.birth is not None and self._is_due(record):
                    self._due.add(group)
                    self._expected.setdefault(group, _Division(group, record.birth))

    def _is_due(self, record: GroupRecord) -> bool:
        """Whether this node should have the first state of a group that a split makes."""
        group = record.group_id
        if group in self._loader.stateless:
            return True
        return self._loader.has_never_followed(group) and self._topology.may_host(group)

    def _advance(self, division: _Division) -> None:
        record = self._topology.records.get(division.child)
        parent = self._hosted.replicas.get(division.birth.parent)
        if record is None or not self._is_due(record):
            self._end(division)
        elif not self._is_possible(division):
            if division.child in self._loader.stateless:
                self._hosted.give_up_state(division.child)
            self._deliver(division)
        elif parent is None:
            return  # it has yet to be split off itself
        elif split_point(parent.applier, division.birth.migration) is None:
            if division.child in self._loader.stateless:  # the child's log shows that BEGIN is committed
                parent.raft.learn_commit(self._log.group(division.child).first_index - 1)
                self._work.stepped(parent)
        elif self._context.now_ms() >= division.retry_ms and self._is_ready(parent, record):
            self._context.scheduler.spawn(self._divide, division, parent, record)

    def _is_possible(self, division: _Division) -> bool:
        """Whether the parent's replica here can give the state, now or later, and better than a snapshot."""
        child, birth = division.child, division.birth
        parent = self._hosted.replicas.get(birth.parent)
        if parent is None:
            return self.is_expected(birth.parent)
        if parent.raft.is_uninitialized or parent.has_ended(birth.migration):
            return False
        if child not in self._loader.stateless:
            return divides_in_place(parent) or not self._leaders.leader_of(child)
        view, own = self._log.group(child), parent.raft.log
        index = view.first_index - 1
        if (point := split_point(parent.applier, birth.migration)) is not None:
            return point.index == index
        if index <= parent.applier.applied_index or not matches_term(own, index, view.term(index)):
            return False
        (entry,) = own.slice(index, index + 1, 0)
        return entry.kind == EntryKind.SPLIT and decode_split(entry.data).child == child

    def _is_ready(self, parent: Replica, record: GroupRecord) -> bool:
        """Whether nothing is about to replace either state, and a store has BEGIN and the slots' weights."""
        assert record.birth is not None
        if not parent.is_weighed:
            return False
        own = self._context.node_id
        if parent.raft.configuration.sole_voter == own and record.initial_voters != (own,):
            return False  # after `redraft recover`: the topology is about to say the same
        blank = self._hosted.replicas.get(record.group_id)
        if blank is not None:
            self._hosted.before_release(blank)
        if any(self._snapshots.receiver.progress(each) for each in (record.birth.parent, record.group_id)):
            return False
        engine, point = parent.disk, split_point(parent.applier, record.birth.migration)
        assert point is not None
        if engine is not None and not (
            engine.durable_index >= point.index and checkpoint_has_weights(engine.checkpoint or b"")
        ):
            if not engine.checkpointing:
                self._snapshots.checkpoints.begin(parent, partial(self._on_checkpoint, record.group_id))
            return False
        return True

    def _on_checkpoint(self, child: int, is_written: bool) -> None:
        """Divide at once, before other work takes the worker."""
        if is_written and (division := self._expected.get(child)) is not None and not division.is_running:
            self._advance(division)

    def _divide(self, division: _Division, parent: Replica, record: GroupRecord) -> None:
        child, migration = division.child, division.birth.migration
        configuration = Configuration(record.initial_voters)
        edit = partial(divide_copy, migration=migration, group=child, configuration=configuration.encode())
        try:
            self._hosted.forget_blank(child)
            self._loader.delete_state(child)
            job = self._loader.storage.copy_job(division.birth.parent, child, edit)
            if job is None:
                applier, _header = self._loader.storage.open(
                    self._hosted.group(child), self._log.group(child)
                )
                divide(parent.applier, migration, applier)
                self._start(division, parent, applier)
                return
            division.is_running = True
            run_job(self._snapshots.checkpoints.run_next, job)
            division.is_running = False
            if child in self._topology.records and self._is_due(self._topology.records[child]):
                self._start(division, parent, None)
            else:
                self._loader.delete_state(child)
        except (OSError, DirectoryError) as error:
            if not division.retry_ms:
                log.error("group %d could not be split off on this node, will retry: %s", child, error)
            division.is_running, division.retry_ms = False, self._context.now_ms() + RETRY_MS

    def _start(self, division: _Division, parent: Replica, applier: Applier | None) -> None:
        """Run the child, with a state in memory or the one on disk."""
        child, point = division.child, split_point(parent.applier, division.birth.migration)
        assert point is not None
        is_new = child not in self._loader.stateless
        replica = self._loader.open_divided(self._hosted.group(child), applier, point)
        self._hosted.add(replica)
        if applier is not None:
            self._context.scheduler.spawn(self._borrow, replica, division.birth.parent)
        log.info("group %d was split off group %d at entry %d", child, division.birth.parent, point.index)
        if is_new and parent.leads:
            replica.raft.campaign_now(self._context.now_ms())
        self._work.stepped(replica)
        self._end(division)

    def _borrow(self, child: Replica, parent: int) -> None:
        """Keep the parent's snapshot and log until the child has a snapshot of its own."""
        child.borrows = True
        self._lenders.append(parent)
        wait_until(lambda: not self._hosted.has(child) or self._snapshots.durable_index(child))
        child.borrows = False
        self._lenders.remove(parent)

    def _end(self, division: _Division) -> None:
        """The division is done, or not needed any more."""
        del self._expected[division.child]
        self._deliver(division)

    def _deliver(self, division: _Division) -> None:
        messages, division.messages = division.messages, {}
        if division.child in self._topology.records:
            for deliver in messages.values():
                deliver()


def divides_in_place(replica: Replica) -> bool:
    """Whether a replica can divide its state without reading the keys."""
    return replica.is_weighed and (replica.disk is None or replica.disk.copies_by_links)
