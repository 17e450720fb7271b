"""Checks the nodes' failure detectors on a reliable network, including for peers that are rarely pinged.

- Every node that isn't busy notices within NOTICED_MS that a peer is stopped, hung or partitioned.
- Two nodes that have been connected and not busy for CLEARED_MS consider each other responsive.
"""

from __future__ import annotations

from redraft.simulation.world.cluster import Cluster
from redraft.simulation.world.event_queue import MS
from redraft.simulation.world.machine import Process
from redraft.simulation.world.violations import Checker

WATCH_MS = 50
NOTICED_MS = 1200
CLEARED_MS = 600


class Contacts:
    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._expected: dict[tuple[int, int], tuple[tuple[int, bool], int]] = {}
        """Maps (node, peer) to the true (link id, is responsive), and the time since which that holds."""
        cluster.events.after(0, self._watch)
        cluster.on_message.append(self._note_brief_contact)

    def _note_brief_contact(self, sender: int, receiver: int, _group: int, _message: object) -> None:
        """Start over if a silence has ended, because the next may begin before `_watch` runs."""
        machines = self._cluster.machines
        for pair in ((sender, receiver), (receiver, sender)):
            if (expected := self._expected.get(pair)) is not None and not expected[0][1]:
                process, peer = (machines[number].process for number in pair)
                if process is not None and peer is not None and self._truth(process, peer) != expected[0]:
                    del self._expected[pair]

    def _watch(self) -> None:
        cluster, now_us = self._cluster, self._cluster.events.now_us
        before, self._expected = self._expected, {}
        processes = cluster.processes
        for process in processes:
            if process.is_away:
                continue
            for peer in processes:
                pair, truth = (process.number, peer.number), self._truth(process, peer)
                if truth is not None:
                    known, since_us = before.get(pair, (None, now_us))
                    self._expected[pair] = truth, since_us if known == truth else now_us
                    if known == truth:
                        self._check(process, peer.number, (now_us - since_us) // MS, answers=truth[1])
        cluster.events.after(WATCH_MS * MS, self._watch)

    def _truth(self, process: Process, peer: Process) -> tuple[int, bool] | None:
        """Return the id of the link to `peer` and whether the peer can respond on it.

        Return None if the link is down or the peer is merely busy.
        """
        network, one, other = self._cluster.network, process.number, peer.number
        link, back = network.links.get((one, other)), network.links.get((other, one))
        if link is None or back is None or link.closed or back.closed or not (link.is_up and back.is_up):
            return None
        if peer.paused or peer.main_thread.hangs or not network.can_connect(one, other):
            return link.link_id, False
        return None if peer.is_away else (link.link_id, True)

    def _check(self, process: Process, peer: int, lasted_ms: int, *, answers: bool) -> None:
        if lasted_ms > (CLEARED_MS if answers else NOTICED_MS):
            Checker.CONTACTS.require(
                process.node.heartbeat.answers(peer) == answers,
                f"node {process.number} does not know that node {peer} has been"
                f" {'answering' if answers else 'silent'} for {lasted_ms} ms",
            )
