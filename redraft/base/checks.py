"""What a probe can ask about a node, and the answer (docs/operating/monitoring.md, "Health checks")."""

from __future__ import annotations

from collections.abc import Mapping
from enum import StrEnum

import msgspec

from redraft.base.plurals import listed


class Check(StrEnum):
    """The questions; `redraft.server.monitoring.checks` has their rules."""

    CLUSTER = "cluster"
    """Does the node reach a leader of every group?"""
    NODE = "node"
    """Should clients be sent to this node?"""
    SAFE_TO_STOP = "safe-to-stop"
    """Would all its groups go on without it?"""

    @property
    def goal(self) -> str:
        """What a node is if it passes."""
        return "safe to stop" if self is Check.SAFE_TO_STOP else "ready"


class Verdict(msgspec.Struct, frozen=True):
    """The answer of a node, or of a machine."""

    reason: str = ""
    """Why the check fails; "" if it passes."""
    is_final: bool = False
    """Whether it fails because of the cluster's layout, so that waiting does not help."""


def verdict_of_machine(verdicts: Mapping[int, Verdict]) -> Verdict:
    """Combine the verdicts of processes, by number.  A reason that may pass goes before a final one."""
    failed = {number: each for number, each in sorted(verdicts.items()) if each.reason}
    is_final = bool(failed) and all(each.is_final for each in failed.values())
    alike: dict[str, list[int]] = {}
    for number, each in failed.items():
        if each.is_final == is_final:
            alike.setdefault(each.reason, []).append(number)
    reasons = (f"{listed('process', numbers)}: {reason}" for reason, numbers in alike.items())
    return Verdict("; ".join(reasons), is_final)
