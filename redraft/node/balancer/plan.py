"""The balancer's output: topology commands, each with its category and reason."""

from __future__ import annotations

from collections.abc import Sequence
from enum import StrEnum
from typing import NamedTuple

from redraft.base.configuration.settings import CONTROLLER_KINDS
from redraft.topology.group_changes import CreateGroup, DropGroup, MergeGroups, SplitGroup
from redraft.topology.slot_migrations import BeginMigration, CancelMigration
from redraft.topology.state import Place, Remove, SetGathering


class DecisionKind(StrEnum):
    """The purpose of a controller decision.  Operators can disable each kind separately."""

    RESTORE = "restore"
    """Add a replica to a group that lost one with a dead node, or never had enough."""
    DRAIN = "drain"
    """Move replicas and leaders off a node that an operator is draining."""
    LOCALITIES = "localities"
    """Separate replicas that share a failure domain, or move a leader to the preferred locality."""
    SPREAD = "spread"
    """Spread slots and leaders, because one leader can't handle the load."""
    GATHER = "gather"
    """Move the slots of a small cluster into one group, which is faster for its clients."""
    FOLLOW = "follow"
    """Move leadership to the node that receives the most commands."""
    REPLICAS = "replicas"
    """Even out the replicas among the nodes."""
    LEADERS = "leaders"
    """Even out the preferred leaders among the nodes."""
    SLOTS = "slots"
    """Move slots to even out the size and load of the groups."""
    SPLIT = "split"
    """Split a group of which a part is needed elsewhere, or that is too busy or too large."""
    MERGE = "merge"
    """Merge a group that is no longer needed into others."""


assert tuple(DecisionKind) == CONTROLLER_KINDS, "the setting that switches kinds off knows all of them"


Action = (
    Place
    | BeginMigration
    | CancelMigration
    | CreateGroup
    | SplitGroup
    | MergeGroups
    | DropGroup
    | SetGathering
    | Remove
)
"""The topology commands that the controller can issue."""


class Decision(NamedTuple):
    """A topology command, with a human-readable reason for the node's log."""

    kind: DecisionKind
    action: Action
    reason: str


class RuleResult(NamedTuple):
    """The decisions of one balancing rule, and the work that it had to postpone."""

    decisions: Sequence[Decision] = ()
    held: Sequence[str] = ()
    """Messages for operators that say what was postponed and why."""
    urgent: bool = False
    """Whether lower-priority rules must wait for this rule's postponed work."""


class Plan(NamedTuple):
    """The decisions to carry out now, and messages that explain what was postponed."""

    decisions: tuple[Decision, ...] = ()
    held: tuple[str, ...] = ()
    urgent: bool = False
    """Whether a rule with pending work kept the later rules from running."""
