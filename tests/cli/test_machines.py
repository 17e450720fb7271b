"""Commands and views on a cluster of machines, up to the largest."""

import io

import click
import pytest
import trio
from rich.console import Console

from redraft.base.address import Address
from redraft.base.apply_format import GROUPS_MAX, NODES_MAX
from redraft.cli.admin import node
from redraft.cli.client import credentials
from redraft.cli.client.status_report import address_of
from redraft.cli.client.status_view import print_report
from redraft.cli.client.topology_change import ChangeRefusedError
from redraft.server.monitoring.screen import ROWS_OF_MANY, screen_of
from redraft.server.monitoring.vitals import Load, NodeView, Overview
from redraft.tools.status import GroupRow, NodeRow, Report

AT = Address("10.0.0.0", 6379)


def report_of(machines, processes, groups=3, down=()):
    """Processes join after all founders, so the ids of a machine are not adjacent."""
    count = machines * processes
    nodes = [
        NodeRow(
            at + 1,
            address=f"10.0.0.{at % machines}:{6379 + at // machines}",
            primary_port=7379 + at // machines,
            alive=at + 1 not in down,
            machine=f"{at % machines:040x}",
            process=at // machines,
        )
        for at in range(count)
    ]
    rows = [GroupRow(at + 1, leader=at % count + 1, voters=[at % count + 1], lags={}) for at in range(groups)]
    return Report(node=1, nodes=nodes, groups=rows)


def lines_of(report, **options):
    console = Console(file=io.StringIO(), width=200)
    print_report(report, AT, console, **options)
    return [" ".join(line.split()) for line in console.file.getvalue().splitlines()]


def test_status_lists_machines_and_then_their_nodes():
    lines = lines_of(report_of(2, 2, down={4}))
    assert "10.0.0.1:6379 1 up, 1 down 2, 4 1 1 00000000" in lines
    nodes = [line.split()[:3] for line in lines if line[1:6] == " 10.0"]
    assert [(number, process) for number, _, process in nodes] == [
        ("1", "0"),
        ("3", "1"),
        ("2", "0"),
        ("4", "1"),
    ]
    assert [machine for _, machine, _ in nodes] == ["10.0.0.0:6379"] * 2 + ["10.0.0.1:6379"] * 2


def test_status_of_the_largest_cluster_shows_what_needs_attention():
    lines = lines_of(report_of(NODES_MAX // 8, 8, GROUPS_MAX, down={*range(5, NODES_MAX, NODES_MAX // 8), 7}))
    assert len(lines) < 24
    assert "128 machines; 2 that need attention are listed. --all shows all." in lines
    assert any(line.startswith("10.0.0.4:6379 down 8 nodes") for line in lines)
    assert [line.split()[:4] for line in lines if " 10.0.0.6:" in line] == [
        ["7", "10.0.0.6:6379", "0", "down"]
    ]
    assert len(lines_of(report_of(9, 8), in_full=True)) > 9 + 72


def test_screen_of_the_largest_cluster_shows_what_is_in_trouble():
    nodes = [
        NodeView(
            at + 1,
            "",
            0,
            "",
            "down" if at // 8 == 100 or at == 999 else "up",
            0,
            0,
            None,
            f"m{at // 8}",
            at % 8,
        )
        for at in range(NODES_MAX)
    ]
    view = Overview("c", 1, "degraded", [], Load(), [], None, nodes, 0, 0, [], {}, [], [], None, [])
    machines, shown = screen_of(view).sections[:2]
    assert len(machines.rows) == len(shown.rows) == ROWS_OF_MANY
    assert [(row[0].text, row[1].text) for row in machines.rows[:2]] == [
        ("m100", "down"),
        ("m124", "1 down"),
    ]
    assert [row[0].text for row in shown.rows if row[1].text == "down"] == ["1000"]
    assert len(shown.note) < 120


def test_tools_reach_a_process_at_its_primary_port():
    report = report_of(2, 2)
    assert [address_of(report, row, AT).port for row in report.machine_of(1)] == [7379, 7380]
    alone = report_of(2, 1)
    assert address_of(alone, alone.nodes[0], Address("nat", 1)) == Address("nat", 1)


def test_an_address_names_all_nodes_of_a_machine(monkeypatch):
    async def fetch_report(_address, _timeout_s):
        await trio.lowlevel.checkpoint()
        return report_of(2, 3)

    monkeypatch.setattr(node, "fetch_report", fetch_report)
    assert node._resolve(Address("10.0.0.1", 6379), AT, 1) == ("machine 10.0.0.1:6379", [2, 4, 6])
    with pytest.raises(ChangeRefusedError, match=r"no machine at 10\.0\.0\.1:6380"):
        node._resolve(Address("10.0.0.1", 6380), AT, 1)


def test_the_local_password_stays_on_its_machine(tmp_path):
    sibling, stranger = Address("10.0.0.0", 7380), Address("10.0.0.1", 7379)
    (tmp_path / "password").write_text("secret\n")

    @click.command()
    @credentials.login_options
    def tool():
        credentials.given_credentials(AT)
        credentials.share_local_login(AT, [sibling])
        credentials.share_local_login(stranger, [stranger])
        return [credentials.given_credentials(each) is not None for each in (AT, sibling, stranger)]

    assert tool(["--node-dir", str(tmp_path)], standalone_mode=False) == [True, True, False]
