"""`redraft import`: fills a cluster from an RDB or append-only file, or from a running Redis or Valkey."""

from __future__ import annotations

import dataclasses

import click

from redraft.base.address import Address
from redraft.cli.client.node_client import node_endpoint
from redraft.cli.client.options import at_option, timeout_option
from redraft.cli.client.progress import Progress
from redraft.cli.data.source_options import is_server, source_endpoint, source_options
from redraft.storage.archive.locations import location_of
from redraft.tools.client import Client
from redraft.tools.transfer.file_import import import_file
from redraft.tools.transfer.live_import import LiveImport, finish_without_source
from redraft.tools.transfer.reporter import Reporter
from redraft.tools.transfer.source import Source
from redraft.tools.transfer.target import CLIENT_NAME, Target


@click.command("import")
@click.argument("source")
@click.option("--flush", is_flag=True, help="Delete all keys and functions in the cluster, and start over.")
@click.option(
    "--replace",
    is_flag=True,
    help="Add an RDB file to the cluster's keys, replacing keys that have the same names.",
)
@click.option(
    "--cut-over", is_flag=True, help="Pause writes on the source, import the last ones, and finish."
)
@click.option(
    "--pause",
    "pause_s",
    type=click.IntRange(0, 86_400),
    default=600,
    show_default=True,
    metavar="SECONDS",
    help="How long the cut-over pauses writes. Use 0 if you have stopped all writers yourself.",
)
@click.option(
    "--method",
    type=click.Choice(["auto", "psync", "scan"], case_sensitive=False),
    default="auto",
    help="How to read from a running server. The default tries psync and falls back to scan.",
)
@click.option(
    "--without-source", is_flag=True, help="Finish with the writes imported so far, if the source is lost."
)
@source_options
@at_option
@timeout_option(60.0)
def import_command(
    *,
    source: str,
    flush: bool,
    replace: bool,
    cut_over: bool,
    pause_s: int,
    method: str,
    without_source: bool,
    address: Address,
    timeout_s: float,
) -> None:
    """Import an RDB file, an append-only file, or a running Redis or Valkey.

    SOURCE is a file, an appendonlydir, or redis://[USER@]HOST[:PORT] (rediss:// for TLS). Files can be
    in a bucket: s3://BUCKET/PATH. To resume an interrupted import, run the same command again without
    --flush.

    \b
    redraft import dump.rdb
    redraft import appendonlydir
    redraft import redis://old:6379              copy the server and follow its writes
    redraft import redis://old:6379 --cut-over   finish; then move the applications
    """

    server = source_endpoint(source, timeout_s, source_options.given) if is_server(source) else None
    if server is None and (cut_over or without_source or method != "auto"):
        raise click.UsageError("--cut-over, --method and --without-source need a server as SOURCE.")
    if server is not None and replace:
        raise click.UsageError("--replace needs a file as SOURCE.")
    if flush and (replace or without_source):
        raise click.UsageError("--flush can't be combined with --replace or --without-source.")
    reporter = Reporter(click.echo, Progress)
    with Client(
        dataclasses.replace(node_endpoint(address, timeout_s), greeting=("CLIENT", "SETNAME", CLIENT_NAME))
    ) as node:
        target = Target(node)
        try:
            if server is None:
                import_file(location_of(source), target, reporter, flush=flush, replace=replace)
            elif without_source:
                finish_without_source(target, reporter)
            else:
                with Client(server) as client:
                    LiveImport(Source(client, pause_s), target, reporter, method, flush, cut_over).run()
        except KeyboardInterrupt:
            click.echo(
                "The import is unfinished. To resume it, run the same command without --flush.", err=True
            )
            raise
