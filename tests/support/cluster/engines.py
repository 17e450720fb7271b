"""Starts each node of a cluster with an engine of its own."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

import pytest

from tests.support.cluster.harness import Command, redraft_command

ENGINES = ("hash", "btree", "rocksdb")
EACH_OR_HASH = pytest.mark.parametrize(
    "engines",
    [pytest.param(("hash",), id="hash", marks=pytest.mark.campaign), pytest.param(ENGINES, id="mixed")],
)


def command_with(engines: Sequence[str], groups: int) -> Command:
    """How nodes are started, each with an engine of its own."""

    def command(number: int, ports: Sequence[int], directory: Path) -> list[str]:
        engine = engines[number % len(engines)]
        return redraft_command("--groups", str(groups), "--engine", engine)(number, ports, directory)

    return command
