"""docs/reference/configuration.md is what the settings say today."""

from __future__ import annotations

from pathlib import Path

from docs.reference.configuration_page import configuration_page
from redraft.base.configuration.settings import SETTINGS

PAGE = Path(__file__).resolve().parents[2] / "docs/reference/configuration.md"


def test_configuration_page_is_up_to_date() -> None:
    """The page is what `python -m docs.reference.configuration_page` prints."""
    assert PAGE.read_text(encoding="utf-8") == configuration_page()


def test_configuration_page_has_every_setting() -> None:
    """Each setting has a row."""
    page = configuration_page()
    assert [each.name for each in SETTINGS if f"\n| `{each.name}` |" not in page] == []
