"""The state machine of the topology: nodes, placements, commands."""

from __future__ import annotations

import random
from itertools import count

import msgspec
import pytest

from redraft.base.address import AnnouncedAddress
from redraft.base.apply_format import TOPOLOGY_VOTERS_MAX
from redraft.topology.cluster_map import initial_map
from redraft.topology.map_builder import build_map
from redraft.topology.records import INITIAL_EPOCH, Topology, decode_topology, encode_topology
from redraft.topology.state import (
    Announce,
    Command,
    Drain,
    Forget,
    Place,
    Recover,
    Refused,
    Remove,
    Settled,
    apply,
    can_forget_node,
    decode_command,
    encode_command,
    initial_topology,
    topology_group_placement,
)
from tests.rules import checks, cluster_rules
from tests.support.campaign import seeds
from tests.support.topologies import join, member, new_topology


class Machine:
    """A topology and the index of the next entry."""

    def __init__(self, topology: Topology) -> None:
        self.topology = topology
        self.index = 10

    def do(self, command: Command) -> int | Refused:
        self.index += 1
        self.topology, answer = apply(self.topology, command, self.index)
        return answer

    def reason(self, command: Command) -> str:
        before = self.topology
        answer = self.do(command)
        assert isinstance(answer, Refused)
        assert self.topology is before, "a refused command changes nothing"
        return answer.reason

    def settle(self) -> None:
        for group in self.topology.groups:
            self.do(Settled(group.group_id, group.placed))

    def voters(self, group: int) -> tuple[int, ...]:
        record = self.topology.group(group)
        assert record is not None
        return record.voters


def test_initial_topology_does_not_depend_on_the_other_ports() -> None:
    """It follows from the initial configuration, which has only client ports."""
    maps = [
        initial_map("c", [member(n, port) for n in (1, 2, 3)], groups=2, replication_factor=3)
        for port in (8000, 8001)
    ]
    first, second = (initial_topology(each, 3) for each in maps)
    assert encode_topology(first) == encode_topology(second)
    assert first.epoch == INITIAL_EPOCH
    assert first.next_node_id == 4


def test_topology_encoding_is_read_back_and_checked() -> None:
    """A topology and every command survive encoding; another format is refused."""
    topology = new_topology()
    assert decode_topology(encode_topology(topology)) == topology
    for command in (join(4), Announce(1, 2, 3, 4), Remove(1), Forget(1), Place(1, (1, 2), True)):
        assert decode_command(encode_command(command)) == command
    with pytest.raises(msgspec.ValidationError, match="format 9"):
        decode_topology(encode_topology(msgspec.structs.replace(topology, format=9)))


def test_join_gives_each_node_an_id_once() -> None:
    """A node that asks again gets the same id; another node gets another."""
    machine = Machine(new_topology())
    assert machine.do(join(11)) == 4
    assert machine.do(join(12)) == 5
    assert machine.do(join(11)) == 4
    assert [node.node_id for node in machine.topology.nodes] == [1, 2, 3, 4, 5]


def test_join_at_a_members_address_is_refused() -> None:
    """A node that has lost its disk can join as a new one after the old one is removed."""
    machine = Machine(new_topology())
    reason = machine.reason(join(11, port=7002))
    assert "10.0.0.1:7002 is the address of node 2" in reason
    assert "redraft node remove 2" in reason
    machine.do(Remove(2))
    machine.settle()
    machine.do(Forget(2))
    assert machine.do(join(11, port=7002)) == 4


def test_join_fills_groups_that_lack_a_replica() -> None:
    """With three replicas in each group, a fourth node gets none."""
    machine = Machine(new_topology(nodes=1, groups=2))
    machine.do(join(2))
    machine.do(join(3))
    machine.do(join(4))
    assert machine.voters(1) == machine.voters(2) == (1, 2, 3)


def test_node_ids_are_never_reused() -> None:
    """No node is mistaken for a removed one."""
    machine = Machine(new_topology())
    machine.do(join(11))
    machine.do(Remove(4))
    machine.settle()
    machine.do(Forget(4))
    assert machine.topology.was_removed(4)
    assert not machine.topology.was_removed(5)
    assert machine.do(join(12)) == 5
    assert "removed already" in machine.reason(Remove(4))


@pytest.mark.parametrize(("avoid", "replacement"), [((), 4), ((4,), 5), ((4, 5), 4)])
def test_remove_avoids_nodes_that_do_not_answer(avoid: tuple[int, ...], replacement: int) -> None:
    """A group would wait for them; but if there are no others it keeps its number of replicas."""
    machine = Machine(new_topology(groups=1))
    machine.do(join(11))
    machine.do(join(12))
    machine.do(Remove(3, avoid))
    assert set(machine.voters(1)) == {1, 2, replacement}


