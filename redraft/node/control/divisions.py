"""Creates the local replica of a group that is split off from another (docs/internals/splits.md).

The parent's replica *divides* between the split's BEGIN and END entries, and applies END only afterward.  A
disk engine writes a checkpoint, and the worker thread turns a copy of its store into the child's.  The
in-memory engine shares its slots with the child immediately.

Invariants:

- A child's log stays empty unless its first state is on disk or can be recreated from the parent's snapshot
  and log.  Until the child has a snapshot, the parent therefore neither writes nor installs one, and is not
  dropped (`lends`).
- Dividing never overwrites a state.  A node divides only if it has never had an entry of the child, or lost
  the child's first state in a restart.  Terms and votes are kept.
- A node that can't divide gets the child's snapshot, like any new replica.  That includes a node that
  receives a snapshot of the parent from after END.

A voter that can't divide cheaply, because it uses `btree` or doesn't know its slot sizes yet, also prefers
the snapshot.  It divides only if the child has no leader to send one.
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
from redraft.replica.state.splits import Action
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
"""The delay before retrying to create a child's replica after a failure, such as a full disk."""
PATIENCE_TIMEOUTS: Final = 5
"""The number of election timeouts for which a child's messages wait for the parent to reach the split.

After that, the node accepts a snapshot of the child instead.
"""

log = logging.getLogger("redraft.node")


class _Division(Struct):
    """A split for which this node may still have to create the child's replica."""

    child: int
    birth: Birth
    is_running: bool = False
    retry_ms: float = 0.0
    """The earliest time to try again after a failure, or 0 if there has been none."""
    heard_ms: float | None = None
    """When the first message for the child group arrived, or None if none has."""
    messages: dict[int, Callable[[], None]] = field(default_factory=dict)
    """Maps each peer to a callback that delivers its latest deferred message for the child."""


class Divisions:
    """Creates the local replica of each split-off group as soon as the parent's replica is ready."""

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
        """The split-off groups that still lacked a local state at the last check.

        Other groups are checked again only when their records change.
        """
        self._expected: dict[int, _Division] = {}
        """The pending local splits, keyed by the child's group id."""
        self._lenders: list[int] = []
        """The parent group of each split-off replica that has not yet written its own snapshot."""
        self.on_divided: Callable[[Replica, Replica], None] = lambda _parent, _child: None
        """Receives a parent and its child, before the child has applied any entry."""
        hosted.lends, hosted.may_end_split = self.lends, self.may_end

    @property
    def idle(self) -> bool:
        """Whether no local split is running or expected."""
        return not any(map(self._is_coming, self._expected.values()))

    def is_expected(self, child: int) -> bool:
        """Return whether this node still expects to create a child group's replica from its parent's."""
        self._follow()
        division = self._expected.get(child)
        return division is not None and self._is_coming(division)

    def _is_coming(self, division: _Division) -> bool:
        return division.is_running or (not division.retry_ms and self._is_possible(division))

    def may_end(self, parent: int, child: int) -> bool:
        """Return whether the parent may apply a split's END entry now.  If not, schedule another attempt."""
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
        """Return whether a group's snapshot and log must be kept because a child's state depends on them."""
        if parent in self._lenders:
            return True
        self._follow()
        return any(
            each.birth.parent == parent and (each.is_running or child in self._loader.stateless)
            for child, each in self._expected.items()
        )

    def may_vote_blank(self, child: int) -> bool:
        """Return whether this node may create an empty replica of a child group in order to vote.

        That is safe only if the node has never acknowledged an entry of the group.
        """
        return self._loader.has_never_followed(child)

    def defers(self, child: int, peer: int, deliver: Callable[[], None]) -> bool:
        """Return whether a message for a child group must wait for the local split to create its replica.

        If so, `deliver` is called later, unless a newer message from the same peer replaces it.
        """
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
        """Start the local splits that can run now, and abandon those that never can."""
        self._follow()
        for division in list(self._expected.values()):
            if not division.is_running:
                self._advance(division)

    def _follow(self) -> None:
        """Scan the topology's changes for split-off groups whose replicas this node may have to create."""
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
        """Return whether this node should host a split-off group but lacks its initial state.

        Only the child's initial voters divide.  The parent's learners and later members don't.
        """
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
                if self._hosted.defers(division.child, 0, self.begin_possible, creates=True):
                    return
                self._hosted.give_up_state(division.child)
            self._deliver(division)
        elif parent is None:
            return  # The parent is itself still waiting to be split off.
        elif split_point(parent.applier, division.birth.migration) is None:
            if division.child in self._loader.stateless:  # The child's log proves that BEGIN is committed.
                parent.raft.learn_commit(self._log.group(division.child).first_index - 1)
                self._work.stepped(parent)
        elif self._context.now_ms() >= division.retry_ms and self._is_ready(parent, record):
            self._context.scheduler.spawn(self._divide, division, parent, record)

    def _is_possible(self, division: _Division) -> bool:
        """Return whether the local parent can eventually supply the child's state, in place of a snapshot."""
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
        if entry.kind != EntryKind.SPLIT:
            return False
        # A child that has lost a snapshot may begin at its parent's END by chance, which proves no commit.
        step = decode_split(entry.data)
        return step.action is Action.BEGIN and step.child == child

    def _is_ready(self, parent: Replica, record: GroupRecord) -> bool:
        """Return whether the parent can be divided now, starting a checkpoint if one is needed first.

        Neither group may be receiving a snapshot, and a disk store must include BEGIN and the slot sizes.
        """
        assert record.birth is not None
        if not parent.is_weighed:
            return False
        own = self._context.node_id
        if parent.raft.configuration.sole_voter == own and record.initial_voters != (own,):
            # After `redraft recover`, wait until the topology also lists this node as the only voter.
            return False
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
        """Continue a split as soon as its checkpoint is written, before other jobs occupy the worker."""
        if is_written and (division := self._expected.get(child)) is not None and not division.is_running:
            self._advance(division)

    def _divide(self, division: _Division, parent: Replica, record: GroupRecord) -> None:
        child, migration = division.child, division.birth.migration
        is_first = self._loader.has_never_followed(child)
        assert is_first or child in self._loader.stateless, "a division never overwrites a state"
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
        """Start the child's replica from the state in `applier`, or from disk if that is None."""
        child, point = division.child, split_point(parent.applier, division.birth.migration)
        assert point is not None
        is_new = child not in self._loader.stateless
        replica = self._loader.open_divided(self._hosted.group(child), applier, point)
        self._hosted.add(replica)
        self.on_divided(parent, replica)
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
        """Forget a finished or unnecessary local split, and deliver the messages that waited for it."""
        del self._expected[division.child]
        self._deliver(division)

    def _deliver(self, division: _Division) -> None:
        messages, division.messages = division.messages, {}
        if division.child in self._topology.records:
            for deliver in messages.values():
                deliver()


def divides_in_place(replica: Replica) -> bool:
    """Return whether a replica can split its state without reading the keys."""
    return replica.is_weighed and (replica.disk is None or replica.disk.copies_by_links)
