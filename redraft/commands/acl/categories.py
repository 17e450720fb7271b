"""The names that rules may use: categories, commands and subcommands, from the command table."""

from __future__ import annotations

from typing import Final

from redraft.commands.semantics import NEWEST
from redraft.commands.table.all_commands import ROWS
from redraft.commands.table.claims import modules
from redraft.commands.table.unsupported import reason_for

_OTHER_CATEGORIES: Final = frozenset(b"@array @cms @cuckoo @tdigest @timeseries @topk".split())
_MODULE_PREFIXES: Final = tuple(module.prefix for module in modules(NEWEST))
"""The originals of the built-in modules have internal commands too."""


def is_absent(name: bytes) -> bool:
    """Whether only other servers have this command or `@category`.

    Rules may name these, so that the ACL files of Redis and Valkey can be loaded.
    """
    if name in ROWS:
        return False
    return name in _OTHER_CATEGORIES or name.startswith(_MODULE_PREFIXES) or reason_for(name) is not None


def _members_by_category() -> dict[bytes, list[bytes]]:
    names = (
        b"keyspace read write set sortedset list hash string bitmap hyperloglog geo stream pubsub admin fast "
        b"slow blocking dangerous connection transaction scripting redraft"
    )
    members: dict[bytes, list[bytes]] = {name: [] for name in names.split()}  # for the order of ACL CAT
    for row in ROWS.values():
        for category in row.categories:
            members.setdefault(category.encode(), []).append(row.name)
    return members


CATEGORIES: Final = _members_by_category()


def commands_of(name: bytes) -> list[bytes]:
    """Return what `@category`, a command or a subcommand stands for; nothing for another name."""
    if name.startswith(b"@"):
        return CATEGORIES.get(name[1:], [])
    row = ROWS.get(name)
    return [name, *(each.name for each in row.subcommands)] if row is not None else []
