"""`pytest tests/drills/short_forms.py` runs a short form of each drill in docs/internals/testing.md.

A drill judges itself and reports by its exit code.  Some drills count elections or watch the load, so these
tests run only when this file is named, one after another.

The short forms take the same steps with less data and shorter waits.  Some also differ in other ways:
`standby_drill` has one standby node and a round trip of 10 ms, `resize` uses the `hash` engine and no cgroup,
`restore_drill` allows the clocks an error of 0.5 seconds instead of 10 ms, and `celery_restarts` leaves out
redis-server.  In `load_balancer`, the clients of the overload wait longer after each timeout.
"""

from __future__ import annotations

import signal
import subprocess
import sys

import pytest

from tests.drills import SHORT_FORMS
from tests.support.cluster.harness import ROOT

DRILL_S_MAX = 600
CLEAN_UP_S_MAX = 60


@pytest.mark.timeout(DRILL_S_MAX + 2 * CLEAN_UP_S_MAX)
@pytest.mark.parametrize("module", SHORT_FORMS)
def test_short_form_passes(module: str) -> None:
    with subprocess.Popen([sys.executable, "-m", module, *SHORT_FORMS[module].split()], cwd=ROOT) as drill:
        try:
            assert drill.wait(DRILL_S_MAX) == 0
        except subprocess.TimeoutExpired:
            drill.send_signal(signal.SIGINT)  # An interrupted drill stops its nodes.
            drill.wait(CLEAN_UP_S_MAX)
            raise
        finally:
            drill.kill()
