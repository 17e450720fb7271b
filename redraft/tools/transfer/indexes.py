"""Copies a source's search index definitions to the cluster, and reports those that are unsupported.

The definitions are copied after the keys, kept up to date by the source's commands, and compared again at the
cut-over.  They can't change in the transaction that stores the import's position, and the copy is ahead of
the replication stream.  A command may therefore find its change already made, which is not an error.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator
from itertools import chain
from typing import Any, Final

from redraft.search.model.schema import Definition
from redraft.search.model.schema_parser import SKIP_SCAN, parse_create
from redraft.tools.client import Client
from redraft.tools.transfer.records import quoted

_REPLICATED: Final = re.compile(
    rb"_?ft\._?(create|alter|dropindex|drop|alias(?:add|del|update)|synupdate|dict(?:add|del))(?:ifn?x)?"
)
"""Matches commands that change search indexes, including Redis's internal forms like `_FT._CREATEIFNX`."""
_ALREADY_DONE: Final = (
    "Index already exists", "Duplicate field in schema", "Unknown Index name", "Alias does not exist",
)  # fmt: skip


def index_command(words: list[bytes]) -> list[bytes] | None:
    """Return the client form of a replicated command that changes only search indexes, or else None."""
    if (match := _REPLICATED.fullmatch(words[0])) is None or len(words) < 2:
        return None
    if match[1].startswith(b"drop"):
        keeps_keys = words[2].upper().endswith(b"KEEPDOCS") if words[2:] else match[1] == b"dropindex"
        return [b"FT.DROPINDEX", words[1]] if keeps_keys else None
    return [b"FT." + match[1].upper().replace(b"ALIASADD", b"ALIASUPDATE"), *words[1:]]


def change_index(cluster: Client, database: int, words: list[Any], say: Callable[[str], None]) -> None:
    """Execute a search index command, and print a note instead of failing if the cluster rejects it."""
    [reply] = cluster.pipeline_in(database, [words])
    if isinstance(reply, Exception) and SKIP_SCAN.decode() in str(reply):
        say(f"Left behind: SKIPINITIALSCAN, so the index {quoted(words[1])} also covers older keys.")
        rest = [each for each in words[2:] if not (isinstance(each, bytes) and each.upper() == SKIP_SCAN)]
        [reply] = cluster.pipeline_in(database, [[*words[:2], *rest]])
    if isinstance(reply, Exception) and not str(reply).startswith(_ALREADY_DONE):
        say(
            f"Left behind: {words[0].decode()} {quoted(words[1])}, which the cluster rejects: {str(reply)!a}."
        )


def drop_indexes(cluster: Client, is_chosen: Callable[[bytes], bool] = lambda _name: True) -> None:
    """Drop all or selected search indexes, keeping their keys.

    A flush inside a transaction doesn't drop indexes.
    """
    cluster.retry(
        lambda: [cluster.call("FT.DROPINDEX", name) for name in _names(cluster, 0) if is_chosen(name)]
    )


def copy_indexes(
    source: Client, databases: Iterable[int], cluster: Client, say: Callable[[str], None]
) -> None:
    """Make the cluster's search indexes match the source's, without rebuilding those that already match."""
    [names] = source.pipeline_in(0, [("FT._LIST",)])
    if isinstance(names, Exception):
        if not str(names).startswith("ERR unknown command"):
            say(f"Left behind: any search indexes, because the source rejects FT._LIST: {str(names)!a}.")
        return
    for name in sorted(_names(cluster, 0).difference(names)):
        say(f"Dropping the index {quoted(name)}, because the source does not have it.")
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
        say(
            f"Left behind: the index {quoted(name)}, because FT.INFO gives no whole definition: {info!a:.100}"
        )
        return
    if wanted != create_command(*cluster.pipeline_in(0, [("FT.INFO", name)])):
        # If the source's definition is unsupported, keep any index of that name in the cluster.
        [reply] = cluster.pipeline_in(0, [wanted])
        if str(reply).startswith("Index already exists"):
            drop_indexes(cluster, lambda each: each == name)
        if isinstance(reply, Exception):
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


# ---- reading FT.INFO ----

