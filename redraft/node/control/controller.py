"""The controller, which repairs and balances the cluster from the leader of the topology group.

Every `controller_interval_ms`, it collects facts and makes a plan (`redraft.node.balancer.policy`).  It
submits the decisions as ordinary topology commands, and doesn't plan again until all are answered.  Each
group's leader then moves the replicas (`reconciler`), migrates slots (`migration_scheduler`) and transfers
leadership (`leader_balance`).  A controller that crashes therefore leaves nothing half done.

Every decision is logged with its reason, and the latest are kept for `REDRAFT CONTROLLER`.
"""

from __future__ import annotations

import logging
import math
from collections import deque
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from functools import cache, partial
from typing import Any, Final

import msgspec

from redraft.base.apply_format import GROUPS_MAX
from redraft.base.configuration.config import Config
from redraft.base.resp import CommandError
from redraft.base.wiring import unwired
from redraft.commands.gates import (
    ADAPTIVE_LAYOUT,
    HELD_DATA,
    RECORDED_PLACEMENTS,
)
from redraft.node.balancer.cluster_state import ClusterState
from redraft.node.balancer.facts import ClusterFacts
from redraft.node.balancer.layout import describe, why_not_spread, why_together
from redraft.node.balancer.load_reports import NodeReport, Traffic, decode_report, encode_report
from redraft.node.balancer.plan import Decision, DecisionKind
from redraft.node.balancer.policy import make_plan
from redraft.node.balancer.remaining import Remaining, remaining
from redraft.node.balancer.repair import fits_in_parts
from redraft.node.balancer.split import TOO_LARGE, split_size
from redraft.node.balancer.thresholds import Thresholds
from redraft.node.control.cluster_stats import ClusterStats
from redraft.node.control.fills import Fills
from redraft.node.control.load_reporter import LoadReporter
from redraft.node.control.topology_follower import TopologyFollower
from redraft.node.peers.group_leaders import GroupLeaders
from redraft.node.peers.heartbeat import Heartbeat
from redraft.node.peers.peer_links import Links
from redraft.node.runtime.context import NodeContext
from redraft.node.runtime.health import Health
from redraft.node.runtime.questions import ask
from redraft.node.runtime.scheduler import wait_until
from redraft.node.startup.startup_state import StartupState
from redraft.node.transport.node_messages import NO_GROUP, LoadReport
from redraft.replica.replica import Replica
from redraft.replica.request import Request
from redraft.replica.topology_applier import reason_of, topology_request
from redraft.topology.failure_domains import failure_domains
from redraft.topology.risks import Risk, describe_risks, risks_of
from redraft.topology.slots import SLOTS, slot_count
from redraft.topology.state import (
    TOPOLOGY_GROUP,
    ChangeSettings,
    Command,
    Drain,
    Remove,
    SetGathering,
    apply,
)

REPORT_MS: Final = 1000.0
"""How often a node reports its load."""
ROOM_CHECK_MS_MAX: Final = 2000.0
"""How long a node removal waits for load reports before it assumes that the silent nodes have room."""
GROUPS_PER_IDLE_RUN: Final = 100
"""While the cluster is idle, the controller skips one run for every this many groups.

The cost of a run grows with the number of groups.
"""
SKIPPED_RUNS_MAX: Final = 30
WARN_MS: Final = 3_600_000.0
"""The minimum interval between warnings about oversized groups."""
PLAN_MS_PER_GROUP: Final = 0.125
"""The minimum time between plans, per group, when a finished replica move triggers planning early.

This is several times the cost of planning, which limits the controller's CPU use.
"""
TOGETHER_SLOTS: Final = 0.9 * SLOTS
"""The number of slots in one group from which operators are told why the data is not spread."""
DECISIONS_KEPT: Final = 64
"""The number of recent decisions that `REDRAFT CONTROLLER` shows."""
_NO_ROOM: Final = (
    b"ERR Node %d has too little memory or disk space for the replicas that it would get. Add a node, raise "
    b"maxmemory or free some space, or override this check with `redraft node remove --force`."
)
_KINDS_OF_REMOVAL: Final = (DecisionKind.DRAIN, DecisionKind.RESTORE)

