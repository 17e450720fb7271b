"""Which names `socket`, `os` and their like have depends on the headers that this Python was built with."""

from __future__ import annotations

import ast
import importlib
import re
from pathlib import Path

import redraft

MODULES = frozenset(("errno", "fcntl", "mmap", "os", "resource", "select", "signal", "socket", "ssl", "time"))
MAY_IMPORT = re.compile(rf"import .*\b({'|'.join(MODULES)})\b")


def test_this_python_has_every_name_of_the_system_that_is_used_unchecked() -> None:
    """CI runs this on conda-forge's Python too, which is built with old headers."""
    used = set()
    for path in Path(redraft.__file__).parent.rglob("*.py"):
        if not MAY_IMPORT.search(text := path.read_text(encoding="utf-8")):
            continue
        nodes = list(ast.walk(ast.parse(text)))
        imported = {alias.name for node in nodes if isinstance(node, ast.Import) for alias in node.names}
        used |= {
            (node.value.id, node.attr)
            for node in nodes
            if isinstance(node, ast.Attribute)
            and isinstance(node.value, ast.Name)
            and node.value.id in MODULES & imported
            and f'hasattr({node.value.id}, "{node.attr}")' not in text
        }
    assert ("os", "fdatasync") in used
    assert not [each for each in sorted(used) if not hasattr(importlib.import_module(each[0]), each[1])]
