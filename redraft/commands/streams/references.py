"""KEEPREF, DELREF and ACKED, which control how deleting a stream entry affects consumer groups.

A consumer group *refers* to an entry if the entry is pending in the group, or the group has not read it yet.
"""

from __future__ import annotations

from enum import Enum
from typing import Final

from redraft.commands.streams.consumer_group import ConsumerGroup, groups_of
from redraft.commands.streams.stream import Stream
from redraft.commands.streams.stream_id import MAX_ID


class Rule(Enum):
    """The policy for deleting a stream entry that consumer groups refer to, named after its option."""

    KEEPREF = b"keepref"
    """The stream entry is deleted, but stays in the groups' pending lists."""
    DELREF = b"delref"
    """The stream entry is deleted, and removed from all pending lists."""
    ACKED = b"acked"
    """The stream entry is deleted only if every consumer group has read and acknowledged it."""


RULES: Final = {rule.value: rule for rule in Rule}


class References:
    """Applies KEEPREF, DELREF or ACKED to one stream.  Call `save` before saving the stream."""

    __slots__ = ("_changed", "_groups", "_rule", "last_deletable_id")

    def __init__(self, stream: Stream, rule: Rule, opened: ConsumerGroup | None = None) -> None:
        """`opened` is a consumer group that the command is already modifying, and must not be reloaded."""
        self._rule = rule
        groups = groups_of(stream) if rule is not Rule.KEEPREF else []
        self._groups = [opened if opened and opened.name == each.name else each for each in groups]
        self._changed: dict[bytes, ConsumerGroup] = {}
        read = [group.last_id for group in groups if rule is Rule.ACKED]
        self.last_deletable_id = min(read, default=MAX_ID)
        """The highest entry ID that may be deleted.  With ACKED, some group has not read beyond it."""

    def deletable(self, ids: list[bytes]) -> list[bytes]:
        """Filter entry IDs down to those that the deletion policy allows to be deleted."""
        if self._rule is Rule.ACKED:
            ids = [entry_id for entry_id in ids if entry_id <= self.last_deletable_id]
            for group in self._groups:
                ids = group.not_pending(ids)
        return ids

    def remove(self, ids: list[bytes]) -> None:
        """With DELREF, remove deleted entries from every consumer group's pending list."""
        for group in self._groups if self._rule is Rule.DELREF else ():
            if group.pending and group.acknowledge(ids):
                self._changed[group.name] = group

    def save(self) -> bool:
        """Write the consumer groups that have changed, and return whether there were any."""
        for group in self._changed.values():
            group.save()
        return bool(self._changed)
