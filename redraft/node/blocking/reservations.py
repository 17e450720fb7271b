"""Reservations: a blocked client gets its element before anybody else sees it.

**The rule.  An element that arrives for a blocked client is reserved for it until that client has tried
again.  Meanwhile a command that could see or change the element waits, for RESERVED_MS_MAX at most.**

The group enforces the rule: its leader names the keys in its entries (`redraft.replica.wait_queue`), and all
replicas refuse other commands on them (`redraft.commands.blocking.reserved_keys`).  The woken client's try,
and a command that has waited long enough, pass (`Request.give_priority`).  Each node adds what one group
can't see, and the rest of the code asks this file three questions:

- *May a new command start?*  (`holding`, `after`)  A leader that wakes clients puts a *hold* on the keys that
  they will write, at all nodes, together with the reply to the push.  So whoever knows of the push finds the
  element at the destination of a BLMOVE.  BLPOP, BRPOP and a push to the other end of their list pass: they
  don't change what a woken client gets.  A client whose try was in the entry of the push needs no hold.
  For a pop of one key the group's own refusals suffice.  So such a hold goes only to its replicas and to the
  nodes that have `called` it lately; any other node gets it before the answer to its first request.  Nobody
  refuses commands on a destination, or on the other keys of a pop of several.
- *When is a refused command sent again?*  (`refused`, `is_released`, `done`)  When the leader's holds on its
  keys have ended.  A busy queue always has one, so a command that is refused twice takes a hold of its own.
- *May scripts or transactions share a batch?*  (`has_waiters`)  A batch is one step to the group, so where
  clients wait, a push must not share it with a command that looks at the key.

All of this only orders commands, and all of it expires: a lost message loses no element and stops nobody.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Hashable, Iterable, Mapping
from itertools import islice
from typing import Final, NamedTuple

from redraft.accel.scan import key_slot, scan_args
from redraft.base.databases import name_of
from redraft.commands import semantics
from redraft.commands.blocking.reserved_keys import RESERVED_BYTES_MAX, RESERVED_KEYS_MAX, RESERVED_MS_MAX
from redraft.commands.blocking.wait_conditions import BlockingCommand
from redraft.commands.table.all_commands import COMMAND_IDS, COMMANDS
from redraft.node.peers.peer_links import Links
from redraft.node.runtime.context import NodeContext
from redraft.node.transport.keyspace_messages import Hold, WaitedSlots
from redraft.node.transport.node_messages import NO_GROUP
from redraft.replica.state.request_slots import named_keys
from redraft.replica.wait_queue import Ticket

RESTATE_MS: Final = 1000.0
"""How often a node says again where its clients wait.  The slots count for three times as long."""
CALLER_MS: Final = 3 * RESTATE_MS
"""How long after its last request to a group a node gets that group's holds."""
_POPS: Final = frozenset(at for at, row in enumerate(COMMANDS) if row.blocks and row.blocks.push_behind)

HoldId = tuple[int, int]
"""A node, and its number for the hold: positive for woken clients, negative for a refused command."""


class _HeldKeys(NamedTuple):
    since_ms: float
    names: frozenset[bytes]
    """Without the prefix of a database, as clients send them."""
    slots: frozenset[int]
    passing: frozenset[int]
    """The commands that need not wait, by their indexes in the command table."""


class _Wakeup(NamedTuple):
    """A hold of this node as a leader."""

    group: int
    message: Hold
    requests: dict[Ticket, BlockingCommand]
    """The woken requests that have not tried yet."""
    peers: set[int] | None
    """The nodes that have got the hold, or None if all have."""