def test_remove_replaces_the_node_by_the_least_loaded_one() -> None:
    """Each group keeps its number of replicas, and leaders stay evenly spread."""
    machine = Machine(new_topology())
    machine.do(join(11))
    machine.do(join(12))
    machine.do(Remove(1))
    assert machine.voters(1) == (4, 2, 3)
    assert machine.voters(2) == (2, 3, 5)
    assert machine.voters(3) == (3, 4, 2)


def test_remove_of_several_nodes_keeps_leaders_spread() -> None:
    """Five nodes become three: each is the preferred leader of one of three groups."""
    machine = Machine(new_topology())
    machine.do(join(11))
    machine.do(join(12))
    machine.do(Remove(2))
    machine.do(Remove(3))
    assert sorted(machine.voters(group)[0] for group in (1, 2, 3)) == [1, 4, 5]


def test_remove_without_a_replacement_leaves_fewer_replicas() -> None:
    """Of three nodes with three replicas two remain; the last can't be removed."""
    machine = Machine(new_topology(groups=1))
    machine.do(Remove(1))
    assert machine.voters(1) == (2, 3)
    machine.do(Remove(2))
    assert machine.voters(1) == (3,)
    assert "the last one" in machine.reason(Remove(3))


def test_drain_only_marks_the_node() -> None:
    """The controller moves the replicas."""
    machine = Machine(new_topology())
    before = machine.topology
    machine.do(Drain(2, draining=True))
    after = machine.topology
    assert [node.draining for node in after.nodes] == [False, True, False]
    assert after.groups == before.groups
    machine.do(Drain(2, draining=True))
    assert machine.topology is after
    machine.do(Drain(2, draining=False))
    assert machine.topology.nodes == before.nodes
    assert "no node 9" in machine.reason(Drain(9, draining=True))


def test_nothing_new_is_placed_on_a_drained_node() -> None:
    """Neither by an operator nor to replace a removed node; present replicas may stay."""
    machine = Machine(new_topology())
    machine.do(join(11))
    machine.do(join(12))
    machine.do(Drain(4, draining=True))
    assert "is drained" in machine.reason(Place(1, (1, 2, 4)))
    machine.do(Place(1, (2, 1, 3)))
    machine.do(Remove(1))
    assert all(4 not in group.voters for group in machine.topology.groups)
    assert "being removed" in machine.reason(Drain(1, draining=True))


def test_drained_nodes_are_the_last_to_vote_in_the_topology_group() -> None:
    """With few nodes, they still vote."""
    machine = Machine(new_topology())
    for number in (11, 12, 13):
        machine.do(join(number))
    machine.do(Drain(1, draining=True))
    assert topology_group_placement(machine.topology) == ((2, 3, 4, 5, 6), (1,))
    machine.do(Drain(2, draining=True))
    assert topology_group_placement(machine.topology) == ((3, 4, 5, 6, 1), (2,))


def test_forget_waits_until_every_group_has_settled() -> None:
    """Until then a group's configuration may need the node."""
    machine = Machine(new_topology())
    machine.do(Remove(3))
    assert "a member still" in machine.reason(Forget(3))
    for group in (1, 2):
        machine.do(Settled(group, machine.topology.groups[group - 1].placed))
        assert not can_forget_node(machine.topology, 3)
    machine.do(Settled(3, machine.topology.groups[2].placed))
    assert can_forget_node(machine.topology, 3)
    machine.do(Forget(3))
    assert machine.topology.node(3) is None
    assert machine.do(Forget(3)) == machine.topology.epoch


def test_forget_of_a_node_that_stays_is_refused() -> None:
    """Even if it has no replicas."""
    machine = Machine(new_topology())
    machine.do(join(11))
    assert "a member still" in machine.reason(Forget(4))


def test_settled_reports_of_other_placements_are_ignored() -> None:
    """Neither an older nor a future placement settles the present one."""
    machine = Machine(new_topology())
    machine.do(join(11))
    machine.do(Place(1, (1, 2, 4)))
    first = machine.topology.groups[0].placed
    machine.do(Place(1, (1, 2, 3), replacing=True))
    machine.do(Settled(1, first))
    assert machine.topology.groups[0].reconfiguring
    machine.do(Settled(1, machine.topology.groups[0].placed + 1))
    assert machine.topology.groups[0].reconfiguring
    machine.do(Settled(1, machine.topology.groups[0].placed))
    assert not machine.topology.groups[0].reconfiguring


@pytest.mark.parametrize(
    ("voters", "reason"),
    [
        ((), "at least one node"),
        ((1, 1), "twice"),
        ((1, 9), "There is no node 9: the members are 1, 2, 3, 4"),
        ((1, 4), "being removed"),
        (tuple(range(1, 10)), "at most 7"),
    ],
)
def test_place_refuses_invalid_voters(voters: tuple[int, ...], reason: str) -> None:
    """Unknown, leaving, duplicate, too many or no nodes."""
    machine = Machine(new_topology())
    machine.do(join(11))
    machine.do(Remove(4))
    assert reason in machine.reason(Place(1, voters))
    assert "There is no group 9" in machine.reason(Place(9, (1,)))


