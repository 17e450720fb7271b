"""The result of planning: decisions, each an action with its kind and reason."""

from __future__ import annotations

from collections.abc import Sequence
from enum import StrEnum
from typing import NamedTuple

from redraft.base.configuration.settings import CONTROLLER_KINDS
from redraft.topology.group_changes import CreateGroup, MergeGroups, SplitGroup
from redraft.topology.slot_migrations import BeginMigration, CancelMigration
from redraft.topology.state import Place, SetGathering


class DecisionKind(StrEnum):
    """What a decision is for; each kind can be switched off."""

    RESTORE = "restore"
    """A group lacks a replica: the node that had it is dead, or the group never had enough."""
    DRAIN = "drain"
    """An operator drains a node."""
    LOCALITIES = "localities"
    """Replicas of a group share a failure domain, or its leader is not where leaders should be."""
    SPREAD = "spread"
    """One leader is not enough for the load."""
    GATHER = "gather"
    """The clients of a small cluster would be faster if one group had its slots."""
    FOLLOW = "follow"
    """The groups are not led where most of their clients are."""
    REPLICAS = "replicas"
    """Some nodes have more replicas than others."""
    LEADERS = "leaders"
    """Some nodes are the preferred leader of more groups than others."""
    SLOTS = "slots"
    """Some groups are larger, or get more requests, than others."""
    SPLIT = "split"
    """A group is too large or saturates its leader, or a node has no group."""
    MERGE = "merge"
    """A group has become nearly empty."""


assert tuple(DecisionKind) == CONTROLLER_KINDS, "the setting that switches kinds off knows all of them"


Action = Place | BeginMigration | CancelMigration | CreateGroup | SplitGroup | MergeGroups | SetGathering
"""Commands on the topology."""


class Decision(NamedTuple):
    """An action, and the reason for it with its figures, for the log."""

    kind: DecisionKind
    action: Action
    reason: str


class RuleResult(NamedTuple):
    """What one rule has decided."""

    decisions: Sequence[Decision] = ()
    held: Sequence[str] = ()
    """What is postponed, and why."""
    urgent: bool = False
    """Rules of lower priority have to wait for what is postponed."""


class Plan(NamedTuple):
    """What to do now, and what is postponed and why."""

    decisions: tuple[Decision, ...] = ()
    held: tuple[str, ...] = ()
