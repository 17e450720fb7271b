"""Runs blocking commands, such as BLPOP and XREAD BLOCK, until they find data or time out.

A blocking command is an ordinary command that is *tried* repeatedly: once at the start, and again whenever a
leader wakes the client (`redraft.node.blocking.blocked_keys`).  A successful pop is therefore a write like
any other.  It is logged once and removes its element once, even if the leader changes.

If a pop's keys seem empty, it starts by waiting.  This is safe, as the leader wakes it if they are not.  A
*probe* then proves with a read that there is nothing to pop (`redraft.server.clients.probes`), so an idle
worker needs no log entry, and its job only one.  XREADGROUP is still executed in each group, without locks,
because it records when its consumer was last seen.

A pop with keys in several groups picks a group that may have an element, and pops there on the condition that
the earlier keys don't exist.  If it finds nothing, it waits.  The picks of busy workers conflict, which makes
their keys contended.  Woken clients then send the whole command to one leader, where all share a batch
(`redraft.transactions.requests.delegation`).  Until all nodes support transactions, a pop tries the groups
one by one.

As in Redis, a blocked client keeps waiting when its key changes type.  It gets WRONGTYPE only if the key may
have had the wrong type from the start, or if another of its keys has data for it.

Invariants: a client has at most one try in flight, and times out only between tries.  It gets a null reply
only after a probe or a try of the whole command has found nothing.  A key that is locked, reserved or
migrating proves nothing.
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
from redraft.commands.blocking.wait_conditions import NULL_REPLIES, BlockingCommand, command_of
from redraft.commands.errors import KEYS_KEPT_LOCKED, NO_SUCH_KEY, SLOT_UNSERVED, UNBLOCKED, WRONG_TYPE
from redraft.commands.reply import NULL_ARRAY, REFUSED
from redraft.node.blocking.blocked_keys import JUST_NOW, BlockedRequest
from redraft.node.node_api import NodeApi
from redraft.node.runtime.light_task import LightTask, Pausing
from redraft.node.runtime.questions import Answer, Question
from redraft.node.runtime.scheduler import sleep, wait_until
from redraft.replica import direct_reads
from redraft.replica.request import TRYAGAIN, Request
from redraft.replica.state.stored_reads import Finding
from redraft.server.clients.connection import Connection
from redraft.server.clients.probes import PROBE_BYTES_MAX, Findings, Probe, Probes
from redraft.server.clients.waiting import BlockedOn, Wait
from redraft.server.ports.client_ports import RouteQuery
from redraft.transactions.coordinator import Coordinator
from redraft.transactions.requests.outcomes import Outcome, Refused, WatchedKeyChanged
from redraft.transactions.requests.plan import ClientCommand

RECENT_POP_MS: Final = 1000.0
"""How long after a blocking pop the node expects its client to send commands about the popped job."""
LAST_REPORTS_MS: Final = 200.0
"""How long a stopping node keeps serving clients, so that workers can record the jobs they just popped."""

QUICK_TRIES_MAX: Final = 3
"""The number of consecutive rejections after which a blocking command slows down to one try per tick.

From then on, the node also keeps new locks off the command's keys.
"""
PICKS_MAX: Final = 8
"""The number of failed picks after which a multi-group pop locks all its keys and runs on them."""
RETRY_MS_MAX: Final = 1000.0
"""The pause before a rejected blocking command is retried.

