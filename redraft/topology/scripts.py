"""The commands of the topology group that change the cluster's scripts, libraries and search indexes.

The client's node has compiled the scripts, so applying these needs no Lua (`redraft.replica.stored_scripts`).
Field names are part of the stored format, as in `redraft.topology.records`.
"""

from __future__ import annotations

import msgspec


class FunctionRecord(msgspec.Struct, frozen=True):
    """A Lua function, as its library registered it."""

    name: bytes
    description: bytes | None
    flags: tuple[bytes, ...]


class LibraryRecord(msgspec.Struct, frozen=True):
    """A library of Lua functions, whose `code` begins with its shebang line."""

    name: bytes
    code: bytes
    functions: tuple[FunctionRecord, ...]


class StoreScript(msgspec.Struct, frozen=True, tag="store_script"):
    """Keep a script for EVALSHA: until SCRIPT FLUSH if it `is_loaded`, else while there is room."""

    sha: bytes
    source: bytes
    is_loaded: bool


class FlushScripts(msgspec.Struct, frozen=True, tag="flush_scripts"):
    """Delete all scripts."""


class ChangeLibraries(msgspec.Struct, frozen=True, tag="change_libraries"):
    """Add, replace and delete libraries, if `version` is the current one."""

    version: int
    put: tuple[LibraryRecord, ...]
    delete: tuple[bytes, ...]


class ChangeIndexes(msgspec.Struct, frozen=True, tag="change_indexes"):
    """Add, replace and delete encoded index definitions, if `version` is current."""

    version: int
    put: dict[bytes, bytes]
    delete: tuple[bytes, ...]


class StoreNewer(msgspec.Struct, frozen=True, tag="store_newer"):
    """Set a key of the topology group, unless it has this version or a later one."""

    key: bytes
    version: int
    value: bytes


ScriptCommand = StoreScript | FlushScripts | ChangeLibraries | ChangeIndexes | StoreNewer
