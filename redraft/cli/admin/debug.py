"""`redraft debug`: packs the state of all nodes into a ZIP file for a maintainer.

The file never contains keys, values, scripts, channels, user or client names, passwords or secrets.  Replies
that might contain such data are reduced to fields that are known to be safe.
"""

from __future__ import annotations

import json
import os
import platform
import re
import shutil
import zipfile
from collections.abc import Callable
from contextlib import suppress
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import Any, Final

import click
import trio

from redraft import __version__
from redraft.base.address import Address
from redraft.base.configuration.settings import SETTINGS
from redraft.base.errors import DirectoryError, RedraftError
from redraft.cli.client.credentials import share_local_login
from redraft.cli.client.local_path import LocalPath
from redraft.cli.client.node_client import NoAnswerError, send_command
from redraft.cli.client.options import at_option, timeout_option
from redraft.cli.client.status_report import CONCURRENT_QUERIES_MAX, address_of, fetch_report
from redraft.cli.client.tls_options import uses_tls
from redraft.node.startup.directory_layout import IDENTITY, PEERS, SEMANTICS
from redraft.node.startup.machine_directory import process_directories

SLOW_COMMANDS_MAX: Final = 1024
FULL_STATUS_NODES_MAX: Final = 64
"""In clusters of more than this many nodes, only the first node contacted reports on the whole cluster.

The other nodes report only their own replicas.
"""
_OTHER_ERRORS: Final = re.compile(
    r"^errorstat_(?!(ERR|WRONGTYPE|OOM|TIMEOUT|CLUSTERDOWN|TRYAGAIN|MOVED|BUSY|NOAUTH|NOPERM|WRONGPASS|NOSCRIPT"
    r"|EXECABORT|MISCONF):count=\d+\r).*\n",
    re.MULTILINE,
)
"""Matches INFO's counters for nonstandard error codes, which scripts choose and may fill with user data."""
_SECRET: Final = re.compile(r'(?<="secret":")[^"]*')
"""Matches the generated secret in an identity file, which may be too damaged to decode."""


def _text(reply: bytes) -> str:
    return reply.decode(errors="replace")


def _settings(reply: list[bytes]) -> str:
    public = {each.name.replace("_", "-") for each in SETTINGS if not each.secret}
    pairs = zip(map(_text, reply[::2]), map(_text, reply[1::2]), strict=True)
    return json.dumps({name: value for name, value in pairs if name in public}, indent=1)


def _slow_commands(reply: list[Any]) -> str:
    rows = [{"unix_s": row[1], "microseconds": row[2], "command": _text(row[3][0])} for row in reply]
    return json.dumps(rows, indent=1)


_PARTS: Final[dict[str, tuple[str, Callable[[Any], str]]]] = {
    "status.json": ("REDRAFT STATUS", _text),
    "controller.json": ("REDRAFT CONTROLLER", _text),
    "log.txt": ("REDRAFT RECENT-LOG", _text),
    "settings.json": ("CONFIG GET *", _settings),
    "info.txt": ("INFO everything", lambda reply: _OTHER_ERRORS.sub("", _text(reply))),
    "slowlog.json": (f"SLOWLOG GET {SLOW_COMMANDS_MAX}", _slow_commands),
    "latency.json": ("LATENCY LATEST", partial(json.dumps, default=_text)),
}
"""Maps each file in the ZIP to the command that fetches its data and a function that filters the reply.

The commands after `settings.json` go to the node's primary port, where they cover that node alone.
"""


@click.command()
@click.argument("file", required=False, type=LocalPath(dir_okay=False))
@at_option
@click.option(
    "--dir",
    "directory",
    type=LocalPath(file_okay=False),
    help="Also list the files in this data directory. This works even if no node responds.",
)
@timeout_option(5.0)
def debug(file: Path | None, address: Address, directory: Path | None, timeout_s: float) -> None:
    """Collect diagnostics for a bug report in a ZIP file.

    The file contains the status, settings, statistics and recent log messages of every node that responds.
    It includes addresses and paths, but no keys, values, passwords or secrets. FILE defaults to
    redraft-debug-TIME.zip.
    """
    file = file or Path(f"redraft-debug-{datetime.now(UTC):%Y%m%dT%H%M%SZ}.zip")
    bundle = _Bundle(timeout_s)
    try:
        trio.run(bundle.add_cluster, address)
    except NoAnswerError as error:
        if directory is None:
            raise
        bundle.miss("all nodes", error)
    if directory is not None:
        bundle.add_directory(directory)
    try:
        bundle.write(file)
    except OSError as error:
        raise RedraftError(f"{file} can't be written: {error.strerror}.") from None
    click.echo(f"wrote {file} with {len(bundle.files)} files")


