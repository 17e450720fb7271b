"""A node's cache of the cluster's index definitions, and the means to change them.

Every node has a catalog even if search is never used, so this module imports none of the search libraries.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from math import inf
from typing import Final

from msgspec import msgpack

from redraft.base.denial import ANY_TYPE, IndexedPrefixes
from redraft.base.long_reply import Reply
from redraft.base.resp import CommandError
from redraft.node.node_api import NodeApi
from redraft.node.runtime.scheduler import Task
from redraft.replica.stored_scripts import INDEXES
from redraft.search.model.limits import DEFINITION_BYTES_MAX, DEFINITIONS_BYTES_MAX
from redraft.search.model.schema import Definition
from redraft.topology.scripts import ChangeIndexes
from redraft.topology.state import TOPOLOGY_GROUP
from redraft.transactions.versioned_hash import VersionedHash

UNKNOWN_INDEX: Final = b"Unknown index name"
INDEXES_MAY_REMAIN: Final = b"TIMEOUT The keys were deleted, but the search indexes may remain"


class IndexCatalog(VersionedHash[Definition]):
    def __init__(self, node: NodeApi) -> None:
        super().__init__(node, INDEXES, Definition, DEFINITIONS_BYTES_MAX, _change_command)
        self._refresh: Task | None = None
        self._prefixes: tuple[int, IndexedPrefixes] = 0, {}

    def stored(self) -> Collection[Definition]:
        """Return the cached definitions without waiting, and begin to fetch newer ones if there are any."""
        if self.is_behind() and (self._refresh is None or self._refresh.has_ended):
            self._refresh = self._node.scheduler.spawn(self._try_refresh)
        return self.cached.values()

    def prefixes(self) -> IndexedPrefixes | None:
        """Return the prefixes of the cached indexes, or None if there are none but the cache is behind."""
        if self._prefixes[0] != self.version:
            found = defaultdict[str, set[bytes]](set)
            for each in self.cached.values():
                for group in (ANY_TYPE, "json" if each.on_json else "hash"):
                    found[group].update(each.prefixes)
            self._prefixes = self.version, {group: tuple(sorted(found[group])) for group in found}
        return self._prefixes[1] or (None if self.is_behind() else {})

    def remove_unused_files(self) -> None:
        """Remove the saved indexes whose definition or replica is gone."""
        node, ids = self._node, {each.id for each in self.cached.values()}

        def is_wanted(group: int, index_id: int) -> bool:
            gateway = node.gateways.get(group)
            is_hosted = group in node.replicas or (
                gateway is not None and node.node_id in gateway.group.voters
            )
            return is_hosted and (index_id in ids or index_id > self.version)

        node.index_files.keep_only(is_wanted)

    def version_before_flush(self) -> float:
        """Return the version whose indexes a flush drops if it begins now, or infinity if that is unknown.

        A later index must stay, because its client may have created it after seeing the flush.
        """
        if self._may_have_indexes():
            with suppress(CommandError):
                self.current()
                return self.version
        return inf

    def drop_all(self, version: float = inf, is_due: Callable[[], bool] = lambda: True) -> None:
        """Drop the indexes up to a version after a flush, if `is_due`, which may wait.

        May raise CommandError.  Without indexes, a flush does not need the topology group.
        """

        def drop(definitions: dict[bytes, Definition]) -> None:
            for name in [name for name, each in definitions.items() if each.id <= version]:
                del definitions[name]

        try:
            if self._may_have_indexes() and (self.current() if version == inf else self.cached) and is_due():
                self.change(drop)
        except CommandError:
            if self.cached or self.is_behind():
                raise CommandError(INDEXES_MAY_REMAIN) from None

    def _may_have_indexes(self) -> bool:
        return bool(self.cached) or self.is_behind() or self._node.has_leader(TOPOLOGY_GROUP)

    def _try_refresh(self) -> None:
        with suppress(CommandError):
            self.current()

    def using(self, name: bytes, reply_for: Callable[[Definition], Reply]) -> Reply | None:
        """Return `reply_for` applied to an index's current definition, or None if there is no such index.

        The reply is computed optimistically from the cached definition while the catalog's version is being
        read, and recomputed if that definition turns out to be stale.
        """
        asked = self.ask_version()
        assumed = None if self.is_behind() else find(self.cached, name)
        reply = _reply_or_error(reply_for, assumed) if assumed else None
        if (definition := find(self.current(asked), name)) == assumed:
            return reply
        return _reply_or_error(reply_for, definition) if definition else None


def _reply_or_error(reply_for: Callable[[Definition], Reply], definition: Definition) -> Reply:
    try:
        return reply_for(definition)
    except CommandError as failure:
        return failure.reply


def find(definitions: Mapping[bytes, Definition], name: bytes) -> Definition | None:
    """Look up an index definition by name or alias."""
    return definitions.get(name) or next(
        (each for each in definitions.values() if name in each.aliases), None
    )


def _change_command(version: int, put: dict[bytes, Definition], delete: tuple[bytes, ...]) -> ChangeIndexes:
    encoded = {name: msgpack.encode(definition) for name, definition in put.items()}
    if any(len(each) > DEFINITION_BYTES_MAX for each in encoded.values()):
        raise CommandError(f"ERR The definition of an index may have at most {DEFINITION_BYTES_MAX} bytes")
    return ChangeIndexes(version, encoded, delete)
