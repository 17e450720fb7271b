"""The Redis version and modules that a node reports, from which clients infer its features.

A version is reported only if redraft has all its commands except those in
`redraft.commands.table.unsupported`.  See docs/using/clients.md#server-version.
"""

from __future__ import annotations

from typing import Final, NamedTuple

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
    version: int = 80400

    @property
    def commands(self) -> list[bytes]:
        """The names of the module's commands."""
        return [row.name for row in COMMANDS if row.name.startswith(self.prefix)]


VERSIONS: Final = Versions("8.4.0", "9.1.0")
LAST_BEFORE_8: Final = "7.4.0"
MODULES: Final = (Module("ReJSON", b"json."), Module("bf", b"bf."), Module("search", b"ft."))
