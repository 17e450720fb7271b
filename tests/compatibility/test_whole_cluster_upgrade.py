"""All nodes of an earlier release are killed under load, and start with today's code.

Their logs end with entries that nobody has committed, and with operations that today's code must finish or
undo.  To hit the middle of such an operation, the tests let the nodes take turns (`freeze_when`).
"""

from __future__ import annotations

import itertools
import json
import secrets
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

import pytest
import redis

from redraft.commands.semantics import FLOOR, NEWEST
from tests.compatibility import release
from tests.compatibility.mixed_cluster import MixedCluster
from tests.support import contents
from tests.support.cluster.bank import Bank
from tests.support.cluster.harness import PROBES, Node
from tests.support.cluster.node_logs import logged
from tests.support.cluster.operator import done, status
from tests.support.cluster.parameters import SEED, report
from tests.support.cluster.wait import wait_until
from tests.support.cluster.workload import MIX, SCRIPTS_MIX, Workload

pytestmark = pytest.mark.live

ENGINES = ("hash", "rocksdb", "btree")
WAIT_S = 60.0
PASSWORD = "of-the-administrator"

Status = dict[str, Any]
CodeOf = Callable[[str], Path]


def cases(*rows: tuple[str, ...], in_ci: tuple[str, ...] = ()) -> list[object]:
    return [
        pytest.param(*row, marks=pytest.mark.slow if row == in_ci else pytest.mark.campaign) for row in rows
    ]


class OldCluster(MixedCluster):
    """Three nodes of a release.  Once `login` is set, the test's clients and commands use it."""

    def __init__(self, directory: Path, code: Path, engine: str) -> None:
        release.reuse_build(code)
        super().__init__(directory, code, engine)
        self.login: dict[str, str] = {}

    def client(self, node: Node | int, **options: Any) -> redis.Redis:
        return super().client(node, **self.login | options)

    def _serves(self, node: Node) -> bool:
        node.process.check()
        with self.client(node, timeout_s=5.0) as client:
            for probe in PROBES:
                client.get(probe)
        return True

    def run(self, *words: str) -> None:
        """Run one of today's admin commands, which must succeed."""
        if self.login:
            (path := self.directory / "password").write_text(self.login["password"])
            words += ("--user", self.login["username"], "--password-file", str(path))
        done(self.admin(self.nodes[0], *words))

    def freeze_when(self, is_midway: Callable[[redis.Redis], Any], *command: object) -> Any:
        """Send a command, and leave all nodes paused as soon as one shows it midway.  Return that evidence.

        Only one node runs at a time, and only until it has answered.  No step that needs a quorum can
        therefore begin and end unseen, and none ends after the last answer.
        """
        with ExitStack() as stack:
            clients = [
                stack.enter_context(self.client(node, protocol=2, single_connection_client=True))
                for node in self.nodes
            ]
            sender = stack.enter_context(self.client(0, single_connection_client=True))
            for node in self.nodes:
                self.pause(node)
            if command:
                sender.connection.send_command(*command)
            turns = itertools.cycle(zip(self.nodes, clients, strict=True))

            def take_turn() -> object:
                node, client = next(turns)
                self.resume(node)
                for _ in range(3):  # It handles what has arrived during its pause.
                    client.ping()
                found = is_midway(client)
                self.pause(node)
                return found

            evidence = wait_until(take_turn, timeout_s=WAIT_S, poll_s=0, what="the operation is midway")
            report("killed midway", {"evidence": evidence})
            return evidence

    def upgrade(self) -> None:
        """Kill all nodes, and start them with today's code."""
        self.kill_all()
        for node in self.nodes:
            node.paused = False
        self.start_all_with_today()


@contextmanager
def under_load(cluster: OldCluster, mix: dict[str, int] = MIX) -> Iterator[None]:
    """Load a cluster that the block upgrades, and then check it before and after its switch."""
    cluster.fill_until_snapshots()
    with Workload(cluster, seed=SEED, mix=mix, options=cluster.login, rest_s=0.02) as load:
        load.progress(20)
        yield
        load.progress(20)
        cluster.wait_for_version(FLOOR)
        cluster.check_digests()
        cluster.run("upgrade", "finish")
        cluster.wait_for_version(NEWEST)
        load.progress(20)
    report("whole-cluster upgrade", load.summary())
    assert [*load.judge(cluster.nodes), *load.judge_errors()] == []
    cluster.run("digest")


