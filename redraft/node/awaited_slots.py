"""The slots in which blocked clients wait to take elements, as all nodes know them.

A pipeline that pushes there, and then does anything else there, is sent in two parts.  So the second part
waits for the woken clients like any new command (`served_keys`).  This only orders commands: nothing is lost
if a message is.  A pipeline is cut once for each group, so it costs one more round at most.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import TYPE_CHECKING, Final

from redraft.accel.scan import LOOSE, scan_args
from redraft.commands import semantics
from redraft.commands.request_slots import slots_of_request
from redraft.commands.slot_guard import requests_of
from redraft.commands.table.all_commands import COMMAND_IDS
from redraft.replica.request import Request
from redraft.transport.keyspace_messages import Awaited
from redraft.transport.node_messages import NO_GROUP

if TYPE_CHECKING:
    from redraft.node.context import NodeContext
    from redraft.node.peer_links import Links

ANNOUNCED_MS: Final = 1000.0
"""How often a node repeats the slots of its blocked clients; they count for three times as long."""


def _numbers(names: bytes) -> frozenset[int]:
    return frozenset(COMMAND_IDS[name] | flag for name in names.split() for flag in (0, LOOSE))


_PUSHES: Final = _numbers(b"lpush rpush zadd xadd")
_ADDING: Final = _PUSHES | _numbers(b"lmove rpoplpush zincrby rename renamenx copy restore exec")


class _FirstPart(Request):
    """When it is answered, it submits the second part.

    The client gets the replies to both together: if it has closed its socket, sending the first ones would
    end the connection, and drop the commands that are left.
    """

    __slots__ = ("_submit_rest", "_whole", "author")

    def __init__(self, whole: Request, count: int, size: int, submit_rest: Callable[[Request], None]) -> None:
        super().__init__(whole.group, whole.data[:size], count, whole.proto, write=True)
        self._whole, self._submit_rest, self.author = whole, submit_rest, whole.author

    def complete(self, replies: list[bytes]) -> None:
        self._submit_rest(_SecondPart(self._whole, replies))

    def complete_part(self, replies: list[bytes]) -> None:
        self._whole.complete_part(replies)


class _SecondPart(Request):
    __slots__ = ("_first_replies", "_whole", "author", "takes_long_replies")

    def __init__(self, whole: Request, first_replies: list[bytes]) -> None:
        super().__init__(whole.group, whole.data, whole.count, whole.proto, write=True)
        self.leave_out(len(first_replies))
        self._whole, self._first_replies = whole, first_replies
        self.author, self.takes_long_replies = whole.author, whole.takes_long_replies

    def complete(self, replies: list[bytes]) -> None:
        self._whole.complete(self._first_replies + replies)

    def complete_part(self, replies: list[bytes]) -> None:
        self._whole.complete_part(self._first_replies + replies)


class AwaitedSlots:
    """One node's; `slots` is empty while no client of the cluster is blocked in a pop."""

    def __init__(self, context: NodeContext, links: Links) -> None:
        self._context = context
        self._links = links
        self.slots: dict[int, float] = {}
        """With the time until which each counts."""
        self._announced: set[int] = set()
        self.renewal_ms = 0.0
        """When `renew` is due."""

    def announce(self, slots: Collection[int]) -> None:
        """A client of this node waits, and will write in these slots."""
        if not self._announced.issuperset(slots) and self._context.semantics >= semantics.AWAITED_SLOTS:
            self._announced.update(slots)
            message = Awaited(sorted(slots))
            for peer in self._links.by_peer:
                self._links.send(peer, NO_GROUP, message)
            self.on_awaited(self._context.node_id, NO_GROUP, message)

    def renew(self, slots: Collection[int]) -> None:
        """Announce the slots of all clients that still wait here, and forget those that nobody has named."""
        now_ms = self._context.now_ms()
        self.renewal_ms, self._announced = now_ms + ANNOUNCED_MS, set()
        self.slots = {slot: until_ms for slot, until_ms in self.slots.items() if until_ms > now_ms}
        self.announce(slots)

    def on_awaited(self, _peer: int, _group: int, message: Awaited) -> None:
        """A node has blocked clients."""
        self.slots.update(dict.fromkeys(message.slots, self._context.now_ms() + 3 * ANNOUNCED_MS))

    def first_part(self, request: Request, submit_rest: Callable[[Request], None]) -> Request:
        """Return what to submit for a client's pipeline now: usually all.  `submit_rest` gets the rest."""
        place = self.find_cut(request.data) if request.write and request.count > 1 else None
        return request if place is None else _FirstPart(request, *place, submit_rest)

    def find_cut(self, data: bytes) -> tuple[int, int] | None:
        """Return the number and the bytes of the commands before the first that has to wait, if any does."""
        commands, awaited = scan_args(data)[0], self.slots.keys()
        numbers, slots = set(commands[0::3]), commands[1::3]
        if (
            numbers.isdisjoint(_ADDING)
            or numbers <= _PUSHES
            or (min(slots) >= 0 and awaited.isdisjoint(slots))
        ):
            return None
        has_added, size = False, 0
        for count, each in enumerate(requests_of(data)):
            if not awaited.isdisjoint(slots_of_request(each.number, each.slot, each.words)):
                if has_added and each.number not in _PUSHES:
                    return count, size
                has_added |= each.number in _ADDING
            size = each.end
        return None
