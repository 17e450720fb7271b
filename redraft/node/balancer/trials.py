"""Checks whether a change of the layout has paid off, and remembers if it has not.

A change that rests on a forecast (`redraft.node.balancer.demand.gain`) stores the load that was measured
before it in the topology, where the next controller finds it too.  Once nothing has moved for `settle_ms`,
the load is measured again.

A lower rate alone proves nothing, because clients may have left.  The cluster is slower only if commands also
take longer, and a similar number of them are still waiting.  Otherwise the trial stays open for a while, in
case the clients return.
"""

from __future__ import annotations

from typing import Final

from msgspec import UNSET, UnsetType

from redraft.base.units import format_duration
from redraft.node.balancer.cluster_state import ClusterState
from redraft.node.balancer.demand import Demand, demand_of
from redraft.topology.records import Trial

MIX_TOLERANCE: Final = 0.3
"""Two loads are of the same kind if none of their shares differ by more than this."""
DOUBLINGS_MAX: Final = 7
DOUBTFUL_PART: Final = 1 / 16
"""The fraction of the backoff that applies if undoing a change has not brought the rate back."""


def begin_trial(cluster: ClusterState, *, spreads: bool) -> Trial | UnsetType:
    """Record the load before a change.  Only the latest rates count, since it may have just begun."""
    demand = demand_of(cluster, lasting=True)
    commands, waiting = _latest_load(cluster)
    if demand is None or not commands or not cluster.facts.may_follow:
        return UNSET
    last = cluster.layout.trial
    failures = last.failures if last and last.spreads == spreads and _is_alike(cluster, last, demand) else 0
    now_ms, nodes = round(cluster.facts.wall_ms), len(cluster.alive)
    return Trial(spreads, now_ms, nodes, demand.mix, commands, waiting, failures)


def _latest_load(cluster: ClusterState) -> tuple[float, float]:
    """Return the commands per second and the number of waiting commands in the last two reports."""
    sent = [each.latest for each in cluster.facts.nodes.values() if each.latest]
    return sum(each.commands for each in sent), sum(each.waited_ms for each in sent) / 1000


def open_trial(cluster: ClusterState) -> Trial | None:
    """Return the trial that awaits its verdict, unless another change or an operator has overtaken it."""
    trial = cluster.layout.trial
    if not trial or trial.undone_at is not None or trial.spreads == cluster.layout.is_together:
        return None
    is_recent = abs(cluster.facts.wall_ms - trial.since_ms) < cluster.thresholds.retry_ms
    return trial if is_recent and cluster.facts.may_follow else None


def verdict(cluster: ClusterState, trial: Trial) -> tuple[bool, Demand] | None:
    """Return whether the change has made the cluster slower and the load now, or None if it can't be told."""
    limits = cluster.thresholds
    if cluster.changes or cluster.facts.steady_ms < limits.settle_ms:
        return None
    mean, median = (demand_of(cluster, lasting=each, least=1.0) for each in (False, True))
    if mean is None or not _is_alike(cluster, trial, mean):
        return None
    rates = mean.commands / trial.commands, median.commands / trial.commands if median else 0.0
    if min(rates) >= limits.slower_rate:
        return False, mean
    takes_longer = mean.waiting * limits.slower_rate > trial.waiting * rates[0]
    # The mean still includes the clients that have only just left.
    have_stayed = min(mean.waiting, _latest_load(cluster)[1]) > trial.waiting / 2
    is_slower = max(rates) < limits.slower_rate and takes_longer and have_stayed
    return (True, mean) if is_slower else None


def why_not_again(cluster: ClusterState, demand: Demand, *, spreads: bool) -> str:
    """Return why a change that was undone is not tried again yet, or "" if it may be."""
    trial = cluster.layout.trial
    if not trial or trial.undone_at is None or trial.spreads != spreads:
        return ""
    wait_ms = cluster.thresholds.retry_ms * (1 << min(trial.failures - 1, DOUBLINGS_MAX))
    if cluster.facts.steady_ms >= cluster.thresholds.settle_ms:
        if not _is_alike(cluster, trial, demand):
            return ""
        if demand.commands <= trial.undone_at:
            wait_ms *= DOUBTFUL_PART
    left_ms = wait_ms - abs(cluster.facts.wall_ms - trial.since_ms)
    again = f"and is not tried again under this load for {format_duration(max(0.0, left_ms) / 1000)}"
    return f"{outcome(trial, trial.undone_at)}, {again}" if left_ms > 0 else ""


def outcome(trial: Trial, commands: float) -> str:
    change = "spreading" if trial.spreads else "gathering"
    return f"{change} took the rate from {trial.commands:.0f} to {commands:.0f} commands/s"


def _is_alike(cluster: ClusterState, trial: Trial, demand: Demand) -> bool:
    differences = (abs(then - now) for then, now in zip(trial.mix, demand.mix, strict=False))
    return len(cluster.alive) == trial.nodes and max(differences) <= MIX_TOLERANCE
