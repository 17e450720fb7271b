"""The event loop of a serving node syncs nothing, whether from Python or inside an engine.

The exceptions are a change of the standby role, the record of an entry that has crashed the node, DEBUG
RELOAD, and CONFIG REWRITE or ACL SAVE in a transaction (docs/internals/architecture.md).
"""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.cluster.harness import READY_S, Cluster
from tests.support.cluster.operator import done, status
from tests.support.cluster.ports import free_client_port
from tests.support.cluster.wait import wait_until
from tests.support.storage.syscall_recorder import compiled

ENGINES = ("hash", "btree", "rocksdb", "rocksdb")


def change_groups(cluster: Cluster) -> None:
    """Create, split, merge and delete groups, and let each engine drop a replica and get it back."""

    def admin(line: str) -> None:
        done(cluster.admin(cluster.nodes[0], *line.split()))

    def have_dropped() -> bool:
        return all('"dropped":[1]' in (node.directory / "identity").read_text() for node in cluster.nodes[:3])

    admin("group move 1 --to 4")
    wait_until(have_dropped, timeout_s=READY_S, what="the replicas are dropped")
    admin("group move 1 --to 1,2,3")
    admin("group split 1")
    admin("group merge 2 --into 1")
    admin("group create --on 1,2,3")
    admin("group drop 3")
    admin("defrag --cluster")
    wait_until(
        lambda: all(group["id"] <= 1 for node in cluster.nodes for group in status(cluster, node)["groups"]),
        timeout_s=READY_S,
        what="the groups are deleted",
    )


def change_last_port(cluster: Cluster) -> None:
    """Restart the last node with another port, and wait until the first has saved it."""
    port, identity = free_client_port(1), cluster.nodes[0].directory / "identity"
    cluster.kill(cluster.nodes[-1])
    cluster.nodes[-1].process.environment["REDRAFT_REPLICA_PORT"] = str(port)
    cluster.restart(cluster.nodes[-1])
    wait_until(
        lambda: f'"replica_port":{port},' in identity.read_text(), timeout_s=READY_S, what="the port is saved"
    )


@pytest.mark.slow
def test_event_loop_syncs_only_the_role(tmp_path: Path) -> None:
    """The role's sync also proves that each node's syncs are recorded."""
    library = compiled(tmp_path, Path(__file__).with_name("loop_syncs.c"))
    synced, users, config = tmp_path / "synced", tmp_path / "users.acl", tmp_path / "redraft.toml"
    users.write_text("user default on nopass ~* &* +@all\n")
    config.write_text(f'aclfile = "{users}"\n')

    def launcher(number: int) -> list[str]:
        settings = f"REDRAFT_ENGINE={ENGINES[number]}", f"REDRAFT_CONFIG={config}"
        return ["env", f"LD_PRELOAD={library}", f"LOOP_SYNCS={synced}", *settings]

    with Cluster(tmp_path, size=len(ENGINES), groups=1, launcher=launcher) as cluster:
        synced.touch()
        with cluster.client(0) as client:
            client.mset({f"key:{number}": "value" for number in range(200)})
        change_groups(cluster)
        for node in cluster.nodes:
            with cluster.client(node) as client:
                client.config_set("maxmemory-policy", "allkeys-lru")
                client.execute_command("ACL", "SETUSER", f"user{node.number}")
                for command in ("CONFIG REWRITE", "ACL SAVE", "CLUSTER SAVECONFIG", "FLUSHALL", "SAVE"):
                    client.execute_command(*command.split())
        assert synced.read_text().splitlines() == []

        change_last_port(cluster)
        assert str(cluster.nodes[0].directory) not in synced.read_text()
        synced.write_text("")  # The restarted node synced while it was starting.

        with cluster.client(0) as client:
            client.execute_command("REDRAFT", "STANDBY", "BEGIN", "owner", "source")
        roles = {str(node.directory / name) for node in cluster.nodes for name in ("", "identity.new")}
        wait_until(
            lambda: set(synced.read_text().splitlines()) == roles, timeout_s=READY_S, what="the role is saved"
        )
