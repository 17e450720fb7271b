"""Once a change of users is answered, no node lets anybody in by an older version."""

from __future__ import annotations

import dataclasses
import random
from functools import partial
from itertools import combinations

import pytest

from redraft.base.limits import ACL_BYTES_MAX, ACL_LEASE_MS
from redraft.base.resp import CommandError
from redraft.commands.acl.rules import apply_rules, new_user, with_password
from redraft.node.control.acl_file import Users
from redraft.node.startup.startup_state import AccessSettings, StartupState
from redraft.topology.state import TOPOLOGY_GROUP
from redraft.topology.users import DEFAULT_USER, OPEN_DEFAULT, UserRecord
from tests.rules import checks, cluster_rules, request_rules
from tests.support.campaign import seeds
from tests.support.node.cluster_in_memory import Cluster


def running(size: int = 3, seed: int = 1) -> Cluster:
    """A cluster that uses the newest version, if its links know it."""
    cluster = Cluster(size, seed=seed)
    cluster.elect()
    cluster.run(1000)
    return cluster


def begin(cluster: Cluster, at: int, name: bytes, *rules: bytes) -> list[bytes | None]:
    """Begin an ACL SETUSER; the list gets the answer."""
    answers: list[bytes | None] = []
    node = cluster.nodes[at]

    def set_user() -> None:
        try:
            node.users.change(
                lambda users: users | {name: apply_rules(users.get(name) or new_user(name), rules)}
            )
            answers.append(None)
        except CommandError as failure:
            answers.append(failure.reply)

    node.context.scheduler.spawn(set_user)
    return answers


def change(cluster: Cluster, at: int, name: bytes, *rules: bytes) -> bytes:
    """Return the error of an ACL SETUSER, empty if there is none."""
    answers = begin(cluster, at, name, *rules)
    assert cluster.catch(30_000, lambda: bool(answers))
    return answers[0] or b""


def lets_in(cluster: Cluster, at: int, name: bytes) -> bool:
    """Whether a node would check a password."""
    users, done = cluster.nodes[at].users, []
    users.confirm(name, lambda: done.append(True))
    assert cluster.catch(30_000, lambda: bool(done))
    return users.is_current(name)


def isolate(cluster: Cluster, number: int) -> None:
    """Cut a node off from all others."""
    for other in cluster.disks.keys() - {number}:
        cluster.partition(number, other)


def test_concurrent_changes_all_reach_every_node_at_once() -> None:
    """Learners of the topology group, too."""
    cluster = running(6)
    answers = [begin(cluster, at, DEFAULT_USER, b">%d" % at) for at in cluster.nodes]
    assert cluster.catch(ACL_LEASE_MS / 2, lambda: answers == [[None]] * 6)
    assert {len(node.users.acl.users[0].password_hashes) for node in cluster.nodes.values()} == {6}
    assert all(lets_in(cluster, at, DEFAULT_USER) for at in cluster.nodes)


def test_node_with_a_full_disk_goes_by_the_new_users() -> None:
    """But it would be open again after a restart, so the default user can't be restricted meanwhile."""
    cluster = running()
    cluster.memories[3].disk_full = True
    assert not change(cluster, 1, b"u", b"on")
    assert cluster.nodes[3].users.acl == cluster.nodes[1].users.acl
    assert b"Node 3 does not answer" in change(cluster, 1, DEFAULT_USER, b"off")


def test_nodes_that_missed_a_change_let_nobody_in() -> None:
    """One was down and starts without a network, the other is cut off and has a slow clock."""
    cluster = Cluster(5)
    cluster.clocks[5].drift(0.9)
    cluster.run(3000)
    assert not change(cluster, 1, b"u", b"on")
    assert lets_in(cluster, 5, b"u")
    cluster.crash(4)
    for number in (4, 5):
        isolate(cluster, number)
    assert not change(cluster, 1, b"u", b"off")
    cluster.start(4)
    assert not any(lets_in(cluster, at, b"u") for at in (5, 4))
    cluster.heal()
    for at in (4, 5):
        assert lets_in(cluster, at, b"u")
        assert not cluster.nodes[at].users.acl.users[1].enabled


def test_open_cluster_needs_no_quorum_so_closing_it_needs_all_nodes() -> None:
    """From then on no node is open: after a restart, without its copy of the topology, or when it joins."""
    cluster = running()
    isolate(cluster, 3)
    assert b"Node 3 does not answer" in change(cluster, 1, DEFAULT_USER, b">x")
    cluster.run(200)
    assert all(node.users.is_current(DEFAULT_USER) for node in cluster.nodes.values())
    cluster.heal()
    assert not change(cluster, 1, DEFAULT_USER, b">x")
    cluster.crash(3)
    assert not cluster.start(3).users.is_current(DEFAULT_USER)
    cluster.crash(3)
    cluster.memories[3].topology = None
    assert not cluster.start(3).users.is_current(DEFAULT_USER)
    assert not cluster.nodes[cluster.join(1)].users.is_current(DEFAULT_USER)


def test_cluster_that_is_founded_with_users_is_never_open() -> None:
    """Even if all nodes restart before the first entry."""

    class WithUsers(Cluster):
        def standing(self, number: int) -> StartupState:
            access = AccessSettings(True, True, {DEFAULT_USER: with_password(OPEN_DEFAULT, b"x")})
            return dataclasses.replace(super().standing(number), access=access)

    cluster = WithUsers()
    for number in (1, 2, 3):
        cluster.crash(number)
        assert not cluster.start(number).users.is_current(DEFAULT_USER)
    cluster.elect()
    assert lets_in(cluster, 2, DEFAULT_USER)
    assert not cluster.nodes[2].users.acl.users[0].nopass


