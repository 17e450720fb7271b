"""`redraft server`: runs one node in the foreground, or several under a supervisor.

This module handles process-wide concerns: signals, the open file limit, logging and the exit code.
`redraft.cli.serve.wiring` builds the node.
"""

from __future__ import annotations

import logging
import os
import signal
import sys
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any

import click
import trio

from redraft import __version__
from redraft.base.configuration.config import Config
from redraft.base.configuration.config_loader import load_config, read_settings, unknown_variables
from redraft.base.configuration.settings import SETTING_BY_NAME
from redraft.base.errors import ConfigError, DirectoryError, RemovedError, reason_of
from redraft.base.limits import PORT_MAX
from redraft.cli.client.local_path import LocalPath
from redraft.cli.client.options import SectionedCommand, help_all_option, setting_flags
from redraft.cli.serve.free_ports import describe_ports, with_free_ports
from redraft.cli.serve.kept_settings import (
    check_conversion,
    check_left_out,
    check_redis_data,
    stored_engine,
    stored_recipients,
)
from redraft.cli.serve.lifetimes import background_tasks, until_stdin_closes
from redraft.cli.serve.local_directory import SHAPE_FILE
from redraft.cli.serve.logs import reopen_log_file, start_logging
from redraft.cli.serve.port_checks import check_ports
from redraft.cli.serve.rejoining import RetiredError
from redraft.cli.serve.supervision import FAILED, REMOVED, RETIRED, SIGNALLED, Supervision
from redraft.cli.serve.supervisor import supervise
from redraft.cli.serve.wiring import serve
from redraft.node.allocator import limit_arenas
from redraft.node.startup.data_directory import address_of, check_readable, other_owner
from redraft.node.startup.machine_directory import check_alone
from redraft.node.transport.security import Security
from redraft.server.ports import open_files
from redraft.storage.archive.encryption import Keys
from redraft.storage.archive.locations import location_of

_Watch = Callable[[trio.Event], Awaitable[None]]
"""An async function that sets the given event when the parent process requests a stop or exits."""
_Serving = Callable[[], None]
"""A callback that runs once, when clients can connect."""

log = logging.getLogger("redraft.server")


@click.command(cls=SectionedCommand, params=setting_flags())
@click.option(
    "--config",
    "config_file",
    type=LocalPath(dir_okay=False),
    metavar="FILE",
    help="A TOML file or a redis.conf. REDRAFT_* variables and flags override it.",
)
@click.option("--bind", metavar="HOST", help="Replaces the host of --listen.")
@click.option(
    "-p",
    "--port",
    type=click.IntRange(0, PORT_MAX),
    metavar="PORT",
    help="Replaces the port of --listen. With 0 the node chooses free ports, and prints them as JSON.",
)
@click.option("--stop-with-stdin", is_flag=True, hidden=True, help="Stop when standard input closes.")
@click.option("--process", type=int, hidden=True, help="Run as this process of a supervisor.")
@help_all_option
@click.argument("file", required=False, type=LocalPath(dir_okay=False))
def server(
    file: Path | None,
    config_file: Path | None,
    bind: str | None,
    port: int | None,
    stop_with_stdin: bool,
    process: int | None,
    **flags: str | None,
) -> int:
    """Run a node in the foreground, or several with --processes. Stop it with SIGTERM or Ctrl-C.

    Settings come from FILE (TOML or a redis.conf), environment variables (REDRAFT_LISTEN for --listen) and
    flags. Variables override the file, and flags override both. Without --cluster or --join, the node forms
    a one-node cluster. SIGHUP reopens the log file and reloads certificates, TLS settings and cluster
    secrets.

    \b
    redraft server --listen 10.0.0.1:6379 --cluster 10.0.0.1:6379,10.0.0.2:6379,10.0.0.3:6379 \\
        --dir /var/lib/redraft --cluster-secret-file /etc/redraft/secret
    """
    if file and config_file:
        raise click.UsageError("Specify only one configuration file: FILE or --config.")
    if process is not None:
        return _run_supervised(Supervision(process))
    named = read_settings(flags, file=file or config_file, environ=os.environ, bind=bind, port=port)
    config, flags, serving = _configure(named, flags)
    load = partial(load_config, flags, file=file or config_file, environ=os.environ)
    limit_arenas(on_disk=config.engine != "hash")
    start_logging(config)
    for note in (*config.notes, *config.cap_warnings):
        log.warning("%s", note)
    try:
        check_readable(config.dir, config.dir)
        if os.path.exists(config.dir / SHAPE_FILE):
            raise DirectoryError(
                f"{config.dir} is a directory of `redraft local`: use that command, or choose another --dir."
            )
        check_redis_data(config)
        _check_archive(config)
        check_left_out(config, named)
        if not config.processes:
            check_alone(config.dir)
        check_conversion(config)
        if config.processes:
            Security(config)  # Report invalid certificates once here, rather than from every process.
            with _running():
                return supervise(config, flags, stop_with_stdin=stop_with_stdin, serving=serving)
        check_ports([config], "choose another address with --listen")
        with _running():
            trio.run(_run, config, load, _stop_with_stdin if stop_with_stdin else None, None, serving)
    except Exception as error:
        reason, is_json = reason_of(error), config.log_format == "json"
        if config.logfile or is_json:
            log.error("%s", reason or "the node is exiting after an internal error", exc_info=reason is None)
        if is_json and not config.logfile:  # Standard error must contain only JSON.
            raise click.exceptions.Exit(reason.exit_code if reason else 1) from None
        raise
    return 0


