"""The `redraft` command: its subcommands, and how their errors are shown.

An error from `redraft.base.errors` is shown as one sentence, with the exit code of its class: 0 for a node
that was removed from its cluster, else 1.  Click reports wrong usage, with exit code 2.  Any other exception
is a bug and keeps its traceback.
"""

from __future__ import annotations

import sys
from typing import NoReturn, TextIO

import click

from redraft import __version__
from redraft.base.errors import RedraftError
from redraft.cli.backup import backup, restore_command
from redraft.cli.controller import controller
from redraft.cli.digest import digest
from redraft.cli.group import group
from redraft.cli.local import local
from redraft.cli.node import node
from redraft.cli.ping import ping
from redraft.cli.rebuild import rebuild
from redraft.cli.recover import recover_command
from redraft.cli.server import server
from redraft.cli.simulate import simulate
from redraft.cli.slots import slots
from redraft.cli.status import status
from redraft.cli.version import version

INTERRUPTED = 130  # the exit code that shells use for Ctrl-C


@click.group(context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 110})
@click.version_option(__version__, message="redraft %(version)s")
def commands() -> None:
    """A distributed Redis-protocol server: sharded, replicated with Raft, linearizable.

    \b
    redraft local       start a three-node cluster on this machine
    redis-cli -p 6379   connect to it
    """


for command in (
    local,
    server,
    status,
    digest,
    backup,
    restore_command,
    node,
    group,
    slots,
    controller,
    rebuild,
    recover_command,
    ping,
    simulate,
    version,
):
    commands.add_command(command)


def main() -> NoReturn:
    """Run the command line; never returns."""
    for stream in (sys.stdout, sys.stderr):
        stream.reconfigure(errors="replace")  # type: ignore[union-attr]  # a console is a TextIOWrapper
    sys.exit(run(sys.argv[1:]))


def run(arguments: list[str]) -> int:
    """Run one command line and return its exit code."""
    try:
        code = commands.main(arguments, prog_name="redraft", standalone_mode=False)
    except click.exceptions.Abort:
        return INTERRUPTED
    except click.ClickException as error:
        error.show()
        return error.exit_code
    except KeyboardInterrupt:
        return INTERRUPTED
    except BaseException as error:
        reason = reason_of(error)
        if reason is None:
            raise
        _complain(str(reason), sys.stderr)
        return reason.exit_code
    return code if isinstance(code, int) else 0


def reason_of(error: BaseException) -> RedraftError | None:
    """Return the error for an operator; None if a bug is among the errors, which Trio may have grouped."""
    if isinstance(error, BaseExceptionGroup):
        reasons = [reason_of(part) for part in error.exceptions]
        return None if None in reasons else reasons[0]
    return error if isinstance(error, RedraftError) else None


def _complain(sentence: str, stream: TextIO) -> None:
    click.echo(click.style("redraft: ", fg="red", bold=True) + sentence, file=stream)
