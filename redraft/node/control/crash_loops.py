"""Recovers replicas that are set aside because one log entry kept crashing their node.

Such a replica applies nothing, but it still votes, stores entries and can lead, so its group can still agree
on what to do.  docs/internals/crash-loops.md explains why these rules are safe:

1. A replica stays set aside until it installs a snapshot that includes the entry, or finds a committed
   `Decision` for its current round.  Only the first decision for each round counts.
2. If another replica has applied the entry, that replica is made the leader and sends its snapshot.  The
   others keep their logs and votes in the meantime.
3. A request is skipped only if every replica reports that it is set aside at that entry, in the same round.
   Not even the operator can override this.
4. The operator must explicitly accept the loss if the request is part of a committed transaction over several
   groups, or if the entry may have been applied earlier.  The latter is assumed if a node's crash marker says
   so, if the entry predates that file (by the wall clock) or the switch to release 0.4, or if a former
   member's replica no longer exists.

Each node periodically repeats its reports to all peers, where they expire.  By rule 1, an outdated report is
harmless: it can only cause a second decision for its round.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping
from statistics import mode
from typing import Final

import msgspec
from msgspec.structs import replace

from redraft.base.limits import MIB
from redraft.base.plurals import listed
from redraft.base.resp import CommandError, error
from redraft.commands.gates import CRASH_LOOP_RECOVERY
from redraft.node.control.topology_follower import TopologyFollower
from redraft.node.peers.group_leaders import GroupLeaders
from redraft.node.peers.peer_links import Links
from redraft.node.peers.peer_progress import PeerProgress
from redraft.node.requests.group_gateway import GroupGateway
from redraft.node.requests.pending_work import PendingWork
from redraft.node.runtime.context import NodeContext
from redraft.node.transport.crash_messages import Decision, SetAside
from redraft.raft.entry import EntryKind
from redraft.replica.crash_marker import Incident
from redraft.replica.replica import Replica
from redraft.replica.request_batch import decode_header

REPORT_MS: Final = 1200.0
"""How long a report about a set-aside replica stays valid unless it is repeated."""
SEARCH_BYTES_MAX: Final = 16 * MIB
"""The number of log bytes that one pass scans for an operator's decision."""

log = logging.getLogger("redraft.node")