def _configure(
    named: dict[str, Any], flags: dict[str, str | None]
) -> tuple[Config, dict[str, str | None], _Serving]:
    """Return the configuration, flags that reproduce its ports, and a callback for when they are open.

    Automatically chosen ports stay reserved until the command ends.
    """
    path, listen, settings = named.get("dir", SETTING_BY_NAME["dir"].default), named["listen"], named.copy()
    if "engine" not in named:
        with suppress(DirectoryError):  # Opening the directory reports this, once the log is set up.
            settings["engine"] = stored_engine(path)
    if named.get("archive_dir") and "archive_recipients" not in named and (keys := stored_recipients(path)):
        settings["archive_recipients"] = tuple(keys.split())
        flags = flags | {"archive_recipients": keys}
    if listen.port:
        return Config(**settings), flags | {"listen": str(listen)}, lambda: None
    config = click.get_current_context().with_resource(with_free_ports(settings, address_of(path)))
    names = ("listen", "advertise", "previous_address")
    chosen = {name: SETTING_BY_NAME[name].show(getattr(config, name)) for name in names}
    return config, flags | chosen, partial(_print_ports, config)


def _check_archive(config: Config) -> None:
    """Reject an invalid URL or encryption key before it can appear in any output.

    The object store is not contacted, because it may be down.
    """
    try:
        location_of(str(config.archive_dir or ""))
        Keys(config.archive_recipients)
    except ConfigError as error:
        raise ConfigError(f"Check archive_dir and archive_recipients. {error}") from None
    try:
        for place in (config.restore_from or "", *config.restore_archive, *config.restore_parents):
            location_of(str(place))
    except ConfigError as error:
        raise ConfigError(f"Check the restore settings. {error}") from None


def _print_ports(config: Config) -> None:
    with suppress(OSError):  # The reader may be gone, and the ports are in the log anyway.
        os.write(sys.stdout.fileno(), f"{describe_ports(config)}\n".encode())


def _run_supervised(supervision: Supervision) -> int:
    """Run a node under a supervisor, and report the reason for its exit to the log and the supervisor."""
    load = partial(supervision.load, os.environ)
    try:
        config = load()
        limit_arenas(on_disk=config.engine != "hash")
        start_logging(config)
    except ConfigError as error:
        supervision.say(FAILED, str(error))
        return error.exit_code
    try:
        with _running():
            trio.run(_run, config, load, supervision.obey, supervision, lambda: None)
    except Exception as error:
        reason = reason_of(error)
        if isinstance(reason, RetiredError):
            supervision.say(RETIRED)
            return reason.exit_code
        if isinstance(reason, RemovedError):
            log.info("this process was removed from the cluster")
            supervision.say(REMOVED)
            return reason.exit_code
        log.error("%s", reason or "the node is exiting after an internal error", exc_info=reason is None)
        supervision.say(FAILED, str(reason or ""))
        return 1
    return 0


