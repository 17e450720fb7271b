"""What a node says that it is: the versions and modules by which clients decide which commands to send.

A version is claimed if the table has its commands, apart from those in `redraft.commands.table.unsupported`,
and only once the cluster executes them.  See docs/using/clients.md#server-version.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from redraft.commands.semantics import RELEASE_0_3, RELEASE_0_4
from redraft.commands.table.all_commands import COMMANDS


class Versions(NamedTuple):
    """The versions whose commands a cluster has."""

    redis: str
    valkey: str
    """Only scripts are told."""


class Module(NamedTuple):
    """A module of Redis 8 that is built in here."""

    name: str
    prefix: bytes
    """Of its commands."""
    semantics: int = RELEASE_0_3
    version: int = 80400

    @property
    def commands(self) -> list[bytes]:
        """Their names."""
        return [row.name for row in COMMANDS if row.name.startswith(self.prefix)]


LAST_BEFORE_8: Final = "7.4.0"
_MODULES: Final = (Module("ReJSON", b"json."), Module("bf", b"bf."), Module("search", b"ft.", RELEASE_0_4))


def versions(semantics: int) -> Versions:
    """Return what a cluster with this semantics version claims."""
    return Versions("8.4.0", "9.1.0") if semantics >= RELEASE_0_3 else Versions("7.2.4", "7.2.4")


def modules(semantics: int) -> tuple[Module, ...]:
    """Return the modules that it lists."""
    return tuple(module for module in _MODULES if semantics >= module.semantics)
