"""The replicas that run on a node: each begins, gets another state, and ends here.

A replica that is dropped is marked on disk first: what is left of it must not vote (`raft.membership`), for
it acknowledged entries that it no longer has.  A new replica of that group starts blank, with a snapshot.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping

from redraft.base.errors import CorruptionError, DirectoryError
from redraft.node.hosting.replica_loader import ReplicaLoader
from redraft.node.peers.group_leaders import GroupLeaders
from redraft.node.requests.group_gateway import GroupGateway
from redraft.node.requests.pending_work import PendingWork
from redraft.node.runtime.awake import Awake
from redraft.node.runtime.node_log import NodeLog
from redraft.node.startup.startup_state import NodeMetadata
from redraft.raft.configuration import Configuration
from redraft.replica.apply import Applier
from redraft.replica.crash_guard import CrashGuard
from redraft.replica.replica import Replica
from redraft.replica.witness import Witness
from redraft.topology.cluster_map import Group
from redraft.topology.state import TOPOLOGY_GROUP

log = logging.getLogger("redraft.node")


class HostedReplicas:
    """Keeps a node's `replicas`, by group."""

    def __init__(
        self,
        replicas: dict[int, Replica],
        gateways: Mapping[int, GroupGateway],
        *,
        loader: ReplicaLoader,
        metadata: NodeMetadata,
        node_log: NodeLog,
        leaders: GroupLeaders,
        work: PendingWork,
        awake: Awake,
        witness: Witness,
    ) -> None:
        self.replicas = replicas
        self._gateways = gateways
        self._loader = loader
        self._metadata = metadata
        self._log = node_log
        self._leaders = leaders
        self._awake = awake
        self._work = work
        self._witness = witness
        self._review_incidents()
        self._failure = ""
        self.installed_count = 0
        """How many snapshots took the place of a replica's state."""
        self.before_release: Callable[[Replica], None] = lambda _replica: None
        """Called with a replica whose state is about to be replaced or dropped: let go of it."""
        self.before_log_loss: Callable[[Replica], None] = lambda _replica: None
        """Called too if its log goes with that state."""
        self.is_log_needed: Callable[[Replica], bool] = lambda _replica: False
        """A replica that has moved away is not dropped while this is true."""
        self.topology_installed: Callable[[], None] = lambda: None
        """Called when a snapshot took the place of the topology group's state."""
        self.lends: Callable[[int], bool] = lambda _group: False
        """Whether a group's snapshot and log have to stay as they are (`divisions`)."""
        self.may_end_split: Callable[[int, int], bool] = lambda _parent, _child: True

    def _review_incidents(self) -> None:
        """Forget the incidents whose entries the log on disk no longer has, and add that of the last run."""
        for group, index in list(self._witness.incidents):
            if index < self._log.group(group).first_index:
                del self._witness.incidents[group, index]
        if (last := self._witness.take_last_death()) is not None:
            log.warning("group %d: the last process ended while it applied entry %d", last.group, last.index)

    def has(self, replica: Replica) -> bool:
        """Whether a replica still runs here."""
        return self.replicas.get(replica.group.group_id) is replica

    def group(self, number: int) -> Group:
        """Return a group as the node's map has it."""
        return self._gateways[number].group

    def watch(self, replica: Replica) -> None:
        """Let a replica's state report to the witness, and ask before it deletes slots of a split."""
        guard = replica.applier.guard = CrashGuard(self._witness, replica.group.group_id)
        for index in guard.indexes:
            is_kept = replica.raft.log.first_index <= index <= replica.applier.applied_index
            if is_kept and guard.incident(index).sets_aside:
                # A crash has interrupted the installation of a snapshot.  This node does not know how the
                # entry was applied, so no backup may get it from here.
                replica.raft.log.compact(index)
        replica.applier.may_end_split = lambda child: self.may_end_split(guard.group, child)

    # ---- begin ----

    def enter(self, replica: Replica) -> None:
        """List a replica; at a start that is all, as its gateway is yet to be made."""
        assert replica.group.group_id not in self.replicas
        self.replicas[replica.group.group_id] = replica
        self._awake.add(replica)
        self.watch(replica)

    def add(self, replica: Replica) -> None:
        """A group has a replica here from now on."""
        group = replica.group.group_id
        gateway = self._gateways[group]
        gateway.replica_added(replica)
        self.enter(replica)
        self._leaders.liveness.update_support(group)
        self._work.touch(gateway)

    def open(self, group: Group) -> bool:
        """A group has appeared: run the replica that this node has of it, or that it should begin with.

        False when that failed and is to be tried again: an engine on disk could not make a state.
        """
        number = group.group_id
        if number in self.replicas:
            return True  # its leader was faster
        try:
            replica = self._loader.open(group, first_start=self._loader.is_untouched(number))
        except DirectoryError as error:
            self._log_failure(str(error))
            return False
        self._failure = ""
        if replica is not None:
            self.add(replica)
        return True

    def add_blank(self, group: int) -> Replica | None:
        """A leader writes to a replica that should be here: make a blank one; None when that failed."""
        try:
            replica = self._loader.make_blank(self._gateways[group].group)
        except DirectoryError as error:  # of an engine on disk: the leader will try again
            self._log_failure(str(error))
            return None
        self._failure = ""
        self.add(replica)
        return replica

    def forget_blank(self, group: int) -> None:
        """Remove a group's blank replica, if there is one; its term and vote stay in the log."""
        replica = self.replicas.get(group)
        if replica is not None:
            assert replica.raft.is_uninitialized
            self._remove(replica)

    def give_up_state(self, group: int) -> None:
        """The state before a group's log can't be made again; raises CorruptionError if it has no peers."""
        self._loader.stateless.discard(group)
        error = CorruptionError(
            f"The initial state of group {group} is missing, and so is the state of the group it was split "
            "from."
        )
        try:
            self.add(self._loader.replace_damaged(self.group(group), error))
        except DirectoryError as failure:  # its leader will ask for another blank replica
            self._log_failure(str(failure))

    def _log_failure(self, why: str) -> None:
        """Log why a replica can't be made or dropped now, once until another reason or a success."""
        if why != self._failure:
            log.error("%s", why)
        self._failure = why

    # ---- another state ----

    def install(self, replica: Replica, applier: Applier, configuration: Configuration, term: int) -> bool:
        """Put a snapshot, which is durable, in the place of a replica's state; False if it came too late.

        Raises OSError, with nothing changed, while the disk is full.
        """
        group, index = replica.group.group_id, applier.applied_index
        if not self.has(replica) or not replica.raft.may_restore(index, configuration):
            return False
        self._metadata.clear_dropped(group)  # from now on the replica answers for what it says
        replica.raft.restore(index, term, configuration)
        self.before_release(replica)
        self.before_log_loss(replica)
        replica.applier, replica.opened_log = applier, range(index + 1, index + 1)
        self.watch(replica)
        self.installed_count += 1
        self._gateways[group].state_replaced()
        if group == TOPOLOGY_GROUP:
            self.topology_installed()
        self._work.stepped(replica)
        self._loader.storage.commit_staged(group)
        return True

    def reload(self, replica: Replica) -> None:
        """Replace a replica's state by the same from disk; raises what `ReplicaLoader.reload` does."""
        self.before_release(replica)
        replica.applier = self._loader.reload(replica)
        self.watch(replica)
        self._gateways[replica.group.group_id].state_replaced()
        self._work.stepped(replica)

    # ---- end ----

    def drop(self, replica: Replica, index: int, term: int) -> bool:
        """Drop a replica and delete its state and log, but for its term, its vote and where its log ended.

        The group had settled elsewhere as of the committed entry (index, term); False if a later
        configuration has this replica in it, for this node's topology may be old, or if the disk is full.
        """
        group = replica.group.group_id
        if not replica.raft.may_retire(index, term) or self.lends(group) or self.is_log_needed(replica):
            return False
        try:
            self._metadata.mark_dropped(group)
        except OSError as error:
            self._log_failure(f"group {group} can't be dropped yet: {error.strerror or error}")
            return False
        replica.raft.retire(index, term)
        self._remove(replica)
        try:
            self._loader.delete_state(group)
        except DirectoryError as error:  # the next start removes it: the group is marked as dropped
            self._log_failure(str(error))
        return True

    def group_removed(self, group: int) -> None:
        """A group is gone: remove what there is of it here; marked first, so that no crash revives it.

        Raises OSError, or DirectoryError, while that is impossible; the replica may still be here then.
        """
        if self.lends(group):
            raise DirectoryError(
                f"Group {group} is kept until the groups that were split off it are on disk."
            )
        replica = self.replicas.get(group)
        known = replica is not None or not self._loader.is_untouched(group)
        if known and group not in self._metadata.dropped:
            self._metadata.mark_dropped(group)
        if replica is not None:
            self._remove(replica)
        self._loader.remove_leftovers(group)

    def _remove(self, replica: Replica) -> None:
        group = replica.group.group_id
        gateway = self._gateways[group]
        self.before_release(replica)
        self.before_log_loss(replica)
        self._log.flush()
        del self.replicas[group]
        self._awake.remove(replica)
        self._work.discard_replica(replica, gateway)
        gateway.replica_removed()
        self._leaders.removed(group)
