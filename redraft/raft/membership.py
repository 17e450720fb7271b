"""Membership changes by joint consensus (Raft §6, thesis §4.3), one at a time.

    C_old  --change-->  C_old,new  --committed-->  C_new  --committed-->  removed nodes stop

A configuration is in force from the moment it is appended, committed or not, until its entry is truncated
(§6).  A change of voters goes through a joint configuration, which the leader leaves by itself.  A change
that affects only learners takes a single step, because the majorities stay the same.

Rules:
- A node is a learner before it becomes a voter (thesis §4.2.1).  It gets its first snapshot and catches up
  while no quorum depends on it.  Otherwise a group that loses its leader could need the votes of
  uninitialized replicas.
- The next change waits until both the previous change and an entry of the leader's own term are committed.
  The second condition fixes a bug of single-server changes (Ongaro 2015).  Joint consensus does not need it.
- A node that its latest configuration removes still campaigns while that configuration may be undone: it may
  be the only one that can win and commit it (thesis §4.2.2, figure 4.6).  Its own vote does not count then.
- Any replica grants votes to any candidate, even if it is a learner or does not know the candidate.  A node
  may not yet know that it is a voter, and a quorum that needs its vote would wait forever.  This is safe: the
  candidate's configuration decides which votes count, a vote is durable and given once per term, and the
  voter compares the logs (§5.4.1).
- A replica that lost its log must not vote.  Entries that it acknowledged before may be committed, and an old
  candidate may still count it as a voter.  So an uninitialized replica grants no votes.  It starts with a
  snapshot that contains its new membership, which is newer than anything it ever acknowledged.  Only a
  replica that has lost no entry may vote before that (`State.votes_uninitialized`).  It has either never
  acknowledged one, or discarded its state and kept its log (`install_snapshot`).
- Removed nodes are sent the configuration that removes them, as long as they respond.
"""

from __future__ import annotations

from collections.abc import Sequence

from redraft.base.rare_states import reached
from redraft.raft import read_leases
from redraft.raft.configuration import Configuration
from redraft.raft.entry import Entry, EntryKind
from redraft.raft.leader_transfer import transfer_to_best_voter
from redraft.raft.progress import Progress
from redraft.raft.state import Role, State

_KIND = int(EntryKind.CONFIGURATION)

# ---- every replica ----


def configurations_in(entries: Sequence[Entry]) -> list[tuple[int, Configuration]]:
    """Return (index, configuration) for each configuration entry, or raise CorruptionError."""
    return [(entry.index, Configuration.decode(entry.data)) for entry in entries if entry.kind == _KIND]


def update_configurations(state: State, first: int, found: list[tuple[int, Configuration]]) -> None:
    """Replace the configurations from index `first` onward with those `found` in newly appended entries."""
    known = state.configurations
    while known[-1][0] >= first:
        reached("a configuration is truncated")
        del known[-1]
    state.configuration = known[-1][1]
    for index, configuration in found:
        _add_configuration(state, index, configuration)
    if state.is_uninitialized:
        state.configuration = Configuration()


def _add_configuration(state: State, index: int, configuration: Configuration) -> None:
    known = state.configurations
    base = state.log.first_index - 1
    while len(known) > 1 and known[1][0] <= base:
        del known[0]  # No future snapshot will need this configuration.
    known.append((index, configuration))
    state.configuration = configuration
    state.spare = ()  # The new quorum may need followers whose entries were being deferred.


def may_campaign(state: State) -> bool:
    """Return whether this node is a voter in a configuration that is, or may turn out to be, in force."""
    if state.is_uninitialized:
        return False
    for index, configuration in reversed(state.configurations):
        if configuration.is_voter(state.node_id):
            return True
        if index <= state.commit_index:
            break
    return False


def is_removed(state: State) -> bool:
    """Return whether a committed configuration excludes this node."""
    return state.is_settled and not state.is_uninitialized and state.node_id not in state.configuration.nodes


# ---- the leader ----


def may_change(state: State) -> bool:
    """Return whether this node is the leader and is free to start a membership change."""
    return (
        state.role is Role.LEADER
        and state.committed_in_term
        and state.is_settled
        and not state.transferring_to
    )


def may_promote(state: State, node_id: int) -> bool:
    """Return whether the leader knows a learner to be initialized, and thus able to vote."""
    progress = state.progress.get(node_id)
    return progress is not None and not progress.removed_index and state.durable_index(node_id) > 0


def change(state: State, voters: tuple[int, ...], learners: tuple[int, ...]) -> int:
    """Start a membership change as the leader, and return the index of its first entry."""
    current = state.configuration
    for node_id in set(voters) - set(current.voters):
        assert may_promote(state, node_id), f"node {node_id} must be an initialized learner first"
    outgoing = () if set(voters) == set(current.voters) else current.voters
    return _propose_configuration(state, Configuration(voters, outgoing, learners))


def _propose_configuration(state: State, configuration: Configuration) -> int:
    assert configuration.is_valid
    assert configuration.voters
    read_leases.revoke(state)
    index = state.append_entry(EntryKind.CONFIGURATION, configuration.encode())
    _add_configuration(state, index, configuration)
    state.configuration_pending = True
    assert not state.transferring_to or state.transferring_to in configuration.voters
    nodes = configuration.nodes
    for peer in nodes:
        known = state.progress.get(peer)
        if peer != state.node_id and (known is None or known.removed_index):
            state.progress[peer] = Progress(index, joined_index=index)
    for peer, progress in state.progress.items():
        if peer not in nodes and not progress.removed_index:
            progress.removed_index = index
    return index


def joined_index(state: State, node_id: int) -> int:
    """Return the index of the earliest known configuration since which a node has always been a member."""
    joined = state.configuration_index
    for index, configuration in reversed(state.configurations):
        if node_id not in configuration.nodes:
            break
        joined = index
    return joined


def on_commit(state: State) -> None:
    """Take the next step of a membership change, if the leader has committed its configuration.

    A joint configuration is followed by the final one.  After that, a leader that is no longer a voter
    transfers leadership.
    """
    configuration = state.configuration
    if state.configuration_index > state.commit_index:
        return
    if configuration.is_joint:
        _propose_configuration(state, configuration._replace(outgoing=()))
    else:
        state.configuration_pending = False
        if not configuration.is_voter(state.node_id):
            reached("a leader removes itself")
            transfer_to_best_voter(state)
