"""Sends commands again that a group has refused, because their slots migrate or their keys are in use.

A group that refuses a command also refuses the rest of that request.  These commands are sent again in
rounds, each by the node's current map.  While the map still names the group that refused, they wait for
another map, for the end of the lock or reservation, or for a growing delay.  After `leader_wait_ms` the
client is told why its commands were not executed.

A command whose keys are in several groups by now has a round of its own, and is executed as if it were new.

Always true: at any time the commands on one slot are at one group, so they are executed in the order sent.
Each is executed once, because a refused command has had no effect.  The request is completed once, even if
its client is gone.

A request waits without a task, because a freeze or a lock may refuse those of all clients at once.

Must not know: connections, ports.
"""

from __future__ import annotations

from collections.abc import Collection
from functools import partial
from itertools import islice
from typing import Final

from msgspec import Struct

from redraft.accel.scan import key_slot, scan_args
from redraft.accel.words import split_request
from redraft.base.limits import REDIRECT_RETRY_MS, REDIRECT_RETRY_MS_MAX
from redraft.base.long_reply import whole
from redraft.base.resp import error
from redraft.commands.blocking.reserved_keys import RESERVED_MS_MAX
from redraft.commands.command import CommandKind
from redraft.commands.errors import CROSSSLOT, SLOT_UNSERVED
from redraft.commands.reply import NULL_ARRAY, POSTPONED, REFUSED, array, bulk
from redraft.commands.semantics import RELEASE_0_2
from redraft.commands.transaction import segments_of, watched_keys, watched_of
from redraft.node.runtime.scheduler import Event
from redraft.replica.request import TRYAGAIN, Request
from redraft.replica.state.group_transactions import KEPT_FREE_MS
from redraft.replica.state.request_slots import keys_of_request, slots_of_request
from redraft.server.clients.pipeline import Part, fan_out, single_commands
from redraft.server.protocol.folded_transactions import split_requests
from redraft.topology.slots import SLOTS
from redraft.transactions.coordinator import Coordinator
from redraft.transactions.outcomes import Executed, Outcome, WatchedKeyChanged
from redraft.transactions.plan import ClientCommand
from redraft.transactions.split_commands import (
    SPLIT_BY_KEY,
    GroupRequest,
    merge_replies,
    split_by_key,
    split_by_slot,
)
from redraft.transactions.transaction import WatchedKey

LOCKS_MS_MAX: Final = 100.0
"""After waiting this long for one transaction after another, a command has its slots kept free."""
LOCKED_RETRY_MS_MAX: Final = KEPT_FREE_MS / 2
"""A command is sent again while its slots are still kept free."""

_UNSENT: Final = b""


class _Command:
    """A refused command.  `group` is the last one that got it, and `reply` is what that one said."""

    __slots__ = ("data", "group", "reply")

    def __init__(self, data: bytes, group: int) -> None:
        self.data, self.group, self.reply = data, group, REFUSED

    def parse(self) -> tuple[int, list[bytes], Collection[int]]:
        """Return its index in the command table, its words and its slots."""
        number, slot, _argc = scan_args(self.data)[0]
        words = split_request(self.data)
        return number, words, slots_of_request(number, slot, words)


class _Redirection(Struct, eq=False):
    """A refused request, with the replies before its refused commands."""

    request: Request
    replies: list[bytes]
    commands: list[_Command]
    size: int
    unfinished: int = 1
    """How many steps of its round have yet to call `_step_done`."""


class _Round(Struct, eq=False):
    """The commands that still lack a reply, and what is known about the first of them."""

    redirection: _Redirection
    pending: list[_Command]
    group: int
    slots: Collection[int]
    keys: Collection[bytes] | None
    is_locked: bool
    may_be_reserved: bool


