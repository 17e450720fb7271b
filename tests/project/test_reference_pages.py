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


def test_limits_on_other_pages_have_the_values_of_the_code() -> None:
    words = {3: "three", 4: "a quarter", 10: "ten"}
    outboxes = apply_format.OUTBOX_BYTES_MIN >> 20, apply_format.OUTBOXES_BYTES_MAX >> 20
    statements = {
        "reference/change-streams.md": [
            "between {} MiB and {} MiB".format(*outboxes),
            f"arrive together | {apply_format.CAPTURED_BYTES_MAX >> 20} MiB",
            f"{words[limits.CHANGE_STREAMS_MEMORY_DIVISOR]} of `maxmemory`",
        ],
        "reference/clients.md": [f"For {words[limits.NEW_MASTER_MS / 60_000]} minutes after a new master"],
        "internals/change-streams.md": [f"at most {apply_format.TRIMMED_CHANGES_MAX:,} entries"],
        "internals/search.md": [
            f"runs {search_limits.SELECTIONS_MAX} queries at once",
            f"{search_limits.SLOW_SELECTIONS_MAX} long-running ones",
        ],
        "internals/topology.md": [f"master is {words[limits.NEW_MASTER_STRICT_MS / 1000]} seconds old"],
        "internals/transactions.md": [
            f"after {apply_format.BATCH_STEPS:,} steps",
            f"at most {limits.SCAN_DELETED_MAX:,} deleted keys",
        ],
    }
    for page, expected in statements.items():
        text = (REFERENCE.parent / page).read_text(encoding="utf-8")
        assert [each for each in expected if each not in text] == [], page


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
