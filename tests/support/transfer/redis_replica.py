"""Makes a real redis-server a replica of the cluster, and compares the two."""

from __future__ import annotations

from redraft.tools.client import Client, TransferError
from tests.support.cluster.harness import Node
from tests.support.cluster.wait import wait_until
from tests.support.transfer.real_redis import assert_equal


def follow(replica: Client, node: Client) -> None:
    replica.call("REPLICAOF", node.endpoint.address.host, node.endpoint.address.port)
    catch_up(replica, node)


def catch_up(replica: Client, node: Client) -> None:
    """All that was acknowledged before a write is in the stream before it."""
    mark = node.call_in(0, [("INCR", "mark")])[0]
    replica.select(0)
    wait_until(
        lambda: replica.call("GET", "mark") == b"%d" % mark,
        timeout_s=60,
        what="the replica",
        expected=(TransferError,),
    )


def assert_same(replica: Client, node: Client) -> None:
    """No command of the stream has failed."""
    catch_up(replica, node)
    assert_equal(node, replica, with_entries_read=False)
    assert replica.info("stats")["unexpected_error_replies"] == "0"


def stop_following(replica: Client, node: Node) -> None:
    replica.call("REPLICAOF", "NO", "ONE")
    wait_for_no_files(node)


def wait_for_no_files(node: Node) -> None:
    files = node.directory / "export"
    wait_until(lambda: not any(files.iterdir()), timeout_s=20, what="the end of the processes")
