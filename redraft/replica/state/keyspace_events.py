"""Derives keyspace notification events from the command table and the keys that a command wrote.

Handlers report only the events that can't be inferred from a key's record (`Keyspace.notify`).
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from redraft.base.changes import KeyEvent
from redraft.base.databases import database_of
from redraft.commands.generic.data_types import CLASS_OF
from redraft.commands.table.all_commands import ROWS
from redraft.storage.engine.value_record import deadline_of, has_expired
from redraft.storage.keyspace.database_counts import is_upload
from redraft.storage.keyspace.keyspace import Keyspace

Written = tuple[bytes | None, bytes | None]
"""A key's stored record before and after a command, with None if the key didn't exist."""

_EVENT_OF: Final = {
    name: own if row.event is None and (own := name.replace(b"|", b"-")) in CLASS_OF else row.event
    for name, row in ROWS.items()
}
_KEEPS_EXPIRY: Final = {name: row.keeps_expiry for name, row in ROWS.items() if row.keeps_expiry}
_REPLACING: Final = frozenset((b"del", b"expire", b"incrby", b"incrbyfloat", b"set"))
"""The events that are replaced by `del` if the command leaves no key, as are all `...store` events."""
_ADDING: Final = frozenset((b"copy_to", b"restore"))
"""The events that are preceded by `new` even if the command overwrote an existing key."""


def written_keys(keyspace: Keyspace) -> tuple[dict[bytes, Written], dict[bytes, bytes]]:
    """Return the keys in the current command's journal, and the old records of those that had expired."""
    written: dict[bytes, Written] = {}
    expired = {}
    for slot, key, old in keyspace.journal:
        if type(slot) is int and key not in written and not is_upload(slot, key):
            if old is not None and has_expired(old, keyspace.now_ms):
                expired[key] = old
            written[key] = None if key in expired else old, keyspace.engine.get(slot, key)
    return written, expired


def events_of(name: bytes, words: Sequence[bytes], written: Mapping[bytes, Written]) -> Iterator[KeyEvent]:
    """Yield the events of a command in Redis's order; `name` is as in the command table."""
    written = {key: records for key, records in written.items() if any(records)}
    main = _EVENT_OF.get(name)
    if not written or not main:
        return
    if main == b"rename":
        verb = b"rename" if database_of(words[1]) == database_of(words[2]) else b"move"
        yield from ((b"new", words[2]), (verb + b"_from", words[1]), (verb + b"_to", words[2]))
        return
    keeps_expiry = name in _KEEPS_EXPIRY and _KEEPS_EXPIRY[name](words)
    for event, key in main(words, written) if callable(main) else [(main, key) for key in written]:
        if key not in written:
            continue
        old, new = written[key]
        if new is None:
            if event not in _REPLACING and not event.endswith(b"store"):
                yield event, key
            yield b"del", key
            continue
        if old is None or event in _ADDING:
            yield b"new", key
        expires = deadline_of(new) is not None
        yield b"persist" if event == b"expire" and not expires else event, key
        if event == b"set" and expires and not keeps_expiry:
            yield b"expire", key
