"""The `redraft` command: its subcommands, and how their errors are shown.

An error from `redraft.base.errors` is shown as one sentence, with the exit code of its class: 0 for a node
that was removed from its cluster, else 1.  Click reports wrong usage, with exit code 2.  Any other exception
is a bug and keeps its traceback.
"""

from __future__ import annotations

import gc
import os
import signal
import sys
from collections.abc import Mapping
from pkgutil import resolve_name
from typing import NoReturn, TextIO

import click

from redraft import __version__
from redraft.base.container import service_variables
from redraft.base.errors import PRIVATE_KEY, ExtensionError, reason_of
from redraft.cli.client.program import program, runnable

INTERRUPTED = 130  # This is the exit code that shells use for Ctrl-C.

SUBCOMMANDS = {
    "backup": ("data.backup:backup", "Back up a running cluster, or list and verify backups."),
    "controller": ("admin.controller:controller", "Show what the controller does."),
    "debug": ("admin.debug:debug", "Collect diagnostics for a bug report in a ZIP file."),
    "defrag": ("admin.defrag:defrag", "Shrink the files of a running node that uses the btree engine."),
    "digest": ("admin.digest:digest", "Compare the replicas of each group."),
    "export": ("data.export:export_command", "Write all keys and functions to an RDB file."),
    "group": ("admin.group:group", "List, create, split, merge, drop or move groups."),
    "import": (
        "data.import_command:import_command",
        "Import data from a running Redis or Valkey, or from its files.",
    ),
    "local": ("serve.local:local", "Run a whole cluster on this machine, in the foreground."),
    "node": ("admin.node:node", "List, drain or remove the nodes of a cluster."),
    "ping": ("admin.ping:ping", "Check whether a node is ready to serve, or safe to stop."),
    "pod": ("pod.command:pod", "Run a server as a pod of a Kubernetes StatefulSet."),
    "purge": (
        "admin.rebuild:purge",
        "Delete the files of earlier nodes that were set aside in a data directory.",
    ),
    "rebuild": ("admin.rebuild:rebuild", "Prepare a node with corrupt files to rejoin the cluster."),
    "recover": (
        "admin.recover:recover_command",
        "Turn one node into a new cluster after a permanent loss of quorum.",
    ),
    "restore": ("data.backup:restore_command", "Restore a backup into a new cluster."),
    "server": ("serve.server:server", "Run a node in the foreground, or several with --processes."),
    "simulate": ("simulate:simulate", "Test simulated clusters with injected faults."),
    "slots": ("admin.slots:slots", "Spread the data over all nodes, or move slots between groups."),
    "standby": ("data.standby:standby", "Keep a standby cluster up to date, and promote it."),
    "status": ("admin.status:status", "Show the machines, nodes and groups of a cluster."),
    "top": ("admin.top:top", "Watch a cluster live."),
    "upgrade": ("admin.upgrade:upgrade", "Hold or finish the switch to a new release."),
    "verify": ("data.verify:verify", "Check that a running cluster loses no writes while you break things."),
    "version": ("version:version", "Show the versions of redraft and its environment."),
    "watch": ("data.watch:watch", "Print the changes of keys with a prefix, as JSON lines."),
}
"""Maps each subcommand's name to its import path below `redraft.cli` and its line in `redraft --help`."""
COMMON_COMMANDS = ("local", "server", "status", "top", "ping", "node", "slots", "backup", "restore", "import")
_USE_AT = "Instead of redis-cli's -h, -p and -u, commands that connect to a node take --at HOST:PORT."
_USE_ASKPASS = "Other users could read a password here: use --askpass, --password-file or REDRAFT_PASSWORD."
_USE_IMPORT = "A node doesn't load Redis's files: start it, and copy their data with `redraft import`."
_FLAG_HINTS = {
    "-h": _USE_AT,
    "-p": _USE_AT,
    "--port": _USE_AT,
    "-u": _USE_AT,
    "-a": _USE_ASKPASS,
    "--pass": _USE_ASKPASS,
    "--requirepass": "Other users could read a password here: use --requirepass-file or REDRAFT_REQUIREPASS.",
    "--appendonly": "Leave it out: redraft always logs and syncs every write.",
    "--dbfilename": _USE_IMPORT,
    "--appenddirname": _USE_IMPORT,
    "--appendfilename": _USE_IMPORT,
    "--daemonize": "redraft stays in the foreground: end the line with &, or use a service manager.",
    "--bind": "Only `redraft server` takes --bind. `redraft local` listens on 127.0.0.1.",
}
"""Maps flags of Redis's programs to the advice for a command that lacks them."""


