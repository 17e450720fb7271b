"""Finds the single failures that would leave a group without a majority.

`redraft status`, `redraft controller` and the metrics all report these.  A failure of the whole cluster is
left out, so a lone machine is not at risk, and neither is a cluster for being in one region.  Several
machines in one zone get a warning in the two commands, but no metric, because that may be intended.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence

import msgspec

from redraft.base.plurals import counted, listed, plural
from redraft.topology.failure_domains import FailureDomains
from redraft.topology.state import TOPOLOGY_GROUP


class Risk(msgspec.Struct, frozen=True):
    """A failure that a group would not survive."""

    loss: str
    """What would fail: "node", "machine", or the key of a locality's tier, such as "zone"."""
    text: str
    """The failure and the reason, as words that follow "the loss of"."""


def risks_of(
    voters: Sequence[int], domains: FailureDomains, down: Collection[int], *, with_sole_zone: bool = True
) -> list[Risk]:
    """Return the failures that a group with these voters would not survive while some nodes are `down`.

    `with_sole_zone` includes the loss of a zone that has all machines.
    """
    nodes, found = domains.processes, []
    up = [voter for voter in voters if voter in nodes and voter not in down]
    absent, spare = sorted(set(voters) - set(up)), len(up) - len(voters) // 2 - 1
    outage = f"{listed('node', absent)} {'is' if len(absent) == 1 else 'are'} down" if absent else ""
    has_machines = len(next(iter(nodes.values()))) < len(nodes)
    if spare < 1 and has_machines:
        loss = "machine" if domains.has_shared_machines else "node"
        found.append(
            Risk(
                loss,
                f"another {loss}: {outage}"
                if absent
                else f"a {loss}, with only {counted(len(voters), 'voter')}",
            )
        )
    for domain, count in domains.count(up).items():
        tier = domain.rpartition(",")[2].partition("=")[0]
        may_have_all = with_sole_zone and tier == "zone" and has_machines
        # A domain with one voter adds nothing to the loss of that node.
        if count > max(1, spare) and (may_have_all or len(domains.members[domain]) < len(nodes)):
            text = f"{domain}, which has {count} of {len(voters)} voters"
            if absent:
                text += f", while {outage}"
            elif domains.is_cheapest(voters):
                text += ", because there are too few nodes in other failure domains"
            found.append(Risk(tier, text))
    return found


def describe_risks(by_group: Mapping[int, Iterable[Risk]]) -> list[str]:
    """Return a sentence for each risk, which names all groups that run it."""
    names: dict[Risk, list[str]] = {}
    for group, risks in sorted(by_group.items()):
        for risk in risks:
            names.setdefault(risk, []).append(f"{group}{' (topology)' * (group == TOPOLOGY_GROUP)}")
    return [
        f"{plural(len(groups), 'Group')} {', '.join(groups)} would not survive the loss of {risk.text}."
        for risk, groups in names.items()
    ]
