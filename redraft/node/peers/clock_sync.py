"""Keeps the cluster time (`redraft.node.runtime.cluster_time`) up to date, and the groups' clocks in step.

Heartbeat replies supply the readings of the peers' wall clocks.  A TimeReport that is not settled asks for
the receiver's, and a node sends one with its heartbeats for as long as it is not settled.  It also saves the
steady time, which stays valid until the machine reboots.  A guess is never saved.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Container, Iterable
from functools import partial
from math import inf
from typing import Final

from redraft.base.wiring import unwired
from redraft.node.peers.peer_links import Links
from redraft.node.runtime.cluster_time import VAGUE_MS, Reading
from redraft.node.runtime.context import NodeContext
from redraft.node.startup.startup_state import NodeMetadata
from redraft.node.transport.node_messages import NO_GROUP, TimeBasis, TimeReport
from redraft.raft.liveness import Liveness
from redraft.replica.group_clock import AGREES_MS, STEP_LASTS_MS, STEP_MS, is_step
from redraft.replica.replica import Replica
from redraft.storage.snapshot.worker import Submit
from redraft.topology.records import Topology
from redraft.topology.state import TOPOLOGY_GROUP, Command, SetClockSteps

SAVED_ERROR_MS_MAX: Final = AGREES_MS / 2
LAG_PART_MS: Final = 10
"""How much of a logged lag a clock makes up per entry.  A new leader's clock can leap by that much."""
SAVE_MS: Final = 60_000
"""How often the steady time is saved anyway.  The older the record, the more of a slew passes for drift."""

log = logging.getLogger("redraft.node")


