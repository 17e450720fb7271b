"""Finds all rules, the tests that check them, and the tests of other systems' failures.

Test files are parsed instead of imported, which is much faster and needs none of their optional packages.
"""

from __future__ import annotations

import ast
import functools
import re
from collections import Counter
from collections.abc import Iterable
from pathlib import Path
from types import ModuleType

from tests.rules import (
    Rule,
    Section,
    change_rules,
    cluster_rules,
    delegation_rules,
    raft_rules,
    request_rules,
    storage_rules,
    transaction_rules,
)

TESTS = Path(__file__).resolve().parents[1]
MODULES = (
    raft_rules,
    request_rules,
    storage_rules,
    transaction_rules,
    delegation_rules,
    change_rules,
    cluster_rules,
)
"""The modules that define rules, in the order of the manual's page."""

Function = ast.FunctionDef | ast.AsyncFunctionDef


def sections(modules: Iterable[ModuleType] = MODULES) -> list[tuple[Section, dict[str, Rule]]]:
    """Return each section with its rules by name, in the order of their definitions."""
    found: list[tuple[Section, dict[str, Rule]]] = []
    for module in modules:
        for name, value in vars(module).items():
            if isinstance(value, Section):
                found.append((value, {}))
            elif isinstance(value, Rule):
                found[-1][1][name] = value
    return found


RULES = {name: rule for _section, rules in sections() for name, rule in rules.items()}


@functools.cache
def files_by_rule() -> dict[str, list[Path]]:
    """Map the name of each rule to the files that contain its tests."""
    files: dict[str, list[Path]] = {name: [] for name in RULES}
    for path in sorted(TESTS.rglob("*.py")):
        for name in checked_rules(path):
            files[name].append(path)
    return files


def checked_rules(path: Path) -> set[str]:
    """Return the names of the rules that the tests in a file check.

    Raises ValueError if `@checks` decorates anything but a test, or does not name one rule.
    """
    source = path.read_text(encoding="utf-8")
    if "@checks(" not in source:
        return set()
    tree = ast.parse(source)
    tests = _tests(tree) if path.name.startswith("test_") else []
    names = set()
    for node in ast.walk(tree):
        for decorator in getattr(node, "decorator_list", ()):
            if match := re.fullmatch(r"checks\((?:\w+\.)?(.*)\)", ast.unparse(decorator)):
                if node not in tests:
                    raise ValueError(f"{path}:{decorator.lineno}: not a top-level test with a unique name")
                if match[1] not in RULES:
                    raise ValueError(f"{path}:{decorator.lineno}: there is no rule {match[1]}")
                names.add(match[1])
    return names


def known_failures(path: Path) -> tuple[str, list[tuple[str, str]]]:
    """Return the summary of a file in known_failures/, and the source and failure of each of its tests.

    Raises ValueError unless the docstring of each test begins like "etcd #13766: What went wrong."
    """
    tree = ast.parse(path.read_text(encoding="utf-8"))
    failures = []
    for test in _tests(tree):
        source, _, failure = _summary(test).partition(": ")
        if not failure:
            raise ValueError(f"{path}:{test.lineno}: the docstring must begin with 'SOURCE: FAILURE'")
        failures.append((source, failure))
    return _summary(tree), failures


def _tests(tree: ast.Module) -> list[Function]:
    """Return the top-level tests, except those that share a name, as pytest would run only the last."""
    functions = [each for each in tree.body if isinstance(each, Function)]
    counts = Counter(each.name for each in functions)
    return [each for each in functions if each.name.startswith("test_") and counts[each.name] == 1]


def _summary(node: ast.Module | Function) -> str:
    """Return the first paragraph of a docstring as one line."""
    return " ".join((ast.get_docstring(node) or "").partition("\n\n")[0].split())
