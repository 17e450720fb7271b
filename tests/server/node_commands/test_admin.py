"""REDRAFT REMOVE-NODE, MOVE-GROUP and the like: what the topology group gets, and what is refused."""

from __future__ import annotations

from redraft.topology.group_changes import CreateGroup, DropGroup, MergeGroups, SplitGroup
from redraft.topology.state import Drain, Place, Refused, Remove
from tests.support.server.harness import Site


def test_commands_are_sent_to_the_topology_group(site: Site) -> None:
    """In order; the reply is the epoch, and the placement keeps its order."""
    client = site.client()
    assert client.ask("REDRAFT", "REMOVE-NODE", "3") == b":7\r\n"
    assert client.ask("redraft", "move-group", "2", "3", "1") == b":7\r\n"
    assert client.ask("REDRAFT", "MOVE-GROUP", "2", "1", "REPLACE") == b":7\r\n"
    assert client.ask("REDRAFT", "DRAIN-NODE", "2") == b":7\r\n"
    assert client.ask("REDRAFT", "UNDRAIN-NODE", "2") == b":7\r\n"
    assert site.node.topology_commands == [
        Remove(3),
        Place(2, (3, 1)),
        Place(2, (1,), replacing=True),
        Drain(2, draining=True),
        Drain(2, draining=False),
    ]


def test_removed_node_is_replaced_by_nodes_that_answer(site: Site) -> None:
    site.node.silent_ms[2] = 5000.0
    client = site.client()
    client.ask("REDRAFT", "REMOVE-NODE", "3")
    assert site.node.topology_commands == [Remove(3, avoid=(2,))]


def test_commands_that_would_be_refused_are_not_sent(site: Site) -> None:
    """The client gets the reason."""
    site.node.refusal = Refused("There is no node 9: the members are 1, 2, 3.")
    reply = site.client().ask("REDRAFT", "REMOVE-NODE", "9")
    assert reply == b"-ERR There is no node 9: the members are 1, 2, 3.\r\n"
    assert not site.node.topology_commands


def test_admin_commands_take_ids(site: Site) -> None:
    """Anything else is refused."""
    client = site.client()
    for words in (("REMOVE-NODE", "x"), ("MOVE-GROUP", "1", "-2"), ("MOVE-GROUP", "1", "1,2")):
        assert b"are given by id" in client.ask("REDRAFT", *words)
    assert b"wrong number of arguments" in client.ask("REDRAFT", "MOVE-GROUP", "1")


def test_group_commands_are_sent_to_the_topology_group(site: Site) -> None:
    """With the given slots and nodes, or without them."""
    client = site.client()
    for words in (
        ("CREATE-GROUP",),
        ("CREATE-GROUP", "NODES", "2", "3"),
        ("SPLIT-GROUP", "1"),
        ("split-group", "1", "slots", "0-9,20", "nodes", "3"),
        ("SPLIT-GROUP", "1", "NODES", "2"),
        ("MERGE-GROUPS", "2", "1"),
        ("DROP-GROUP", "3"),
    ):
        assert client.ask("REDRAFT", *words) == b":7\r\n"
    assert site.node.topology_commands == [
        CreateGroup(),
        CreateGroup((2, 3)),
        SplitGroup(1),
        SplitGroup(1, ((0, 9), (20, 20)), (3,)),
        SplitGroup(1, (), (2,)),
        MergeGroups(2, 1),
        DropGroup(3),
    ]


def test_group_commands_refuse_wrong_syntax(site: Site) -> None:
    client = site.client()
    for words in (
        ("CREATE-GROUP", "2"),
        ("CREATE-GROUP", "NODES"),
        ("SPLIT-GROUP", "1", "SLOTS"),
        ("SPLIT-GROUP", "1", "NODES", "2", "SLOTS", "1"),
    ):
        assert client.ask("REDRAFT", *words) in (
            b"-ERR syntax error\r\n",
            b"-ERR Nodes, groups and migrations are given by id, as REDRAFT STATUS shows them\r\n",
        )
    assert b"in ranges as" in client.ask("REDRAFT", "SPLIT-GROUP", "1", "SLOTS", "x")
    assert not site.node.topology_commands


def test_admin_commands_are_refused_in_a_transaction(site: Site) -> None:
    """Their replies come later than EXEC's."""
    client = site.client()
    assert client.ask("MULTI") == b"+OK\r\n"
    for words in (("SPLIT-GROUP", "1"), ("DRAIN-NODE", "1"), ("CREATE-GROUP",)):
        assert client.ask("REDRAFT", *words).startswith(b"-")