class _Bundle:
    """The diagnostic files collected so far for the ZIP file."""

    def __init__(self, timeout_s: float) -> None:
        self._timeout_s = timeout_s
        self._limiter = trio.CapacityLimiter(CONCURRENT_QUERIES_MAX)
        self.files = {
            "about.txt": f"made at {datetime.now(UTC):%FT%TZ} by redraft {__version__}, "
            f"Python {platform.python_version()}, {platform.platform()}\n"
        }

    def miss(self, what: str, error: Exception) -> None:
        """Record that some diagnostics are missing.

        The error's text may name a user, so it is printed but not saved.
        """
        self.files["about.txt"] += f"missing: {what} ({type(error).__name__})\n"
        click.echo(f"missing: {what}: {error}", err=True)

    async def add_cluster(self, address: Address) -> None:
        """Collect diagnostics from all nodes.

        Nodes reported as down are tried too, because the reporting node may itself be partitioned.
        """
        report = await fetch_report(address, self._timeout_s)
        async with trio.open_nursery() as nursery:
            for row in report.nodes:
                is_brief = row.id != report.node and len(report.nodes) > FULL_STATUS_NODES_MAX
                nursery.start_soon(self._add_node, row.id, address_of(report, row, address), is_brief)

    async def _add_node(self, node_id: int, address: Address, is_brief: bool) -> None:
        for name, (command, keep) in _PARTS.items():
            words = [*command.split(), *["OWN"] * (is_brief and name == "status.json")]
            try:
                async with self._limiter:
                    reply = await send_command(address, self._timeout_s, *words)
            except NoAnswerError as error:
                if "NOPERM" not in str(error):
                    self.miss(f"node {node_id}, from {name} on", error)
                    return
                reply = error
            if isinstance(reply, Exception):
                self.miss(f"node-{node_id}/{name}", reply)
            else:
                self.files[f"node-{node_id}/{name}"] = keep(reply)
                if name == "settings.json":
                    address = await self._primary_port(address, json.loads(keep(reply)))

    async def _primary_port(self, address: Address, settings: dict[str, str]) -> Address:
        """Return the address of a node's primary port, or its client `address` if that can't be reached."""
        primary = Address(address.host, int(settings["tls-primary-port" if uses_tls() else "primary-port"]))
        share_local_login(address, [primary])
        try:
            async with self._limiter:
                await send_command(primary, self._timeout_s, "PING")
        except NoAnswerError:
            return address
        return primary

    def add_directory(self, path: Path) -> None:
        """Add a listing of a data directory, and copies of the few files with its IDs and addresses."""
        if not os.access(path, os.R_OK):
            raise DirectoryError(
                f"{path} is missing, or can't be read: pass a node's data directory with --dir."
            )
        lines = [str(shutil.disk_usage(path))]
        for each in sorted(path.rglob("*")):
            with suppress(OSError):  # A running node may delete files during the listing.
                lines.append(f"{each.stat().st_size:>14} {each.relative_to(path)}")
        self.files["directory/files.txt"] = "\n".join(lines)
        for directory in process_directories(path).values() or [path]:
            for file in (directory / name for name in (IDENTITY, PEERS, SEMANTICS)):
                name = f"directory/{file.relative_to(path)}"
                try:
                    self.files[name] = _SECRET.sub("(hidden)", _text(file.read_bytes()))
                except OSError as error:
                    self.miss(name, error)

    def write(self, path: Path) -> None:
        """Create the ZIP file, which must not exist yet.  Raises OSError, leaving no partial file."""
        path.touch(mode=0o600, exist_ok=False)
        try:
            with zipfile.ZipFile(path, "w", zipfile.ZIP_DEFLATED) as archive:
                for name, text in sorted(self.files.items()):
                    archive.writestr(name, text.encode(errors="replace"))
        except OSError:
            path.unlink()
            raise
