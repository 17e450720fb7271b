"""Computes the changes that make a standby match the keys and definitions of a backup."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import suppress
from itertools import compress, zip_longest
from typing import NamedTuple

from redraft.base.databases import STANDBY_KEY
from redraft.search.model.schema import Definition
from redraft.search.model.schema_parser import create_words
from redraft.tools.backup.restore import set_users
from redraft.tools.backup.state import BackupState
from redraft.tools.client import Client, RefusedError
from redraft.tools.standby.role import tell
from redraft.tools.standby.staged_writes import Write
from redraft.tools.standby.writer import Writer
from redraft.tools.transfer.change_rules import add_rules, drop_rules
from redraft.tools.transfer.indexes import change_index, create_command, definition_of, drop_indexes
from redraft.tools.transfer.loader import by_database, windows
from redraft.tools.transfer.records import KeyRecord
from redraft.tools.transfer.reporter import Meter
from redraft.tools.transfer.scan_import import differ, read_keys
from redraft.tools.transfer.values import canonical, commands_for, timed_fields
from redraft.topology.change_rules import RuleTable
from redraft.topology.users import DEFAULT_USER, UserRecord
from redraft.transactions.scripting.programs import dump_libraries, sha1hex


def differing_keys(
    state: BackupState, writer: Writer, meter: Meter, names: set[bytes] | None = None
) -> Iterator[Write]:
    """Yield the writes that make a standby's keys, or those with the given names, match a consistent state.

    Deletions come first, to free memory.
    """
    client, has_key, shared, done = writer.client, state.key_finder(), set(), 0
    databases = range(writer.capacity.databases)
    for database in databases:
        for key in _existing(client, database, names):
            if has_key(database, key):
                shared.add(database)
            elif database or key != STANDBY_KEY:
                yield database, (b"DEL", key)
    read = state.key_reader()
    named = (read(database, key) for database in databases for key in names or () if has_key(database, key))
    for window in windows(state.records() if names is None else filter(None, named)):
        for database, records in by_database(window):
            same = _unchanged(client, records, writer.instant_ms, is_shared=database in shared)
            yield from (
                (database, words) for each in records if each.key not in same for words in commands_for(each)
            )
        meter.update(done := done + len(window))


def _existing(client: Client, database: int, names: set[bytes] | None) -> Iterator[bytes]:
    if names is None:
        for _, keys in client.scan(database):
            yield from keys
    elif client.call_in(database, [("DBSIZE",)])[0]:
        for keys in windows(names, size_of=len):
            yield from compress(keys, client.call_in(database, [("EXISTS", key) for key in keys]))


def _unchanged(client: Client, records: list[KeyRecord], unix_ms: int, *, is_shared: bool) -> set[bytes]:
    """Return the keys of one database that a standby already has right.  Unless `is_shared`, it has none."""
    left, same = {each.key: each for each in records}, set[bytes]()
    with suppress(RefusedError):  # A value that is too large for DUMP is written again.
        for part in read_keys(client, records[0].database, list(left)) if is_shared else ():
            same.update(key for key, each in part.items() if is_equivalent(left.pop(key), each, unix_ms))
    return same | {key for key, each in left.items() if is_equivalent(each, None, unix_ms)}


def is_equivalent(one: KeyRecord, other: KeyRecord | None, unix_ms: int) -> bool:
    """Return whether two copies of a key agree, except in what has expired by `unix_ms`."""
    if other is None:
        return _has_expired(one, unix_ms)
    if not differ(one, other) or (_has_expired(one, unix_ms) and _has_expired(other, unix_ms)):
        return True
    pairs = zip_longest(_lasting_parts(one, unix_ms), _lasting_parts(other, unix_ms))
    return one.expires_at_ms == other.expires_at_ms and all(a == b for a, b in pairs)


def _has_expired(record: KeyRecord, unix_ms: int) -> bool:
    if record.expires_at_ms is not None and record.expires_at_ms <= unix_ms:
        return True
    fields = timed_fields(record)
    return bool(fields) and all(at and at <= unix_ms for _, _, at in fields)


def _lasting_parts(record: KeyRecord, unix_ms: int) -> Iterator[object]:
    expired = {each for each in timed_fields(record) if each[2] and each[2] <= unix_ms}
    for part in canonical(record):
        yield part - expired if isinstance(part, set) else part


class Definitions(NamedTuple):
    """The cluster metadata that is copied to a standby.  A field is None if its state is unknown."""

    libraries: list[bytes] | None = None
    scripts: frozenset[bytes] = frozenset()
    indexes: list[Definition] | None = None
    users: frozenset[UserRecord] = frozenset()
    change_rules: RuleTable | None = None
    script_flushes: int | None = None

    def write(self, client: Client, old: Definitions, say: Callable[[str], None]) -> None:
        """Apply the differences from `old` to a standby, except for the client's own user.  Idempotent."""
        if self.libraries != old.libraries:
            client.call_in(0, [("FUNCTION", "RESTORE", dump_libraries(self.libraries or ()), "FLUSH")])
        was_flushed = self.script_flushes != old.script_flushes or bool(old.scripts - self.scripts)
        if was_flushed or (self.scripts, self.indexes) != (old.scripts, old.indexes):
            shas, aliases = map(set, tell(client, "DEFINITIONS"))
            _write_scripts(client, self.scripts, shas, was_flushed=was_flushed)
            for alias in aliases - aliases_of(self.indexes or []).keys():
                change_index(client, 0, [b"FT.ALIASDEL", alias], say)
            _write_indexes(client, self.indexes or [], old.indexes or [], say)
        if self.change_rules is not None and self.change_rules != old.change_rules:
            drop_rules(client, kept=self.change_rules.rules)
            add_rules(client, self.change_rules, old.change_rules or RuleTable(), say)
        if self.users != old.users:
            own, names = client.call_in(0, [("ACL", "WHOAMI"), ("ACL", "USERS")])
            set_users(client, (user for user in self.users - old.users if user.name != own))
            surplus = set(names) - {own, DEFAULT_USER, *(user.name for user in self.users)}
            client.call_in(0, [("ACL", "DELUSER", name) for name in surplus])


def aliases_of(indexes: list[Definition]) -> dict[bytes, bytes]:
    """Return the name of the index that each alias stands for."""
    return {alias: each.name for each in indexes for alias in each.aliases}


def _write_scripts(client: Client, scripts: frozenset[bytes], shas: set[bytes], *, was_flushed: bool) -> None:
    """Load the scripts that a standby lacks.  Those of its readers stay, unless the source `was_flushed`."""
    wanted = {sha1hex(each): each for each in scripts}
    if was_flushed and shas - wanted.keys():
        client.call_in(0, [("SCRIPT", "FLUSH")])
        shas = set()
    client.call_in(0, [("SCRIPT", "LOAD", script) for sha, script in wanted.items() if sha not in shas])


def _write_indexes(
    client: Client, new: list[Definition], old: list[Definition], say: Callable[[str], None]
) -> None:
    """Make a standby's search indexes match `new`, without rebuilding those that already match."""
    drop_indexes(client, lambda name: all(each.name != name for each in new))
    for index in (each for each in new if each not in old):
        found = create_command(*client.pipeline_in(0, [("FT.INFO", index.name)]))
        if found is None or create_words(definition_of(found)) != create_words(index):
            drop_indexes(client, index.name.__eq__)
            change_index(client, 0, create_words(index), say)
        for alias in index.aliases:
            change_index(client, 0, [b"FT.ALIASUPDATE", alias, index.name], say)
