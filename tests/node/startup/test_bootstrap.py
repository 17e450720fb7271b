"""Cluster bootstrap: any order of contacts, crashes and lost disks, and the nodes that are refused."""

from __future__ import annotations

import logging
import random
import shutil
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from redraft.base.address import Address, parse_addresses
from redraft.base.errors import DirectoryError
from redraft.commands.gates import PROVEN_REFUSALS
from redraft.commands.semantics import FLOOR, NEWEST
from redraft.node.startup.bootstrap import Bootstrap
from redraft.node.startup.data_directory import DataDirectory
from redraft.node.transport.handshake import BootstrapStage, Purpose, RefusalKind
from redraft.topology.state import topology_group_placement
from tests.rules import checks, cluster_rules
from tests.support.campaign import seeds

THREE = parse_addresses("127.0.0.1:6379,127.0.0.1:6380,127.0.0.1:6381")
Start = Callable[..., Bootstrap]


@pytest.fixture
def start(tmp_path: Path) -> Iterator[Start]:
    """Starts or restarts a node of THREE by its number.  `life` selects its data directory."""
    with ExitStack() as stack:
        running: dict[str, DataDirectory] = {}

        def begin(
            number: int,
            life: str = "",
            *,
            cluster: tuple[Address, ...] = THREE,
            own: Address | None = None,
            groups: int = 3,
            previous: Address | None = None,
            joins: bool = False,
            auto_join: bool = False,
            gathers: bool = False,
            **others: Any,
        ) -> Bootstrap:
            name = f"{number}{life}"
            if name in running:
                running[name].close()
            directory = running[name] = DataDirectory.open(tmp_path / name)
            stack.callback(directory.close)
            address = own or cluster[number]
            return Bootstrap(
                directory,
                own=address,
                primary_port=address.port + 1000,
                replica_port=address.port + 2000,
                cluster=cluster,
                groups=groups,
                replication_factor=3,
                previous=previous,
                joins=joins,
                auto_join=auto_join,
                gathers=gathers,
                **others,
            )

        yield begin


def introduce(left: Bootstrap, right: Bootstrap) -> str:
    """Exchange descriptors between two nodes that check each other.  Returns the kind of a refusal."""
    left_peer = left.descriptor()
    refusal = right.check_peer(left_peer, Purpose.INTRODUCE)
    if refusal is None:
        right_peer = right.descriptor()
        refusal = left.check_peer(right_peer, Purpose.INTRODUCE)
        if refusal is None:
            left.peer_seen(right_peer)
            right.peer_seen(left_peer)
    return refusal.kind if refusal else ""


def form(nodes: list[Bootstrap]) -> None:
    """Let all nodes contact each other until all are FORMED."""
    for _ in range(4):
        for left in nodes:
            for right in nodes:
                if left is not right:
                    assert introduce(left, right) == ""
    assert all(node.is_formed for node in nodes)


def test_bootstrap_of_a_single_node_is_formed_at_once(start: Start) -> None:
    """A single node needs no other one, and keeps the replication factor for later."""
    node = start(0, cluster=THREE[:1])
    assert node.is_formed
    assert node.initial_cluster.node_id == 1
    assert node.initial_cluster.replication_factor == 3
    assert [member.address for member in node.initial_cluster.members] == ["127.0.0.1:6379"]


def test_bootstrap_gives_all_nodes_the_same_cluster(start: Start) -> None:
    """All nodes compute the same ids, members and cluster id, whatever the order of --cluster."""
    nodes = [start(0), start(1), start(2, cluster=THREE[::-1], own=THREE[2])]
    form(nodes)
    clusters = [node.initial_cluster for node in nodes]
    assert len({cluster.cluster_id for cluster in clusters}) == 1
    assert len({cluster.members for cluster in clusters}) == 1
    assert [cluster.node_id for cluster in clusters] == [1, 2, 3]
    again = start(1)
    assert again.is_formed
    assert again.initial_cluster == clusters[1]
    assert (nodes[1].first_start, again.first_start) == (True, False)


