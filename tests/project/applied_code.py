"""The source of the package, and the part of it that applying a log entry can run."""

from __future__ import annotations

import ast
import functools
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
MODULES = {
    ".".join(path.relative_to(ROOT).with_suffix("").parts).removesuffix(".__init__"): path
    for path in sorted((ROOT / "redraft").rglob("*.py"))
}
APPLIERS = ("redraft.replica.apply", "redraft.replica.division", "redraft.replica.topology_applier")


@functools.cache
def tree_of(module: str) -> ast.Module:
    """Return a module's syntax tree."""
    return ast.parse(MODULES[module].read_bytes())


def imported_by(module: str) -> Iterator[str]:
    """Yield the package's modules that a module imports anywhere."""
    for node in ast.walk(tree_of(module)):
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names if alias.name in MODULES)
        elif isinstance(node, ast.ImportFrom) and node.module in MODULES:
            for alias in node.names:
                inner = f"{node.module}.{alias.name}"
                yield inner if inner in MODULES else node.module


@functools.cache
def applied_modules() -> frozenset[str]:
    """Return the appliers and all modules that they import, directly or not."""
    found: set[str] = set()
    pending = list(APPLIERS)
    while pending:
        if (module := pending.pop()) not in found:
            found.add(module)
            pending += imported_by(module)
    return frozenset(found)
