"""The steps from a group's Raft configuration to its placement.

There is no plan that could be interrupted.  Whoever leads the group compares the present configuration with
the wanted one and takes the next step; if a step is lost, or the leader crashes, the next comparison finds
the same step again.

The group can commit throughout.  Missing nodes are added as learners, which don't vote.  Once they have
caught up, one joint change (Raft §6, thesis §4.3) makes the wanted voters the voters, and removes the others.
The joint change waits until a majority of the new voters answers, because from its first entry on nothing is
committed without them.

These functions are pure, and must not know why a placement was chosen, or how a configuration is changed.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import NamedTuple, Protocol


class Configuration(Protocol):
    """A group's Raft configuration; `outgoing` has the voters of C_old while it is joint."""

    @property
    def voters(self) -> tuple[int, ...]: ...
    @property
    def outgoing(self) -> tuple[int, ...]: ...
    @property
    def learners(self) -> tuple[int, ...]: ...


class Step(NamedTuple):
    """The configuration to change to next; a joint change is needed where the voters differ."""

    voters: tuple[int, ...]
    learners: tuple[int, ...]


def next_step(
    configuration: Configuration,
    voters: Sequence[int],
    learners: Sequence[int],
    caught_up: Callable[[int], bool],
    answers: Callable[[int], bool],
) -> Step | None:
    """Return the next step towards these voters and learners; None if there is none, or it has to wait.

    `caught_up(node)` tells whether a learner has (nearly) all committed entries, `answers(node)` whether a
    voter responds at present.  A joint configuration needs no step: its leader leaves it by itself.
    """
    if configuration.outgoing:
        return None
    wanted_voters, wanted = set(voters), {*voters, *learners}
    present = {*configuration.voters, *configuration.learners}
    current_voters = set(configuration.voters)
    missing = wanted - present
    surplus = set(configuration.learners) - wanted
    if missing or surplus:
        kept = (present - surplus | missing) - current_voters
        return Step(configuration.voters, tuple(sorted(kept)))
    if current_voters == wanted_voters or _failures_to_spare(voters, answers) < 0:
        return None
    if all(map(caught_up, sorted(wanted_voters - current_voters))):
        return Step(tuple(sorted(wanted_voters)), tuple(sorted(wanted - wanted_voters)))
    return None


def is_settled(configuration: Configuration, voters: Sequence[int], learners: Sequence[int] = ()) -> bool:
    """Return whether the configuration has exactly these voters and learners."""
    return (
        not configuration.outgoing
        and set(configuration.voters) == set(voters)
        and set(configuration.learners) == set(learners)
    )


def reachable_voters(
    voters: Sequence[int],
    configuration: Configuration,
    caught_up: Callable[[int], bool],
    answers: Callable[[int], bool],
) -> tuple[int, ...]:
    """Return the desired voters that already vote or have caught up, for a group that cannot wait.

    Returns the present voters instead, if the incomplete set would survive fewer failures than they do.
    """
    reached = tuple(each for each in voters if each in configuration.voters or caught_up(each))
    if len(reached) < len(voters) and _failures_to_spare(reached, answers) < _failures_to_spare(
        configuration.voters, answers
    ):
        return configuration.voters
    return reached or configuration.voters


def _failures_to_spare(voters: Sequence[int], answers: Callable[[int], bool]) -> int:
    """Return how many voters can fail before there is no majority; negative if there is none now."""
    return sum(map(answers, voters)) - (len(voters) // 2 + 1)
