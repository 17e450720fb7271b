"""The state of one replica (Raft figure 2), and the transitions that all roles share.

The rules of each role are functions over this state, in `follower`, `election`, `replication`, `membership`
and `leader_transfer`.

Invariants:
- `term` and `commit_index` never decrease.
- A term or vote is saved before a message that mentions it is queued.  If the message needs it durable, it is
  queued with `send_after_sync`.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable, Collection
from enum import IntEnum
from operator import itemgetter

import msgspec

from redraft.base.rare_states import reached
from redraft.raft.configuration import Configuration
from redraft.raft.entry import Entry, HardState
from redraft.raft.log_view import LogView
from redraft.raft.messages import LeaseGrant, RaftMessage
from redraft.raft.options import RaftOptions
from redraft.raft.progress import Progress

NEVER_MS = float("-inf")


class Role(IntEnum):
    """The role of a replica.  To other nodes a pre-candidate is still a follower (thesis §9.6)."""

    FOLLOWER = 0
    PRE_CANDIDATE = 1
    CANDIDATE = 2
    LEADER = 3


FOLLOWER, LEADER = Role.FOLLOWER, Role.LEADER
"""Aliases for the hot path, because an enum member takes several times as long to look up as a global."""


class Output(msgspec.Struct, frozen=True, gc=False):
    """The I/O that the Raft core asks its driver to perform, in the order of the fields."""

    messages: list[tuple[int, RaftMessage]]
    """The (receiver, message) pairs to send immediately."""
    messages_after_sync: list[tuple[int, RaftMessage]]
    """The (receiver, message) pairs to send, in order, once all log writes so far are durable."""
    wrote: bool
    """Whether the log was written and has to be synced."""
    stable: tuple[int, int, int]
    """The (last index, its term, saved term) to pass to `Raft.durable` once the log is synced."""
    needs_snapshot: list[int]
    """The followers that need a snapshot up to their `Progress.snapshot_index` or later.

    The driver should send its newest snapshot, and may have to create one first, once that index is applied.
    A follower that is listed again needs a newer one than before.  Stop sending when the follower's progress
    leaves the state SNAPSHOT.  Resume or restart when it reconnects.  Report the result with
    `Raft.snapshot_finished`.
    """


class Grant(msgspec.Struct, gc=False):
    """A read lease that a leader has given to a follower."""

    until_ms: float
    index: int
    """The last entry that may be committed: the holder has it, or won't read without it."""
    is_revoked: bool = False
    awaited_ms: float = float("inf")
    """The time since which a commit has waited for the holder's next report, or infinity."""


class Offer(msgspec.Struct, gc=False):
    """A read lease that a follower gets once it has the entry at `index`."""

    message: LeaseGrant
    until_ms: float
    index: int


def read_configuration(log: LogView, index: int) -> Configuration:
    (entry,) = log.slice(index, index + 1, 0)
    return Configuration.decode(entry.data)


