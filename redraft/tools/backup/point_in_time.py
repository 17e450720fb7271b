"""Point-in-time recovery: advances a backup's state through the archived logs.

Each group applies its entries up to the target time, measured by its own clock.  That time may fall in the
middle of work that spans groups, so the replay then moves to a consistent state:

- If a migration has left a slot in two groups or in none, all groups advance a little further.
- The child of an in-place split is created when its parent's BEGIN is applied.
- A transaction is committed once all its groups have voted yes.  If one group has executed it, the others
  advance until they have voted.  Every transaction with all its votes is then executed in the remaining
  groups, as recovery on a leader would do.  Other transactions have changed nothing.
- In a mixed transaction, this holds write by write (`redraft.replica.state.tallies`).  Only the groups that
  an applied COMMIT counts as voters advance.  A missing vote is unknown unless a COMMIT shows its refusal.

These steps apply only entries written before one that is already applied, or within the groups' clock skew.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Sequence
from math import inf
from typing import Final

from msgspec.structs import replace

from redraft.replica.state.group_transactions import encode_step, left_out_by, time_words, yes_of
from redraft.storage.archive.archived_log import mixed_at
from redraft.storage.archive.encryption import NO_KEYS, Keys
from redraft.storage.archive.locations import Location
from redraft.storage.archive.reader import Archive
from redraft.storage.keyspace.group_votes import Phase, Tally, TransactionId, Vote
from redraft.tools.backup.manifest import BackupError, show_time
from redraft.tools.backup.state import BackupState
from redraft.topology.records import MigrationRecord
from redraft.topology.state import TOPOLOGY_GROUP

STEP_MS: Final = 1000
"""How far one group's replay may run ahead of the others.  This bounds the transactions to track."""
SKEW_MAX_MS: Final = 10_000
"""The largest tolerated difference between the groups' clocks, or the ends of their archived logs."""


def read_archive(
    state: BackupState, directories: Sequence[Location], to_ms: int | None, keys: Keys = NO_KEYS
) -> Archive:
    """Open and verify the archive from a backup's time to `to_ms`, or to its end if that is None."""
    living = {each.group_id for each in state.topology.groups}
    dropped = dict.fromkeys(set(range(state.topology.next_group_id)) - living, sys.maxsize)
    return Archive(
        directories,
        state.manifest.cluster_id,
        dropped | state.manifest.indexes,
        from_ms=state.unix_ms,
        to_ms=inf if to_ms is None else to_ms,
        histories={group: replay.applier.history for group, replay in state.groups.items()},
        keys=keys,
    )


def is_silent(archive: Archive, group: int) -> bool:
    """Return whether a group still existed at the archive's end, but didn't answer, as without a quorum."""
    log, last_ms = archive.logs[group], max(each.last_ms for each in archive.logs.values())
    is_at_end = last_ms - log.silent_ms <= SKEW_MAX_MS + archive.interval_ms
    return is_at_end and log.lost_index <= log.last_index and log.last_ms <= log.complete_ms < log.silent_ms


