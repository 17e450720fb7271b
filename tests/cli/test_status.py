"""`redraft status`: merged reports, tables, and errors."""

from __future__ import annotations

import io
from functools import partial

import msgspec
import pytest
import trio
from rich.console import Console

from redraft.base.address import Address
from redraft.base.plurals import format_numbers
from redraft.base.progress import Operation
from redraft.base.units import format_duration
from redraft.cli.client import status_lags
from redraft.cli.client.status_lags import lags_of
from redraft.cli.client.status_report import NoAnswerError, fetch_report, merge_reports, read_report
from redraft.cli.client.status_view import print_report, stdout_console
from redraft.tools.status import GroupRow, NodeRow, ReplicaRow, Report

HERE = Address("127.0.0.1", 6379)


def group(role: str, term: int, **facts: int) -> GroupRow:
    """Group 1, led by node 2."""
    replicas = [ReplicaRow(2, 90), ReplicaRow(1, 90), ReplicaRow(3, 40, "probe")] if role == "leader" else []
    row = GroupRow(1, [(0, 8191), (9000, 9000)], role, 2, term, 90, 88, 90, replicas, **facts)
    row.lags = lags_of(row, row) if role == "leader" else None
    return row


def drawn(report: Report) -> str:
    """What is printed of a report."""
    screen = io.StringIO()
    print_report(report, HERE, Console(file=screen, width=140))
    return screen.getvalue()


def test_advice_on_the_layout_is_left_out_in_an_outage() -> None:
    report = Report(nodes=[NodeRow(2, alive=True)], groups=[group("leader", 1)], why_together="Spread them.")
    assert "Spread them." in drawn(report)
    report.groups[0].leader = 0
    assert "Spread them." not in drawn(report)


def test_merged_reports_have_the_leaders_view() -> None:
    """Of the leader with the highest term, whichever node was asked first."""
    first = Report(node=1, groups=[group("follower", 4)])
    stale = Report(node=3, groups=[group("leader", 3)])
    fresh = Report(node=2, groups=[group("leader", 5), GroupRow(2)])
    for others in ([stale, fresh], [fresh, stale]):
        report = merge_reports(first, others)
        assert [(each.id, each.role, each.term) for each in report.groups] == [(1, "leader", 5), (2, "", 0)]


def test_merged_reports_have_the_transfer_of_a_former_leader() -> None:
    sender = Report(node=1, groups=[GroupRow(1, role="follower", snapshot_sending={4: (5, 9)})])
    leader = Report(node=2, groups=[group("leader", 5)])
    for first, other in ((sender, leader), (leader, sender)):
        (merged,) = merge_reports(first, [other]).groups
        assert (merged.role, merged.snapshot_sending) == ("leader", {4: (5, 9)})


def test_status_of_many_groups_lists_those_that_need_attention() -> None:
    groups = [
        GroupRow(number, leader=1 + number % 2, role="leader", keys=10, stored_bytes=10**9, lags={3: 0})
        for number in range(1, 129)
    ]
    groups[76].lags, groups[99].leader = {3: 7}, 0
    operations = [Operation("digest", f"group {number}", 0, 10, "keys") for number in range(50)]
    operations.append(Operation("snapshot", "group 77 to node 3", 10**8, 10**9, "bytes", 77, 1, 95))
    report = Report(nodes=[NodeRow(1), NodeRow(2)], groups=groups, operations=operations)
    lines = [" ".join(line.split()) for line in drawn(report).splitlines()]
    assert len(lines) < 32
    assert any(
        "128 groups with 1,280 keys and 128 GB" in line and "126 are in sync" in line for line in lines
    )
    assert [line.split()[0] for line in lines if "3 in sync" in line or "3 -7" in line] == ["100", "77"]
    assert "snapshot group 77 to node 3 1 10% 100 MB of 1.00 GB 1m 35s" in lines
    assert any("64 groups" in line for line in lines)
    assert lines[-1] == "and 39 more"


