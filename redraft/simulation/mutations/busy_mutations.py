"""Mutations of the keepalive rules, by which a busy node keeps its groups and a hung node loses them."""

from __future__ import annotations

from collections.abc import Iterator

from redraft.accel import keepalive
from redraft.node.flush_cycle import FlushCycle
from redraft.node.peers.heartbeat import Heartbeat
from redraft.node.runtime.request_clock import RequestClock
from redraft.node.transport import link
from redraft.raft.liveness import Liveness
from redraft.raft.messages import Busy
from redraft.simulation.mutations.registry import mutation
from redraft.simulation.world.patching import replaced

# ---- the keepalive thread ----


@mutation("the keepalive thread does not wait for the interpreter, which one operation may keep for seconds")
def keepalive_waits_for_interpreter() -> Iterator[None]:
    with replaced(keepalive, is_busy=lambda _silent_s, _used_s, _busy_max_s: False):
        yield


@mutation("a thread that uses no CPU time is not reported as busy: it hangs in a system call")
def keepalive_of_hanging_node() -> Iterator[None]:
    original = keepalive.is_busy
    with replaced(
        keepalive, is_busy=lambda silent_s, _used_s, busy_max_s: original(silent_s, 1.0, busy_max_s)
    ):
        yield


@mutation("a node that is busy for very long loses its groups")
def keepalive_without_end() -> Iterator[None]:
    original = keepalive.is_busy
    with replaced(
        keepalive, is_busy=lambda silent_s, used_s, _busy_max_s: original(silent_s, used_s, float("inf"))
    ):
        yield


@mutation("keepalives have the version of the last LeaderClaims, also if a new leader is busy at once")
def keepalive_with_outdated_claims() -> Iterator[None]:
    def flush(heartbeat: Heartbeat) -> bool:
        told, heartbeat.on_claims = heartbeat.on_claims, lambda _version: None
        has_claims = original(heartbeat)
        heartbeat.on_claims = told
        return has_claims

    original = Heartbeat.flush
    with replaced(Heartbeat, flush=flush):
        yield


# ---- what a keepalive means ----


@mutation("a keepalive confirms no round and renews no lease")
def keepalive_renews_lease() -> Iterator[None]:
    def on_busy(liveness: Liveness, peer: int, message: Busy, now_ms: float) -> None:
        original(liveness, peer, message, now_ms)
        state = liveness.peer(peer)
        if state.linked:
            state.acked_round, state.contact_ms = liveness._round, now_ms

    original = Liveness.on_busy
    with replaced(Liveness, on_busy=on_busy):
        yield


@mutation("a keepalive counts only for the groups that its sender still leads")
def keepalive_of_former_leader() -> Iterator[None]:
    def on_busy(liveness: Liveness, peer: int, _message: Busy, now_ms: float) -> None:
        original(liveness, peer, Busy(liveness.peer(peer).known_version), now_ms)

    original = Liveness.on_busy
    with replaced(Liveness, on_busy=on_busy):
        yield


@mutation("the kernel does not break the link to a busy peer, which reads nothing")
def link_to_busy_peer_times_out() -> Iterator[None]:
    with replaced(link, BUSY_TIMEOUT_MS=link.USER_TIMEOUT_MS):
        yield


# ---- after a pause ----


@mutation("after a pause of its own a node first reads what others have sent, and then judges them")
def others_judged_right_after_pause() -> Iterator[None]:
    with replaced(Heartbeat, _excuse=lambda _heartbeat, _replica, contact_ms: contact_ms):
        yield


@mutation("only one pause after the last contact with a quorum counts as contact")
def each_pause_counts_as_contact() -> Iterator[None]:
    def excuse(heartbeat: Heartbeat, _replica: object, contact_ms: float) -> float:
        return max(contact_ms, heartbeat._resumed_ms)

    with replaced(Heartbeat, _excuse=excuse):
        yield


@mutation("a TimeoutNow that waited for a busy node is void")
def late_timeout_now_accepted() -> Iterator[None]:
    with replaced(RequestClock, has_resumed=lambda _clock: False):
        yield


# ---- groups with busy nodes ----


@mutation("followers learn that a long entry is committed before the leader executes it")
def long_entry_executed_before_followers_know() -> Iterator[None]:
    with replaced(FlushCycle, _announce_slow_entries=lambda _cycle, _gateways: None):
        yield


@mutation("leadership is handed only to a node that has just answered")
def leadership_handed_to_busy_node() -> Iterator[None]:
    with replaced(Heartbeat, in_touch=lambda _heartbeat, _peer: True):
        yield


# ---- quiet peers ----


@mutation("a node asks a quiet peer at once when the topology's leader misses it")
def missed_node_not_asked() -> Iterator[None]:
    with replaced(Heartbeat, on_missed=lambda _heartbeat, _peer, _group, _message: None):
        yield


@mutation("a peer that was not asked is not silent")
def quiet_peer_taken_for_silent() -> Iterator[None]:
    with replaced(Heartbeat, answers=Heartbeat.in_touch):
        yield
