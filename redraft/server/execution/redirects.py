"""Commands that their group has refused, as their slots migrate or their keys are locked: sent again.

A group refuses a command whose slots it does not serve, and all later commands of that request.  So what is
refused is the end of a request.  It is routed again by the node's current map, one request for each group.
While the map still names the group that refused, the commands wait for another map, or for a retry: the
group may serve the slots again.  After `leader_wait_ms` the client is told why they were not executed.

A transaction over several groups locks keys for some milliseconds only.  If this node sees that one has, the
commands are sent again as soon as it has ended.  If they meet one after the other, the group is asked to keep
the slots free for a moment.

A key may also be reserved for a blocked client: `redraft.node.blocking.reservations` says for how long.

A command whose keys are in several groups now is executed as if it were new: after the writes before it, and
before the commands that follow.

Always true: at any time the commands on one slot are at one group, so they are executed in the order sent;
each is executed once, as a refused command has had no effect; the request is completed once, whether its
client is still connected or not.  Memory is bounded, as a connection has one pipeline in flight.

Must not know: connections, ports.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from itertools import islice
from typing import Final, NamedTuple

from redraft.accel.scan import LOOSE, key_slot, scan_args, scan_buffer_args
from redraft.base.limits import REDIRECT_RETRY_MS, REDIRECT_RETRY_MS_MAX
from redraft.base.resp import error
from redraft.commands.blocking.reserved_keys import RESERVED_MS_MAX
from redraft.commands.command import CommandKind
from redraft.commands.errors import CROSSSLOT, SLOT_UNSERVED
from redraft.commands.reply import NULL_ARRAY, REFUSED, array, bulk
from redraft.commands.semantics import RELEASE_0_2
from redraft.commands.table.all_commands import COMMAND_IDS, COMMANDS
from redraft.commands.transaction import segments_of, watched_keys, watched_of
from redraft.replica.request import TRYAGAIN, PriorityRequest, Request
from redraft.replica.state.group_transactions import KEPT_FREE_MS
from redraft.replica.state.request_slots import keys_of_request, slots_of_request
from redraft.server.clients.pipeline import Destination, MergedReply, store_replies
from redraft.topology.slots import SLOTS
from redraft.transactions.coordinator import Coordinator
from redraft.transactions.division import ClientCommand
from redraft.transactions.outcomes import Executed, Outcome, WatchedKeyChanged
from redraft.transactions.split_commands import SPLIT_BY_KEY, GroupRequest, split_by_key, split_by_slot
from redraft.transactions.transaction import WatchedKey

_EXEC: Final = COMMAND_IDS[b"exec"]

LOCKS_MS_MAX: Final = 100.0
"""How long commands wait for the end of one transaction after the other."""
LOCKED_RETRY_MS_MAX: Final = KEPT_FREE_MS / 2
"""So that they come again while their slots are kept free."""


class _RefusedRequest:
    """A request that was refused in part: the replies it has, and how many parts of it are `pending`."""

    __slots__ = (
        "_redirects", "_request", "_size", "deferred", "has_postponed", "pending", "proto",
        "replies", "since_ms", "write",
    )  # fmt: skip

    def __init__(self, redirects: Redirects, request: Request, kept: Sequence[bytes]) -> None:
        self._redirects = redirects
        self._request = request
        self._size = len(request.data) + sum(map(len, kept))
        self.proto = request.proto
        self.write = request.write
        self.since_ms = request.submitted_ms
        self.replies = [*kept, *[b""] * (request.count - len(kept))]
        self.pending = 1
        self.deferred: list[_RefusedCommands] = []
        """To be sent when nothing is pending, the last ones first."""
        self.has_postponed = False
        redirects.buffered_bytes += self._size

    def take_replies(self, group: int, destinations: list[Destination], replies: list[bytes]) -> None:
        """Store a group's replies; the request counts as that group's from now on."""
        store_replies(self.replies, destinations, replies)
        self._request.group = group
        self.part_done()

    def part_done(self) -> None:
        """One part has its replies; the last one completes the request.

        If a group has postponed reads, as their replies are large, the client's connection asks for all that
        follows the first missing reply again: reads can be repeated.
        """
        if self.pending == 1 and self.deferred:
            self._redirects.send(self.deferred.pop())
            return
        self.pending -= 1
        if not self.pending:
            self._redirects.forget(self, self._size)
            if self.has_postponed:
                self._request.complete_part(self.replies[: self.replies.index(b"")])
            else:
                self._request.complete(self.replies)

    def resubmit(self, request: Request) -> None:
        """Send a group what it has postponed of a request with writes, as these can't be repeated."""
        self._redirects.submit(request)


