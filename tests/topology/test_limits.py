"""The limits of nodes and groups by semantics, and that a cluster at the limits fits where it has to."""

from __future__ import annotations

from pathlib import Path

import msgspec
import pytest
from msgspec.structs import replace

from redraft.base.address import Address, AnnouncedAddress
from redraft.base.apply_format import GROUP_ID_MAX, GROUPS_MAX, NODES_MAX
from redraft.base.limits import ACL_BYTES_MAX, ADMISSION_BYTES_MAX, HANDSHAKE_BYTES_MAX
from redraft.node.startup.bootstrap import Bootstrap
from redraft.node.startup.data_directory import DataDirectory
from redraft.node.startup.identity_file import MemberRecord
from redraft.node.startup.initial_cluster import JoinInfo
from redraft.node.transport.handshake import NodeDescriptor
from redraft.server.ports import open_files
from redraft.topology.group_changes import CreateGroup, DropGroup
from redraft.topology.records import FORMAT, Birth, GroupRecord, MigrationRecord, NodeRecord, Topology
from redraft.topology.state import Drain, Join, Recover, Refused, apply

LONGEST_HOST = "h" * 255
LATE = 2**40


def topology_of(nodes: int, groups: int) -> Topology:
    members = tuple(NodeRecord(each, f"{each:040x}", "host", each) for each in range(1, nodes + 1))
    records = tuple(GroupRecord(each, (), (1,)) for each in range(1, groups + 1))
    return Topology(FORMAT, 1, nodes + 1, 1, members, records, next_group_id=groups + 1)


@pytest.mark.parametrize(("release_0_3", "most"), [(False, 64), (True, 1024)])
def test_nodes_are_limited_by_the_semantics_of_the_entry(release_0_3: bool, most: int) -> None:
    join = Join("f" * 40, "new", 1, 2, 3, 4)
    assert apply(topology_of(most - 1, 1), join, 2, release_0_3=release_0_3)[1] == most
    refusal = apply(topology_of(most, 1), join, 2, release_0_3=release_0_3)[1]
    assert refusal == Refused(f"The cluster has {most} nodes, which is the maximum.")


@pytest.mark.parametrize(("release_0_3", "most"), [(False, 1024), (True, 16384)])
def test_groups_are_limited_by_the_semantics_of_the_entry(release_0_3: bool, most: int) -> None:
    create = CreateGroup((1,))
    assert apply(topology_of(1, most - 1), create, 2, release_0_3=release_0_3)[1] == most
    refusal = apply(topology_of(1, most), create, 2, release_0_3=release_0_3)[1]
    assert refusal == Refused(f"The cluster has {most} groups, which is the maximum: merge some first.")


def test_refusals_list_ids_only_up_to_the_limits_of_release_0_2() -> None:
    """Replies are a part of the state, so those of clusters that 0.2 can have stay as they are."""
    for command, end in ((DropGroup(20_000), "1023, 1024."), (Drain(2000, draining=True), "63, 64.")):
        listed, short = (
            apply(each, command, 2)[1] for each in (topology_of(64, 1024), topology_of(65, 1025))
        )
        assert isinstance(listed, Refused)
        assert listed.reason.endswith(end)
        assert isinstance(short, Refused)
        assert len(short.reason) < 100


def test_groups_are_found_after_a_recovery_has_put_them_out_of_order() -> None:
    recovered, _answer = apply(topology_of(1, 9), Recover(1, lost=(1, 5)), 2)
    assert [each.group_id for each in recovered.groups] == [10, 2, 3, 4, 11, 6, 7, 8, 9]
    assert all(recovered.group(each.group_id) is each for each in recovered.groups)
    assert recovered.group(5) is None


def test_descriptor_of_the_largest_cluster_fits_into_a_handshake(tmp_path: Path) -> None:
    """It names all founders by a hash, which still tells two lists apart."""
    cluster = [Address(LONGEST_HOST, port) for port in range(1, NODES_MAX + 1)]
    directory = DataDirectory.open(tmp_path)
    own, other = (
        Bootstrap(
            directory, own=cluster[0], primary_port=2, replica_port=3, cluster=listed, groups=3,
            replication_factor=3,
        ).descriptor()
        for listed in (cluster, [*cluster[:-1], Address("other", 1)])
    )  # fmt: skip
    directory.close()
    assert own.bootstrap_settings != other.bootstrap_settings
    seen = tuple((f"{each:040x}", 2**32 - 1, own.start_id) for each in range(NODES_MAX - 1))
    encoded = msgspec.msgpack.encode(replace(own, seen_starts=seen))
    assert len(encoded) < HANDSHAKE_BYTES_MAX - 1024
    assert msgspec.msgpack.decode(encoded, type=NodeDescriptor).seen_starts == seen


def test_largest_cluster_fits_into_an_admission_and_an_identity(tmp_path: Path) -> None:
    announced = AnnouncedAddress(LONGEST_HOST, 60_000, 60_000, 60_000)
    ports = (60_000, 60_000, 60_000, 60_000)
    node = NodeRecord(9999, "f" * 40, LONGEST_HOST, *ports, announced=announced, stored_locality="l" * 255)
    slots, voters = ((16_000, 16_000),), (9999,) * 7
    group = GroupRecord(
        60_000, slots, voters, LATE, LATE, LATE, LATE, slots, voters, False, Birth(60_000, LATE)
    )
    migrations = (MigrationRecord(LATE, slots, 60_000, 60_000),) * GROUPS_MAX
    topology = Topology(FORMAT, LATE, 9999, 7, (node,) * NODES_MAX, (group,) * GROUPS_MAX, migrations)
    founders = (MemberRecord(9999, "f" * 40, LONGEST_HOST, *ports),) * NODES_MAX
    admission = msgspec.msgpack.encode(JoinInfo("c" * 40, founders, GROUPS_MAX, 7, topology))
    assert len(admission) + ACL_BYTES_MAX < ADMISSION_BYTES_MAX

    directory = DataDirectory.open(tmp_path)
    directory.save(replace(directory.identity, members=founders, dropped=frozenset(range(GROUP_ID_MAX))))
    directory.close()
    directory = DataDirectory.open(tmp_path)
    directory.close()
    assert directory.identity.members == founders


def test_clients_leave_files_for_the_peers_of_a_large_cluster(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(open_files, "limit", lambda: 8192)
    assert [open_files.reserved_for_peers(nodes) for nodes in (3, 64, 164, 1024)] == [0, 0, 300, 2048]
