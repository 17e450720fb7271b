"""The steps from a configuration to a placement."""

from __future__ import annotations

import random
from typing import NamedTuple

import pytest

from redraft.topology.placement_steps import Step, is_settled, next_step, reachable_voters
from tests.rules import checks, raft_rules
from tests.support.campaign import seeds


class Configuration(NamedTuple):
    """As Raft has it."""

    voters: tuple[int, ...]
    outgoing: tuple[int, ...] = ()
    learners: tuple[int, ...] = ()


def everybody(_node: int) -> bool:
    return True


def nobody(_node: int) -> bool:
    return False


def test_step_none_when_the_configuration_is_as_wanted() -> None:
    """The order of the voters does not matter."""
    assert next_step(Configuration((1, 2, 3)), (3, 1, 2), (), everybody, everybody) is None
    assert is_settled(Configuration((1, 2, 3)), (3, 1, 2))


def test_step_adds_new_nodes_as_learners() -> None:
    """They vote only after they have caught up (thesis §4.2.1)."""
    first = next_step(Configuration((1, 2, 3)), (1, 2, 4), (), nobody, everybody)
    assert first == Step((1, 2, 3), (4,))
    joined = Configuration((1, 2, 3), learners=(4,))
    assert next_step(joined, (1, 2, 4), (), nobody, everybody) is None
    assert next_step(joined, (1, 2, 4), (), everybody, everybody) == Step((1, 2, 4), ())


def test_step_none_while_the_configuration_is_joint() -> None:
    """The leader leaves the joint configuration by itself."""
    joint = Configuration((1, 2, 4), outgoing=(1, 2, 3))
    assert next_step(joint, (1, 2, 5), (), everybody, everybody) is None
    assert not is_settled(joint, (1, 2, 4))


def test_step_removes_learners_that_are_not_wanted_any_more() -> None:
    """After a placement was replaced by another."""
    half = Configuration((1, 2, 3), learners=(4,))
    assert next_step(half, (1, 2, 3), (), nobody, everybody) == Step((1, 2, 3), ())
    assert next_step(half, (1, 2, 5), (), nobody, everybody) == Step((1, 2, 3), (5,))


def test_step_makes_voters_learners() -> None:
    """In the topology group, a voter that is replaced becomes a learner."""
    current = Configuration((1, 2, 3), learners=(4,))
    assert next_step(current, (2, 3, 4), (1,), everybody, everybody) == Step((2, 3, 4), (1,))


def test_step_removes_a_dead_voter() -> None:
    """The living voters form a majority without it."""
    assert next_step(Configuration((1, 2, 3)), (1, 3), (), nobody, lambda node: node != 2) == Step((1, 3), ())


@checks(raft_rules.NEW_VOTERS_REACHABLE)
def test_step_waits_for_a_majority_of_the_new_voters() -> None:
    """Once the change has begun, nothing is committed without them."""
    current = Configuration((1, 2, 3), learners=(4,))
    assert next_step(current, (1, 3), (4,), everybody, lambda node: node != 1) is None
    assert next_step(current, (1, 3, 4), (), everybody, lambda node: node != 1) == Step((1, 3, 4), ())
    assert next_step(current, (1, 2, 3), (), everybody, nobody) == Step((1, 2, 3), ())


def test_reachable_voters_exclude_dead_new_nodes() -> None:
    """The topology group can change while a new node is down."""
    current = Configuration((1, 2), learners=(3, 4))
    assert reachable_voters((1, 2, 3, 4), current, lambda node: node != 3, everybody) == (1, 2, 4)
    assert reachable_voters((3,), current, nobody, everybody) == (1, 2)


@checks(raft_rules.NEW_VOTERS_REACHABLE)
def test_reachable_voters_never_survive_fewer_failures_than_the_present_ones() -> None:
    """A living voter that leaves stays until its replacement has caught up; a dead one can leave at once."""
    current = Configuration((1, 2, 3), learners=(4,))
    assert reachable_voters((1, 3, 4), current, nobody, lambda node: node != 4) == (1, 2, 3)
    assert reachable_voters((1, 3, 4), current, nobody, lambda node: node not in (2, 4)) == (1, 3)
    assert reachable_voters((1, 3), current, nobody, everybody) == (1, 3), "all that are wanted"


@pytest.mark.parametrize("seed", seeds(3, 60))
def test_steps_reach_the_wanted_configuration_from_any_other(seed: int) -> None:
    """In a few steps, without a voter that has not caught up."""
    print(f"seed {seed}")
    rng = random.Random(seed)

    def some(most: int) -> list[int]:
        return rng.sample(range(1, 8), rng.randint(1, most))

    current = Configuration(tuple(sorted(some(5))))
    wanted = some(5)
    learners = [node for node in range(1, 8) if node not in wanted and rng.random() < 0.3]
    caught_up: set[int] = set()
    for _ in range(10):
        step = next_step(current, wanted, learners, caught_up.__contains__, everybody)
        if step is None and is_settled(current, wanted, learners):
            return
        if step is not None:
            assert set(step.voters) <= {*current.voters, *caught_up}
            if set(step.voters) != set(current.voters):
                joint = Configuration(step.voters, current.voters, step.learners)
                assert next_step(joint, wanted, learners, everybody, everybody) is None
            current = Configuration(step.voters, (), step.learners)
        else:
            caught_up.update(current.learners)
    raise AssertionError("the wanted configuration is never reached")
