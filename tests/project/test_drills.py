"""CI runs every drill that the manual describes."""

from __future__ import annotations

import re

from tests.drills import SHORT_FORMS
from tests.support.cluster.harness import ROOT


def test_each_documented_drill_has_a_short_form() -> None:
    page = (ROOT / "docs/internals/testing.md").read_text(encoding="utf-8")
    section = page.partition("\n## Drills\n")[2].partition("\n## ")[0]
    assert re.findall(r"^- \*\*`([\w.]+)", section, re.MULTILINE) == list(SHORT_FORMS)
