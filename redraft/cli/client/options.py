"""Options shared by several subcommands, and the flags of `redraft server` for its settings."""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any

import click

from redraft.base.address import Address, parse_address
from redraft.base.configuration.setting_types import Setting
from redraft.base.configuration.settings import COMMON_SETTINGS, settings_by_heading
from redraft.cli.client.credentials import login_options
from redraft.cli.client.own_node import choose_node
from redraft.cli.client.tls_options import has_tls_options, tls_options

_HELP_ALL = "redraft.help_all"


def _choose_address(context: click.Context, _option: click.Parameter, at: str) -> Address:
    is_given = context.get_parameter_source("address") is not click.core.ParameterSource.DEFAULT
    return parse_address(choose_node(context, at if is_given else None, tls=has_tls_options()) or at)


_address_option = click.option(
    "--at",
    "address",
    envvar="REDRAFT_AT",
    default="127.0.0.1:6379",
    show_default=True,
    callback=_choose_address,
    metavar="HOST:PORT",
    help="The client address of any node of the cluster, in place of redis-cli's -h and -p. In a "
    "container, the default is the container's node.",
)


def at_option(command: Any) -> Any:
    """Add --at and the login and TLS options to a click command."""
    return _address_option(login_options(tls_options(command)))


def timeout_option(default_s: float) -> Callable[[Any], Any]:
    return click.option(
        "--timeout",
        "timeout_s",
        default=default_s,
        show_default=True,
        metavar="SECONDS",
        help="How long to wait for an answer.",
    )


def wait_option(text: str) -> Callable[[Any], Any]:
    """Return the option `--wait/--no-wait` of a command whose effect takes time."""
    return click.option("--wait/--no-wait", default=True, help=f"Wait until {text} (default).")


stall_option = click.option(
    "--stall-timeout",
    "stall_s",
    default=600.0,
    show_default=True,
    metavar="SECONDS",
    help="Stop waiting if an unresponsive node blocks all progress for this long.",
)


def _show_all_help(context: click.Context, _option: click.Parameter, is_given: bool) -> None:
    if is_given and not context.resilient_parsing:
        context.meta[_HELP_ALL] = True
        click.echo(context.get_help())
        context.exit()


help_all_option = click.option(
    "--help-all",
    is_flag=True,
    is_eager=True,
    expose_value=False,
    callback=_show_all_help,
    help="Show all settings with their defaults, and exit.",
)


class SectionedCommand(click.Command):
    """A command whose help has a line for each common setting, or with `help_all_option` all settings."""

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write the help for the general options first, and then for each section of settings."""
        sections: dict[str, list[tuple[str, str]]] = {}
        for parameter in self.get_params(ctx):
            section, record = "Options", parameter.get_help_record(ctx)
            if isinstance(parameter, SettingOption):
                section, record = parameter.section, record if _HELP_ALL in ctx.meta else parameter.summary
            if record is not None and isinstance(parameter, click.Option):
                sections.setdefault(section, []).append(record)
        for section in sorted(sections, key="Options".__ne__):
            with formatter.section(section):
                formatter.write_dl(sections[section])


class SettingOption(click.Option):
    """The command-line flag for a setting.  The `Setting` parses the value, rather than click."""

    def __init__(self, setting: Setting, section: str = "", *, hidden: bool = False) -> None:
        shown = setting.show(setting.default)
        # Convert the setting's Markdown description to plain text.
        text = re.sub(r"\[([^]]+)\]\([^)]+\)", r"\1", setting.doc).replace("`", "")
        super().__init__(
            [setting.flag],
            metavar="|".join(setting.choices) or setting.kind.placeholder,
            help=text + (f"  [default: {shown}]" if shown not in ("", "0") else ""),
            hidden=hidden,
        )
        self.section = section
        line = COMMON_SETTINGS.get(setting.name, "").replace("`", "")
        value = "NAME" if setting.choices else setting.kind.placeholder
        self.summary = (f"{setting.flag} {value}", line) if line else None


def setting_flags() -> list[click.Parameter]:
    """Return a flag for each setting except secrets, which other users could read in the process list."""
    return [
        SettingOption(each, heading)
        for heading, settings in settings_by_heading().items()
        for each in settings
        if not each.secret
    ]
