"""Measures a node's health and load (its *vitals*), and fetches its peers' vitals on demand."""

from __future__ import annotations

import logging
import math
import shutil
import time
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

import msgspec
from msgspec.structs import replace

from redraft.base.address import Audience
from redraft.base.databases import ALL_DATABASES
from redraft.commands.acl.permissions import User
from redraft.node.control.crash_loops import describe
from redraft.node.node import Node
from redraft.node.runtime.periodic import EVERY_TICK
from redraft.server.clients.waiting import BlockedOn
from redraft.server.frontend import FrontEnd
from redraft.server.monitoring.activity import SAMPLE_MS, Activity, total_load
from redraft.server.monitoring.checks import Checks
from redraft.server.monitoring.overview import overview_of
from redraft.server.monitoring.vitals import (
    ControllerView,
    DecisionView,
    GroupFigures,
    Load,
    MigrationView,
    NodeFigures,
    Overview,
    Vitals,
)
from redraft.server.node_commands.info.memory import resident_bytes
from redraft.server.node_commands.info.sections import sections
from redraft.server.ports.client_ports import Port
from redraft.server.protocol.resp_encoder import Value
from redraft.server.sessions.handler import Reply, reply_when
from redraft.server.sessions.refusals import refusals
from redraft.server.sessions.session import Services, Session
from redraft.storage.wal.write_ahead_log import WriteAheadLog
from redraft.topology.users import READ

GATHER_MS: Final = 500.0
"""How long to wait for peers to report their load and health, and how long the results are cached."""
CLOCK_OFF_MS: Final = 1000.0
CERTIFICATE_WARNING_DAYS: Final = 14

log = logging.getLogger("redraft.server")


@dataclass
class Visitor:
    """A `Requester` without a RESP connection, such as an HTTP client."""

    front: Services
    port: Port
    audience: Audience = Audience.ANNOUNCED
    address: str = ""
    local_address: str = ""


