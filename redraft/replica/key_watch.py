"""Tracks which keys a derived structure, such as a search index, must reread from a replica.

After each entry, every key of database 0 that matches a watched prefix and may have changed is in `keys` or
`imported`, or its slot is in `slots`.  The consumer removes keys and slots as it rereads them.  None of this
state is replicated.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from typing import Final

from redraft.accel.by_slot import SlotSet
from redraft.accel.words import slots_of_keys
from redraft.base.databases import STANDBY_KEY
from redraft.commands.generic.database_commands import keys_in
from redraft.replica.apply import Applier
from redraft.replica.state.change_recorder import recorder_of
from redraft.storage.keyspace.group_votes import Phase, Vote

STALE_KEYS_MAX: Final = 200_000
"""The number of changed keys to track individually.  For further keys, only the slot is recorded."""


class KeyWatch:
    """Collects the changed keys of a replica that match given prefixes, until it is closed."""

    def __init__(
        self, applier: Applier, prefixes: tuple[bytes, ...], on_stale: Callable[[], None] = lambda: None
    ) -> None:
        """Start watching.

        `on_stale` is called in the middle of applying an entry, so it must not read keys.
        """
        self.keyspace = applier.keyspace
        self._prefixes = prefixes
        self._on_stale = on_stale
        self.keys: dict[bytes, None] = {}
        self.slots = SlotSet()
        self.imported: dict[bytes, None] = {}
        """The keys that a migration has written, and that no client could see at that time."""
        self.collections: dict[tuple[int, int], bytes] = {}
        """Maps (slot, id) to the key of each imported collection that the consumer has read.

        The consumer fills this in, because an import of members does not name their key.
        """
        self._mark = self._written = applier.applied_index
        self._recorder = recorder_of(self.keyspace)
        self._recorder.watch(self, prefixes)

    def close(self) -> None:
        self._recorder.unwatch(self, self._prefixes)
        self._on_stale = lambda: None  # The callback refers to the owner of this watch.

    def matching(self, keys: Iterable[bytes]) -> dict[bytes, None]:
        """Filter stored key names, returning those in database 0 that match a watched prefix."""
        return dict.fromkeys(
            keys_in(0, [key for key in keys if key.startswith(self._prefixes) and key != STANDBY_KEY])
        )

    def on_keys(self, keys: list[bytes]) -> None:
        """Note that keys were written or removed."""
        stale = self.matching(keys)
        if len(self.keys) >= STALE_KEYS_MAX:
            self.slots.update(slots_of_keys(list(stale)))
        else:
            self.keys |= stale
        if stale:
            self._written = self.keyspace.index
            self._on_stale()

    def on_slots(self, slots: Collection[int]) -> None:
        """Note that any key of these slots may have changed."""
        if slots:
            self.slots.update(slots)
            self.on_served()

    def on_served(self) -> None:
        """Note that the group has started or stopped serving some slots."""
        # The slots may contain writes of transactions that their previous group executed.
        self._mark = max(self._mark, self.keyspace.index)
        self._on_stale()

    def on_import(self, keys: list[bytes], collections: set[tuple[int, int]]) -> None:
        """Note which keys, and the members of which (slot, id), a migration has written."""
        owners = [self.collections[each] for each in sorted(self.collections.keys() & collections)]
        if stale := self.matching(keys + owners):
            self.imported |= stale
            self._on_stale()

    def on_transaction(self, vote: Vote) -> None:
        """Note that the group has executed its part of a transaction over several groups."""
        if self._concerns(vote):
            self._mark = self.keyspace.index

    def is_marked_after(self, index: int) -> bool:
        """Return whether a cross-group transaction may have written watched keys after entry `index`."""
        return self._mark > index

    def may_differ_from(self, index: int) -> bool:
        """Return whether any watched key may have changed after entry `index`, or is about to."""
        return max(self._mark, self._written) > index or self.is_locked()

    def is_locked(self) -> bool:
        """Return whether a prepared cross-group transaction has locked a watched key.

        The transaction's client may already have its reply, although this group hasn't executed the writes.
        """
        transactions = self.keyspace.transactions
        return bool(transactions.locked) and any(
            vote.phase is Phase.PREPARED and self._concerns(vote) for vote in transactions.votes.values()
        )

    def _concerns(self, vote: Vote) -> bool:
        return vote.keys is None or bool(self.matching(vote.keys))
