"""Reads what the `redraft` command tells an operator."""

from __future__ import annotations

import json
import subprocess
from typing import Any

from tests.support.cluster.harness import Cluster, Node


def status(cluster: Cluster, at: Node | int) -> dict[str, Any]:
    """What a node says of its cluster."""
    with cluster.client(at) as client:
        found: dict[str, Any] = json.loads(client.execute_command("REDRAFT", "STATUS"))
    return found


def done(command: subprocess.CompletedProcess[str]) -> str:
    """What a command said that succeeded."""
    assert command.returncode == 0, command.stderr
    return command.stdout
