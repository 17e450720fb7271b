"""Whom a node with an old directory waits for.  `tests/compatibility` has this with real nodes."""

from __future__ import annotations

from contextlib import closing

import pytest
import trio
from msgspec.structs import replace

from redraft.base.address import parse_addresses
from redraft.base.errors import DirectoryError, RemovedError
from redraft.commands.semantics import FLOOR, NEWEST
from redraft.node.startup.bootstrap import Bootstrap
from redraft.node.startup.data_directory import DataDirectory
from redraft.node.startup.floor_check import await_floor
from redraft.node.startup.identity_file import MemberRecord
from redraft.node.transport.handshake import Refusal, RefusalKind, RemoteRefusalError

FIVE = parse_addresses(",".join(f"10.0.0.{number}:6379" for number in range(1, 6)))


class OldNode:
    """The first of five members, which also stands in for its connections to the others."""

    def __init__(self, directory):
        members = [
            MemberRecord(n, f"{n:040}", at.host, 6379, 1, 2, at.peer_port) for n, at in enumerate(FIVE, 1)
        ]
        directory.update(
            hex_id=members[0].hex_id,
            stage="formed",
            cluster_id="ours",
            groups=1,
            replication_factor=3,
            address=FIVE[0].client,
            members=tuple(members),
        )
        self.directory, self.answers, self.switched = directory, {}, set()
        self.restart()

    def restart(self):
        self.bootstrap = Bootstrap(
            self.directory,
            own=FIVE[0],
            primary_port=1,
            replica_port=2,
            cluster=FIVE,
            groups=1,
            replication_factor=3,
        )

    def add(self, number, host="", **fields):
        host = host or f"10.0.0.{number}"
        self.answers[host] = replace(self.bootstrap.descriptor(), hex_id=f"{number:040}", host=host, **fields)

    async def identify(self, host, _port, semantics=NEWEST):
        answer = self.answers.get(host, ConnectionRefusedError(111, "Connection refused"))
        if host in self.switched and semantics < FLOOR:
            answer = RemoteRefusalError(Refusal(RefusalKind.VERSION, "It is too old."))
        if isinstance(answer, Exception):
            raise answer
        return answer

    async def starts(self, moved=()):
        assert not self.bootstrap.descriptor().cluster_semantics
        with trio.move_on_after(60):
            await await_floor(self.bootstrap, self, moved)
        return self.bootstrap.descriptor().cluster_semantics == FLOOR


@pytest.fixture
def node(tmp_path):
    with closing(DataDirectory.open(tmp_path)) as directory:
        yield OldNode(directory)


@pytest.mark.parametrize(
    ("saved", "founded", "starts"), [(FLOOR - 1, 1, False), (FLOOR, 1, True), (1, FLOOR, True)]
)
async def test_node_asks_only_if_its_cluster_may_be_old(node, autojump_clock, saved, founded, starts):
    node.directory.save_semantics(saved)
    node.directory.update(founding_semantics=founded)
    node.restart()
    assert await node.starts() == starts


@pytest.mark.parametrize("version", [FLOOR, NEWEST])
async def test_one_member_that_runs_at_the_floor_is_enough(node, autojump_clock, version):
    """This node is new, or has lost its saved version.  Another member has missed the upgrade."""
    node.add(2, semantics=version, cluster_semantics=FLOOR if version > FLOOR else 0)
    node.switched.add("10.0.0.2")
    node.add(3, semantics=FLOOR - 1)
    assert await node.starts()


async def test_processes_of_one_machine_are_no_majority(node, autojump_clock):
    known = node.bootstrap.known_members
    nodes = [replace(each, stored_machine=f"{1:040}") for each in known.topology.nodes[:3]]
    known.topology = replace(known.topology, nodes=(*nodes, *known.topology.nodes[3:]))
    node.add(2)
    node.add(3)
    assert not await node.starts()
    node.add(4)
    assert await node.starts()


async def test_node_waits_for_a_majority_of_its_own_cluster(node, autojump_clock, caplog):
    node.add(2)
    node.add(2, host="10.0.1.2")
    node.add(3, cluster_id="theirs", semantics=FLOOR - 1)
    moved = parse_addresses("10.0.1.2:6379,10.0.1.4:6379")
    assert not await node.starts(moved)
    assert caplog.text.count("10.0.0.5:6379: Connection refused") == 1
    node.add(4, host="10.0.1.4")
    assert await node.starts(moved)


@pytest.mark.parametrize("version", range(FLOOR - 1, NEWEST))
async def test_one_older_member_ends_the_node_despite_a_majority(node, autojump_clock, version):
    for number in (2, 3, 4):
        node.add(number)
    node.add(5, semantics=version, software="0.x")
    with pytest.raises(DirectoryError, match=r"10.0.0.5:6379, which runs 0.x\. .* the others' release"):
        await node.starts()


async def test_removed_node_exits_but_a_lingering_link_is_waited_out(node, autojump_clock):
    node.answers["10.0.0.2"] = RemoteRefusalError(Refusal(RefusalKind.DUPLICATE, "It is still linked."))
    assert not await node.starts()
    node.answers["10.0.0.2"] = RemoteRefusalError(Refusal(RefusalKind.REMOVED, "It was removed."))
    with pytest.raises(RemovedError):
        await node.starts()