class _ResentRequest(Request):
    """The refused commands of a request that are sent to one group."""

    __slots__ = ("destinations", "original")

    def __init__(self, original: _RefusedRequest, group: int) -> None:
        Request.__init__(self, group, b"", 0, original.proto, original.write)
        self.original = original
        self.destinations: list[Destination] = []

    def complete(self, replies: list[bytes]) -> None:
        self.original.take_replies(self.group, self.destinations, replies)

    def complete_part(self, replies: list[bytes]) -> None:
        original = self.original
        if not replies:  # it had priority, but begins with a long command, which is sent alone
            original.resubmit(self)
        elif original.write:  # also when only reads are left here, as other groups may have executed writes
            store_replies(original.replies, self.destinations[: len(replies)], replies)
            self.destinations = self.destinations[len(replies) :]
            self.leave_out(len(replies))
            original.resubmit(self)
        else:
            original.has_postponed = True
            original.take_replies(self.group, self.destinations[: len(replies)], replies)


class _RefusedCommands(NamedTuple):
    """Commands of one request that `group` has refused together."""

    original: _RefusedRequest
    group: int
    destinations: list[Destination]
    commands: list[bytes]
    retry_ms: float
    slots: Collection[int]
    """Those of the first command."""
    keys: Collection[bytes] | None
    """Those of the first command; None: all of its slots."""
    is_locked: bool
    """Whether a transaction has locked them, as far as this node knows."""
    may_be_reserved: bool
    """Whether clients are blocked in these slots."""


