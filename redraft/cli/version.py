"""`redraft version`: the installed versions, for a bug report."""

from __future__ import annotations

import platform

import click
import trio

import redraft.accel  # noqa: F401 - fails unless the C extension works
from redraft import __version__


@click.command()
def version() -> None:
    """Show the versions of redraft and its environment."""
    click.echo(f"redraft {__version__}")
    click.echo("accel   C extension")
    click.echo(f"python  {platform.python_version()} ({platform.python_implementation()})")
    click.echo(f"trio    {trio.__version__}")
    click.echo(f"system  {platform.system()} {platform.release()} {platform.machine()}")
