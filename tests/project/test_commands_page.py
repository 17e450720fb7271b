"""docs/reference/commands.md is what the command table says today."""

from __future__ import annotations

import re
from pathlib import Path

from docs.reference.commands_page import commands_page
from redraft.commands.table.all_commands import COMMANDS, ROWS
from redraft.commands.table.unsupported import UNSUPPORTED, reason_for

PAGE = Path(__file__).resolve().parents[2] / "docs/reference/commands.md"


def test_commands_page_is_up_to_date() -> None:
    """`python -m docs.reference.commands_page > docs/reference/commands.md` has run since the last change."""
    assert PAGE.read_text(encoding="utf-8") == commands_page()


def test_commands_page_has_every_command() -> None:
    """Each command and subcommand has a row, except for HELP, which the page promises for all containers."""
    page = commands_page()
    for command in COMMANDS:
        names = {row.name for row in command.subcommands or (command,)}
        help_name = command.name + b"|help"
        assert help_name in names or not command.subcommands, command.name
        for name in names - {help_name}:
            assert "\n| `" + name.decode().replace("|", " ").upper() in page, name


def test_commands_page_links_to_all_differences() -> None:
    """After three general sections, the page of differences has one for each family of commands."""
    differences = PAGE.with_name("commands-differences.md").read_text(encoding="utf-8")
    families = re.findall(r"(?m)^## (.+)\n\nSee also the \[differences", commands_page())
    assert re.findall(r"(?m)^## (.+)$", differences)[3:] == families


def test_unsupported_commands_are_listed_once_and_not_in_the_table() -> None:
    """Each missing command has one reason, and no reason covers a command that exists, even by its prefix."""
    names = [name for names, _ in UNSUPPORTED for name in names.split()]
    assert len(set(names)) == len(names)
    assert not [name for name in ROWS if reason_for(name)], "remove these from table/unsupported.py"
