"""Runs blocking commands, such as BLPOP and XREAD BLOCK, until they find data or time out.

A blocking command is an ordinary command that is *tried* repeatedly: once at the start, and again whenever a
leader wakes the client (`redraft.node.blocking.blocked_keys`).  A successful pop is therefore a write like
any other.  It is logged once and removes its element once, even if the leader changes.

If this node's replicas show a pop's keys as missing or reserved, it starts by waiting.  This is safe, as the
leader wakes it if those replicas are stale.  The first try follows after FIRST_TRY_MS, so a worker that
receives a job before then needs only one log entry.

A pop with keys in several groups guesses which group has an element, and pops there on the condition that the
earlier keys don't exist.  If it finds nothing, it waits.  Running on all keys would lock the keys of a busy
queue, so the pop does that only after a second, at its timeout, or when its guesses keep failing.  Until all
nodes support transactions, it tries the groups one by one.

As in Redis, a blocked client keeps waiting when its key changes type.  It gets WRONGTYPE only if the key may
have had the wrong type from the start, or if another of its keys has data for it.

Invariants: a client has at most one try in flight, and times out only between tries.  It gets a null reply
only after the whole command has been executed and found nothing.  A try that is rejected because a key is
locked, reserved or migrating proves nothing, and is repeated.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from math import inf
from typing import Final, TypeVar

from redraft.accel.scan import SEVERAL, key_slot
from redraft.base.limits import TICK_MS
from redraft.base.resp import encode_request, error
from redraft.commands.blocking.reserved_keys import RESERVED_MS_MAX
from redraft.commands.blocking.wait_conditions import NULL_REPLIES, BlockingCommand
from redraft.commands.errors import KEYS_KEPT_LOCKED, NO_SUCH_KEY, SLOT_UNSERVED, UNBLOCKED, WRONG_TYPE
from redraft.commands.gates import KEY_RESERVATIONS, STORED_READS
from redraft.commands.reply import NULL_ARRAY, REFUSED
from redraft.node.blocking.blocked_keys import JUST_NOW, BlockedRequest
from redraft.node.runtime.light_task import LightTask, Pausing
from redraft.node.runtime.questions import Answer, Question
from redraft.replica import local_reads
from redraft.replica.request import TRYAGAIN, Request
from redraft.replica.state.stored_reads import NOW, Records, decode_answer, encode_fetch
from redraft.server.clients.connection import Connection
from redraft.server.clients.waiting import BlockedOn, Wait
from redraft.server.ports.client_ports import RouteQuery
from redraft.transactions.coordinator import Coordinator
from redraft.transactions.outcomes import Outcome, Refused, WatchedKeyChanged
from redraft.transactions.plan import ClientCommand

RECENT_POP_MS: Final = 1000.0
"""How long after a blocking pop the node expects its client to send commands about the popped job."""
LAST_REPORTS_MS: Final = 200.0
"""How long a stopping node keeps serving clients, so that workers can record the jobs they just popped."""

QUICK_TRIES_MAX: Final = 3
"""The number of consecutive rejections after which a blocking command slows down to one try per tick.

From then on, the node also keeps new locks off the command's keys.
"""
GUESSES_MAX: Final = 8
"""The number of failed guesses after which a multi-group pop locks all its keys and runs on them."""
RETRY_MS_MAX: Final = 1000.0
"""The pause before a rejected blocking command is retried.

