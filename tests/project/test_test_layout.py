"""The tests mirror the package, and what they share is in `tests.support`."""

from __future__ import annotations

import ast
import functools
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
TESTS, PACKAGE = ROOT / "tests", ROOT / "redraft"
CROSS_CUTTING = {"cluster", "compatibility", "deploy", "drills", "programs", "project", "rules", "support"}
TESTS_OF_BENCHMARKS = {
    "tests.cluster.test_benchmarks",
    "tests.cluster.test_paced_load",
    "tests.node.test_counted_work",
}
CATALOGS = re.compile(r"tests\.rules(\.\w+)?|tests\.drills")
"""The lists of rules and of drills, which any test and the manual may read."""


def folders(root: Path) -> set[Path]:
    """Return the folders below `root` that contain Python files."""
    return {
        path.parent.relative_to(root) for path in root.glob("*/**/*.py") if "node_modules" not in path.parts
    }


@functools.cache
def is_module(name: str) -> bool:
    path = ROOT.joinpath(*name.split("."))
    return path.with_suffix(".py").exists() or (path / "__init__.py").exists()


def imports_of(path: Path) -> Iterator[str]:
    """Yield the modules that a file imports, including those of the programs in its strings."""
    for node in ast.walk(ast.parse(path.read_bytes())):
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            names = (f"{node.module}.{alias.name}" for alias in node.names)
            yield from (name if is_module(name) else node.module for name in names)
        elif isinstance(node, ast.Constant) and isinstance(node.value, str):
            yield from re.findall(r"(?m)^(?:from|import) (tests\.[\w.]+)", node.value)


def may_import(importer: str, imported: str) -> bool:
    folder, _, name = imported.rpartition(".")
    if imported.startswith("benchmarks"):
        return importer.startswith("benchmarks.") or importer in TESTS_OF_BENCHMARKS
    if not imported.startswith("tests"):
        return True
    if name.startswith(("test_", "conftest")):
        return False
    if imported.startswith("tests.support"):
        return True
    if importer.startswith(("tests.support.", "benchmarks.")):
        return False
    return importer.rpartition(".")[0] in (folder, imported) or bool(CATALOGS.fullmatch(imported))


def test_folders_mirror_the_package() -> None:
    mirrored = {folder for folder in folders(TESTS) if folder.parts[0] not in CROSS_CUTTING}
    assert mirrored <= folders(PACKAGE)
    assert {folder.parts[0] for folder in mirrored} == {folder.parts[0] for folder in folders(PACKAGE)}
    assert {path.name for path in TESTS.glob("*.py")} == {"__init__.py", "conftest.py"}
    assert not list(TESTS.glob("support/**/test_*.py"))


def test_each_folder_is_a_package() -> None:
    """Otherwise pytest can't tell modules of the same name apart."""
    assert not [folder for folder in folders(TESTS) if not (TESTS / folder / "__init__.py").exists()]


def test_each_recording_is_named_after_a_module() -> None:
    """A module that moves without its recordings would be skipped where no server is installed."""
    names = {re.sub(r"\.(redis8|valkey9)$", "", path.stem) for path in TESTS.glob("recorded/*.zst")}
    assert names
    assert not [name for name in names if not is_module(f"tests.{name}")]


@pytest.mark.slow
def test_folders_share_only_the_support_package() -> None:
    forbidden = [
        f"{path.relative_to(ROOT)} imports {imported}"
        for top in ("tests", "benchmarks", "docs")
        for path in (ROOT / top).rglob("*.py")
        for imported in imports_of(path)
        if not may_import(".".join(path.relative_to(ROOT).with_suffix("").parts), imported)
    ]
    assert not forbidden


@pytest.mark.parametrize(
    ("importer", "imported"),
    [
        ("tests.raft.test_quorum", "tests.raft.test_election"),
        ("tests.server.test_json", "tests.server.conftest"),
        ("tests.node.test_node", "tests.simulation.steady_load"),
        ("tests.drills.overload", "benchmarks.machine"),
        ("tests.support.polling", "benchmarks.machine"),
        ("tests.support.polling", "tests.rules"),
        ("benchmarks.resize", "tests.drills.elastic"),
    ],
)
def test_forbidden_import_is_recognized(importer: str, imported: str) -> None:
    assert not may_import(importer, imported)
