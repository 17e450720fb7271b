"""Resends commands that a group has refused because their slots are migrating or their keys are in use.

A group that refuses a command also refuses the rest of that request.  The refused commands are resent in
rounds, each routed by the node's current slot map.  While the map still names the group that refused them,
they wait for a new map, for the end of the lock or reservation, or for a growing backoff.  After
`leader_wait_ms`, the client gets an error that says why they weren't executed.  If a lock is the cause, the
commands that don't need the locked keys go on instead.

A command whose keys now span several groups gets a round of its own, and is executed like a new command.

Invariants: the commands on one slot are at only one group at a time, so they execute in the order sent.  Each
executes only once, because a refused command has no effect.  The request is completed exactly once, even if
its client is gone.

Each request waits in a `LightTask`, because a frozen slot or a lock may hold up all clients at once.

This module knows nothing about connections or ports.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from functools import partial
from itertools import islice
from math import inf
from typing import Final

from msgspec import json

from redraft.accel.scan import key_slot, scan_commands
from redraft.accel.words import split_request
from redraft.base.apply_format import KEPT_FREE_MS
from redraft.base.limits import REDIRECT_RETRY_MS, REDIRECT_RETRY_MS_MAX, REPLIES_BYTES_MAX
from redraft.base.long_reply import whole
from redraft.base.resp import error
from redraft.commands.blocking.reserved_keys import RESERVED_MS_MAX
from redraft.commands.command import CommandKind
from redraft.commands.errors import CROSSSLOT, NOT_EXECUTED, SLOT_UNSERVED
from redraft.commands.reply import NULL_ARRAY, POSTPONED, REFUSED, array, bulk, simple
from redraft.commands.transaction import asks_for_position, segments_of, watched_keys, watched_of
from redraft.node.runtime.light_task import LightTask, Pausing
from redraft.node.transport.node_messages import Stamp
from redraft.replica.request import TRYAGAIN, Request
from redraft.replica.state.request_slots import keys_of_request, slots_of_request
from redraft.server.clients.pipeline import Part, fan_out, single_commands
from redraft.topology.slots import SLOTS
from redraft.transactions.commit.lock_waits import LOCK_WAIT_MS_MAX
from redraft.transactions.coordinator import Coordinator
from redraft.transactions.requests.folded_transactions import split_requests
from redraft.transactions.requests.outcomes import Executed, Outcome, reply_to_failed_exec
from redraft.transactions.requests.plan import ClientCommand, WatchedKey
from redraft.transactions.requests.split_commands import (
    merge_replies,
    split_by_slot,
)
from redraft.transactions.requests.transaction import OnStamp

LOCKS_MS_MAX: Final = 100.0
"""How long a command waits behind successive transactions before it has new locks kept off its slots."""
LOCKED_RETRY_MS_MAX: Final = KEPT_FREE_MS / 2
"""The longest backoff behind a lock.  The retry must come while the slots are still kept free of locks."""

WAITS_AT_LEADER_MAX: Final = 3
"""How often a refused write is resent at once, to wait at the leader (`node.requests.waiting_writes`)."""

_UNSENT: Final = b""
Condition = Callable[[], bool]


class _Command:
    """A refused command, with the `group` that it was last sent to and that group's `reply`."""

    __slots__ = ("data", "group", "reply")

    def __init__(self, data: bytes, group: int) -> None:
        self.data, self.group, self.reply = data, group, REFUSED

    def parse(self) -> tuple[int, list[bytes], Collection[int]]:
        """Return the command's index in the command table, its words and its slots."""
        number, slot, _argc = scan_commands(self.data)
        words = split_request(self.data)
        return number, words, slots_of_request(number, slot, words)


class _WaitingPart(Part):
    __slots__ = ()
    awaits_lock = True


