"""Tells a cache of a replica's keys, such as a search index, what it has to read again.

After each entry, every key of database 0 that has one of the prefixes and may have changed is in `keys`, or
its slot is in `slots`.  The cache takes them out as it reads them.  None of this is replicated state.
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
"""Beyond this number, only the slots of changed keys are kept."""


class KeyWatch:
    """Watches the keys with some prefixes in one state of a replica, until it is closed."""

    def __init__(
        self, applier: Applier, prefixes: tuple[bytes, ...], on_stale: Callable[[], None] = lambda: None
    ) -> None:
        """`on_stale` is called while an entry is being applied, so it must not read any key."""
        self.keyspace = applier.keyspace
        self._prefixes = prefixes
        self._on_stale = on_stale
        self.keys: dict[bytes, None] = {}
        self.slots = SlotSet()
        self._mark = applier.applied_index
        self._recorder = recorder_of(self.keyspace)
        self._recorder.watch(self, prefixes)

    def close(self) -> None:
        """Stop watching."""
        self._recorder.unwatch(self, self._prefixes)

    def matching(self, keys: Iterable[bytes]) -> dict[bytes, None]:
        """Return those of some stored keys that are watched."""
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
            self._on_stale()

    def on_slots(self, slots: Collection[int]) -> None:
        """Note that slots were emptied, or that the group has started or stopped serving them."""
        if slots:
            self.slots.update(slots)
            self._mark = max(self._mark, self.keyspace.index)  # They may have had transactions elsewhere.
            self._on_stale()

    def on_transaction(self, vote: Vote) -> None:
        """Note that the group has executed its part of a transaction over several groups."""
        if self._concerns(vote):
            self._mark = self.keyspace.index

    def is_marked_after(self, index: int) -> bool:
        """Whether an entry after `index` may have brought the writes of such a transaction."""
        return self._mark > index

    def is_locked(self) -> bool:
        """Whether such a transaction may be acknowledged, although the group has not executed it yet."""
        transactions = self.keyspace.transactions
        return bool(transactions.locked) and any(
            vote.phase is Phase.PREPARED and self._concerns(vote) for vote in transactions.votes.values()
        )

    def _concerns(self, vote: Vote) -> bool:
        return vote.keys is None or bool(self.matching(vote.keys))