class State:
    """Raft's state (figure 2), timers and outgoing messages.  Only the raft package changes it."""

    __slots__ = (
        "commit_index",
        "committed_in_term",
        "configuration",
        "configuration_pending",
        "configurations",
        "deadline_ms",
        "deferred_bytes",
        "deferred_index",
        "grants",
        "heard_ms",
        "is_uninitialized",
        "leader_contact_ms",
        "leader_id",
        "lease",
        "lease_accepted_from_ms",
        "lease_asked_ms",
        "log",
        "may_vote_from_ms",
        "messages",
        "messages_after_sync",
        "needs_snapshot",
        "node_id",
        "now_ms",
        "offers",
        "options",
        "own_match_index",
        "progress",
        "quorum_contact_ms",
        "random",
        "replicate_due",
        "role",
        "spare",
        "stalled_index",
        "term",
        "term_start_index",
        "timeline_seed",
        "timeout_ms",
        "transfer_deadline_ms",
        "transferred_in_term",
        "transferring_to",
        "unsent_bytes",
        "unsent_entries",
        "voted_for",
        "votes",
        "votes_uninitialized",
        "wants_snapshot",
        "wrote",
    )

    def __init__(
        self,
        *,
        node_id: int,
        configuration: Configuration,
        log: LogView,
        options: RaftOptions,
        random: Callable[[], float],
        now_ms: float,
        applied_index: int = 0,
        may_vote_from_ms: float = NEVER_MS,
        leader_contact_ms: Callable[[int, int], float] | None = None,
        timeline_seed: Callable[[], bytes] = bytes,
    ) -> None:
        """Start from the `configuration` as of `applied_index`, and read later ones from the log."""
        assert configuration.is_valid
        self.node_id = node_id
        self.log = log
        self.is_uninitialized = False
        """Whether this replica has no state, and waits for a snapshot.  Its `configuration` is empty."""
        self.votes_uninitialized = False
        """Whether the replica may vote while uninitialized, because its log has all that it acknowledged."""
        self.stalled_index = 0
        """The index of a committed entry that the driver cannot apply, or 0.

        A snapshot that covers this entry is accepted even if the log is ahead of it.
        """
        self.wants_snapshot = False
        """Whether the replica rejects its leader's appends until a snapshot covers the stalled entry."""
        self.configurations: list[tuple[int, Configuration]] = []
        """The known (index, configuration) pairs in log order, starting from the snapshot or bootstrap."""
        self.configuration = configuration
        """The newest configuration, which takes effect even before it is committed (Raft §6)."""
        later = [(i, read_configuration(log, i)) for i in log.configurations() if i > applied_index]
        self.set_configurations(applied_index, configuration, later)
        self.options = options
        self.random = random
        self.timeline_seed = timeline_seed
        """Returns random bytes for a leader's first entry.  Without any, that entry is a NOOP."""
        self.leader_contact_ms = leader_contact_ms
        self.now_ms = now_ms

        self.role = Role.FOLLOWER
        self.term, self.voted_for = log.hard_state
        self.leader_id = 0
        self.commit_index = max(applied_index, log.first_index - 1)
        assert self.commit_index <= log.last_index, (
            "an applied entry is neither in the log nor in its snapshot"
        )
        assert applied_index >= log.first_index - 1 or self.is_uninitialized, (
            "the log starts after the last entry of the snapshot"
        )

        # ---- a follower's election timer ----
        self.may_vote_from_ms = may_vote_from_ms
        self.heard_ms = NEVER_MS
        self.timeout_ms = 0.0
        self.deadline_ms = 0.0
        self.restart_timer(now_ms)

        # ---- a follower's read lease ----
        self.lease: LeaseGrant | None = None
        self.lease_accepted_from_ms = self.lease_asked_ms = now_ms
        """The times of the first request for a lease that is not released, and of the last."""

        # ---- candidate ----
        self.votes: dict[int, bool] = {}

        # ---- leader ----
        self.progress: dict[int, Progress] = {}
        self.own_match_index = 0
        self.term_start_index = 0
        self.committed_in_term = False
        self.quorum_contact_ms = NEVER_MS
        self.transferring_to = 0
        self.transfer_deadline_ms = 0.0
        self.transferred_in_term = False
        self.configuration_pending = False
        self.unsent_entries: list[Entry] = []
        self.unsent_bytes = 0
        self.replicate_due = False
        self.spare: Collection[int] = ()
        """The followers from which entries are held back, starting at `deferred_index`."""
        self.deferred_index = 0
        self.deferred_bytes = 0
        self.grants: dict[int, Grant] = {}
        self.offers: dict[int, Offer] = {}

        # ---- pending output ----
        self.messages: list[tuple[int, RaftMessage]] = []
        self.messages_after_sync: list[tuple[int, RaftMessage]] = []
        self.needs_snapshot: list[int] = []
        self.wrote = False

    @property
    def configuration_index(self) -> int:
        """The index of the entry, or of the snapshot, that contains `configuration`."""
        return self.configurations[-1][0]

    def set_configurations(
        self, index: int, configuration: Configuration, later: list[tuple[int, Configuration]]
    ) -> None:
        """Reset the known configurations to a snapshot's at `index`, plus the `later` ones in the log."""
        self.configurations = [(index, configuration), *later]
        self.is_uninitialized = not configuration.voters
        self.configuration = configuration if self.is_uninitialized else self.configurations[-1][1]

    @property
    def abstains(self) -> bool:
        """Whether the replica grants no votes, because it may have lost entries that it acknowledged."""
        return self.is_uninitialized and not self.votes_uninitialized

    @property
    def is_settled(self) -> bool:
        """Whether `configuration` is committed and no change is in progress, as far as this node knows."""
        return self.configuration_index <= self.commit_index and not self.configuration.is_joint

    def configuration_at(self, index: int) -> Configuration:
        """Return the configuration in force at `index`, which must be at least first_index - 1."""
        found = bisect_right(self.configurations, index, key=itemgetter(0))
        return self.configurations[max(found - 1, 0)][1]

    def durable_index(self, voter: int) -> int:
        """Return the last index at which a voter's log is known to be durable and match the leader's."""
        if voter == self.node_id:
            return self.own_match_index
        progress = self.progress[voter]
        match_index = progress.match_index
        # An acknowledgement from an earlier membership may refer to a log that has since been deleted.
        return match_index if match_index >= progress.joined_index else 0

    def send(self, to: int, message: RaftMessage) -> None:
        """Queue a message that need not wait for the log to be synced."""
        self.messages.append((to, message))

    def send_after_sync(self, to: int, message: RaftMessage) -> None:
        """Queue a message to be sent once everything written so far is durable."""
        self.messages_after_sync.append((to, message))

    def append_entry(self, kind: int, data: bytes) -> int:
        """Append an entry to the leader's log, to be sent with the next output, and return its index.

        A leader never deletes or overwrites entries of its log ("Leader Append-Only", figure 3).
        """
        index = self.log.last_index + 1
        entry = Entry(self.term, index, kind, data)
        self.log.append((entry,))
        self.wrote = True
        self.unsent_entries.append(entry)
        self.unsent_bytes += len(data)
        self.replicate_due = True
        return index

    def save(self, term: int, voted_for: int) -> None:
        """Save term and vote.  A node votes once per term (Raft §5.2)."""
        assert term > self.term or (term == self.term and self.voted_for in (0, voted_for))
        self.term = term
        self.voted_for = voted_for
        self.log.save(HardState(term, voted_for))
        self.wrote = True

    def restart_timer(self, now_ms: float) -> None:
        """Reset the election timer to a random time of one to two election timeouts (Raft §5.2)."""
        self.timeout_ms = self.options.election_timeout_ms * (1.0 + self.random())
        self.deadline_ms = now_ms + self.timeout_ms

    def hear_leader(self, now_ms: float) -> None:
        """Record contact with the leader, and postpone the election timer accordingly."""
        if now_ms > self.heard_ms:
            self.heard_ms = now_ms
            self.deadline_ms = max(self.deadline_ms, now_ms + self.timeout_ms)

    def consult_liveness(self) -> None:
        """Update the election timer from the node's shared heartbeats, before a decision depends on it."""
        if self.leader_contact_ms is not None and self.leader_id and self.role is Role.FOLLOWER:
            self.hear_leader(self.leader_contact_ms(self.leader_id, self.term))

    def is_sticky(self, now_ms: float) -> bool:
        """Return whether contact with a leader or a quorum makes this node deny votes (thesis §4.2.3).

        With leases, this outlasts the term.  Even if this node has left the term early, the old leader may
        still serve reads under a lease that relies on this node's last reply.
        """
        self.consult_liveness()
        if self.role is Role.LEADER:
            # A leader denies votes until CheckQuorum deposes it, since a pause makes its contact time stale.
            return True
        if not self.leader_id and not self.options.lease:
            return False
        return now_ms - self.heard_ms < self.options.election_timeout_ms

    def learn_term(self, sender: int, term: int, now_ms: float) -> None:
        """Adopt a newer term from a reply (figure 2, "All Servers"), unless the sender is not a member."""
        if sender in self.configuration.nodes:
            self.become_follower(term, 0, now_ms)

    def leave_role(self) -> None:
        """Reset the state of the current role.  The caller sets the next one."""
        self.consult_liveness()
        if self.role is Role.LEADER:
            self.outwait_grants()
            self.grants, self.offers = {}, {}
            self.progress = {}
            self.own_match_index = 0
            self.committed_in_term = False
            self.transferring_to = 0
            self.transferred_in_term = False
            self.configuration_pending = False
            self.unsent_entries = []
            self.unsent_bytes = 0
            self.replicate_due = False
            self.spare = ()
            self.needs_snapshot = []
        self.votes = {}
        self.wants_snapshot = False
        self.leader_id = 0
        self.lease = None

    def outwait_grants(self) -> None:
        """Vote for no node, not even for this one, until the read leases that it granted have ended."""
        for grant in self.grants.values():
            reached("a leader steps down with read leases granted")
            self.may_vote_from_ms = max(self.may_vote_from_ms, grant.until_ms)

    def become_follower(self, term: int, leader_id: int, now_ms: float) -> None:
        """Become a follower in `term`, not below the current one (figure 2, "Rules for Servers").

        `leader_id` is 0 while the leader is unknown.  The election timer restarts only if there is a leader,
        or if this node was not a follower.  Otherwise a candidate with an outdated log could keep a follower
        with a newer log from campaigning (Raft §5.2, thesis §9.6).
        """
        assert term >= self.term
        was_follower = self.role is Role.FOLLOWER
        self.leave_role()
        if term > self.term:
            self.save(term, 0)
        self.role = Role.FOLLOWER
        self.leader_id = leader_id
        if leader_id:
            self.heard_ms = max(self.heard_ms, now_ms)
        if leader_id or not was_follower:
            self.restart_timer(now_ms)
