"""The categories, commands and subcommands that ACL rules may name, derived from the command table."""

from __future__ import annotations

from typing import Final

from redraft.commands.semantics import OLDEST
from redraft.commands.table.all_commands import ROWS
from redraft.commands.table.claims import MODULES
from redraft.commands.table.unsupported import reason_for

_OTHER_CATEGORIES: Final = frozenset(b"@array @cms @cuckoo @tdigest @timeseries @topk".split())
_MODULE_PREFIXES: Final = tuple(module.prefix for module in MODULES)
"""Rules may name any command with a module's prefix, because Redis's modules also have internal commands."""


def is_absent(name: bytes) -> bool:
    """Return whether a command or `@category` exists in Redis or Valkey but not in redraft.

    Rules may use such names, so that the ACL files of those servers can be loaded.
    """
    if name in ROWS:
        return False
    return name in _OTHER_CATEGORIES or name.startswith(_MODULE_PREFIXES) or reason_for(name) is not None


def _members_by_category() -> dict[bytes, list[bytes]]:
    names = (
        b"keyspace read write set sortedset list hash string bitmap hyperloglog geo stream pubsub admin fast "
        b"slow blocking dangerous connection transaction scripting redraft"
    )
    # The categories are inserted in the order in which ACL CAT lists them.
    members: dict[bytes, list[bytes]] = {name: [] for name in names.split()}
    for row in ROWS.values():
        for category in row.categories:
            members.setdefault(category.encode(), []).append(row.name)
    return members


CATEGORIES: Final = _members_by_category()


def commands_of(name: bytes) -> list[bytes]:
    """Expand a `@category`, command or subcommand to command names; an unknown name gives an empty list."""
    if name.startswith(b"@"):
        return CATEGORIES.get(name[1:], [])
    row = ROWS.get(name)
    return [name, *(each.name for each in row.subcommands)] if row is not None else []


def known_since(name: bytes) -> int:
    """Return the semantics version that rules need to name a command or `@category`."""
    if name.startswith(b"@"):
        return min(map(known_since, commands_of(name)), default=OLDEST)
    if name.startswith(_MODULE_PREFIXES):  # The previous release already accepts any such name.
        return OLDEST
    rows = filter(None, (ROWS.get(name), ROWS.get(name.partition(b"|")[0])))
    return max((max(row.semantics, row.acl_semantics) for row in rows), default=OLDEST)
