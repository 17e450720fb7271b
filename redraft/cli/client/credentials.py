"""The user and password with which a `redraft` command logs in.

A password comes from a prompt, a file or the environment, because other users of the machine can read
command-line arguments.  By default, a command in a container logs in to the container's node as the local
user, and to other nodes with that node's `requirepass`.
"""

from __future__ import annotations

import os
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

import click

from redraft.base.address import Address
from redraft.base.configuration.config_loader import read_password
from redraft.base.errors import ConfigError
from redraft.base.local_login import LOCAL_LOGIN, LOCAL_USER
from redraft.cli.client.kept_options import KeptOptions, command_state
from redraft.cli.client.local_path import LocalPath
from redraft.cli.client.own_node import own_node

WITHOUT_QUORUM: Final = (
    "On the node's machine, you can use --node-dir, which needs neither a password nor a quorum."
)
HOW_TO_LOG_IN: Final = (
    f"Log in with --user and --askpass, --password-file or REDRAFT_PASSWORD. {WITHOUT_QUORUM}"
)
_CREDENTIALS: Final = "redraft.credentials"


@dataclass(frozen=True)
class Credentials:
    """The arguments of AUTH."""

    user: str
    password: str = field(repr=False)
    directory: Path | None = field(default=None, compare=False)
    """The data directory that a local user's password was read from."""


def local_credentials(directory: Path) -> Credentials:
    """Read the credentials of a node's local user from its data directory.  Raises ConfigError."""
    return Credentials(LOCAL_USER.decode(), read_password(directory / LOCAL_LOGIN), directory)


login_options: Final = KeptOptions(
    {
        "--user": {
            "envvar": "REDRAFT_USER",
            "metavar": "NAME",
            "help": "The user to log in as.  [default: default]",
        },
        "--askpass": {"is_flag": True, "help": "Ask for the password."},
        "--password-file": {
            "envvar": "REDRAFT_PASSWORD_FILE",
            "type": LocalPath(),
            "metavar": "FILE",
            "help": "Read the password from a file. Default: REDRAFT_PASSWORD.",
        },
        "--node-dir": {
            "type": LocalPath(),
            "metavar": "DIR",
            "help": "Log in as the node's local user. DIR is the data directory of the node at --at, which "
            "must be on this machine.",
        },
    }
)


def given_credentials(address: Address) -> Credentials | None:
    """Return the credentials that the running CLI command uses for a node, or None.  Raises ConfigError.

    The local user's password is sent only to the first node contacted, which --at names, and to the other
    processes of that node's machine.
    """
    state = command_state()
    if not login_options.given:
        return None
    if _CREDENTIALS not in state:
        state[_CREDENTIALS] = _read(**login_options.given), {address}
    credentials: Credentials | None
    credentials, local = state[_CREDENTIALS]
    if credentials is not None and credentials.directory is not None:
        with suppress(ConfigError):  # Reread the password, which changes whenever the node starts.
            credentials = local_credentials(credentials.directory)
    elif credentials is None and (node := own_node()) is not None:
        with suppress(ConfigError):  # A node that was still starting may have written its password by now.
            credentials = local_credentials(node.dir)
    is_local = credentials is not None and credentials.user == LOCAL_USER.decode()
    return cluster_credentials() if is_local and address not in local else credentials


def cluster_credentials() -> Credentials | None:
    """Return credentials from the `requirepass` of the container's node, or None if there is none.

    They are used for other nodes, which don't accept this node's local user.
    """
    if (node := own_node()) is None:
        return None
    password = node.requirepass or (node.requirepass_file and read_password(node.requirepass_file))
    return Credentials("default", password) if password else None


def share_local_login(address: Address, processes: Iterable[Address]) -> None:
    """Allow a local user's password that is used for `address` to be sent to that machine's processes."""
    _credentials, local = command_state().get(_CREDENTIALS, (None, set()))
    if address in local:
        local.update(processes)


def _read(
    user: str | None, askpass: bool, password_file: Path | None, node_dir: Path | None
) -> Credentials | None:
    if node_dir is not None:
        return local_credentials(node_dir)
    if askpass:
        password = click.prompt("Password", hide_input=True, err=True)
    elif password_file is not None:
        password = read_password(password_file)
    else:
        password = os.environ.get("REDRAFT_PASSWORD", "")
    if user or password:
        return Credentials(user or "default", password)
    if (node := own_node()) is not None:
        with suppress(ConfigError):  # The node may have been unable to write its password file.
            return local_credentials(node.dir)
    return cluster_credentials()
