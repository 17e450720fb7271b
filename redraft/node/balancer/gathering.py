"""Gathers the slots of a small cluster in one group, leads it where its clients are, and spreads it again.

Groups that share their nodes make transactions distributed and batches small.  All they give in return is
more cores for leading, which only clients at several nodes can use.

                gather                 spread
    spread  ------------>  gathered  ---------->  spreading  --->  spread
                           (follow)

The state is in the topology (`redraft.topology.records.Gathering`), so each controller finishes what the last
one began.  Always true:

- Every group keeps a slot, and a leader only moves in exchange for another.  So the same nodes are masters to
  cluster clients all the time, and `leaders` finds nothing to undo.
- No load is a reason both to gather and to spread: each measure has a gap between its two thresholds, and is
  taken from commands as clients send them, whatever the groups are.
- Loads that take turns are followed more and more slowly: each gathering and each move of the leader doubles
  the rest before the next one, and calm halves it.  Spreading never waits.
- `slots` and `split` leave gathered slots alone unless there is a reason to spread them.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Final, NamedTuple

from msgspec.structs import replace

from redraft.base.plurals import counted, plural
from redraft.node.balancer.cluster_state import ClusterState
from redraft.node.balancer.group_weights import format_amount
from redraft.node.balancer.load_reports import Traffic
from redraft.node.balancer.plan import Action, Decision, DecisionKind, RuleResult
from redraft.node.balancer.slot_choice import BYTES
from redraft.node.balancer.split import is_too_large
from redraft.topology.records import Gathering, GroupRecord
from redraft.topology.slot_migrations import BeginMigration
from redraft.topology.slots import SLOTS, contiguous_ranges, ranges_of, slot_count, slots_in
from redraft.topology.state import Place, SetGathering

MIGRATIONS_MAX: Final = 4
"""Migrations that one plan begins."""
OUTGROWN: Final = 2.0
"""Slots are spread at so many times the size up to which they are gathered.  A migration, which has its keys
twice for a while, does not reach that."""


class Demand(NamedTuple):
    """What the clients of all nodes have sent for some seconds; all but `commands` are shares of them."""

    commands: float
    """Per second."""
    compound: float
    cluster: float
    at_node: float
    node: int
    """The node whose clients send most."""


class SlotMove(NamedTuple):
    """Slots that should go to another group."""

    source: GroupRecord
    target: int
    slots: Sequence[int]


# ---- the rules ----


def spread(cluster: ClusterState) -> RuleResult:
    """Give each group an equal range of the gathered slots, or leave a large group to be split."""
    home, state = _home(cluster), cluster.facts.topology.gathering
    if home is None or not cluster.facts.may_gather:
        return RuleResult()
    why = "spreading has begun" if state.spreading else _why_spread(cluster)
    if not why:
        return RuleResult()
    if cluster.facts.splits_in_place and not cluster.changes and is_too_large(cluster, home):
        reason = f"{why}: stop gathering, so that group {home.group_id} can be split"
        ended = SetGathering(replace(state, home=0, spreading=False))
        return RuleResult([Decision(DecisionKind.SPREAD, ended, reason)])
    owned = slots_in(home.slots)
    moves = [
        SlotMove(home, record.group_id, slots)
        for record, share in zip(cluster.groups, contiguous_ranges(len(cluster.groups)), strict=True)
        if record is not home and (slots := sorted(owned.intersection(slots_in([share]))))
    ]
    is_spread = not moves or sum(len(move.slots) for move in moves) == len(owned)
    if is_spread and home.group_id not in cluster.migrations_of:
        done = SetGathering(replace(state, home=0, spreading=False))
        return RuleResult([Decision(DecisionKind.SPREAD, done, "the slots are spread over all groups")])
    if obstacle := why_slots_stay(cluster):
        return RuleResult((), [f"{why}, but slots can't be spread now: {obstacle}."])
    decisions = []
    if not state.spreading:
        begun = Gathering(home.group_id, True, round(cluster.facts.wall_ms), _recent_changes(cluster))
        reason = f"{why}: spread the slots of group {home.group_id}"
        decisions.append(Decision(DecisionKind.SPREAD, SetGathering(begun), reason))
    return RuleResult(decisions + begin_migrations(cluster, DecisionKind.SPREAD, moves))


def gather(cluster: ClusterState) -> RuleResult:
    """Move all slots to one group, but for one of each other group."""
    home, demand = _home(cluster), _demand(cluster)
    if not cluster.facts.may_gather or len(cluster.groups) < 2 or not _has_one_placement(cluster):
        return RuleResult()
    if home is not None:
        if not is_gathered(cluster) or why_slots_stay(cluster):
            return RuleResult()
        moves = list(_moves_to(cluster, home))
        return RuleResult(begin_migrations(cluster, DecisionKind.GATHER, moves) or _trade_slot(cluster, home))
    if demand is None or not (why := _lasting_reason(cluster, _why_gather)):
        return RuleResult()
    if obstacle := why_slots_stay(cluster) or _rest(cluster):
        return RuleResult((), [f"{why}, but slots are not gathered yet: {obstacle}."])
    home = max(cluster.groups, key=lambda each: (each.voters[0] == demand.node, slot_count(each.slots)))
    reason = f"{why}: gather the slots in group {home.group_id}, which node {home.voters[0]} leads"
    begun = Decision(DecisionKind.GATHER, _changed(cluster, home.group_id), reason)
    return RuleResult(
        [begun, *begin_migrations(cluster, DecisionKind.GATHER, list(_moves_to(cluster, home)))]
    )


def follow(cluster: ClusterState) -> RuleResult:
    """Let the node that has the clients lead the group that has the slots."""
    only = cluster.groups[0] if len(cluster.groups) == 1 else None
    home = only or (_home(cluster) if cluster.facts.may_gather and is_gathered(cluster) else None)
    demand = _demand(cluster)
    if home is None or demand is None or not cluster.facts.may_follow:
        return RuleResult()
    old, new = home.voters[0], demand.node
    why = _lasting_reason(cluster, partial(_why_lead_at, new))
    if not why or new not in home.voters[1:] or not _may_lead(cluster, new):
        return RuleResult()
    other = next((each for each in cluster.groups if each.voters[0] == new), None)
    if not cluster.is_stable(home) or (other and not (cluster.is_stable(other) and _may_lead(cluster, old))):
        return RuleResult()
    if rest := _rest(cluster):
        return RuleResult((), [f"{why}, but it does not lead group {home.group_id} yet: {rest}."])
    actions: list[tuple[Action, str]] = [
        (_changed(cluster, 0 if only else home.group_id), f"{why}: let it lead group {home.group_id}"),
        (Place(home.group_id, cluster.prefer(home.voters, new)), f"group {home.group_id}: prefer node {new}"),
    ]
    if other is not None:
        reason = f"group {other.group_id}: prefer node {old} in exchange"
        actions.append((Place(other.group_id, cluster.prefer(other.voters, old)), reason))
    return RuleResult([Decision(DecisionKind.FOLLOW, action, reason) for action, reason in actions])


def is_gathered(cluster: ClusterState) -> bool:
    """Whether slots were gathered, and there is no reason to spread them."""
    is_spreading = cluster.facts.topology.gathering.spreading
    return _home(cluster) is not None and not is_spreading and not _why_spread(cluster)


def describe(cluster: ClusterState) -> str:
    """Return how the slots are laid out, and why they stay so if no rule has anything to say."""
    home, demand, limits = _home(cluster), _demand(cluster), cluster.thresholds
    if len(cluster.groups) == 1:
        return "one group has all slots"
    layout = f"spread over {counted(len(cluster.groups), 'group')}"
    if home is not None and not any(_moves_to(cluster, home)):
        layout = f"gathered in group {home.group_id}"
    if not cluster.facts.may_gather:
        why = "the layout is fixed (controller-layout)"
    elif excess := _excess(cluster, OUTGROWN if home else 1.0):
        why = excess
    elif demand is None:
        why = f"the load is below {limits.least_commands:.0f} commands/s, or some nodes have not reported it"
    else:
        why = (
            f"{_where(demand)}; {demand.compound:.1%} use several keys, "
            f"{demand.cluster:.0%} come from cluster clients"
        )
    return f"slots are {layout}: {why}"


# ---- reasons ----


def _demand(cluster: ClusterState, *, lasting: bool = False) -> Demand | None:
    """Return None if the cluster is hardly used, or the clients of some node are not known."""
    facts, sent = cluster.facts, dict[int, Traffic]()
    for record in facts.topology.nodes:
        known = facts.nodes.get(record.node_id)
        if known is None or (traffic := known.lasting if lasting else known.traffic) is None:
            return None
        sent[record.node_id] = traffic
    commands = sum(each.commands for each in sent.values())
    if commands < cluster.thresholds.least_commands:
        return None
    node = max(sorted(sent), key=lambda each: sent[each].commands)
    return Demand(
        commands,
        sum(each.compound for each in sent.values()) / commands,
        sum(each.cluster for each in sent.values()) / commands,
        sent[node].commands / commands,
        node,
    )


def _lasting_reason(cluster: ClusterState, why: Callable[[ClusterState, Demand], str]) -> str:
    """Return a reason if both the mean and the median of the last seconds give one.

    The mean alone would follow a burst.  The median alone would see a load that begins at all nodes at the
    one that reports first.
    """
    mean, median = _demand(cluster), _demand(cluster, lasting=True)
    return why(cluster, mean) if mean and median and why(cluster, median) else ""


def _why_gather(cluster: ClusterState, demand: Demand) -> str:
    limits = cluster.thresholds
    if demand.cluster > limits.gather_cluster_share or _excess(cluster, 1.0):
        return ""
    if demand.at_node >= limits.gather_node_share:
        return _where(demand)
    if demand.compound >= limits.gather_compound_share:
        return f"{demand.compound:.0%} of {demand.commands:.0f} commands/s use several keys together"
    return ""


def _why_lead_at(node: int, cluster: ClusterState, demand: Demand) -> str:
    limits = cluster.thresholds
    is_there = demand.node == node and demand.at_node >= limits.gather_node_share
    return _where(demand) if is_there and demand.cluster <= limits.gather_cluster_share else ""


def _why_spread(cluster: ClusterState) -> str:
    return _excess(cluster, OUTGROWN) or _lasting_reason(cluster, _why_more_leaders)


def _why_more_leaders(cluster: ClusterState, demand: Demand) -> str:
    limits, home = cluster.thresholds, _home(cluster)
    assert home is not None
    if demand.cluster >= limits.spread_cluster_share:
        return f"cluster clients send {demand.cluster:.0%} of {demand.commands:.0f} commands/s"
    leader = home.voters[0]
    is_even = demand.at_node <= limits.spread_node_share
    is_simple = demand.compound <= limits.spread_compound_share
    used = {node.node_id: node.recent_cpu for node in cluster.facts.nodes.values()}
    if is_even and is_simple and used[leader] >= limits.busy_cpu > min(used.values()):
        return (
            f"node {leader} uses {used[leader]:.0%} of its core, and the clients of "
            f"several nodes send {demand.commands:.0f} commands/s on single keys"
        )
    return ""


def _excess(cluster: ClusterState, factor: float) -> str:
    """Return in what the cluster is more than so many times as large as one that is gathered, or ""."""
    facts, limits = cluster.facts, cluster.thresholds
    members = sum(not node.leaving for node in facts.topology.nodes)
    if members > cluster.replication_factor:
        replicas = counted(cluster.replication_factor, "replica")
        return f"the cluster has {counted(members, 'node')}, but only {replicas} per group"
    if (stored := _stored_bytes(cluster)) > factor * limits.gather_bytes:
        return f"the cluster has {format_amount(stored, BYTES)} of data"
    if (keys := sum(group.keys for group in facts.groups.values())) > factor * limits.gather_keys:
        return f"the cluster has {keys:.0f} {plural(round(keys), 'key')}"
    if (memory := _memory(cluster)) > factor * limits.gather_memory:
        return f"a node uses {memory:.0%} of maxmemory"
    return ""


def _where(demand: Demand) -> str:
    return f"the clients of node {demand.node} send {demand.at_node:.0%} of {demand.commands:.0f} commands/s"


def why_slots_stay(cluster: ClusterState) -> str:
    """Return why no slots can move now, "" if they can."""
    if cluster.changes:
        return "other changes are in progress"
    for record in cluster.groups:
        if not cluster.is_stable(record):
            return f"group {record.group_id} has no leader, or one of its nodes does not answer"
        if full := [voter for voter in record.voters if cluster.facts.nodes[voter].memory_full]:
            return f"the memory or the disk of node {full[0]} is nearly full"
    return ""


def _has_one_placement(cluster: ClusterState) -> bool:
    return len({frozenset(record.voters) for record in cluster.groups}) == 1


def _may_lead(cluster: ClusterState, node: int) -> bool:
    preferred = cluster.domains.preferred
    return node in cluster.usable and (not preferred or node in preferred)


def _stored_bytes(cluster: ClusterState) -> float:
    return max((node.stored_bytes for node in cluster.facts.nodes.values()), default=0.0)


def _memory(cluster: ClusterState) -> float:
    return max((node.memory for node in cluster.facts.nodes.values()), default=0.0)


# ---- the state, and rests ----


def _home(cluster: ClusterState) -> GroupRecord | None:
    return cluster.by_id.get(cluster.facts.topology.gathering.home)


def _since_change_ms(cluster: ClusterState) -> float:
    """A clock that was set back counts like one that was set forward: it must not stop the rules."""
    return abs(cluster.facts.wall_ms - cluster.facts.topology.gathering.changed_ms)


def _recent_changes(cluster: ClusterState) -> int:
    forgotten = int(_since_change_ms(cluster) / cluster.thresholds.calm_ms)
    return max(0, cluster.facts.topology.gathering.changes - forgotten)


def _rest(cluster: ClusterState) -> str:
    """Return why the layout has to stay as it is for a while, "" if it need not."""
    rest_ms = cluster.thresholds.rest_ms * (1 << _recent_changes(cluster))
    if _since_change_ms(cluster) >= rest_ms:
        return ""
    return f"the layout changed only {_since_change_ms(cluster) / 1000:.0f} s ago"


def _changed(cluster: ClusterState, home: int) -> SetGathering:
    return SetGathering(Gathering(home, False, round(cluster.facts.wall_ms), _recent_changes(cluster) + 1))


# ---- slots ----


def _moves_to(cluster: ClusterState, home: GroupRecord) -> Iterator[SlotMove]:
    """Yield what is not gathered yet.  A group keeps its middle slot, the lower one of two."""
    for record in cluster.groups:
        if record is not home and slot_count(record.slots) > 1:
            slots = sorted(slots_in(record.slots))
            del slots[(len(slots) - 1) // 2]
            yield SlotMove(record, home.group_id, slots)


def _trade_slot(cluster: ClusterState, home: GroupRecord) -> list[Decision]:
    """Give a group whose one slot is much used a lower one: it keeps that, and the used one is gathered.

    What the other such groups get as well is not the slot's: DBSIZE, SCAN and the like go to all groups.
    """
    known, limits = cluster.facts.groups, cluster.thresholds
    requests, demand = sum(group.requests for group in known.values()), _demand(cluster)
    if demand is None or demand.cluster > limits.gather_cluster_share:
        return []
    keepers = [record for record in cluster.groups if record is not home and record.slots]
    common = min(known[record.group_id].requests for record in keepers) if len(keepers) > 1 else 0.0
    for record in keepers:
        facts = known[record.group_id]
        used = facts.requests - common
        if used <= requests * limits.kept_slot_share or facts.steady_ms < limits.steady_after_ms:
            continue
        kept = record.slots[0][0]
        lower = max((min(last, kept - 1) for first, last in home.slots if first < kept), default=None)
        if lower is not None and slot_count(home.slots) > 1:
            reason = (
                f"slot {kept} is still in group {record.group_id} and gets {used / requests:.0%} "
                f"of the requests: exchange it for slot {lower}"
            )
            action = BeginMigration(((lower, lower),), home.group_id, record.group_id)
            return [Decision(DecisionKind.GATHER, action, reason)]
    return []


def begin_migrations(cluster: ClusterState, kind: DecisionKind, moves: Sequence[SlotMove]) -> list[Decision]:
    """Begin as much as nodes have memory for: they have the keys of migrating slots twice."""
    stored, memory = _stored_bytes(cluster), _memory(cluster)
    share = min(
        cluster.thresholds.step_bytes / stored if stored else 1.0,
        (1 - memory) / 2 / memory if memory else 1.0,
    )
    left, decisions = max(1, int(SLOTS * share)), list[Decision]()
    for source, target, slots in moves[:MIGRATIONS_MAX]:
        if taken := slots[:left]:
            left -= len(taken)
            action = BeginMigration(tuple(ranges_of(taken)), source.group_id, target)
            reason = f"move {counted(len(taken), 'slot')} from group {source.group_id} to group {target}"
            decisions.append(Decision(kind, action, reason))
    return decisions
