"""Gives the cluster the search indexes of a source, and reports those that it can't have.

The definitions are copied after the keys, kept up to date by the source's commands, and compared again at the
cut-over.  They can't change in the transaction that stores the import's position, and the copy is ahead of
the replication stream.  A command may therefore meet its own result, which is not an error.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable
from typing import Any, Final

from redraft.tools.client import Client
from redraft.tools.transfer.index_info import create_command
from redraft.tools.transfer.records import quoted

SEARCH_MODULES: Final = frozenset(("ft_index0", "Vk-Search"))
"""RediSearch and valkey-search store their definitions in an RDB file under these names."""
_REPLICATED: Final = re.compile(
    rb"_?ft\._?(create|alter|dropindex|drop|alias(?:add|del|update)|synupdate|dict(?:add|del))(?:ifn?x)?"
)
"""Redis replicates internal variants of these commands, such as `_FT._CREATEIFNX`."""
_ALREADY_DONE: Final = (
    "Index already exists", "Duplicate field in schema", "Unknown Index name", "Alias does not exist",
)  # fmt: skip


def index_command(words: list[bytes]) -> list[bytes] | None:
    """Return the public form of a replicated command that changes only indexes, and None for any other."""
    if (match := _REPLICATED.fullmatch(words[0])) is None or len(words) < 2:
        return None
    if match[1].startswith(b"drop"):
        keeps_keys = words[2].upper().endswith(b"KEEPDOCS") if words[2:] else match[1] == b"dropindex"
        return [b"FT.DROPINDEX", words[1]] if keeps_keys else None
    return [b"FT." + match[1].upper().replace(b"ALIASADD", b"ALIASUPDATE"), *words[1:]]


def change_index(cluster: Client, database: int, words: list[Any], say: Callable[[str], None]) -> None:
    """Execute a command, and report it if the cluster rejects it."""
    [reply] = cluster.pipeline_in(database, [words])
    if isinstance(reply, Exception) and not str(reply).startswith(_ALREADY_DONE):
        say(
            f"Left behind: {words[0].decode()} {quoted(words[1])}, which the cluster rejects: {str(reply)!a}."
        )


def drop_indexes(cluster: Client, is_chosen: Callable[[bytes], bool] = lambda _name: True) -> None:
    """Drop all indexes or the chosen ones, and keep their keys.  A flush in a transaction drops none."""
    cluster.retry(
        lambda: [cluster.call("FT.DROPINDEX", name) for name in _names(cluster, 0) if is_chosen(name)]
    )


def copy_indexes(
    source: Client, databases: Iterable[int], cluster: Client, say: Callable[[str], None]
) -> None:
    """Make the cluster's definitions equal to the source's.  An index that is equal is not rebuilt."""
    [names] = source.pipeline_in(0, [("FT._LIST",)])
    if isinstance(names, Exception):
        if not str(names).startswith("ERR unknown command"):
            say(f"Left behind: any search indexes, because the source rejects FT._LIST: {str(names)!a}.")
        return
    drop_indexes(cluster, lambda name: name not in names)
    for name in sorted(names):
        _copy_index(source, name, cluster, say)
    for database in filter(None, databases):
        for name in sorted(_names(source, database).difference(names)):
            say(f"Left behind: the index {quoted(name)}, because it is in database {database} and not in 0.")


def _copy_index(source: Client, name: bytes, cluster: Client, say: Callable[[str], None]) -> None:
    info, aliases, synonyms = source.pipeline_in(
        0, [("FT.INFO", name), ("FT.ALIASLIST", name), ("FT.SYNDUMP", name)]
    )
    if (wanted := create_command(info)) is None:
        reason = ascii(str(info)) if isinstance(info, Exception) else "it lacks a part of the definition"
        say(f"Left behind: the index {quoted(name)}, because of the source's reply to FT.INFO: {reason}.")
        return
    if wanted != create_command(*cluster.pipeline_in(0, [("FT.INFO", name)])):
        drop_indexes(cluster, lambda each: each == name)
        change_index(cluster, 0, wanted, say)
    if isinstance(aliases, list):
        for alias in aliases:
            change_index(cluster, 0, [b"FT.ALIASUPDATE", alias, name], say)
    else:
        say(
            f"Left behind: any older aliases of the index {quoted(name)}, because the source can't list them."
        )
    if isinstance(synonyms, list) and synonyms:
        say(f"Left behind: the synonyms of the index {quoted(name)}, which redraft does not support.")


def _names(client: Client, database: int) -> set[bytes]:
    [names] = client.pipeline_in(database, [("FT._LIST",)])
    return set(names) if isinstance(names, list) else set()
