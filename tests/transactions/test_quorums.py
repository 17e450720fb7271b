"""Which operations may share a commit.  The keys "b", "c" and "a" are in the groups 1, 2 and 3."""

from __future__ import annotations

from random import Random

import pytest

from redraft.transactions.batching.quorums import Quorums, SharedCommit, connected
from tests.rules import checks, transaction_rules
from tests.support.campaign import seeds
from tests.support.server.harness import Site
from tests.support.server.lost_quorum import tied_keys


@pytest.fixture
def site():
    with Site() as site:
        yield site


@pytest.fixture
def quorums(site):
    """Until their first review, every group counts as a quorum of its own."""
    return Quorums(site.node)


def operations_in(text):
    return [[f"{{{key[0]}}}{key[1:]}".encode() for key in each.split()] for each in text.split("; ")]


@pytest.mark.parametrize(
    ("text", "are_alike"),
    [
        ("b1 c1; b2 c2", True),
        ("b1 c1; b1 a1", True),
        ("b1 c1; c1 a1; a1 b2", True),
        ("b1; b1 c1; c1", True),
        ("b1; c1", False),
        ("b1 c1; b2 a1", False),
        ("b1 c1; b1 b2", True),
        ("b1 b2; b1 c1", True),
        ("b1 c1; b2 c2; b1 a1", False),
        ("b1; b2; b1 c1", False),
    ],
)
def test_operations_have_one_outcome_if_they_need_the_same_quorums_or_form_a_chain(quorums, text, are_alike):
    assert quorums.are_alike(operations_in(text)) == are_alike


def test_operation_that_needs_a_group_without_a_leader_joins_no_chain(site, quorums, monkeypatch):
    site.node.led_by[3] = 0
    monkeypatch.setattr(type(site.node), "moving_groups", {1, 2, 3})
    quorums.review()
    assert not quorums.are_alike(operations_in("b1 c1; b1 a1"))
    assert not quorums.are_alike(operations_in("b1 a1; b1 c1"))
    assert quorums.are_alike(operations_in("b1 c1; b1 b2"))


def test_chain_shares_no_message_with_other_requests(quorums):
    requests = map(operations_in, ("b1 c1; b1 a1", "b2 c2 a2", "b3 c3 a3", "b4; b5", "b6"))
    assert quorums.partition(list(requests)) == [[0], [1, 2], [3, 4]]


@checks(transaction_rules.OUTCOME_NEEDS_ONE_SET_OF_QUORUMS)
@pytest.mark.parametrize("seed", seeds(5, 100))
def test_no_key_waits_for_a_quorum_to_which_no_operations_link_it(quorums, seed):
    rng = Random(seed)
    for _ in range(100):
        keys = [f"{{{rng.choice('abc')}}}{at}".encode() for at in range(rng.choice((4, 8, 20)))]
        commit, admitted = SharedCommit(quorums), []
        for _ in range(12):
            own = [rng.sample(keys, rng.choice((1, 2, 2, 3))) for _ in range(rng.choice((1, 1, 2)))]
            outcome = rng.choice((None, object()))
            if commit.admit(own, outcome) == len(own):
                admitted += [(each, outcome) for each in own]
        fates = connected([[*own, outcome] for own, outcome in admitted])
        operations = [own for own, _outcome in admitted]
        for own, fate in zip(operations, fates, strict=True):
            awaited = [key for at, each in enumerate(fates) if each == fate for key in operations[at]]
            assert quorums.of_keys(awaited) == quorums.of_keys(list(tied_keys(operations, own))), admitted
