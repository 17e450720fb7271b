"""Mutations of the node: reads, leases, exactly-once sessions, blocked clients."""

from __future__ import annotations

import math
from collections.abc import Collection, Iterable, Iterator

from redraft.base.configuration.config import Config
from redraft.base.long_reply import Reply
from redraft.node import parts
from redraft.node.blocking.blocked_keys import BlockedKeys
from redraft.node.control import reconciler
from redraft.node.control.leader_balance import LeaderBalance
from redraft.node.control.semantics_upgrade import SemanticsUpgrade
from redraft.node.keys.change_feed import ChangeFeed
from redraft.node.peers.clock_sync import ClockSync
from redraft.node.peers.heartbeat import Heartbeat
from redraft.node.peers.reachability import Reachability
from redraft.node.peers.sickness import Sickness
from redraft.node.requests.prefetcher import Prefetcher
from redraft.node.requests.read_path import ReadPath, ReadRounds
from redraft.raft import election, replication
from redraft.raft.state import State
from redraft.replica import proposals, wait_queue
from redraft.replica.proposals import Proposals
from redraft.replica.read_index import ReadBatch, ReadIndexQueue
from redraft.replica.replica import Replica
from redraft.replica.request import Request
from redraft.replica.request_batch import RequestBatch
from redraft.replica.sessions import Session, Sessions
from redraft.server.clients.blocked_clients import BlockedClient
from redraft.simulation.mutations.registry import mutation
from redraft.simulation.world.patching import replaced
from redraft.storage.keyspace.keyspace import Keyspace
from redraft.topology.records import Topology
from redraft.transactions.requests.plan import Plan

# ---- reads ----


@mutation("reads of several groups are repeated if a key has changed meanwhile")
def multi_group_read_torn() -> Iterator[None]:
    exec_request = Plan.exec_request

    def unwatched(plan: Plan, group: int, _watched: object, time: bytes, *, is_counted: bool) -> bytes:
        return exec_request(plan, group, (), time, is_counted=is_counted)

    with replaced(Plan, exec_request=unwatched):
        yield


@mutation("no read is served before an entry of the leader's term is committed (Raft §8)")
def read_index_before_noop() -> Iterator[None]:
    begin = replication.begin_term

    def begin_term(state: State, now_ms: float) -> None:
        begin(state, now_ms)
        state.committed_in_term = True

    def changed(replica: Replica) -> None:
        leadership_changed(replica)
        if replica.leads:
            replica.start_clock(0.0, replica.raft.now_ms)

    leadership_changed = Replica.leadership_changed
    with (
        replaced(election, begin_term=begin_term),
        replaced(Replica, leadership_changed=changed),
        replaced(ClockSync, keep_in_step=lambda _self, _replica: False),
    ):
        yield


@mutation("each request for a read index has a new id (thesis §6.4)")
def read_index_id_reused() -> Iterator[None]:
    def join(rounds: ReadRounds, path: ReadPath, _peers: object) -> int:
        rounds._waiting[path] = None
        if not rounds.open_round:
            rounds.open_round = max(1, rounds._heartbeat._liveness._round)
            rounds._heartbeat.open_round()
        return rounds.open_round

    with replaced(ReadRounds, join=join):
        yield


@mutation("a read waits until its read index is applied")
def read_before_apply() -> Iterator[None]:
    def take_ready(reader: ReadIndexQueue, _applied_index: int) -> ReadBatch | None:
        return reader.ready.popleft() if reader.ready else None

    with replaced(ReadIndexQueue, take_ready=take_ready):
        yield


@mutation("a leader gives up its lease before it transfers its leadership")
def lease_kept_during_transfer() -> Iterator[None]:
    def lease_holds(heartbeat: Heartbeat, replica: Replica) -> bool:
        raft = replica.raft
        transferred, raft.transferred_in_term = raft.transferred_in_term, False
        held = original(heartbeat, replica)
        raft.transferred_in_term = transferred
        return held

    original = Heartbeat.lease_holds
    with replaced(Heartbeat, lease_holds=lease_holds):
        yield


@mutation("a follower remembers the last contact with its leader after their link broke")
def leader_contact_forgotten_with_link() -> Iterator[None]:
    with replaced(State, consult_liveness=lambda _state: None):
        yield


@mutation("a lease lasts only as long as the followers have promised, whatever the leader's own settings")
def lease_from_own_settings() -> Iterator[None]:
    lease_ms = Config.lease_ms
    with replaced(Config, lease_ms=lambda config, _peer: lease_ms(config, config.timing)):
        yield


@mutation("a restarted node keeps the promises of its earlier settings")
def promise_forgotten_with_settings() -> Iterator[None]:
    with replaced(parts, keep_earlier_promises=lambda *_: 0.0):
        yield


@mutation("a lease is shorter than an election timeout by the drift of clocks")
def lease_too_long() -> Iterator[None]:
    with replaced(Config, lease_ms=lambda _config, peer: 3 * peer.promise_ms):
        yield


# ---- sessions ----


@mutation("a request batch that is sent again is not executed again")
def request_batches_not_deduplicated() -> Iterator[None]:
    admit = Sessions.admit

    def admit_again(sessions: Sessions, batch: RequestBatch) -> Session | None:
        session = admit(sessions, batch)
        if session is not None:
            session.replies.pop(batch.sequence, None)
        return session

    with replaced(Sessions, admit=admit_again):
        yield