class Redirects:
    """Handles refused requests on behalf of `redraft.node.runtime.context.Clients`."""

    def __init__(self, coordinator: Coordinator) -> None:
        self.coordinator = coordinator
        self.paused: dict[_Redirection, tuple[Condition, Condition | None]] = {}
        """Maps each waiting request to two tests: whether its slots have moved, and its keys are free."""
        self._to_keep_free: dict[int, set[int]] = {}
        self.buffered_bytes = 0
        coordinator.lock_waits.refused, coordinator.lock_waits.resend_refused = self.paused, self.retry

    @property
    def waiting(self) -> bool:
        """Whether any commands wait for their slots to be served."""
        return bool(self.paused)

    def refused(self, request: Request, replies: list[bytes]) -> None:
        """Take over a request whose last replies are REFUSED, and complete it, possibly within this call."""
        _Redirection(self, request, replies[: replies.index(REFUSED)]).resume()

    def map_changed(self) -> None:
        """Resend the waiting commands whose slots have moved to another group."""
        for each in [each for each, (has_moved, _) in self.paused.items() if has_moved()]:
            each.resume()

    def retry(self) -> bool:
        """Resend the commands whose keys are no longer locked or reserved.  Return whether any were."""
        due = [each for each, (_, is_released) in self.paused.items() if is_released and is_released()]
        for each in due:
            each.resume()
        return bool(due)

    def keep_free(self, group: int, slots: Collection[int]) -> None:
        """Ask a group to keep new locks off some slots.  Calls within one tick share a single log entry."""
        if group not in self._to_keep_free:
            self.coordinator.node.scheduler.call_later(
                lambda: self.coordinator.lock_waits.keep_free(group, self._to_keep_free.pop(group))
            )
        self._to_keep_free.setdefault(group, set()).update(slots)


