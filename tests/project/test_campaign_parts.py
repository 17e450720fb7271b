"""The parts of a campaign have all of its tests among them, run every night, and can't hang."""

from __future__ import annotations

import re
import signal
import subprocess
import sys
from pathlib import Path

import pytest
import yaml

from tests.support import varying
from tests.support.campaign import PARTS, TESTS, part_of

ROOT = TESTS.parent


def test_each_test_belongs_to_exactly_one_part() -> None:
    paths = [path for paths in PARTS.values() for path in paths]
    assert len(paths) == len(set(paths))
    assert all((TESTS / path).exists() for path in paths)
    assert {part_of(file) for file in TESTS.rglob("test_*.py")} == PARTS.keys()


def test_every_part_runs_each_night_with_a_new_seed() -> None:
    workflow = yaml.safe_load((ROOT / ".github/workflows/simulation.yml").read_text(encoding="utf-8"))
    job = workflow["jobs"]["campaign"]
    assert "schedule" in workflow[True]  # YAML reads the key `on` as a boolean.
    assert job["strategy"]["matrix"] == {"part": list(PARTS)}
    assert re.fullmatch(
        r"bash \.ci/run --campaign --part \$\{\{ matrix\.part }} --seed .*GITHUB_RUN_NUMBER.*",
        job["steps"][-1]["run"],
    )


def test_the_manual_lists_every_part() -> None:
    page = (ROOT / "docs/internals/testing.md").read_text(encoding="utf-8")
    section = page.partition("\n## Campaigns\n")[2].partition("\n#")[0]
    assert re.findall(r"(?m)^\| `(\w+)` \|", section) == list(PARTS)


@pytest.mark.slow
def test_a_part_has_the_tests_of_its_files_that_differ_from_ci() -> None:
    line = [sys.executable, "-m", "pytest", "--campaign", "--part=programs", "--collect-only", "-n0"]
    listed = subprocess.check_output(line, cwd=ROOT, text=True)
    assert set(re.findall(r"(?m)^tests/(\S+)::", listed)) == set(PARTS["programs"])
    assert "test_readme_works_in_a_fresh_clone" in listed
    assert "test_wrong_page_fails" not in listed


def test_names_vary_through_imports_and_definitions(tmp_path: Path) -> None:
    (module := tmp_path / "test_example.py").write_text("""
from tests.support import campaign, polling
from tests.support.cluster.parameters import KILLS as ROUNDS
from tests.support.cluster.workload import Workload

def test_by_helper(): helper()
def helper(): return LIMIT
LIMIT = 2 * ROUNDS
def test_by_class(): Workload()
@parametrize("seed", campaign.seeds(1, 10))
def test_by_decorator(seed): ...
def test_fixed(): polling
""")
    tests = {name for name in varying.varying_names(module) if name.startswith("test_")}
    assert tests == {"test_by_helper", "test_by_class", "test_by_decorator"}


@pytest.mark.slow
@pytest.mark.parametrize("workers", ["-n0", "-n1"])
def test_a_campaign_has_timeouts(workers: str) -> None:
    test = f"{__file__}::{test_a_hanging_test_would_be_interrupted_repeatedly.__name__}"
    subprocess.run([sys.executable, "-m", "pytest", "--campaign", workers, test], cwd=ROOT, check=True)


def test_a_hanging_test_would_be_interrupted_repeatedly() -> None:
    remaining_s, interval_s = signal.getitimer(signal.ITIMER_REAL)
    assert 0 < remaining_s <= interval_s
