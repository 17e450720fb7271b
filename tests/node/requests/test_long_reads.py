"""Reads of large collections take many turns, in which the node does everything else."""

from __future__ import annotations

import copy

import pytest

from redraft.base.limits import TICK_MS
from redraft.commands.collections.member_reader import MemberReader, Rows
from redraft.node.requests.read_executor import ReadExecutor
from tests.rules import checks, raft_rules
from tests.support.commands.executors import set_native_limits
from tests.support.node.cluster_in_memory import Cluster
from tests.support.node.large_requests import Memory, Reader, kinds_of_node

MEMBERS = 1000
SLICE = 10
NAMES = [b"%03d" % number for number in range(MEMBERS)]
READ = (b"HGETALL", b"h")
KINDS = ["leader", "follower", "stranger"]


@pytest.fixture
def cluster(monkeypatch: pytest.MonkeyPatch) -> Cluster:
    """Five nodes with a group on three of them, and a hash that takes 100 slices."""
    monkeypatch.setattr("redraft.commands.collections.collection.LONG_READ_MEMBERS", 50)
    set_native_limits(monkeypatch, read_members=50)
    monkeypatch.setattr("redraft.commands.collections.member_reader.SLICE_MEMBERS", SLICE)
    monkeypatch.setattr("redraft.node.requests.read_executor.SLICES_PER_TURN", 1)
    made = Cluster(size=5)
    made.elect()
    write(made, fill())
    return made


def write(cluster: Cluster, *commands: list[bytes]) -> None:
    """Execute writes, without letting the long reads end."""
    request = cluster.ask(cluster.leader(), *commands, write=True)
    assert cluster.catch(5000, lambda: request.replies is not None)


def fill(suffix: bytes = b"") -> list[bytes]:
    return [b"HSET", b"h", *(part for name in NAMES for part in (name, name + suffix))]


def fields_of(reply: bytes) -> dict[bytes, bytes]:
    """Return what HGETALL has replied."""
    head, *lines = reply.split(b"\r\n")
    words = lines[1::2]
    assert head == b"*%d" % len(words)
    return dict(zip(words[::2], words[1::2], strict=True))


@checks(raft_rules.LONG_READ_IS_ATOMIC)
@pytest.mark.parametrize("kind", KINDS)
def test_others_are_answered_between_the_slices(cluster: Cluster, kind: str) -> None:
    """Their clients do not wait for the long reply."""
    node = kinds_of_node(cluster)[kind]
    reader = Reader(cluster, node, [READ])
    reader.submit()
    keyspaces = [each.replicas[1].applier.keyspace for each in cluster.nodes.values() if 1 in each.replicas]
    assert cluster.catch(1000, lambda: any(keyspace.readers for keyspace in keyspaces))
    others = 0
    while reader.replies is None:
        other = Reader(cluster, node, [[b"HGET", b"h", b"007"]])
        other.submit()
        assert cluster.catch(5000, lambda other=other: other.replies is not None)  # type: ignore[misc]
        assert other.replies == [b"$3\r\n007\r\n"]
        others += 1
    assert fields_of(reader.replies[0]) == {name: name for name in NAMES}
    assert others >= 2


@pytest.mark.parametrize("kind", KINDS)
def test_commands_of_a_connection_keep_their_order(cluster: Cluster, kind: str) -> None:
    """Those behind a long read wait for it."""
    node = kinds_of_node(cluster)[kind]
    commands = [[b"HLEN", b"h"], READ, [b"HLEN", b"h"], READ, READ, [b"HGET", b"h", b"001"]]
    readers = [Reader(cluster, node, commands) for _ in range(4)]
    for reader in readers:
        reader.submit()
    for reader in readers:
        first, long, second, *others, last = reader.all_replies()
        assert first == second == b":%d\r\n" % MEMBERS
        assert last == b"$3\r\n001\r\n"
        assert all(fields_of(each) == {name: name for name in NAMES} for each in (long, *others))


@pytest.mark.slow
@checks(raft_rules.LONG_READ_IS_ATOMIC)
@pytest.mark.parametrize("kind", KINDS)
def test_writes_do_not_hold_up_a_long_read(cluster: Cluster, kind: str) -> None:
    """It shows one moment, though members are written all the time."""
    reader = Reader(cluster, kinds_of_node(cluster)[kind], [READ])
    reader.submit()
    rounds = 0
    while reader.replies is None:
        rounds += 1
        write(cluster, fill(b"-%d" % rounds))
    suffixes = {value[3:] for value in fields_of(reader.replies[0]).values()}
    assert len(suffixes) == 1, "all members were written together"
    assert rounds >= 2


