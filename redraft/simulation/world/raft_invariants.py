"""Raft's invariants (figures 2 and 3), for whole clusters and for the search of the core alone.

Whatever a core counts is compared with what its peers have really sent and stored, so that a bug is reported
where it happens.  The checker has its own quorum arithmetic.

- Election safety: terms never decrease, a node votes once per term, and a term has at most one leader.
- A vote goes only to a log that is at least as up to date, and never comes from a replica that lost its log.
- A candidate counts only votes that were sent to it in its term, and leads only with those of a quorum.
- A candidate overrides the voters' promises only if the leader of the previous term has told it to.
- Leader completeness: a leader has all entries that were committed in earlier terms.
- Terms, votes and acknowledged entries are durable before a message reveals them.
- A follower acknowledges only its leader's entries, and keeps them.  The leader counts no others.
- An entry is committed only when it is durable on a quorum, and together with an entry of the leader's term.
- State machine safety: a committed entry never changes, and a commit index never decreases.
- The configuration in force is the last one in the log.
- Membership changes one step at a time, and voters change only through a joint configuration (Raft §6).
"""

from __future__ import annotations

from collections.abc import Callable, Container, Iterable, Sequence
from itertools import pairwise
from typing import Any, NamedTuple, NoReturn

from redraft.raft.configuration import Configuration
from redraft.raft.core import LEADER, Raft, Role
from redraft.raft.entry import Entry, HardState
from redraft.raft.log_view import LogView
from redraft.raft.messages import AppendEntries, AppendReply, RequestVote, TimeoutNow, VoteReply
from redraft.simulation.world.log_invariants import EMPTY, LogInvariants, LogState
from redraft.simulation.world.violations import Checker, ViolationError

_CANDIDATE = Role.CANDIDATE


class _CoreState(NamedTuple):
    term: int
    role: Role
    voted_for: int
    leader_id: int
    commit_index: int
    committed_in_term: bool
    log_end: tuple[int, int]
    """The term and index of the last entry, which order logs by how up to date they are."""
    configuration_index: int
    configuration: Configuration


class _Core:
    """An instance of the core, as it was last seen."""

    __slots__ = ("acknowledged", "group", "number", "raft", "state")

    def __init__(self, group: int, raft: Raft, state: _CoreState) -> None:
        self.number, self.group, self.raft, self.state = raft.node_id, group, raft, state
        self.acknowledged = (0, 0)
        """The term and index of its highest acknowledgement."""

    def fail(self, checker: Checker, what: str) -> NoReturn:
        _fail(checker, self.number, self.group, what)


