"""What the status and INFO say about a change stream that can't be written."""

import io
import re

import msgspec
from rich.console import Console

from redraft.base.address import Address
from redraft.cli.client.status_report import merge_reports
from redraft.cli.client.status_view import print_report
from redraft.node import status
from redraft.replica.state import change_streams
from redraft.tools.status import Report
from tests.support.server.served_cluster import ServedCluster

STREAM = b"[/b]\x1b[2J\n\xff"
SHOWN = re.escape(r"the stream '[/b]\x1b[2J\n\xff' of database 2")


def test_waiting_changes_and_an_overflow_are_shown_by_a_node_without_the_replica(monkeypatch):
    monkeypatch.setattr(change_streams, "OUTBOX_BYTES_MIN", 2000)
    monkeypatch.setattr(change_streams, "OUTBOXES_BYTES_MAX", 2000)
    with ServedCluster(size=4, groups=1) as site:
        clients = [site.client(node) for node in (4, 3, 2, 1)]
        client = clients[-1]

        def shown():
            first, *others = (
                msgspec.json.decode(each.call("REDRAFT", "STATUS"), type=Report) for each in clients
            )
            assert first.groups[0].role == "none"
            console = Console(file=io.StringIO(), width=999)
            print_report(merge_reports(first, others), Address("127.0.0.1", 1), console)
            return console.file.getvalue()

        def figures():
            names = "waiting_bytes", "wait_seconds", "overflow_timestamp_seconds"
            return [float(client.info(f"changes_{name}")) > 0 for name in names]

        client.call("SELECT", 2)
        client.call("CHANGES", "ADD", STREAM, "PREFIX", "a", "VALUES", 9999)
        client.call("MSET", STREAM, 1, "a", 1)
        assert "stream" not in shown()
        site.run(2100)
        assert re.search(rf"\d+ \w+ of changes have waited 2 ?s for {SHOWN}: WRONGTYPE", shown())
        assert figures() == [True, True, False]
        client.call("SET", "a", "x" * 3000)
        client.call("DEL", STREAM)
        client.call("CHANGES", "SYNC", STREAM)
        assert re.search(f"{SHOWN} overflowed", shown())
        assert figures() == [False, False, True]
        monkeypatch.setattr(status, "SHOWN_OVERFLOW_S", 0)
        assert "stream" not in shown()
