"""Keeps the cluster time (`redraft.node.runtime.cluster_time`) up to date, and starts group clocks from it.

Heartbeat replies supply the readings of the peers' clocks.  A node reports its own estimate on each new link,
and with its heartbeats for as long as the clocks alone would not lead a peer to it.  It also saves the steady
time, which stays valid until the machine reboots.  A guess is never saved.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable
from math import inf
from typing import Final

from redraft.commands.gates import TIME_REPORTS
from redraft.node.peers.peer_links import Links
from redraft.node.runtime.cluster_time import Reading
from redraft.node.runtime.context import NodeContext
from redraft.node.startup.startup_state import NodeMetadata
from redraft.node.transport.node_messages import NO_GROUP, TimeBasis, TimeReport
from redraft.raft.liveness import Liveness
from redraft.replica.group_clock import AGREES_MS
from redraft.replica.replica import Replica
from redraft.topology.records import Topology

SAVED_ERROR_MS_MAX: Final = AGREES_MS / 2

log = logging.getLogger("redraft.node")


class ClockSync:
    def __init__(
        self,
        context: NodeContext,
        links: Links,
        liveness: Liveness,
        metadata: NodeMetadata,
        topology: Callable[[], Topology],
    ) -> None:
        self._context = context
        self._time = context.cluster_time
        self._links = links
        self._liveness = liveness
        self._metadata = metadata
        self._topology = topology
        self._owed: set[int] = set()
        """The peers that have yet to hear that this node's time is settled."""
        self._unsettled: dict[int, float] = {}
        """The steady time of each peer whose last report was not settled."""
        self._needed_ms = inf
        """When a leader on this node first had to wait for an estimate."""
        self._saved_ms = metadata.wall_offset_ms
        if self._saved_ms is not None:
            self._time.resume(self._saved_ms)

    def _readings(self) -> tuple[list[Reading], int]:
        """Return the newest reading of each machine that has one, and the number of all machines."""
        context, peers, topology = self._context, self._liveness.peers, self._topology()
        newest: dict[str, tuple[float, Reading]] = {}
        for node in topology.nodes:
            if (peer := peers.get(node.node_id)) is not None and peer.wall_range_ms is not None:
                sample = peer.contact_ms, peer.wall_range_ms
                newest[node.machine] = max(sample, newest.get(node.machine, sample))
        own = topology.node(context.node_id)
        before_ms, wall_ms, after_ms = context.now_ms(), context.clock.wall_ms(), context.now_ms()
        newest[own.machine if own else ""] = after_ms, (wall_ms - after_ms, wall_ms - before_ms)
        machines = {node.machine for node in topology.nodes}.union(newest)
        return [reading for _ms, reading in newest.values()], len(machines)

    def beat(self, pinged: Iterable[int]) -> None:
        """Update the time, and report it for as long as it is not settled, and once afterward."""
        self._time.update(*self._readings(), self._context.now_ms())
        for peer in sorted(self._owed if self._time.is_settled else pinged):
            self.report_to(peer)

    def report_to(self, peer: int) -> None:
        """Send this node's estimate to a peer, if there is one."""
        time, now_ms = self._time, self._context.now_ms()
        (self._owed.discard if time.is_settled else self._owed.add)(peer)
        if time.basis and self._links.semantics(peer) >= TIME_REPORTS:
            steady_ms = min(time.steady_ms, time.offset_ms)
            report = TimeReport(now_ms + time.offset_ms, now_ms + steady_ms, time.is_settled, time.basis)
            self._links.send(peer, NO_GROUP, report)

    def on_report(self, peer: int, _group: int, report: TimeReport) -> None:
        """Note a peer's estimate."""
        time, now_ms = self._time, self._context.now_ms()
        # An estimate that this node's own clock bears out is as good as a peer's unsettled one.
        fits = abs(now_ms + time.steady_ms - self._context.clock.wall_ms()) <= AGREES_MS
        if report.is_settled or time.basis < TimeBasis.KNOWN or not fits:
            time.adopt(report.cluster_ms - now_ms, report.steady_ms - now_ms, report.basis)
        if report.is_settled:
            self._unsettled.pop(peer, None)
        else:
            self._unsettled[peer] = report.steady_ms - now_ms
            if self._time.is_settled:
                self.report_to(peer)

    def save(self, is_ready: Callable[[], bool]) -> None:
        """Save the steady time if it has moved.  `is_ready` says whether all groups have leaders."""
        time = self._time
        if time.steady_lags and not is_ready():
            time.postpone_step(self._context.now_ms())
        if time.basis is TimeBasis.KNOWN and (
            self._saved_ms is None or abs(time.steady_ms - self._saved_ms) > SAVED_ERROR_MS_MAX
        ):
            self._saved_ms = time.steady_ms
            self._metadata.save_wall_offset(time.steady_ms)

    def start_clock(self, replica: Replica) -> None:
        """Start a new leader's clock, unless it is worth waiting for an estimate of the time."""
        context, time, now_ms = self._context, self._time, self._context.now_ms()
        if not time.is_settled:
            self.beat(())
        if not time.basis:
            self._needed_ms = min(self._needed_ms, now_ms)
            if now_ms - self._needed_ms < context.config.election_timeout_ms:
                return
            logged_ms = replica.applier.clock_ms - replica.applier.clock_offset_ms - now_ms
            time.guess(self._readings()[0], logged_ms)
            log.warning("no majority of the clocks agrees on the time, so this node goes by the earliest")
        # The group's clock may lag as much as the steady time of any former leader, since the last one may
        # have had no time to report its lag.  In doubt, the earliest steady time of any peer is the safe one.
        peers = replica.former_leaders.copy()
        if not (peers and time.is_confirmed):
            peers.update(self._links.by_peer)
        steady_ms = min([time.steady_ms, *(self._unsettled.get(peer, inf) for peer in peers)])
        unix_ms = context.role.group_time_ms(now_ms + time.offset_ms)
        time.note_start(replica.start_clock(unix_ms, now_ms + steady_ms, now_ms))