@contextmanager
def _running() -> Iterator[None]:
    """Keep SIGHUP from killing the process, and log a message after a clean shutdown."""
    # SIG_IGN would discard a pending SIGHUP that `main` has blocked.
    signal.signal(signal.SIGHUP, lambda *_: None)
    try:
        yield
    finally:
        signal.signal(signal.SIGHUP, signal.SIG_IGN)
    log.info("stopped")


def _log_start(config: Config) -> None:
    if config.process:  # Only process 0 logs the full startup information.
        log.info("node %s, pid %d, data directory %s", config.own_address.client, os.getpid(), config.dir)
        return
    names = ", ".join(each.client for each in config.cluster)
    log.info("redraft %s, pid %d, data directory %s", __version__, os.getpid(), config.dir.absolute())
    if config.join:
        log.info("node %s, join address %s", config.own_address.client, config.join.client)
    else:
        log.info("node %s, initial cluster %s", config.own_address.client, names)
    for name in unknown_variables(os.environ):
        log.warning("ignoring the environment variable %s: there is no such setting", name)
    if owner := other_owner(config.dir):
        log.warning(
            "%s belongs to the user %s, who won't be able to use the files that root writes",
            config.dir,
            owner,
        )
    if not config.cluster_secret and config.listen.is_loopback:
        log.warning("no cluster secret is set: the node can be reached from this machine only")


def _with_possible_clients(config: Config) -> Config:
    """Raise the open file limit, and reduce `maxclients` to fit it, as Redis does."""
    open_files.raise_limit()
    possible = open_files.clients_max() * max(1, config.processes)
    if config.maxclients <= possible:
        return config
    log.warning(
        "maxclients is reduced from %d to %d, because the open file limit is %d: raise it with ulimit -n",
        config.maxclients,
        possible,
        open_files.limit(),
    )
    return config.changed(maxclients=possible)


async def _run(
    config: Config,
    load: Callable[[], Config],
    watch: _Watch | None,
    supervision: Supervision | None,
    serving: _Serving,
) -> None:
    security = Security(config)
    stop = trio.Event()
    async with background_tasks() as nursery:
        await nursery.start(_stop_on_signal, stop, supervision)
        _log_start(config)
        await nursery.start(_reload_on_signal, security, load)
        nursery.start_soon(security.follow_files)
        if watch is not None:
            nursery.start_soon(watch, stop)
        await serve(_with_possible_clients(config), stop, security, supervision, serving)


async def _stop_on_signal(
    stop: trio.Event, supervision: Supervision | None, task_status: trio.TaskStatus[None]
) -> None:
    """Stop cleanly on the first signal, and immediately on the second.

    A service manager may signal both a supervisor and its children, so the supervisor's stop order doesn't
    count as a first signal.
    """
    is_first = supervision is not None
    with trio.open_signal_receiver(signal.SIGINT, signal.SIGTERM) as signals:
        task_status.started()
        async for number in signals:
            if stop.is_set() and not is_first:
                log.warning("second signal: stopping immediately")
                logging.shutdown()
                os._exit(128 + number)
            is_first = False
            log.info("%s: stopping", signal.Signals(number).name)
            if supervision is not None:
                supervision.say(SIGNALLED)
            stop.set()


async def _reload_on_signal(
    security: Security, load: Callable[[], Config], task_status: trio.TaskStatus[None]
) -> None:
    with trio.open_signal_receiver(signal.SIGHUP) as signals:
        signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGHUP])
        task_status.started()
        async for _number in signals:
            reopen_log_file()
            try:  # Load in a thread, because the secret's file may be a pipe that no longer has a writer.
                security.reload(await trio.to_thread.run_sync(load, abandon_on_cancel=True))
            # RuntimeError means that no thread could be started.
            except (ConfigError, RuntimeError) as error:
                log.warning("SIGHUP: reload failed: %s", error)
            else:
                log.info("SIGHUP: reloaded certificates, TLS settings and cluster secrets")


async def _stop_with_stdin(stop: trio.Event) -> None:
    """Stop when standard input closes, which means that the process that started this node has ended."""
    await until_stdin_closes()
    if not stop.is_set():
        log.warning("the process that started this node has exited: stopping")
        stop.set()