class Redirects:
    """Redirects the refused commands of a node's clients.

    It implements the part of `redraft.node.runtime.context.Clients` that is about refused requests.
    """

    __slots__ = ("_coordinator", "_locks", "_node", "_refused", "_retry_ms", "buffered_bytes")

    def __init__(self, coordinator: Coordinator) -> None:
        self._coordinator = coordinator
        self._node = coordinator.node
        self._locks = coordinator.lock_waits
        self._refused: list[_RefusedCommands] = []
        self._retry_ms = 0.0  # the earliest of theirs
        self.buffered_bytes = 0

    def submit(self, request: Request) -> None:
        """Send a request to its group."""
        self._node.submit(request)

    def forget(self, request: _RefusedRequest, size: int) -> None:
        """A refused request of this size has its replies."""
        self.buffered_bytes -= size
        self._node.reservations.done(request)

    @property
    def waiting(self) -> bool:
        """Whether any commands wait for their slots to be served."""
        return bool(self._refused)

    def refused(self, request: Request, replies: list[bytes]) -> None:
        """Take a request whose last replies are REFUSED; it is completed later, or in this call."""
        kept = replies.index(REFUSED)
        destinations: list[Destination]
        if isinstance(request, _ResentRequest):
            original, destinations = request.original, request.destinations
            store_replies(original.replies, destinations[:kept], replies[:kept])
        else:
            original = _RefusedRequest(self, request, replies[:kept])
            destinations = list(range(request.count))
        now = self._node.request_clock_ms()
        commands = split_requests(request.data)
        assert len(commands) == len(destinations)
        slots, keys = _slots_and_keys(commands[kept])
        is_locked = self._locks.is_locked(request.group, slots, keys)
        wait_ms = max(REDIRECT_RETRY_MS, (now - original.since_ms) / 2)
        retry_ms = now + min(wait_ms, LOCKED_RETRY_MS_MAX if is_locked else REDIRECT_RETRY_MS_MAX)
        refused = _RefusedCommands(
            original,
            request.group,
            destinations[kept:],
            commands[kept:],
            retry_ms,
            slots,
            keys,
            is_locked,
            self._node.reservations.has_waiters(slots),
        )
        if refused.may_be_reserved and keys and not is_locked:
            self._node.reservations.refused(original, keys)
        if not self._send_elsewhere(refused):
            self._wait(refused)

    def map_changed(self) -> None:
        """Send the commands whose slots have another group in the node's new map."""
        self._refused, refused = [], self._refused
        for commands in refused:
            if not self._send_elsewhere(commands):
                self._wait(commands)

    def retry(self) -> bool:
        """Send the commands that are due for a retry; return whether there were any.

        To be called in every flush cycle while anything waits.
        """
        now, locks = self._node.request_clock_ms(), self._locks
        if now < self._retry_ms and not any(each.is_locked or each.may_be_reserved for each in self._refused):
            return False
        self._refused, refused = [], self._refused
        busy: dict[int, set[int]] = {}
        due = []
        for commands in refused:
            group, slots = commands.group, commands.slots
            if (
                commands.retry_ms <= now
                or (commands.is_locked and not locks.is_locked(group, slots, commands.keys))
                or self._is_released(commands, now)
            ):
                due.append(commands)
                if commands.is_locked and now - commands.original.since_ms > LOCKS_MS_MAX:
                    busy.setdefault(group, set()).update(slots)
            else:
                self._wait(commands)
        for group, busy_slots in busy.items():
            locks.keep_free(group, busy_slots)
        for commands in due:
            self.send(commands)
        return bool(due)

    def _is_released(self, refused: _RefusedCommands, now_ms: float) -> bool:
        """Whether the commands seem to have met a reservation that is over."""
        if (
            refused.is_locked
            or not refused.may_be_reserved
            or now_ms - refused.original.since_ms > RESERVED_MS_MAX
        ):
            return False
        return self._node.reservations.is_released(refused.keys or ())

    def _wait(self, refused: _RefusedCommands) -> None:
        self._retry_ms = min(self._retry_ms, refused.retry_ms) if self._refused else refused.retry_ms
        self._refused.append(refused)

    def _send_elsewhere(self, refused: _RefusedCommands) -> bool:
        """Send the commands, unless the first of them would go to the group that has just refused it."""
        where = route(refused.commands[0], self._node.group_of_slot, refused.group, refused.original.proto)
        if isinstance(where, list) and all(group == refused.group for group, _ in where):
            return False
        self.send(refused)
        return True

    def send(self, refused: _RefusedCommands) -> None:
        """Send commands to the groups that the current map names."""
        original, node = refused.original, self._node
        waited_ms = node.request_clock_ms() - original.since_ms
        too_late = waited_ms > node.config.leader_wait_ms
        cause = (
            self._locks.cause(refused.group, refused.slots, refused.keys)
            if too_late and refused.is_locked
            else TRYAGAIN
        )
        has_priority = refused.may_be_reserved and waited_ms > RESERVED_MS_MAX
        requests: dict[int, _ResentRequest] = {}
        chunks: dict[int, list[bytes]] = {}
        is_ordered = node.config.ordered_pipelines
        is_serial = original.write or is_ordered
        for at, (destination, command) in enumerate(zip(refused.destinations, refused.commands, strict=True)):
            if not too_late and self._is_for_several_groups(command, refused.group):
                if not (is_serial and at):
                    self._execute_in_several_groups(original, destination, command)
                if is_serial:
                    _defer(refused, max(at, 1))
                    break
                continue
            where = cause if too_late else route(command, node.group_of_slot, refused.group, original.proto)
            if where is None:
                if not original.write:
                    self._execute_in_several_groups(original, destination, command)
                    continue
                where = TRYAGAIN  # the writes before it may not be executed yet
            if isinstance(where, bytes):
                store_replies(original.replies, (destination,), (where,))
                continue
            if is_ordered and requests and len({*requests, *(group for group, _ in where)}) > 1:
                _defer(refused, at)
                break
            for part_destination, (group, data) in zip(
                _split_destination(destination, command, where), where, strict=True
            ):
                if group not in requests:
                    requests[group], chunks[group] = _ResentRequest(original, group), []
                requests[group].destinations.append(part_destination)
                chunks[group].append(data)
        original.pending += len(requests)
        for group, request in requests.items():
            request.count = len(request.destinations)
            request.data = b"".join(chunks[group])
            node.submit(PriorityRequest(request, self.refused) if has_priority else request)
        original.part_done()

    def _is_for_several_groups(self, command: bytes, refused_by: int) -> bool:
        """Whether a client's command has keys in several groups now, and all nodes know transactions."""
        node = self._node
        number, slot, _argc = scan_args(command)[0]
        if slot >= 0 or node.semantics < RELEASE_0_2:
            return False
        if number == _EXEC:
            return route(command, node.group_of_slot, refused_by, 2) == TRYAGAIN
        if number < 0 or COMMANDS[number & (LOOSE - 1)].kind is CommandKind.LOCAL:  # made by this node
            return False
        groups = {node.group_of_slot[each] for each in _slots_and_keys(command)[0]}
        return len(groups) > 1 and 0 not in groups

    def _execute_in_several_groups(
        self, original: _RefusedRequest, destination: Destination, command: bytes
    ) -> None:
        """Execute a command whose keys were in one group when the client sent it."""

        def then(reply: bytes) -> None:
            store_replies(original.replies, (destination,), (reply,))
            original.part_done()

        original.pending += 1
        parsed = ClientCommand(command, original.proto)
        if parsed.row is COMMANDS[_EXEC]:
            _exec(self._coordinator, parsed, then)
        else:
            self._coordinator.execute([parsed], lambda outcome: then(outcome.reply))


