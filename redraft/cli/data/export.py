"""`redraft export`: writes a cluster's keys and functions, as of one instant, to an RDB file."""

from __future__ import annotations

import os
import tempfile
from pathlib import Path

import click

from redraft.base.address import Address
from redraft.base.files import default_work_directory, fsync_path
from redraft.base.plurals import counted
from redraft.base.units import format_size
from redraft.cli.client.node_client import node_endpoint
from redraft.cli.client.options import at_option, timeout_option
from redraft.cli.client.progress import Progress
from redraft.cli.data.backup import work_dir_option
from redraft.cli.data.path_or_url import PathOrUrl
from redraft.commands.generic.dialects import Dialect
from redraft.storage.archive.locations import Location
from redraft.storage.archive.upload import upload_file
from redraft.tools.backup.export import export
from redraft.tools.backup.restore_point import file_errors
from redraft.tools.client import TransferError
from redraft.tools.transfer.reporter import Reporter


@click.command("export")
@click.argument("file", type=PathOrUrl(dir_okay=False))
@click.option("--force", is_flag=True, help="Replace FILE if it exists.")
@click.option(
    "--for",
    "dialect",
    type=click.Choice([each.value for each in Dialect]),
    default=Dialect.REDIS.value,
    show_default=True,
    help="The server that will load the file. This matters only for hashes with expiring fields, "
    "and for a few streams.",
)
@work_dir_option
@at_option
@timeout_option(60.0)
def export_command(
    file: Location, force: bool, dialect: str, work_dir: Path | None, address: Address, timeout_s: float
) -> None:
    """Write all keys and functions to an RDB file.

    The file reflects a single instant, and the cluster keeps serving clients. Redis 7.0 and later, and
    Valkey, can load it. Hashes with expiring fields need Redis 7.4 or Valkey 9, and JSON and Bloom filters
    need modules. FILE can be a URL such as s3://BUCKET/dump.rdb.
    """
    endpoint = node_endpoint(address, timeout_s)
    with file_errors(file):
        if str(file) == "-" or not file.name or (file.exists() and not file.is_file()):
            raise TransferError("FILE must be a regular file; `redis-cli --rdb -` writes to a pipe.")
        if file.exists() and not force:
            raise TransferError(f"{file} exists: choose another file, or replace it with --force.")
        if "REDRAFT_RECIPIENT" in os.environ:
            click.echo("Warning: an export is not encrypted, although REDRAFT_RECIPIENT is set.", err=True)
        final = file.resolve()
        if isinstance(final, Path) and not final.parent.is_dir():
            raise TransferError(f"The directory {final.parent} does not exist.")
        scratch = final.parent if isinstance(final, Path) else work_dir or default_work_directory()
        with tempfile.TemporaryDirectory(prefix="redraft-export-", dir=scratch) as directory:
            written = Path(directory, "dump.rdb")
            count = export(
                endpoint, written, Reporter(click.echo, Progress), work_dir, dialect=Dialect(dialect)
            )
            if isinstance(final, Path):
                fsync_path(written)
                written.replace(final)
                fsync_path(final.parent)
            # The RDB file can't be streamed, because the version in its header is known only at the end.
            else:
                upload_file(written, final)
        click.echo(f"Exported {counted(count, 'key')} to {file}: {format_size(final.stat().st_size)}.")