@checks(cluster_rules.BOOTSTRAP_ONCE)
def test_bootstrap_needs_every_node_once(start: Start) -> None:
    """Two of three nodes form no cluster, and a node needs the promises of all."""
    nodes = [start(0), start(1), start(2)]
    for _ in range(3):
        assert introduce(nodes[0], nodes[1]) == ""
    assert [node.stage for node in nodes] == [BootstrapStage.NEW] * 3
    assert introduce(nodes[0], nodes[2]) == ""
    assert [node.stage for node in nodes] == [BootstrapStage.PROMISED, BootstrapStage.NEW, BootstrapStage.NEW]
    assert introduce(nodes[1], nodes[2]) == ""
    assert [node.stage for node in nodes] == [BootstrapStage.PROMISED] * 3
    assert introduce(nodes[0], nodes[1]) == ""
    assert introduce(nodes[0], nodes[2]) == ""
    assert introduce(nodes[1], nodes[2]) == ""
    assert [node.stage for node in nodes] == [BootstrapStage.FORMED] * 3


def test_bootstrap_learns_that_the_cluster_is_formed(start: Start) -> None:
    """If another node is FORMED, all nodes have promised, so a node that has promised becomes FORMED too."""
    nodes = [start(0), start(1), start(2)]
    for left, right in ((0, 1), (0, 2), (1, 2), (0, 1), (0, 2)):
        assert introduce(nodes[left], nodes[right]) == ""
    assert [node.stage for node in nodes] == [
        BootstrapStage.FORMED,
        BootstrapStage.PROMISED,
        BootstrapStage.PROMISED,
    ]
    restarted = start(1)
    assert restarted.stage == BootstrapStage.PROMISED
    assert introduce(restarted, nodes[0]) == ""
    assert restarted.is_formed


@checks(cluster_rules.WIPED_NODE_JOINS_AS_NEW)
def test_bootstrap_refuses_a_wiped_node(start: Start) -> None:
    """A known address with a new node id was wiped.  The reason says what to do."""
    nodes = [start(0), start(1), start(2)]
    form(nodes)
    wiped = start(2, "again")
    assert introduce(wiped, nodes[0]) == RefusalKind.WIPED
    assert introduce(nodes[1], wiped) == RefusalKind.WIPED
    refusal = nodes[0].check_peer(wiped.descriptor(), Purpose.INTRODUCE)
    assert refusal is not None
    assert "127.0.0.1:6381 was wiped" in refusal.reason
    assert "--join" in refusal.reason
    assert wiped.stage == BootstrapStage.NEW


@checks(cluster_rules.BOOTSTRAP_ONCE)
@pytest.mark.parametrize("seed", seeds(20, 60))
def test_bootstrap_never_forms_two_clusters(start: Start, seed: int) -> None:
    """Random contacts, unfinished handshakes, restarts and lost disks: only one cluster is ever formed."""
    print(f"seed {seed}")
    rng = random.Random(seed)
    lives = [0, 0, 0]
    nodes = [start(number) for number in range(3)]
    formed: set[str] = set()
    for _ in range(rng.randrange(5, 40)):
        match rng.randrange(12):
            case 0:
                number = rng.randrange(3)
                nodes[number] = start(number, str(lives[number] or ""))
            case 1 if sum(lives) < 2:
                number = rng.randrange(3)
                lives[number] += 1
                nodes[number] = start(number, str(lives[number]))
            case 2 | 3:  # the handshake breaks before the dialler has learnt anything
                left, right = rng.sample(nodes, 2)
                card = left.descriptor()
                if (
                    right.check_peer(card, Purpose.INTRODUCE) is None
                    and left.check_peer(right.descriptor(), Purpose.INTRODUCE) is None
                ):
                    right.peer_seen(card)
            case _:
                introduce(*rng.sample(nodes, 2))
        formed.update(node.initial_cluster.cluster_id for node in nodes if node.is_formed)
    assert len(formed) <= 1


@checks(cluster_rules.WIPED_NODE_JOINS_AS_NEW)
def test_bootstrap_refuses_a_node_wiped_in_between(start: Start, caplog: pytest.LogCaptureFixture) -> None:
    """If a node loses its promise before the others have promised, no cluster is formed."""
    nodes = [start(0), start(1), start(2)]
    for left, right in ((0, 1), (0, 2), (0, 2)):
        assert introduce(nodes[left], nodes[right]) == ""
    assert [node.stage for node in nodes] == [BootstrapStage.PROMISED, BootstrapStage.NEW, BootstrapStage.NEW]
    wiped = start(1, "again")
    assert introduce(wiped, nodes[0]) == RefusalKind.WIPED
    assert introduce(wiped, nodes[2]) == ""
    assert nodes[2].stage == BootstrapStage.NEW
    assert "lost its disk while the cluster was being formed" in caplog.text