class Replay:
    """A single-use point-in-time replay of archived logs.  Call `advance` and then `settle`."""

    def __init__(self, state: BackupState, archive: Archive) -> None:
        self._state = state
        self._archive = archive
        self._logs = archive.logs
        self._half_done: dict[TransactionId, dict[int, Vote]] = {}
        """Maps each partly executed transaction to the votes of the groups that have executed it."""
        for group, replay in state.groups.items():
            replay.follow(self._logs[group].entries())
            for transaction_id, vote in replay.early_commits.items():
                assert vote.tally is not None
                # The tally's voters must not be awaited, because they may have forgotten their votes.
                tally = replace(vote.tally, unknown=vote.groups)
                self._half_done.setdefault(transaction_id, {})[group] = replace(vote, tally=tally)

    def advance(self, to_ms: int | None, on_progress: Callable[[int], None] = lambda _unix_ms: None) -> None:
        """Replay up to a Unix time, or to the archive's end if None.  Raises BackupError at a gap."""
        state = self._state
        if to_ms is not None and to_ms < state.unix_ms:
            raise BackupError(
                f"This backup is from {show_time(state.unix_ms)}, which is after that time: use an older one."
            )
        while to_ms is None or state.unix_ms < to_ms:
            end_ms, group = min((self._logs[each].complete_ms, each) for each in self._needed_groups())
            if end_ms <= state.unix_ms:
                if to_ms is None and not self._is_cut_short(group):
                    return
                raise self._missing(group)
            next_ms = self._next_ms()
            # Topology changes and splits can change the set of groups needed, so end the step at the next
            # one.
            limits = (
                to_ms,
                state.groups[TOPOLOGY_GROUP].next_ms,
                *(state.groups[each.source].next_ms for each in self._splits_to_begin()),
                None if next_ms is None else next_ms + STEP_MS,
            )
            self._apply_through(min([end_ms, *(limit for limit in limits if limit is not None)]))
            on_progress(state.unix_ms)

    def settle(self) -> None:
        """Advance until no transaction or migration is half done.

        Raises BackupError if entries are missing.
        """
        limit_ms = self._state.unix_ms + SKEW_MAX_MS
        while True:
            while (group := self._lacking_vote()) is not None:
                if not self._step(group):
                    raise self._missing(group)
            if self._state.slots_by_group() is not None:
                break
            if (next_ms := self._next_ms()) is None or next_ms > limit_ms:
                raise BackupError(
                    "The archive ends in the middle of a slot migration: choose an earlier time."
                )
            self._apply_through(next_ms)
        self._commit_decided()

    def _needed_groups(self) -> set[int]:
        topology = self._state.topology
        owners = {group.group_id for group in topology.groups if group.slots}
        needed = owners.union([TOPOLOGY_GROUP], *((each.source, each.target) for each in topology.migrations))
        return needed & self._state.groups.keys()

    def _splits_to_begin(self) -> list[MigrationRecord]:
        groups, migrations = self._state.groups, self._state.topology.migrations
        return [
            each
            for each in migrations
            if each.in_place and each.source in groups and each.target not in groups
        ]

    def _is_cut_short(self, group: int) -> bool:
        """Return whether a group's archived log ends because entries are missing, rather than normally."""
        log, last_ms = self._logs[group], max(each.complete_ms for each in self._logs.values())
        is_behind = last_ms - self._state.unix_ms > SKEW_MAX_MS + self._archive.interval_ms
        return (
            bool(log.resumes_at)
            or self._archive.is_damaged_after(self._state.unix_ms)
            or (is_behind and not is_silent(self._archive, group))
            or self._state.unix_ms < self._archive.branch.began_ms
            or self._archive.rollback_ms < inf
        )

    def _next_ms(self) -> int | None:
        times = (replay.next_ms for replay in self._state.groups.values())
        return min((each for each in times if each is not None), default=None)

    def _apply_through(self, unix_ms: int) -> None:
        state = self._state
        state.unix_ms = max(state.unix_ms, unix_ms)
        done: set[int] = set()
        while left := [group for group in state.groups if group not in done]:  # Splits may add groups.
            for group in left:
                while (next_ms := state.groups[group].next_ms) is not None and next_ms <= state.unix_ms:
                    self._step(group)
            done.update(left)
        for record in state.new_groups():
            state.add_group(record).follow(self._logs[record.group_id].entries())
        for group in state.dropped_groups():
            del state.groups[group]

    def _step(self, group: int) -> bool:
        """Apply a group's next entry and record the transactions that it commits.

        Return False at the log's end.
        """
        replay, prepared = self._state.groups[group], self._prepared(group)
        if replay.runs_back:
            raise mixed_at(group, replay.applier.applied_index + 1)
        if not replay.step():
            return False
        if (split := replay.begun_split) is not None and split[1] not in self._state.groups:
            log = self._archive.log_after(split[1], replay.applier.applied_index)
            self._state.split_off(replay, *split).follow(log.entries())
        for transaction_id in prepared:
            vote = replay.keyspace.transactions.votes.get(transaction_id)
            if vote is not None and (vote.phase is Phase.COMMITTED or vote.tally is not None):
                votes = self._half_done.setdefault(transaction_id, {})
                votes[group] = vote
                have_ended = all(each.phase is Phase.COMMITTED for each in votes.values())
                if have_ended and not _unknown(votes, vote.groups):
                    del self._half_done[transaction_id]
        return True

    def _prepared(self, group: int) -> dict[TransactionId, Vote]:
        votes = self._state.groups[group].keyspace.transactions.votes
        return {each: vote for each, vote in votes.items() if vote.phase is Phase.PREPARED}

    def _lacking_vote(self) -> int | None:
        """Return a group that has yet to cast a vote that another group has acted on, or None."""
        for transaction_id, votes in self._half_done.items():
            for vote in votes.values():
                for group in (vote.tally or Tally()).voters(vote.groups):
                    if (
                        group in self._state.groups
                        and group not in votes
                        and transaction_id not in self._prepared(group)
                    ):
                        return group
        return None

    def _commit_decided(self) -> None:
        for group in self._state.groups:
            for transaction_id, vote in self._prepared(group).items():
                self._half_done.setdefault(transaction_id, {})[group] = vote
        for group, replay in self._state.groups.items():
            for transaction_id, vote in self._prepared(group).items():
                tally = _tally_of(votes := self._half_done[transaction_id], vote.groups)
                if vote.is_mixed or not tally.unknown:
                    # The replay may have stopped long before the entry with the real COMMIT.
                    replay.keyspace.transactions.latest_ms = replay.applier.clock_ms + SKEW_MAX_MS
                    time = time_words(list(map(yes_of, votes.values())))
                    replay.execute(encode_step(b"COMMIT", transaction_id.encode(), *tally.encode(), *time))

    def _missing(self, group: int) -> BackupError:
        log, time = self._logs[group], show_time(self._state.unix_ms)
        if self._state.unix_ms >= self._archive.rollback_ms:
            what = "continues with another history, as after a rollback of disks"
        elif log.resumes_at:
            what = f"has a hole in group {group}, from entry {log.last_index + 1} to {log.resumes_at - 1}"
        elif self._archive.is_damaged_after(self._state.unix_ms):
            what = "has damage that no other node's files are known to replace"
        else:
            what = f"ends with entry {log.last_index} of group {group}"
        return BackupError(
            f"The archive {what}. This backup can be restored up to {time}; "
            "a later time needs the archive of another node, or a later backup."
        )


def _refused(votes: dict[int, Vote]) -> set[int]:
    return {group for vote in votes.values() if vote.tally is not None for group in vote.tally.refused}


def _unknown(votes: dict[int, Vote], groups: list[int]) -> set[int]:
    return groups - votes.keys() - _refused(votes)


def _tally_of(votes: dict[int, Vote], groups: list[int]) -> Tally:
    """Return what the yes votes of some groups show together."""
    left_out = map(int, left_out_by(list(map(yes_of, votes.values()))))
    return Tally(sorted(left_out), sorted(_refused(votes)), sorted(_unknown(votes, groups)))
