"""Computes the changes that make a standby match a backup: keys, functions, scripts, indexes and users."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import NamedTuple

from redraft.base.databases import STANDBY_KEY
from redraft.search.model.schema import Definition
from redraft.search.model.schema_parser import create_words
from redraft.tools.backup.restore import set_users
from redraft.tools.backup.state import BackupState
from redraft.tools.client import Client
from redraft.tools.standby.writer import Write, Writer
from redraft.tools.transfer.indexes import change_index, create_command, definition_of, drop_indexes
from redraft.tools.transfer.loader import by_database, windows
from redraft.tools.transfer.reporter import Meter
from redraft.tools.transfer.scan_import import differ, read_keys
from redraft.tools.transfer.values import commands_for
from redraft.topology.users import DEFAULT_USER, UserRecord
from redraft.transactions.scripting.programs import dump_libraries


def differing_keys(state: BackupState, writer: Writer, meter: Meter) -> Iterator[Write]:
    """Yield the writes that make a standby's keys match a backup.  Deletions come first, to free memory."""
    client, has_key, shared, done = writer.client, state.key_finder(), set(), 0
    for database in range(writer.capacity.databases):
        for key in (key for _, keys in client.scan(database) for key in keys):
            if has_key(database, key):
                shared.add(database)
            elif database or key != STANDBY_KEY:
                yield database, (b"DEL", key)
    for window in windows(state.records()):
        for database, records in by_database(window):
            wanted = {each.key: each for each in records}
            found = read_keys(client, database, list(wanted)) if database in shared else ()
            same = {key for part in found for key, each in part.items() if not differ(wanted[key], each)}
            yield from (
                (database, words) for each in records if each.key not in same for words in commands_for(each)
            )
        meter.update(done := done + len(window))


class Definitions(NamedTuple):
    """The cluster metadata that is copied to a standby.  A field is None if its state is unknown."""

    libraries: list[bytes] | None = None
    scripts: frozenset[bytes] = frozenset()
    indexes: list[Definition] | None = None
    users: frozenset[UserRecord] = frozenset()

    def write(self, client: Client, old: Definitions, say: Callable[[str], None]) -> None:
        """Apply the differences from `old` to a standby, except for the client's own user.  Idempotent."""
        if self.libraries != old.libraries:
            client.call_in(0, [("FUNCTION", "RESTORE", dump_libraries(self.libraries or ()), "FLUSH")])
        if was_flushed := old.scripts - self.scripts:
            client.call_in(0, [("SCRIPT", "FLUSH")])
        client.call_in(
            0, [("SCRIPT", "LOAD", each) for each in self.scripts if was_flushed or each not in old.scripts]
        )
        if self.indexes != old.indexes:
            _write_indexes(client, self.indexes or [], old.indexes or [], say)
        if self.users != old.users:
            own, names = client.call_in(0, [("ACL", "WHOAMI"), ("ACL", "USERS")])
            set_users(client, (user for user in self.users - old.users if user.name != own))
            surplus = set(names) - {own, DEFAULT_USER, *(user.name for user in self.users)}
            client.call_in(0, [("ACL", "DELUSER", name) for name in surplus])


def _write_indexes(
    client: Client, new: list[Definition], old: list[Definition], say: Callable[[str], None]
) -> None:
    """Make a standby's search indexes match `new`, without rebuilding those that already match."""
    drop_indexes(client, lambda name: all(each.name != name for each in new))
    for alias in {alias for each in old for alias in each.aliases}.difference(
        *(each.aliases for each in new)
    ):
        change_index(client, 0, [b"FT.ALIASDEL", alias], say)
    for index in (each for each in new if each not in old):
        found = create_command(*client.pipeline_in(0, [("FT.INFO", index.name)]))
        if found is None or create_words(definition_of(found)) != create_words(index):
            drop_indexes(client, index.name.__eq__)
            change_index(client, 0, create_words(index), say)
        for alias in index.aliases:
            change_index(client, 0, [b"FT.ALIASUPDATE", alias, index.name], say)
