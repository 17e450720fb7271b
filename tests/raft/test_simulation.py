"""Random simulations of a group: it is always safe, and makes progress without faults."""

from __future__ import annotations

from dataclasses import replace

import pytest

from tests.raft.simulated_group import NO_FAULTS, FaultRates
from tests.raft.simulation import Simulation
from tests.support.campaign import seeds

MANY_FAULTS = FaultRates(
    lose=0.1, duplicate=0.05, reorder=0.15, crash=0.01, cut=0.02, pause=0.01, slow_sync=0.05, stall=0.05
)

MEMBERSHIP_CHANGES = FaultRates(change=0.05, retire=0.1)


def settle(simulation: Simulation) -> None:
    """After a time without faults there is one leader, and all its members are equal."""
    before = simulation.invariants.commit_index
    simulation.recover()
    assert simulation.invariants.commit_index > before, "no progress without faults"
    (leader,) = simulation.leaders()
    assert leader.raft.configuration == simulation.invariants.configuration
    assert leader.raft.is_settled
    assert leader.number in leader.raft.configuration.voters
    members = leader.raft.configuration.nodes
    for number, node in simulation.nodes.items():
        raft = node.raft
        assert raft.is_uninitialized is (number not in members)
        if number in members:
            assert raft.configuration == leader.raft.configuration
            assert (
                raft.last_index
                == raft.commit_index
                == node.applied_index
                == simulation.invariants.commit_index
            )


@pytest.mark.parametrize("lease", [False, True], ids=["index", "lease"])
@pytest.mark.parametrize("seed", seeds(1, 12))
def test_group_of_three_is_safe_and_recovers(seed: int, lease: bool) -> None:
    """With crashes, partitions, pauses and slow disks."""
    print(f"seed {seed} lease {lease}")
    simulation = Simulation(seed, lease=lease)
    simulation.run_with_faults(15_000.0)
    settle(simulation)
    assert simulation.reads_done


@pytest.mark.parametrize("seed", seeds(1, 8))
def test_group_of_five_is_safe_and_recovers(seed: int) -> None:
    """As above with five nodes."""
    print(f"seed {seed}")
    simulation = Simulation(seed, size=5, lease=seed % 2 == 1)
    simulation.run_with_faults(8_000.0)
    settle(simulation)


@pytest.mark.parametrize("seed", seeds(1, 10))
def test_group_with_many_faults_is_safe_and_recovers(seed: int) -> None:
    """With so many faults that hardly anything is committed."""
    print(f"seed {seed}")
    simulation = Simulation(seed, size=3 if seed % 2 else 5, lease=seed % 4 < 2, rates=MANY_FAULTS)
    simulation.run_with_faults(8_000.0)
    settle(simulation)


@pytest.mark.parametrize("seed", seeds(1, 16))
def test_group_with_membership_changes_is_safe_and_recovers(seed: int) -> None:
    """Members are added, removed and retired all the time."""
    print(f"seed {seed}")
    simulation = Simulation(seed, spare=2, lease=seed % 2 == 1, rates=MEMBERSHIP_CHANGES)
    simulation.run_with_faults(12_000.0)
    settle(simulation)


@pytest.mark.parametrize("seed", seeds(1, 10))
def test_group_with_membership_changes_and_many_faults_is_safe_and_recovers(seed: int) -> None:
    """Changes are undone or finished by other leaders, and snapshots are interrupted."""
    print(f"seed {seed}")
    simulation = Simulation(
        seed, size=1 + seed % 3, spare=4 - seed % 3, rates=replace(MANY_FAULTS, change=0.2)
    )
    simulation.run_with_faults(8_000.0)
    settle(simulation)


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(1, 16))
def test_node_with_an_old_configuration_is_not_elected_by_retired_replicas(seed: int) -> None:
    """Votes of uninitialized replicas must not count for an old configuration."""
    print(f"seed {seed}")
    simulation = Simulation(seed, size=3, spare=1 + seed % 2, rates=NO_FAULTS)
    for _ in range(4):
        simulation.run_partitioned_member()
    settle(simulation)


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(1, 12))
def test_reads_are_never_stale_at_critical_moments(seed: int) -> None:
    """Stalled links, fast restarts, transfers and pauses, with frequent reads at all supposed leaders."""
    lease = seed % 3 != 0
    print(f"seed {seed} lease {lease}")
    simulation = Simulation(seed, lease=lease, rates=NO_FAULTS)
    for _ in range(8):
        simulation.run_fault_near_lease_end()
    assert simulation.reads_done > 500


@pytest.mark.parametrize("seed", seeds(1, 5))
def test_group_without_faults_elects_once(seed: int) -> None:
    """One term, one leader, and everything is committed."""
    print(f"seed {seed}")
    simulation = Simulation(seed, rates=NO_FAULTS)
    simulation.run_with_faults(10_000.0)
    assert len(simulation.invariants.leader_of) == 1
    assert simulation.invariants.commit_index > simulation.proposed - 20
    assert simulation.reads_done > 100


def test_simulation_is_reproducible() -> None:
    """Two runs with the same seed are equal."""
    runs = []
    for _ in range(2):
        simulation = Simulation(7)
        simulation.run_with_faults(5_000.0)
        runs.append((simulation.invariants.chosen, simulation.invariants.leader_of, simulation.reads_done))
    assert runs[0] == runs[1]
