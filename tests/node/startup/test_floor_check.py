"""Whom a node with an old directory waits for.  `tests/compatibility` has this with real nodes."""

from __future__ import annotations

from contextlib import closing

import pytest
import trio
from msgspec.structs import replace

from redraft.base.address import parse_addresses
from redraft.base.errors import DirectoryError
from redraft.commands.semantics import FLOOR, NEWEST
from redraft.node.startup.bootstrap import Bootstrap
from redraft.node.startup.data_directory import DataDirectory
from redraft.node.startup.floor_check import await_upgraded_majority, is_below_floor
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
        self.directory, self.answers = directory, {}
        self.bootstrap = Bootstrap(
            directory,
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

    async def identify(self, host, _port):
        answer = self.answers.get(host, ConnectionRefusedError(111, "Connection refused"))
        if isinstance(answer, Exception):
            raise answer
        return answer

    async def starts(self, configured=FIVE):
        with trio.move_on_after(60):
            await await_upgraded_majority(self.directory, self.bootstrap.known_members, self, configured)
            return True
        return False


@pytest.fixture
def node(tmp_path):
    with closing(DataDirectory.open(tmp_path)) as directory:
        yield OldNode(directory)


def test_directory_is_old_until_its_cluster_has_switched(node):
    node.directory.save_semantics(FLOOR - 1)
    assert is_below_floor(node.directory)
    node.directory.save_semantics(FLOOR)
    assert not is_below_floor(node.directory)


def test_lost_version_matters_only_in_a_cluster_that_an_old_release_has_founded(node):
    assert is_below_floor(node.directory)
    node.directory.update(founding_semantics=FLOOR)
    assert not is_below_floor(node.directory)


async def test_node_waits_for_a_majority_of_its_own_cluster(node, autojump_clock, caplog):
    node.add(2)
    node.add(2, host="10.0.1.2")
    node.add(3, cluster_id="theirs", semantics=FLOOR - 1)
    moved = (*FIVE, *parse_addresses("10.0.1.2:6379,10.0.1.4:6379"))
    assert not await node.starts(moved)
    assert caplog.text.count("10.0.0.5:6379: Connection refused") == 1
    node.add(4, host="10.0.1.4")
    assert await node.starts(moved)


@pytest.mark.parametrize("version", range(FLOOR - 1, NEWEST))
async def test_one_older_member_ends_the_node_despite_a_majority(node, autojump_clock, version):
    for number in (2, 3, 4):
        node.add(number)
    node.add(5, semantics=version, software="0.x")
    with pytest.raises(DirectoryError, match=r"10.0.0.5:6379, which runs 0.x\. .* previous release again"):
        await node.starts()


async def test_removed_node_does_not_wait(node, autojump_clock):
    node.answers["10.0.0.2"] = RemoteRefusalError(Refusal(RefusalKind.REMOVED, "It was removed."))
    assert await node.starts()