def test_bootstrap_refuses_other_settings(start: Start) -> None:
    """The reason names the different settings."""
    node = start(0)
    assert introduce(start(1, groups=4), node) == RefusalKind.SETTINGS
    other = parse_addresses("127.0.0.1:6379,127.0.0.1:6380")
    assert introduce(start(1, "b", cluster=other), node) == RefusalKind.SETTINGS
    refusal = node.check_peer(start(1, "c", groups=4).descriptor(), Purpose.INTRODUCE)
    assert refusal is not None
    assert "with 3 groups" in refusal.reason
    assert "with 4 groups" in refusal.reason


def test_bootstrap_refuses_unknown_nodes_and_other_clusters(start: Start) -> None:
    """A formed cluster refuses nodes that are not listed, and members of another cluster."""
    nodes = [start(0), start(1), start(2)]
    form(nodes)
    four = (*THREE, *parse_addresses("127.0.0.1:6390"))
    assert introduce(start(3, cluster=four), nodes[0]) == RefusalKind.CLUSTER
    others = [start(number, "other") for number in range(3)]
    form(others)
    assert introduce(others[0], nodes[1]) == RefusalKind.CLUSTER


def test_bootstrap_refuses_copies_of_data_directories(start: Start) -> None:
    """A node refuses its own id, and a node whose directory was restored from an older copy."""
    nodes = [start(0), start(1), start(2)]
    refusal = nodes[0].check_peer(nodes[0].descriptor(), Purpose.INTRODUCE)
    assert refusal is not None
    assert refusal.kind == RefusalKind.IDENTITY
    old = nodes[1].descriptor()
    nodes[1] = start(1)
    form(nodes)
    refusal = nodes[0].check_peer(old, Purpose.INTRODUCE)
    assert refusal is not None
    assert "was restored from an older copy" in refusal.reason


@checks(cluster_rules.WIPED_NODE_JOINS_AS_NEW)
def test_bootstrap_detects_an_older_copy_with_the_same_incarnation(start: Start, tmp_path: Path) -> None:
    """Also after a restart of the node that notices it.  The older copy never starts again."""
    nodes = [start(0), start(1), start(2)]
    form(nodes)
    shutil.copytree(tmp_path / "2", tmp_path / "2copy")
    assert introduce(start(2), nodes[0]) == ""
    copy = start(2, "copy")
    for node in (nodes[0], start(0)):
        refusal = node.check_peer(copy.descriptor(), Purpose.LINK)
        assert refusal is not None
        assert refusal.kind == RefusalKind.OLDER_COPY
        assert "redraft rebuild" in refusal.reason
    assert nodes[1].check_peer(copy.descriptor(), Purpose.LINK) is None, "it has not seen the later start"
    assert introduce(nodes[1], start(0)) == ""
    assert introduce(copy, nodes[1]) == RefusalKind.OLDER_COPY, "another node has told it"
    copy.mark_older_copy()
    with pytest.raises(DirectoryError, match="redraft rebuild"):
        start(2, "copy")


def test_bootstrap_refuses_the_directory_of_another_node(start: Start) -> None:
    """A different number of groups is ignored."""
    form([start(0), start(1), start(2)])
    with pytest.raises(
        DirectoryError, match=r"belongs to node 127\.0\.0\.1:6379, but this node is 127\.0\.0\.1:6380"
    ):
        start(0, own=THREE[1])
    assert start(0, groups=7).initial_cluster.groups == 3


def test_bootstrap_of_a_formed_node_ignores_the_list_of_nodes(
    start: Start, caplog: pytest.LogCaptureFixture
) -> None:
    """Members come and go after the cluster is formed.  A node that has only promised needs the same list."""
    caplog.set_level(logging.INFO)
    nodes = [start(0), start(1), start(2)]
    other = parse_addresses("127.0.0.1:6379,127.0.0.1:6399")
    for left, right in ((0, 1), (0, 2)):
        introduce(nodes[left], nodes[right])
    assert nodes[0].stage == BootstrapStage.PROMISED
    with pytest.raises(DirectoryError, match="belongs to the cluster of"):
        start(0, cluster=other)
    nodes[0] = start(0)
    form(nodes)
    before = nodes[0].initial_cluster
    nodes[0] = start(0, cluster=other)
    assert nodes[0].initial_cluster == before
    assert introduce(nodes[0], nodes[1]) == ""
    assert caplog.text.count("ignoring --cluster") == 1