class RaftInvariants(LogInvariants):
    def __init__(self, *, sees_every_input: bool = False) -> None:
        """`sees_every_input` promises a call of `check_core` after each input, which allows stricter checks.

        A cluster can't promise that: a turn has many inputs, and a node may be killed before its end.
        """
        super().__init__()
        self._sees_every_input = sees_every_input
        self.committed: dict[int, list[int]] = {}
        """Maps each group to the terms of its committed entries, starting at index 1."""
        self._committed_in: dict[int, list[int]] = {}
        """Maps each group to the term in which each entry was committed, which may exceed the entry's."""
        self.first_indexes: dict[int, int] = {}
        """Maps each group that was created by a split to the index after which its log begins."""
        self.leader_of: dict[tuple[int, int], int] = {}
        self.is_dropped: Callable[[int], bool] = lambda _group: False
        self.has_discarded: Callable[[int, int], bool] = lambda _number, _group: False
        """Returns whether a node has discarded a group's state on purpose, and has not dropped its log."""
        self.on_elected: list[Callable[[int, int], None]] = []
        self.successors: dict[tuple[int, int], list[int]] = {}
        """Maps (group, term) to the nodes that its leader has told to take over."""
        self._cores: dict[int, dict[int, _Core]] = {}
        """The cores of each node's latest process, by group."""
        self._elected_with: dict[tuple[int, int], LogState] = {}
        """Maps (group, term) to the log with which its leader began."""
        # The keys of these three are (group, term, sender).
        self._requests: dict[tuple[int, int, int], RequestVote] = {}
        self._votes: dict[tuple[int, int, int], int] = {}
        self._acknowledged: dict[tuple[int, int, int], int] = {}

    def committed_entries(self, group: int) -> list[Entry]:
        """Return all entries that a group has committed."""
        places = enumerate(self.committed.get(group, ()), 1)
        return [
            self._entries[group][place][1] for place in places if place[0] > self.first_indexes.get(group, 0)
        ]

    def committed_in(self, group: int, index: int) -> int:
        """Return the earliest term in which a leader was seen to commit an entry."""
        return self._committed_in[group][index - 1]

    def started(self, number: int, views: Iterable[tuple[int, LogView]]) -> None:
        super().started(number, views)
        self._cores[number] = {}

    def term_of(self, number: int, group: int) -> int:
        """Return the term in which a node's latest process was last seen, or 0."""
        core = self._cores[number].get(group)
        return core.state.term if core is not None else 0

    def _durable_log(self, number: int, group: int) -> LogState:
        return self._node(number).durable.get(group, EMPTY)

    # ---- messages ----

    def sent(self, number: int, peer: int, group: int, message: Any) -> None:
        """Check that a message reveals only what is true and durable (Raft figure 2)."""
        kind = type(message)
        if kind is RequestVote or kind is VoteReply:
            if message.pre_vote:
                return
        elif kind is TimeoutNow:
            self.successors.setdefault((group, message.term), []).append(peer)
        elif kind is not AppendReply and kind is not AppendEntries:
            return
        durable = self._durable_log(number, group)
        if message.term > (term := durable.hard_state.term):
            _fail(Checker.DURABILITY, number, group, f"sent term {message.term}, but {term} is durable")
        if kind is AppendReply and message.success:
            if not self._shows_conflict(group, message):
                self._check_acknowledgement(number, group, message.term, message.match_index, durable)
        elif kind is VoteReply and message.granted:
            self._check_sent_vote(number, group, message.term, peer, durable.hard_state)
        elif kind is RequestVote:
            self._check_sent_vote(number, group, message.term, number, durable.hard_state)
            self._requests[group, message.term, number] = message
            if message.transfer and number not in self.successors.get((group, message.term - 1), ()):
                _fail(Checker.ELECTIONS, number, group, f"sent {message}, but was not told to take over")
            core, claimed = self._cores[number].get(group), (message.last_log_term, message.last_log_index)
            if core and core.state[:2] == (message.term, _CANDIDATE) and claimed != core.state.log_end:
                core.fail(Checker.ELECTIONS, f"sent {message}, but its log ends at {core.state.log_end}")

    def _check_sent_vote(self, number: int, group: int, term: int, vote: int, durable: HardState) -> None:
        if (given := self._votes.setdefault((group, term, number), vote)) != vote:
            _fail(Checker.ELECTIONS, number, group, f"voted for {given} and {vote} in term {term}")
        if term == durable.term and vote != durable.voted_for:
            _fail(Checker.DURABILITY, number, group, f"sent a vote for {vote}, but {durable} is durable")

    def _shows_conflict(self, group: int, reply: AppendReply) -> bool:
        """Return whether a reply names a committed entry that its leader lacks, so that it must not count."""
        leader, index = self._elected_with.get((group, reply.term)), reply.match_index
        is_committed = self.committed.get(group, [])[index - 1 : index] == [reply.hint_term]
        return bool(reply.hint_term and is_committed and leader and not leader.holds(index, reply.hint_term))

    def _check_acknowledgement(self, number: int, group: int, term: int, index: int, log: LogState) -> None:
        if index > self._acknowledged.get((group, term, number), 0):
            self._acknowledged[group, term, number] = index
        if term < log.hard_state.term:
            return  # A later leader may have replaced the entries.
        if index > log.last_index:
            what = f"acknowledged entry {index}, but {log.last_index} is durable"
            _fail(Checker.DURABILITY, number, group, what)
        if (core := self._cores[number].get(group)) is not None and (term, index) > core.acknowledged:
            core.acknowledged = term, index
        leader = self._elected_with.get((group, term))
        if leader is not None and index >= max(leader.first_index, log.first_index) - 1:
            expected = leader.term(index) if index <= leader.last_index else term
            if log.term(index) != expected:
                what = f"acknowledged entry {index} of term {expected}, but has one of term {log.term(index)}"
                _fail(Checker.LOGS, number, group, what)

    # ---- cores ----

    def check_core(self, group: int, raft: Raft) -> None:
        """Check a core whose log has been reported to `flushed`."""
        cores, role, last_index = self._cores[raft.node_id], raft.role, raft.log.last_index
        seen = (
            raft.term,
            role,
            raft.voted_for,
            raft.leader_id,
            raft.commit_index,
            raft.committed_in_term,
            (raft.log.term(last_index), last_index),
            raft.configurations[-1][0],
            raft.configuration,
        )
        core = cores.get(group)
        if core is None or core.raft is not raft:
            if core is not None and raft.term < core.state.term:
                core.fail(Checker.COMMITS, "has a new replica with a lower term")
            core = cores[group] = _Core(group, raft, _CoreState._make(seen))
            self._check_state(core, None)
        elif seen != (before := core.state):
            core.state = _CoreState._make(seen)
            self._check_transition(core, before)
            self._check_state(core, before if before.configuration.voters else None)
        if role is LEADER:
            self._check_match_indexes(core)
        elif role is _CANDIDATE:
            for voter, is_granted in raft.votes.items():
                if is_granted and not self._has_vote(core, voter):
                    core.fail(
                        Checker.ELECTIONS, f"counts a vote that node {voter} has not given in this term"
                    )

    def _check_transition(self, core: _Core, before: _CoreState) -> None:
        now = core.state
        if now.term < before.term:
            core.fail(Checker.ELECTIONS, "has decreased its term")
        if now.commit_index < before.commit_index:
            core.fail(Checker.COMMITS, "has decreased its commit_index")
        term, index = core.acknowledged
        if term == now.term and index > now.log_end[1]:
            core.fail(Checker.COMMITS, f"has discarded entry {index}, which it acknowledged in this term")
        has_voted = now.voted_for and (now.term, now.voted_for) != (before.term, before.voted_for)
        if has_voted and now.voted_for != core.number and now.log_end == before.log_end:
            request = self._requests.get((core.group, now.term, now.voted_for))
            if request is None or (request.last_log_term, request.last_log_index) < now.log_end:
                core.fail(Checker.ELECTIONS, f"granted {request}, but its own log ends at {now.log_end}")
            if core.raft.log.first_index > 1 and not (
                now.configuration.voters or self.has_discarded(core.number, core.group)
            ):
                core.fail(Checker.ELECTIONS, "has voted although it lost its log")
        if before.role is now.role is LEADER and before.term == now.term:
            _check_reconfiguration(core, before.configuration_index)

    def _check_state(self, core: _Core, before: _CoreState | None) -> None:
        now, raft = core.state, core.raft
        if raft.is_uninitialized:
            return  # Its commit_index refers to a lost log.
        log = self._nodes[core.number].logs.get(core.group, EMPTY)
        if raft.log.hard_state != (now.term, now.voted_for):
            core.fail(Checker.DURABILITY, f"has not saved term {now.term} with its vote for {now.voted_for}")
        if before is None or before[-3:] != now[-3:]:
            self._check_configurations(core)
        known = before.commit_index if before is not None else 0
        if now.role is LEADER:
            if is_new := before is None or before[:2] != now[:2]:
                self._check_leader(core, log)
            # After a restart, the log of a group that was split off proves the split's entry committed.
            is_split = not now.committed_in_term and now.commit_index in self.first_indexes.values()
            has_committed = now.commit_index > known and not (is_new or is_split)
            has_committed |= self._sees_every_input and now.committed_in_term
            if has_committed and (term := log.term(now.commit_index)) != now.term:
                core.fail(Checker.COMMITS, f"leads in term {now.term}, but its commits end in term {term}")
        elif now.leader_id:
            leader = self.leader_of.get(
                (core.group, now.term), 0 if self._sees_every_input else now.leader_id
            )
            if leader != now.leader_id:
                core.fail(
                    Checker.ELECTIONS, f"follows node {now.leader_id}, which didn't win term {now.term}"
                )
        if now.commit_index > known:
            self._check_commit(core, before, known, log)

    def _check_configurations(self, core: _Core) -> None:
        raft, log = core.raft, core.raft.log
        if raft.configuration != raft.configurations[-1][1]:
            core.fail(Checker.MEMBERSHIP, f"uses {raft.configuration}, not the last of {raft.configurations}")
        if not (logged := log.configurations()) and raft.configurations[-1][0] < log.first_index:
            return
        base = max(raft.configurations[0][0], log.first_index - 1)
        known = [index for index, _each in raft.configurations if index > base]
        if known != [index for index in logged if index > base]:
            core.fail(Checker.MEMBERSHIP, f"knows of configurations at {known}, but has logged {logged}")
        found = known and self._entries.get(core.group, {}).get((known[-1], log.term(known[-1])))
        if found and found[1].data != raft.configuration.encode():
            core.fail(Checker.MEMBERSHIP, f"uses {raft.configuration}, which entry {known[-1]} doesn't hold")

    def _has_vote(self, core: _Core, voter: int) -> bool:
        if voter == core.number:
            return self._durable_log(voter, core.group).hard_state == (core.state.term, voter)
        return self._votes.get((core.group, core.state.term, voter)) == core.number

    def _check_leader(self, core: _Core, log: LogState) -> None:
        number, group, term = core.number, core.group, core.state.term
        if (leader := self.leader_of.get((group, term))) is not None:
            core.fail(Checker.ELECTIONS, f"is the second leader of term {term}, after node {leader}")
        for observe in self.on_elected:
            observe(number, group)
        self.leader_of[group, term], self._elected_with[group, term] = number, log
        configuration = core.raft.configuration_at(core.raft.term_start_index - 1)
        votes = [voter for voter in configuration.nodes if self._has_vote(core, voter)]
        if not is_quorum(configuration, votes):
            core.fail(Checker.ELECTIONS, f"leads term {term} with the votes of {votes} under {configuration}")
        committed, committed_in = self.committed.get(group, []), self._committed_in.get(group, [])
        last = len(committed)
        while last and committed_in[last - 1] >= term:
            last -= 1
        if last and not log.holds(last, committed[last - 1]):
            core.fail(Checker.ELECTIONS, f"leads term {term} without entry {last}, which is committed")

    def _check_match_indexes(self, core: _Core) -> None:
        raft, group, term = core.raft, core.group, core.state.term
        for peer, progress in raft.progress.items():
            if (index := progress.match_index) > self._acknowledged.get((group, term, peer), 0):
                core.fail(Checker.COMMITS, f"counts entry {index}, which node {peer} has not acknowledged")
        if (index := raft.own_match_index) > self._durable_log(core.number, group).last_index:
            core.fail(Checker.COMMITS, f"counts its own entry {index}, which is not durable")

    def _check_commit(self, core: _Core, before: _CoreState | None, known: int, log: LogState) -> None:
        raft, commit_index = core.raft, core.state.commit_index
        committed = self.committed.setdefault(core.group, [])
        if commit_index > log.last_index:
            core.fail(Checker.COMMITS, "has committed more entries than its log has")
        for index in range(max(known + 1, log.first_index - 1), min(commit_index, len(committed)) + 1):
            if log.term(index) != (term := committed[index - 1]):
                core.fail(
                    Checker.COMMITS, f"committed entry {index} of term {log.term(index)}, not of {term}"
                )
        if self._sees_every_input and before and (before.role, before.term) == (LEADER, core.state.term):
            # A late acknowledgement may let a deposed leader commit what its successor has already committed.
            terms = self._committed_in.get(core.group, [])
            terms[known:commit_index] = [min(each, before.term) for each in terms[known:commit_index]]
        if commit_index <= len(committed):
            return
        if not self._sees_every_input:
            # The configuration may have changed during this turn, so accept a quorum of any candidate.
            counts = [each for index, each in raft.configurations if index > commit_index]
            counts.append(raft.configuration_at(commit_index))
        elif before is not None and before.role is LEADER:
            counts = [before.configuration]
        else:
            core.fail(Checker.COMMITS, f"committed entry {commit_index}, which no leader has committed")
        self._check_durable(core, commit_index, log, counts)
        # A configuration entry must be committed by a quorum of that same configuration.
        for index, each in raft.configurations:
            if max(len(committed), log.first_index - 1) < index <= commit_index:
                self._check_durable(core, index, log, [each])
        self._committed_in.setdefault(core.group, []).extend([raft.term] * (commit_index - len(committed)))
        committed.extend(log.term(index) for index in range(len(committed) + 1, commit_index + 1))

    def _check_durable(self, core: _Core, index: int, log: LogState, counts: Sequence[Configuration]) -> None:
        term = log.term(index)
        voters = {voter for each in counts for voter in (*each.voters, *each.outgoing)} & self._nodes.keys()
        holders = [voter for voter in voters if self._durable_log(voter, core.group).holds(index, term)]
        if any(is_quorum(each, holders) for each in counts):
            return
        if self.is_dropped(core.group):  # A voter may have deleted its log since it acknowledged the entry.
            acknowledged = self._acknowledged
            holders += [
                each
                for each in voters - {*holders}
                if acknowledged.get((core.group, core.raft.term, each), 0) >= index
            ]
        if not any(is_quorum(each, holders) for each in counts):
            core.fail(
                Checker.COMMITS,
                f"committed entry {index} of term {term}, which is durable on {sorted(holders)} only,"
                f" under {counts}",
            )


def _check_reconfiguration(core: _Core, known_index: int) -> None:
    """Check that each new configuration of a leader validly succeeds a committed one (Raft §6)."""
    for (index, old), (later, new) in pairwise(core.raft.configurations):
        if later <= known_index:
            continue
        if index > core.state.commit_index:
            core.fail(Checker.MEMBERSHIP, f"appended configuration {later} before it committed {index}")
        if old.outgoing:
            is_valid = new == old._replace(outgoing=())
        else:
            is_valid = set(new.outgoing or new.voters) == set(old.voters) and set(new.voters) <= set(
                old.nodes
            )
        if not is_valid:
            core.fail(Checker.MEMBERSHIP, f"has changed from {old} to {new} in one step")


def is_quorum(configuration: Configuration, nodes: Container[int]) -> bool:
    """Return whether `nodes` are a majority of the voters, and of any outgoing voters too."""
    voters, outgoing, _learners = configuration
    return 2 * sum(map(nodes.__contains__, voters)) > len(voters) and (
        not outgoing or 2 * sum(map(nodes.__contains__, outgoing)) > len(outgoing)
    )


def _fail(checker: Checker, number: int, group: int, what: str) -> NoReturn:
    raise ViolationError(checker, f"node {number} in group {group} {what}")
