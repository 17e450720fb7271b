"""Sends commands again that a group has refused, because their slots migrate or their keys are in use.

A group that refuses a command also refuses the rest of that request.  A task sends these commands again in
rounds, each by the node's current map.  While the map still names the group that refused, the task waits for
another map, for the end of the lock or reservation, or for a growing delay.  After `leader_wait_ms` the
client is told why its commands were not executed.

A command whose keys are in several groups by now has a round of its own, and is executed as if it were new.

Always true: at any time the commands on one slot are at one group, so they are executed in the order sent.
Each is executed once, because a refused command has had no effect.  The request is completed once, even if
its client is gone.  The tasks count as client memory, which bounds their number.

Must not know: connections, ports.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from itertools import islice
from typing import Final

from redraft.accel.scan import key_slot, scan_args
from redraft.accel.words import split_request
from redraft.base.limits import KIB, REDIRECT_RETRY_MS, REDIRECT_RETRY_MS_MAX
from redraft.base.long_reply import whole
from redraft.base.resp import error
from redraft.commands.blocking.reserved_keys import RESERVED_MS_MAX
from redraft.commands.command import CommandKind
from redraft.commands.errors import CROSSSLOT, SLOT_UNSERVED
from redraft.commands.reply import NULL_ARRAY, POSTPONED, REFUSED, array, bulk
from redraft.commands.semantics import RELEASE_0_2
from redraft.commands.transaction import segments_of, watched_keys, watched_of
from redraft.node.runtime.scheduler import Event, wait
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
TASK_BYTES: Final = 20 * KIB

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


class Redirects:
    """Implements the part of `redraft.node.runtime.context.Clients` that is about refused requests."""

    def __init__(self, coordinator: Coordinator) -> None:
        self._coordinator = coordinator
        self._node = coordinator.node
        self._locks = coordinator.lock_waits
        self._conditions: dict[Event[None], Callable[[float], bool]] = {}
        """What the tasks wait for.  `retry` checks these, which is cheaper than waking each task."""
        self.buffered_bytes = 0

    @property
    def waiting(self) -> bool:
        """Whether any commands wait for their slots to be served."""
        return bool(self._conditions)

    def refused(self, request: Request, replies: list[bytes]) -> None:
        """Take a request whose last replies are REFUSED.  It is completed later, or in this call."""
        self._node.scheduler.spawn(self._redirect, request, replies[: replies.index(REFUSED)])

    def map_changed(self) -> None:
        """Send the commands whose slots have another group in the node's new map."""
        self.retry()

    def retry(self) -> bool:
        """Wake the tasks whose commands may pass now, and return whether there were any."""
        now_ms = self._node.now_ms()
        due = [event for event, may_pass in self._conditions.items() if may_pass(now_ms)]
        for event in due:
            event.set(None)
        return bool(due)

    def _redirect(self, request: Request, replies: list[bytes]) -> None:
        size = TASK_BYTES + len(request.data) + sum(map(len, replies))
        self.buffered_bytes += size
        commands = [_Command(data, request.group) for data in split_requests(request.data)[len(replies) :]]
        while pending := [each for each in commands if each.reply in (REFUSED, POSTPONED, _UNSENT)]:
            self._run_round(request, pending)
            if not request.write and POSTPONED in (received := [each.reply for each in commands]):
                # The replies are large.  Reads can be repeated, so the rest waits until the client has read.
                del commands[max(1, received.index(POSTPONED)) :]
        self.buffered_bytes -= size
        self._node.reservations.done(request)
        request.group = commands[-1].group  # A WATCH has to know whose log its reply refers to.
        replies += [each.reply for each in commands]
        if len(replies) < request.count:
            request.complete_part(replies)
        else:
            request.complete(replies)

    def _run_round(self, request: Request, pending: list[_Command]) -> None:
        """Wait until the first command may pass, and then send as many commands as keep their order."""
        node, first = self._node, pending[0]
        number, words, slots = first.parse()
        keys = keys_of_request(number, words)
        is_locked = first.reply == REFUSED and self._locks.is_locked(first.group, slots, keys)
        may_be_reserved = node.reservations.has_waiters(slots)
        if first.reply == REFUSED:
            self._wait(
                request, first.group, slots, keys, is_locked=is_locked, may_be_reserved=may_be_reserved
            )
        # Waiting for large replies neither times a command out nor gives it priority.
        waited_ms = 0 if first.reply == POSTPONED else node.request_clock_ms() - request.submitted_ms
        if waited_ms > node.config.leader_wait_ms:
            cause = self._locks.cause(first.group, slots, keys) if is_locked else TRYAGAIN
            for command in pending:
                command.reply = cause
            return
        if is_locked and waited_ms > LOCKS_MS_MAX and self._locks.owns(first.group, slots):
            self._locks.keep_free(first.group, slots)
        for command in pending:
            command.reply = _UNSENT
        by_group = self._route(pending, request.proto)
        if by_group:
            self._send(request, by_group, has_priority=may_be_reserved and waited_ms > RESERVED_MS_MAX)
        elif first.reply == _UNSENT:
            first.reply = self._execute_in_several_groups(ClientCommand(first.data, request.proto), request)

    def _wait(
        self,
        request: Request,
        group: int,
        slots: Collection[int],
        keys: Collection[bytes] | None,
        *,
        is_locked: bool,
        may_be_reserved: bool,
    ) -> None:
        """Wait until it is worth sending a command again that a group has just refused."""
        node, locks = self._node, self._locks
        if may_be_reserved and keys and not is_locked:
            node.reservations.refused(request, keys)
        if not locks.owns(group, slots):
            return
        waited_ms = node.request_clock_ms() - request.submitted_ms
        delay_ms_max = LOCKED_RETRY_MS_MAX if is_locked else REDIRECT_RETRY_MS_MAX
        delay_ms = min(max(REDIRECT_RETRY_MS, waited_ms / 2), delay_ms_max)
        slot_map, until_ms = node.group_of_slot, node.now_ms() + delay_ms

        def may_pass(now_ms: float) -> bool:
            if now_ms >= until_ms or not (node.group_of_slot is slot_map or locks.owns(group, slots)):
                return True
            if is_locked:
                return not locks.is_locked(group, slots, keys)
            return (
                may_be_reserved and waited_ms <= RESERVED_MS_MAX and node.reservations.is_released(keys or ())
            )

        passes: Event[None] = Event()
        self._conditions[passes] = may_pass
        wait(passes, delay_ms)
        del self._conditions[passes]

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

    def _send(self, request: Request, by_group: dict[int, list[_Command]], *, has_priority: bool) -> None:
        """Send each group its commands, and wait for the replies."""
        answered: dict[int, Event[Part]] = {group: Event() for group in by_group}
        for group, commands in by_group.items():
            data = b"".join([command.data for command in commands])
            part = Part((group, data, len(commands), request.write), request.proto, reroutes=False)
            part.then = answered[group].set
            if has_priority:
                part.give_priority()
            self._node.submit(part)
        for group, commands in by_group.items():
            replies = answered[group].result().replies
            if has_priority and replies:
                replies.popleft()
            for command in commands:
                command.group = group
                command.reply = whole(replies.popleft()) if replies else POSTPONED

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
