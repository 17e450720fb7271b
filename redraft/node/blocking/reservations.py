"""Reservations, which give a blocked client its element before any other client can see it.

**An element that arrives for a blocked client is reserved until that client has retried its command.
Meanwhile, any command that could see or change the element waits, for at most RESERVED_MS_MAX.**

The rule also delays scripts, transactions and the rest of the pipeline that pushed the element, but not
commands whose long arguments were uploaded in advance.  XREAD delays only what may remove its entry.

The group enforces the rule.  Its leader lists the reserved keys in its entries
(`redraft.replica.wait_queue`), and all replicas reject other commands on them
(`redraft.commands.blocking.reserved_keys`).  The woken client's retry is exempt, as is a command that has
waited long enough (`Request.give_priority`).  This module covers what a single group can't see, by answering
three questions:

- *May a new command start?*  (`holding`, `after`)  Along with its reply to the push, a leader that wakes
  clients sends all nodes a *hold*: a notice to delay new commands on the keys that those clients will write.
  Any client that knows of the push therefore finds the element at the destination of a BLMOVE.  On the
  source, BLPOP, BRPOP and pushes to the other end are exempt, because they can't change what a woken client
  gets.  No hold is needed if the retry is in the same entry as the push.
- *When is a rejected command resent?*  (`refused`, `is_released`, `done`)  It is resent when the leader's
  holds on its keys have ended.  A busy queue is never without a hold, so a command that is rejected twice
  places a hold of its own.
- *May scripts or transactions share a batch?*  (`has_waiters`)  A group applies such a batch in one step, so
  a push to a key with blocked clients must not share it with a command that reads the key, nor with
  a push that gets ahead of it (`popped_ends`).

For a pop from a single key, the group's own rejections are enough.  Its hold therefore goes only to the
group's replicas and to nodes that recently sent the group a request (`called`).  Any other node receives the
hold before the reply to its first request.  All other holds are broadcast, because no group rejects commands
on a move's destination or on the remaining keys of a multi-key pop.

Reservations and holds only affect the order of commands, and they expire, so a lost message can neither lose
an element nor block a client forever.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Hashable, Iterable, Mapping
from itertools import islice
from typing import Final, NamedTuple
from zlib import crc32

from redraft.accel.scan import key_slot, scan_commands
from redraft.base.databases import name_of
from redraft.commands.blocking.reserved_keys import RESERVED_BYTES_MAX, RESERVED_KEYS_MAX, RESERVED_MS_MAX
from redraft.commands.blocking.wait_conditions import BlockingCommand
from redraft.commands.command import FIRST, LAST
from redraft.commands.table.all_commands import COMMAND_IDS, COMMANDS
from redraft.node.peers.peer_links import Links
from redraft.node.runtime.context import NodeContext
from redraft.node.transport.keyspace_messages import Hold, WaitedSlots
from redraft.node.transport.node_messages import NO_GROUP
from redraft.replica.state.request_slots import named_keys
from redraft.replica.wait_queue import Ticket

RESTATE_MS: Final = 1000.0
"""How often a node refreshes its blocked requests and their slots.  Slots expire after three periods."""
CALLER_MS: Final = 3 * RESTATE_MS
"""A node receives a group's Hold messages for this time after its last request to the group."""
_POPS: Final = frozenset(at for at, row in enumerate(COMMANDS) if row.blocks and row.blocks.push_behind)

HoldId = tuple[int, int]
"""Identifies a hold (a notice to delay commands on some keys) by its sender and its number.

The number is positive if the hold is for woken clients, and negative if it is for a rejected command.
"""


class _HeldKeys(NamedTuple):
    since_ms: float
    names: frozenset[bytes]
    """The key names as clients send them, without the database prefix."""
    slots: frozenset[int]
    passing: frozenset[int]
    """The commands that are exempt from the delay, as indexes into the command table."""


class _Wakeup(NamedTuple):
    """A Hold message that this node sent as leader, to delay other commands until woken clients retry."""

    group: int
    message: Hold
    requests: dict[Ticket, BlockingCommand]
    """The woken requests that haven't been retried yet."""
    peers: set[int] | None
    """The nodes to which the Hold message was sent, or None if it was broadcast."""