class _LazyGroup(click.Group):
    """A click group that imports a subcommand only to run it, because importing them all takes a second."""

    def get_command(self, _ctx: click.Context, name: str) -> click.Command | None:
        return _import_command(name) if name in SUBCOMMANDS else None

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        others = tuple(name for name in self.list_commands(ctx) if name not in COMMON_COMMANDS)
        for heading, names in (("Common commands", COMMON_COMMANDS), ("Other commands", others)):
            with formatter.section(heading):
                formatter.write_dl([(name, SUBCOMMANDS[name][1]) for name in names])


def _import_command(name: str) -> click.Command:
    command: click.Command = resolve_name(f"redraft.cli.{SUBCOMMANDS[name][0]}")
    return command


@click.group(
    cls=_LazyGroup,
    commands=[click.Command(name) for name in SUBCOMMANDS],  # Click lists and suggests the names of these.
    context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 110},
)
@click.version_option(__version__, message="redraft %(version)s")
def commands() -> None:
    """A distributed Redis-protocol server: sharded, replicated with Raft, linearizable.

    \b
    redraft local       start a three-node cluster on this machine
    redis-cli -p 6379   connect to it
    """


def main() -> NoReturn:
    if os.getpid() == 1:  # A container's PID 1 receives only the signals for which it has a handler.
        signal.signal(signal.SIGTERM, lambda number, _frame: os._exit(128 + number))
    # Remove the variables that Kubernetes sets for Services, because click options read the environment too.
    for name in service_variables(os.environ):
        del os.environ[name]
    # A node uses one core, but numpy's BLAS would start a thread for each when search loads it.
    os.environ.update(OPENBLAS_NUM_THREADS="1", MKL_NUM_THREADS="1", OMP_NUM_THREADS="1")
    arguments = with_implied_server(sys.argv[1:], os.environ)
    if arguments[:1] == ["server"]:  # Defer SIGHUP until the starting node is able to reload.
        signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGHUP])
    for stream in (sys.stdout, sys.stderr):
        stream.reconfigure(errors="replace")  # type: ignore[union-attr]  # a console is a TextIOWrapper
    if arguments and arguments[0] in SUBCOMMANDS:
        _preload(arguments[0])
    sys.exit(run(arguments))


def with_implied_server(arguments: list[str], environ: Mapping[str, str]) -> list[str]:
    """In the container image, prepend `server` to arguments that start with a flag or a config file."""
    first = arguments[0] if arguments and "REDRAFT_CONTAINER" in environ else ""
    is_flag = first.startswith("-") and first not in ("-h", "--help", "--version")
    return ["server", *arguments] if is_flag or first.endswith((".toml", ".conf")) else arguments


def _preload(name: str) -> None:
    """Import a subcommand, and hide its modules from the garbage collector.

    Modules live as long as the process.  Traversing them during import, at node startup and at exit would
    take a third of the time and free almost nothing.
    """
    gc.disable()
    try:
        _import_command(name)
    except KeyboardInterrupt:
        sys.exit(INTERRUPTED)
    except ExtensionError as error:
        _complain(str(error), sys.stderr)
        sys.exit(error.exit_code)
    gc.freeze()
    gc.enable()


def run(arguments: list[str]) -> int:
    try:
        code = commands.main(
            arguments, prog_name=program(), complete_var="_REDRAFT_COMPLETE", standalone_mode=False
        )
    except click.exceptions.Abort:
        return INTERRUPTED
    except click.ClickException as error:
        if isinstance(error, click.NoSuchOption) and (hint := _FLAG_HINTS.get(error.option_name)):
            error = click.UsageError(f"{error.message} {hint}", error.ctx)
        error.message = _shown(error.message)  # type: ignore[misc]  # for `show`
        error.show()
        return error.exit_code
    except KeyboardInterrupt:
        return INTERRUPTED
    except BaseException as error:
        reason = reason_of(error)
        if reason is None:
            raise
        _complain(_shown(str(reason)), sys.stderr)
        return reason.exit_code
    return code if isinstance(code, int) else 0


def _shown(message: str) -> str:
    return runnable(PRIVATE_KEY.sub("[private key]", message))


def _complain(sentence: str, stream: TextIO) -> None:
    click.echo(click.style("redraft: ", fg="red", bold=True) + sentence, file=stream)