class CrashLoops:
    """Recovers this node's replicas that stopped at a crashing entry, and tracks those of other nodes."""

    def __init__(
        self,
        context: NodeContext,
        gateways: Mapping[int, GroupGateway],
        topology: TopologyFollower,
        *,
        leaders: GroupLeaders,
        links: Links,
        progress: PeerProgress,
        work: PendingWork,
    ) -> None:
        self._context = context
        self._gateways = gateways
        self._topology = topology
        self._leaders = leaders
        self._links = links
        self._progress = progress
        self._work = work
        self._searched: dict[Incident, int] = {}
        """Maps each crash incident to the last log index that was scanned for an operator's decision."""
        self._heard_ms: dict[tuple[int, int], float] = {}
        self.reports: dict[int, dict[int, SetAside]] = {}
        """The latest report about each set-aside replica, keyed by group and then by node."""

    def review(self, now_ms: float) -> None:
        """Advance the recovery of each set-aside replica, and expire old reports.  Runs twice a second."""
        for replica in list(self._context.awake.replicas.values()):
            if (incident := replica.applier.guard.set_aside) is not None:
                self._advance(replica, incident)
                self._work.stepped(replica)
        for (group, node), heard_ms in list(self._heard_ms.items()):
            if now_ms - heard_ms > REPORT_MS:
                del self._heard_ms[group, node], self.reports[group][node]
            self._update_gateway(group)
        self.reports = {group: reports for group, reports in self.reports.items() if reports}

    # ---- this node's replicas ----

    def _advance(self, replica: Replica, incident: Incident) -> None:
        group, index, raft, guard = incident.group, incident.index, replica.raft, replica.applier.guard
        self._progress.ask({*raft.configuration_at(index).nodes, *raft.configuration.nodes})
        # The first report waits for the next pass, when the peers' progress is known.
        if incident not in self._searched:
            self._searched[incident] = index
            self._gateways[group].reads.replica_removed()
            log.error("%s: see docs/operating/recovery.md", describe(group, self._report(replica, incident)))
        elif (decision := self._find_decision(replica, incident)) is not None:
            skipped = incident.skipped + decision.skipped
            guard.marker.save(replace(incident, kills=0, deaths=0, round=incident.round + 1, skipped=skipped))
            guard.set_aside, replica.applier.is_waiting = None, False
            raft.stall(0, wants_snapshot=False)
            how = f"without {listed('request', skipped)}" if skipped else "again"
            log.warning("group %d: applying entry %d %s, as an operator has decided", group, index, how)
        else:
            self._seek_snapshot(replica, index)
            report = self._report(replica, incident)
            self.on_report(raft.node_id, group, report)
            for peer in self._links.by_peer:
                self._links.send(peer, group, report)

    def _find_decision(self, replica: Replica, incident: Incident) -> Decision | None:
        first, end = self._searched[incident] + 1, replica.raft.commit_index + 1
        for entry in replica.raft.log.slice(first, end, SEARCH_BYTES_MAX) if first < end else ():
            self._searched[incident] = entry.index
            if entry.kind == EntryKind.NOOP and entry.data:
                decision = msgspec.msgpack.decode(entry.data, type=Decision)
                if (decision.index, decision.round) == (incident.index, incident.round):
                    return decision
        return None

    def _seek_snapshot(self, replica: Replica, index: int) -> None:
        raft, ahead = replica.raft, self._progress.nodes_at(replica.group.group_id, index)
        raft.stall(index, wants_snapshot=raft.leader_id in ahead)
        voters = ahead.intersection(raft.configuration.voters, raft.progress)
        if voters and not raft.transferring_to:
            successor = max(voters, key=lambda voter: raft.progress[voter].match_index)
            raft.transfer(successor, self._context.now_ms())

    def _report(self, replica: Replica, incident: Incident) -> SetAside:
        group, index, suspect, raft = incident.group, incident.index, incident.suspect, replica.raft
        then = set(raft.configuration_at(index).nodes)
        now = {*raft.configuration_at(raft.commit_index).nodes, *raft.configuration.nodes}
        gone = {node for node in then - now if self._has_no_replica(node, group)}
        (entry,) = raft.log.slice(index, index + 1, 0)
        header = decode_header(entry.data) if entry.kind == EntryKind.BATCHES else None
        is_marked = (
            header is not None
            # After a rollback, release 0.3 applies entries without updating the crash marker.
            and header.version >= CRASH_LOOP_RECOVERY
            and header.clock_ms - replica.applier.clock_offset_ms > incident.doubt_until_ms
        )
        return SetAside(
            index,
            incident.round,
            suspect.position,
            suspect.is_branch,
            suspect.command or f"{EntryKind(entry.kind).name.lower()} entry",
            ahead=min(self._progress.nodes_at(group, index), default=0),
            has_doubt=bool(gone) or not is_marked,
            members=sorted(then - gone),
            newcomers=sorted(now - then),
        )

    def _has_no_replica(self, node: int, group: int) -> bool:
        """Return whether a former member of a group can never rejoin it with its old replica."""
        topology, reply = self._topology.current, self._progress.replies.get(node)
        record = topology.node(node)
        is_removed = record.leaving if record is not None else topology.was_removed(node)
        return is_removed or (reply is not None and group not in reply.indexes)

    # ---- the replicas of all nodes ----

    def on_report(self, node: int, group: int, report: SetAside) -> None:
        """Record a node's report that its replica has stopped at a crashing entry."""
        self.reports.setdefault(group, {})[node] = report
        self._heard_ms[group, node] = self._context.now_ms()
        self._update_gateway(group)

    def _update_gateway(self, group: int) -> None:
        """Make requests fail immediately while the leader is set aside and no replica can take over."""
        if (gateway := self._gateways.get(group)) is not None:
            report = self.reports[group].get(self._leaders.leader_of(group))
            gateway.refusal = b""
            if report is not None and not report.ahead:
                gateway.refusal = error(f"CLUSTERDOWN The {describe(group, report)}; not executed")
            self._work.touch(gateway)

    def listing(self) -> list[tuple[int, int, SetAside]]:
        """Return the group, the node and the report of each replica that is set aside."""
        return [(group, node, self.reports[group][node]) for group, node in sorted(self._heard_ms)]

    # ---- the operator's decisions ----

    def decide(self, group: int, index: int, *, skips: bool, accepts_loss: bool = False) -> None:
        """Send an operator's decision to retry an entry, or to skip its crashing request, to the leader.

        Delivery is not guaranteed.  Raises CommandError if the decision is unsafe or there is no leader.
        """
        reports = {node: each for node, each in self.reports.get(group, {}).items() if each.index == index}
        if not reports:
            raise CommandError(f"ERR No replica of group {group} is set aside at entry {index}")
        last_round = max(each.round for each in reports.values())
        reports = {node: each for node, each in reports.items() if each.round == last_round}
        skipped = (request_to_skip(reports, accepts_loss=accepts_loss),) if skips else ()
        decision, leader = Decision(index, last_round, skipped), self._leaders.leader_of(group)
        if leader == self._context.node_id:
            self.on_decision(leader, group, decision)
        elif leader:
            self._links.send(leader, group, decision)
        else:
            raise CommandError(f"ERR Group {group} has no leader: start a majority of its nodes")

    def on_decision(self, _peer: int, group: int, decision: Decision) -> None:
        """Append an operator's retry or skip decision to the log, if this node leads the group."""
        replica = self._gateways[group].replica
        if replica is not None and replica.leads and not replica.raft.transferring_to:
            replica.raft.propose(EntryKind.NOOP, msgspec.msgpack.encode(decision))
            self._work.stepped(replica)


def describe(group: int, report: SetAside) -> str:
    """Return the phrase that names the group, the entry and the command in errors, logs and checks."""
    return f"group {group} is set aside at entry {report.index} ({report.command}), which crashes the server"


def request_to_skip(by_node: Mapping[int, SetAside], *, accepts_loss: bool) -> int:
    """Return the position in the entry of the request that most nodes blame for the crash.

    Raises CommandError if the rules at the top of this module forbid skipping it.
    """
    reports = [by_node[node] for node in sorted(by_node)]
    if ahead := max(each.ahead for each in reports):
        raise CommandError(f"ERR Node {ahead} has applied the entry, so the others are rebuilt from it")
    has_doubt = any(each.has_doubt for each in reports)
    needed = {node for each in reports for node in each.members + (each.newcomers if has_doubt else [])}
    if missing := sorted(needed - by_node.keys()):
        raise CommandError(
            f"ERR The entry may have been applied on {listed('node', missing)}. Start every node of the "
            "group and wait until `redraft status` lists it as set aside, or remove a node that is lost"
        )
    suspects = [(each.position, each.is_branch) for each in reports if each.position]
    if not suspects:
        raise CommandError("ERR The nodes died outside any request, so there is none to skip")
    position, is_branch = mode(suspects)
    if (has_doubt or is_branch) and not accepts_loss:
        risk = (
            "The entry may have been applied and acknowledged before it began to crash the nodes"
            if has_doubt
            else "The request is part of a committed transaction, whose other parts take effect"
        )
        raise CommandError(f"ERR {risk}. Remove the cause and retry it, or skip it with --accept-loss")
    return position
