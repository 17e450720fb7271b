"""How a node is run as a process."""

from __future__ import annotations

import subprocess
import sys

import pytest

STUCK = """
import threading
from redraft.base.errors import StorageFailedError
from redraft.cli.serve import wiring

wiring.CLOSE_S = 0.1
wiring._end_soon(StorageFailedError("writing the log failed"))
threading.Event().wait()
"""


@pytest.mark.slow
def test_node_with_a_stuck_disk_ends() -> None:
    """A thread that waits for a broken disk can't be ended, and clients would wait with it."""
    done = subprocess.run([sys.executable, "-c", STUCK], capture_output=True, text=True, check=False)
    assert done.returncode == 1
    assert "writing the log failed" in done.stderr