@mutation("a request batch is not executed after its reply was acknowledged or its origin node restarted")
def late_request_batches_executed() -> Iterator[None]:
    admit = Sessions.admit

    def admit_late(sessions: Sessions, batch: RequestBatch) -> Session | None:
        session = admit(sessions, batch)
        return session if session is not None else Session(batch.incarnation)

    with replaced(Sessions, admit=admit_late):
        yield


@mutation('an error says "not executed" only if no log and no link has seen the request')
def unknown_outcome_reported_as_refused() -> Iterator[None]:
    with replaced(proposals, TIMEOUT=proposals.CLUSTERDOWN):
        yield


@mutation("a request whose batch has timed out gets an answer")
def timed_out_request_unanswered() -> Iterator[None]:
    fail = Request.fail

    def fail_silently(request: Request, reply: bytes) -> None:
        if reply != proposals.TIMEOUT:
            fail(request, reply)

    with replaced(Request, fail=fail_silently):
        yield


@mutation("each client gets its own replies, also to forwarded requests")
def replies_swapped_between_clients() -> Iterator[None]:
    def complete(of: Proposals, sequence: int, replies: list[Reply]) -> int:
        batch = of.inflight.get(sequence)
        if batch is not None and len({request.count for request in batch.requests}) == 1:
            batch.requests.reverse()
        return original(of, sequence, replies)

    original = Proposals.complete
    with replaced(Proposals, complete=complete):
        yield


# ---- blocked clients ----


@mutation("a new leader learns of the clients that are blocked on its keys")
def blocked_clients_not_reported_to_new_leader() -> Iterator[None]:
    with replaced(BlockedKeys, follow_leaders=lambda _keys: None, restate=lambda _keys: None):
        yield


@mutation("if a woken client disconnects, the next one is woken")
def woken_client_leaves_without_waking_next() -> Iterator[None]:
    def drop(keys: BlockedKeys, peer: int, group: int, tickets: Iterable[int]) -> None:
        waiters = keys.wait_queues[group]._waiters if group in keys.wait_queues else {}
        original(
            keys,
            peer,
            group,
            [t for t in tickets if (peer, t) not in waiters or not waiters[peer, t].woken_for],
        )

    original = BlockedKeys._drop
    with replaced(BlockedKeys, _drop=drop), replaced(wait_queue, WOKEN_MS_MAX=math.inf):
        yield


@mutation("a leader forgets a woken client of which it hears nothing, as its CancelWait may be lost")
def lost_cancel_never_heals() -> Iterator[None]:
    with (
        replaced(wait_queue, WOKEN_MS_MAX=math.inf),
        replaced(BlockedKeys, on_waiting=lambda *_: None, forget_silent_nodes=lambda *_: None),
    ):
        yield


@mutation("a blocking command returns nil only if a try has found nothing: locked is not empty")
def locked_taken_for_empty() -> Iterator[None]:
    with replaced(BlockedClient, _owes_try=lambda _client: False):
        yield


@mutation("only a lock on its own keys keeps a blocked client from being woken")
def slot_lock_starves_wake_up() -> Iterator[None]:
    def is_locked(keyspace: Keyspace, slots: Collection[int], _keys: Iterable[bytes]) -> bool:
        return not keyspace.transactions.locked.isdisjoint(slots)

    with replaced(wait_queue, _is_locked=is_locked, RESERVED_MS_MAX=math.inf):
        yield


@mutation("WATCH reports only changes of the watched key")
def watch_by_slot() -> Iterator[None]:
    def has_changed(keyspace: Keyspace, slot: int, _key: bytes, index: int) -> bool:
        return keyspace.modified is not None and keyspace.modified[slot] > index

    with replaced(Keyspace, has_changed=has_changed):
        yield


@mutation("a semantics version is used only when all members know it")
def semantics_unknown_to_a_member() -> Iterator[None]:
    """Make the topology leader enable a semantics version as soon as its own release supports it."""

    def known_by_all(upgrade: SemanticsUpgrade) -> int:
        return upgrade.newest

    with replaced(SemanticsUpgrade, _known_by_all=known_by_all):
        yield


@mutation("a node that may have missed changes invalidates all copies")
def lost_changes_unreported() -> Iterator[None]:
    with replaced(ChangeFeed, _lost=lambda _feed: None):
        yield


# ---- placement ----


@mutation("a machine has one voter of a group at most")
def two_voters_on_a_machine() -> Iterator[None]:
    def all_vote(topology: Topology) -> tuple[tuple[int, ...], tuple[int, ...]]:
        return tuple(node.node_id for node in topology.nodes), ()

    with replaced(reconciler, topology_group_placement=all_vote):
        yield


# ---- broken links ----


@mutation("a leader with a broken link hands over to a better connected voter")
def leader_stays_behind_broken_link() -> Iterator[None]:
    with replaced(LeaderBalance, _is_best_connected=lambda *_: True):
        yield


@mutation("a node is a group's primary only while it reaches the leader")
def cut_off_primary_keeps_its_clients() -> Iterator[None]:
    with replaced(Reachability, can_serve=lambda known, node, _group: known.is_up(node)):
        yield


# ---- sick nodes ----


@mutation("a sick node hands over its groups")
def sick_leader_stays() -> Iterator[None]:
    with replaced(LeaderBalance, _can_lead=True):
        yield


@mutation("a disk read that doesn't end makes a node sick")
def hung_read_goes_unnoticed() -> Iterator[None]:
    with replaced(Prefetcher, oldest_unfinished=lambda _self: 0):
        yield


@mutation("a node is sick only if most of its fellows do better")
def every_slow_node_is_sick() -> Iterator[None]:
    with replaced(Sickness, _stands_out=lambda _self, level: level > 1):
        yield