class Reservations:
    """What a node knows of reservations.  `holds` and `waited_slots` are empty while no pop waits."""

    def __init__(self, context: NodeContext, links: Links) -> None:
        self._context = context
        self._links = links
        self.holds: dict[HoldId, _HeldKeys] = {}
        self.waited_slots: dict[int, float] = {}
        """The slots in which blocked clients will write, with the time until which each counts."""
        self._announced: set[int] = set()
        self._waiting: list[tuple[list[HoldId], Callable[[], None]]] = []
        self._wakeups: dict[int, _Wakeup] = {}
        """By the number of the hold."""
        self._refused: dict[Hashable, int] = {}
        """This node's refused requests, with the number of their hold, or 0."""
        self._last_number = 0
        self._called_ms: dict[int, dict[int, float]] = {}
        """By group and peer, the time of the last request."""

    # ---- new commands ----

    def holding(self, requests: bytes) -> list[HoldId]:
        """Return the holds for which whole requests have to wait."""
        commands = scan_args(requests)[0]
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
        """Call `then` when these holds have ended; later ones do not count, so nobody starves."""
        if self.holds.keys().isdisjoint(holds):
            then()
        else:
            self._waiting.append((holds, then))

    # ---- refused commands ----

    def refused(self, request: Hashable, keys: Collection[bytes]) -> None:
        """A request was refused for these keys, perhaps because they are reserved; `done` must follow."""
        if request not in self._refused:
            self._refused[request] = 0
        elif not self._refused[request]:
            hold = self._new_hold(-1, keys)
            self._tell(hold)
            self._refused[request] = hold.number

    def is_released(self, keys: Collection[bytes]) -> bool:
        """Whether no woken client is about to use one of these keys."""
        return all(
            number < 0 or held.names.isdisjoint(map(name_of, keys))
            for (_, number), held in self.holds.items()
        )

    def done(self, request: Hashable) -> None:
        """A request that may have been refused has its replies."""
        if number := self._refused.pop(request, 0):
            self._tell(Hold(number, []))

    # ---- batches ----

    def has_waiters(self, slots: Iterable[int]) -> bool:
        """Whether a client of any node may be blocked in one of these slots."""
        return bool(self.waited_slots) and not self.waited_slots.keys().isdisjoint(slots)

    # ---- for `redraft.node.blocking.blocked_keys` ----

    def announce(self, keys: Iterable[bytes]) -> None:
        """Tell all nodes that a blocked client of this one will write these keys."""
        slots = set(map(key_slot, keys))
        if not self._announced.issuperset(slots) and self._context.semantics >= semantics.RELEASE_0_2:
            self._announced.update(slots)
            self._tell(WaitedSlots(sorted(slots)))

    def restate(self, keys: Iterable[bytes]) -> None:
        """Announce the slots of all clients that still wait here, and forget those that nobody has named."""
        now_ms = self._context.now_ms()
        self.waited_slots = {slot: until for slot, until in self.waited_slots.items() if until > now_ms}
        self._called_ms = {
            group: called
            for group, called in self._called_ms.items()
            if max(called.values()) > now_ms - CALLER_MS
        }
        self._announced.clear()
        self.announce(keys)

    def called(self, peer: int, group: int) -> None:
        """A peer sends a group requests, or has blocked clients there."""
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
        """This leader wakes requests.  One that takes what another has moved extends that one's hold too."""
        if self._context.semantics < semantics.RELEASE_0_2:
            return
        for earlier in self._wakeups.values():
            if moved_to := {each.destination for each in earlier.requests.values()} - {None}:
                for ticket, each in requests.items():
                    if any(condition.key in moved_to for condition in each.conditions):
                        earlier.requests[ticket] = each
        keys = [key for each in requests.values() for key in each.written]
        pushes = {each.blocks.push_behind if each.destination is None else b"" for each in requests.values()}
        hold = self._new_hold(1, keys, pushes.pop() if len(pushes) == 1 else b"")
        is_refused = all(each.destination is None and len(each.keys) == 1 for each in requests.values())
        knows_callers = self._context.semantics >= semantics.RELEASE_0_3  # Waiting nodes call every second.
        peers = {*replicas, *self._callers(group)} if is_refused and knows_callers else None
        self._tell(hold, peers)
        self._wakeups[hold.number] = _Wakeup(group, hold, dict(requests), peers)

    def tried(self, ticket: Ticket) -> None:
        """A woken request has its element, waits again, or is gone."""
        for number, wakeup in list(self._wakeups.items()):
            wakeup.requests.pop(ticket, None)
            if not wakeup.requests and self._wakeups.pop(number, None) is not None:
                self._tell(Hold(number, []), wakeup.peers)

    def expire_holds(self) -> None:
        """End the holds that take too long."""
        for (node_id, number), held in list(self.holds.items()):
            if self._context.now_ms() - held.since_ms > RESERVED_MS_MAX:
                if node_id == self._context.node_id:
                    self._wakeups.pop(number, None)
                self.on_message(node_id, NO_GROUP, Hold(number, []))

    # ---- messages ----

    def _new_hold(self, sign: int, keys: Iterable[bytes], push: bytes = b"") -> Hold:
        self._last_number += 1
        number = sign * self._last_number
        named = {key[:RESERVED_BYTES_MAX] for key in islice(dict.fromkeys(keys), RESERVED_KEYS_MAX)}
        return Hold(number, sorted(named), push)

    def _tell(self, message: Hold | WaitedSlots, peers: Iterable[int] | None = None) -> None:
        """Send a message to this node, and to all peers or to those that know of a hold."""
        for peer in self._links.by_peer if peers is None else peers:
            self._links.send(peer, NO_GROUP, message)
        self.on_message(self._context.node_id, NO_GROUP, message)

    def on_message(self, peer: int, _group: int, message: Hold | WaitedSlots) -> None:
        """A node has blocked clients; or a hold begins or ends."""
        if isinstance(message, WaitedSlots):
            self.waited_slots.update(dict.fromkeys(message.slots, self._context.now_ms() + 3 * RESTATE_MS))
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
