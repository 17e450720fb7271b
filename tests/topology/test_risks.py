"""The failures that a group would not survive."""

import pytest

from redraft.topology.failure_domains import failure_domains
from redraft.topology.records import NodeRecord
from redraft.topology.risks import risks_of

CROWDED = "region=eu,zone=a, which has 2 of"
TOO_FEW = "because there are too few nodes in other failure domains"


@pytest.mark.parametrize(
    ("zones", "machines", "voters", "down", "expected"),
    [
        ("a", "1", (1,), (), []),
        ("--", "11", (1,), (), []),
        ("---", "123", (1, 2, 3), (), []),
        ("aaa", "111", (1, 2, 3), (), []),
        ("aaa", "123", (1, 2, 3), (), [f"region=eu,zone=a, which has 3 of 3 voters, {TOO_FEW}"]),
        ("aabc", "1234", (1, 3, 4), (2,), []),
        ("aabbc", "12345", (1, 2, 3, 4, 5), (), []),
        ("ab", "12", (1, 2), (), ["a node, with only 2 voters"]),
        ("---", "112", (1, 3), (), ["a machine, with only 2 voters"]),
        ("---", "123", (1, 2, 3), (2,), ["another node: node 2 is down"]),
        ("aabc", "1234", (1, 2, 3), (), [f"{CROWDED} 3 voters"]),
        ("aabcd", "12345", (1, 2, 3, 4, 5), (5,), [f"{CROWDED} 5 voters, while node 5 is down"]),
        ("aab", "123", (1, 2, 3), (), [f"{CROWDED} 3 voters, {TOO_FEW}"]),
    ],
)
def test_risks_name_the_failure_and_the_reason(zones, machines, voters, down, expected):
    nodes = tuple(
        NodeRecord(number, machine, "", 1, stored_locality="" if zone == "-" else f"region=eu,zone={zone}")
        for number, (zone, machine) in enumerate(zip(zones, machines, strict=True), start=1)
    )
    assert [risk.text for risk in risks_of(voters, failure_domains(nodes), down)] == expected