class Observer:
    """Collects monitoring data by hooking into a node and its front end.  All methods are synchronous."""

    def __init__(self, node: Node, front: FrontEnd, node_log: WriteAheadLog) -> None:
        self.node = node
        self.front = front
        self.log = node_log
        self.activity = Activity(node, front, node_log)
        self._now_ms = node.context.now_ms
        self.checks = Checks(node)
        # Maps a node to the time and content of its last report.  A dead node's report is kept for the
        # charts.
        self._vitals: dict[int, tuple[float, Vitals]] = {}
        self._asked_ms = -math.inf
        self._overview: Overview | None = None
        node.vitals.own = lambda: msgspec.msgpack.encode(self._own_vitals())
        node.vitals.received = self._received
        front.overview = self._overview_command
        front.siblings.check_own = self.checks.ask
        front.chores.extend(
            [(SAMPLE_MS, self.activity.sample), (EVERY_TICK, self.checks.note_applied_log)], self._now_ms()
        )

    # ---- this node ----

    def info(self, *wanted: str) -> dict[str, object]:
        """Return the fields of these sections of INFO."""
        found = sections(Visitor(self.front, self.front.client_port), set(wanted))
        return {name: value for _title, fields in found for name, value in fields.items()}

    def disk_bytes(self) -> tuple[int | None, int | None]:
        """Return the size and free space of the data directory's file system, or Nones if it is failing."""
        if self.activity.log_stall_s:  # A stalled disk must not block the event loop.
            return None, None
        try:
            usage = shutil.disk_usage(self.front.config.dir)
        except OSError:
            return None, None
        return usage.total, usage.free

    def _own_vitals(self) -> Vitals:
        own, now_ms = self.node.context.node_id, self._now_ms()
        if own not in self._vitals or now_ms - self._vitals[own][0] >= GATHER_MS:
            self._vitals[own] = now_ms, self._measure()
        return self._vitals[own][1]

    def _measure(self) -> Vitals:
        node, activity, commands = self.node, self.activity, self.activity.commands()
        wall_ms = node.context.clock.wall_ms()
        return Vitals(
            node=self._figures(total_load(commands.items())),
            history=list(activity.history),
            commands=commands,
            key_uses_per_s=activity.key_uses_per_s,
            slot_uses_per_s=activity.rates(lambda each: each.slot_uses),
            led=dict(self._led_groups()),
            reads_per_s=activity.rates(lambda each: each.counts.reads),
            migrations=msgspec.convert(node.operations.migrations(), list[MigrationView]),
            operations=node.operations.current(),
            upgrade=node.semantics_upgrade.describe(),
            cross_slot=self.front.stats.traffic.cross_slot.recent(),
            controller=self._controller(),
            decisions=[
                DecisionView(
                    max(0.0, wall_ms - each.wall_ms) / 1000,
                    str(each.decision.kind),
                    each.decision.reason,
                    each.outcome,
                )
                for each in node.controller.recent
            ],
        )

    def _figures(self, load: Load) -> NodeFigures:
        rates, info = self.activity.rates(lambda each: each.counts.node), self.info("persistence")

        def mean_ms(event: str) -> float | None:
            return rates.get(f"{event}_usec", 0) / rates[event] / 1000 if event in rates else None

        return NodeFigures(
            load=load,
            errors_per_s=rates.get("errors", 0.0),
            cpu=rates.get("cpu_usec", 0) / 1e6,
            clients=len(self.front.connections),
            resident_bytes=resident_bytes(),
            disk_free_bytes=self.disk_bytes()[1],
            sync_ms=mean_ms("sync"),
            commit_ms=mean_ms("commit"),
            archive_lag_s=float(str(info["archive_lag_seconds"])) if info["archive_enabled"] else None,
            problems=list(self._problems(info)),
        )

    def _problems(self, info: dict[str, object]) -> Iterator[str]:
        health, offset_ms = self.node.health, self.node.heartbeat.wall_offset_ms
        yield from refusals(self.front).values()
        if self.activity.log_stall_s:
            yield f"a write has waited for its disk for {self.activity.log_stall_s:.0f} s"
        elif health.sickness:
            yield f"it is sick, because {health.sickness}"
        for group, node_id, report in self.node.crash_loops.listing():
            if node_id == self.node.context.node_id:
                yield f"its replica of {describe(group, report)}"
        if abs(offset_ms) > CLOCK_OFF_MS:
            yield f"its clock is {abs(offset_ms) / 1000:.1f} s {'behind' if offset_ms > 0 else 'ahead'}"
        if info["archive_last_status"] == "err":
            yield "it can't write the archive"
        for kind, unix_s in self.front.security.contexts.expiry.items():
            if (days := math.ceil((unix_s - time.time()) / 86400)) <= CERTIFICATE_WARNING_DAYS:
                yield f"its {kind} certificate " + (f"expires within {days} d" if days > 0 else "has expired")

    def _led_groups(self) -> Iterator[tuple[int, GroupFigures]]:
        writes = self.activity.rates(lambda each: each.counts.writes)
        for group, replica in self.node.leaders.led.items():
            figures = GroupFigures(
                replica.raft.term,
                replica.key_count,
                replica.stored_bytes,
                writes.get(group, 0.0),
                self.lags(group),
            )
            yield group, figures

    def lags(self, group: int) -> dict[int, int]:
        """Return how many entries each lagging follower of a led group lacks, ignoring recent commits."""
        index, progress = self.activity.settled_indexes.get(group, 0), self.node.replicas[group].raft.progress
        return {peer: index - each.match_index for peer, each in progress.items() if each.match_index < index}

    def _controller(self) -> ControllerView | None:
        controller, config = self.node.controller, self.front.config
        if not controller.decides:
            return None
        postponed = list(controller.held) if config.controller else []
        return ControllerView(
            self.node.context.node_id,
            config.controller,
            list(config.controller_off),
            postponed,
            controller.spreading,
        )

    # ---- the cluster ----

    def gather(self) -> None:
        """Request the peers' vitals, unless that was just done.

        The caller should then wait up to GATHER_MS for `has_gathered`.
        """
        if self._now_ms() - self._asked_ms >= GATHER_MS:
            self._asked_ms, self._overview = self._now_ms(), None
            self.node.vitals.ask()
            self.front.reactor.wake()

    def has_gathered(self) -> bool:
        """Return whether all live peers have answered the last `gather`."""
        node = self.node
        return not any(
            node.vitals.is_awaited(peer) and node.heartbeat.answers(peer) for peer in node.links.by_peer
        )

    def _received(self, peer: int, data: bytes) -> None:
        try:
            self._vitals[peer] = self._now_ms(), msgspec.msgpack.decode(data, type=Vitals)
        except msgspec.MsgspecError as error:
            log.debug("node %d: its vitals can't be read (%s)", peer, error)

    def overview(self, user: User | None) -> Overview:
        """Return an overview of the cluster as of the last `gather`, without what the user may not see."""
        if self._overview is None:
            self._own_vitals()
            now_ms, topology = self._now_ms(), self.node.topology.current
            members = {each.node_id for each in topology.nodes}
            self._vitals = {peer: each for peer, each in self._vitals.items() if peer in members}
            aged = {peer: ((now_ms - ms) / 1000, each) for peer, (ms, each) in self._vitals.items()}
            self._overview = overview_of(self.node, aged, self.front.leaders.tls_ports)
        spans = self._overview.cross_slot
        if spans is None or (
            user is not None and user.may_use_prefixes([b"scan", b"0"], ALL_DATABASES, [b""], READ)
        ):
            return self._overview
        return replace(self._overview, cross_slot=replace(spans, prefix=""))

    def _overview_command(self, connection: Session, _args: list[bytes]) -> Value | Reply:
        self.gather()
        return reply_when(
            connection,
            BlockedOn.PEERS,
            self.has_gathered,
            lambda: msgspec.json.encode(self.overview(connection.user)),
            GATHER_MS,
        )
