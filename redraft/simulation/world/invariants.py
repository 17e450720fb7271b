"""The invariants that are checked after every step (Raft figure 3, and the persistent state of figure 2).

The checker observes the cluster from outside and across crashes: each node's log, the part of it that was
reported as durable, all committed entries, and all messages.  It doesn't trust the nodes, and compares what
they reported as durable with what recovery finds after each crash.

- Election safety: terms never decrease, a node votes once per term, and a term has at most one leader.
- Leader completeness: a leader has all entries that were committed in earlier terms.
- Log matching: entries with the same index and term are equal, and so are the entries before them.
- State machine safety: a committed entry never changes, and a node applies only committed entries.  Its
  commit index and applied index never decrease.
- An entry is committed only when it is durable on a quorum, and together with an entry of the leader's term.
- Terms, votes and acknowledged entries are durable before a message reveals them.
- Membership changes one step at a time, and voters change only through a joint configuration (Raft §6).
- No two voters of a group run on one machine.  Each half of a joint configuration is checked separately.
- No two groups serve the same slot.
- A node supports the semantics version of every entry that it applies.
- Recovery finds all groups' logs as of a single flush, no older than the last one reported as durable.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Sequence
from itertools import pairwise
from typing import Any, NamedTuple

from redraft.accel.by_slot import SlotSet
from redraft.raft.configuration import Configuration
from redraft.raft.core import Raft, Role
from redraft.raft.entry import Entry, HardState
from redraft.raft.log_view import LogView
from redraft.raft.messages import AppendReply, RequestVote, VoteReply
from redraft.replica.replica import Replica
from redraft.simulation.world.violations import Checker, ViolationError
from redraft.storage.keyspace.keyspace import Keyspace
from redraft.topology.state import TOPOLOGY_GROUP


class LogState(NamedTuple):
    """The log of a group at one moment: its terms as (first index, term) pairs, and the hard state."""

    first_index: int
    last_index: int
    runs: tuple[tuple[int, int], ...]
    hard_state: HardState

    def term(self, index: int) -> int:
        """Return the term of an entry, or 0 if there is none."""
        if not index or index > self.last_index:
            return 0
        for first, term in reversed(self.runs):
            if first <= index:
                return term
        return 0

    def holds(self, index: int, term: int) -> bool:
        """Return whether the log contains the entry or has compacted it."""
        return index < self.first_index or self.term(index) == term


EMPTY = LogState(1, 0, (), HardState())


class _ReplicaState(NamedTuple):
    """The state of a replica after a turn."""

    term: int
    role: Role
    commit_index: int
    applied_index: int
    configuration_index: int


class _NodeHistory:
    """What was observed of a node, across all its processes."""

    __slots__ = ("durable", "flushed", "log_ends", "logs", "rafts", "replicas", "votes")

    def __init__(self) -> None:
        self.logs: dict[int, LogState] = {}
        self.log_ends: dict[int, tuple[int, int, int, HardState]] = {}
        """A cheap fingerprint of each group's log, which avoids reexamining unchanged logs."""
        self.durable: dict[int, LogState] = {}
        self.flushed: deque[tuple[int, dict[int, LogState]]] = deque()
        """The flushes that aren't durable yet, each as (sequence number, logs of all groups)."""
        self.replicas: dict[int, _ReplicaState] = {}
        self.rafts: dict[int, Raft] = {}
        """The Raft instance last seen for each group, which reveals a replica that was recreated."""
        self.votes: dict[tuple[int, int], int] = {}
        """Maps (group, term) to the candidate that the node voted for."""