def status_at(client: redis.Redis) -> Status:
    return json.loads(client.execute_command("REDRAFT", "STATUS"))


def slots_of(cluster: OldCluster, node: Node) -> dict[int, set[int]]:
    return {
        group["id"]: {slot for low, high in group["slots"] for slot in range(low, high + 1)}
        for group in status(cluster, node)["groups"]
    }


def wait_for_the_end(cluster: OldCluster, move: int) -> None:
    """Wait until each node knows that a move is over.  The topology that it has saved may lack the move.

    A move's id is the epoch of the topology in which it began.
    """

    def is_over() -> bool:
        reports = [status(cluster, node) for node in cluster.nodes]
        return all(each["epoch"] > move and not each["moves"] for each in reports)

    wait_until(is_over, timeout_s=WAIT_S, what=f"move {move} ends")


def check_key_counts(cluster: OldCluster) -> None:
    """Assert that no group has kept keys of slots that it has handed over."""
    for node in cluster.nodes:
        with cluster.client(node) as client:
            count = len(set(client.scan_iter(count=1000)))
            assert client.dbsize() == count
        assert sum(group["keys"] for group in status(cluster, node)["groups"]) == count


@pytest.mark.parametrize(
    ("number", "engine"), cases(*zip(release.COMMITS, itertools.cycle(ENGINES)), in_ci=("0.1", "hash"))
)
def test_killed_cluster_starts_with_all_its_data(
    code_of: CodeOf, tmp_path: Path, number: str, engine: str
) -> None:
    """The nodes have a cluster secret and keys of every type.  In the end, one of them restarts once more."""
    cluster = OldCluster(tmp_path, code_of(number), engine)
    cluster.set_for_next_start(cluster_secret=secrets.token_hex())
    with cluster:
        with cluster.client(0, protocol=2) as client:
            contents.write(client, number)
            written = contents.read(contents.raw(client))
        with under_load(cluster):
            cluster.upgrade()
        cluster.switch(cluster.nodes[0], today=True)
        with cluster.client(0, protocol=2) as client:
            assert contents.read(contents.raw(client), written) == written
            contents.check_index(client, number)


@pytest.mark.parametrize(
    ("number", "engine", "phase"),
    cases(
        ("0.3", "hash", "copying"),
        ("0.3", "rocksdb", "handing over"),
        ("0.3", "btree", "ending"),
        ("0.6", "rocksdb", "copying"),
        ("0.6", "btree", "handing over"),
        ("0.6", "hash", "ending"),
        ("0.8", "btree", "copying"),
        ("0.8", "hash", "handing over"),
        ("0.8", "rocksdb", "ending"),
        in_ci=("0.8", "hash", "handing over"),
    ),
)
def test_migration_is_finished(code_of: CodeOf, tmp_path: Path, number: str, engine: str, phase: str) -> None:
    """The target has some keys, or the source has frozen the slots, or the target has just accepted them."""

    def is_midway(client: redis.Redis) -> list[Status]:
        moves = [move for move in status_at(client)["moves"] if move.get("phase") == phase]
        return [
            move
            for move in moves
            if phase != "copying" or (move["bytes"] and move["keys"] < move["keys_to_do"])
        ]

    with OldCluster(tmp_path, code_of(number), engine) as cluster:
        slots = slots_of(cluster, cluster.nodes[0])
        moved = sorted(slots[1])[100:]
        with under_load(cluster):
            for node in cluster.nodes if phase == "copying" else ():
                with cluster.client(node) as client:
                    client.config_set("snapshot-bytes-per-s", "64kb")
            (move,) = cluster.freeze_when(is_midway, "REDRAFT", "MOVE-SLOTS", f"{moved[0]}-{moved[-1]}", 2)
            cluster.upgrade()
            wait_for_the_end(cluster, move["id"])
            for node in cluster.nodes:
                assert slots_of(cluster, node) == slots | {1: slots[1] - set(moved), 2: slots[2] | set(moved)}
        check_key_counts(cluster)


