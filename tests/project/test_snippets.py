"""The settings and the code that pages show are valid as they stand."""

from __future__ import annotations

import ast
import json
import re
import textwrap
import tomllib
from collections.abc import Iterator
from pathlib import Path

import pytest
import yaml

from redraft.base.configuration.config_loader import settings_in_file
from redraft.base.configuration.settings import SETTING_BY_NAME
from redraft.base.errors import ConfigError

ROOT = Path(__file__).resolve().parents[2]
PAGES = sorted([*ROOT.glob("*.md"), *(ROOT / "docs").rglob("*.md")])


def snippets_in(text: str) -> Iterator[tuple[str, str]]:
    """Yield the language and the text of each fenced block, and of each setting in a sentence."""
    for language, block in re.findall(r"(?ms)^ *```(\w*)\n(.*?)^ *```", text):
        yield language, textwrap.dedent(block)
    for line, name in re.findall(r"`(([\w-]+) = [^`\n]+)`", text):
        if name.replace("-", "_") in SETTING_BY_NAME:
            yield "toml", line


def check(language: str, text: str, directory: Path) -> None:
    if language == "toml":
        tomllib.loads(text)
        (directory / "redraft.toml").write_text(text, encoding="utf-8")
        for name, value in settings_in_file(directory / "redraft.toml").items():
            SETTING_BY_NAME[name].read(value)
    elif language in ("py", "python"):
        ast.parse(text)
    elif language == "json":
        json.loads(text)
    elif language == "yaml":
        list(yaml.safe_load_all(text))


def test_snippets_are_valid(tmp_path: Path) -> None:
    languages = set()
    for page in PAGES:
        for language, text in snippets_in(page.read_text(encoding="utf-8")):
            print(f"{page}:\n{text}")  # The last one that is shown has failed.
            check(language, text, tmp_path)
            languages.add(language)
    assert languages >= {"toml", "python", "json", "yaml"}


@pytest.mark.parametrize(
    "text",
    [
        "Set `ordered_pipelines = yes`.",
        'Set `engine = "disk"`.',
        "```toml\nno_such_setting = 1\n```",
        "```python\nif x\n```",
    ],
)
def test_invalid_snippets_are_noticed(text: str, tmp_path: Path) -> None:
    [snippet] = snippets_in(text)
    with pytest.raises((ConfigError, SyntaxError, tomllib.TOMLDecodeError)):
        check(*snippet, tmp_path)