If a key is locked, the pause starts at one tick and doubles up to this limit.
"""
FIRST_TRY_MS: Final = 100.0
"""How long a single-group pop postpones its first try if its keys appear not to exist."""

_NO_STREAM: Final = error(NO_SUCH_KEY)
_WRONG_TYPE: Final = error(WRONG_TYPE)
_LAST_ID: Final = b"last-generated-id\r\n"

_Result = TypeVar("_Result")


class BlockedClient(LightTask):
    """The task that runs one blocking command, from its first try to its reply."""

    __slots__ = (
        "_by_group", "_client", "_coordinator", "_final_reply", "_found_nothing", "_groups", "_guesses",
        "_is_suspended", "_node", "_refusals", "_refused_ms", "_registered", "_request", "_since_ms",
        "_unchecked", "_waker", "command", "deadline_ms", "is_trying",
    )  # fmt: skip

    def __init__(
        self, client: Connection, coordinator: Coordinator, command: BlockingCommand, timeout_ms: int
    ) -> None:
        super().__init__(coordinator.node.scheduler, self._run())
        self._client = client
        self._coordinator = coordinator
        self._node = node = coordinator.node
        self.command = command
        self.deadline_ms = node.now_ms() + timeout_ms if timeout_ms else inf
        self._since_ms = JUST_NOW  # The time of the first registration decides the place in the wait queues.
        self._groups: list[int] = []  # The group of each key, according to the slot map last used.
        self._by_group: dict[int, BlockingCommand] = {}  # The cached result of `_shares`.
        # The client's registration in each group's wait queue.
        self._registered: dict[int, BlockedRequest] = {}
        self._waker: BlockedRequest | None = None  # The registration whose wake-up caused this try.
        self.is_trying = False
        self._request: Request | None = None  # The try in flight, if it goes to a single group.
        self._found_nothing = False  # Whether a try of the whole command has found nothing.
        # The keys that may already have had the wrong type when the command began.
        self._unchecked = {each.key for each in command.conditions}
        self._guesses = 0
        self._refusals = 0  # The number of consecutive rejected tries.
        self._refused_ms = inf  # The time of the first consecutive rejection.
        self._final_reply: bytes | None = None  # The reply to send unless a try finds data.
        self._is_suspended = False

    @property
    def has_waited(self) -> bool:
        """Whether the client has ever been registered in a wait queue for this command."""
        return self._since_ms != JUST_NOW

    def _run(self) -> Pausing[None]:
        """Alternate between trying the command and waiting, until the client has its reply."""
        client, reply = self._client, None
        if self.command.reads_streams:
            reply = yield from self._resolve_last_ids()
        elif self._are_keys_absent():
            yield from self._wait(FIRST_TRY_MS if len(set(self._groups)) == 1 else RETRY_MS_MAX)
        while reply is None and not client.closed:
            if 0 in self._shares():
                reply = error(SLOT_UNSERVED)
            elif self._is_final(result := (yield from self._try())):
                reply = result
            elif client.closed or client.hung_up:
                client.close()
            elif self._final_reply is not None and not self._owes_try():
                reply = self._final_reply
            elif self._is_suspended:
                self.leave()
                return
            elif self._waker is None and (woken := [p for p in self._registered.values() if p.woken]):
                self._waker = woken[0]
            else:
                yield from self._wait(RETRY_MS_MAX if self._refusals or not self._found_nothing else inf)
        if reply is not None:
            client.reply(reply)

    def _result(self, results: list[_Result]) -> Pausing[_Result]:
        """Pause until the try in flight has finished, and return its result."""
        self.is_trying = True
        while not results:
            yield inf
        self.is_trying, self._request = False, None
        return results[0]

    # ---- the keys ----

    def _resolve_last_ids(self) -> Pausing[bytes | None]:
        """Replace each `$` argument with the last ID of its stream.  Return the error reply on failure."""
        node, words = self._node, self.command.words
        asked: dict[int, list[Answer]] = {}
        for key, at in self.command.last_id_positions():
            group, data = node.group_of_slot[key_slot(key)], encode_request([b"XINFO", b"STREAM", key])
            then = partial(self._receive, asked.setdefault(at, []))
            node.submit(Question(group, data, then, write=False, reroutes=True))
        for at, answers in asked.items():
            answer = yield from self._result(answers)
            if answer.is_done:
                words[at] = answer.reply.partition(_LAST_ID)[2].split(b"\r\n", 2)[1]
            elif answer.reply == _NO_STREAM:
                words[at] = b"0-0"
            else:
                return answer.reply
        if asked:
            self.command = BlockingCommand(words)
        return None

    def _shares(self) -> dict[int, BlockingCommand]:
        """Split the command by group, using the current slot map.

        Group 0 means that a slot is unassigned.
        """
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

    def _are_keys_absent(self) -> bool:
        """Return whether local replicas show that the keys are absent or reserved, so a try can wait."""
        shares = self._shares()
        for group, share in shares.items():
            replica = self._node.replicas.get(group)
            if not group or replica is None:
                return False
            # Entries that are not applied yet may have an element, unless others are waiting for it.
            if not (
                len(shares) > 1 or replica.is_current or self._node.reservations.has_waiters(share.slots)
            ):
                return False
            for condition in share.conditions:
                if replica.stores(condition.key) and not local_reads.is_reserved(replica, condition):
                    return False
        return True

    def _first_existing(self) -> int:
        """Return the position of the first key that exists in this node's replicas, or 0 if none does."""
        for at, replica in enumerate(map(self._node.replicas.get, self._groups)):
            if replica is not None and replica.stores(self.command.keys[at]):
                return at
        return 0

    def _confirm_absence(self) -> None:
        """Ask the groups whether the keys exist, for a client that began to wait without trying all of them.

        A key that doesn't exist can't have had the wrong type from the start.
        """

        def then(keys: list[bytes], answer: Answer) -> None:
            if answer.is_bulk and not any(decode_answer(answer.reply).found):
                self._unchecked.difference_update(keys)

        for group, place in list(self._registered.items()) if self._node.semantics >= STORED_READS else ():
            keys = [each.key for each in place.command.conditions]
            request = encode_fetch(NOW, Records(keys, keys))
            self._node.submit(Question(group, request, partial(then, keys), write=False))

    def _locked(self) -> dict[int, list[int]]:
        """Return the slots of the command's keys that this node knows to be locked, by group."""
        found: dict[int, list[int]] = {}
        for group, slot, key in zip(self._groups, self.command.slots, self.command.keys, strict=True):
            if self._coordinator.lock_waits.is_locked(group, (slot,), (key,)):
                found.setdefault(group, []).append(slot)
        return found

    # ---- tries ----

    def _try(self) -> Pausing[bytes]:
        """Execute the command once, or only the part of it that is likely to find data."""
        command, shares, waker = self.command, self._by_group, self._waker
        has_priority = waker.is_reserved if waker is not None else self._is_overdue()
        # The keys may have moved to another group since the wake-up.
        woken_at = waker.group if waker is not None and waker.group in shares else 0
        if len(set(self._groups)) == 1:
            reply = yield from self._ask(self._groups[0], command, has_priority)
        elif command.reads_streams and woken_at:
            return (yield from self._ask(woken_at, shares[woken_at], has_priority))
        elif command.reads_streams or command.blocks.moves:
            reply = yield from self._transact(command, has_priority)
        elif self._node.semantics < STORED_READS:
            for group, share in shares.items():
                reply = yield from self._ask(group, share, has_priority)
                if reply not in NULL_REPLIES or self._is_leaving():
                    return reply
        else:
            self._guesses += 1
            tries_all = (
                self._final_reply is not None
                or (waker is None and self.has_waited)
                or not self._guesses % GUESSES_MAX
            )
            reply = yield from self._guess(woken_at, has_priority)
            if reply not in NULL_REPLIES or self._is_leaving() or not tries_all:
                return reply
            reply = yield from self._transact(command, has_priority)
        self._found_nothing |= reply in NULL_REPLIES
        return reply

    def _guess(self, woken_at: int, has_priority: bool) -> Pausing[bytes]:
        """Pop from the adjacent keys of one group, on the condition that the earlier keys don't exist."""
        command, groups = self.command, self._groups
        first = groups.index(woken_at) if woken_at else self._first_existing()
        while first and groups[first - 1] == groups[first]:
            first -= 1
        end = next((at for at in range(first, len(groups)) if groups[at] != groups[first]), len(groups))
        share = self._by_group[groups[first]]
        if len(share.keys) != end - first:
            share = command.with_keys(range(first, end))
        if first:
            return self._transact(share, has_priority, absent=command.keys[:first])
        return self._ask(groups[0], share, has_priority)

    def _ask(self, group: int, command: BlockingCommand, has_priority: bool) -> Pausing[bytes]:
        """Execute a command in one group.  The group rejects it if it can't serve the keys at the moment."""
        answers: list[Answer] = []
        data, then = encode_request(command.words), partial(self._receive, answers)
        self._request = Question(group, data, then, write=bool(command.written), proto=self._client.proto)
        if has_priority:
            self._request.give_priority()
        self._node.submit(self._request)
        answer = yield from self._result(answers)
        if has_priority and answer.reply == TRYAGAIN:
            # A command with long arguments must be sent alone, without priority.  Reservations never reject
            # it.
            return (yield from self._ask(group, command, has_priority=False))
        return answer.reply

    def _transact(
        self, command: BlockingCommand, has_priority: bool, absent: Sequence[bytes] = ()
    ) -> Pausing[bytes]:
        """Execute a command as a transaction.  It finds nothing if one of the `absent` keys exists."""
        gives_up = False

        def is_wanted() -> bool:
            nonlocal gives_up
            gives_up |= self._is_leaving()
            # A try without priority would wait for reserved elements.
            if self._waker is None and not gives_up:
                gives_up = any(each.woken for each in self._registered.values()) or (
                    not (absent or self._final_reply or command.reads_streams)
                    and not self._node.reservations.is_released(command.keys)
                )
            return not gives_up

        outcomes: list[Outcome] = []
        coordinator, then = self._coordinator, partial(self._receive, outcomes)
        call = ClientCommand(encode_request(command.words), self._client.proto)
        if absent:
            coordinator.execute_if_absent(call, absent, then, has_priority=has_priority, is_wanted=is_wanted)
        else:
            coordinator.execute([call], then, has_priority=has_priority, is_wanted=is_wanted)
        outcome = yield from self._result(outcomes)
        if isinstance(outcome, WatchedKeyChanged):
            return NULL_ARRAY[call.proto]
        return REFUSED if isinstance(outcome, Refused) and (absent or gives_up) else outcome.reply

    def _is_leaving(self) -> bool:
        return self._client.closed or self._client.hung_up or self._is_suspended

    def _is_overdue(self) -> bool:
        """Return whether the client has timed out and has yielded to other waiters for long enough."""
        return (
            self._final_reply is not None
            and self._node.now_ms() - self._refused_ms > RESERVED_MS_MAX
            and self._node.semantics >= KEY_RESERVATIONS
        )

    def _is_final(self, reply: bytes) -> bool:
        """Record the outcome of a try, and return whether its reply should go to the client."""
        if reply.startswith((REFUSED, b"-TRYAGAIN")) or (
            reply.startswith(b"-CLUSTERDOWN") and self.has_waited
        ):
            self._refused(reply)
            return False
        self._refusals, self._refused_ms = 0, inf
        if reply == _WRONG_TYPE and self._waits_despite_type():
            self._found_nothing |= not self._unchecked
            return False
        return reply not in NULL_REPLIES

    def _waits_despite_type(self) -> bool:
        """Return whether to ignore a WRONGTYPE reply, because Redis would have kept the client blocked."""
        if self.command.reads_streams and self.command.written:  # XREADGROUP has lost its consumer group.
            return False
        if self._waker is not None:
            return self._waker.is_ahead or len(set(self.command.keys)) == 1
        return self._found_nothing or not self._unchecked

    def _refused(self, reply: bytes) -> None:
        """Count a rejected try.  If rejections outlast the timeout, the client gets an error, not a null."""
        node = self._node
        self._refusals, self._refused_ms = self._refusals + 1, min(self._refused_ms, node.now_ms())
        locked = self._locked()
        if self._refusals > QUICK_TRIES_MAX:
            for group, slots in locked.items():
                self._coordinator.lock_waits.keep_free(group, slots)
        is_late = reply != REFUSED or node.now_ms() - self._refused_ms > node.config.capped_leader_wait_ms
        if is_late and self._owes_try():
            self._final_reply = reply if reply != REFUSED else error(KEYS_KEPT_LOCKED) if locked else TRYAGAIN

    def _owes_try(self) -> bool:
        """Return whether the client has timed out before any try has confirmed that there is no data."""
        return self._final_reply in NULL_REPLIES and not self._found_nothing

    # ---- waiting ----

    def _wait(self, pause_ms: float) -> Pausing[None]:
        """Pause until the client is woken or times out, its keys are unlocked, or `pause_ms` elapses."""
        node, self._waker = self._node, None
        if not self._register():
            return
        if not (self._found_nothing or self.has_waited):
            node.scheduler.call_later(self._confirm_absence)
        self._since_ms = min(self._since_ms, node.now_ms())
        if self._final_reply is not None:
            yield 0
        elif self._refusals and self._locked():
            due_ms = node.now_ms() + min(TICK_MS << min(self._refusals - 1, 16), pause_ms)
            while not (self._waker or self._final_reply) and node.now_ms() < due_ms and self._locked():
                yield 0
        else:
            yield pause_ms
        if self._refusals > QUICK_TRIES_MAX and self._waker and not self._waker.is_reserved:
            yield 0

    def _register(self) -> bool:
        """Join the wait queues of the groups that now own the keys.  Return False if a slot is unassigned."""
        blocked_keys, registered, shares = self._node.blocked_keys, self._registered, self._shares()
        if 0 in shares:
            return False
        for group, place in list(registered.items()):
            if group not in shares or shares[group].words != place.command.words:
                blocked_keys.cancel(registered.pop(group))
        for group, share in shares.items():
            if group in registered:
                blocked_keys.wait_again(registered[group])
            else:
                registered[group] = blocked_keys.wait(group, share, self._since_ms, self._wake)
        return True

    def _wake(self, place: BlockedRequest) -> None:
        if not self.is_trying:
            self._waker = place
            self.resume()
        # Another group woke this client first, so this group should wake its next client.
        elif self._waker is not None:
            self._node.blocked_keys.cancel(self._registered.pop(place.group))

    def map_changed(self) -> None:
        """Move the client's registrations to the groups that now own its keys.

        If a try is in flight, this happens once the try has found nothing.
        """
        groups = [self._node.group_of_slot[slot] for slot in self.command.slots]
        if self._registered and not self.is_trying and groups != self._groups and not self._register():
            self.resume()

    # ---- the end ----

    def time_out(self) -> None:
        """Reply with a null, unless a last try finds data or the node is stopping."""
        if not self._is_suspended:
            self.end()

    def end(self, reply: bytes | None = None) -> None:
        """End the wait with `reply`, or with a null by default, unless a last try finds data."""
        self._final_reply = reply or NULL_ARRAY[self._client.proto]
        if self._owes_try():
            self.resume()
        elif self._withdraw():
            self._client.reply(self._final_reply)

    def hang_up(self) -> None:
        """Close a client that has hung up, so that it pops nothing, unless a try has already been sent."""
        if self._withdraw():
            self._client.close()

    def suspend(self) -> None:
        """Stop trying the command, and leave new elements to the clients of other nodes."""
        self._is_suspended = True
        if not self.is_trying:
            self.leave()

    def leave(self) -> None:
        """Leave the wait queues of all groups, and withdraw any try that hasn't been sent yet."""
        if self.is_trying:
            self._withdraw()
        self._steps = None
        for place in self._registered.values():
            self._node.blocked_keys.cancel(place)
        self._registered.clear()

    def _withdraw(self) -> bool:
        """Withdraw the current try if it hasn't been sent yet.  Return True if no try remains in flight."""
        if self._request is not None and self._node.withdraw(self._request):
            self.is_trying, self._request = False, None
        return not self.is_trying


