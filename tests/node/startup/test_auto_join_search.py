"""A seeded search for a second cluster, an id with an empty log, and a node that never gets in."""

from __future__ import annotations

import random
from collections.abc import Awaitable, Callable

import pytest
import trio
import trio.testing
from trio._core import _run as scheduler

from redraft.node.startup.stages import Stages
from redraft.topology.state import topology_group_placement
from tests.node.startup.bootstrap_world import ADDRESSES, RESTART_S, ViolationError, World
from tests.rules import checks, cluster_rules
from tests.support.campaign import seeds

FAULTS = 12
CALM_S = 30
ALL = len(ADDRESSES)

Story = Callable[[World], Awaitable[None]]


@pytest.fixture(autouse=True)
def _repeatable(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(scheduler, "_ALLOW_DETERMINISTIC_SCHEDULING", True)
    monkeypatch.setattr(scheduler, "_r", random.Random())
    monkeypatch.setattr("redraft.node.startup.discovery.random", scheduler._r)


def play(story: Story, seed: int = 1) -> World:
    """Run a story in a new world, on a clock that never waits."""

    async def main() -> World:
        async with trio.open_nursery() as nursery:
            world = World(seed, nursery)
            await story(world)
            nursery.cancel_scope.cancel()
        return world

    scheduler._r.seed(seed)
    return trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))


async def faults(world: World) -> None:
    """The nodes are scaled, and each takes the new list when it is next started."""
    rng = world.rng
    wanted = rng.choice((1, 2, 3, 3, 5))
    for number in range(wanted):
        world.start(number, wanted)
    for _ in range(rng.randrange(1, FAULTS)):
        for _ in range(rng.choice((1, 1, 2, 3, 4))):
            world.advanced = trio.Event()
            with trio.move_on_after(rng.uniform(0, 6)):
                await world.advanced.wait()
        some = rng.sample(range(ALL), rng.choice((1, 1, 2, 3)))
        match rng.randrange(6):
            case 0:
                world.cut = set() if world.cut else set(some)
            case 1 | 2:
                for number in some:
                    world.empty(number)
            case 3:
                for number in some:
                    world.crash(number)
            case _:
                wanted = rng.choice((1, 2, 3, 3, 5))
                for number in {*some, *range(wanted, rng.choice((wanted, ALL)))}:
                    world.crash(number)
        await trio.sleep(RESTART_S)
        for number in range(wanted):
            if number not in world.running and rng.random() < 0.8:
                world.start(number, wanted)


async def faults_among_promises(world: World) -> None:
    """One node is cut off and another is emptied, at some step of the bootstrap."""
    rng = world.rng
    wanted = rng.choice((3, 3, 4))
    for number in range(wanted):
        world.start(number, wanted)
    for _ in range(rng.randrange(1, 2 * wanted)):
        world.advanced = trio.Event()
        with trio.move_on_after(10):
            await world.advanced.wait()
    isolated, emptied = rng.sample(range(wanted), 2)
    world.cut = {isolated}
    world.empty(emptied)
    await trio.sleep(RESTART_S)
    world.start(emptied, rng.randrange(emptied + 1, ALL + 1))
    await trio.sleep(rng.uniform(0, 3))


async def faults_of_the_first_nodes(world: World) -> None:
    """The first nodes of a cluster are emptied while the others may be away, and get changing lists."""
    rng = world.rng
    size = rng.choice((2, 3))
    for number in range(size):
        world.start(number, size)
    await trio.sleep(rng.uniform(4, 8))
    first = rng.randrange(1, size)
    for number in range(first):
        world.empty(number)
    for wanted in rng.choices((first, size, ALL), k=3):
        world.cut = set(range(first)) if rng.random() < 0.7 else set()
        await trio.sleep(RESTART_S)
        for number in range(first):
            world.start(number, wanted)
        await trio.sleep(rng.uniform(0, 6))
        for number in range(first):
            world.crash(number)


async def calm(world: World) -> bool:
    """Start all nodes anew, without faults.  Returns whether they become members of one cluster."""
    world.cut, world.loss = set(), 0.0
    for number in range(ALL):
        world.crash(number)
    await trio.sleep(RESTART_S)
    for number in range(ALL):
        world.start(number, ALL)
    for _ in range(CALM_S):
        if all(disk.is_formed for disk in world.disks):
            return len({disk.identity.cluster_id for disk in world.disks}) == 1
        await trio.sleep(1)
    return False


def needs_an_operator(world: World) -> bool:
    """Whether a group has lost its majority, or a cluster is gone of which a node knows."""
    clusters = {disk.identity.cluster_id for disk in world.members}
    if len(clusters) != 1:
        return bool(clusters) or any(disk.identity.must_join for disk in world.disks)
    cluster_id = clusters.pop()
    topology = world.topologies[cluster_id]
    hex_ids = {disk.identity.hex_id for disk in world.disks}
    alive = {node.node_id for node in topology.nodes if node.hex_id in hex_ids}
    groups = [group.voters for group in topology.groups]
    groups += [topology_group_placement(topology)[0], tuple(world.voters(cluster_id))]
    return any(2 * len(alive.intersection(voters)) <= len(voters) for voters in groups)


@pytest.mark.slow
@checks(cluster_rules.AUTO_JOIN_FORMS_ONE_CLUSTER)
@pytest.mark.parametrize("seed", seeds(2, 60))
@pytest.mark.parametrize("trouble", [faults, faults_among_promises, faults_of_the_first_nodes])
def test_nodes_end_up_in_one_cluster_whatever_happens_to_them(trouble: Story, seed: int) -> None:
    async def story(world: World) -> None:
        await trouble(world)
        assert await calm(world) or needs_an_operator(world), [disk.identity for disk in world.disks]

    print(f"seed {seed}")
    play(story, seed)


async def faults_of_a_restore(world: World) -> None:
    """Now and then, a node finds a newer backup than the others."""
    world.backups = ["monday"] * 4 + ["tuesday"]
    await world.rng.choice([faults, faults_among_promises])(world)
    world.backups = ["monday"]


@pytest.mark.slow
@checks(cluster_rules.FOUNDERS_RESTORE_THE_SAME_DATA)
@pytest.mark.parametrize("seed", seeds(4, 100))
def test_founders_restore_the_same_data_whatever_happens_to_them(seed: int) -> None:
    test_nodes_end_up_in_one_cluster_whatever_happens_to_them(faults_of_a_restore, seed)


def ignore_labels(monkeypatch: pytest.MonkeyPatch) -> None:
    loaded = Stages.loaded
    monkeypatch.setattr(Stages, "loaded", lambda it, _label: loaded(it, "any"))


def forget_unlisted_nodes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Stages, "unlisted", [])


def abandon_without_the_others(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Stages, "_founder_is_gone", lambda it, _at: it._abandon(it._identity.cluster_id))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("mutate", "trouble", "violation"),
    [
        (abandon_without_the_others, faults_among_promises, "was abandoned"),
        (forget_unlisted_nodes, faults_of_the_first_nodes, "a second cluster"),
        (ignore_labels, faults_of_a_restore, "different data"),
    ],
)
def test_search_finds_a_rule_that_is_left_out(
    mutate: Callable[[pytest.MonkeyPatch], None],
    trouble: Story,
    violation: str,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def search() -> None:
        for seed in range(1, 100):
            play(trouble, seed)

    mutate(monkeypatch)
    with pytest.RaisesGroup(pytest.RaisesExc(ViolationError, match=violation), flatten_subgroups=True):
        search()
