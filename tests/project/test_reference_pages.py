"""docs/reference/limits.md and cli.md agree with the code."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path

import click

from redraft.base import apply_format, limits
from redraft.base.configuration.config_loader import OTHER_VARIABLES
from redraft.cli.client.options import at_option
from redraft.cli.main import COMMON_COMMANDS, commands
from redraft.search.model import limits as search_limits
from redraft.server.node_commands import migrate

REFERENCE = Path(__file__).resolve().parents[2] / "docs/reference"
LIMITS = (REFERENCE / "limits.md").read_text(encoding="utf-8")
CLI = (REFERENCE / "cli.md").read_text(encoding="utf-8")
UNITS = {"": 1, "KiB": limits.KIB, "MiB": limits.MIB, "GiB": limits.GIB, "s": 1000}


def test_limits_page_has_the_values_of_the_code() -> None:
    """Each row of a table of limits has a name, and the value of the constant with that name."""
    modules = (limits, apply_format, migrate, search_limits)
    constants = {name: value for module in modules for name, value in vars(module).items()}
    rows = re.findall(r"(?m)^\| (?!Limit \||---)[^|]+ \| ([^|]+) \| ([^|]+) \|$", LIMITS)
    assert rows
    for value, name in rows:
        number, _, unit = value.partition(" ")
        assert int(number.replace(",", "")) * UNITS[unit] == constants[name.strip("`")], name


def _usages(command: click.Command, path: str) -> Iterator[str]:
    """Yield each subcommand with its arguments, as the page writes them."""
    context = click.Context(command)
    if isinstance(command, click.Group):
        for name in command.list_commands(context):
            subcommand = command.get_command(context, name)
            assert subcommand is not None
            yield from _usages(subcommand, f"{path} {name}")
    else:
        _options, *arguments = command.collect_usage_pieces(context)
        yield " ".join([path, *arguments]).replace("ID|HOST:PORT", "NODE")


def test_cli_page_has_every_subcommand() -> None:
    """Each has one row with its arguments, and no row is left over."""
    assert sorted(re.findall(r"(?m)^\| `(redraft [^`]+)` \|", CLI)) == sorted(_usages(commands, "redraft"))


def test_cli_page_begins_with_the_common_commands() -> None:
    first_section = CLI.split("\n## ")[1]
    assert re.findall(r"(?m)^\| `redraft (\w+)", first_section) == list(COMMON_COMMANDS)


def test_cli_page_has_the_connection_options_and_variables() -> None:
    """The variables of settings are in configuration.md."""
    options = [option.opts[0] for option in at_option(click.Command("any")).params]
    assert [flag for flag in options if not re.search(rf"(?m)^\| `{flag}[ `]", CLI)] == []
    assert set(re.findall(r"REDRAFT_\w+", CLI)) == OTHER_VARIABLES
