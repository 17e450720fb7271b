"""A real redis-server follows the cluster as its replica."""

from __future__ import annotations

import random
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from redraft.server.clients.rdb_sync import REPLICAS_MAX
from redraft.tools.client import Client, Command, TransferError
from tests.support import campaign, redis_server
from tests.support.cluster.harness import Cluster
from tests.support.cluster.wait import wait_until
from tests.support.transfer.importer import writing
from tests.support.transfer.real_redis import (
    NEWER_WRITES,
    WRITES,
    client_of,
    fill,
    library,
    random_command,
    running,
    write_randomly,
)
from tests.support.transfer.redis_replica import (
    assert_same,
    catch_up,
    follow,
    stop_following,
    wait_for_no_files,
)

SCRIPT = "for _, line in ipairs(ARGV) do redis.pcall(unpack(cjson.decode(line))) end"
ON_LARGE_KEYS = [
    *("HSET hash:200 ? ?", "HDEL hash:200 ?", "SADD set:200 ?", "SPOP set:200", "PERSIST hash:200"),
    *("ZINCRBY zset:200 0.? ?", "ZPOPMIN zset:200", "ZMPOP 1 zset:200 MAX COUNT 2", "EXPIRE zset:200 900?"),
    *("LPUSH list:200 ? ?", "RPUSH list:200 ? ?", "LPOP list:200", "RPOP list:200 2", "LSET list:200 ? x"),
    *("LREM list:200 1 ?", "LINSERT list:200 BEFORE ? y", "LMOVE list:200 list:200 LEFT RIGHT"),
    *("XADD stream:200 * f ?", "XADD stream:200 MAXLEN 19# * f ?", "XDEL stream:200 ?-1"),
    *("XREADGROUP GROUP g c# COUNT 3 STREAMS stream:200 >", "XACK stream:200 g ?-1 #-1"),
    *("XREADGROUP GROUP g c# NOACK COUNT 1 STREAMS stream:200 >", "XGROUP SETID stream:200 g ?-1"),
    *("XREADGROUP GROUP g c# STREAMS stream:200 0", "XAUTOCLAIM stream:200 g c# 0 0 COUNT 2"),
    *("XGROUP DELCONSUMER stream:200 g c#", "XTRIM stream:200 MINID #0", "APPEND compressed ?"),
]
BLOCKING = [
    *("BLPOP none list:200 1", "BZPOPMAX zset:200 1", "BLMPOP 1 2 none list:200 RIGHT COUNT 2"),
    *("BRPOPLPUSH list:200 {list:200}b 1", "BLMOVE list:200 other:# LEFT LEFT 1"),
]


def write_everything(node: Client, rng: random.Random, rounds: int) -> None:
    """Plain commands, and scripts of a few."""
    write_randomly(node, rng, rounds)
    node.select(0)
    forms = [each for each in WRITES if not each.startswith("EVAL")]
    for _ in range(rounds):
        lines = [random_command(form, rng) for form in (*rng.choices(ON_LARGE_KEYS, k=6), rng.choice(forms))]
        script = ("EVAL", SCRIPT, 0, *(str(line).replace("'", '"') for line in lines[2:]))
        node.pipeline([*lines[:2], script, random_command(rng.choice(BLOCKING), rng)])


@pytest.fixture
def replica(tmp_path: Path) -> Iterator[Client]:
    with running(tmp_path / "replica") as client:
        yield client


@pytest.fixture
def node(cluster: Cluster) -> Iterator[Client]:
    with client_of(cluster.nodes[0].port) as client:
        yield client
        client.call("FUNCTION", "FLUSH")


@pytest.mark.slow
@pytest.mark.parametrize("seed", campaign.seeds(1, 10))
def test_a_replica_has_the_same_keys_after_any_writes(
    cluster: Cluster, replica: Client, node: Client, seed: int
) -> None:
    """It needs one synchronization, and gets messages and functions too."""
    fill(node, 200)
    follow(replica, node)
    [listed] = node.call("CLIENT", "LIST", "TYPE", "replica").splitlines()
    assert b"flags=S" in listed
    write_everything(node, random.Random(seed), 40)
    node.call_in(1, [("SET", "long", bytes(5 << 20)), ("SET", "short-lived", 1, "PX", 1), ("SWAPDB", 1, 15)])
    node.call_all([("FUNCTION", "DELETE", "first"), ("FUNCTION", "LOAD", library("second"))])
    wait_until(lambda: node.call_in(15, [("EXISTS", "short-lived")]) == [0], timeout_s=10, what="expiry")
    assert_same(replica, node)
    assert replica.call_in(15, [("DBSIZE",)]) == node.call_in(15, [("DBSIZE",)])

    with closing(client_of(replica.endpoint.address.port)) as subscriber:
        subscriber.call("SUBSCRIBE", "last")
        node.call("PUBLISH", "last", "words")
        assert subscriber.receive(1) == [[b"message", b"last", b"words"]]

    sets: list[Command] = [("MSET", *(word for n in range(9) for word in (f"{at}{n}", 1))) for at in "ab"]
    for flush in ("FLUSHDB", "FLUSHALL"):
        node.call_in(
            0, [("MULTI",), sets[0], (flush,), sets[1], ("INCRBY", "mark", 100 * len(flush)), ("EXEC",)]
        )
        assert_same(replica, node)
    assert node.call("CLIENT", "LIST", "TYPE", "replica").split()[0] == listed.split()[0]
    stop_following(replica, cluster.nodes[0])


