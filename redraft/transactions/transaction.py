"""A client's commands on their way through the tries."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from operator import attrgetter
from typing import TYPE_CHECKING, Final, NamedTuple

from redraft.commands.command import CommandKind
from redraft.transactions.retries import Retries

if TYPE_CHECKING:
    from redraft.node.node_api import NodeApi
    from redraft.storage.keyspace.group_votes import Branch
    from redraft.transactions.division import ClientCommand, Plan
    from redraft.transactions.outcomes import Then

_KIND: Final = attrgetter("row.kind")


class WatchedKey(NamedTuple):
    """A key that the client watches: its group, and the index of that one's log since when it does."""

    key: bytes
    group: int
    since: int


class Transaction(Retries):
    """One command with keys in several groups, or those between MULTI and EXEC."""

    __slots__ = (
        "absent", "branches", "commands", "counted", "groups", "indexes", "is_batched", "is_loose",
        "is_stuck", "is_wanted", "plan", "slot_map", "then", "watched", "writes",
    )  # fmt: skip

    author = 0
    """As in `redraft.replica.request.Request`."""
    branches: Mapping[int, Branch]
    """Of a divided write, by group."""
    plan: Plan | None
    groups: list[int]
    """Of a lookup: that of each key."""

    def __init__(
        self,
        node: NodeApi,
        commands: Sequence[ClientCommand],
        then: Then,
        watched: Sequence[WatchedKey] = (),
        has_priority: bool = False,
        is_wanted: Callable[[], bool] | None = None,
    ) -> None:
        Retries.__init__(self, node, 0, has_priority)
        self.commands = commands
        self.then = then
        self.watched = watched
        self.is_wanted = is_wanted
        self.absent: tuple[bytes, ...] = ()
        """Keys that must not exist."""
        self.writes = CommandKind.WRITE in map(_KIND, commands)
        self.is_batched = True
        """Whether the next try may share a batch."""
        self.is_stuck: bool | None = None
        """Whether its own keys were locked when its batch had waited for too long; None before that."""
        self.is_loose = False
        """Whether it is a DBSIZE or KEYS that need not be of one instant."""
        self.slot_map: Sequence[int] = ()
        """By which `plan` and `branches` were made."""
        self.indexes: Mapping[int, int] = {}
        """What the groups have told the last try: a node without their replicas knows nothing newer."""
        self.counted: frozenset[int] = frozenset()
        """The groups that have counted its keys as hits and misses."""

    @property
    def keys(self) -> list[bytes]:
        """Those that are known beforehand."""
        return [each.key for each in self.watched] + [key for each in self.commands for key in each.keys]