class Invariants:
    def __init__(self) -> None:
        self.committed: dict[int, list[int]] = {}
        """Maps each group to the terms of its committed entries, starting at index 1."""
        self._committed_in: dict[int, list[int]] = {}
        """Maps each group to the term in which each entry was committed, which may exceed the entry's."""
        self.first_indexes: dict[int, int] = {}
        """Maps each group that was created by a split to the index after which its log begins."""
        self._splits: dict[int, dict[int, int]] = {}
        """The log index of the BEGIN entry of each unfinished split, keyed by parent and then child."""
        self.first_process: dict[int, int] = {}
        """Maps each node that joined as an additional process to the first node on its machine."""
        self.leader_of: dict[tuple[int, int], int] = {}
        self.on_elected: list[Callable[[int, int], None]] = []
        self._entries: dict[int, dict[tuple[int, int], tuple[int, Entry]]] = {}
        self._nodes: dict[int, _NodeHistory] = {}
        self._served: dict[int, tuple[int, SlotSet | None, frozenset[int]]] = {}
        """Maps each group to (applied index, unserved slots, served slots) as of their latest change."""
        self._server_of: dict[int, int] = {}
        """Maps each slot to the group that serves it."""

    def _node(self, number: int) -> _NodeHistory:
        node = self._nodes.get(number)
        if node is None:
            node = self._nodes[number] = _NodeHistory()
        return node

    def committed_entries(self, group: int) -> list[Entry]:
        """Return all entries that a group has committed."""
        places = enumerate(self.committed.get(group, ()), 1)
        return [
            self._entries[group][place][1] for place in places if place[0] > self.first_indexes.get(group, 0)
        ]

    # ---- the log ----

    def flushed(self, number: int, sequence: int, views: Iterable[tuple[int, LogView]]) -> None:
        """Record a node's logs as of flush number `sequence`, which isn't durable yet."""
        node = self._node(number)
        changed, log_ends = False, node.log_ends
        for group, view in views:
            ends = (view.first_index, view.last_index, view.term(view.last_index), view.hard_state)
            if ends == log_ends.get(group):
                continue
            log_ends[group] = ends
            known = node.logs.get(group, EMPTY)
            state = self._observe(group, known, view)
            if state is not known:
                node.logs[group] = state
                changed = True
        if changed:
            node.flushed.append((sequence, dict(node.logs)))

    def durable(self, number: int, sequence: int) -> None:
        """Record that a node's log has reported all flushes up to `sequence` as durable."""
        node = self._node(number)
        flushed = node.flushed
        while flushed and flushed[0][0] <= sequence:
            node.durable = flushed.popleft()[1]

    def recovered(self, number: int, views: Iterable[tuple[int, LogView]]) -> None:
        """Check the logs that a node recovered after a crash."""
        node = self._node(number)
        found = {group: self._observe(group, EMPTY, view) for group, view in views}
        candidates = [node.durable, *(logs for _sequence, logs in node.flushed)]
        Checker.RECOVERY.require(
            any(_same(found, logs) for logs in candidates),
            f"node {number} recovered a log that differs from every flush since the last durable one:"
            f" recovered {_brief(found)}, durable {_brief(node.durable)}",
        )
        node.logs, node.durable = found, dict(found)
        node.flushed.clear()
        node.log_ends.clear()
        node.replicas.clear()

    def _observe(self, group: int, known: LogState, view: LogView) -> LogState:
        last_index, hard_state, first_index = view.last_index, view.hard_state, view.first_index
        if (
            last_index == known.last_index
            and first_index == known.first_index
            and view.term(last_index) == known.term(last_index)
        ):
            return known if hard_state == known.hard_state else known._replace(hard_state=hard_state)
        Checker.ELECTIONS.require(
            hard_state.term >= known.hard_state.term, f"group {group}: the saved term decreased"
        )
        low = first_index - 1
        same = min(last_index, known.last_index)
        while same > low and known.term(same) != view.term(same):
            same -= 1
        if same <= low:
            same = low
            runs = [(low, view.term(low))]
        else:
            runs = [run for run in known.runs if run[0] <= same]
        if same < last_index:
            self._add_entries(group, view, same, runs)
        return LogState(first_index, last_index, tuple(runs), hard_state)

    def _add_entries(self, group: int, view: LogView, after: int, runs: list[tuple[int, int]]) -> None:
        """Check log matching: equal index and term mean equal entries, and equal previous terms."""
        entries = self._entries.setdefault(group, {})
        previous = view.term(after)
        index = after + 1
        while index <= view.last_index:
            for entry in view.slice(index, view.last_index + 1, 1 << 20):
                place = (entry.index, entry.term)
                seen = entries.setdefault(place, (previous, entry))
                Checker.LOGS.require(
                    seen == (previous, entry), f"group {group}: two entries at index and term {place}"
                )
                if not runs or runs[-1][1] != entry.term:
                    runs.append((entry.index, entry.term))
                previous = entry.term
                index += 1

    # ---- messages ----

    def sent(self, number: int, peer: int, group: int, message: Any) -> None:
        """Check a sent message: its state is durable, and no node votes twice in a term (Raft figure 2)."""
        if isinstance(message, RequestVote | VoteReply):
            if message.pre_vote:
                return
        elif not isinstance(message, AppendReply):
            return
        node = self._node(number)
        durable = node.durable.get(group, EMPTY)
        term, voted_for = durable.hard_state
        who = f"node {number} in group {group}"
        Checker.DURABILITY.require(
            message.term <= term, f"{who} sent term {message.term}, but {term} is durable"
        )
        if isinstance(message, AppendReply):
            if message.success and message.term == term:
                # An acknowledgement from an older term may cover entries that have since been truncated.
                Checker.DURABILITY.require(
                    message.match_index <= durable.last_index,
                    f"{who} acknowledged entry {message.match_index}, but {durable.last_index} is durable",
                )
        elif isinstance(message, RequestVote) or message.granted:
            vote = number if isinstance(message, RequestVote) else peer
            given = node.votes.setdefault((group, message.term), vote)
            Checker.ELECTIONS.require(
                given == vote, f"{who} voted for {given} and {vote} in term {message.term}"
            )
            if message.term == term:
                Checker.DURABILITY.require(
                    voted_for == vote, f"{who} sent a vote for {vote}, but {voted_for} is durable"
                )

    # ---- replicas ----

    def after_turn(self, number: int, semantics: int, replicas: Iterable[tuple[int, Replica]]) -> None:
        """Check the replicas of a node after its turn; `semantics` is the newest version that it knows."""
        node = self._node(number)
        for group, replica in replicas:
            raft, applier = replica.raft, replica.applier
            if applier.semantics > semantics:
                raise ViolationError(
                    Checker.SEMANTICS,
                    f"node {number} does not know the semantics of an entry of group {group}",
                )
            if raft.is_uninitialized:
                continue  # The replica applies nothing, and its commit_index refers to a lost log.
            seen = (
                raft.term,
                raft.role,
                raft.commit_index,
                applier.applied_index,
                raft.configurations[-1][0],
            )
            before = node.replicas.get(group)
            if seen == before and node.rafts[group] is raft:  # Most turns change nothing.
                continue
            now = _ReplicaState(*seen)
            if before is not None and node.rafts[group] is not raft:
                Checker.COMMITS.require(
                    now.term >= before.term, f"node {number} in group {group}: a new replica's term decreased"
                )
                before = None
            node.replicas[group], node.rafts[group] = now, raft
            who = f"node {number} in group {group}"
            Checker.COMMITS.require(
                now.applied_index <= now.commit_index, f"{who} applied an entry that is not committed"
            )
            if before is not None:
                Checker.ELECTIONS.require(now.term >= before.term, f"{who}: the term decreased")
                Checker.COMMITS.require(
                    now.commit_index >= before.commit_index, f"{who}: commit_index decreased"
                )
                Checker.COMMITS.require(
                    now.applied_index >= before.applied_index, f"{who}: applied_index decreased"
                )
            if self.first_process and (
                before is None or before.configuration_index != now.configuration_index
            ):
                self._check_machines(who, raft.configuration)
            if now.role is Role.LEADER and (before is None or before[:2] != now[:2]):
                self._check_leader(number, group, now.term, node.logs.get(group, EMPTY))
            if group != TOPOLOGY_GROUP:
                self._check_served_slots(group, replica)
            if before is not None and before.role is now.role is Role.LEADER and before.term == now.term:
                committed = node.logs.get(group, EMPTY).term(now.commit_index)
                Checker.COMMITS.require(
                    now.commit_index == before.commit_index or committed == now.term,
                    f"{who} leads in term {now.term} and counted replicas of an entry of term {committed}",
                )
                _check_reconfiguration(who, raft, before.configuration_index)
            known = before.commit_index if before is not None else 0
            if group not in self.committed and raft.log.first_index > 1:
                self._begin_split_off(group, raft)
            if now.commit_index > known:
                self._check_commit(number, group, replica, known, node.logs.get(group, EMPTY))

    def _check_machines(self, who: str, configuration: Configuration) -> None:
        for voters in (configuration.voters, configuration.outgoing):
            Checker.MEMBERSHIP.require(
                len({self.first_process.get(voter, voter) for voter in voters}) == len(voters),
                f"{who} has two voters on one machine: {configuration}",
            )

    def _begin_split_off(self, group: int, raft: Raft) -> None:
        """Start tracking a group created by a split, whose log must begin after a committed entry."""
        index = self.first_indexes[group] = raft.log.first_index - 1
        term = raft.log.term(index)
        Checker.COMMITS.require(
            any(terms[index - 1 : index] == [term] for terms in self.committed.values()),
            f"group {group} begins after entry {index} of term {term}, which no group has committed",
        )
        self.committed[group], self._committed_in[group] = [term] * index, [term] * index

    def _check_served_slots(self, group: int, replica: Replica) -> None:
        """Check that no two groups serve a slot, by the newest state that a replica of each has applied."""
        keyspace, index = replica.applier.keyspace, replica.applier.applied_index
        foreign = keyspace.foreign
        known = self._served.get(group)
        if known is not None and (known[0] >= index or known[1] is foreign):
            return
        slots = frozenset(slot for slot in keyspace.slots if slot not in foreign)
        self._served[group] = index, foreign, slots
        self._check_splits(group, keyspace, replica.raft.configuration_at(index))
        before = known[2] if known is not None else frozenset()
        for slot in before - slots:
            del self._server_of[slot]
        for slot in slots - before:
            if (other := self._server_of.setdefault(slot, group)) != group:
                at, _foreign, theirs = self._served[other]
                raise ViolationError(
                    Checker.SLOTS,
                    f"slots {sorted(slots & theirs)} are served by group {group} as of its entry {index},"
                    f" and by group {other} as of its entry {at}",
                )

    def _check_splits(self, group: int, keyspace: Keyspace, configuration: Configuration) -> None:
        """Check that a group deletes the slots of a split only when a majority of the new group has them."""
        outgoing = keyspace.ownership.outgoing.values() if keyspace.ownership is not None else ()
        splits = {each.target: each.index for each in outgoing if each.split is not None}
        for child, index in self._splits.get(group, {}).items():
            # The child's leader may have crashed in the turn of its first commit, which was then not seen.
            logs = {number: node.durable.get(child, EMPTY) for number, node in self._nodes.items()}
            is_stored = configuration.is_quorum(
                {number for number, log in logs.items() if log.last_index > index}
            )
            Checker.SLOTS.require(
                child in splits or len(self.committed.get(child, ())) > index or is_stored,
                f"group {group} has deleted the slots of group {child}, which has committed nothing",
            )
        self._splits[group] = splits

    def _check_leader(self, number: int, group: int, term: int, log: LogState) -> None:
        if (group, term) not in self.leader_of:
            for observe in self.on_elected:
                observe(number, group)
        leader = self.leader_of.setdefault((group, term), number)
        Checker.ELECTIONS.require(
            leader == number, f"group {group} has two leaders in term {term}: {leader} and {number}"
        )
        committed, committed_in = self.committed.get(group, []), self._committed_in.get(group, [])
        last = len(committed)
        while last and committed_in[last - 1] >= term:
            last -= 1
        if last:
            Checker.ELECTIONS.require(
                log.holds(last, committed[last - 1]),
                f"node {number} leads group {group} in term {term} without entry {last}, which is committed",
            )

    def _check_commit(self, number: int, group: int, replica: Replica, known: int, log: LogState) -> None:
        committed = self.committed.setdefault(group, [])
        commit_index = replica.raft.commit_index
        who = f"node {number} in group {group}"
        Checker.COMMITS.require(
            commit_index <= log.last_index, f"{who} has committed more entries than its log has"
        )
        for index in range(max(known, log.first_index - 1) + 1, min(commit_index, len(committed)) + 1):
            Checker.COMMITS.require(
                log.term(index) == committed[index - 1],
                f"{who} committed entry {index} of term {log.term(index)}, not of {committed[index - 1]}",
            )
        if commit_index > len(committed):
            # The configuration may have changed during this turn, so accept a quorum of any candidate.
            counts = [each for index, each in replica.raft.configurations if index > commit_index]
            counts.append(replica.raft.configuration_at(commit_index))
            self._check_durable(who, group, commit_index, log, counts)
            # A configuration entry must be committed by a quorum of that same configuration.
            for index, each in replica.raft.configurations:
                if max(len(committed), log.first_index - 1) < index <= commit_index:
                    self._check_durable(who, group, index, log, [each])
            committed_in = self._committed_in.setdefault(group, [])
            committed_in.extend([replica.raft.term] * (commit_index - len(committed)))
            committed.extend(log.term(index) for index in range(len(committed) + 1, commit_index + 1))

    def _check_durable(
        self, who: str, group: int, index: int, log: LogState, counts: Sequence[Configuration]
    ) -> None:
        term = log.term(index)
        voters = {voter for each in counts for voter in (*each.voters, *each.outgoing)} & self._nodes.keys()
        holders = [
            voter for voter in voters if self._nodes[voter].durable.get(group, EMPTY).holds(index, term)
        ]
        if not any(_is_quorum(each, holders) for each in counts):
            raise ViolationError(
                Checker.COMMITS,
                f"{who} committed entry {index} of term {term}, which is durable on {sorted(holders)} only,"
                f" under {counts}",
            )