def test_bootstrap_updates_ports(start: Start) -> None:
    """The other nodes use the new ports of a restarted member."""
    nodes = [start(0), start(1), start(2)]
    form(nodes)
    moved = parse_addresses("127.0.0.1:6379,127.0.0.1:6380,127.0.0.1:6381@9999")
    nodes[2] = start(2, cluster=moved)
    assert nodes[2].initial_cluster.members[2].peer_port == 9999
    nodes[0] = start(0, cluster=moved)
    assert introduce(nodes[2], nodes[0]) == ""
    assert nodes[0].initial_cluster.members == nodes[2].initial_cluster.members


def test_node_moves_only_from_its_own_address(start: Start) -> None:
    """It may take the address of a member that is down; the initial topology stays."""
    nodes = [start(0), start(1), start(2)]
    form(nodes)
    with pytest.raises(DirectoryError, match=f"--previous-address {THREE[0]}"):
        start(0, own=THREE[2], previous=THREE[1])
    moved = start(0, own=THREE[2], previous=THREE[0])
    assert introduce(moved, nodes[1]) == ""
    for node in (moved, nodes[1], start(0, own=THREE[2])):
        assert {each.node_id: each.client_port for each in node.members()} == {1: 6381, 2: 6380}
        assert node.initial_cluster.topology == nodes[2].initial_cluster.topology


def test_a_refused_copy_stays_down_until_the_operator_decides(start: Start, tmp_path: Path) -> None:
    """A service manager would restart it until the node with the newer log stops."""
    nodes = [start(0), start(1), start(2)]
    form(nodes)
    nodes[0].mark_duplicate()
    with pytest.raises(DirectoryError, match="may lack acknowledged writes"):
        start(0)
    (tmp_path / "0" / "duplicate").unlink()
    assert introduce(start(0), nodes[1]) == ""


@pytest.mark.parametrize("last_gathers", [False, True])
def test_cluster_begins_gathered_only_if_all_founders_ask_for_it(start: Start, last_gathers: bool) -> None:
    """A restart with other settings does not change what was promised."""
    first, second, third = start(0, gathers=True), start(1, gathers=True), start(2, gathers=last_gathers)
    introduce(first, second)
    introduce(first, third)
    nodes = [start(0), second, start(2, gathers=not last_gathers)]
    form(nodes)
    topology = nodes[0].initial_cluster.topology
    assert (topology.groups[1].slots == ((8191, 8191),)) == bool(topology.gathering.home) == last_gathers
    joiner = start(2, "new", joins=True)
    joiner.complete_join(second.join_info(topology), 4)
    assert all(node.initial_cluster.topology == topology for node in (*nodes, joiner))


@checks(cluster_rules.CLUSTER_ID_COVERS_LAYOUT)
def test_founders_that_have_promised_different_layouts_form_no_cluster(start: Start) -> None:
    first, second = start(0, gathers=True), start(1, gathers=True)
    introduce(first, second)
    introduce(first, start(2, gathers=True))
    introduce(second, third := start(2))
    for left, right in [(first, second), (first, third), (second, third)] * 3:
        introduce(left, right)
    assert not any(node.is_formed for node in (first, second, third))


@pytest.mark.parametrize("oldest", [NEWEST - 1, NEWEST])
def test_a_node_that_joins_learns_the_version_of_the_oldest_founder(start: Start, oldest: int) -> None:
    founder, other = start(0, cluster=THREE[:2]), start(1, cluster=THREE[:2])
    founder.peer_seen(replace(other.descriptor(), semantics=oldest))
    form([founder, other])
    topology = founder.known_members.topology
    start(2, joins=True).complete_join(founder.join_info(topology), 3)
    assert start(2).join_info(topology).founding_semantics == oldest


@checks(cluster_rules.AUTO_JOIN_FORMS_ONE_CLUSTER)
@pytest.mark.parametrize("how", [{}, {"auto_join": True}, {"cluster": THREE[:1], "joins": True}])
def test_directory_that_has_waited_does_not_bootstrap_alone(start: Start, how: dict[str, Any]) -> None:
    """A mistake in the list can still be corrected."""
    start(0, **how)
    with pytest.raises(DirectoryError, match="was waiting for other nodes"):
        start(0, cluster=THREE[:1])
    form([start(0, cluster=THREE[:2]), start(1, cluster=THREE[:2])])


