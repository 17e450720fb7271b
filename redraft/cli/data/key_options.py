"""The --recipient and --identity options, which give a command its encryption keys."""

from __future__ import annotations

import os

import click

from redraft.cli.client.local_path import LocalPath


def _refuse_empty(
    _context: click.Context, _option: click.Parameter, keys: tuple[str, ...]
) -> tuple[str, ...]:
    """Reject an empty REDRAFT_RECIPIENT.

    Click ignores empty variables, so a script that failed to look up its key would silently skip encryption.
    """
    if not keys and "REDRAFT_RECIPIENT" in os.environ:
        raise click.UsageError("REDRAFT_RECIPIENT is empty: set it to a public key, or unset it.")
    for name in ("REDRAFT_RECIPIENTS", "REDRAFT_ARCHIVE_RECIPIENTS"):
        if not keys and name in os.environ:
            click.echo(f"Warning: {name} does not encrypt a backup. Set REDRAFT_RECIPIENT.", err=True)
    return keys


recipient_option = click.option(
    "--recipient",
    "recipients",
    multiple=True,
    envvar="REDRAFT_RECIPIENT",
    show_envvar=True,
    callback=_refuse_empty,
    metavar="KEY",
    help="Encrypt the backup for this age public key (age1...). Can be repeated.",
)
identity_option = click.option(
    "--identity",
    "identities",
    type=LocalPath(),
    multiple=True,
    envvar="REDRAFT_IDENTITY",
    show_envvar=True,
    metavar="FILE",
    help="Decrypt with the private keys in this file, as written by age-keygen. Can be repeated.",
)