def test_status_is_not_cut_in_a_pipe(capsys: pytest.CaptureFixture[str]) -> None:
    """A program that reads it gets whole addresses and ids."""
    host = "a-node-with-a-long-name.in-a-region-far-away.example.com"
    row = NodeRow(id=1, address=f"{host}:6379", hex_id="0123456789abcdef")
    print_report(Report(node=1, nodes=[row]), HERE, stdout_console())
    line = next(line for line in capsys.readouterr().out.splitlines() if host in line)
    assert f"{host}:6379" in line
    assert "01234567" in line


def test_report_of_other_versions_is_read() -> None:
    """Unknown fields are ignored, missing ones have defaults."""
    report = read_report(b'{"node": 3, "later": [1], "groups": [{"id": 1, "leader": null}]}', HERE)
    assert (report.node, report.ready, report.groups[0].leader) == (3, False, None)
    with pytest.raises(NoAnswerError, match="can't be read"):
        read_report(b'{"node": "three"}', HERE)


def test_status_shows_the_progress_of_a_snapshot() -> None:
    """In per cent, instead of the follower's state."""
    sending = msgspec.structs.replace(group("leader", 5), snapshot_sending={3: (3 << 20, 4 << 20)})
    assert "3 -50 (snapshot 75%)" in drawn(Report(node=2, groups=[sending]))


def test_status_shows_nodes_and_groups() -> None:
    """With their state, leaders and lag."""
    nodes = [
        NodeRow(1, "a" * 40, "h:1", alive=True),
        NodeRow(2, "b" * 40, "h:2", alive=True, rtt_ms=1.25),
        NodeRow(3, rtt_ms=0.0),
    ]
    text = drawn(Report(1, "a" * 40, "c" * 40, "1", True, nodes, [group("leader", 5, keys=12)], 4000))
    for expected in (
        "2/3 up",
        "1/1 with a leader",
        "1h 6m",
        "down",
        "1.2 ms",
        "0-8191, 9000-9000",
        "node 2",
        "in sync",
    ):
        assert expected in text, expected
    assert "0.0 ms" not in text, "a node that is down has no round trip"
    assert text.rstrip().endswith("1 in sync, 3 down")
    assert "3 -50 (probe)" in drawn(Report(groups=[group("leader", 5)]))


def test_status_names_the_nodes_that_are_loading() -> None:
    rows = [NodeRow(1, alive=True), NodeRow(2, alive=True, loading=True)]
    assert "until their logs are applied on node 2." in drawn(Report(nodes=rows))
    assert "logs are applied" not in drawn(Report(nodes=rows[:1]))


def test_status_shows_a_group_without_a_leader() -> None:
    """Without a lag."""
    text = drawn(Report(node=1, groups=[GroupRow(1, leader=0)]))
    assert "none" in text
    assert "0/1 with a leader" in text


@pytest.mark.parametrize(
    ("seconds", "words"),
    [(0, "0s"), (59.9, "59s"), (60, "1m 0s"), (3600 * 25, "1d 1h"), (86400 * 400, "400d 0h")],
)
def test_status_durations_have_two_units(seconds: float, words: str) -> None:
    """Long durations are rounded."""
    assert format_duration(seconds) == words


def test_status_shows_numbers_as_ranges() -> None:
    """A node that leads hundreds of groups takes one line."""
    assert format_numbers([3, 1, 2, 9, 5, 6]) == "1-3, 5-6, 9"
    assert format_numbers([]) == ""


@pytest.mark.parametrize(
    ("reply", "sentence"),
    [
        (b"-ERR unknown command 'REDRAFT'\r\n", "is not a redraft node: it answered ERR unknown command"),
        (b"+OK\r\n", "can't be read"),
        (b":1\r\n", "is not a redraft node"),
        (b"HTTP/1.1 400 Bad Request\r\n", "does not speak the Redis protocol"),
        (b"", "closed the connection.*add --tls"),
        (b"$2\r\n[]\r\n", "can't be read"),
    ],
)
async def test_report_of_another_server_is_an_error(
    nursery: trio.Nursery, reply: bytes, sentence: str
) -> None:
    """The error says what is wrong with the reply."""

    async def answer(stream: trio.SocketStream) -> None:
        await stream.receive_some()
        await stream.send_all(reply)
        await stream.aclose()

    listeners = await nursery.start(partial(trio.serve_tcp, answer, 0, host="127.0.0.1"))
    port = listeners[0].socket.getsockname()[1]
    with pytest.raises(NoAnswerError, match=sentence) as caught:
        await fetch_report(Address("127.0.0.1", port), 5.0)
    assert f"127.0.0.1:{port}" in str(caught.value)