def listening(start: Start, number: int, life: str = "", cluster: tuple[Address, ...] = THREE) -> Bootstrap:
    """Start a node with `auto_join`, and let its time for listening pass."""
    node = start(number, life, cluster=cluster, auto_join=True)
    node.stages.end_listening()
    return node


def test_auto_join_waits_for_unlisted_nodes_until_they_were_found_to_be_new(start: Start) -> None:
    node = listening(start, 0)
    assert introduce(node, listening(start, 1)) == ""
    node = listening(start, 0, cluster=THREE[:1])
    assert (node.stage, node.stages.unlisted) == (BootstrapStage.NEW, [THREE[2].client])
    assert introduce(node, listening(start, 2)) == ""
    assert node.is_formed


@pytest.mark.parametrize(("kind", "joins"), [(RefusalKind.WIPED, True), (RefusalKind.CLUSTER, False)])
def test_auto_join_follows_an_unlisted_member_only_if_its_cluster_knows_the_address(
    start: Start, kind: RefusalKind, joins: bool
) -> None:
    """A member of another cluster may dial an IP address that it has cached."""
    nodes = [start(0), start(1), start(2)]
    form(nodes)
    own = THREE[0] if joins else Address("127.0.0.1", 6390)
    new = start(0, "new", cluster=(own,), auto_join=True)
    assert new.check_peer(nodes[1].descriptor(), Purpose.LINK) is not None
    new.stages.end_listening()
    (caller,) = new.stages.contacts
    assert introduce(new, nodes[1]) == kind
    new.stages.refused_by(caller, kind)
    assert (new.is_joining, new.is_formed) == (joins, not joins)
    assert start(0, "new", cluster=(own,), auto_join=True).is_joining == joins


def test_auto_join_begins_again_when_the_list_shrinks_after_a_promise(start: Start) -> None:
    """The third node is never seen again, but the second one can tell that it has not promised."""
    nodes = [listening(start, number) for number in range(3)]
    nodes[1:] = [start(number, auto_join=True) for number in (1, 2)]
    for left, right in ((0, 1), (0, 2), (1, 2)):
        assert introduce(nodes[left], nodes[right]) == ""
    assert [node.stage for node in nodes[:2]] == [BootstrapStage.PROMISED, BootstrapStage.NEW]
    two = [listening(start, number, cluster=THREE[:2]) for number in (0, 1)]
    form(two)
    assert len(two[0].initial_cluster.members) == 2
    assert two[0].initial_cluster.cluster_id == two[1].initial_cluster.cluster_id


def test_auto_join_begins_again_when_a_founder_is_emptied_after_a_promise(start: Start) -> None:
    nodes = [listening(start, number) for number in range(3)]
    for left, right in ((0, 1), (0, 2), (1, 2)):
        assert introduce(nodes[left], nodes[right]) == ""
    assert [node.stage for node in nodes] == [BootstrapStage.PROMISED] * 3
    nodes[2] = listening(start, 2, "again")
    form([nodes[2], nodes[0], nodes[1]])
    assert len({node.initial_cluster.cluster_id for node in nodes}) == 1


def test_auto_join_does_not_give_an_id_back_to_a_copy_from_before_the_admission(
    start: Start, tmp_path: Path
) -> None:
    """It has the member's hex id and a later start, but no log."""
    nodes = [listening(start, number) for number in range(3)]
    shutil.copytree(tmp_path / "2", tmp_path / "2copy")
    form(nodes)
    refusal = nodes[0].check_peer(listening(start, 2, "copy").descriptor(), Purpose.JOIN)
    assert refusal is not None
    assert refusal.kind == RefusalKind.OLDER_COPY


def test_late_introduction_of_a_founder_is_not_taken_for_an_older_copy(start: Start, tmp_path: Path) -> None:
    """That verdict is saved, and the founder would set its data aside at its next start."""
    nodes = [start(number, auto_join=True) for number in range(3)]
    late = nodes[0].descriptor()
    shutil.copytree(tmp_path / "0", tmp_path / "0copy")
    for node in nodes:
        node.stages.end_listening()
    form(nodes)
    refusal = nodes[1].check_peer(late, Purpose.INTRODUCE)
    assert refusal is None or refusal.kind != RefusalKind.OLDER_COPY
    assert introduce(start(0, "copy", auto_join=True), nodes[1]) == RefusalKind.OLDER_COPY