def test_place_during_a_reconfiguration_needs_replacing() -> None:
    """Another order of the same nodes is no reconfiguration."""
    machine = Machine(new_topology())
    machine.do(join(11))
    machine.do(Place(1, (3, 2, 1)))
    assert not machine.topology.groups[0].reconfiguring
    machine.do(Place(1, (4, 2, 1)))
    assert machine.topology.groups[0].reconfiguring
    assert "still moving to nodes 4, 2, 1" in machine.reason(Place(1, (1, 2, 3)))
    assert isinstance(machine.do(Place(1, (1, 2, 3), replacing=True)), int)


def test_map_has_announced_ports_or_those_of_the_first_meeting() -> None:
    """The map has a member's announced ports, or else those it was met with."""
    machine = Machine(new_topology())
    met = {each.hex_id: each for each in (member(1), member(2, 8002), member(3))}
    machine.do(Announce(1, 5001, 5002, 5003))
    seen = build_map(machine.topology, "c", met)
    assert (seen.member(1).primary_port, seen.member(1).peer_port) == (5001, 5003)
    assert seen.member(2).primary_port == 8002
    assert seen.epoch == machine.topology.epoch == machine.index
    machine.do(Announce(1, 5001, 5002, 5003))
    assert machine.topology.epoch == machine.index - 1, "a repeated announcement changes nothing"


def test_client_endpoints_are_what_a_member_announced() -> None:
    """Without an announcement they are the addresses that it listens on."""
    machine = Machine(new_topology())
    told = AnnouncedAddress("redis.example.com", 30_001, 30_002, 30_003)
    machine.do(Announce(1, 5001, 5002, 5003, told))
    seen = build_map(machine.topology, "c", {})
    assert seen.member(1).client_endpoints == told
    assert seen.member(2).client_endpoints == AnnouncedAddress("10.0.0.1", 7002, 0, 0)
    assert decode_topology(encode_topology(machine.topology)) == machine.topology
    machine.do(Announce(1, 5001, 5002, 5003))
    assert build_map(machine.topology, "c", {}).member(1).client_endpoints == AnnouncedAddress(
        "10.0.0.1", 7001, 5001, 5002
    )


@checks(cluster_rules.EVERY_NODE_REMOVABLE)
def test_topology_group_has_up_to_five_voters_and_the_rest_learn() -> None:
    """Every node follows the log; a leaving node does not vote."""
    machine = Machine(new_topology(nodes=7))
    assert topology_group_placement(machine.topology) == ((1, 2, 3, 4, 5), (6, 7))
    machine.do(Remove(2))
    assert topology_group_placement(machine.topology) == ((1, 3, 4, 5, 6), (2, 7))


def test_recover_leaves_one_node_with_all_groups() -> None:
    """The ids of the others are never reused."""
    machine = Machine(new_topology())
    machine.do(Recover(2))
    assert [node.node_id for node in machine.topology.nodes] == [2]
    assert all(group.voters == (2,) and not group.reconfiguring for group in machine.topology.groups)
    assert machine.topology.was_removed(1)
    assert machine.do(join(11)) == 4


@pytest.mark.parametrize("seed", seeds(3, 40))
def test_topology_keeps_its_invariants_for_random_commands(seed: int) -> None:
    """Placements have members that stay, ids grow, and all replicas of the topology are equal."""
    print(f"seed {seed}")
    rng = random.Random(seed)
    machine, twin = Machine(new_topology()), Machine(new_topology())
    numbers = count(100)
    for _ in range(200):
        node = rng.randint(0, machine.topology.next_node_id)
        group = rng.randint(0, 4)
        command: Command = rng.choice(
            (
                join(next(numbers)),
                Remove(node),
                Forget(node),
                Place(group, tuple(rng.sample(range(1, 9), rng.randint(0, 4))), rng.random() < 0.5),
                Settled(group, rng.randint(1, machine.index)),
                *(Settled(each.group_id, each.placed) for each in machine.topology.groups),
                Announce(node, rng.randint(1, 9), 2, 3),
            )
        )
        before = machine.topology
        machine.do(command)
        twin.do(decode_command(encode_command(command)))
        after = machine.topology
        assert encode_topology(after) == encode_topology(twin.topology)
        assert after is before or after.epoch == machine.index
        staying = {each.node_id for each in after.nodes if not each.leaving}
        assert staying
        assert all(each.voters and set(each.voters) <= staying for each in after.groups)
        assert len({each.address for each in after.nodes}) == len(after.nodes)
        assert all(each.node_id < after.next_node_id for each in after.nodes)
        voters, learners = topology_group_placement(after)
        assert 1 <= len(voters) <= TOPOLOGY_VOTERS_MAX
        assert sorted((*voters, *learners)) == [each.node_id for each in after.nodes]
