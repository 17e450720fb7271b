"""Health checks: whether this node is ready, and whether it is safe to stop.

See "Health checks" in docs/operating/monitoring.md.  Each check runs as a task.  A *survey* decides whether a
replica has caught up: the node asks the other replicas for their progress, takes each group's highest index
as a target, and gives the replicas a moment to reach it.  A replica that follows a busy leader therefore
passes, and a replica that is far behind fails.

Invariants:

- Every caller is called back once, within SURVEY_MS plus one tick.  Concurrent callers share a survey,
  unless they reserve the stop.
- No node's readiness depends on another node's readiness, and a node never waits for a group that can't help
  it catch up.  Two nodes therefore can't wait for each other.
- A peer counts as caught up only on the basis of an answer that arrives during the survey.  Likewise, two
  peers count as linked only if one reports during the survey that the other has answered a new Ping.
- A peer's first answer raises the targets however late it comes, because it may have been queued behind the
  very entries that are missing.
- A node *reserves* its stop before its survey begins, and no survey counts a peer that has a reservation.  Of
  all nodes that have passed in this way, the last to reserve has thus found a majority without any of them.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator
from itertools import combinations
from typing import Final

from redraft.base.checks import Check, StopStep, Verdict
from redraft.base.plurals import listed
from redraft.node.control.crash_loops import describe
from redraft.node.node import Node
from redraft.node.peers.peer_progress import index_of
from redraft.node.runtime.health import IndexState
from redraft.node.runtime.scheduler import Event, sleep, wait_until
from redraft.raft.configuration import Configuration
from redraft.raft.messages import DISK_FULL, DISK_SHORT, SICK, STOPPING
from redraft.topology.machines import processes_of
from redraft.topology.state import TOPOLOGY_GROUP

SURVEY_MS: Final = 750.0
"""The time limit for a survey of replica progress.  Up to half is spent waiting for first answers."""
LINKING_MS: Final = 5000.0
"""How long a newly started node looks for its peers before it concludes that a group has no majority."""
_RETIRED: Final = "the cluster was switched to its standby, and serves no keys"


class Survey:
    """One poll of whether the replicas of some groups, here and on peers, have reached a target index."""

    def __init__(self, node: Node, groups: Iterable[int], peers: Collection[int]) -> None:
        self._node, self._peers = node, peers
        self._outdated = dict(node.progress.replies)
        self._targets: dict[int, int] = {}
        self._in_targets: set[int] = set()
        """The peers whose first answers are included in the target indexes."""
        self.open_groups = sorted(groups)
        """The groups that haven't passed the check yet."""
        self.excused: set[int] = set()
        """The groups that passed only because they have no majority to catch up with."""
        self.unborn: Collection[int] = ()
        """The groups that a split has yet to create, as of the current polling round."""
        self._asked_links: set[frozenset[int]] = set()

    def run(self, passes: Callable[[Survey, int], bool], gives_up: Callable[[], bool] = bool) -> None:
        """Poll the peers until `passes` holds for every group, `gives_up` holds, or SURVEY_MS has elapsed."""
        node = self._node
        end_ms = node.context.now_ms() + SURVEY_MS
        node.progress.ask(self._peers)
        wait_until(lambda: not any(map(self._is_awaited, self._peers)), SURVEY_MS / 2)
        for group in self.open_groups:
            self._targets[group] = node.replicas[group].raft.commit_index if group in node.replicas else 0
        while True:
            self._raise_targets()
            self.unborn = node.unborn_groups
            self.open_groups = [each for each in self.open_groups if not passes(self, each)]
            if not self.open_groups or node.context.now_ms() >= end_ms or gives_up():
                return
            node.progress.ask(self._peers)
            sleep()

    def _is_awaited(self, peer: int) -> bool:
        node = self._node
        return peer in node.links.by_peer and node.heartbeat.watch(peer) and not self.has_answered(peer)

    def _raise_targets(self) -> None:
        for peer, reply in self._node.progress.replies.items():
            if peer not in self._in_targets and self.has_answered(peer):
                self._in_targets.add(peer)
                for group, index in reply.indexes.items():
                    if index > self._targets.get(group, index):
                        self._targets[group] = index

    def has_answered(self, peer: int) -> bool:
        """Return whether a peer has answered since the survey began, and is still connected."""
        reply = self._node.progress.replies.get(peer)
        return reply is not None and reply is not self._outdated.get(peer)

    def has_reserved_stop(self, peer: int) -> bool:
        """Return whether a peer has answered that it may stop at any moment."""
        return self.has_answered(peer) and self._node.progress.replies[peer].has_reserved_stop

    def has_caught_up(self, node_id: int, group: int) -> bool:
        """Return whether a node has synced and applied a group's log up to the target index."""
        node, target = self._node, self._targets[group]
        if node_id == node.context.node_id:
            return group in node.replicas and index_of(node.replicas[group]) >= target
        return self.has_answered(node_id) and node.progress.replies[node_id].indexes.get(group, -1) >= target

    def unproven_links(self, peers: Collection[int]) -> list[frozenset[int]]:
        """Return the pairs of these peers that haven't yet shown that they are linked, and ask them to."""
        reachability = self._node.reachability
        pairs = [frozenset(each) for each in combinations(sorted(peers), 2)]
        for pair in pairs:
            if pair not in self._asked_links:
                self._asked_links.add(pair)
                reachability.check_link(*sorted(pair))
        return [each for each in pairs if each not in reachability.checked]


