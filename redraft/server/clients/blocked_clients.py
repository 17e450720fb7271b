"""Blocked clients: those whose BLPOP, XREAD BLOCK or the like waits until it has something, or times out.

Such a command is an ordinary one that is *tried* repeatedly: once at first, and again whenever a leader wakes
it (`redraft.node.blocking.blocked_keys`).  So what it takes is a write like any other: logged once, taken
once, whoever leads.

A pop whose keys this node's replicas don't have begins by waiting, as the leader wakes it if they are wrong.
Its first try follows after FIRST_TRY_MS, so a worker that gets a job before that needs one entry for it.

With keys in several groups, a pop first guesses the group that has an element, and pops there on the
condition that the earlier keys don't exist.  If that finds nothing, it waits.  It runs on all keys only after
a second or at its timeout, or if its guesses keep failing: that step locks the keys of a busy queue.  Until
all nodes know transactions, it tries the groups one by one.

As in Redis, a client that is blocked goes on waiting when its key gets another type.  So WRONGTYPE is its
reply only if the key may have had that type from the start, or if another of its keys has something for it.

Always true: a client has one try in flight at most, and times out between two tries only.  It gets a null
only after a try of the whole command was executed and has found nothing.  A try that was not executed, as a
key is locked, reserved or migrating, shows nothing and is repeated.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from math import inf
from typing import TYPE_CHECKING, Final, NamedTuple, Protocol

from redraft.accel.scan import SEVERAL, key_slot
from redraft.base.limits import TICK_MS
from redraft.base.resp import encode_request, error
from redraft.commands.blocking.reserved_keys import RESERVED_MS_MAX
from redraft.commands.blocking.wait_conditions import NULL_REPLIES, BlockingCommand
from redraft.commands.errors import KEYS_KEPT_LOCKED, NO_SUCH_KEY, SLOT_UNSERVED, UNBLOCKED, WRONG_TYPE
from redraft.commands.reply import NULL_ARRAY, REFUSED
from redraft.commands.semantics import RELEASE_0_2
from redraft.node.blocking.blocked_keys import JUST_NOW
from redraft.replica.request import TRYAGAIN, PriorityRequest, Request
from redraft.replica.state.stored_reads import NOW, Records, decode_answer, encode_fetch
from redraft.server.clients.pipeline import FanOut
from redraft.server.clients.waiting import BlockedOn, Wait
from redraft.server.ports.client_ports import RouteQuery
from redraft.transactions.coordinator import Coordinator
from redraft.transactions.division import ClientCommand
from redraft.transactions.outcomes import Outcome, Refused, WatchedKeyChanged

if TYPE_CHECKING:
    from redraft.node.blocking.blocked_keys import BlockedRequest
    from redraft.node.node_api import NodeApi
    from redraft.server.clients.connection import Connection

AT_WORK_MS: Final = 1000.0
"""How long after a blocking pop its client counts as one that is about to report on the element."""
LAST_REPORTS_MS: Final = 200.0
"""How long a node that is to stop goes on serving such clients."""

QUICK_TRIES_MAX: Final = 3
"""After so many refusals in a row a try waits for the next tick, and keys are kept free of locks for it."""
GUESSES_MAX: Final = 8
"""After so many guesses in vain a pop runs on all its keys, which waits for their locks."""
RETRY_MS_MAX: Final = 1000.0
"""The pause after a refusal; behind a lock it begins with a tick, and doubles up to this."""
FIRST_TRY_MS: Final = 100.0
"""How long a pop of one group waits without a try, if its keys seem to be absent."""

_NO_STREAM: Final = error(NO_SUCH_KEY)
_WRONG_TYPE: Final = error(WRONG_TYPE)
_LAST_ID: Final = b"last-generated-id\r\n"
_ALL_GROUPS: Final = 0
"""In place of the group of a try."""


class ClientConnection(Protocol):
    """The connection of a blocked client."""

    proto: int

    @property
    def closed(self) -> bool:
        """Whether a reply would be dropped."""

    @property
    def hung_up(self) -> bool:
        """Whether the client sends nothing more: then it does not want what it waits for."""

    def reply(self, data: bytes) -> None:
        """Take the reply; the command is done."""
        ...

    def close(self) -> None:
        """Close the connection."""
        ...


class _Step(NamedTuple):
    """A part of a try; the next one follows if it finds nothing."""

    group: int
    command: BlockingCommand
    absent: Sequence[bytes] = ()
    """The keys before its own, which must not exist."""


class _Try(Request):
    """One try at one group.  A group that does not serve the keys now refuses it, without any effect."""

    __slots__ = ("_node", "_then")
    reroutes = False

    def __init__(
        self,
        node: NodeApi,
        group: int,
        data: bytes,
        then: Callable[[bytes], None],
        *,
        proto: int,
        write: bool,
    ) -> None:
        super().__init__(group, data, 1, proto, write)
        self._node = node
        self._then = then

    def complete(self, replies: list[bytes]) -> None:
        self._then(replies[0])

    def complete_part(self, _replies: list[bytes]) -> None:
        """It has priority, but has long arguments: it is sent alone, and no reservation refuses it."""
        self._node.submit(self)


class BlockedClient:
    """One command that may have to wait, from its first try to its reply."""

    __slots__ = (
        "_by_group", "_client", "_coordinator", "_final_reply", "_found_nothing", "_groups", "_guesses",
        "_has_priority", "_is_ahead", "_is_held", "_is_whole", "_is_woken", "_node", "_refusals",
        "_refused_ms", "_registered", "_retry", "_since_ms", "_steps", "_try", "_unchecked", "command",
        "deadline_ms", "trying",
    )  # fmt: skip

    def __init__(
        self, client: ClientConnection, coordinator: Coordinator, command: BlockingCommand, timeout_ms: int
    ) -> None:
        self._client = client
        self._coordinator = coordinator
        self._node = node = coordinator.node
        self.command = command
        self.deadline_ms = node.now_ms() + timeout_ms if timeout_ms else inf
        self._since_ms = JUST_NOW  # when it first registered: that decides its place in the queues
        self._groups: list[int] = []  # of the keys, by the map that was used last
        self._by_group: dict[int, BlockingCommand] = {}  # what `_shares` has made of these
        self._registered: dict[int, BlockedRequest] = {}  # by group
        self.trying = False
        """Whether a try is in flight."""
        self._steps: list[_Step] = []  # what is left of the try in flight
        self._try: Request | None = None  # its step in flight, if that is for one group
        self._is_woken = self._is_ahead = self._is_whole = self._has_priority = False  # the try in flight
        self._found_nothing = False
        self._unchecked = {each.key for each in command.conditions}  # may have had another type at the start
        self._guesses = 0
        self._refusals = 0  # in a row
        self._refused_ms = inf  # the first of these
        self._retry: Callable[[], None] | None = None
        self._final_reply: bytes | None = None  # sent unless a try finds something
        self._is_held = False

    @property
    def pops(self) -> bool:
        """Whether it takes what it waits for."""
        return bool(self.command.written)

    @property
    def has_waited(self) -> bool:
        """Whether it has begun to wait."""
        return self._since_ms != JUST_NOW

    def begin(self) -> None:
        """Try for the first time."""
        if ends := self.command.last_id_positions():
            self._look_up_last_ids(ends)
        elif not self.command.reads_streams and self._are_keys_absent(guesses := len(self._shares()) > 1):
            is_in_one_group = not guesses and len(set(self._groups)) == 1
            self._try_later(pause_ms=FIRST_TRY_MS if is_in_one_group else RETRY_MS_MAX)
            self.wait()
        else:
            self._try_all()

    def _are_keys_absent(self, guesses: bool) -> bool:
        """Whether this node's replicas lack the keys that it waits for, and a try would not know better."""
        node = self._node
        for condition in self.command.conditions:
            slot = key_slot(condition.key)
            replica = node.replicas.get(node.group_of_slot[slot])
            if (
                replica is None
                or not (guesses or replica.is_current)
                or replica.applier.keyspace.engine.get(slot, condition.key) is not None
            ):
                return False
        return True

    def _confirm_absence(self) -> None:
        """Ask the groups whether the keys are absent: it has begun to wait without a try of them all."""

        def then(keys: list[bytes], reply: bytes) -> None:
            if reply.startswith(b"$") and not any(decode_answer(reply).found):
                self._unchecked.difference_update(keys)

        for group, place in list(self._registered.items()) if self._node.semantics >= RELEASE_0_2 else ():
            keys = [each.key for each in place.command.conditions]
            request = encode_fetch(NOW, Records(keys, keys))
            self._node.submit(_Try(self._node, group, request, partial(then, keys), proto=2, write=False))

    def _look_up_last_ids(self, ends: list[tuple[bytes, int]]) -> None:
        """Replace each `$` by the ID that it stands for, then try."""
        slot_map, words = self._node.group_of_slot, self.command.words
        requests = [(slot_map[key_slot(key)], encode_request([b"XINFO", b"STREAM", key])) for key, _ in ends]

        def then(replies: list[bytes]) -> None:
            self.trying = False
            for (_, at), reply in zip(ends, replies, strict=True):
                if reply == _NO_STREAM:
                    words[at] = b"0-0"
                elif reply.startswith(b"-"):
                    self._reply(reply)
                    return
                else:
                    words[at] = reply.partition(_LAST_ID)[2].split(b"\r\n", 2)[1]
            self.command, self._groups = BlockingCommand(words), []
            if not self._client.closed:
                self._try_all()

        self.trying = True
        FanOut(requests, self._client.proto, write=False, then=then).submit(self._node.submit)

    def _shares(self) -> dict[int, BlockingCommand]:
        """Return what waits at each group by the current map; at 0 if a slot has no group."""
        command = self.command
        groups = list(map(self._node.group_of_slot.__getitem__, command.slots))
        if groups == self._groups:
            return self._by_group
        self._groups = groups
        if len(set(groups)) == 1 or 0 in groups:
            self._by_group = {min(groups): command}
        else:
            self._by_group = {
                group: command.with_keys([at for at, each in enumerate(groups) if each == group])
                for group in dict.fromkeys(groups[:1] if command.blocks.moves else groups)
            }
        return self._by_group

    # ---- tries ----

    def _try_all(self, woken: BlockedRequest | None = None) -> None:
        """Begin a try, perhaps because a group has woken the client."""
        command, shares, groups = self.command, self._shares(), self._groups
        if 0 in shares:
            self._reply(error(SLOT_UNSERVED))
            return
        self._is_woken, self._is_whole, self._retry = woken is not None, True, None
        self._is_ahead = woken is not None and woken.is_ahead
        self._has_priority = woken.is_reserved if woken is not None else self._is_overdue()
        waker = woken.group if woken is not None and woken.group in shares else None  # its keys may have left
        if len(set(groups)) == 1:
            self._steps = [_Step(groups[0], command)]
        elif command.reads_streams and waker is not None:
            self._steps, self._is_whole = [_Step(waker, shares[waker])], False
        elif command.reads_streams or command.blocks.moves:
            self._steps = [_Step(_ALL_GROUPS, command)]
        elif self._node.semantics < RELEASE_0_2:
            self._steps = [_Step(group, share) for group, share in shares.items()]
        else:
            first = groups.index(waker) if waker is not None else self._first_existing()
            while first and groups[first - 1] == groups[first]:
                first -= 1
            end = next((at for at in range(first, len(groups)) if groups[at] != groups[first]), len(groups))
            share = shares[groups[first]]
            if len(share.keys) != end - first:
                share = command.with_keys(range(first, end))
            guess = _Step(groups[first], share, command.keys[:first])
            self._guesses += 1
            self._is_whole = (
                self._final_reply is not None
                or (woken is None and self.has_waited)
                or not self._guesses % GUESSES_MAX
            )
            self._steps = [guess, _Step(_ALL_GROUPS, command)] if self._is_whole else [guess]
        self._next_step()

    def _first_existing(self) -> int:
        """Return the number of the first key that this node's replicas have, or 0."""
        command = self.command
        for at, group in enumerate(self._groups):
            keyspace = self._node.keyspace_of(group)
            if keyspace is not None and keyspace.engine.get(command.slots[at], command.keys[at]) is not None:
                return at
        return 0

    def _is_overdue(self) -> bool:
        """Whether it has timed out, and has let other blocked clients go first for long enough."""
        return (
            self._final_reply is not None
            and self._node.now_ms() - self._refused_ms > RESERVED_MS_MAX
            and self._node.semantics >= RELEASE_0_2
        )

    def _next_step(self) -> None:
        group, command, absent = self._steps.pop(0)
        request, self.trying = encode_request(command.words), True
        if group == _ALL_GROUPS or absent:
            self._try_several_groups(ClientCommand(request, self._client.proto), absent)
            return
        step = _Try(
            self._node, group, request, self.tried, proto=self._client.proto, write=bool(command.written)
        )
        self._try = PriorityRequest(step) if self._has_priority else step
        self._node.submit(self._try)

    def _try_several_groups(self, command: ClientCommand, absent: Sequence[bytes]) -> None:
        """Execute the command once; `tried` gets its reply, or why it was not executed."""

        gives_up = False

        def is_wanted() -> bool:
            nonlocal gives_up
            gives_up |= self._client.closed or self._client.hung_up or self._is_held
            if not (self._is_woken or gives_up):  # without priority it would wait for reserved elements
                gives_up = any(each.woken for each in self._registered.values()) or (
                    not (absent or self._final_reply or self.command.reads_streams)
                    and not self._node.reservations.is_released(self.command.keys)
                )
            return not gives_up

        def then(outcome: Outcome) -> None:
            if isinstance(outcome, WatchedKeyChanged):  # the guess was wrong
                self.tried(NULL_ARRAY[command.proto])
            elif isinstance(outcome, Refused) and (absent or gives_up):
                self.tried(REFUSED)
            else:
                self.tried(outcome.reply)

        coordinator, has_priority = self._coordinator, self._has_priority
        if absent:
            coordinator.execute_if_absent(
                command, absent, then, has_priority=has_priority, is_wanted=is_wanted
            )
        else:
            coordinator.execute([command], then, has_priority=has_priority, is_wanted=is_wanted)

    def tried(self, reply: bytes) -> None:
        """A step of a try has ended."""
        self.trying, self._try = False, None
        if self._client.closed:
            return
        if reply in NULL_REPLIES:
            if self._steps and not (self._is_held or self._client.hung_up):
                self._next_step()
                return
            self._found_nothing |= self._is_whole and not self._steps
            self._refusals, self._refused_ms = 0, inf
        elif reply == _WRONG_TYPE and self._waits_despite_type():
            self._found_nothing |= not self._unchecked
            self._refusals, self._refused_ms = 0, inf
        elif reply.startswith((REFUSED, b"-TRYAGAIN")) or (
            self.has_waited and reply.startswith(b"-CLUSTERDOWN")
        ):
            self._refused(reply)
        else:
            self._reply(reply)
            return
        self._continue()

    def _waits_despite_type(self) -> bool:
        """Whether the try that has met a key of another type is one that Redis would not have made."""
        if self.command.reads_streams and self.pops:  # XREADGROUP has lost its consumer group
            return False
        if self._is_woken:
            return self._is_ahead or len(set(self.command.keys)) == 1
        return self._found_nothing or not self._unchecked

    def _refused(self, reply: bytes) -> None:
        """A try was not executed.  If that lasts beyond the timeout, the client is told so."""
        node = self._node
        self._refusals, self._refused_ms = self._refusals + 1, min(self._refused_ms, node.now_ms())
        locked = self._locked()
        if self._refusals > QUICK_TRIES_MAX:
            for group, slots in locked.items():
                self._coordinator.lock_waits.keep_free(group, slots)
        is_late = reply != REFUSED or node.now_ms() - self._refused_ms > node.config.leader_wait_ms
        if is_late and self._owes_try():
            self._final_reply = reply if reply != REFUSED else error(KEYS_KEPT_LOCKED) if locked else TRYAGAIN

    def _locked(self) -> dict[int, list[int]]:
        """Return the slots of the locked keys by group, as far as this node knows."""
        found: dict[int, list[int]] = {}
        for group, slot, key in zip(self._groups, self.command.slots, self.command.keys, strict=True):
            if self._coordinator.lock_waits.is_locked(group, (slot,), (key,)):
                found.setdefault(group, []).append(slot)
        return found

    def _owes_try(self) -> bool:
        """Whether it has timed out before a try has shown that there is nothing."""
        return self._final_reply in NULL_REPLIES and not self._found_nothing

    def _continue(self) -> None:
        """No try is in flight: end, try where a group has woken the client meanwhile, or wait."""
        if self._client.hung_up:
            self._client.close()
        elif self._final_reply is not None and not self._owes_try():
            self._reply(self._final_reply)
        elif self._is_held:
            self._unregister()
        elif not self._is_woken and (woken := [each for each in self._registered.values() if each.woken]):
            self._try_all(woken[0])
        else:
            self._is_woken = False
            if self._refusals or not self._found_nothing:
                self._try_later()
            self.wait()

    def _try_later(self, woken: BlockedRequest | None = None, pause_ms: float = RETRY_MS_MAX) -> None:
        """Try after a pause; in the next tick if it was woken, has timed out, or its locks are gone."""
        node, was_locked = self._node, self._refusals and self._locked()
        if was_locked:
            pause_ms = min(TICK_MS << min(self._refusals - 1, 16), pause_ms)
        due_ms = node.now_ms() + (pause_ms if self._final_reply is None else 0)

        def retry() -> None:
            if self._retry is not retry:
                return
            if woken is not None or node.now_ms() >= due_ms or (was_locked and not self._locked()):
                self._try_all(woken)
            else:
                node.scheduler.call_later(retry)

        self._retry = retry
        node.scheduler.call_later(retry)

    # ---- waiting ----

    def wait(self) -> None:
        """Register at the groups that have the keys by the current map."""
        blocked_keys, registered, shares = self._node.blocked_keys, self._registered, self._shares()
        if 0 in shares:
            self._reply(error(SLOT_UNSERVED))
            return
        for group, place in list(registered.items()):
            if group not in shares or shares[group].words != place.command.words:
                blocked_keys.cancel(registered.pop(group))
        for group, share in shares.items():
            if group in registered:
                blocked_keys.wait_again(registered[group])
            else:
                registered[group] = blocked_keys.wait(group, share, self._since_ms, self._wake)
        if self._since_ms == JUST_NOW and not self._found_nothing:
            self._node.scheduler.call_later(self._confirm_absence)
        self._since_ms = min(self._since_ms, self._node.now_ms())

    def _wake(self, place: BlockedRequest) -> None:
        """There may be something at a group."""
        if not self.trying:
            if place.is_reserved or self._refusals <= QUICK_TRIES_MAX:
                self._try_all(place)
            else:
                self._try_later(place)
        elif self._is_woken:  # by another group: leave, so that the next client in this queue is woken
            self._node.blocked_keys.cancel(self._registered.pop(place.group))

    def map_changed(self) -> None:
        """Register where the keys are now; a try in flight does that when it has found nothing."""
        slot_map = self._node.group_of_slot
        if (
            self._registered
            and not self.trying
            and self._groups != [slot_map[at] for at in self.command.slots]
        ):
            self.wait()

    # ---- the end ----

    def time_out(self) -> None:
        """Reply with a null, unless a try finds something."""
        self.end(NULL_ARRAY[self._client.proto])

    def end(self, reply: bytes) -> None:
        """Reply with this, unless a try finds something."""
        self._final_reply = reply
        if not self._owes_try():
            if not self.trying or self._withdraw():
                self._reply(reply)
        elif not (self.trying or self._is_held):
            self._try_all()

    def hang_up(self) -> None:
        """The client sends nothing more: take nothing for it, if that can still be prevented."""
        if not self.trying or self._withdraw():
            self._client.close()

    def hold(self) -> None:
        """Begin no more tries, and leave the elements to the clients of other nodes."""
        self._is_held = True
        if not self.trying:
            self._unregister()

    def leave(self) -> None:
        """Stop waiting at all groups, and withdraw a try that was not sent yet."""
        self._withdraw()
        self._unregister()

    def _unregister(self) -> None:
        for place in self._registered.values():
            self._node.blocked_keys.cancel(place)
        self._registered.clear()
        self._retry = None

    def _withdraw(self) -> bool:
        """Withdraw the try in flight; return whether that was possible."""
        if self._try is None or not self._node.withdraw(self._try):
            return False
        self.trying, self._try = False, None
        return True

    def _reply(self, reply: bytes) -> None:
        self.leave()
        self._client.reply(reply)