def _exec(coordinator: Coordinator, command: ClientCommand, then: Callable[[bytes], None]) -> None:
    """Execute the EXEC for one group in several, and reply as that group would; no watched key has moved."""
    segments, slot_map = segments_of(command.words), coordinator.node.group_of_slot

    def executed(outcome: Outcome) -> None:
        if not isinstance(outcome, Executed):
            then(NULL_ARRAY[command.proto] if isinstance(outcome, WatchedKeyChanged) else outcome.reply)
        elif len(segments) == 1:
            then(array(outcome.replies))
        else:
            replies = iter(outcome.replies)
            then(array([bulk(b"".join(islice(replies, count))) for count, _, _ in segments]))

    commands = [ClientCommand(each, proto) for _, proto, data in segments for each in split_requests(data)]
    watched = [WatchedKey(key, slot_map[key_slot(key)], since) for key, since in watched_of(command.words)]
    coordinator.execute(commands, executed, watched)


def _defer(refused: _RefusedCommands, first: int) -> None:
    """Let the commands from this position on wait for the replies to those before them."""
    if first < len(refused.commands):
        rest = refused._replace(destinations=refused.destinations[first:], commands=refused.commands[first:])
        refused.original.deferred.append(rest)


def route(
    command: bytes, group_of_slot: Sequence[int], refused_by: int, proto: int
) -> list[GroupRequest] | bytes | None:
    """Return the requests that a refused command becomes, one for each of its groups; or its reply.

    None: it is a read that needs all its keys, which are in several groups now.
    """
    (number, slot, _argc), spans = scan_args(command)
    args = [command[spans[at] : spans[at + 1]] for at in range(0, len(spans), 2)]
    slots = slots_of_request(number, slot, args)
    groups = {group_of_slot[each] for each in slots}
    if not groups:
        return [(refused_by, command)]
    if 0 in groups:
        return error(SLOT_UNSERVED)
    name = COMMANDS[number & (LOOSE - 1)].name
    if name == b"exec" and any(group_of_slot[key_slot(key)] != refused_by for key in watched_keys(args)):
        return NULL_ARRAY[proto]  # watched by the indexes of the old group: a migration counts as a change
    if len(groups) == 1:
        return [(groups.pop(), command)]
    if name in SPLIT_BY_KEY:
        return split_by_key(args, group_of_slot)
    if name == b"redraft":
        return split_by_slot(args, group_of_slot)
    if len(slots) == SLOTS:
        return error(CROSSSLOT)  # a transaction with a command on the whole keyspace
    if name == b"exec" or COMMANDS[number & (LOOSE - 1)].kind is CommandKind.WRITE:
        return TRYAGAIN  # as a new request it is for several groups
    return None


def _slots_and_keys(command: bytes) -> tuple[Collection[int], Collection[bytes] | None]:
    (number, slot, _argc), spans = scan_args(command)
    words = [command[spans[at] : spans[at + 1]] for at in range(0, len(spans), 2)]
    return slots_of_request(number, slot, words), keys_of_request(number, words)


def _split_destination(
    destination: Destination, command: bytes, requests: list[GroupRequest]
) -> list[Destination]:
    """Return where the reply to each of a command's requests belongs; `destination` is the command's."""
    if isinstance(destination, MergedReply):
        destination.split_again(len(requests))
    elif len(requests) > 1:
        spans = scan_args(command)[1]
        at = 6 if command[spans[0] : spans[1]].lower() == b"redraft" else 0  # after REDRAFT SLOTS ranges
        destination = MergedReply(destination, command[spans[at] : spans[at + 1]].lower(), len(requests))
    return [destination] * len(requests)


def split_requests(data: bytes) -> list[bytes]:
    """Return each command of a request's data, which may be a `bytearray`, by itself, encoded as before."""
    commands, spans = scan_buffer_args(data)
    view = memoryview(data)
    found = []
    begin = at = 0
    for argc in commands[2::3]:
        at += 2 * argc
        end = spans[at - 1] + 2
        found.append(bytes(view[begin:end]))
        begin = end
    return found