class Checks:
    """Answers the health checks of a node."""

    def __init__(self, node: Node) -> None:
        self._node, self._id = node, node.context.node_id
        self._loaded_ms = node.context.now_ms()
        """The time at which the node finished loading its data and began to look for its peers."""
        self._has_applied_log = False
        self._has_caught_up = False
        """Whether the node has caught up since it started, or since it was last cut off or out of disk space.

        A node that falls behind under load stays ready, because its clients would overload the next node.
        """
        self._excused: set[int] = set()
        """The groups that had no majority when the node caught up.  They are checked once they regain one."""
        self._surveys: dict[Check, Event[Verdict]] = {}
        """Maps each kind of check that is in progress to the event for its verdict."""
        self._machine: set[int] = set()
        """The ids of the nodes on this machine, which stop together, as of the last check."""

    def ask(self, check: Check, then: Callable[[Verdict], None], step: StopStep = StopStep.NONE) -> None:
        """Run a check and call `then` with the verdict, immediately if no peer needs to be polled."""
        self._node.context.scheduler.spawn(lambda: then(self._verdict(check, step)))

    def _verdict(self, check: Check, step: StopStep) -> Verdict:
        self._machine = self._machine_of(self._id)
        self._node.progress.take(step)
        if step is StopStep.RELEASE:
            return Verdict()
        if step is StopStep.RESERVE:
            return self._safety(is_reserving=True)
        if check is Check.CLUSTER:
            return Verdict(self.why_cluster_is_not_ready())
        if check is Check.NODE and self._node.progress.has_reserved_stop:
            return Verdict("the node is about to stop")
        if check is Check.NODE and (verdict := self._readiness_without_survey()) is not None:
            return verdict
        if check in self._surveys:
            return self._surveys[check].result()
        self._surveys[check] = Event()
        verdict = self._readiness() if check is Check.NODE else self._safety(is_reserving=False)
        self._surveys.pop(check).set(verdict)
        return verdict

    def _machine_of(self, node_id: int) -> set[int]:
        return {node_id, *(each.node_id for each in processes_of(self._node.topology.current, node_id))}

    def _own_groups(self) -> list[int]:
        return [
            group
            for group, gateway in self._node.gateways.items()
            if gateway.replica is not None or self._id in gateway.group.voters
        ]

    # ---- the cluster as this node sees it ----

    def note_applied_log(self) -> None:
        """Record whether the node has been up to date at any time since it started."""
        node = self._node
        self._has_applied_log = self._has_applied_log or (not node.health.is_lagging and node.ready)

    def why_cluster_is_not_ready(self) -> str:
        """Return why this node can't serve all keys, or "" if it can."""
        if self._node.context.stop_announced:
            return "the node is stopping"
        if self._node.context.role.is_retired:
            return _RETIRED
        for group, _node_id, report in self._node.crash_loops.listing():
            if not self._node.api.has_leader(group):
                return describe(group, report)
        if loading := self._node.heartbeat.loading_nodes():
            return f"node {min(loading)} leads a group whose log it is still applying"
        if not self._node.ready:
            return "some groups have no leader that this node can reach"
        if sickness := self._node.health.sickness:
            return f"the node is sick: {sickness}"
        return "" if self._has_applied_log else "the node is applying its log"

    # ---- this node's readiness ----

    def _readiness_without_survey(self) -> Verdict | None:
        """Return the readiness verdict, or None if the node must first check that it has caught up."""
        node = self._node
        is_full = not node.health.has_room(0)
        reason = self._why_unfit(is_full)
        # A node with a full disk can't catch up, and needn't, because it forwards even reads.
        if reason or is_full:
            self._has_caught_up = False
            return Verdict(reason)
        is_due = any(
            self._has_majority(each, self._has_room) for each in self._excused if each in node.gateways
        )
        return Verdict() if self._has_caught_up and not is_due else None

    def _why_unfit(self, is_full: bool) -> str:
        node = self._node
        if node.context.stop_announced:
            return "the node is stopping"
        if node.context.role.is_retired:
            return _RETIRED
        if not any(self._may_serve(group) for group in node.gateways if group != TOPOLOGY_GROUP):
            return "the node is cut off: it reaches neither the leader nor a majority of any group"
        if not node.users.acl.is_open and not self._may_serve(TOPOLOGY_GROUP):
            return "the node can't check logins: it does not reach a majority of the topology group"
        if is_full and self._others_have_room():
            shortage = self._node.health.shortage
            return f"the node can't write: {shortage}" if shortage else "the node's disk is full"
        return f"the node is sick: {node.health.sickness}" if node.health.sickness else ""

    def _is_alive(self, node_id: int) -> bool:
        node = self._node
        return node_id == self._id or (
            bool(node.links.link_id(node_id)) and not node.api.questions.is_silent(node_id)
        )

    def _has_room(self, node_id: int) -> bool:
        return self._is_alive(node_id) and not self._node.heartbeat.flags_of(node_id) & DISK_FULL

    def _may_serve(self, group: int) -> bool:
        """Return whether a group has a leader or can elect one.  An election doesn't make a node unready."""
        gateway = self._node.gateways[group]
        route = gateway.find_route()
        return (route is not None and self._is_alive(route.leader)) or self._has_majority(
            group, self._is_alive
        )

    def _has_majority(self, group: int, counts: Callable[[int], bool]) -> bool:
        gateway = self._node.gateways[group]
        voters = Configuration(gateway.group.voters)
        if gateway.replica is not None and not gateway.replica.raft.is_uninitialized:
            voters = gateway.replica.raft.configuration
        return voters.is_quorum(set(filter(counts, _voters(voters))))

    def _others_have_room(self) -> bool:
        """Return whether most nodes are on other machines and have disk space.

        If not, clients would gain nothing by moving to another node.
        """
        members = [each.node_id for each in self._node.topology.current.nodes]
        return 2 * sum(each not in self._machine and self._has_room(each) for each in members) > len(members)

    def _is_current(self, survey: Survey, group: int) -> bool:
        """Return whether this node has caught up in a group, or has no reason to wait until it has."""
        node = self._node
        if group not in node.gateways or group in survey.unborn or not self._is_needed_in(group):
            return True
        replica, route = node.replicas.get(group), node.gateways[group].find_route()
        if node.gateways[group].refusal or (replica is not None and replica.applier.guard.set_aside):
            return True  # Waiting won't help, and the other groups need this node.
        if route is not None:
            if replica is None or replica.raft.is_uninitialized or not survey.has_caught_up(self._id, group):
                return False
            raft, leader = replica.raft, route.leader
            if (
                (leader == self._id or survey.has_answered(leader))
                # Until an entry of the current term commits, not even the leader knows what is committed
                # (Raft §8).
                and raft.log.term(raft.commit_index) == raft.term
                and (group == TOPOLOGY_GROUP or raft.configuration.is_voter(self._id))
            ):
                return True
        has_looked = node.context.now_ms() - self._loaded_ms >= LINKING_MS
        if has_looked and not self._has_majority(group, self._has_room):
            survey.excused.add(group)
        return group in survey.excused

    def _is_needed_in(self, group: int) -> bool:
        """Return whether this node must catch up in a group to be ready.

        A replica that is still being moved here counts only while some node is down, because it may be that
        node's replacement.
        """
        node, gateway = self._node, self._node.gateways[group]
        if group == TOPOLOGY_GROUP:
            return True
        if self._id not in gateway.group.voters:
            return False
        return (
            group not in node.topology.reconfiguring
            or (gateway.replica is not None and gateway.replica.raft.configuration.is_voter(self._id))
            or not all(self._is_alive(each.node_id) for each in node.topology.current.nodes)
        )

    def _readiness(self) -> Verdict:
        groups = self._own_groups()
        leaders = set(map(self._node.leaders.leader_of, groups))
        survey = Survey(self._node, groups, leaders - {0, self._id})
        survey.run(self._is_current)
        if survey.open_groups:
            return Verdict(f"the node has not caught up in {_name(survey.open_groups)}")
        self._has_caught_up, self._excused = True, survey.excused
        return self._readiness_without_survey() or Verdict()

    # ---- safe to stop ----

    def _electorates(self, group: int) -> Iterator[Configuration]:
        """Yield the group's voter sets that include this node, from both its log and the topology.

        Either source may lag behind the other.
        """
        node, gateway = self._node, self._node.gateways.get(group)
        if gateway is None:
            return
        if gateway.replica is not None and gateway.replica.raft.configuration.is_voter(self._id):
            yield gateway.replica.raft.configuration
        if self._id in gateway.group.voters and group not in node.topology.reconfiguring:
            yield Configuration(gateway.group.voters)

    def _why_not_counted(self, survey: Survey, voter: int, group: int) -> str:
        node = self._node
        if not survey.has_answered(voter):
            return "no answer"
        flags = node.liveness.peer(voter).flags
        if flags & (STOPPING | DISK_FULL):  # The latter also stands for a lack of open files or memory.
            return "stopping" if flags & STOPPING else "can't write"
        # A cluster whose disks are all full must be able to restart.
        if flags & DISK_SHORT and not (node.health.room.is_short or node.health.room.is_denying()):
            return "no room on its disk"
        if survey.has_reserved_stop(voter):
            return "about to stop"
        if flags & SICK:
            return "sick"
        # A voter that is behind in the topology group may not know yet that it has indexes to build.
        needed = (group, TOPOLOGY_GROUP) if node.index_health.applies else (group,)
        if not all(survey.has_caught_up(voter, each) for each in needed):
            return "not caught up"
        is_building = node.progress.replies[voter].index_states.get(group, 0) & IndexState.BUILDING
        return "building search indexes" if is_building else ""

    def _is_indispensable(self, group: int) -> bool:
        """Return whether a group has no majority without this machine, even if all others are up."""
        voters = self._node.gateways[group].group.voters
        return group not in self._node.topology.reconfiguring and not Configuration(voters).is_quorum(
            set(voters) - self._machine
        )

    def _can_do_without(self, survey: Survey, group: int) -> bool:
        """Return whether a group keeps a majority without this machine, or waiting for one is pointless."""

        def has_quorum(voters: Configuration) -> bool:
            counted = self._counted(survey, voters, group)
            return _has_linked_quorum(voters, counted, survey.unproven_links(counted))

        return group in survey.unborn or all(
            has_quorum(each) or self._is_indispensable(group) for each in self._electorates(group)
        )

    def _counted(self, survey: Survey, voters: Configuration, group: int) -> set[int]:
        others = _voters(voters) - self._machine
        return {each for each in others if not self._why_not_counted(survey, each, group)}

    def _causes(self, survey: Survey) -> str:
        """Say why the survey's open groups can't do without this machine."""
        nodes: defaultdict[str, set[int]] = defaultdict(set)
        pairs: set[frozenset[int]] = set()
        for group in survey.open_groups:
            for each in self._electorates(group):
                counted = self._counted(survey, each, group)
                pairs.update(survey.unproven_links(counted))
                for voter in _voters(each) - self._machine - counted:
                    nodes[self._why_not_counted(survey, voter, group)].add(voter)
        causes = [(sorted(nodes[reason]), reason) for reason in sorted(nodes)]
        causes += [(pair, "no link to each other") for pair in sorted(map(sorted, pairs))]
        text = "; ".join(f"{listed('node', ids)}: {reason}" for ids, reason in causes)
        return text or "replicas are being moved"

    def _gives_way(self, survey: Survey) -> bool:
        """Return whether a majority is missing where a machine with a lower node id has a reservation too.

        Its survey passes as soon as this node's reservation is released.  Both would fail if both waited.
        """
        return any(
            min(self._machine_of(rival)) < min(self._machine)
            for group in survey.open_groups
            for voters in self._electorates(group)
            if not voters.is_quorum(self._counted(survey, voters, group))
            for rival in filter(survey.has_reserved_stop, _voters(voters))
        )

    def _safety(self, *, is_reserving: bool) -> Verdict:
        groups = self._own_groups()
        electorates = {frozenset(_voters(each)) for group in groups for each in self._electorates(group)}
        survey = Survey(self._node, groups, set[int]().union(*electorates) - {self._id})
        for voters in electorates:  # The links are tested while the voters catch up.
            survey.unproven_links(list(filter(self._node.heartbeat.answers, voters - self._machine)))
        files, end_ms = self._node.file_check, self._node.context.now_ms() + SURVEY_MS
        files.start()
        survey.run(self._can_do_without, lambda: is_reserving and self._gives_way(survey))
        if not survey.open_groups:
            wait_until(lambda: not files.is_running, end_ms - self._node.context.now_ms())
        if self._node.health.lost_file:
            return Verdict(f"the node would lose data: {self._node.health.sickness}")
        if survey.open_groups:
            return Verdict(f"{_name(survey.open_groups)} would have no majority ({self._causes(survey)})")
        lost = [
            each
            for each in self._node.gateways
            if each not in survey.unborn and any(self._electorates(each)) and self._is_indispensable(each)
        ]
        if lost:
            reason = f"there are too few voters elsewhere for a majority of {_name(sorted(lost))}"
            return Verdict(reason, is_final=True)
        return Verdict()


def _voters(configuration: Configuration) -> set[int]:
    return {*configuration.voters, *configuration.outgoing}


def _has_linked_quorum(voters: Configuration, counted: set[int], unlinked: list[frozenset[int]]) -> bool:
    """Return whether some of the counted voters form a majority in which no pair is unlinked.

    Whichever of them has the longest log can then be elected, and can commit.
    """
    if not voters.is_quorum(counted):
        return False
    pair = next((each for each in unlinked if each <= counted), None)
    return pair is None or any(_has_linked_quorum(voters, counted - {each}, unlinked) for each in pair)


def _name(groups: list[int]) -> str:
    others = [each for each in groups if each != TOPOLOGY_GROUP]
    names = ["the topology group"] if TOPOLOGY_GROUP in groups else []
    return " and ".join([*names, listed("group", others)] if others else names)
