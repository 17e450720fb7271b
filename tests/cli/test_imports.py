"""What commands import, which is most of the time that they take to start."""

from __future__ import annotations

import subprocess
import sys

import pytest

PROGRAM = """
import sys
from redraft.cli.main import run

assert run(sys.argv[1:]) == 0
print(*sys.modules, file=sys.stderr)
"""
NOT_FOR_A_NODE = (
    "h11", "importlib.metadata", "lupa", "prometheus_client", "rich", "rocksdict",
    "redraft.tools.backup", "redraft.simulation", "redraft.testing", "redraft.tools.transfer",
)  # fmt: skip
NOT_FOR_A_CLIENT = (
    *NOT_FOR_A_NODE,
    "redraft.commands.table",
    "redraft.storage.engine",
    "redraft.node.node",
    "redraft.server",
)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("command", "needed", "unwanted"),
    [
        ([], "click", (*NOT_FOR_A_CLIENT, "trio", "redraft.base.configuration.settings")),
        (["ping"], "redraft.cli.client.node_client", NOT_FOR_A_CLIENT),
        (["server"], "redraft.cli.serve.wiring", NOT_FOR_A_NODE),
    ],
)
def test_command_imports_only_what_it_needs(
    command: list[str], needed: str, unwanted: tuple[str, ...]
) -> None:
    """If this fails, `python -X importtime -m redraft ...` shows which module imports it."""
    done = subprocess.run(
        [sys.executable, "-c", PROGRAM, *command, "--help"], capture_output=True, text=True, check=True
    )
    imported = set(done.stderr.split())
    assert needed in imported
    assert imported.isdisjoint(unwanted), imported.intersection(unwanted)
