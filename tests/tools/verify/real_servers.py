"""Real Redis servers under verification: their ports, their replication and their death."""

from __future__ import annotations

import os
import signal

from redraft.tools.client import Client
from tests.support.cluster.ports import HOST
from tests.support.cluster.wait import wait_until
from tests.tools.verify.runs import WAIT_S


def port_of(server: Client) -> int:
    return server.endpoint.address.port


def kill(server: Client) -> None:
    os.kill(int(server.info("server")["process_id"]), signal.SIGKILL)


def follow(replica: Client, port: int) -> None:
    """Return when the replica gets its primary's writes."""
    replica.call_all([("CONFIG", "SET", "replica-announce-ip", HOST), ("REPLICAOF", HOST, port)])
    wait_until(
        lambda: replica.info("replication")["master_link_status"] == "up", timeout_s=WAIT_S, what="a link"
    )
