"""How much the cluster tests do: a little by default, more in a campaign (docs/internals/testing.md)."""

from __future__ import annotations

import json
import math
import os
from pathlib import Path

from tests.support.campaign import first_seed, runs, times

KILLS = runs(1, 4)
"""Single nodes killed, one after another."""
RESTARTS = runs(1, 2)
"""Times that all nodes are killed at once."""
STALL_S = 10.0 if times() else 2.0
"""For how long a leader is stopped or cut off."""
CLIENTS = runs(1, 2)
"""Clients per node."""
REST_S = 0.0 if times() else 0.01
"""Between two requests of a client: without it they take most of the processors."""
CONNECTIONS = runs(500, 2000)
"""Idle connections to one node."""
PAUSE_MAX_S = 3.0 if times() else math.inf
"""Longest reply time on a living node while others are killed; a busy machine says nothing about it."""
SEED = first_seed()


def report(test: str, figures: dict[str, object]) -> None:
    """Print a test's figures, and append them to the file in CLUSTER_TEST_REPORT if that is set."""
    line = json.dumps({"test": test, "seed": SEED, **figures})
    print(line)
    if path := os.environ.get("CLUSTER_TEST_REPORT"):
        with Path(path).open("a") as out:
            out.write(line + "\n")
