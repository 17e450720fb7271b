"""A write has one way into the log, and everything that holds it on that way is listed in one order."""

from __future__ import annotations

import inspect
import re

from redraft.node.requests import holds, waiting_writes, write_path
from redraft.server.execution import connection_holds, waves
from tests.support.cluster.harness import ROOT

LISTED = re.findall(r"^ {8}(\S+(?: \S+)?) {2,}\S", holds.__doc__, re.MULTILINE)


def test_only_the_write_path_queues_batches_for_the_log() -> None:
    """Another entrance would bypass the holds, the fence and the check for disk space."""
    queues = re.compile(r"replica\.(?:enqueue\(|batches\.(?:append|extend|insert))")
    sources = {path: path.read_text() for path in (ROOT / "redraft" / "node").rglob("*.py")}
    assert [path.name for path, text in sources.items() for _ in queues.findall(text)] == ["write_path.py"]
    assert queues.search(inspect.getsource(write_path.WritePath.enqueue))


def test_holds_are_checked_in_the_listed_order() -> None:
    """Each check begins with a comment that names its hold."""
    checks = (
        waves.Waves.delays,
        connection_holds.hold_commands,
        holds.RequestHolds.submit,
        waiting_writes.WaitingWrites._hold,
        holds.QueueHolds.propose,
        holds.QueueHolds._holds_entry,
    )
    source = "".join(map(inspect.getsource, checks))
    assert [name.lower() for name in re.findall(r"^ +# ([\w -]+): ", source, re.MULTILINE)] == LISTED


def test_manual_explains_each_hold_in_the_listed_order() -> None:
    page = (ROOT / "docs" / "internals" / "architecture.md").read_text()
    section = page.partition("### Where a write waits")[2].partition("\n#")[0]
    assert len(LISTED) >= 11
    assert re.findall(r"^\| ([a-z][a-z -]*) \|", section, re.MULTILINE) == LISTED