log = logging.getLogger("redraft.node")


@dataclass(slots=True)
class DecisionRecord:
    """A decision that the controller has submitted, with its time and outcome."""

    decision: Decision
    wall_ms: float
    outcome: str = "asked"
    """"asked" while the command is pending, "done" once it is applied, or the reason for its rejection."""


class Controller:
    """Reports this node's load, and also plans changes while this node leads the topology group."""

    def __init__(
        self,
        context: NodeContext,
        topology: TopologyFollower,
        *,
        replicas: Mapping[int, Replica],
        leaders: GroupLeaders,
        links: Links,
        heartbeat: Heartbeat,
        is_up: Callable[[int], bool],
        is_down: Callable[[int], bool],
        health: Health,
        fills: Fills,
        submit: Callable[[Request], None],
        startup: StartupState,
    ) -> None:
        self._context = context
        self._topology = topology
        self._replicas = replicas
        self._leaders = leaders
        self._links = links
        self._is_down = is_down
        self._submit = submit
        self._startup = startup
        self._load = LoadReporter(context, replicas, health, fills)
        self._stats = ClusterStats(topology.known_members, heartbeat, is_up)
        self._reported_ms = self._planned_ms = self._warn_at_ms = 0.0
        self._unanswered = self._moving = 0
        self._has_arrival = False
        self._last_report: NodeReport | None = None
        self.recent: deque[DecisionRecord] = deque(maxlen=DECISIONS_KEPT)
        self.held: tuple[str, ...] = ()
        """Messages that say what the last plan postponed and why."""
        self.spreading: tuple[int, str] | None = None
        """While the layout is `spread`, the epoch of the last plan and what remained to do, or ""."""
        self._is_newcomer = context.incarnation == 1 and not startup.initial_topology.node(context.node_id)
        self._idle_as_of: object = None
        """The value of `_news()` at the last plan if that plan was empty, and otherwise None."""
        self._nothing_remains_as_of: object = None
        self._skipped = 0
        self.take_traffic: Callable[[], Traffic] = unwired
        """A hook, set by the client front end, that returns the command counts since its last call."""

    # ---- inputs ----

    def on_report(self, peer: int, message: LoadReport) -> None:
        """Record a peer's load report.  An empty message is a request for this node's report."""
        if not message.data:
            self._send_report(peer)
            return
        try:
            report = decode_report(message.data)
        except msgspec.MsgspecError as error:
            log.warning("can't read the load report of node %d (%s)", peer, error)
            return
        self._stats.add_report(peer, report, self._context.now_ms())

    def tick(self) -> None:
        """Send a load report and make a plan when each is due, planning early if a replica move has ended."""
        now_ms = self._context.now_ms()
        if now_ms - self._reported_ms >= REPORT_MS:
            self._reported_ms = now_ms
            self._report(now_ms)
            self._explain_after_joining()
        moving = len(self._topology.reconfiguring)
        self._has_arrival |= moving < self._moving
        self._moving = moving
        wait_ms: float = self._context.config.controller_interval_ms
        if self._has_arrival:
            wait_ms = min(wait_ms, PLAN_MS_PER_GROUP * len(self._topology.current.groups))
        if now_ms - self._planned_ms >= wait_ms:
            self._planned_ms, self._has_arrival = now_ms, False
            self._decide(now_ms)

    def _report(self, now_ms: float) -> None:
        own = self._context.node_id
        copies = any(group in self._replicas for group in self._topology.reconfiguring)
        report = self._last_report = self._load.measure(now_ms, self.take_traffic(), copies=copies)
        leader = self._leaders.leader_of(TOPOLOGY_GROUP)
        self._stats.add_report(own, report, now_ms)
        if leader and leader != own:
            self._send_report(leader)

    def _explain_after_joining(self) -> None:
        """Log why a new node gets little data, once it has caught up with the topology group."""
        if (
            self._is_newcomer
            and self._replicas[TOPOLOGY_GROUP].applier.applied_index >= self._topology.current.epoch
        ):
            self._is_newcomer = False
            if sentence := self.why_together():
                log.info("%s", sentence)

    def _send_report(self, peer: int) -> None:
        if self._last_report is not None:
            self._links.send(peer, NO_GROUP, LoadReport(encode_report(self._last_report)))

    # ---- checking a removal, on any node ----

    def plan_removal(self, removal: Remove) -> Remove | Drain:
        """Return the command that removes a member, or raise CommandError if a node would run out of space.

        If the replicas fit only when their groups are split, the command has the controller drain the member
        first.  Asks all nodes for load reports, and waits briefly for them.
        """
        now_ms = self._context.now_ms
        for peer in list(self._links.by_peer):
            self._links.send(peer, NO_GROUP, LoadReport(b""))
        wait_until(
            lambda: len(self._facts(now_ms()).nodes) == len(self._topology.current.nodes), ROOM_CHECK_MS_MAX
        )
        facts = self._facts(now_ms())
        after, _ = apply(facts.topology, removal, facts.topology.epoch + 1, release_0_3=True)
        thresholds, going = self._thresholds(), (removal.node_id, *removal.together)
        drain = Drain(removal.node_id, draining=True, together=removal.together, departing=True)
        is_on = self._context.config.controller and thresholds.switched_off.isdisjoint(_KINDS_OF_REMOVAL)
        if is_on and {node.node_id for node in facts.topology.nodes if node.is_departing}.issuperset(going):
            return drain
        if not (full_node := ClusterState(facts, thresholds).place_all(after.groups)):
            return removal
        if is_on and fits_in_parts(ClusterState(facts, thresholds), going):
            return drain
        raise CommandError(_NO_ROOM % full_node)

    # ---- deciding ----

    @property
    def decides(self) -> bool:
        """Whether this node is the active controller, that is, the leader of the topology group."""
        return self._replicas[TOPOLOGY_GROUP].can_propose and not self._context.stopping

    def _decide(self, now_ms: float) -> None:
        if not self.decides:
            self._stats.stop_watching()
            self.held, self.spreading = (), None
            return
        news, groups = self._news(), len(self._topology.current.groups)
        if news == self._idle_as_of and self._skipped < min(groups // GROUPS_PER_IDLE_RUN, SKIPPED_RUNS_MAX):
            self._skipped += 1
            return
        self._idle_as_of, self._skipped = None, 0
        if self._context.config.controller and not (self._unanswered or self._topology.is_behind):
            facts, thresholds = self._facts(now_ms), self._thresholds()
            plan, self.spreading = make_plan(facts, thresholds), None
            if facts.keeps_spread:
                self.spreading = facts.topology.epoch, why_not_spread(ClusterState(facts, thresholds), plan)
            self.held, self._idle_as_of = tuple(plan.held), None if plan.decisions else news
            self._warn(now_ms)
            for decision in plan.decisions:
                self._context.scheduler.spawn(self._carry_out, decision)

    def _news(self) -> object:
        """Return a value that changes whenever anything other than time could lead to a different plan.

        A call also counts as observing the cluster, even while the controller is disabled.
        """
        return self._stats.news(self._context.now_ms()), self._context.config

    def _warn(self, now_ms: float) -> None:
        """Log a rate-limited warning about oversized groups that can't be split."""
        if now_ms >= self._warn_at_ms:
            for reason in self.held:
                if TOO_LARGE in reason:
                    self._warn_at_ms = now_ms + WARN_MS
                    log.warning("controller: %s", reason)

    def _facts(self, now_ms: float) -> ClusterFacts:
        return self._with_settings(self._stats.facts(now_ms))

    def _with_settings(self, facts: ClusterFacts) -> ClusterFacts:
        config = self._context.config
        limits_data = config.maxmemory and (config.engine == "hash" or self._context.evicts)
        return msgspec.structs.replace(
            facts,
            keeps_spread=self._keeps_spread,
            leader_locality=config.leader_locality,
            may_gather=self._may_gather,
            may_follow=self.adapts,
            may_hold=self._context.semantics >= HELD_DATA,
            wall_ms=self._context.clock.wall_ms(),
            splits_by_size=bool(
                config.controller_split_bytes or facts.splits_by_size or self._load.splits_by_copying
            ),
            maxmemory=config.maxmemory if limits_data else math.inf,
        )

    @property
    def adapts(self) -> bool:
        """Whether slots and leaders may be rearranged to suit the client load (`controller_layout`).

        This is not the default in a cluster that release 0.3 bootstrapped with an explicit number of groups
        above one, because that release did not record manual placements there.
        """
        layout, startup = self._context.config.controller_layout, self._startup
        is_default = startup.founding_semantics >= (
            RECORDED_PLACEMENTS if startup.groups_chosen > 1 else ADAPTIVE_LAYOUT
        )
        return layout == "adaptive" or (layout == "auto" and is_default)

    @property
    def _may_gather(self) -> bool:
        is_asked = self._context.config.controller_layout == "adaptive"
        return self.adapts and (is_asked or not self._startup.groups_chosen)

    @property
    def _keeps_spread(self) -> bool:
        return self._context.config.controller_layout == "spread"

    def commands_to_fix_layout(self) -> list[Command]:
        """Return the commands that disable the adaptive layout, so that a manual placement is kept.

        They also clear the shared leader, since a disabled controller would not do so.
        """
        layout = self._topology.current.gathering
        is_managed = self.adapts or self._keeps_spread
        keeps_groups = self._may_gather or self._keeps_spread
        fix = ChangeSettings((("controller_layout", "fixed"),), keeps_groups or msgspec.UNSET)
        commands: list[Command] = [fix] if is_managed else []
        if layout.leader:
            commands.append(SetGathering(msgspec.structs.replace(layout, leader=0)))
        return commands

    def _thresholds(self) -> Thresholds:
        founded = len(self._startup.initial_topology.groups)
        return replace(thresholds_of(self._context.config), groups_max=self._groups_max(), groups_min=founded)

    def _groups_max(self) -> int:
        """Return the number of groups at which the controller stops splitting.

        A split can break applications that rely on keys being in the same group.  An explicitly chosen number
        of groups is therefore kept, as is a single group into which an operator has merged the others.
        """
        if given := self._context.config.controller_groups_max:
            return min(given, GROUPS_MAX)
        is_fixed = not (self.adapts or self._keeps_spread)
        if is_fixed and sum(not group.dropping for group in self._topology.current.groups) == 1:
            return 1
        return self._startup.groups_chosen or GROUPS_MAX

    def _carry_out(self, decision: Decision) -> None:
        command = decision.action
        record = self._record(decision)
        objection = self._topology.objection(command, is_repair=decision.kind is DecisionKind.RESTORE)
        refusal = objection.reason if objection is not None else None
        if refusal is None:
            self._unanswered += 1
            refusal = reason_of(
                ask(self._submit, TOPOLOGY_GROUP, topology_request(command), write=True).reply
            )
            self._unanswered -= 1
        if refusal and refusal != record.outcome:
            log.info("controller: refused: %s (%s)", refusal, record.decision.reason)
        record.outcome = refusal or "done"

    def _record(self, decision: Decision) -> DecisionRecord:
        """Log a decision and add it to the history, unless it repeats one that was recently rejected."""
        wall_ms = self._context.clock.wall_ms()
        for known in self.recent:
            if known.decision.action == decision.action and known.outcome not in ("asked", "done"):
                known.wall_ms = wall_ms
                return known
        log.info("controller: %s: %s", decision.kind, decision.reason)
        record = DecisionRecord(decision, wall_ms)
        self.recent.append(record)
        return record

    # ---- status ----

    def remaining(self) -> Remaining:
        """Estimate the outstanding moves and merges.  Returns zeros unless this is the active controller."""
        if not self.decides or not self._context.config.controller:
            return Remaining()
        if (news := self._news()) == self._nothing_remains_as_of and self._skipped:
            return Remaining()
        left = remaining(ClusterState(self._facts(self._context.now_ms()), self._thresholds()))
        self._nothing_remains_as_of = news if left == Remaining() else None
        return left

    def why_together(self) -> str:
        """Explain why one group has nearly all keys, or return "" if none has.  Any node can do this."""
        topology = self._topology.current
        group = next((each for each in topology.groups if slot_count(each.slots) >= TOGETHER_SLOTS), None)
        if group is None or len(topology.groups) == len(topology.nodes) == 1:
            return ""
        cluster = ClusterState(self._with_settings(ClusterFacts(topology, {}, {})), self._thresholds())
        return why_together(cluster, group.group_id, is_on=self._context.config.controller)

    def risk_finder(self, *, with_sole_zone: bool = True) -> Callable[[int], list[Risk]]:
        """Return a function from a group to the failures that it would not survive.  Any node can do this.

        A local replica knows who votes during a move.  Without one, the placement stands in.
        """
        topology = self._topology.current
        down = {node.node_id for node in topology.nodes if self._is_down(node.node_id)}
        domains = failure_domains(topology.nodes)
        of_voters = cache(partial(risks_of, domains=domains, down=down, with_sole_zone=with_sole_zone))

        def find(group: int) -> list[Risk]:
            replica = self._replicas.get(group)
            if replica is not None and (present := replica.raft.configuration).voters:
                return of_voters(present.voters) or (of_voters(present.outgoing) if present.outgoing else [])
            record = topology.group(group)
            return of_voters(record.voters) if record is not None else []

        return find

    def status(self) -> dict[str, Any]:
        """Return the controller's current plan, postponed work and recent decisions, ready for JSON."""
        config = self._context.config
        status: dict[str, Any] = {
            "node": self._context.node_id,
            "leader": self._leaders.leader_of(TOPOLOGY_GROUP),
            "decides": self.decides,
            "on": config.controller,
            "why_together": self.why_together(),
            "off": list(config.controller_off),
            "decisions": [
                _decision_status(each.decision) | {"wall_ms": round(each.wall_ms), "outcome": each.outcome}
                for each in self.recent
            ],
        }
        if not self.decides:
            return status
        facts = self._facts(self._context.now_ms())
        thresholds = self._thresholds()
        plan, cluster = make_plan(facts, thresholds), ClusterState(facts, thresholds)
        find = self.risk_finder()
        led = filter(self._leaders.leader_of, (TOPOLOGY_GROUP, *cluster.by_id))
        return status | {
            "risks": describe_risks({group: find(group) for group in led}),
            "plan": [_decision_status(decision) for decision in plan.decisions],
            "held": list(plan.held),
            "layout": describe(cluster),
            "remaining": remaining(cluster)._asdict(),
            "split_size": round(size) if (size := split_size(cluster)) < math.inf else 0,
            "nodes": msgspec.to_builtins(list(facts.nodes.values())),
            "groups": [msgspec.to_builtins(each) for each in facts.groups.values() if each.leader],
            "thresholds": msgspec.to_builtins(thresholds) | {"switched_off": sorted(thresholds.switched_off)},
        }


def thresholds_of(config: Config) -> Thresholds:
    """Build the balancer's thresholds from a node's settings."""
    thresholds = Thresholds(
        switched_off=frozenset(map(DecisionKind, config.controller_off)),
        dead_after_ms=float(config.controller_dead_node_ms),
        sends_per_node=config.controller_sends_per_node,
        receives_per_node=config.controller_receives_per_node,
        restores_at_once=config.controller_restores_at_once,
        changes_at_once=config.controller_changes_at_once,
        busy_cpu=config.controller_busy_percent / 100,
        spread_cpu=config.controller_busy_percent / 150,
        light_cpu=config.controller_busy_percent / 200,
        idle_cpu=config.controller_busy_percent / 750,
    )
    size = config.controller_split_bytes
    if not size:
        return thresholds
    return replace(
        thresholds,
        split_bytes=size,
        split_bytes_min=size,
        large_bytes=min(thresholds.large_bytes, size),
    )


def _decision_status(decision: Decision) -> dict[str, Any]:
    action = decision.action
    return {
        "kind": str(decision.kind),
        "action": type(action).__name__,
        "what": {name: value for name, value in msgspec.to_builtins(action).items() if name != "type"},
        "reason": decision.reason,
    }