class Configured(Cluster):
    """Its nodes get `password` in their settings at their next start, and have no configured secret."""

    def __init__(self, seed: int = 1) -> None:
        self.password = b""
        self.applied: dict[int, Users] = {}
        self.demanded: dict[int, str] = {}
        super().__init__(seed=seed)
        self.elect()
        self.run(1000)

    def standing(self, number: int) -> StartupState:
        users = {DEFAULT_USER: with_password(OPEN_DEFAULT, self.password)} if self.password else None
        applied = self.applied.get(number, {})
        access = AccessSettings(
            users=users,
            applied=None if users == applied else applied,
            save_applied=partial(self.applied.__setitem__, number),
            new_secret=f"secret of node {number}",
            save_secret=partial(self.demanded.__setitem__, number),
        )
        return dataclasses.replace(super().standing(number), access=access)

    def restart_with(self, number: int, password: bytes) -> None:
        self.password = password
        self.crash(number)
        self.start(number)

    def has_everywhere(self, default: UserRecord) -> bool:
        return all(node.topology.current.acl.users == (default,) for node in self.nodes.values())


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(2, 20))
def test_configured_password_holds_at_once_and_reaches_the_cluster_when_it_can(seed: int) -> None:
    """Closing a cluster needs all nodes, but changing its password doesn't.  Permissions stay."""
    cluster = Configured(seed)
    if seed % 2:
        assert not change(cluster, 1, DEFAULT_USER, b"-flushall")
    [before] = cluster.nodes[1].users.acl.users
    first, second = with_password(before, b"first"), with_password(before, b"second")
    cluster.crash(3)
    cluster.restart_with(1, b"first")
    assert not cluster.run(10_000, until=lambda: cluster.nodes[1].users.acl.users != (first,))
    assert lets_in(cluster, 1, DEFAULT_USER)
    cluster.password = b""
    cluster.start(3)
    assert cluster.run(30_000, until=lambda: cluster.has_everywhere(first) and 1 in cluster.applied)
    cluster.crash(3)
    cluster.restart_with(2, b"second")
    assert cluster.run(30_000, until=lambda: cluster.has_everywhere(second))
    cluster.restart_with(1, b"first")
    cluster.run(5000)
    assert cluster.has_everywhere(second)


@checks(cluster_rules.PEERS_AUTHENTICATE)
def test_generated_secret_is_demanded_only_when_all_members_have_it() -> None:
    """An open cluster has none.  Node 3 can't save the change that brings it."""
    cluster = Configured()
    assert not change(cluster, 1, b"u", b"on")
    assert not cluster.nodes[1].users.acl.secret
    begin(cluster, 1, DEFAULT_USER, b">x")
    assert cluster.catch(5000, lambda: not cluster.nodes[3].topology.current.acl.is_open)
    cluster.memories[3].disk_full = True
    cluster.run(5000)
    assert cluster.nodes[2].users.acl.secret
    assert not cluster.demanded
    cluster.memories[3].disk_full = False
    assert cluster.run(5000, until=lambda: cluster.demanded == dict.fromkeys((1, 2, 3), "secret of node 1"))


def test_users_and_their_version_are_in_snapshots() -> None:
    """A node that gets one has the users, and can confirm them."""
    cluster = Cluster(settings={"snapshot_log_bytes": 64 * 1024, "log_tail_bytes": 1024})
    cluster.run(2000)
    cluster.crash(3)
    for letter in (b"a", b"b", b"c"):
        assert not change(cluster, 1, b"u", b"~" + letter * 50_000)
    missed, logs = (
        cluster.disks[3].group(TOPOLOGY_GROUP).last_index + 1,
        [cluster.disks[at].group(TOPOLOGY_GROUP) for at in (1, 2)],
    )
    assert cluster.run(60_000, until=lambda: all(log.first_index > missed for log in logs))
    cluster.start(3)
    assert lets_in(cluster, 3, b"u")
    assert cluster.nodes[3].users.acl == cluster.nodes[1].users.acl


def test_users_have_a_limited_size() -> None:
    """Each change writes the whole topology."""
    assert b"All users together" in change(running(1), 1, b"u", b"~" + b"x" * ACL_BYTES_MAX)


@pytest.mark.slow
@checks(request_rules.USER_CHANGES_REACH_ALL_NODES)
@pytest.mark.parametrize("seed", seeds(1, 60))
def test_answered_changes_hold_under_faults(seed: int) -> None:
    """Each change adds a password; a node that would let the default user in has all that were answered."""
    rng, cluster = random.Random(seed), running(seed=seed)
    answers: dict[bytes, list[bytes | None]] = {}

    def check() -> bool:
        answered = {hashed for hashed, answer in answers.items() if answer == [None]}
        for node in cluster.nodes.values():
            if node.users.is_current(DEFAULT_USER):
                assert answered <= set(node.users.acl.users[0].password_hashes)
        return False

    for step in range(25):
        at = rng.choice(list(cluster.nodes))
        match rng.randrange(5):
            case 0:
                isolate(cluster, at)
            case 1:
                cluster.partition(*rng.choice(list(combinations(cluster.nodes, 2))))
            case 2:
                cluster.crash(at)
                cluster.start(at)
            case _:
                cluster.heal()
        hashed = b"%064d" % step
        answers[hashed] = begin(cluster, rng.choice(list(cluster.nodes)), DEFAULT_USER, b"#" + hashed)
        for node in cluster.nodes.values():
            node.users.confirm(DEFAULT_USER, lambda: None)
        cluster.catch(rng.choice((20, 500, 4000)), check)
    cluster.heal()
    cluster.catch(10_000, check)
    answers[b"f" * 64] = last = begin(cluster, 1, DEFAULT_USER, b"#" + b"f" * 64)
    cluster.catch(4000, check)
    assert last == [None]
