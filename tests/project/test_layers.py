"""The architecture as a test: imports go down the layers only, and what must be pure stays pure."""

from __future__ import annotations

import ast
import functools
import re
from collections.abc import Iterator
from graphlib import TopologicalSorter
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).resolve().parents[2]
PACKAGE = ROOT / "redraft"
LAYERS = (
    "testing",
    "cli",
    "simulation",
    "tools",
    "server",
    "search",
    "transactions",
    "node",
    "replica",
    "commands",
    "storage",
    "raft",
    "topology",
    "accel",
    "base",
)
"""From the top down; docs/internals/architecture.md lists the same."""

PURE = (
    "tools/consistency/",
    "transactions/scripting/",
    "node/balancer/",
    "replica/",
    "commands/",
    "storage/keyspace/",
    "storage/engine/",
    "storage/stores/",
    "raft/",
    "topology/",
)
"""What decides: clock and randomness are arguments there, and nothing waits."""
IMPURE_MODULES = {
    "asyncio", "datetime", "multiprocessing", "os", "random", "secrets", "select",
    "socket", "ssl", "subprocess", "threading", "time", "trio",
}  # fmt: skip
ON_DISK = {"storage/stores/disk_store.py": {"os"}, "storage/stores/rocksdb_compaction.py": {"threading"}}
"""Where a layer that decides has its files."""
FILES = sorted(PACKAGE.rglob("*.py"))
OTHERS = [path for name in ("tests", "benchmarks") for path in sorted((ROOT / name).rglob("*.py"))]
VAGUE_NAMES = {"utils", "util", "helpers", "common", "misc", "manager", "managers"}


def layer_of(path: Path) -> str:
    """The package a file belongs to; "cli" for what stands above all packages."""
    first = path.relative_to(PACKAGE).parts[0]
    return first if first in LAYERS else "cli"


@functools.cache
def is_package(module: str) -> bool:
    """Whether a module is a folder of the project."""
    return ROOT.joinpath(*module.split(".")).is_dir()


class Outline(NamedTuple):
    """What these tests need of a file, which is parsed only once."""

    docstring: str
    imports: list[ast.Import | ast.ImportFrom]


def statements_in(node: ast.AST) -> Iterator[ast.AST]:
    """Yield the statements at any depth, without visiting the far more numerous expressions."""
    for child in ast.iter_child_nodes(node):
        if not isinstance(child, ast.expr):
            yield child
            yield from statements_in(child)


@functools.cache
def outline_of(path: Path) -> Outline:
    tree = ast.parse(path.read_bytes())
    imports = [node for node in statements_in(tree) if isinstance(node, ast.Import | ast.ImportFrom)]
    return Outline(ast.get_docstring(tree) or "", imports)


@functools.cache
def imports_of(path: Path) -> list[str]:
    """Every module a file imports, at its top, in a function or for types only."""
    found: list[str] = []
    for node in outline_of(path).imports:
        if isinstance(node, ast.Import):
            found += (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            assert node.level == 0, f"{path}: imports are absolute"
            assert node.module is not None
            found += (
                f"{node.module}.{alias.name}" if is_package(node.module) else node.module
                for alias in node.names
            )
    return found


def name_of(path: Path) -> str:
    """A file as a message names it."""
    return str(path.relative_to(ROOT))


def folder_of(module: str) -> Path:
    """The folder that a module is in, or that a package is."""
    path = ROOT.joinpath(*module.split("."))
    return path if is_package(module) else path.parent


def test_layers_are_imported_downwards_only() -> None:
    """No file knows a layer above its own."""
    upwards = [
        f"{name_of(path)} imports {module}"
        for path in FILES
        for module in imports_of(path)
        if module.startswith("redraft.") and (layer := module.split(".")[1]) in LAYERS
        if LAYERS.index(layer) < LAYERS.index(layer_of(path))
    ]
    assert not upwards


def test_no_circle_of_imports_crosses_a_folder() -> None:
    """So the folders inside a layer are layers too.  Imports for types count."""
    graph: dict[Path, set[Path]] = {}
    for path in FILES:
        used = {folder_of(module) for module in imports_of(path) if module.startswith("redraft.")}
        graph.setdefault(path.parent, set()).update(used - {path.parent, PACKAGE})
    TopologicalSorter(graph).prepare()  # raises CycleError, which names the circle


def test_layers_that_decide_do_no_io() -> None:
    """Consensus, commands, topology, engines and replicas get clock and randomness handed in."""
    for path in FILES:
        impure = {module.split(".")[0] for module in imports_of(path)} & IMPURE_MODULES
        impure -= ON_DISK.get(str(path.relative_to(PACKAGE)), set())
        assert not impure or not str(path.relative_to(PACKAGE)).startswith(PURE), (
            f"{name_of(path)} must stay pure"
        )


def test_layers_are_all_there_and_listed() -> None:
    """The list is the package's folders, and the map in docs/ has them in this order."""
    folders = {path.name for path in PACKAGE.iterdir() if path.is_dir() and path.name != "__pycache__"}
    assert folders == set(LAYERS)
    page = (ROOT / "docs/internals/architecture.md").read_text(encoding="utf-8")
    places = [page.index(f"\n| `{layer}/`") for layer in LAYERS]
    assert places == sorted(places)


def test_files_say_what_they_are() -> None:
    """The first line of a file is a sentence that says its one idea; its name is one too."""
    unclear = [
        name_of(path)
        for path in (*FILES, *(path for path in OTHERS if path.stat().st_size))
        if path.stem in VAGUE_NAMES
        or not outline_of(path).docstring.split("\n")[0].endswith((".", ":", "`", "?"))
    ]
    assert not unclear


def test_no_modules_import_each_other() -> None:
    """Imports in functions and for types count too."""
    graph = {
        ".".join(path.relative_to(ROOT).with_suffix("").parts).removesuffix(".__init__"): imports_of(path)
        for path in FILES
    }
    TopologicalSorter(graph).prepare()  # raises CycleError, which names the circle


def imported_first(path: Path, modules: set[str]) -> set[str]:
    """What must have been imported before a file is: what it imports at its top, with its packages."""
    found: set[str] = set()
    for node in (each for each in outline_of(path).imports if not each.col_offset):
        if isinstance(node, ast.Import):
            found |= {alias.name for alias in node.names}
        elif isinstance(node, ast.ImportFrom) and node.module is not None:
            found |= {node.module, *(f"{node.module}.{alias.name}" for alias in node.names)}
    for name in list(found):
        parts = name.split(".")
        found |= {".".join(parts[:count]) for count in range(1, len(parts))}
    return found & modules


def test_modules_can_be_imported_in_any_order() -> None:
    """No circle of imports; that a package imports its own modules, which need the package, is none."""
    names = {
        ".".join(path.relative_to(ROOT).with_suffix("").parts).removesuffix(".__init__"): path
        for path in FILES
    }
    graph = {
        name: {each for each in imported_first(path, set(names)) if not f"{name}.".startswith(f"{each}.")}
        for name, path in names.items()
    }
    TopologicalSorter(graph).prepare()  # raises CycleError, which names the circle


def test_extension_is_imported_in_one_place() -> None:
    """Only redraft/accel knows that there is C."""
    users = {
        layer_of(path)
        for path in FILES
        if any(re.match(r"redraft\.accel\._", module) for module in imports_of(path))
    }
    assert users <= {"accel"}
