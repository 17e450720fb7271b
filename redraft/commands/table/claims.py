"""The Redis version and modules that a node reports, from which clients infer its features.

A version is reported only if redraft has all its commands except those in
`redraft.commands.table.unsupported`, and only once the whole cluster can execute them.  See
docs/using/clients.md#server-version.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from redraft.commands.gates import REDIS_8_VERSION
from redraft.commands.semantics import RELEASE_0_3, RELEASE_0_4
from redraft.commands.table.all_commands import COMMANDS


class Versions(NamedTuple):
    """The Redis and Valkey versions that a cluster reports being compatible with."""

    redis: str
    valkey: str
    """The Valkey version, which is reported only to Lua scripts."""


class Module(NamedTuple):
    """A Redis 8 module whose commands are built into redraft."""

    name: str
    prefix: bytes
    """The prefix of the module's command names, such as `json.`."""
    semantics: int = RELEASE_0_3
    version: int = 80400

    @property
    def commands(self) -> list[bytes]:
        """The names of the module's commands."""
        return [row.name for row in COMMANDS if row.name.startswith(self.prefix)]


LAST_BEFORE_8: Final = "7.4.0"
_MODULES: Final = (
    Module("ReJSON", b"json."),
    Module("bf", b"bf."),
    Module("search", b"ft.", semantics=RELEASE_0_4),
)


def versions(semantics: int) -> Versions:
    """Return the Redis and Valkey versions that a cluster reports at a semantics version."""
    return Versions("8.4.0", "9.1.0") if semantics >= REDIS_8_VERSION else Versions("7.2.4", "7.2.4")


def modules(semantics: int) -> tuple[Module, ...]:
    """Return the built-in modules that a cluster reports at a semantics version."""
    return tuple(module for module in _MODULES if semantics >= module.semantics)
