"""Every rule has a test, every mutation has a rule, and docs/internals/rules.md is up to date."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path
from types import ModuleType

import pytest

from docs.internals.rules_page import FAILURES, rules_page
from redraft.simulation.mutations.catalog import MUTATIONS
from tests.rules import Rule, Section
from tests.rules.catalog import RULES, TESTS, checked_rules, files_by_rule, known_failures, sections

ROOT = TESTS.parent
CHECKS = "@checks(raft_rules.DURABLE_VOTES)\n"


def sources(pattern: str) -> str:
    return "".join(path.read_text(encoding="utf-8") for path in TESTS.glob(pattern))


def test_rules_page_is_up_to_date() -> None:
    """`python -m docs.internals.rules_page > docs/internals/rules.md` has run since the last change."""
    assert (ROOT / "docs/internals/rules.md").read_text(encoding="utf-8") == rules_page()


def test_guarantees_names_tests_that_exist() -> None:
    """Tests appear only as links to files, which test_manual.py checks.  A name in a text could go stale."""
    assert "::test_" not in rules_page() + sources("rules/*_rules.py")


def test_guarantees_rules_each_have_their_tests() -> None:
    """Every section has a unique title and rules.  Every rule has a test and a failure that it prevents."""
    titles = re.findall(r"(?m)^## (.+)", rules_page())
    assert len(titles) == len(set(titles))
    for section, rules in sections():
        assert rules, section.title
        for name, rule in rules.items():
            assert rule.text, name
            assert rule.without_it, name
            assert files_by_rule()[name], f"no test checks {name}"


def test_no_rule_is_hidden() -> None:
    """A name that is used twice, or a module that the catalog lacks, would drop a rule from the page."""
    defined = re.findall(r"(?m)^(\w+) = (?:Rule|Section)\(", sources("rules/*.py"))
    assert len(defined) == len(RULES) + len(sections())


def test_guarantees_list_every_mutation() -> None:
    """Every mutation belongs to a rule, and the rules name only mutations that exist."""
    assert {name for rule in RULES.values() for name in rule.mutations} == set(MUTATIONS)


def test_guarantees_list_every_known_failure() -> None:
    """Each test of a failure of another system is listed once, and nothing else is."""
    listed = re.findall(r"(?m)^- .+", rules_page().partition(FAILURES)[2])
    assert len(set(listed)) == len(listed) == sources("rules/known_failures/*.py").count("def test_")


def test_guarantees_check_can_fail(tmp_path: Path) -> None:
    """A function that pytest would not run checks no rule, and a known failure needs a source."""

    def written(source: str, name: str = "test_x.py") -> Path:
        (tmp_path / name).write_text(source, encoding="utf-8")
        return tmp_path / name

    test = "def test_x(): ...\n"
    assert checked_rules(written(CHECKS + test)) == {"DURABLE_VOTES"}
    for source, name in (
        (CHECKS + test, "helpers.py"),
        (CHECKS + "def helper(): ...", "test_x.py"),
        (CHECKS + test + test, "test_x.py"),
        (f"def outer():\n {CHECKS} {test}", "test_x.py"),
    ):
        with pytest.raises(ValueError, match="not a top-level test"):
            checked_rules(written(source, name))
    with pytest.raises(ValueError, match="no rule NOTHING"):
        checked_rules(written("@checks(raft_rules.NOTHING)\n" + test))
    with pytest.raises(ValueError, match="SOURCE"):
        known_failures(written(test))


def test_guarantees_rules_are_found_in_any_section() -> None:
    """A new section is checked without being listed anywhere."""
    module, rule = ModuleType("new_rules"), Rule("One.", without_it="None.")
    vars(module).update(EMPTY=Section("Empty"), NEW=Section("New", "Text."), ONE=rule)
    assert sections([module]) == [(Section("Empty"), {}), (Section("New", "Text."), {"ONE": rule})]


@pytest.mark.slow
def test_rule_option_selects_the_tests_of_a_rule() -> None:
    command = [sys.executable, "-m", "pytest", "--collect-only", "--verbosity=-1", "--rule", "DURABLE_VOTES"]
    output = subprocess.check_output(command, cwd=ROOT, text=True)
    decorated = re.findall(rf"(?ms)^{re.escape(CHECKS)}.*?def (\w+)", sources("**/test_*.py"))
    assert decorated
    assert set(re.findall(r"::(\w+)", output)) == set(decorated)
