"""Today's nodes never serve beside those of a cluster that hasn't switched to the previous release.

Whichever node is the odd one out says what to do, and its data directory stays usable.
"""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest
import redis

from redraft.commands.semantics import FLOOR, FLOOR_RELEASE, NEWEST
from redraft.node.startup.directory_layout import ENGINE, SEMANTICS, SNAPSHOTS
from redraft.node.startup.floor_check import ADVICE
from redraft.node.startup.topology_file import TOPOLOGY, TOPOLOGY_CHANGES
from tests.compatibility import release
from tests.compatibility.mixed_cluster import MixedCluster
from tests.support.cluster.harness import READY_S, Node
from tests.support.cluster.node_logs import logged
from tests.support.cluster.operator import done, status
from tests.support.cluster.parameters import SEED
from tests.support.cluster.wait import wait_until
from tests.support.cluster.workload import Workload

pytestmark = pytest.mark.live

TOO_OLD = list(release.COMMITS)[list(release.COMMITS).index(FLOOR_RELEASE) - 1]
"""The newest release that can't run beside today's."""
STATE = (SNAPSHOTS, ENGINE, SEMANTICS, TOPOLOGY, TOPOLOGY_CHANGES)
REFUSAL = "install the release that the other nodes run"

CodeOf = Callable[[str], Path]


def cluster_of(code: Path, directory: Path, engine: str = "hash") -> MixedCluster:
    release.reuse_build(code)
    return MixedCluster(directory, code, engine)


def state_of(node: Node) -> dict[Path, bytes]:
    """Return the files with a node's state.  Every start changes its identity and seals its log."""
    paths = (path for name in STATE for path in (node.directory / name, *(node.directory / name).rglob("*")))
    return {path: path.read_bytes() for path in paths if path.is_file()}


def wait_for_message(node: Node, text: str) -> None:
    wait_until(
        lambda: text in " ".join(logged(node).split()), timeout_s=READY_S, what=f"the node says {text!r}"
    )


def upgrade_one_by_mistake(cluster: MixedCluster) -> None:
    """Let a killed node start with today's code under load, and then with the cluster's release again."""
    node = cluster.nodes[0]
    cluster.fill_until_snapshots()
    with Workload(cluster, seed=SEED, clients_per_node=1, rest_s=0.02) as load:
        load.progress(20)
        cluster.kill(node)
        before = state_of(node)
        cluster.install(node, today=True)
        cluster.restart(node, wait=False)
        assert node.process.wait(READY_S) == 1
        wait_for_message(node, f"The data is unchanged. {ADVICE}")
        assert state_of(node) == before
        load.progress(20)
        cluster.restart_with(node, today=False)
        load.progress(20)
    assert [*load.judge(cluster.nodes), *load.judge_errors()] == []
    cluster.wait_until_caught_up(node)
    cluster.check_digests()


@pytest.mark.parametrize(
    ("number", "engine"),
    [
        pytest.param(TOO_OLD, "rocksdb", marks=pytest.mark.slow),
        pytest.param("0.6", "hash", marks=pytest.mark.campaign),
        pytest.param("0.3", "btree", marks=pytest.mark.campaign),
        pytest.param("0.1", "hash", marks=pytest.mark.campaign),
    ],
)
def test_node_that_is_upgraded_alone_exits_and_can_go_back(
    code_of: CodeOf, tmp_path: Path, number: str, engine: str
) -> None:
    """What today's code has left in its directory doesn't disturb the later upgrade of all nodes."""
    with cluster_of(code_of(number), tmp_path, engine) as cluster:
        upgrade_one_by_mistake(cluster)
        cluster.fill(cluster.nodes[0])
        cluster.kill_all()
        cluster.start_all_with_today()
        cluster.check_digests()