class BlockedClients:
    """All blocked clients of a node."""

    __slots__ = ("_by_number", "_coordinator", "_is_stopping", "_popped_ms")

    def __init__(self, coordinator: Coordinator) -> None:
        self._coordinator = coordinator
        self._by_number: dict[int, BlockedClient] = {}
        self._popped_ms = -inf
        """When a blocking pop has last ended."""
        self._is_stopping = False

    def __len__(self) -> int:
        return len(self._by_number)

    def of(self, connection: Connection) -> BlockedClient | None:
        """Return the command in which a connection is blocked."""
        return self._by_number.get(connection.number)

    @property
    def with_timeout(self) -> int:
        """How many have a timeout."""
        return sum(blocked.deadline_ms < inf for blocked in self._by_number.values())

    @property
    def key_count(self) -> int:
        """For how many keys they wait."""
        commands = (blocked.command for blocked in self._by_number.values() if blocked.has_waited)
        return len({condition.key for command in commands for condition in command.conditions})

    @property
    def waiting_count(self) -> int:
        """How many have found nothing at their first try."""
        return sum(blocked.has_waited for blocked in self._by_number.values())

    def begin(
        self, connection: Connection, command: BlockingCommand, timeout_ms: int, query: RouteQuery
    ) -> None:
        """Execute a blocking command, with a timeout of 0 for none, and see to its reply."""
        port = connection.port
        where = port.route(query)
        takes_apart = port.splits_commands and not (command.blocks.moves or command.reads_streams)
        if isinstance(where, bytes) and not (
            query.group == SEVERAL and (takes_apart or connection.writes_several_groups)
        ):
            connection.reply(where)
            return
        blocked = BlockedClient(connection, self._coordinator, command, timeout_ms)
        self._by_number[connection.number] = blocked

        def time_out() -> None:
            if not (self._is_stopping and blocked.pops):
                blocked.time_out()

        wait = Wait(
            time_out, blocked.deadline_ms, hang_up=blocked.hang_up, end=partial(self._forget, connection)
        )
        connection.block(BlockedOn.KEYS, wait)
        if self._is_stopping and blocked.pops:
            blocked.hold()
        else:
            blocked.begin()

    def _forget(self, connection: Connection) -> None:
        """A connection is about to get its reply, or is closed."""
        blocked = self._by_number.pop(connection.number)
        connection.active_ms = connection.clients.now_ms  # waiting does not count as idle
        if connection.calls is not None and blocked.has_waited:  # nor as response time
            connection.calls.began_ms = connection.clients.node.now_ms()
        blocked.leave()
        if blocked.pops:
            self._popped_ms = connection.clients.now_ms

    def stop_popping(self, now_ms: float) -> bool:
        """The node is about to stop: pops get no reply any more.  Return whether clients may be at work.

        A worker that has got a job often stores it as unfinished, and loses it if the node is gone by then.
        """
        self._is_stopping = True
        popping = {number: blocked for number, blocked in self._by_number.items() if blocked.pops}
        for blocked in popping.values():
            blocked.hold()
        return now_ms - self._popped_ms < AT_WORK_MS or any(each.trying for each in popping.values())

    def map_changed(self) -> None:
        """Slots have migrated."""
        for blocked in list(self._by_number.values()):
            blocked.map_changed()

    def unblock(self, number: int, *, with_error: bool) -> bool:
        """End the waiting of a client (CLIENT UNBLOCK); return False when it is not blocked."""
        blocked = self._by_number.get(number)
        if blocked is None:
            return False
        if with_error:
            blocked.end(error(UNBLOCKED))
        else:
            blocked.time_out()
        return True
