"""A fake node whose slots freeze and migrate, and whose groups refuse commands on slots they do not serve.

The groups share an engine, so a slot's keys are at its new owner at once.  As in a cluster, the owner may
change before the node's map does (`hand_over`, then `show`).
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Iterable
from typing import Any

from redraft.accel.scan import key_slot, scan_args
from redraft.accel.words import split_request
from redraft.base.resp import encode_request
from redraft.commands.context import Context
from redraft.commands.generic.keyspace_commands import AS_OF, WRITTEN
from redraft.commands.reply import POSTPONED, REFUSED
from redraft.replica.request import Request, deliver
from redraft.replica.state.execute import execute_batch
from redraft.replica.state.request_slots import slots_of_request
from redraft.storage.keyspace.keyspace import NO_SINGLE_SLOT
from redraft.topology.cluster_map import Group
from redraft.topology.slots import decode_ranges, owner_table, ranges_of
from redraft.transactions.requests.folded_transactions import split_requests
from tests.support.server.fake_node import NOW_UNIX_MS, FakeNode
from tests.support.server.harness import Site


class MigratingNode(FakeNode):
    """`owners` has the actual group of each slot, `group_of_slot` the one that the node knows."""

    def __init__(self, **settings: Any) -> None:
        super().__init__(**settings)
        self.owners = list(self.group_of_slot)
        self.frozen: set[int] = set()
        self.executed: list[tuple[int, list[bytes]]] = []
        self.refusals = 0
        self.postpones: Callable[[], bool] = lambda: False
        """Says whether the replies to a request are large enough for now."""
        for group, context in self.contexts.items():
            context.keyspace.collections_made = group << 32  # they share an engine

    # ---- migrations ----

    def hand_over(self, slots: Iterable[int], target: int) -> None:
        """Let the target serve the slots from now on, instead of their current group."""
        moved = sorted(slots)
        keyspace = self.contexts[target].keyspace
        keyspace.index += 1
        keyspace.mark_modified(moved)
        for slot in moved:
            source = self.contexts[self.owners[slot]].keyspace
            source.key_count -= keyspace.engine.slot_size(slot)
            keyspace.key_count += keyspace.engine.slot_size(slot)
            self.owners[slot] = target
        self.frozen.difference_update(moved)
        for group, context in self.contexts.items():
            context.keyspace.slots = self._slots(group)

    def show(self) -> None:
        """Update the node's map."""
        groups = [
            Group(group.group_id, tuple(ranges_of(self._slots(group.group_id))), group.voters)
            for group in self.map.groups
        ]
        table = owner_table([(group.group_id, group.slots) for group in groups])
        self.map = dataclasses.replace(self.map, groups=tuple(groups), group_of_slot=table)
        self.group_of_slot = table
        self.clients.map_changed()

    def migrate(self, slots: Iterable[int], target: int) -> None:
        """Hand over slots, and update the map."""
        self.hand_over(slots, target)
        self.show()

    def foreign(self, group: int) -> frozenset[int]:
        return self.frozen.union(slot for slot, owner in enumerate(self.owners) if owner != group)

    def _slots(self, group: int) -> list[int]:
        return [slot for slot, owner in enumerate(self.owners) if owner == group]

    # ---- execution ----

    def execute(self, request: Request) -> None:
        if request.group not in self.contexts:
            super().execute(request)
            return
        replies: list[bytes] = []
        for command in split_requests(request.data):
            if replies and (replies[-1] in (REFUSED, POSTPONED)):
                replies.append(replies[-1])
            elif replies and self.postpones():
                replies.append(POSTPONED)
            else:
                replies.append(self._execute(request, command))
        self.refusals += replies.count(REFUSED)
        deliver((request,), replies, self.clients.refused)

    def _execute(self, request: Request, command: bytes) -> bytes:
        group, args = request.group, split_request(command)
        (number, slot, _), _ = scan_args(command)
        if any(
            self.owners[each] != group or each in self.frozen for each in slots_of_request(number, slot, args)
        ):
            return REFUSED
        self.executed.append((group, args))
        context = self.contexts[group]
        context.keyspace.index += request.write
        if args[0] == b"REDRAFT" and args[1] == b"SLOTS" and args[3] not in {AS_OF, WRITTEN}:
            return self._for_slots(context, args, request)
        context.begin(now_ms=NOW_UNIX_MS + int(self.clock_ms), write=request.write)
        keyspace = context.keyspace
        is_internal = args[0] == b"REDRAFT"  # these look at the slots of their keys themselves
        keyspace.foreign = self.foreign(group) if is_internal else frozenset()
        keyspace.guarded = {*keyspace.foreign, *keyspace.transactions.locked, *NO_SINGLE_SLOT}
        return execute_batch(context, command, [(1, request.proto)])[0]

    def _for_slots(self, context: Context, args: list[bytes], request: Request) -> bytes:
        """Carry the command out with the keyspace made that of just these slots."""
        keyspace = context.keyspace
        owned, count = keyspace.slots, keyspace.key_count
        keyspace.slots = [each for first, last in decode_ranges(args[2]) for each in range(first, last + 1)]
        inside = keyspace.key_count = sum(map(keyspace.engine.slot_size, keyspace.slots))
        context.begin(now_ms=NOW_UNIX_MS + int(self.clock_ms), write=request.write)
        reply = execute_batch(context, encode_request(args[3:]), [(1, request.proto)])[0]
        keyspace.slots, keyspace.key_count = owned, count - inside + keyspace.key_count
        return reply


class MigratingSite(Site):
    """A site whose node's slots move."""

    node: MigratingNode

    def __init__(self, **settings: object) -> None:
        super().__init__(MigratingNode(**settings))

    def key(self, group: int, nth: int = 0) -> str:
        """The nth key of the form k<n> that a group serves."""
        found = [f"k{n}" for n in range(300) if self.node.owners[slot_of(f"k{n}")] == group]
        return found[nth]


def slot_of(key: str) -> int:
    """The slot of a key."""
    return key_slot(key.encode())