@pytest.mark.slow
@pytest.mark.parametrize("seed", campaign.seeds(1, 5))
def test_each_server_follows_the_writes_that_it_may_lack(
    cluster: Cluster, node: Client, tmp_path: Path, seed: int
) -> None:
    """Also in their files.  Trimming with ACKED is left out: it may raise the highest deleted ID."""
    rng = random.Random(seed)
    forms = [form for form in NEWER_WRITES if not ("ACKED" in form and form.startswith(("XADD", "XTRIM")))]

    def write() -> None:
        for key in ("y:0", "y:1", "y:2"):
            node.call_in(0, [("DEL", key), *(("XADD", key, "1-*", "f", number) for number in range(25))])
            for group in ("g0", "g1", "g2"):
                node.call("XGROUP", "CREATE", key, group, 0)
                node.call("XREADGROUP", "GROUP", group, "c", "COUNT", 15, "STREAMS", key, ">")
        commands = [random_command(form, rng) for form in 3 * (forms + WRITES)]
        node.pipeline(rng.sample(commands, len(commands)))

    write()
    with ExitStack() as stack:
        replicas = [
            stack.enter_context(running(tmp_path / str(number), program=redis_server.program(kind)))
            for number, kind in enumerate(redis_server.KINDS)
        ]
        for replica in replicas:
            replica.call("REPLICAOF", *node.endpoint.address[:2])
        for replica in replicas:
            catch_up(replica, node)
        write()
        for replica in replicas:
            assert_same(replica, node)
            assert replica.info("replication")["master_link_status"] == "up"
    wait_for_no_files(cluster.nodes[0])


@pytest.mark.campaign
@pytest.mark.parametrize("seed", campaign.seeds(1, 3))
def test_a_replica_follows_through_failovers_and_migrations(
    directory: Path, replica: Client, seed: int
) -> None:
    """Four clients write meanwhile; its own node stays up, so the stream does."""
    with Cluster(directory) as cluster, client_of(cluster.nodes[0].port) as node:
        fill(node, 200)
        with ExitStack() as stack:
            for number in range(4):
                stack.enter_context(writing(node, 4 * seed + number))
            follow(replica, node)
            listed = node.call("CLIENT", "LIST", "TYPE", "replica").split()[0]
            for number, change in ((1, ("split", "1")), (2, ("split", "2"))):
                cluster.kill(cluster.nodes[number])
                catch_up(replica, node)
                cluster.restart(cluster.nodes[number])
                cluster.admin(cluster.nodes[0], "group", *change).check_returncode()
            catch_up(replica, node)
            assert node.call("CLIENT", "LIST", "TYPE", "replica").split()[0] == listed
            cluster.admin(cluster.nodes[0], "group", "merge", "3", "--into", "1").check_returncode()
        assert_same(replica, node)
        cluster.kill(cluster.nodes[0])
        cluster.restart(cluster.nodes[0])
        with client_of(cluster.nodes[0].port) as again:
            assert_same(replica, again)
        stop_following(replica, cluster.nodes[0])


@pytest.mark.campaign
def test_replicas_are_limited_and_leave_no_files(cluster: Cluster, node: Client) -> None:
    """A user needs the permission, too."""
    node.call("ACL", "SETUSER", "reader", "on", ">secret", "~*", "+@read")
    with ExitStack() as stack:
        clients = [
            stack.enter_context(client_of(node.endpoint.address.port)) for _ in range(REPLICAS_MAX + 1)
        ]
        for client in clients[1:]:
            client.send(b"PSYNC ? -1\r\n")
            while b"+FULLRESYNC" not in client.receive_bytes():
                pass
        with pytest.raises(TransferError, match=f"NOMASTERLINK A node serves at most {REPLICAS_MAX}"):
            clients[0].call("PSYNC", "?", -1)
        with pytest.raises(TransferError, match="NOPERM"):
            clients[0].call_all([("AUTH", "reader", "secret"), ("SYNC",)])
        assert node.call("CLIENT", "KILL", "TYPE", "replica") == REPLICAS_MAX
    node.call("ACL", "DELUSER", "reader")
    wait_for_no_files(cluster.nodes[0])
