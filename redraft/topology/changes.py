"""Diffs between topologies, which make the cost of storing and following a change depend on its size.

    change = msgpack [rest, nodes, groups, migrations, has_other_users]
    rest   = the new topology without these three lists, and without its users unless they changed
    nodes, groups, migrations = [[[position, record] ...], [position ...], [record ...]]

The three parts of a list's edit are what is replaced, removed and appended; positions are those in the old
list.  Changes are stored from the semantics of release 0.3 on: in the topology group's state, and in the data
directory.

The topology group keeps the full version under the key `topology`, and the changes under `topology-change:1`,
`topology-change:2` and so on.  Snapshots and backups contain these keys.

Invariants: `patched(before, [change_of(before, after)]) == after` for any two topologies.  Equal topologies
give equal changes, whichever objects they share.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from operator import attrgetter
from typing import Final, Generic, TypeVar

import msgspec
from msgspec.structs import replace

from redraft.base.apply_format import TOPOLOGY_CHANGES_MAX, Local
from redraft.topology.records import GROUP_ID, NODE_ID, GroupRecord, MigrationRecord, NodeRecord, Topology

_COMPARED_AT_ONCE: Final[Local] = 256
_MIGRATION_ID: Final = attrgetter("migration_id")

Record = TypeVar("Record")
Other = TypeVar("Other")


class Edit(msgspec.Struct, Generic[Record], frozen=True, array_like=True):
    """The diff between two lists of records, which is falsy if the lists are equal."""

    replaced: list[tuple[int, Record]]
    """The (old position, new record) pairs of records that changed but kept their id."""
    removed: list[int]
    """The old positions of removed records, ascending.  A reordered record is removed and appended."""
    appended: list[Record]

    def __bool__(self) -> bool:
        return bool(self.replaced or self.removed or self.appended)

    @property
    def written(self) -> list[Record]:
        """The records that the edit replaces or appends, in their new form."""
        return [*(record for _at, record in self.replaced), *self.appended]

    def gone(self, before: Sequence[Record], id_of: Callable[[Record], int]) -> list[int]:
        """Return the ids that the new list does not have any more, ascending."""
        return sorted({id_of(before[at]) for at in self.removed}.difference(map(id_of, self.appended)))

    def converted(self, convert: Callable[[Record], Other]) -> Edit[Other]:
        """Return the edit with `convert` applied to each of its records."""
        replaced = [(at, convert(record)) for at, record in self.replaced]
        return Edit(replaced, self.removed, list(map(convert, self.appended)))

    def apply(self, records: list[Record]) -> None:
        """Apply the edit to the old list of records, in place."""
        for at, record in self.replaced:
            records[at] = record
        for at in reversed(self.removed):
            del records[at]
        records += self.appended


class Change(msgspec.Struct, frozen=True, array_like=True):
    """The diff between two topologies."""

    rest: Topology
    nodes: Edit[NodeRecord]
    groups: Edit[GroupRecord]
    migrations: Edit[MigrationRecord]
    has_other_users: bool


_encoder: Final = msgspec.msgpack.Encoder()
_decoder: Final = msgspec.msgpack.Decoder(Change)


def edit_of(
    before: Sequence[Record], after: Sequence[Record], id_of: Callable[[Record], int]
) -> Edit[Record]:
    """Return the diff between two lists of records.  A record object that they share costs nanoseconds."""
    edit: Edit[Record] = Edit([], [], [])
    if before is after:
        return edit
    old = new = 0
    size = _COMPARED_AT_ONCE
    while old < len(before) and new < len(after):
        if (run := before[old : old + size]) == after[new : new + size]:
            old, new, size = old + len(run), new + len(run), min(2 * size, _COMPARED_AT_ONCE)
        elif size > 1:
            size = max(1, size // 4)
        elif id_of(before[old]) == id_of(after[new]):
            edit.replaced.append((old, after[new]))
            old, new = old + 1, new + 1
        else:
            edit.removed.append(old)
            old += 1
    edit.removed.extend(range(old, len(before)))
    edit.appended.extend(after[new:])
    return edit


def change_of(before: Topology, after: Topology) -> Change:
    """Return the diff that turns the topology `before` into `after`."""
    has_other_users = before.stored_acl != after.stored_acl
    users = after.stored_acl if has_other_users else msgspec.UNSET
    return Change(
        replace(after, nodes=(), groups=(), migrations=(), stored_acl=users),
        edit_of(before.nodes, after.nodes, NODE_ID),
        edit_of(before.groups, after.groups, GROUP_ID),
        edit_of(before.migrations, after.migrations, _MIGRATION_ID),
        has_other_users,
    )


def patched(topology: Topology, changes: Iterable[Change]) -> Topology:
    """Return the result of applying consecutive diffs to a topology."""
    nodes, groups, migrations = list(topology.nodes), list(topology.groups), list(topology.migrations)
    rest, users = topology, topology.stored_acl
    for change in changes:
        change.nodes.apply(nodes)
        change.groups.apply(groups)
        change.migrations.apply(migrations)
        rest = change.rest
        if change.has_other_users:
            users = rest.stored_acl
    return replace(
        rest, nodes=tuple(nodes), groups=tuple(groups), migrations=tuple(migrations), stored_acl=users
    )


def encode_change(change: Change) -> bytes:
    return _encoder.encode(change)


def decode_change(encoded: bytes) -> Change:
    """Decode a topology diff, or raise msgspec.MsgspecError."""
    return _decoder.decode(encoded)


class ChangeAllowance:
    """Limits the diffs stored after a full topology, so that together they never exceed its size."""

    __slots__ = ("_bytes_left", "count")

    def __init__(self, whole_bytes: int = 0) -> None:
        self._bytes_left = whole_bytes
        self.count = 0

    def take(self, change_bytes: int) -> bool:
        """Account for another diff, or return False if the full topology should be stored instead."""
        if self.count >= TOPOLOGY_CHANGES_MAX or change_bytes > self._bytes_left:
            return False
        self.count += 1
        self._bytes_left -= change_bytes
        return True
