"""The interface of the consensus core to its driver: one Raft group's replica on one node.

The core does no I/O.  The driver reports messages, time and disk events through method calls, and gets work
from `take_output`.  After any call it must, in this order:

    output = raft.take_output()
    send output.messages; start to sync the log if output.wrote
    once the log is synced: raft.durable(*output.stable); send output.messages_after_sync

It must also:
- apply entries up to `commit_index` when that advances;
- call `tick` when `next_deadline_ms()` has passed;
- with shared heartbeats (`liveness`): pass `leader_contact_ms`, call `quorum_contact` on each heartbeat, and
  report a new (leader, term) to `Liveness` before sending anything else.

The rules are in `follower`, `election`, `replication`, `membership`, `leader_transfer`, `log_handover` and
`read_leases`, the invariants in `state`.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence

from redraft.raft import (
    election,
    follower,
    install_snapshot,
    leader_transfer,
    log_handover,
    membership,
    read_leases,
    replication,
)
from redraft.raft.configuration import Configuration
from redraft.raft.entry import EntryKind
from redraft.raft.messages import (
    AppendEntries,
    AppendReply,
    InstallSnapshot,
    InstallSnapshotReply,
    LeaseGrant,
    LeaseRequest,
    OfferEntries,
    RaftMessage,
    Received,
    ReleaseLease,
    RequestEntries,
    RequestVote,
    RevokeLease,
    TimeoutNow,
    VoteReply,
)
from redraft.raft.options import RaftOptions
from redraft.raft.progress import ProgressState
from redraft.raft.state import FOLLOWER, LEADER, NEVER_MS, Output, Role, State

_CONFIGURATION = EntryKind.CONFIGURATION

__all__ = ["FOLLOWER", "LEADER", "NEVER_MS", "Output", "Raft", "RaftOptions", "Role"]


class Raft(State):
    """The consensus core of one replica.  Its state may be read freely; only these methods change it."""

    __slots__ = ()

    @property
    def last_index(self) -> int:
        """The index of the last entry in the log, whether or not it is durable."""
        return self.log.last_index

    def campaign_early(self, now_ms: float) -> None:
        """Campaign without waiting for the election timeout, if no leader can be relying on that wait.

        This applies to a sole voter, and to a replica that is still in term 0.
        """
        self.now_ms = now_ms
        election.campaign_early(self, now_ms)

    def propose(self, kind: int, data: bytes) -> int:
        """Append an entry and return its index.  The node must lead and not be transferring leadership."""
        assert self.role is LEADER
        assert not self.transferring_to
        assert kind != _CONFIGURATION
        return self.append_entry(kind, data)

    def defer(self, spare: Collection[int]) -> None:
        """Delay sending new entries to the `spare` followers, which the quorum does not need.

        Call this after `propose`.  The log must retain the entries from `deferred_index` onward until
        `self.spare` is empty again.
        """
        replication.defer(self, spare)

    def send_deferred(self) -> None:
        """Send deferred entries to their followers now instead of on the next tick."""
        if self.spare:
            replication.send_deferred(self)

    @property
    def may_change(self) -> bool:
        """Whether this node is the leader and is free to start a membership change."""
        return membership.may_change(self)

    def change(self, voters: Sequence[int], learners: Sequence[int] = ()) -> int:
        """Start a membership change, and return the index of its first entry.

        New voters must be learners that pass `may_promote`.  The change is complete once `is_settled` is true
        for a configuration at or after that index; until then, another leader may undo it.  Changing learners
        takes one entry.  Changing voters takes two, because it goes through a joint configuration (Raft §6).
        """
        assert self.may_change
        return membership.change(self, tuple(voters), tuple(learners))

    def may_promote(self, node_id: int) -> bool:
        """Return whether a learner is initialized, so the leader may promote it even if its log lags."""
        return membership.may_promote(self, node_id)

    @property
    def is_removed(self) -> bool:
        """Whether a committed configuration excludes this node; its replica may be deleted after `retire`."""
        return membership.is_removed(self)

    def may_retire(self, index: int = 0, term: int = 0) -> bool:
        """Return whether `retire` would succeed, without changing anything."""
        return install_snapshot.may_retire(self, index, term)

    def retire(self, index: int = 0, term: int = 0) -> bool:
        """Empty the log of a removed replica before it is deleted.  Term, vote and position are kept.

        A node that was down may not know that it was removed.  Then the group's leader tells it (index,
        term), a committed entry as of which the configuration excludes this node.  Returns False if the node
        may be a member again.  Once this is durable, the rest of the replica may be deleted.
        """
        return install_snapshot.retire(self, index, term)

    def step(self, sender: int, message: RaftMessage, now_ms: float) -> None:
        """Handle a Raft message.  Stale messages are harmless (figure 2, "All Servers").

        Requests from non-members are handled too, because this replica may not yet have the configuration
        that added them (thesis §4.2.2).  Replies from non-members are ignored, so that a removed node cannot
        disrupt the group.
        """
        self.now_ms = now_ms
        if type(message) is AppendReply:
            if message.term > self.term:
                self.learn_term(sender, message.term, now_ms)
            elif message.term == self.term and sender in self.progress:
                replication.on_append_reply(self, sender, message)
        elif type(message) is AppendEntries:
            if message.term < self.term:
                follower.reject_stale_term(self, sender)
            else:
                follower.on_append_entries(self, sender, message, now_ms)
        elif isinstance(message, RequestVote):
            election.on_request_vote(self, sender, message, now_ms)
        elif isinstance(message, VoteReply):
            election.on_vote_reply(self, sender, message, now_ms)
        elif isinstance(message, TimeoutNow):
            election.on_timeout_now(self, message, now_ms)
        elif type(message) is OfferEntries:
            log_handover.on_offer(self, sender, message, now_ms)
        elif type(message) is RequestEntries:
            log_handover.offer(self, sender, message.hint_index, message.hint_term)
        elif message.term == self.term:
            self._step_lease(sender, message)

    def _step_lease(self, sender: int, message: RaftMessage) -> None:
        if type(message) is Received:
            if sender in self.grants:
                read_leases.on_received(self, sender, message.index)
                replication.advance_commit(self)
        elif type(message) is LeaseGrant:
            read_leases.on_grant(self, sender, message)
        elif type(message) is RevokeLease:
            read_leases.release(self)
        else:
            assert type(message) is ReleaseLease
            if read_leases.on_release(self, sender):
                replication.on_leases_ended(self)

    def offer_lease(
        self, sender: int, message: LeaseRequest, until_ms: float, clock_ms: int, now_ms: float
    ) -> None:
        """Answer a request for a read lease, given the end of the leader's own and the group's time."""
        self.now_ms = now_ms
        if sender in self.spare:
            self.send_deferred()
        read_leases.on_request(self, sender, message, until_ms, clock_ms)

    def request_lease(self, now_ms: float) -> None:
        """Ask for a read lease.  The node must follow a leader."""
        self.now_ms = now_ms
        read_leases.request(self)

    def release_lease(self) -> None:
        """Give up the read lease, and any that is on its way."""
        read_leases.release(self)

    def lease_end_ms(self, drift: float) -> float:
        """Return until when this follower has all committed entries, given the drift of the clocks."""
        return read_leases.end_ms(self, drift)

    def on_install_snapshot(self, sender: int, message: InstallSnapshot, now_ms: float) -> bool:
        """Return True if the driver should store and answer a snapshot chunk, False if the core replied.

        Once the snapshot is complete and durable, call `restore`, then send InstallSnapshotReply with `done`.
        """
        self.now_ms = now_ms
        return install_snapshot.on_install_snapshot(self, sender, message, now_ms)

    def takes_snapshot(self, message: InstallSnapshot) -> bool:
        """Return whether the driver should store a snapshot from a node that doesn't claim to lead."""
        return install_snapshot.takes_snapshot(self, message)

    def may_discard(self, message: InstallSnapshot) -> bool:
        """Return whether the driver may delete the replica's state, but not its log, to store a snapshot."""
        return install_snapshot.may_discard(self, message)

    def on_install_snapshot_reply(self, sender: int, message: InstallSnapshotReply, now_ms: float) -> bool:
        """Return whether the driver should keep sending its snapshot to the follower that replied.

        If the reply says `done`, the driver must call `snapshot_finished`.
        """
        self.now_ms = now_ms
        progress = self.progress.get(sender)
        needs_snapshot = progress is not None and progress.state is ProgressState.SNAPSHOT
        return needs_snapshot and message.term == self.term

    def may_restore(self, index: int, configuration: Configuration) -> bool:
        """Return whether `restore` would accept a snapshot, without changing anything."""
        return install_snapshot.may_restore(self, index, configuration)

    def restore(self, index: int, term: int, configuration: Configuration) -> bool:
        """Replace the log up to (index, term) with a received snapshot that is already durable.

        If this returns True, the driver must load the snapshot before it applies further entries.  False
        means that the log has caught up in the meantime, and nothing was changed.
        """
        return install_snapshot.restore(self, index, term, configuration)

    def stall(self, index: int, *, wants_snapshot: bool) -> None:
        """Record that the driver cannot apply the committed entry at `index`, or clear the stall with 0.

        With `wants_snapshot`, a follower requests a snapshot from its leader, which must have applied the
        entry.  The follower keeps its log and its vote in the meantime.
        """
        self.stalled_index, self.wants_snapshot = index, wants_snapshot and self.role is FOLLOWER
        if self.wants_snapshot:
            follower.reject_uninitialized(self, self.leader_id)

    def tick(self, now_ms: float) -> None:
        """Run the timers that have expired.  An early or late call is harmless."""
        self.now_ms = now_ms
        if self.role is LEADER:
            replication.tick_leader(self, now_ms)
        else:
            election.tick_election(self, now_ms)

    def next_deadline_ms(self) -> float:
        """Return when `tick` next has work to do.  Any change of state invalidates the result."""
        if self.role is not LEADER:
            return self.deadline_ms
        return replication.leader_deadline_ms(self)

    def durable(self, index: int, term: int, saved_term: int) -> bool:
        """Report that an `Output.stable` is durable, so that a leader or candidate can count itself.

        Returns False if this creates no new work for the driver.
        """
        if self.role is LEADER:
            commit_index = self.commit_index
            replication.on_durable(self, index, term)
            return self.commit_index > commit_index
        if self.role is Role.CANDIDATE:
            election.on_durable(self, saved_term)
            return True
        return False

    def leader_heard(self, heard_ms: float) -> None:
        """Record that a heartbeat from this group's leader arrived at `heard_ms`."""
        if self.role is FOLLOWER and self.leader_id:
            self.hear_leader(heard_ms)

    def leader_claimed(self, peer: int, term: int, now_ms: float) -> None:
        """Follow a connected peer that claims to lead in `term`, unless a leader is already known.

        A term has only one leader, so the claim is as good as an empty append.  Without this, a replica that
        may not campaign would never rediscover an idle leader.  A `peer` of 0 is ignored.
        """
        if peer and term == self.term and self.role is FOLLOWER and not self.leader_id:
            self.now_ms = now_ms
            follower.follow(self, peer, term, now_ms)

    def campaign_now(self, now_ms: float) -> None:
        """Make a leaderless follower campaign on the next tick, for example in a new group."""
        if self.role is FOLLOWER and not self.leader_id:
            self.deadline_ms = now_ms

    def log_was_written(self) -> None:
        """Make the next output request a sync of what the driver logged before it created the core."""
        self.wrote = True

    def learn_commit(self, index: int) -> None:
        """Advance the commit index to a local entry that the driver knows to be committed."""
        assert index <= self.log.last_index
        self.commit_index = max(self.commit_index, index)

    def leader_lost(self, now_ms: float) -> None:
        """Handle the loss of the connection to the leader's node."""
        self.now_ms = now_ms
        election.on_leader_lost(self, now_ms)

    def quorum_contact(self, contact_ms: float, now_ms: float) -> None:
        """Run CheckQuorum, given that a quorum answered the heartbeat sent at `contact_ms`."""
        self.now_ms = now_ms
        election.check_quorum(self, contact_ms, now_ms)

    def take_lost_index(self, peer: int) -> int:
        """Return an acknowledged entry that a follower was found to lack since the last call, or 0."""
        if (progress := self.progress.get(peer)) is None:
            return 0
        index, progress.lost_index = progress.lost_index, 0
        return index

    def peer_reset(self, peer: int) -> None:
        """Restart replication to a peer that has reconnected."""
        if self.role is LEADER and peer in self.progress:
            replication.on_peer_reset(self, peer)

    def peer_lost(self, peer: int) -> None:
        """Pause replication to a disconnected peer until it reconnects."""
        if self.role is LEADER and peer in self.progress:
            replication.on_peer_lost(self, peer)

    def snapshot_finished(self, peer: int, index: int) -> None:
        """Report that a peer installed a snapshot up to `index`, or with 0 that the transfer failed.

        Wait a while before reporting a failure, because the peer may reappear in `Output.needs_snapshot`
        immediately.
        """
        if self.role is LEADER and peer in self.progress:
            replication.on_snapshot_finished(self, peer, index)

    def probe_snapshot(self, peer: int) -> None:
        """Ask a peer that gets its snapshot from another node whether it still needs one."""
        self.snapshot_finished(peer, self.log.last_index)

    def transfer(self, target: int, now_ms: float) -> None:
        """Transfer leadership to a voter.  `transferring_to` is reset to 0 if that fails or times out."""
        assert self.role is LEADER
        self.now_ms = now_ms
        self.send_deferred()
        leader_transfer.begin_transfer(self, target, now_ms)

    def send_commit_index(self, peer: int) -> None:
        """Send commit_index to a follower now instead of with the next append or tick."""
        if self.role is LEADER and peer in self.progress:
            replication.send_commit_index(self, peer)

    def take_output(self) -> Output | None:
        """Return the work that has accumulated for the driver since the last call, or None."""
        if self.replicate_due:
            replication.replicate(self)
        if not (self.wrote or self.messages or self.messages_after_sync or self.needs_snapshot):
            return None
        last_index = self.log.last_index
        output = Output(
            self.messages,
            self.messages_after_sync,
            self.wrote,
            (last_index, self.log.term(last_index), self.term),
            self.needs_snapshot,
        )
        self.messages = []
        self.messages_after_sync = []
        self.needs_snapshot = []
        self.wrote = False
        return output