_INDEX_OPTIONS: Final = {
    b"KEY_TYPE": (b"ON", None),
    b"PREFIXES": (b"PREFIX", [b""]),
    **dict.fromkeys((b"DEFAULT_LANGUAGE", b"LANGUAGE"), (b"LANGUAGE", b"english")),
    **dict.fromkeys((b"STOPWORDS_LIST", b"STOP_WORDS"), (b"STOPWORDS", None)),
    b"SCORE_FIELD": (b"SCORE_FIELD", b""),
    b"FILTER": (b"FILTER", b""),
    b"LANGUAGE_FIELD": (b"LANGUAGE_FIELD", b"__language"),
    b"PAYLOAD_FIELD": (b"PAYLOAD_FIELD", b"__payload"),
    b"PUNCTUATION": (b"PUNCTUATION", rb""",.<>{}[]"':;!@#$%^&*()-+=~/\|?"""),
    b"MIN_STEM_SIZE": (b"MINSTEMSIZE", 4),
}
"""Maps each FT.INFO field to its FT.CREATE keyword and to the default for which the keyword is omitted."""
_FIELD_FLAGS: Final = (
    b"CASESENSITIVE NOSTEM NO_STEM WITHSUFFIXTRIE WITH_SUFFIX_TRIE INDEXEMPTY INDEXMISSING "
    b"SORTABLE UNF NOINDEX"
).split()
_FIELD_OPTIONS: Final = {
    b"DATA_TYPE": b"TYPE",
    b"DIMENSIONS": b"DIM",
    **{
        name: name for name in (b"WEIGHT", b"SEPARATOR", b"DIM", b"DISTANCE_METRIC", b"M", b"EF_CONSTRUCTION")
    },
}


def create_command(reply: Any) -> list[Any] | None:
    """Build FT.CREATE from an FT.INFO reply of Redis, Valkey or redraft.  Return None if it is incomplete.

    Options that redraft lacks are included, so that the cluster rejects them by name.
    """
    try:
        info = _entries(reply)
        info |= _entries(info[b"INDEX_DEFINITION"])
        words = [b"FT.CREATE", info[b"INDEX_NAME"], b"SCORE", float(info.get(b"DEFAULT_SCORE", 0))]
        for name, (keyword, default) in _INDEX_OPTIONS.items():
            if (value := info.get(name, default)) != default:
                words += (keyword, len(value), *value) if isinstance(value, list) else (keyword, value)
        return [
            *words,
            *info.get(b"INDEX_OPTIONS", ()),
            b"SCHEMA",
            *chain(*map(_field_words, map(_entries, info[b"ATTRIBUTES"]))),
        ]
    except (AttributeError, LookupError, TypeError, ValueError):
        return None


def definition_of(command: list[Any]) -> Definition:
    """Parse an FT.CREATE command into an index definition.  Raises CommandError."""
    return parse_create([word if isinstance(word, bytes) else str(word).encode() for word in command])


def _field_words(field: dict[bytes, Any]) -> Iterator[Any]:
    yield from (field[b"IDENTIFIER"], b"AS", field[b"ATTRIBUTE"], field[b"TYPE"])
    if b"INDEX" in field:  # Valkey nests a vector field's parameters.
        field |= _entries(field[b"INDEX"])
        field |= _entries(field[b"ALGORITHM"])
    options = [(keyword, field[name]) for name, keyword in _FIELD_OPTIONS.items() if field.get(name)]
    if field[b"TYPE"] == b"VECTOR":
        yield from (field.get(b"NAME") or field[b"ALGORITHM"], 2 * len(options))
    yield from chain.from_iterable(each for each in options if each != (b"WEIGHT", b"1"))
    yield from (flag.replace(b"_", b"") for flag in _FIELD_FLAGS if field.get(flag) == b"1")


def _entries(reply: list[Any]) -> dict[bytes, Any]:
    """Convert a flat FT.INFO list to a dict with upper-case keys.

    Valkey follows each flag with 0 or 1, while Redis lists flags without a value.
    """
    entries, rest = {}, reply[::-1]
    while rest:
        name = rest.pop().upper()
        entries[name] = b"1" if name in _FIELD_FLAGS and rest[-1:] not in ([b"0"], [b"1"]) else rest.pop()
    return entries
