"""Mutations of Raft: elections, replication, membership."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from msgspec.structs import replace

from redraft.node.hosting.replica_loader import ReplicaLoader
from redraft.node.snapshots.snapshot_sender import SnapshotSender
from redraft.raft import election, follower, log_handover, membership, replication
from redraft.raft.configuration import Configuration
from redraft.raft.entry import HardState
from redraft.raft.messages import AppendReply
from redraft.raft.state import Role, State
from redraft.replica.replica import Replica
from redraft.simulation.mutations.registry import mutation
from redraft.simulation.world.patching import replaced
from redraft.storage.wal.replay import GroupReplay

# ---- elections ----


@mutation("a vote is durable before it is sent (Raft figure 2)")
def vote_before_fsync() -> Iterator[None]:
    with replaced(election, _reply=lambda state, sender, reply: state.send(sender, reply)):
        yield


@mutation("a restarted node remembers its vote (Raft figure 2)")
def vote_forgotten_at_restart() -> Iterator[None]:
    save = GroupReplay.save

    def forget(replayed: GroupReplay, address: int, hard_state: HardState) -> None:
        save(replayed, address, hard_state._replace(voted_for=0))

    with replaced(GroupReplay, save=forget):
        yield


@mutation("a candidate needs an up-to-date log (Raft §5.4.1)")
def vote_for_outdated_log() -> Iterator[None]:
    with replaced(election, is_up_to_date=lambda _log, _index, _term: True):
        yield


@mutation("a node does not vote while its leader may have a lease (thesis §6.4.1)")
def vote_despite_lease() -> Iterator[None]:
    sticky = State.is_sticky

    def is_sticky(state: State, now_ms: float) -> bool:
        return state.role is Role.LEADER and sticky(state, now_ms)

    with replaced(State, is_sticky=is_sticky):
        yield


@mutation("a restarted node does not vote while a forgotten lease may last")
def vote_at_once_after_restart() -> Iterator[None]:
    replica = ReplicaLoader._replica

    def impatient(loader: ReplicaLoader, *of: Any, waits: bool) -> Replica:  # noqa: ARG001
        loader._promised_until_ms = 0.0
        return replica(loader, *of, waits=False)

    with replaced(ReplicaLoader, _replica=impatient):
        yield


# ---- replication ----


@mutation("an entry of an older term is not committed by counting replicas (Raft §5.4.2)")
def commit_of_older_term() -> Iterator[None]:
    advance = replication.advance_commit

    def advance_commit(state: State) -> None:
        start, state.term_start_index = state.term_start_index, 0
        advance(state)
        state.term_start_index = start

    with replaced(replication, advance_commit=advance_commit):
        yield


@mutation("an append is acknowledged after it is durable (Raft figure 2)")
def ack_before_fsync() -> Iterator[None]:
    def acknowledge(state: State, sender: int, match_index: int) -> None:
        state.send(sender, AppendReply(state.term, True, match_index, 0, 0))

    with replaced(follower, acknowledge=acknowledge):
        yield


@mutation("a leader counts itself only for entries that are durable on its disk")
def leader_counts_unsynced_entries() -> Iterator[None]:
    append_entry = State.append_entry

    def append_and_count(state: State, kind: int, data: bytes) -> int:
        index = append_entry(state, kind, data)
        state.own_match_index = index
        return index

    with replaced(State, append_entry=append_and_count):
        yield


@mutation("only a conflict truncates the log: a shorter append may be an old one (Raft §5.3)")
def late_append_truncates_log() -> Iterator[None]:
    with replaced(follower, new_entries=lambda _state, entries: entries):
        yield


@mutation("an append is refused if the previous entry does not match (Raft §5.3)")
def append_without_consistency_check() -> Iterator[None]:
    def on_append_entries(state: State, sender: int, message: Any, now_ms: float) -> None:
        prev_index = message.prev_log_index
        if state.commit_index <= prev_index <= state.log.last_index:
            message = replace(message, prev_log_term=state.log.term(prev_index))
        original(state, sender, message, now_ms)

    original = follower.on_append_entries
    with replaced(follower, on_append_entries=on_append_entries):
        yield


@mutation("a follower that lacks entries which are not in the log gets a snapshot (Raft §7)")
def snapshot_never_sent() -> Iterator[None]:
    with replaced(SnapshotSender, begin=lambda *_: None):
        yield


# ---- membership ----


@mutation("learners do not count for a quorum (thesis §4.2.1)")
def learners_counted_for_quorum() -> Iterator[None]:
    def reached(of: Configuration, value_of: Any) -> Any:
        values = sorted(map(value_of, of.nodes), reverse=True)
        return values[len(of.voters) // 2]

    with replaced(Configuration, quorum_value=reached):
        yield


@mutation("a replica that lost its log does not vote, and accepts only a snapshot")
def replica_without_log_takes_part() -> Iterator[None]:
    def begin_with(state: State, index: int, configuration: Configuration, later: Any) -> None:
        begin(state, index, configuration, later)
        state.is_uninitialized = False

    begin = State.set_configurations
    with replaced(State, set_configurations=begin_with):
        yield


@mutation("a replica that has discarded its state for a snapshot still votes")
def no_vote_after_discard() -> Iterator[None]:
    with replaced(ReplicaLoader, _has_discarded=lambda _loader, _group: False):
        yield


@mutation("a replica that may not campaign hands its log to the candidates that it denies")
def log_not_handed_over() -> Iterator[None]:
    with replaced(log_handover, offer=lambda *_arguments: None):
        yield


@mutation("a joint configuration also needs a majority of the old voters (Raft §6)")
def joint_without_old_majority() -> Iterator[None]:
    reached, tally = Configuration.quorum_value, Configuration.count_votes
    with replaced(
        Configuration,
        quorum_value=lambda of, value_of: reached(of._replace(outgoing=()), value_of),
        count_votes=lambda of, votes: tally(of._replace(outgoing=()), votes),
    ):
        yield


@mutation("a joint configuration is left only after it is committed (Raft §6)")
def joint_left_before_commit() -> Iterator[None]:
    enter = membership._propose_configuration

    def enter_twice(state: State, configuration: Configuration) -> int:
        index = enter(state, configuration)
        return enter(state, configuration._replace(outgoing=())) if configuration.is_joint else index

    with replaced(membership, _propose_configuration=enter_twice):
        yield


@mutation("voters change by way of a joint configuration (Raft §6)")
def membership_change_in_one_step() -> Iterator[None]:
    enter = membership._propose_configuration
    with replaced(
        membership,
        _propose_configuration=lambda state, configuration: enter(state, configuration._replace(outgoing=())),
    ):
        yield
