"""An operator's tools on three real machines of two processes each."""

from __future__ import annotations

from contextlib import ExitStack
from pathlib import Path

import pytest
import redis

from redraft.cli.main import run
from tests.support.cluster.harness import READY_S
from tests.support.cluster.machine_keys import KEYS, read_keys
from tests.support.cluster.machines import Machine
from tests.support.cluster.ports import HOST, free_client_port
from tests.support.cluster.wait import wait_until

pytestmark = pytest.mark.campaign


def test_digest_backup_export_rebuild_and_remove_work_by_machine(directory: Path) -> None:
    """No step loses a key."""
    base = free_client_port(6)
    ports = [base, base + 2, base + 4]
    addresses = [f"{HOST}:{port}" for port in ports]
    at = ("--at", addresses[0])
    with ExitStack() as stack:
        first, second, third = machines = [
            stack.enter_context(
                Machine(directory, port, "--groups", "4", "--cluster", ",".join(addresses), number=number)
            )
            for number, port in enumerate(ports)
        ]

        def has_settled(nodes: int) -> None:
            def is_so() -> bool:
                report = first.report()
                return (
                    len(report.nodes) == nodes
                    and report.ready
                    and not any(each.reconfiguring for each in report.groups)
                )

            wait_until(
                is_so,
                timeout_s=2 * READY_S,
                what=f"{nodes} nodes settle",
                poll_s=0.1,
                expected=(redis.RedisError,),
            )

        for machine in machines:
            machine.start(2)
        has_settled(6)
        with first.client() as client:
            client.mset(KEYS)
        assert run(["digest", *at]) == 0
        assert run(["backup", str(directory / "backup"), *at]) == 0
        assert run(["backup", "verify", str(directory / "backup")]) == 0
        assert run(["export", str(directory / "dump.rdb"), *at]) == 0
        dump = (directory / "dump.rdb").read_bytes()
        assert all(key.encode() in dump for key in KEYS)

        assert third.process.stop() == 0
        assert run(["rebuild", "--dir", str(third.directory), *at]) == 0
        has_settled(4)
        third.command[third.command.index("--groups") :] = ["--join", addresses[0]]
        third.start(2)
        has_settled(6)
        assert read_keys(third) == KEYS

        assert run(["node", "remove", addresses[1], *at]) == 0
        assert second.process.wait() == 0
        has_settled(4)
        assert read_keys(first) == KEYS
        assert run(["digest", *at]) == 0
