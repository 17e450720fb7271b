"""The script of CI runs the stages that it is given, and fails if a step of one fails."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

import pytest
import yaml

ROOT = Path(__file__).resolve().parents[2]
SCRIPT = (ROOT / ".ci/run").read_text(encoding="utf-8")
STAGES = sorted(re.findall(r"(?m)^stage_(\w+)\(\)", SCRIPT))
DEFAULT_STAGES = [name for name in STAGES if name not in {"branches", "libraries", "spread"}]


def run(folder: Path, *arguments: str, **steps: str) -> tuple[int, list[str]]:
    """Run a copy that installs nothing and has other steps.  Return its status and the completed stages."""
    stubs = [f"{name}() {{ :; }}" for name in re.findall(r"(?m)^(need_\w+)\(\)", SCRIPT)]
    stubs += [f"stage_{name}() {{ {steps.get(name, ':')}; echo completed {name}; }}" for name in STAGES]
    stubs.append(f"pytest() {{ {steps.get('pytest', ':')}; }}")
    start = SCRIPT.index('\nif [ "${1:-}" = --campaign ]')
    copy = folder / ".ci/run"
    copy.parent.mkdir(exist_ok=True)
    copy.write_text("\n".join([SCRIPT[:start], *stubs, SCRIPT[start:]]), encoding="utf-8")
    command = ["env", "--default-signal=INT", "bash", copy, *arguments]
    result = subprocess.run(command, stdout=subprocess.PIPE, text=True, check=False)
    return result.returncode, sorted(re.findall(r"(?m)^completed (\w+)$", result.stdout))


def test_all_stages_are_listed_and_all_but_the_long_ones_run_by_default(tmp_path: Path) -> None:
    listed = subprocess.check_output(["bash", ROOT / ".ci/run", "--list"], text=True)
    assert sorted(line.split()[0] for line in listed.splitlines()) == STAGES
    assert run(tmp_path) == (0, DEFAULT_STAGES)


def test_the_workflow_has_a_job_for_each_stage() -> None:
    workflow = yaml.safe_load((ROOT / ".github/workflows/ci.yml").read_text(encoding="utf-8"))
    assert sorted(workflow["jobs"]["ci"]["strategy"]["matrix"]["stage"]) == STAGES


def test_only_the_named_stages_run(tmp_path: Path) -> None:
    assert run(tmp_path, "lint", "spread") == (0, ["lint", "spread"])
    assert run(tmp_path, "lint", "imgae") == (2, [])


def test_a_campaign_runs_instead_of_the_stages(tmp_path: Path) -> None:
    assert run(tmp_path, "--campaign", "--part", "nodes", pytest='echo "$*" >called') == (0, [])
    assert (tmp_path / "called").read_text().endswith(" --campaign --part nodes\n")
    assert run(tmp_path, "--campaign", pytest="false") == (1, [])


@pytest.mark.parametrize("stage", ["tests", "image", "drills"])
@pytest.mark.parametrize("step", ["false", "together env true false", "once build/tool 1 false"])
@pytest.mark.slow
def test_a_failed_step_ends_its_stage_and_fails_the_run(tmp_path: Path, stage: str, step: str) -> None:
    assert run(tmp_path, **{stage: step}) == (1, [name for name in DEFAULT_STAGES if name != stage])


def test_a_tool_is_installed_again_only_for_another_version(tmp_path: Path) -> None:
    for version in (1, 1, 2):
        run(tmp_path, "lint", lint=f"once build/tool {version} sh -c 'echo {version} >>installed'")
    assert (tmp_path / "installed").read_text().split() == ["1", "2"]


def test_stages_can_be_interrupted(tmp_path: Path) -> None:
    """Tests send SIGINT to their processes, which a background job of Bash would ignore."""
    check = f"{sys.executable} -c 'from signal import *; assert getsignal(SIGINT) != SIG_IGN'"
    assert run(tmp_path, "tests", "lint", tests=check, lint=check) == (0, ["lint", "tests"])
