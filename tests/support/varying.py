"""Finds the definitions among the tests that a campaign can change, so that it need not repeat the others.

A name at the top of a module *varies* if it comes from `tests.support.campaign`, or if a statement that
defines it mentions a name that varies.  That errs on the safe side: a class varies if one of its methods
does, and so does every test that mentions the class.
"""

from __future__ import annotations

import ast
import functools
from collections.abc import Iterator
from pathlib import Path

from tests.support import campaign

ROOT = Path(__file__).parents[2]
SOURCE = Path(campaign.__file__)


@functools.cache
def varying_names(path: Path) -> frozenset[str]:
    """Return the names in a module that vary."""
    tree = ast.parse(path.read_bytes())
    if path == SOURCE:
        return frozenset(name for statement in tree.body for name in _defined(statement))
    varying = set(_imported(tree))
    uses = [(set(_defined(each)), set(_mentioned(each))) for each in tree.body] if varying else []
    while more := {name for names, used in uses if used & varying for name in names} - varying:
        varying |= more
    return frozenset(varying)


def _imported(tree: ast.Module) -> Iterator[str]:
    """Yield the imported names that vary.  A module varies if any of its names does."""
    for node in ast.walk(tree):
        if isinstance(node, ast.ImportFrom) and node.module and node.module.startswith("tests."):
            parent = ROOT.joinpath(*node.module.split("."))
            source = parent / "__init__.py" if parent.is_dir() else parent.with_suffix(".py")
            for alias in node.names:
                module = parent / f"{alias.name}.py"
                if varying_names(module) if module.exists() else alias.name in varying_names(source):
                    yield alias.asname or alias.name


def _defined(statement: ast.stmt) -> Iterator[str]:
    if isinstance(statement, ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef):
        yield statement.name
    else:
        for node in ast.walk(statement):
            if isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store):
                yield node.id


def _mentioned(statement: ast.stmt) -> Iterator[str]:
    return (node.id for node in ast.walk(statement) if isinstance(node, ast.Name))