class Redirects:
    """Implements the part of `redraft.node.runtime.context.Clients` that is about refused requests."""

    def __init__(self, coordinator: Coordinator) -> None:
        self._coordinator = coordinator
        self._node = coordinator.node
        self._locks = coordinator.lock_waits
        self._timers: dict[_Round, int] = {}
        """The rounds that wait, each with the timer that ends its delay."""
        self._to_keep_free: dict[int, set[int]] = {}
        """The slots of each group are gathered for a tick, so that many requests cause one KEEPFREE."""
        self.buffered_bytes = 0

    @property
    def waiting(self) -> bool:
        """Whether any commands wait for their slots to be served."""
        return bool(self._timers)

    def refused(self, request: Request, replies: list[bytes]) -> None:
        """Take a request whose last replies are REFUSED.  It is completed later, or in this call."""
        kept = replies[: replies.index(REFUSED)]
        commands = [_Command(data, request.group) for data in split_requests(request.data)[len(kept) :]]
        size = len(request.data) + sum(map(len, kept))
        self.buffered_bytes += size
        self._step_done(_Redirection(request, kept, commands, size))

    def map_changed(self) -> None:
        """Send the commands whose slots have another group in the node's new map."""
        self._wake([each for each in self._timers if not self._locks.owns(each.group, each.slots)])

    def retry(self) -> bool:
        """Send the commands whose lock or reservation has ended, and return whether there were any."""
        due = [
            each
            for each in self._timers
            if (each.is_locked or each.may_be_reserved) and self._is_released(each)
        ]
        self._wake(due)
        return bool(due)

    def _is_released(self, round_: _Round) -> bool:
        if round_.is_locked:
            return not self._locks.is_locked(round_.group, round_.slots, round_.keys)
        return self._waited_ms(round_) <= RESERVED_MS_MAX and self._node.reservations.is_released(
            round_.keys or ()
        )

    def _waited_ms(self, round_: _Round) -> float:
        return self._node.request_clock_ms() - round_.redirection.request.submitted_ms

    def _wake(self, rounds: list[_Round]) -> None:
        for round_ in rounds:
            if round_ in self._timers:
                self._node.scheduler.cancel_timer(self._timers.pop(round_))
                self._run_round(round_)
                self._step_done(round_.redirection)

    def _step_done(self, redirection: _Redirection) -> None:
        """After the last step of a round, begin the next round or complete the request."""
        commands = redirection.commands
        while redirection.unfinished == 1:  # Rounds that end at once follow each other without recursion.
            if not redirection.request.write and POSTPONED in (received := [each.reply for each in commands]):
                # The replies are large.  Reads can be repeated, so the rest waits until the client has read.
                del commands[max(1, received.index(POSTPONED)) :]
            pending = [each for each in commands if each.reply in (REFUSED, POSTPONED, _UNSENT)]
            if not pending:
                self._complete(redirection)
                return
            self._begin_round(redirection, pending)
        redirection.unfinished -= 1

    def _complete(self, redirection: _Redirection) -> None:
        request, commands = redirection.request, redirection.commands
        self.buffered_bytes -= redirection.size
        self._node.reservations.done(request)
        request.group = commands[-1].group  # A WATCH has to know whose log its reply refers to.
        replies = redirection.replies + [each.reply for each in commands]
        if len(replies) < request.count:
            request.complete_part(replies)
        else:
            request.complete(replies)

    def _begin_round(self, redirection: _Redirection, pending: list[_Command]) -> None:
        """Run a round, or let it wait if its first command would go to the group that has just refused it."""
        node, first = self._node, pending[0]
        number, words, slots = first.parse()
        keys = keys_of_request(number, words)
        is_refused = first.reply == REFUSED
        is_locked = is_refused and self._locks.is_locked(first.group, slots, keys)
        may_be_reserved = node.reservations.has_waiters(slots)
        round_ = _Round(redirection, pending, first.group, slots, keys, is_locked, may_be_reserved)
        if is_refused and may_be_reserved and keys and not is_locked:
            node.reservations.refused(redirection.request, keys)
        if is_refused and self._locks.owns(first.group, slots):
            delay_ms_max = LOCKED_RETRY_MS_MAX if is_locked else REDIRECT_RETRY_MS_MAX
            delay_ms = min(max(REDIRECT_RETRY_MS, self._waited_ms(round_) / 2), delay_ms_max)
            redirection.unfinished += 1
            self._timers[round_] = node.scheduler.call_later(partial(self._wake, [round_]), delay_ms)
        else:
            self._run_round(round_)

    def _run_round(self, round_: _Round) -> None:
        """Send as many commands as keep their order, unless it is too late."""
        redirection, first = round_.redirection, round_.pending[0]
        # Waiting for large replies neither times a command out nor gives it priority.
        waited_ms = 0 if first.reply == POSTPONED else self._waited_ms(round_)
        if waited_ms > self._node.config.leader_wait_ms:
            cause = (
                self._locks.cause(round_.group, round_.slots, round_.keys) if round_.is_locked else TRYAGAIN
            )
            for command in round_.pending:
                command.reply = cause
            return
        if round_.is_locked and waited_ms > LOCKS_MS_MAX and self._locks.owns(round_.group, round_.slots):
            self._keep_free(round_.group, round_.slots)
        for command in round_.pending:
            command.reply = _UNSENT
        by_group = self._route(round_.pending, redirection.request.proto)
        has_priority = round_.may_be_reserved and waited_ms > RESERVED_MS_MAX
        for group, commands in by_group.items():
            self._send(redirection, group, commands, has_priority=has_priority)
        if not by_group and first.reply == _UNSENT:
            self._node.scheduler.spawn(self._execute_alone, redirection, first)

    def _keep_free(self, group: int, slots: Collection[int]) -> None:
        if group not in self._to_keep_free:
            self._node.scheduler.call_later(
                lambda: self._locks.keep_free(group, self._to_keep_free.pop(group))
            )
        self._to_keep_free.setdefault(group, set()).update(slots)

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
                command.reply = NULL_ARRAY[proto]  # The watch refers to the log of the old group.
            elif is_exec and len(groups) > 1 and len(slots) == SLOTS:
                command.reply = error(CROSSSLOT)  # It has a command on the whole keyspace.
            elif len(groups) > 1 or (self._node.config.ordered_pipelines and by_group.keys() - groups):
                break
            else:
                by_group.setdefault(groups.pop(), []).append(command)
        return by_group

    def _send(
        self, redirection: _Redirection, group: int, commands: list[_Command], *, has_priority: bool
    ) -> None:
        def answered(part: Part) -> None:
            if has_priority and part.replies:
                part.replies.popleft()
            for command in commands:
                command.group = group
                command.reply = whole(part.replies.popleft()) if part.replies else POSTPONED
            self._step_done(redirection)

        request, data = redirection.request, b"".join([command.data for command in commands])
        part = Part((group, data, len(commands), request.write), request.proto, reroutes=False)
        part.then = answered
        if has_priority:
            part.give_priority()
        redirection.unfinished += 1
        self._node.submit(part)

    def _execute_alone(self, redirection: _Redirection, command: _Command) -> None:
        request = redirection.request
        redirection.unfinished += 1
        command.reply = self._execute_in_several_groups(ClientCommand(command.data, request.proto), request)
        self._step_done(redirection)

    def _execute_in_several_groups(self, command: ClientCommand, request: Request) -> bytes:
        """Return the reply to a command whose keys were in one group when the client sent it."""
        row, words, slot_map = command.row, command.words, self._node.group_of_slot
        has_transactions = self._node.semantics >= RELEASE_0_2
        if row.name == b"redraft":  # REDRAFT SLOTS ranges command
            return self._merge(words[3].lower(), split_by_slot(words, slot_map), request)
        if row.name in SPLIT_BY_KEY and not has_transactions:
            return self._merge(row.name, split_by_key(words, slot_map), request)
        if row.name == b"exec":
            return self._exec(command) if has_transactions else TRYAGAIN
        if request.write and (row.kind is CommandKind.LOCAL or not has_transactions):
            return TRYAGAIN
        return self._transact([command], []).reply

    def _merge(self, name: bytes, requests: list[GroupRequest], request: Request) -> bytes:
        """Return the reply to a command that is split without a transaction."""
        answered: Event[list[bytes]] = Event()
        fan_out(
            single_commands(requests, request.proto, write=request.write), self._node.submit, answered.set
        )
        return merge_replies(name, answered.result())

    def _exec(self, command: ClientCommand) -> bytes:
        """Execute one group's EXEC in several groups, and return the reply that the group would give."""
        segments, slot_map = segments_of(command.words), self._node.group_of_slot
        outcome = self._transact(
            [ClientCommand(each, proto) for _, proto, data in segments for each in split_requests(data)],
            [WatchedKey(key, slot_map[key_slot(key)], since) for key, since in watched_of(command.words)],
        )
        if not isinstance(outcome, Executed):
            return NULL_ARRAY[command.proto] if isinstance(outcome, WatchedKeyChanged) else outcome.reply
        if len(segments) == 1:
            return array(outcome.replies)
        replies = iter(outcome.replies)
        return array([bulk(b"".join(islice(replies, count))) for count, _, _ in segments])

    def _transact(self, commands: list[ClientCommand], watched: list[WatchedKey]) -> Outcome:
        ended: Event[Outcome] = Event()
        self._coordinator.execute(commands, ended.set, watched)
        return ended.result()