async def test_report_times_out(nursery: trio.Nursery) -> None:
    """If a node accepts the connection but does not answer."""

    async def silent(stream: trio.SocketStream) -> None:
        await trio.sleep_forever()

    listeners = await nursery.start(partial(trio.serve_tcp, silent, 0, host="127.0.0.1"))
    port = listeners[0].socket.getsockname()[1]
    with pytest.raises(NoAnswerError, match=r"did not answer within 0\.05 s"):
        await fetch_report(Address("127.0.0.1", port), 0.05)


def test_status_shows_changes_in_progress() -> None:
    """A node that is being removed, and a group that moves to other nodes."""
    leaving = NodeRow(3, address="127.0.0.1:6381", alive=True, leaving=True)
    moving = GroupRow(1, role="leader", leader=1, voters=[4, 1, 2], reconfiguring=True)
    shown = drawn(Report(node=1, nodes=[leaving], groups=[moving]))
    assert "leaving" in shown
    assert "moving to 4, 1, 2" in shown


async def test_follower_that_keeps_up_with_writes_is_in_sync(monkeypatch, autojump_clock) -> None:
    """Node 1 always lacks the newest entries; node 3 also lacks those of the first look."""

    def busy(commit: int) -> Report:
        replicas = [ReplicaRow(1, commit - 2), ReplicaRow(2, commit), ReplicaRow(3, 40)]
        return Report(
            node=2, groups=[GroupRow(1, role="leader", leader=2, commit_index=commit, replicas=replicas)]
        )

    async def later(_address: Address, _timeout_s: float) -> Report:
        return busy(200)

    monkeypatch.setattr(status_lags, "fetch_merged_report", later)
    assert "1 in sync, 3 -60" in drawn(await status_lags.with_lags(busy(100), HERE, 1.0))


def test_status_names_a_node_that_cannot_write_and_a_refused_login() -> None:
    nodes = [NodeRow(1, alive=True, disk_full=True), NodeRow(2, alive=True, refuses_login=True)]
    text = drawn(Report(node=1, nodes=nodes, groups=[group("follower", 5)]))
    assert "can't write" in text
    assert "disk" not in text, "a lack of open files sets the same flag"
    assert "the leader refused the login" in text


@pytest.mark.parametrize(("width", "last_column"), [(140, "id"), (100, "round trip"), (80, "leads groups")])
def test_a_narrow_terminal_loses_columns_rather_than_addresses(width: int, last_column: str) -> None:
    """Each cell that is shown is whole."""
    row = NodeRow(1, address="192.168.100.200:6379", locality="region=eu,zone=a", alive=True, hex_id="a" * 40)
    screen = io.StringIO()
    print_report(Report(node=1, nodes=[row]), HERE, Console(file=screen, width=width))
    header = next(line for line in screen.getvalue().splitlines() if "locality" in line)
    assert header.rstrip().endswith(last_column)
    assert row.address in screen.getvalue()
    assert "…" not in screen.getvalue()


@pytest.mark.parametrize(("count", "shown"), [(1, "2 in sync, 3 down"), (128, "; 0 are in sync")])
def test_dead_follower_of_an_idle_group_is_down(count: int, shown: str) -> None:
    groups = [GroupRow(1 + each, leader=1, voters=[1, 2, 3], lags={2: 0, 3: 0}) for each in range(count)]
    nodes = [NodeRow(node, alive=node != 3) for node in (1, 2, 3)]
    assert shown in drawn(Report(nodes=nodes, groups=groups))