class Reservations:
    """A node's view of which keys are reserved for blocked clients.

    `holds` and `waited_slots` are empty while no client is blocked.
    """

    def __init__(self, context: NodeContext, links: Links) -> None:
        self._context = context
        self._links = links
        self.holds: dict[HoldId, _HeldKeys] = {}
        self.waited_slots: dict[int, float] = {}
        """Maps each slot that a blocked client of any node will use to the time when that expires."""
        self._popped_ends: dict[tuple[int, bytes], float] = {}
        """Like `waited_slots`, but for the `_place` at which those clients pop."""
        self._announced: set[tuple[int, bytes]] = set()
        self._waiting: list[tuple[list[HoldId], Callable[[], None]]] = []
        self._wakeups: dict[int, _Wakeup] = {}
        """The active holds that this node has placed for woken clients, by hold number."""
        self._refused: dict[Hashable, int] = {}
        """Maps each rejected local request to the number of the hold that it placed, or 0 if none."""
        self._last_number = 0
        self._called_ms: dict[int, dict[int, float]] = {}
        """The time of each peer's last request to each group, indexed by group and then by peer."""

    # ---- new commands ----

    def holding(self, requests: bytes) -> list[HoldId]:
        """Return the active holds on keys that must end before these encoded requests may start."""
        commands = scan_commands(requests)
        numbers, slots = set(commands[::3]), set(commands[1::3])
        has_other_slots = min(slots, default=0) < 0
        return [
            hold
            for hold, held in self.holds.items()
            if not numbers <= held.passing
            and (has_other_slots or not slots.isdisjoint(held.slots))
            and any(
                number not in held.passing and name_of(key) in held.names
                for number, key in named_keys(requests, held.slots)
            )
        ]

    def after(self, holds: list[HoldId], then: Callable[[], None]) -> None:
        """Call `then` once these holds on keys have ended.  Later holds are ignored, to avoid starvation."""
        if self.holds.keys().isdisjoint(holds):
            then()
        else:
            self._waiting.append((holds, then))

    @property
    def delays_commands(self) -> bool:
        return bool(self._waiting)

    # ---- refused commands ----

    def refused(self, request: Hashable, keys: Collection[bytes]) -> None:
        """Record that a request was rejected, possibly because its keys are reserved.

        The second rejection places a hold, which delays new commands on the keys until `done` is called.
        """
        if request not in self._refused:
            self._refused[request] = 0
        elif not self._refused[request]:
            hold = self._new_hold(-1, keys)
            self._tell(hold)
            self._refused[request] = hold.number

    def is_released(self, keys: Collection[bytes]) -> bool:
        """Return whether no woken client is about to use any of these keys."""
        return not self.for_woken(keys)

    def for_woken(self, keys: Collection[bytes]) -> list[HoldId]:
        """Return the holds for the woken clients that are about to use any of these keys."""
        holds = self.holds.items()
        return [hold for hold, held in holds if hold[1] > 0 and not held.names.isdisjoint(map(name_of, keys))]

    def done(self, request: Hashable) -> None:
        """Forget an answered request, and release any hold that it placed on its keys."""
        if number := self._refused.pop(request, 0):
            self._tell(Hold(number, []))

    # ---- batches ----

    def has_waiters(self, slots: Iterable[int]) -> bool:
        """Return whether a client of any node may be blocked on one of these slots."""
        return bool(self.waited_slots) and not self.waited_slots.keys().isdisjoint(slots)

    def popped_ends(self, key: bytes) -> bytes:
        """Return the ends at which a client of any node may wait to pop from a key."""
        return b"".join([end for end in (FIRST, LAST) if _place(key, end) in self._popped_ends])

    # ---- for `redraft.node.blocking.blocked_keys` ----

    def announce(self, commands: Iterable[BlockingCommand]) -> None:
        """Tell all nodes the slots of the keys that local blocked clients will write or read."""
        places = sorted(
            {
                _place(key, each.popped_end if at == 0 or each.destination is None else b"")
                for each in commands
                for at, key in enumerate(each.written or each.keys)
            }
        )
        if not self._announced.issuperset(places):
            self._announced.update(places)
            self._tell(WaitedSlots([slot for slot, _ in places], [end for _, end in places]))

    def restate(self, commands: Iterable[BlockingCommand]) -> None:
        """Reannounce the slots of the clients that are still blocked here, and drop expired records."""
        now_ms = self._context.now_ms()
        self.waited_slots = {slot: until for slot, until in self.waited_slots.items() if until > now_ms}
        self._popped_ends = {place: until for place, until in self._popped_ends.items() if until > now_ms}
        self._called_ms = {
            group: called
            for group, called in self._called_ms.items()
            if max(called.values()) > now_ms - CALLER_MS
        }
        self._announced.clear()
        self.announce(commands)

    def called(self, peer: int, group: int) -> None:
        """Record that a peer is using a group, and send it any of the group's Hold messages it lacks."""
        if group not in self._called_ms:
            self._called_ms[group] = {}
        self._called_ms[group][peer] = self._context.now_ms()
        for wakeup in self._wakeups.values():
            if wakeup.group == group and wakeup.peers is not None and peer not in wakeup.peers:
                wakeup.peers.add(peer)
                self._links.send(peer, NO_GROUP, wakeup.message)

    def _callers(self, group: int) -> list[int]:
        since_ms = self._context.now_ms() - CALLER_MS
        return [peer for peer, called_ms in self._called_ms.get(group, {}).items() if called_ms > since_ms]

    def woken(self, group: int, replicas: Iterable[int], requests: Mapping[Ticket, BlockingCommand]) -> None:
        """Tell nodes to delay new commands on the keys that these newly woken requests will write.

        A request that is woken by an earlier BLMOVE's element also prolongs the hold of that BLMOVE.
        """
        for earlier in self._wakeups.values():
            if moved_to := {each.destination for each in earlier.requests.values()} - {None}:
                for ticket, each in requests.items():
                    if any(condition.key in moved_to for condition in each.conditions):
                        earlier.requests[ticket] = each
        sources = [each.key for command in requests.values() for each in command.conditions]
        pushes = {each.push_behind for each in requests.values()}
        holds = [self._new_hold(1, sources, pushes.pop() if len(pushes) == 1 else b"")]
        if destinations := [each.destination for each in requests.values() if each.destination is not None]:
            holds.append(self._new_hold(1, destinations))
        is_refused = all(each.destination is None and len(each.keys) == 1 for each in requests.values())
        # A node with blocked clients contacts the group every second.
        peers = {*replicas, *self._callers(group)} if is_refused else None
        for hold in holds:
            self._tell(hold, peers)
            self._wakeups[hold.number] = _Wakeup(group, hold, dict(requests), peers)

    def tried(self, ticket: Ticket) -> None:
        """Record that a woken request was retried or canceled, and end the holds that waited only for it."""
        for number, wakeup in list(self._wakeups.items()):
            wakeup.requests.pop(ticket, None)
            if not wakeup.requests and self._wakeups.pop(number, None) is not None:
                self._tell(Hold(number, []), wakeup.peers)

    def expire_holds(self) -> None:
        """End the holds on keys that have lasted longer than RESERVED_MS_MAX."""
        for (node_id, number), held in list(self.holds.items()):
            if self._context.now_ms() - held.since_ms > RESERVED_MS_MAX:
                if node_id == self._context.node_id:
                    self._wakeups.pop(number, None)
                self.on_message(node_id, NO_GROUP, Hold(number, []))
        assert self.holds or not self._waiting, "no command waits for a hold that has ended"

    # ---- messages ----

    def _new_hold(self, sign: int, keys: Iterable[bytes], push: bytes = b"") -> Hold:
        self._last_number += 1
        number = sign * self._last_number
        named = {key[:RESERVED_BYTES_MAX] for key in islice(dict.fromkeys(keys), RESERVED_KEYS_MAX)}
        return Hold(number, sorted(named), push)

    def _tell(self, message: Hold | WaitedSlots, peers: Iterable[int] | None = None) -> None:
        """Deliver a message to this node and to `peers`, or to all peers if that is None."""
        for peer in self._links.by_peer if peers is None else peers:
            self._links.send(peer, NO_GROUP, message)
        self.on_message(self._context.node_id, NO_GROUP, message)

    def on_message(self, peer: int, _group: int, message: Hold | WaitedSlots) -> None:
        """Record the slots in which a node has blocked clients, or the start or end of a hold on keys."""
        if isinstance(message, WaitedSlots):
            until_ms = self._context.now_ms() + 3 * RESTATE_MS
            self.waited_slots.update(dict.fromkeys(message.slots, until_ms))
            self._popped_ends.update(dict.fromkeys(zip(message.slots, message.ends, strict=False), until_ms))
        elif message.keys:
            self.holds[peer, message.number] = _HeldKeys(
                self._context.now_ms(),
                frozenset(map(name_of, message.keys)),
                frozenset(map(key_slot, message.keys)),
                _POPS | {COMMAND_IDS[message.push]} if message.push else frozenset(),
            )
        else:
            self.holds.pop((peer, message.number), None)
            waiting, self._waiting = self._waiting, []
            for holds, then in waiting:
                self.after(holds, then)


def _place(key: bytes, end: bytes) -> tuple[int, bytes]:
    """Name an end of a key.  One byte of a hash tells it from most keys of its slot, and keeps names few."""
    return key_slot(key), end and end + bytes([crc32(key) % 256])
