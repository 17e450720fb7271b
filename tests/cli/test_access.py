"""Which configured users count as applied at a node's first start after release 0.9."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

import pytest
from msgspec.structs import replace

from redraft.base.configuration.config import Config
from redraft.cli.serve.access import Access
from redraft.commands.acl.rules import new_user, with_password
from redraft.node.startup.data_directory import DataDirectory
from redraft.node.startup.identity_file import MemberRecord
from redraft.node.startup.initial_cluster import initial_cluster_of
from redraft.topology.records import NodeRecord
from redraft.topology.users import OPEN_DEFAULT, AclRecord

FOUNDER = MemberRecord(1, "f" * 40, "127.0.0.1", 6379, 7379, 8379, 16379)


@pytest.mark.parametrize("is_on_founder", [True, False])
def test_only_the_machine_of_a_founder_replaces_the_first_users(tmp_path: Path, is_on_founder: bool) -> None:
    """A machine that has joined with just a password would otherwise delete the users of the others' file."""
    acl = AclRecord(1, (new_user(b"app"), with_password(OPEN_DEFAULT, b"first")), is_open=False)
    with closing(DataDirectory.open(tmp_path)) as directory:
        directory.update(
            stage="formed",
            members=(FOUNDER,),
            node_id=2,
            groups=1,
            replication_factor=1,
            founded_with_users=True,
        )
        own = NodeRecord(2, directory.identity.hex_id, "127.0.0.1", 6380)
        if is_on_founder:
            own = replace(own, stored_machine=FOUNDER.hex_id, stored_process=1)
        first = initial_cluster_of(directory.identity).topology
        topology = replace(first, nodes=(*first.nodes, own), stored_acl=acl)
        settings = Access(Config(requirepass="second"), directory, "").settings(topology, b"")
    assert settings.applied == ({user.name: user for user in acl.users} if is_on_founder else None)
