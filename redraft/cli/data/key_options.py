"""The options that give a command its encryption keys; `Keys(recipients, identities)` takes their values."""

from __future__ import annotations

from pathlib import Path

import click

recipient_option = click.option(
    "--recipient",
    "recipients",
    multiple=True,
    envvar="REDRAFT_RECIPIENT",
    show_envvar=True,
    metavar="KEY",
    help="Encrypt the backup for this age public key (age1...). Can be repeated.",
)
identity_option = click.option(
    "--identity",
    "identities",
    type=click.Path(path_type=Path),
    multiple=True,
    envvar="REDRAFT_IDENTITY",
    show_envvar=True,
    metavar="FILE",
    help="Decrypt with the private keys in this file, as written by age-keygen. Can be repeated.",
)
