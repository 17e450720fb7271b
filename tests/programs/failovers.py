"""Programs on client libraries, first on real Redis, and then on redraft through failovers.

A plain `pytest` does not collect this file: name it.  `libraries.py` says what each program needs.
"""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.programs import deployments
from tests.programs.libraries import PROGRAMS
from tests.programs.scenarios import fail_over, restart_in_turn, running

pytestmark = [pytest.mark.parametrize("name", PROGRAMS), pytest.mark.timeout(900)]


def test_on_redis(name: str, tmp_path: Path) -> None:
    line = PROGRAMS[name]()
    with (
        deployments.control(tmp_path) as servers,
        running(line, servers.variables, tmp_path / "log") as program,
    ):
        for _ in range(3):
            program.work("on Redis")
        program.finish()
    assert program.faults == []


@pytest.mark.parametrize("is_spread", [False, True], ids=["new", "spread"])
def test_through_failovers(name: str, is_spread: bool, tmp_path: Path) -> None:
    line = PROGRAMS[name]()
    with (
        deployments.redraft(tmp_path, is_spread=is_spread) as servers,
        running(line, servers.variables, tmp_path / "log") as program,
    ):
        fail_over(program, servers.cluster)
        restart_in_turn(program, servers.cluster)
        program.finish()
    print(*program.notes, sep="\n")
    assert program.faults == [], program.report()