class ClockSync:
    def __init__(
        self,
        context: NodeContext,
        links: Links,
        liveness: Liveness,
        metadata: NodeMetadata,
        topology: Callable[[], Topology],
        *,
        submit: Submit,
    ) -> None:
        self._context = context
        self._time = context.cluster_time
        self._links = links
        self._liveness = liveness
        self._metadata = metadata
        self._topology = topology
        self._submit = submit
        self._heard: set[int] = set()
        """The peers that have answered since this node was last settled."""
        self._needed_ms = inf
        """When a leader first had to wait for their answers."""
        self._saved_ms, self._save_due_ms = metadata.wall_offset_ms, -inf
        self._time.steps_ms = topology().clock_steps_ms
        if self._saved_ms is None:
            self._time.steady_ms += self._time.steps_ms
        else:
            self._time.resume(self._saved_ms)
        self.change_topology: Callable[[Command], None] = unwired

    # ---- the node's time ----

    def _readings(self) -> tuple[list[Reading], int]:
        """Return the newest reading of each machine that has one, this one first, and the number of all."""
        context, peers, topology = self._context, self._liveness.peers, self._topology()
        newest: dict[str, tuple[float, Reading]] = {}
        for node in topology.nodes:
            if (peer := peers.get(node.node_id)) is not None and peer.wall_range_ms is not None:
                sample = peer.contact_ms, peer.wall_range_ms
                newest[node.machine] = max(sample, newest.get(node.machine, sample))
        machine = own.machine if (own := topology.node(context.node_id)) else ""
        before_ms, wall_ms, after_ms = context.now_ms(), context.clock.wall_ms(), context.now_ms()
        others = [reading for each, (_ms, reading) in newest.items() if each != machine]
        machines = {machine, *(node.machine for node in topology.nodes)}
        return [(wall_ms - after_ms, wall_ms - before_ms), *others], len(machines)

    def update(self) -> None:
        """Adopt the recorded steps, and compare the time with the wall clocks."""
        context, time = self._context, self._time
        time.steps_ms = self._topology().clock_steps_ms
        # This comes first, because a gap that a node finds at its start is no step that groups are following.
        time.allow_records(not context.role.is_standby)
        time.update(*self._readings(), context.now_ms())
        if time.is_settled:
            self._heard.clear()
            self._needed_ms = inf

    def beat(self, pinged: Iterable[int]) -> None:
        """Update the time, and ask peers for theirs unless it is settled."""
        self.update()
        if not self._time.is_settled:
            for peer in sorted({*pinged, *self._unheard()}):
                self._report_to(peer)

    def follow_steps(self, led: Container[int], have_leaders: Callable[[], bool]) -> None:
        """Close a large gap that has lasted, and save the steady time if it has moved."""
        time, now_ms = self._time, self._context.now_ms()
        if is_step(time.gap_ms):
            time.close_unrecorded_gap(have_leaders=have_leaders())
            if TOPOLOGY_GROUP in led and (steps_ms := time.steps_to_record()) is not None:
                log.warning(
                    "most clocks have jumped by %.1f s, and expiry times move along", time.gap_ms / 1000
                )
                self.change_topology(SetClockSteps(steps_ms))
        if time.basis is TimeBasis.KNOWN and (
            self._saved_ms is None
            or abs(time.steady_ms - self._saved_ms) > SAVED_ERROR_MS_MAX
            or now_ms >= self._save_due_ms
        ):
            self._saved_ms, self._save_due_ms = time.steady_ms, now_ms + SAVE_MS
            self._submit(partial(self._metadata.save_wall_offset, time.steady_ms), lambda _error: None)

    # ---- peers ----

    def _unheard(self) -> set[int]:
        return self._links.by_peer.keys() - self._heard

    def link_up(self, peer: int) -> None:
        """Ask a newly linked peer for its time, unless this node's is settled."""
        self._heard.discard(peer)
        if not self._time.is_settled:
            self._report_to(peer)

    def _report_to(self, peer: int, asked_ms: float | None = None) -> None:
        time, now_ms = self._time, self._context.now_ms()
        report = TimeReport(
            now_ms + time.clocks_ms, now_ms + time.steady_ms, time.is_settled, time.basis, now_ms, asked_ms
        )
        self._links.send(peer, NO_GROUP, report)

    def on_report(self, peer: int, _group: int, report: TimeReport) -> None:
        """Answer a peer's question, or note its answer."""
        time, now_ms = self._time, self._context.now_ms()
        if report.asked_ms is None:
            if not report.is_settled:
                self._report_to(peer, report.sent_ms)
            if report.basis > time.basis:
                self._report_to(peer)
            return
        low, high = report.steady_ms - now_ms, report.steady_ms - report.asked_ms
        if high - low <= VAGUE_MS:
            self._heard.add(peer)
        if not time.is_settled:
            self.update()
            time.hear((low, high), report.basis, now_ms, is_settled=report.is_settled)
            self.update()

    # ---- the groups' clocks ----

    def start_clock(self, replica: Replica) -> None:
        """Start a new leader's clock, unless it is worth waiting for the time of peers."""
        context, time, applier = self._context, self._time, replica.applier
        assert replica.raft.log.term(applier.applied_index) == replica.raft.term, "earlier terms are applied"
        self.update()
        now_ms = context.now_ms()
        if not time.is_settled:
            self._needed_ms = min(self._needed_ms, now_ms)
            # A node that goes by the clocks must know all steps, and its topology may be old.
            has_time = time.basis or (time.is_confirmed and applier.keyspace.clock_steps_ms == time.steps_ms)
            is_patient = now_ms - self._needed_ms < context.config.election_timeout_ms
            if is_patient and (self._unheard() or not has_time):
                return
        if not time.basis:
            time.go_by_clocks(self._readings()[0], applier.clock_ms - applier.clock_offset_ms - now_ms)
            if time.basis is TimeBasis.GUESS:
                log.warning("no majority of the clocks agrees on the time, so this node goes by the earliest")
            self.update()
            for peer in sorted(self._links.by_peer):  # They ask right away, in case this node fails.
                self._report_to(peer)
        assert time.basis, "no clock starts without an estimate of the time"
        # The two times differ only during an unrecorded step, which the group may or may not have taken.
        earlier_ms, later_ms = sorted((time.steady_ms, time.followed_ms))
        is_behind = applier.clock_ms - applier.clock_base_ms - now_ms - earlier_ms > STEP_MS
        offset_ms = time.followed_ms if not applier.clock_ms else later_ms if is_behind else earlier_ms
        unix_ms = context.role.group_time_ms(now_ms + offset_ms - time.steps_ms)
        replica.start_clock(unix_ms + time.steps_ms, now_ms)

    def group_clock_ms(self, replica: Replica) -> int:
        """Return the current time on the clock of a group that this node leads."""
        assert replica.clock is not None
        context, time = self._context, self._time
        now_ms = context.now_ms()
        return (
            self.hold_clock(replica)
            if context.role.is_standby
            else replica.clock.read(now_ms + time.followed_ms, now_ms)
        )

    def hold_clock(self, replica: Replica) -> int:
        """Advance a leader's clock to the time that the cluster's role allows, and return its time."""
        assert replica.clock is not None
        context, time = self._context, self._time
        now_ms = context.now_ms()
        return replica.clock.jump_to(
            context.role.group_time_ms(now_ms + time.offset_ms) + time.steps_ms, now_ms
        )

    def is_in_step(self, replica: Replica) -> bool:
        """Return whether a leader's clock needs no attention."""
        clock, time, now_ms = replica.clock, self._time, self._context.now_ms()
        return (
            clock is not None
            and clock.steps_ms == time.steps_ms
            and (self._context.role.is_standby or clock.agrees(now_ms + time.followed_ms, now_ms))
        )

    def _is_lag(self, base_ms: int, extra_steps_ms: int) -> bool:
        """Return whether a group's steps beyond the topology's can stand for a lag that lowered its base."""
        return 0 < extra_steps_ms <= -base_ms <= STEP_MS and self._time.records_steps

    def keep_in_step(self, replica: Replica) -> bool:
        """Have a leader log new steps, or a new base for a clock that is far off.  Return whether it did."""
        context, time, clock = self._context, self._time, replica.clock
        if clock is None or replica.raft.transferring_to:
            return False
        now_ms, base_ms = context.now_ms(), clock.base_ms
        if not context.role.is_standby:
            lasts_ms = STEP_LASTS_MS if is_step(time.gap_ms) and not time.records_steps else 0
            base_ms = clock.suitable_base(now_ms + time.followed_ms, now_ms, lasts_ms)
        if time.records_steps and not time.is_settled:
            # If this node's time is behind, a larger base would make the next leader's clock leap.
            base_ms = min(base_ms, clock.base_ms)
        # A large gap may mean that this node's topology is older than the group's last entry.
        keeps_steps = is_step(time.gap_ms) or self._is_lag(base_ms, clock.steps_ms - time.steps_ms)
        steps_ms = clock.steps_ms if keeps_steps else time.steps_ms
        lost_ms, lag_ms = clock.base_ms - base_ms, 0 if is_step(time.gap_ms) else steps_ms - time.steps_ms
        if lost_ms > 0 and self._is_lag(base_ms, lag_ms + lost_ms):
            steps_ms += lost_ms
        elif (
            lag_ms
            and not lost_ms
            and time.is_settled
            and clock.has_caught_up(now_ms + time.steady_ms, now_ms)
        ):
            part_ms = min(lag_ms, LAG_PART_MS)
            base_ms, steps_ms = base_ms + part_ms, steps_ms - part_ms
        if (base_ms, steps_ms) == (clock.base_ms, clock.steps_ms):
            return False
        replica.propose_clock_offset(self.group_clock_ms(replica), base_ms, steps_ms)
        return True