class _Redirection(LightTask):
    """The task that resends one request's refused commands until they all have replies."""

    def __init__(self, redirects: Redirects, request: Request, replies: list[bytes]) -> None:
        self._redirects = redirects
        self._node = redirects.coordinator.node
        self._locks = redirects.coordinator.lock_waits
        self._request = request
        self._waits_at_leader = 0
        self._refused_ms: dict[tuple[bytes, ...], float] = {}
        """How long the request had waited when a command on these keys first met a reservation."""
        self._failure, self._failed_ms = b"", 0.0
        """The error for the remaining multi-group commands, and the time spent on failed ones.

        The error is set once that time reaches `leader_wait_ms`.
        """
        super().__init__(self._node.scheduler, self._run(replies))

    def _run(self, replies: list[bytes]) -> Pausing[None]:
        request = self._request
        size = len(request.data) + sum(map(len, replies))
        self._redirects.buffered_bytes += size
        commands = [_Command(data, request.group) for data in split_requests(request.data)[len(replies) :]]
        refused_count = len(commands)
        while pending := [each for each in commands if each.reply in (REFUSED, POSTPONED, _UNSENT)]:
            yield from self._run_round(pending)
            if request.write:
                continue
            # Reads can safely be repeated, so after large replies the rest wait until the client has caught
            # up.
            if POSTPONED in (received := [each.reply for each in commands]):
                del commands[max(1, received.index(POSTPONED)) :]
            elif _UNSENT in received and sum(map(len, received)) > REPLIES_BYTES_MAX:
                del commands[max(1, received.index(_UNSENT)) :]
        assert len(commands) == refused_count or not request.write, "only reads are left to be repeated"
        assert self not in self._redirects.paused
        self._redirects.buffered_bytes -= size
        self._node.reservations.done(request)
        request.group = commands[-1].group  # WATCH must know which group's log its reply refers to.
        replies += [each.reply for each in commands]
        if len(replies) < request.count:
            request.complete_part(replies)
        else:
            request.complete(replies)

    def _run_round(self, pending: list[_Command]) -> Pausing[None]:
        """Wait until the first command may succeed, and send it along with those that can follow it."""
        node, first = self._node, pending[0]
        number, words, slots = first.parse()
        keys = keys_of_request(number, words)
        is_locked = first.reply == REFUSED and self._locks.is_locked(first.group, slots, keys)
        may_be_reserved = node.reservations.has_waiters(slots)
        awaits_lock = first.reply == REFUSED and not may_be_reserved and self._may_wait_at(first.group, slots)
        if awaits_lock:
            self._waits_at_leader += 1
            self._locks.contend(first.group)
        elif first.reply == REFUSED:
            yield from self._wait(
                first.group, slots, keys, is_locked=is_locked, may_be_reserved=may_be_reserved
            )
        # Waiting for large replies neither times a command out nor gives it priority.
        waited_ms = 0 if first.reply == POSTPONED else self._waited_ms()
        if waited_ms > node.config.capped_leader_wait_ms:
            cause = self._locks.cause(first.group, slots, keys) if is_locked else TRYAGAIN
            if is_locked:
                self._redirects.coordinator.steps.note_lasting_lock()
            for command in pending:
                command.reply = _UNSENT if is_locked and not self._meets_lock(command, keys or ()) else cause
            self._request.submitted_ms = node.request_clock_ms()
            return
        if is_locked and waited_ms > LOCKS_MS_MAX and self._locks.owns(first.group, slots):
            # No bar helps against a lock that lasts, so the transactions on other keys must get their turns.
            has_turn = node.now_ms() % LOCK_WAIT_MS_MAX < LOCK_WAIT_MS_MAX / 2
            if has_turn or not self._redirects.coordinator.steps.expects_lasting_locks:
                self._redirects.keep_free(first.group, slots)
        for command in pending:
            command.reply = _UNSENT
        if by_group := self._route(pending, self._request.proto):
            has_priority = may_be_reserved and bool(waited_ms) and self._is_overdue(keys)
            yield from self._send(by_group, _WaitingPart if awaits_lock else Part, has_priority=has_priority)
        elif first.reply == _UNSENT:
            first.reply = self._failure or (
                yield from self._execute_in_several_groups(ClientCommand(first.data, self._request.proto))
            )
            if first.reply.startswith(NOT_EXECUTED):
                self._failed_ms += self._waited_ms()
                self._failure = first.reply if self._failed_ms >= node.config.capped_leader_wait_ms else b""
            self._request.submitted_ms = node.request_clock_ms()

    def _meets_lock(self, command: _Command, locked: Collection[bytes]) -> bool:
        """Return whether a command has all these keys, or one that a lost group is known to keep locked."""
        number, words, slots = command.parse()
        keys = keys_of_request(number, words)
        return (
            keys is None
            or bool(locked and set(keys).issuperset(locked))
            or bool(self._locks.stalled_by(command.group, slots, keys))
        )

    def _may_wait_at(self, group: int, slots: Collection[int]) -> bool:
        """Return whether the leader should keep a refused write.  A lagging replica may not show the lock."""
        if not self._request.write or self._waits_at_leader >= WAITS_AT_LEADER_MAX:
            return False
        if any(group in (each.source, each.target) for each in self._node.migrations):
            return False
        gateway = self._node.gateways.get(group)
        return gateway is not None and gateway.holds.waiting.is_available and self._locks.owns(group, slots)

    def _waited_ms(self) -> float:
        return self._node.request_clock_ms() - self._request.submitted_ms

    def _yielded_ms(self, keys: Collection[bytes] | None) -> float:
        """Return how long commands on these keys have given way to blocked clients.

        Each key has its own time, so that a pipeline that serves many waiting clients overtakes none of them.
        """
        waited_ms = self._waited_ms()
        if waited_ms > self._node.config.capped_leader_wait_ms / 2:
            return inf
        return waited_ms - self._refused_ms.setdefault(tuple(sorted(keys or ())), waited_ms)

    def _is_overdue(self, keys: Collection[bytes] | None) -> bool:
        return self._yielded_ms(keys) > RESERVED_MS_MAX

    def _wait(
        self,
        group: int,
        slots: Collection[int],
        keys: Collection[bytes] | None,
        *,
        is_locked: bool,
        may_be_reserved: bool,
    ) -> Pausing[None]:
        locks, reservations = self._locks, self._node.reservations
        notices = locks.notices[group]

        def has_moved() -> bool:
            return not locks.owns(group, slots)

        def is_released() -> bool:
            if group not in self._node.replicas and not may_be_reserved:
                return locks.notices[group] > notices and self._waited_ms() <= LOCKS_MS_MAX
            if is_locked:
                return not locks.is_locked(group, slots, keys)
            return not self._is_overdue(keys) and reservations.is_released(keys or ())

        if is_locked:
            locks.contend(group)
        elif may_be_reserved and keys:
            reservations.refused(self._request, keys)
        if not has_moved():
            self._redirects.paused[self] = has_moved, is_released if is_locked or may_be_reserved else None
            delay_ms_max = LOCKED_RETRY_MS_MAX if is_locked else REDIRECT_RETRY_MS_MAX
            holds = reservations.for_woken(keys) if may_be_reserved and keys and not is_locked else ()
            waited_ms = self._yielded_ms(keys) if may_be_reserved and not is_locked else self._waited_ms()
            yield min(max(REDIRECT_RETRY_MS, waited_ms / 2), delay_ms_max)
            # Until these holds end, the command would be refused again, or overtake a chain of moves.
            while not self._is_overdue(keys) and not (
                reservations.holds.keys().isdisjoint(holds) or has_moved()
            ):
                yield REDIRECT_RETRY_MS
            del self._redirects.paused[self]

    def _route(self, pending: list[_Command], proto: int) -> dict[int, list[_Command]]:
        """Return the commands of the next round by group, and answer those that no group can execute."""
        slot_map = self._node.group_of_slot
        by_group: dict[int, list[_Command]] = {}
        for command in pending:
            _number, words, slots = command.parse()
            groups = {slot_map[slot] for slot in slots} or {command.group}
            is_exec = words[0].lower() == b"exec"
            if 0 in groups:
                command.reply = error(SLOT_UNSERVED)
            elif is_exec and any(slot_map[key_slot(key)] != command.group for key in watched_keys(words)):
                # The watch's index refers to the log of the key's previous group.
                command.reply = NULL_ARRAY[proto]
            elif is_exec and len(groups) > 1 and len(slots) == SLOTS:
                command.reply = error(CROSSSLOT)  # The transaction has a command on the whole keyspace.
            elif len(groups) > 1 or (self._node.orders_pipelines and by_group.keys() - groups):
                break
            else:
                by_group.setdefault(groups.pop(), []).append(command)
        assert len(by_group) <= 1 or not self._node.orders_pipelines
        return by_group

    def _send(
        self, by_group: dict[int, list[_Command]], kind: type[Part], *, has_priority: bool
    ) -> Pausing[None]:
        answered: dict[int, list[Part]] = {group: [] for group in by_group}
        for group, commands in by_group.items():
            data = b"".join([command.data for command in commands])
            part = kind(
                (group, data, len(commands), self._request.write),
                self._request.proto,
                self._request.author,
                reroutes=False,
                client=self._request,
            )
            part.then = partial(self._receive, answered[group])
            if has_priority:
                part.give_priority()
            self._node.submit(part)
        for group, commands in by_group.items():
            part = yield from self._result(answered[group])
            if has_priority and part.replies:
                part.replies.popleft()  # The first reply belongs to the priority marker.
            for command in commands:
                assert command.reply == _UNSENT, "a command is at one group at a time"
                command.group = group
                command.reply = whole(part.replies.popleft()) if part.replies else POSTPONED
            assert not part.replies, "each reply belongs to a command"

    def _execute_in_several_groups(self, command: ClientCommand) -> Pausing[bytes]:
        """Execute a command whose keys now span several groups, and return its reply."""
        row = command.row
        if row.name == b"redraft":
            return (yield from self._execute_by_slot(command.words))
        if row.name == b"exec":
            return (yield from self._exec(command))
        if self._request.write and row.kind is CommandKind.LOCAL:
            return TRYAGAIN
        return (yield from self._transact([command], [])).reply

    def _execute_by_slot(self, words: list[bytes]) -> Pausing[bytes]:
        """Split `REDRAFT SLOTS ranges command` among groups without a transaction, and merge the replies."""
        requests = split_by_slot(words, self._node.group_of_slot)
        answered: list[list[bytes]] = []
        fan_out(
            single_commands(requests, self._request.proto, write=self._request.write, client=self._request),
            self._node.submit,
            partial(self._receive, answered),
        )
        return merge_replies(words[3].lower(), (yield from self._result(answered)))

    def _exec(self, command: ClientCommand) -> Pausing[bytes]:
        """Run a single-group EXEC whose keys now span several groups, and reply as one group would."""
        segments, slot_map = segments_of(command.words), self._node.group_of_slot
        stamps: list[Stamp | None] = []
        outcome = yield from self._transact(
            [ClientCommand(each, proto) for _, proto, data in segments for each in split_requests(data)],
            [WatchedKey(key, slot_map[key_slot(key)], since) for key, since in watched_of(command.words)],
            stamps.append if asks_for_position(command.words) else None,
        )
        if not isinstance(outcome, Executed):
            return reply_to_failed_exec(outcome, command.proto)
        last = [simple(json.encode(stamps[-1]))] if stamps else []  # `StampedExec` takes it for a position.
        if len(segments) == 1:
            return array([*outcome.replies, *last])
        replies = iter(outcome.replies)
        return array([bulk(b"".join(islice(replies, count))) for count, _, _ in segments] + last)

    def _transact(
        self, commands: list[ClientCommand], watched: list[WatchedKey], on_stamp: OnStamp | None = None
    ) -> Pausing[Outcome]:
        ended: list[Outcome] = []
        author = self._request.author
        assert isinstance(author, int), "a commit's request is not redirected"
        self._redirects.coordinator.execute(
            commands, partial(self._receive, ended), watched, author=author, on_stamp=on_stamp
        )
        return (yield from self._result(ended))
