"""`redraft version`: the installed versions, for a bug report."""

from __future__ import annotations

import platform

import click
import trio

from redraft import __version__
from redraft.accel.native import PURE_REASON


@click.command()
def version() -> None:
    """Show the versions of redraft and its environment."""
    click.echo(f"redraft {__version__}")
    click.echo(f"accel   {f'pure Python, much slower ({PURE_REASON})' if PURE_REASON else 'C extension'}")
    click.echo(f"python  {platform.python_version()} ({platform.python_implementation()})")
    click.echo(f"trio    {trio.__version__}")
    click.echo(f"system  {platform.system()} {platform.release()} {platform.machine()}")
