"""The file of the audit log: rotation, its mode, and disks that are full or hang."""

from __future__ import annotations

import json
import logging
import threading
from contextlib import closing
from pathlib import Path

import pytest
import redis

from redraft.base.limits import AUDIT_QUEUE_LINES_MAX
from redraft.cli.serve.logs import AuditFile
from redraft.testing import Server
from tests.support.cluster.wait import wait_until


def line(outcome: str) -> logging.LogRecord:
    return logging.makeLogRecord({"msg": {"outcome": outcome}})


@pytest.mark.slow
def test_node_writes_a_private_file_that_can_be_rotated(tmp_path: Path) -> None:
    """Binary names stay on their line, and neither the log level nor CONFIG SET turns the log off."""
    path = tmp_path / "audit.log"
    settings = {"audit_log": path, "log_level": "error"}
    with Server(settings=settings) as server, redis.Redis.from_url(server.url) as client:
        client.execute_command("ACL", "DELUSER", b'\xff"\n')
        wait_until(lambda: "deluser" in path.read_text(), timeout_s=10, what="a line")
        old = path.rename(tmp_path / "old")
        assert json.loads(old.read_text().splitlines()[-1])["arguments"] == ['\\xff"\n']
        with pytest.raises(redis.ResponseError, match="immutable"):
            client.config_set("audit-log", "")
        client.shutdown()
        wait_until(lambda: path.exists() and "shutdown" in path.read_text(), timeout_s=10, what="a line")
    assert [json.loads(each)["outcome"] for each in path.read_text().splitlines()] == ["error", "ok"]
    assert path.stat().st_mode & 0o777 == old.stat().st_mode & 0o777 == 0o600


def test_lines_for_a_full_disk_are_counted() -> None:
    """The writer goes on after a failure."""
    with closing(AuditFile(Path("/dev/full"), "node")) as file:
        for _ in range(3):
            file.emit(line("ok"))
    assert file.lost == 3


def test_refusals_leave_room_while_the_disk_hangs(capfd: pytest.CaptureFixture[str]) -> None:
    """Every line is either written or counted."""
    disk = threading.Event()
    with closing(AuditFile(Path("/dev/stdout"), "node")) as file:
        file.reopen = disk.wait
        for outcome in [*AUDIT_QUEUE_LINES_MAX * ["denied"], "ok"]:
            file.emit(line(outcome))
        disk.set()
    *refusals, last = map(json.loads, capfd.readouterr().out.splitlines())
    assert last["outcome"] == "ok"
    assert last["lost"] == AUDIT_QUEUE_LINES_MAX - len(refusals) > 0