@pytest.mark.parametrize(
    ("number", "engine"),
    cases(*itertools.product(["0.3", "0.6", "0.8"], ["hash", "rocksdb"]), in_ci=("0.8", "rocksdb")),
)
def test_split_is_finished(code_of: CodeOf, tmp_path: Path, number: str, engine: str) -> None:
    """The leader has applied BEGIN but not END, and today's code makes the child's first state elsewhere."""

    def is_midway(client: redis.Redis) -> list[Status]:
        return [move for move in status_at(client)["moves"] if move.get("phase") == "handing over"]

    with OldCluster(tmp_path, code_of(number), engine) as cluster:
        whole = slots_of(cluster, cluster.nodes[0])[1]
        with under_load(cluster):
            (move,) = cluster.freeze_when(is_midway, "REDRAFT", "SPLIT-GROUP", 1)
            assert any("are moving to group 4 in place" in logged(node) for node in cluster.nodes)
            cluster.upgrade()
            wait_for_the_end(cluster, move["id"])
            for node in cluster.nodes:
                slots = slots_of(cluster, node)
                assert set() < slots[4] == whole - slots[1] < whole
        check_key_counts(cluster)


@pytest.mark.parametrize(("number", "engine"), cases(("0.3", "btree"), ("0.6", "hash"), ("0.8", "rocksdb")))
def test_transaction_ends_in_all_groups_or_none(
    code_of: CodeOf, tmp_path: Path, number: str, engine: str
) -> None:
    """A leader holds the locks of a prepared transaction, which one of its other groups doesn't hold."""

    def is_midway(client: redis.Redis) -> list[Status]:
        groups = status_at(client)["groups"]
        held = {(group["id"], lock["transaction"]) for group in groups for lock in group["locks"]}
        return [
            lock
            for group in groups
            for lock in group["locks"]
            if group["role"] == "leader" and lock["prepared"]
            if any((other, lock["transaction"]) not in held for other in lock["groups"])
        ]

    def is_unlocked() -> bool:
        return not any(group["locks"] for node in cluster.nodes for group in status(cluster, node)["groups"])

    with OldCluster(tmp_path, code_of(number), engine) as cluster:
        with under_load(cluster, MIX | SCRIPTS_MIX), Bank(cluster, seed=SEED) as bank:

            def transfer_more() -> None:
                goal = bank.summary()["transfers_between_groups"] + 20
                wait_until(
                    lambda: bank.summary()["transfers_between_groups"] >= goal,
                    timeout_s=WAIT_S,
                    what="transfers between groups",
                )

            transfer_more()
            cluster.freeze_when(is_midway)
            cluster.upgrade()
            transfer_more()
        assert bank.judge() == []
        wait_until(is_unlocked, timeout_s=WAIT_S, what="no lock is left")


@pytest.mark.parametrize(
    ("number", "engine", "step"),
    cases(
        *(
            (*each, step)
            for each in zip(["0.3", "0.6", "0.8"], ENGINES, strict=True)
            for step in ("first", "second")
        )
    ),
)
def test_change_of_users_holds_everywhere_or_nowhere(
    code_of: CodeOf, tmp_path: Path, number: str, engine: str, step: str
) -> None:
    """The default user gets a password, which takes two entries.  Only one node has applied one of them."""
    change = ("ACL", "SETUSER", "default", ">secret")

    def is_midway(client: redis.Redis) -> str | None:
        (default,) = (line for line in client.acl_list() if line.startswith("user default "))
        has_step = status_at(client)["epoch"] > epoch if step == "first" else "nopass" not in default
        return default if has_step else None

    def admits_anyone(node: Node) -> bool:
        try:
            with cluster.client(node, username=None, password=None) as client:
                return client.ping()
        except redis.AuthenticationError:
            return False

    with OldCluster(tmp_path, code_of(number), engine) as cluster:
        with cluster.client(0) as client:
            client.execute_command("ACL", "SETUSER", "admin", "on", f">{PASSWORD}", "~*", "&*", "+@all")
        cluster.login = {"username": "admin", "password": PASSWORD}
        with under_load(cluster):
            epoch = status(cluster, cluster.nodes[0])["epoch"]
            cluster.freeze_when(is_midway, *change)
            cluster.upgrade()
            assert [admits_anyone(node) for node in cluster.nodes] == [step == "first"] * 3
            with cluster.client(1) as client:
                client.execute_command(*change)
            assert not any(map(admits_anyone, cluster.nodes))
        for node in cluster.nodes:
            with cluster.client(node, username="default", password="secret") as client:
                assert client.acl_users() == ["admin", "default"]
