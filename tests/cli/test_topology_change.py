"""`redraft node` and `redraft group`: requests, waiting and refusals."""

from __future__ import annotations

import json
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any

import msgspec
import pytest
import trio
import trio.testing

from redraft.base.address import Address
from redraft.cli.admin.node import _on, pending_drain
from redraft.cli.client import topology_change
from redraft.cli.client.progress import Progress
from redraft.cli.main import run
from redraft.tools.status import GroupRow, ReplicaRow, Report

Answer = dict[str, Any] | bytes | None


class Node:
    """Answers REDRAFT STATUS with its reports in turn (None: it is gone), and other words with `reply`."""

    def __init__(self, reply: bytes, reports: list[Answer]) -> None:
        self.reply = reply
        self.reports = reports
        self.asked: list[bytes] = []
        self.port = 0
        self.ready = threading.Event()
        self.token: trio.lowlevel.TrioToken
        self.scope = trio.CancelScope()

    async def serve(self, stream: trio.SocketStream) -> None:
        async with stream:
            words = bytes(await stream.receive_some()).split(b"\r\n")[2::2]
            if words[1:] == [b"STATUS", b"OWN"]:  # A connection first asks for the cluster's ID.
                await stream.send_all(b"$2\r\n{}\r\n")
                words = bytes(await stream.receive_some()).split(b"\r\n")[2::2]
            if words[1:] != [b"STATUS"]:
                self.asked.append(b" ".join(words))
                await stream.send_all(self.reply)
                return
            report = self.reports.pop(0) if len(self.reports) > 1 else self.reports[0]
            if report is not None:
                text = json.dumps(report).encode()
                await stream.send_all(b"$%d\r\n%s\r\n" % (len(text), text))

    async def run(self) -> None:
        self.token = trio.lowlevel.current_trio_token()
        with self.scope:
            (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
            self.port = listener.socket.getsockname()[1]
            self.ready.set()
            await trio.serve_listeners(self.serve, [listener])


@contextmanager
def answering(reply: bytes, *reports: Answer) -> Iterator[Node]:
    """Run a node in a thread."""
    node = Node(reply, list(reports) or [None])
    thread = threading.Thread(target=partial(trio.run, node.run))
    thread.start()
    assert node.ready.wait(20)
    try:
        yield node
    finally:
        node.token.run_sync_soon(node.scope.cancel)
        thread.join()


def report(*node_ids: int, moving: bool = False, asked: int = 1, epoch: int = 7) -> dict[str, Any]:
    """What a node would say."""
    return {
        "epoch": epoch,
        "node": asked,
        "nodes": [{"id": each, "address": f"127.0.0.1:{7000 + each}", "alive": True} for each in node_ids],
        "groups": [{"id": 1, "moving": moving, "leader": 1}],
    }


@pytest.fixture(autouse=True)
def _impatient(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(topology_change, "POLL_S", 0.001)


def test_node_remove_waits_until_the_node_is_removed(capsys: pytest.CaptureFixture[str]) -> None:
    """It prints what it waits for."""
    moving = report(1, 2, 3, moving=True)
    with answering(b":7\r\n", moving, moving, report(1, 2, 3), report(1, 2)) as node:
        assert run(["node", "remove", "3", "--at", f"127.0.0.1:{node.port}"]) == 0
        assert node.asked == [b"REDRAFT REMOVE-NODE 3"]
    said = capsys.readouterr()
    assert said.out == "removing node 3\nnode 3 is removed\n"
    assert said.err == "waiting: group 1 moving\nwaiting: the topology group removes the node\n"


def test_node_remove_of_the_polled_node_ends_when_it_stops() -> None:
    """A removed node stops, so it does not answer any more."""
    with answering(b":7\r\n", report(1, 2, 3, asked=3), None) as node:
        assert run(["node", "remove", "3", "--at", f"127.0.0.1:{node.port}"]) == 0


def test_node_remove_fails_if_another_node_stops_answering(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    """The result is unknown then."""
    monkeypatch.setattr(topology_change, "SILENT_S", 0.01)
    with answering(b":7\r\n", report(1, 2, 3), None) as node:
        assert run(["node", "remove", "3", "--at", f"127.0.0.1:{node.port}"]) == 1
    assert "No node answers" in capsys.readouterr().err


@pytest.mark.parametrize(
    "words",
    [("node", "remove", "3"), ("group", "move", "1", "--to", "1,2"), ("slots", "move", "0-9", "--to", "1")],
)
def test_change_that_waits_for_a_dead_node_says_so_and_ends(
    capsys: pytest.CaptureFixture[str], words: tuple[str, ...]
) -> None:
    """The change goes on by itself; a node that is being removed need not answer."""
    stuck = report(1, 2, 3, moving=True) | {"moves": [{"id": 7, "source": 2, "target": 1}]}
    stuck["nodes"][1] |= {"alive": False}
    stuck["nodes"][2] |= {"alive": False, "leaving": True}
    with answering(b":7\r\n", stuck) as node:
        assert run([*words, "--stall-timeout", "0.05", "--at", f"127.0.0.1:{node.port}"]) == 1
    said = capsys.readouterr().err
    assert "Nothing has moved for 0.05 s" in said
    assert "(node 2 does not answer)" in said
    assert "continues in the background" in said


def test_reports_older_than_a_change_are_ignored() -> None:
    """They don't have the change yet."""
    with answering(b":7\r\n", report(1, epoch=6), report(1, moving=True), report(1)) as node:
        assert run(["group", "move", "1", "--to", "3,1,2", "--at", f"127.0.0.1:{node.port}"]) == 0
        assert len(node.reports) == 1


def test_refused_changes_show_the_reason(capsys: pytest.CaptureFixture[str]) -> None:
    """With exit code 1."""
    with answering(b"-ERR There is no node 9: the members are 1, 2, 3.\r\n") as node:
        assert run(["node", "remove", "9", "--at", f"127.0.0.1:{node.port}"]) == 1
    assert capsys.readouterr().err == "redraft: There is no node 9: the members are 1, 2, 3.\n"


def test_group_move_keeps_the_order_of_the_nodes() -> None:
    """The preferred leader comes first; --replace replaces a move in progress."""
    with answering(b":7\r\n", report(1, moving=True), report(1)) as node:
        at = ["--at", f"127.0.0.1:{node.port}"]
        assert run(["group", "move", "1", "--to", "3, 1,2", *at]) == 0
        assert run(["group", "move", "1", "--to", "3", "--replace", "--no-wait", *at]) == 0
        assert node.asked == [b"REDRAFT MOVE-GROUP 1 3 1 2", b"REDRAFT MOVE-GROUP 1 3 REPLACE"]
        assert run(["group", "move", "1", "--to", "3,x", *at]) == 1


def test_node_list_shows_members(capsys: pytest.CaptureFixture[str]) -> None:
    """One row a node."""
    with answering(b"", report(1, 2)) as node:
        assert run(["node", "list", "--at", f"127.0.0.1:{node.port}"]) == 0
    shown = capsys.readouterr().out
    assert "127.0.0.1:7001" in shown
    assert "127.0.0.1:7002" in shown


def grouped(*, slots: dict[int, list[list[int]]], moves: list[dict[str, int]], epoch: int = 7) -> Answer:
    """What a node would say of groups and moves."""
    groups = [{"id": number, "slots": owned} for number, owned in slots.items()]
    return {"epoch": epoch, "node": 1, "nodes": [], "groups": groups, "moves": moves}


def test_group_split_waits_until_the_new_group_has_its_slots(capsys: pytest.CaptureFixture[str]) -> None:
    """Even if the polled node does not know the group yet."""
    before = grouped(slots={1: [[0, 9]]}, moves=[], epoch=6)
    moving = grouped(slots={1: [[0, 9]], 4: []}, moves=[{"id": 7, "source": 1, "target": 4}])
    after = grouped(slots={1: [[0, 4]], 4: [[5, 9]]}, moves=[])
    with answering(b":4\r\n", before, moving, after) as node:
        at = ["--at", f"127.0.0.1:{node.port}"]
        assert run(["group", "split", "1", "--slots", "5-9", "--on", "3,1", *at]) == 0
        assert node.asked == [b"REDRAFT SPLIT-GROUP 1 SLOTS 5-9 NODES 3 1"]
    said = capsys.readouterr().out
    assert said == "group 4 created, moving slots of group 1 to it\ngroup 4 owns its slots\n"


def test_group_split_is_not_cancelled_if_another_node_learns_of_it_first() -> None:
    moving = grouped(slots={1: [[0, 9]], 4: []}, moves=[{"id": 7, "source": 1, "target": 4}])
    after = grouped(slots={1: [[0, 4]], 4: [[5, 9]]}, moves=[])
    with answering(b"", moving) as other:
        nodes = [{"id": 2, "address": f"127.0.0.1:{other.port}", "alive": True}]
        before = {"epoch": 6, "node": 1, "nodes": nodes, "groups": [{"id": 1, "slots": [[0, 9]]}]}
        with answering(b":4\r\n", before, before, moving, after) as node:
            assert run(["group", "split", "1", "--at", f"127.0.0.1:{node.port}"]) == 0


def test_finished_migration_is_not_judged_by_a_node_that_is_behind() -> None:
    """A load balancer may choose another node for each report."""
    moving = grouped(slots={1: [[0, 9]], 2: [[10, 19]]}, moves=[{"id": 7, "source": 2, "target": 1}])
    after = grouped(slots={1: [[0, 19]], 2: []}, moves=[])
    with answering(b":7\r\n", after, moving) as node:
        assert run(["group", "merge", "2", "--into", "1", "--at", f"127.0.0.1:{node.port}"]) == 0


def test_group_split_fails_if_it_is_cancelled(capsys: pytest.CaptureFixture[str]) -> None:
    with answering(b":4\r\n", grouped(slots={1: [[0, 9]], 4: []}, moves=[])) as node:
        assert run(["group", "split", "1", "--at", f"127.0.0.1:{node.port}"]) == 1
    assert "has no slots" in capsys.readouterr().err


def test_group_merge_waits_until_the_slots_have_moved(capsys: pytest.CaptureFixture[str]) -> None:
    before = grouped(slots={1: [[0, 9]], 2: [[10, 19]]}, moves=[], epoch=6)
    after = grouped(slots={1: [[0, 19]], 2: []}, moves=[])
    with answering(b":7\r\n", before, after) as node:
        assert run(["group", "merge", "2", "--into", "1", "--at", f"127.0.0.1:{node.port}"]) == 0
        assert node.asked == [b"REDRAFT MERGE-GROUPS 2 1"]
    assert "group 2 has no slots and will be dropped" in capsys.readouterr().out
    ahead = {
        "epoch": 5,
        "groups": [{"id": 1, "slots": [[0, 9]]}, {"id": 2, "slots": [[10, 19]]}],
        "next_move": 7,
    }
    with answering(b":6\r\n", ahead) as node:
        assert run(["group", "merge", "2", "--into", "1", "--at", f"127.0.0.1:{node.port}"]) == 1
    assert "was cancelled" in capsys.readouterr().err


def test_groups_are_created_dropped_and_listed(capsys: pytest.CaptureFixture[str]) -> None:
    with answering(b":4\r\n", grouped(slots={1: [[0, 9]], 4: []}, moves=[])) as node:
        at = ["--at", f"127.0.0.1:{node.port}"]
        assert run(["group", "create", "--on", "2,3", *at]) == 0
        assert run(["group", "drop", "4", *at]) == 0
        assert run(["group", "list", *at]) == 0
        assert node.asked == [b"REDRAFT CREATE-GROUP NODES 2 3", b"REDRAFT DROP-GROUP 4"]
    said = capsys.readouterr().out
    assert said.startswith("group 4 created\ndropping group 4\n")
    assert "0-9" in said


async def test_a_drain_shows_the_bytes_that_have_moved(
    autojump_clock: trio.testing.MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Of the node's groups only, with the share that a snapshot under way has brought."""
    other = GroupRow(3, voters=[1, 2], stored_bytes=9000, reconfiguring=True)
    waiting = GroupRow(2, voters=[1, 4], stored_bytes=3000)
    moving = GroupRow(1, voters=[1, 2], replicas=[ReplicaRow(4)], stored_bytes=1000, reconfiguring=True)
    sending = msgspec.structs.replace(moving, snapshot_sending={2: (50, 200)})
    steps = iter(([], [moving, waiting, other], [sending, waiting, other], [waiting], []))
    shown = []

    async def fetch_report(*_arguments: object) -> Report:
        return Report(groups=next(steps), epoch=int(trio.current_time() > 0))

    monkeypatch.setattr(topology_change, "fetch_report", fetch_report)
    monkeypatch.setattr(topology_change, "MERGE_S", 0)
    monkeypatch.setattr(Progress, "update", lambda _self, *figures: shown.append(figures))
    pending = partial(pending_drain, nodes=[4])
    await topology_change.wait_for_change(Address("127.0.0.1", 1), 1, pending, stall_s=9, concerns=_on([4]))
    assert shown == [(0, 4000), (250, 4000), (1000, 4000)]