@pytest.mark.parametrize("kind", KINDS)
def test_long_read_ends_though_its_key_is_replaced_again_and_again(cluster: Cluster, kind: str) -> None:
    """After some tries it is made in one go."""
    reader = Reader(cluster, kinds_of_node(cluster)[kind], [READ])
    reader.submit()
    for _ in range(100):
        if reader.replies is not None:
            break
        write(cluster, [b"DEL", b"h"], fill())
    assert reader.replies is not None
    assert fields_of(reader.replies[0]) == {name: name for name in NAMES}


@pytest.mark.parametrize("change", ["dropped", "replaced"])
def test_long_read_survives_the_state_that_it_reads(cluster: Cluster, change: str) -> None:
    """It starts again on the new state, or at another node."""
    nodes = kinds_of_node(cluster)
    node = cluster.nodes[nodes["follower"]]
    reader = Reader(cluster, nodes["follower"], [READ, [b"HLEN", b"h"]])
    reader.submit()
    replica, gateway = node.replicas[1], node.gateways[1]
    assert cluster.catch(1000, lambda: bool(replica.applier.keyspace.readers))
    old = replica.applier.keyspace
    if change == "dropped":
        gateway.replica_removed()
    else:
        replica.applier = copy.copy(replica.applier)
        replica.applier.keyspace = copy.copy(old)
        replica.applier.keyspace.readers = []
        gateway.state_replaced()
    long, size = reader.all_replies()
    assert fields_of(long) == {name: name for name in NAMES}
    assert size == b":%d\r\n" % MEMBERS
    assert not old.readers


def test_long_reads_wait_while_clients_hold_too_much(cluster: Cluster) -> None:
    """They have made nothing yet, and wait for no leader."""
    node = cluster.leader()
    clients = cluster.nodes[node].api.clients = Memory()
    clients.over_memory = True
    readers = [Reader(cluster, node, [READ]) for _ in range(3)]
    for reader in readers:
        reader.submit()
    cluster.run(3 * cluster.nodes[node].api.config.leader_wait_ms)
    assert not any(reader.replies for reader in readers)
    assert not cluster.nodes[node].replicas[1].applier.keyspace.readers
    clients.over_memory = False
    for reader in readers:
        assert fields_of(reader.all_replies()[0]) == {name: name for name in NAMES}


def test_bug_in_a_later_slice_is_an_error_reply(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    """As in any command: the node goes on."""
    read = MemberReader.read
    slices = 0

    def failing(reader: MemberReader, limit: int = SLICE) -> Rows:
        nonlocal slices
        slices += 1
        if slices == 5:
            raise ValueError("a bug")
        return read(reader, limit)

    monkeypatch.setattr(MemberReader, "read", failing)
    reader = Reader(cluster, cluster.leader(), [READ, [b"HLEN", b"h"], READ])
    reader.submit()
    failed, size, whole = reader.all_replies()
    assert failed.startswith(b"-ERR")
    assert size == b":%d\r\n" % MEMBERS
    assert fields_of(whole) == {name: name for name in NAMES}


@pytest.mark.parametrize("kind", KINDS)
def test_long_read_outlasts_the_wait_for_a_leader(cluster: Cluster, monkeypatch, kind: str) -> None:
    """Each slice has one member and takes a tick."""
    node, read, slices, began_ms = kinds_of_node(cluster)[kind], MemberReader.read, [], cluster.now

    def counted_read(reader: MemberReader, _limit: int = SLICE) -> Rows:
        slices.append(cluster.now)
        return read(reader, 1)

    monkeypatch.setattr(MemberReader, "read", counted_read)
    wait_ms, reader = cluster.nodes[node].context.config.leader_wait_ms, Reader(cluster, node, [READ])
    reader.submit()
    while reader.replies is None and cluster.now - began_ms < 10 * MEMBERS * TICK_MS:
        cluster.catch(TICK_MS, lambda made=len(slices): len(slices) > made)  # noqa: B008 - the count so far
    assert cluster.now - began_ms > wait_ms
    assert fields_of(reader.all_replies()[0]) == {name: name for name in NAMES}


def test_each_turn_makes_about_one_slice(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    """However many clients read: each read may make its first slice when it comes, but one in a turn."""
    slices = turns = most = 0
    read, run = MemberReader.read, ReadExecutor.take_turn

    def counted_read(reader: MemberReader, limit: int = SLICE) -> Rows:
        nonlocal slices
        slices += 1
        return read(reader, limit)

    def counted_run(reads: ReadExecutor) -> None:
        nonlocal slices, turns, most
        run(reads)
        turns, most, slices = turns + 1, max(most, slices), 0

    monkeypatch.setattr(MemberReader, "read", counted_read)
    monkeypatch.setattr(ReadExecutor, "take_turn", counted_run)
    readers = [Reader(cluster, cluster.leader(), [READ]) for _ in range(10)]
    for reader in readers:
        reader.submit()
    for reader in readers:
        assert fields_of(reader.all_replies()[0]) == {name: name for name in NAMES}
    assert turns >= len(readers) * (MEMBERS // SLICE - 1)
    assert most <= 3