If a key is locked, the pause starts at one tick and doubles up to this limit.
"""
WRONG_TYPE_MS: Final = 100.0
"""How long a client waits on a key of another type, which may have come just after it and may go again."""

_NO_STREAM: Final = error(NO_SUCH_KEY)
_WRONG_TYPE: Final = error(WRONG_TYPE)
_LAST_ID: Final = b"last-generated-id\r\n"

_Result = TypeVar("_Result")


def _seems_empty(node: NodeApi, group: int, command: BlockingCommand) -> bool:
    """Estimate whether a pop in one group would find nothing.  A mistake costs an entry or a wake-up."""
    replica = node.replicas.get(group)
    if replica is not None:
        for condition in command.conditions:
            if direct_reads.has_free_value(replica, condition.key):
                return False
    # Entries that this node hasn't applied may have an element, unless others are waiting for it.
    return node.reservations.has_waiters(command.slots) or (replica is not None and replica.is_current)


class BlockedClient(LightTask):
    """The task that runs one blocking command, from its first try to its reply."""

    __slots__ = (
        "_by_group", "_client", "_coordinator", "_final_reply", "_found_nothing", "_groups",
        "_is_probed", "_is_suspended", "_node", "_picks", "_probe", "_probes", "_refusals", "_refused_ms",
        "_registered", "_request", "_slot_map", "_unchecked", "_waker", "_was_empty", "command",
        "deadline_ms", "has_result", "is_trying", "since_ms",
    )  # fmt: skip

    def __init__(
        self, client: Connection, registry: BlockedClients, command: BlockingCommand, timeout_ms: int
    ) -> None:
        self._node = node = registry.coordinator.node
        super().__init__(node.scheduler, self._run())
        self._client, self._coordinator = client, registry.coordinator
        self._probes, self._is_probed = registry.probes, registry.may_probe(command)
        self._probe: Probe | None = None
        self.command = command
        self.deadline_ms = node.now_ms() + timeout_ms if timeout_ms else inf
        self.since_ms = JUST_NOW  # The time of the first registration decides the place in the wait queues.
        self._slot_map: Sequence[int] = ()
        self._groups: list[int] = []  # The group of each key, according to that slot map.
        self._by_group: dict[int, BlockingCommand] = {}  # The cached result of `_shares`.
        # The client's registration in each group's wait queue.
        self._registered: dict[int, BlockedRequest] = {}
        self._waker: BlockedRequest | None = None  # The registration whose wake-up caused this try.
        self.is_trying = False
        self.has_result = False  # Whether a try has ended the command, rather than a timeout or UNBLOCK.
        self._request: Request | None = None  # The try in flight, if it goes to a single group.
        self._was_empty = False  # Whether a probe or a try of the whole command has found nothing.
        self._found_nothing = False  # Whether a null is in order, for which XREADGROUP must also have run.
        # The keys that may already have had the wrong type when the command began.
        self._unchecked = {each.key for each in command.conditions}
        self._picks = 0
        self._refusals = 0  # The number of consecutive rejected tries.
        self._refused_ms = inf  # The time of the first consecutive rejection.
        self._final_reply: bytes | None = None  # The reply to send unless a try finds data.
        self._is_suspended = False

    @property
    def has_waited(self) -> bool:
        """Whether the client has ever been registered in a wait queue for this command."""
        return self.since_ms != JUST_NOW

    @property
    def has_timed_out(self) -> bool:
        return self._final_reply is not None

    def _run(self) -> Pausing[None]:
        """Alternate between trying the command and waiting, until the client has its reply."""
        client, reply = self._client, None
        if not self.command.written:
            reply = yield from self._resolve_last_ids()
        elif self._is_probed and self._waits_first():
            yield from self._wait()
        while reply is None and not client.closed:
            if 0 in self._shares():
                reply = error(SLOT_UNSERVED)
            elif self._is_final(result := (yield from self._try())):
                reply, self.has_result = result, True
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
                yield from self._wait()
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
        node, words = self._node, self.command.words.copy()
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
        if (slot_map := self._node.group_of_slot) is not self._slot_map:
            self._slot_map, self._groups = slot_map, list(map(slot_map.__getitem__, self.command.slots))
            self._by_group = self.command.shares(self._groups)
        return self._by_group

    def _waits_first(self) -> bool:
        """Return whether the command should skip its first try, which would probably find nothing."""
        command, shares, client = self.command, self._shares(), self._client
        has_missed, client.has_missed = client.has_missed, False
        if 0 in shares or client.hung_up:
            return False
        if command.blocks.moves and any(map(self._node.group_denial, self._groups)):
            return False  # The try will fail with -OOM or -MISCONF.
        if command.reads_streams:
            return len(shares) > 1 and client.backlog_slot not in command.slots
        if has_missed or any(
            map(self._seems_filled, range(1 if command.blocks.moves else len(command.keys)))
        ):
            return has_missed
        return len(set(self._groups)) > 1 or _seems_empty(self._node, self._groups[0], command)

    def _seems_filled(self, at: int) -> bool:
        """Estimate whether the key at a position has an element that is not reserved."""
        if (replica := self._node.replicas.get(self._groups[at])) is None:
            return self.command.slots[at] == self._client.backlog_slot
        return direct_reads.has_free_value(replica, self.command.keys[at])

    def _likely_key(self, woken_at: int) -> int:
        """Return the position of the key that most likely has this client's element."""
        keys, groups, reserved = self.command.keys, self._groups, self._waker and self._waker.reserved
        positions = [at for at, group in enumerate(groups) if woken_at in {0, group}]
        for at in positions:
            if keys[at] == reserved or self._seems_filled(at):
                return at
        return positions[(self._picks - 1) % len(positions)]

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
        began_ms = self._node.now_ms()
        has_priority = waker.reserved is not None if waker is not None else self.is_overdue()
        # The keys may have moved to another group since the wake-up.
        woken_at = waker.group if waker is not None and waker.group in shares else 0
        if len(set(self._groups)) == 1:
            reply = yield from self._ask(self._groups[0], command, has_priority)
        elif command.reads_streams and woken_at and self._was_empty:
            return (yield from self._ask(woken_at, shares[woken_at], has_priority))
        elif command.blocks.moves or (command.reads_streams and not self._was_empty):
            reply = yield from self._transact(command, has_priority)
        elif command.reads_streams:
            for group, share in shares.items():
                reply = yield from self._ask(group, share, has_priority)
                if reply not in NULL_REPLIES or self._is_leaving():
                    return reply
            self._found_nothing = True
            return reply
        elif not self._is_probed and (self.has_timed_out or (waker is None and self.has_waited)):
            reply = yield from self._transact(command, has_priority)
        else:
            self._picks += 1
            reply = yield from self._pick_and_pop(woken_at, has_priority)
            if reply not in NULL_REPLIES or self._is_leaving() or self._picks % PICKS_MAX:
                return reply
            reply = yield from self._transact(command, has_priority)
        if reply in NULL_REPLIES:
            self._was_empty = self._found_nothing = True
            self._leave_probe()
            if self.has_timed_out and command.written:
                self._probes.found_empty(command, shares, began_ms)
        return reply

    def _pick_and_pop(self, woken_at: int, has_priority: bool) -> Pausing[bytes]:
        """Pop from adjacent keys of one group, if the earlier keys don't exist.  A null proves nothing."""
        command, groups = self.command, self._groups
        first = self._likely_key(woken_at)
        while first and groups[first - 1] == groups[first]:
            first -= 1
        contended = self._coordinator.contended
        if first and contended.among(command.keys):
            # Tries with and without priority would compete in separate batches, so only woken ones go.
            if self._waker is None:
                return NULL_ARRAY[self._client.proto]
            return (yield from self._transact(command, has_priority=True))
        end = next((at for at in range(first, len(groups)) if groups[at] != groups[first]), len(groups))
        share = self._by_group[groups[first]]
        if len(share.keys) != end - first:
            share = command.with_keys(range(first, end))
        if not first:
            return (yield from self._ask(groups[0], share, has_priority))
        reply = yield from self._transact(share, has_priority, absent=command.keys[:first])
        if reply in NULL_REPLIES:
            contended.add(command.keys)
        return reply

    def _ask(self, group: int, command: BlockingCommand, has_priority: bool) -> Pausing[bytes]:
        """Execute a command in one group.  The group rejects it if it can't serve the keys at the moment."""
        answers: list[Answer] = []
        data, then = command.request, partial(self._receive, answers)
        proto, author = self._client.proto, self._client.noloop_author
        self._request = Question(group, data, then, write=bool(command.written), proto=proto, author=author)
        if has_priority:
            self._request.give_priority()
        self._node.submit(self._request)
        answer = yield from self._result(answers)
        if has_priority and answer.reply == TRYAGAIN:
            # A command with long arguments must be sent alone, without priority.  Reservations never reject
            # it.
            return (yield from self._ask(group, command, has_priority=False))
        self._note_backlog(command, has_priority)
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
        call, author = ClientCommand(command.request, self._client.proto), self._client.noloop_author
        if absent:
            coordinator.execute_if_absent(
                call, absent, then, has_priority=has_priority, is_wanted=is_wanted, author=author
            )
        else:
            coordinator.execute([call], then, has_priority=has_priority, is_wanted=is_wanted, author=author)
        outcome = yield from self._result(outcomes)
        if isinstance(outcome, WatchedKeyChanged):
            return NULL_ARRAY[call.proto]
        self._note_backlog(command, has_priority)
        return REFUSED if isinstance(outcome, Refused) and (absent or gives_up) else outcome.reply

    def _note_backlog(self, tried: BlockingCommand, has_priority: bool) -> None:
        """Have the connection's next command try first, unless this one goes on to wait."""
        self._client.backlog_slot = -1 if has_priority or self._was_empty else tried.slots[0]

    def _is_leaving(self) -> bool:
        return self._client.closed or self._client.hung_up or self._is_suspended

    def is_overdue(self) -> bool:
        """Return whether the client has timed out and has yielded to other waiters for long enough."""
        return self._final_reply is not None and self._node.now_ms() - self.since_ms > RESERVED_MS_MAX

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
        """Return whether the client has timed out before a try or probe has shown that there is no data."""
        return self._final_reply in NULL_REPLIES and not self._found_nothing

    # ---- waiting ----

    def _wait(self) -> Pausing[None]:
        """Pause until the client is woken, or has another reason to try again."""
        node, self._waker, self._client.backlog_slot = self._node, None, -1
        if not self._register():
            return
        self.since_ms = min(self.since_ms, node.now_ms())
        if self.has_timed_out:
            yield 0 if self._probe is None else inf
        elif self._refusals and self._locked():
            due_ms = node.now_ms() + min(TICK_MS << min(self._refusals - 1, 16), RETRY_MS_MAX)
            while not (self._waker or self._final_reply) and node.now_ms() < due_ms and self._locked():
                yield 0
        else:
            yield RETRY_MS_MAX if self._refusals or not (self._found_nothing or self._probe) else inf
        if self._refusals > QUICK_TRIES_MAX and self._waker and self._waker.reserved is None:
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
                registered[group] = blocked_keys.wait(group, share, self.since_ms, self._wake)
        self._leave_probe()
        if self._is_probed and not (self._was_empty or self._found_nothing):
            self._probe = self._probes.join(self, shares)
        return True

    def _leave_probe(self) -> None:
        if self._probe is not None:
            self._probe.leave(self)
            self._probe = None

    def probed(self, findings: Findings) -> None:
        conditions = self.command.conditions
        worst = max(map(findings.__getitem__, conditions))
        self._unchecked -= {each.key for each in conditions if findings[each] <= Finding.EMPTIED}
        if worst == Finding.EMPTY:
            self._was_empty = True
            self._leave_probe()
            if self.command.reads_streams:
                self.resume()
                return
            self._found_nothing = True
            if self.has_timed_out:
                self.end(self._final_reply)
        elif worst == Finding.WRONG_TYPE and self._node.now_ms() - self.since_ms >= WRONG_TYPE_MS:
            self.try_instead()

    def try_instead(self) -> None:
        if self.is_overdue() and len(set(self._groups)) > 1:
            self._coordinator.contended.add(self.command.keys)
        self._is_probed = False
        self._leave_probe()
        self.resume()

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
            (self.resume if self._probe is None else self._probe.hurry)()
            return
        self._leave_probe()
        if self._withdraw():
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
        self._leave_probe()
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
        self.coordinator = coordinator
        self.probes = Probes(coordinator.node)
        self._by_number: dict[int, BlockedClient] = {}
        self.popped_ms = -inf
        """The time at which a blocking pop last ended, or infinity while the fast path has any in flight."""
        self._is_stopping = False

    def may_probe(self, command: BlockingCommand) -> bool:
        """Return whether a probe can stand in for a try that finds nothing."""
        if not command.written or command.claim_idle_ms is not None:
            return False
        return len(command.request) <= PROBE_BYTES_MAX

    def may_pop(self, group: int, request: bytes) -> bool:
        """Return whether the fast path should take a pipeline with pops.

        `request` is its first pop, or empty if that follows a write.
        """
        if request and _seems_empty(self.coordinator.node, group, command_of(request)):
            return False
        return not self._is_stopping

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
        if isinstance(where, bytes) and not (query.group == SEVERAL and port.splits_commands):
            connection.reply(where)
            return
        blocked = BlockedClient(connection, self, command, timeout_ms)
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
            self.popped_ms = max(self.popped_ms, connection.clients.now_ms)

    def stop_popping(self, now_ms: float) -> bool:
        """Suspend all blocking pops for shutdown, and return whether a client may have just popped a job.

        A worker often records a popped job as in progress, and loses the job if the node is gone by then.
        """
        self._is_stopping = True
        popping = [blocked for blocked in self._by_number.values() if blocked.command.written]
        for blocked in popping:
            blocked.suspend()
        return now_ms - self.popped_ms < RECENT_POP_MS or any(each.is_trying for each in popping)

    def map_changed(self) -> None:
        """Register blocked clients with the new owners of slots that have moved."""
        for blocked in list(self._by_number.values()):
            blocked.map_changed()

    def unblock(self, connection: Connection, *, with_error: bool, may_wait: bool) -> bool:
        """End a client's blocking command, for CLIENT UNBLOCK.  Return False if the client isn't blocked.

        A pop in flight can't be taken back.  With `may_wait`, the calling task waits for it, and a client
        that gets an element counts as not blocked.
        """
        number, timeout_ms = connection.number, self.coordinator.node.config.capped_request_timeout_ms
        connection.leave_fast_path()
        read_ms = connection.active_ms

        def is_executing() -> bool:
            """Return whether commands that arrived before the UNBLOCK are in flight, and may yet block."""
            is_held = connection.blocked_on in {BlockedOn.GROUPS, BlockedOn.SCRIPT, BlockedOn.WAKEUP}
            return is_held and connection.active_ms == read_ms and not connection.closed

        if may_wait and is_executing():
            wait_until(lambda: not is_executing(), timeout_ms=timeout_ms)
            # A pop that the fast path hands back begins again in the next flush cycle.
            sleep(TICK_MS)
        if (blocked := self._by_number.get(number)) is None:
            return False
        blocked.end(error(UNBLOCKED) if with_error else None)
        if may_wait:
            wait_until(lambda: self._by_number.get(number) is not blocked, timeout_ms=timeout_ms)
        return not blocked.has_result
