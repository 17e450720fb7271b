"""Reads the console examples of a released manual from the Git history, and says which of them can't run."""

from __future__ import annotations

import functools
import re
import shlex
import textwrap
from collections.abc import Iterator
from dataclasses import dataclass

from tests.compatibility import release

SKIPPED = {
    "needs containers": r"^(docker|helm|kubectl) |^\S+/containers\.md$",
    "administers the machine": r"^(sudo|systemctl|useradd|chown|ln|cp) |^install .* -o |/etc/default/",
    "installs or builds": r"\b(pip|npm) (install|wheel) |-m venv |bin/activate$|^deploy/|SHA256SUMS",
    "is for contributors": r"^((\w+=\S+ )?pytest|ruff|mypy|python -m|redraft simulate|tests/|bash .ci/)",
    "needs another host": r"s3://|^export AWS_",
    "needs two releases": r"^redraft upgrade hold ",
    "needs a terminal": r"^redraft top |--duration 0",
    "has a placeholder": r"…|slots cancel 7|group (retry|skip) 1 6|--remove \w{12}|--to 2026-",
    "waits for an entry after a given time": r"XREAD BLOCK 0 .* \d{13}-",
}
"""The reasons to skip an example, each with a pattern for its command or its page."""
BLOCK = re.compile(r"(?ms)^ *```(\w*)\n(.*?)^ *```|^    ((?:redraft|redis-cli) [^\n]*)")
"""A fenced block, or an indented command as in the manual of 0.1."""


@dataclass(frozen=True)
class Example:
    """A command as a page has it, and the output that the page shows."""

    page: str
    command: str
    shown: str = ""

    @property
    def name(self) -> str:
        """The command on one line, without its comment."""
        return " ".join(re.sub(r"\\\n|\s# .*", " ", self.command).split())

    @property
    def skip_reason(self) -> str:
        for reason, pattern in SKIPPED.items():
            if re.search(pattern, self.name) or re.search(pattern, self.page):
                return reason
        return ""


@functools.cache
def examples_of(number: str) -> list[Example]:
    """Return the examples of a release's README and manual.  Raises NoHistoryError."""
    pages = release.pages(release.COMMITS[number])
    return [example for page, text in pages.items() for example in examples_in(page, text)]


def examples_in(page: str, text: str) -> Iterator[Example]:
    """Yield the examples of a page.  Saving a program that the page names is one too."""
    for language, indented, line in BLOCK.findall(text):
        block = textwrap.dedent(indented)
        if line:
            yield Example(page, line)
        elif language == "sh":
            yield from (Example(page, each) for each in re.split(r"\n(?=redraft )", block.strip()))
        elif saved := re.match(r"# (\w+\.py)\n", block):
            if f"$ python {saved[1]}" in text:
                yield Example(page, f"cat > {saved[1]} <<'END'\n{block}END")
        elif block.startswith("> "):
            for typed, shown in re.findall(r"(?m)^> (.*)\n(.*)", block):
                yield Example(page, shlex.join(["redis-cli", *shlex.split(typed)]), shown)
        else:
            for step in re.split(r"(?m)^\$ ", block)[1:]:
                command, shown = re.split(r"(?<!\\)\n", step, maxsplit=1)
                *installation, last = re.split(r"(?<=pip install \.) && ", command)
                yield from (Example(page, each) for each in installation)
                yield Example(page, last, shown.strip())