@pytest.mark.campaign
def test_upgrade_to_the_previous_release_must_be_finished_first(
    code_of: CodeOf, previous: Path, tmp_path: Path
) -> None:
    """All nodes run that release, but still behave like its predecessor.

    After the switch, a node of today's release runs beside them even if it has no record of the switch.
    """

    def finishes() -> bool:
        with cluster.client(0) as client:
            return client.execute_command("REDRAFT", "UPGRADE", "FINISH")

    with cluster_of(code_of(TOO_OLD), tmp_path) as cluster:
        cluster.installed = previous
        for node in cluster.nodes:
            cluster.switch(node, today=False)
        upgrade_one_by_mistake(cluster)
        new = cluster.join_with(cluster.nodes[0], today=True)
        assert new.process.wait(READY_S) == 1
        wait_for_message(new, ADVICE)
        cluster.restart_with(new, today=False)
        wait_until(finishes, timeout_s=READY_S, what="the switch", expected=(redis.ResponseError,))
        cluster.wait_for_version(FLOOR)
        cluster.terminate(first := cluster.nodes[0])
        (first.directory / SEMANTICS).unlink()
        cluster.restart_with(first, today=True)
        cluster.wait_ready([cluster.join_with(cluster.nodes[1], today=True)])
        done(cluster.admin(first, "digest"))


@pytest.mark.campaign
def test_node_without_peers_waits_and_can_go_back(code_of: CodeOf, tmp_path: Path) -> None:
    """It serves nothing.  It exits when it is told to, or when a peer comes back with the old release."""
    with cluster_of(code_of(TOO_OLD), tmp_path, "btree") as cluster:
        node, peer, _ = cluster.nodes
        cluster.fill_until_snapshots()
        cluster.check_digests()  # Everything is committed, and in this node's log.
        held = cluster.last_indexes(node)
        cluster.kill_all()
        before = state_of(node)
        cluster.install(node, today=True)
        for is_told in (True, False):
            node.process.log.write_text("")
            cluster.restart(node, wait=False)
            wait_for_message(node, "so this node waits until most nodes run")
            wait_for_message(node, ADVICE)
            with pytest.raises(redis.RedisError), cluster.client(node, timeout_s=1) as client:
                client.get("filled:0")
            if is_told:
                cluster.terminate(node)
            else:
                cluster.restart(peer, wait=False)
                assert node.process.wait(READY_S) == 1
            assert state_of(node) == before
        cluster.kill(peer)
        cluster.install(node, today=False)
        cluster.restart(node, wait=False)
        found = wait_until(
            lambda: cluster.last_indexes(node),
            timeout_s=READY_S,
            what="its status",
            expected=(redis.RedisError,),
        )
        assert all(found[group] >= index for group, index in held.items())
        cluster.start()
        cluster.check_digests()


@pytest.mark.campaign
def test_old_node_is_refused_until_it_is_upgraded(code_of: CodeOf, tmp_path: Path) -> None:
    """One is a member that was down while the others were upgraded, and one is new."""
    with cluster_of(code_of(TOO_OLD), tmp_path) as cluster:
        first, second, late = cluster.nodes
        cluster.fill_until_snapshots()
        cluster.kill_all()
        cluster.set_for_next_start(upgrade_delay_ms=1)
        for node in (first, second):
            cluster.install(node, today=True)
            cluster.restart(node, wait=False)
        cluster.wait_ready([first, second])
        cluster.fill(first)

        cluster.restart(late, wait=False)
        new = cluster.join_with(first, today=False)
        for node in (late, new):
            wait_for_message(node, REFUSAL)
            node.process.discard()
        cluster.nodes.remove(new)
        assert [each["alive"] for each in status(cluster, first)["nodes"]] == [True, True, False]

        cluster.restart_with(late, today=True)
        cluster.wait_for_version(NEWEST)
        cluster.wait_until_caught_up(late)
        cluster.check_digests()


@pytest.mark.campaign
@pytest.mark.parametrize("number", ["0.1", TOO_OLD])
def test_recovered_survivor_waits_for_nobody(code_of: CodeOf, tmp_path: Path, number: str) -> None:
    with cluster_of(code_of(number), tmp_path) as cluster:
        node = cluster.nodes[0]
        cluster.fill_until_snapshots()
        cluster.check_digests()
        with cluster.client(node) as client:
            value = client.get("filled:0")
        cluster.kill_all()
        recover = [sys.executable, "-m", "redraft", "recover", "--dir", str(node.directory), "--yes"]
        subprocess.run(recover, check=True)
        cluster.restart_with(node, today=True)
        with cluster.client(node) as client:
            assert client.getset("filled:0", "new") == value is not None
