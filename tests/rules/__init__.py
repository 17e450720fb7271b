"""The rules that the code follows to keep redraft's guarantees, each stated once.

To add a rule, define a `Rule` in one of the `*_rules` modules, below its `Section`, and decorate its tests:

    @checks(raft_rules.DURABLE_VOTES)
    def test_election_vote_survives_a_restart() -> None: ...

Then run these tests, and regenerate the manual's page:

    pytest --rule DURABLE_VOTES
    python -m docs.internals.rules_page > docs/internals/rules.md

All texts are Markdown, with links relative to that page.  tests/project/test_guarantees.py checks that every
rule has a test, and that every mutation of the simulator belongs to a rule.
"""

from __future__ import annotations

from dataclasses import dataclass

import pytest


@dataclass(frozen=True)
class Section:
    """A heading for the rules that follow it in the same module."""

    title: str
    introduction: str = ""


@dataclass(frozen=True)
class Rule:
    """An invariant of the code.  The constant that holds a rule gives it its name."""

    text: str
    without_it: str
    """The failure that the rule prevents."""
    mutations: tuple[str, ...] = ()
    """The deliberate bugs that break the rule, by their names in `redraft.simulation.mutations.catalog`."""


def checks(rule: Rule) -> pytest.MarkDecorator:
    """Mark a test as a check of `rule`.  A test of several rules has one decorator for each."""
    return pytest.mark.rule(rule)
