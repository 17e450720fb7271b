"""Spin searches all states of the models in `models/`, and finds each bug that they can switch on."""

from __future__ import annotations

import re
import shutil
import subprocess
from pathlib import Path

import pytest

from tests.rules import checks, delegation_rules, transaction_rules

MODELS = Path(__file__).parent / "models"


@checks(delegation_rules.RECALLED_JOBS_NEVER_COMMIT)
@checks(delegation_rules.RECALL_WAITS_FOR_DECISION)
@checks(transaction_rules.BRANCH_SKIPPED_EVERYWHERE)
@checks(transaction_rules.NO_RETRY_AFTER_LOST_VOTE)
@checks(transaction_rules.WRITE_ABORTED_BY_OWN_GROUPS)
@checks(transaction_rules.WRITE_WAITS_FOR_PREDECESSORS)
@checks(transaction_rules.TALLIES_ADD_UP)
@checks(transaction_rules.FORGET_AFTER_COMPLETE_TALLY)
@checks(transaction_rules.EARLY_ANSWER_NEEDS_ALL_VOTES)
@checks(transaction_rules.LATE_VOTE_SPARES_LATER_WRITES)
@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "optimization"), [("commit.pml", "-O1"), ("recall.pml", "-O0"), ("leases.pml", "-O0")]
)
def test_model_is_correct_only_with_all_its_rules(name, optimization, tmp_path):
    def run(*command, env=None):
        return subprocess.check_output(command, cwd=tmp_path, env=env, text=True)

    spin = shutil.which("spin") or pytest.skip("no spin")
    source = Path(shutil.copy(MODELS / name, tmp_path)).read_text(encoding="utf-8")
    run(spin, "-a", name)
    run("cc", optimization, "-w", "-DSAFETY", "-DNOREDUCE", "-o", "pan", "pan.c")
    report = run("./pan", "-n", "-w20", env={})
    assert "errors: 0" in report
    assert not re.search("Search not completed|depth too small", report)
    bugs = re.findall(r"#define (\w+) \(bug == (\d+)\) /\* (\w+) \*/", source)
    assert len(bugs) == source.count("bug ==") > 0
    for bug, number, check in bugs:
        assert f"assertion violated {check} " in run("./pan", "-n", "-w20", env={"BUG": number}), bug