# ---- localities ----


def in_zone(start: Start, zones: str, number: int, **others: Any) -> Bootstrap:
    cluster = parse_addresses(",".join(f"127.0.0.1:{6379 + at}" for at in range(len(zones))))
    return start(number, cluster=cluster, groups=len(zones), locality=f"zone={zones[number]}", **others)


@pytest.mark.parametrize(("zones", "gathers"), [("aabbcc", True), ("aaabbbccc", False), ("aabc", False)])
def test_cluster_is_founded_by_locality(start: Start, zones: str, gathers: bool) -> None:
    nodes = [in_zone(start, zones, number, gathers=gathers) for number in range(len(zones))]
    form(nodes)
    topology = nodes[0].initial_cluster.topology
    assert bool(topology.gathering.home) == gathers
    for voters in (topology_group_placement(topology)[0], *(each.voters for each in topology.groups)):
        assert 2 * max(Counter(zones[voter - 1] for voter in voters).values()) < len(voters)
    joiner = start(0, "new", cluster=parse_addresses("127.0.0.1:7000"), joins=True)
    joiner.complete_join(nodes[0].join_info(topology), 10)
    relabeled = in_zone(start, "x" * len(zones), 0)
    assert all(node.initial_cluster.topology == topology for node in (*nodes, joiner, relabeled))


def test_founder_of_an_older_release_keeps_the_placement_that_it_derives(start: Start) -> None:
    first, *others = nodes = [in_zone(start, "aabc", number) for number in range(4)]
    for other in others:
        first.peer_seen(replace(other.descriptor(), locality=None if other is others[0] else "zone=b"))
    form(nodes)
    assert {node.initial_cluster.topology.groups[0].voters for node in nodes} == {(1, 2, 3)}


@pytest.mark.parametrize("rounds", [1, 2])
def test_founders_have_loaded_their_groups_although_a_label_changed(start: Start, rounds: int) -> None:
    """The label changes before anybody has promised, or afterward."""
    nodes, loaded = [in_zone(start, "aabc", number, restores=True) for number in range(4)], {}
    for turn in range(6):
        if turn == rounds:
            nodes[1] = in_zone(start, "abbc", 1, restores=True)
        for left in nodes[:1] if turn == 1 else nodes:
            assert not any(introduce(left, right) for right in nodes if right is not left)
        for number, node in enumerate(nodes, start=1):
            if (share := node.stages.begin_load()) is not None:
                loaded[number] = [each.voters for each in share.groups]
                node.stages.loaded("backup")
    for number, node in enumerate(nodes, start=1):
        topology = node.initial_cluster.topology
        assert topology.nodes[1].locality == ("zone=b" if rounds == 1 else "zone=a")
        assert loaded[number] == [each.voters for each in topology.groups if number in each.voters]


@pytest.mark.parametrize("secret", ["", "derived"])
def test_member_trusts_only_proven_refusals_once_its_cluster_has_switched(start: Start, secret: str) -> None:
    """Nodes of 0.9 send no proof, and the empty key is enough only for a node that demands no other."""
    node = start(0, cluster=THREE[:1], founding_secret=secret)
    node.known_members.semantics = PROVEN_REFUSALS - 1
    assert node.trusts_refusal(None)
    node.known_members.semantics = PROVEN_REFUSALS
    assert [node.trusts_refusal(key) for key in (None, b"", b"derived")] == [False, not secret, True]


@pytest.mark.parametrize(("version", "kind"), [(FLOOR - 1, RefusalKind.VERSION), (FLOOR, None)])
def test_node_below_the_floor_can_neither_found_nor_join_nor_be_joined(start: Start, version, kind) -> None:
    def verdict(judge, peer, purpose):
        refusal = judge.check_peer(replace(peer.descriptor(), semantics=version), purpose)
        return refusal and refusal.kind

    nodes = [start(0), start(1), start(2)]
    assert verdict(nodes[0], nodes[1], Purpose.INTRODUCE) == kind
    form(nodes)
    joiner = start(0, "new", cluster=parse_addresses("127.0.0.1:7000"), joins=True)
    assert verdict(nodes[0], nodes[1], Purpose.LINK) == kind
    assert verdict(nodes[0], joiner, Purpose.JOIN) == kind
    assert verdict(joiner, nodes[0], Purpose.JOIN) == kind
