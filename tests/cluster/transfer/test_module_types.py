"""JSON documents and Bloom filters move in and out as the values of modules."""

from __future__ import annotations

from pathlib import Path

import pytest

from redraft.tools.client import Client, encode_command
from tests.support import redis_server
from tests.support.cluster.harness import Cluster
from tests.support.cluster.wait import wait_until
from tests.support.transfer import redis_replica as replicas
from tests.support.transfer.imports import Output, at, node, send
from tests.support.transfer.real_redis import LATER_MS, running

__all__ = ["node"]

BEFORE = f'JSON.SET j $ {{"n":1,"a":[]}}; PEXPIREAT j {LATER_MS}; BF.RESERVE f 0.01 2; BF.MADD f a b c'
AFTER = 'JSON.NUMINCRBY j $.n 0.5; JSON.ARRAPPEND j $.a "x"; JSON.MSET a $ 1 b $ [2] j $.m null; BF.ADD f d'


def dumps(node: Client) -> dict[bytes, object]:
    return {key: node.call_all([("DUMP", key), ("PEXPIRETIME", key)]) for key in node.call("KEYS", "*")}


@pytest.mark.slow
def test_they_move_out_by_a_file_and_in_with_later_commands(
    node: Client, tmp_path: Path, capsys: Output
) -> None:
    """The file with the commands after it is an append-only file."""
    send(node, BEFORE)
    file = tmp_path / "appendonly.aof"
    assert at(node, "export", file) == 0
    assert "needs modules for these types: MBbloom--, ReJSON-RL." in capsys.readouterr().out
    send(node, AFTER)
    expected = dumps(node)
    file.write_bytes(file.read_bytes() + b"".join(encode_command(each.split()) for each in AFTER.split(";")))
    assert at(node, "import", file, "--flush") == 0
    assert dumps(node) == expected


@pytest.mark.slow
def test_a_replica_without_the_module_is_told_why_it_cannot_follow(
    cluster: Cluster, node: Client, tmp_path: Path
) -> None:
    """It would exit at such a key in its file, and only log such a command."""
    with running(tmp_path, program=redis_server.program(redis_server.REDIS_8)) as replica:
        replicas.follow(replica, node)
        send(node, "JSON.SET j $ 1")
        message = "add ReJSON-RL to this node's setting replica-modules"
        wait_until(lambda: message in (tmp_path / "log").read_text(), timeout_s=60, what="the refusal")
        assert replica.info("stats")["unexpected_error_replies"] == "0"
        assert replica.call("KEYS", "*") == [b"mark"]
        replicas.stop_following(replica, cluster.nodes[0])