def _check_reconfiguration(who: str, raft: Raft, known_index: int) -> None:
    """Check that each new configuration of a leader validly succeeds a committed one (Raft §6)."""
    for (index, old), (later, new) in pairwise(raft.configurations):
        if later <= known_index:
            continue
        Checker.MEMBERSHIP.require(
            index <= raft.commit_index,
            f"{who} changed its configuration at entry {later}, but the one at {index} is not committed",
        )
        kept = not old.is_joint and set(new.outgoing) == set(old.voters)
        Checker.MEMBERSHIP.require(
            kept if new.is_joint else set(new.voters) == set(old.voters),
            f"{who} has changed from {old} to {new} in one step",
        )


def _is_quorum(configuration: Configuration, nodes: Sequence[int]) -> bool:
    """Return whether `nodes` are a majority of the voters, and of any outgoing voters too."""
    return all(
        2 * sum(voter in nodes for voter in voters) > len(voters)
        for voters in (configuration.voters, configuration.outgoing or configuration.voters)
    )


def _same(found: dict[int, LogState], logs: dict[int, LogState]) -> bool:
    groups = sorted(found.keys() | logs.keys())
    return all(_alike(found.get(group, EMPTY), logs.get(group, EMPTY)) for group in groups)


def _alike(one: LogState, other: LogState) -> bool:
    if one.first_index != other.first_index or one.last_index != other.last_index:
        return False
    if one.hard_state != other.hard_state:
        return False
    return one.term(one.last_index) == other.term(other.last_index)


def _brief(logs: dict[int, LogState]) -> str:
    return "; ".join(
        f"group {group}: {log.first_index}..{log.last_index} of term {log.term(log.last_index)},"
        f" {tuple(log.hard_state)}"
        for group, log in sorted(logs.items())
    )