class BlockedClients:
    """The registry of the node's clients that are running a blocking command."""

    def __init__(self, coordinator: Coordinator) -> None:
        self._coordinator = coordinator
        self._by_number: dict[int, BlockedClient] = {}
        self._popped_ms = -inf
        """The time at which a blocking pop last ended."""
        self._is_stopping = False

    def of(self, connection: Connection) -> BlockedClient | None:
        """Return the blocking command that a connection is running, if any."""
        return self._by_number.get(connection.number)

    @property
    def with_timeout(self) -> int:
        """The number of blocked clients that have a timeout."""
        return sum(blocked.deadline_ms < inf for blocked in self._by_number.values())

    def count_keys(self, *, of_consumers: bool = False) -> int:
        """Return the number of keys that clients wait for, or only those of XREADGROUP."""
        commands = [blocked.command for blocked in self._by_number.values() if blocked.has_waited]
        if of_consumers:
            commands = [command for command in commands if command.reads_streams and command.written]
        return len({condition.key for command in commands for condition in command.conditions})

    @property
    def waiting_count(self) -> int:
        """The number of blocked clients that have joined a wait queue."""
        return sum(blocked.has_waited for blocked in self._by_number.values())

    def begin(
        self, connection: Connection, command: BlockingCommand, timeout_ms: int, query: RouteQuery
    ) -> None:
        """Block the connection and run a blocking command until it replies.  A timeout of 0 means never."""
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
        wait = Wait(
            blocked.time_out,
            blocked.deadline_ms,
            hang_up=blocked.hang_up,
            end=partial(self._forget, connection),
        )
        connection.block(BlockedOn.KEYS, wait)
        if self._is_stopping and command.written:
            blocked.suspend()
        blocked.resume()

    def _forget(self, connection: Connection) -> None:
        """Clean up after a blocking command, just before its reply or when its connection closes."""
        blocked = self._by_number.pop(connection.number)
        connection.active_ms = connection.clients.now_ms  # Time spent blocked doesn't count as idle time.
        # Time spent blocked doesn't count as latency.
        if connection.calls is not None and blocked.has_waited:
            connection.calls.began_ms = connection.clients.node.now_ms()
        blocked.leave()
        if blocked.command.written:
            self._popped_ms = connection.clients.now_ms

    def stop_popping(self, now_ms: float) -> bool:
        """Suspend all blocking pops for shutdown, and return whether a client may have just popped a job.

        A worker often records a popped job as in progress, and loses the job if the node is gone by then.
        """
        self._is_stopping = True
        popping = [blocked for blocked in self._by_number.values() if blocked.command.written]
        for blocked in popping:
            blocked.suspend()
        return now_ms - self._popped_ms < RECENT_POP_MS or any(each.is_trying for each in popping)

    def map_changed(self) -> None:
        """Register blocked clients with the new owners of slots that have moved."""
        for blocked in list(self._by_number.values()):
            blocked.map_changed()

    def unblock(self, number: int, *, with_error: bool) -> bool:
        """End a client's blocking command, for CLIENT UNBLOCK.  Return False if the client isn't blocked."""
        blocked = self._by_number.get(number)
        if blocked is not None:
            blocked.end(error(UNBLOCKED) if with_error else None)
        return blocked is not None
