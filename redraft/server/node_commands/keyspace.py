"""Commands on the whole keyspace: sent to every group in the port's scope, and answered with one reply.

Each group gets the slots that it owns by the current map.  If some have migrated, they are requested from
their new group (`redraft.server.redirects`), so each slot is counted once.  On the client port the scope is
all groups.  On the primary and replica ports it is the groups that this node leads or follows, as cluster
clients add up the replies of all nodes.
"""

from __future__ import annotations

import random
from collections.abc import Sequence
from typing import TYPE_CHECKING

from redraft.base.resp import encode_request
from redraft.commands.errors import READ_ONLY, SLOT_UNSERVED, CommandError
from redraft.commands.generic.keyspace_commands import format_cursor, parse_cursor
from redraft.commands.reply import NIL
from redraft.server.handler import Handler, Reply
from redraft.server.keyspace_reads import KeyspaceRead
from redraft.server.multi_group_writes import execute_command
from redraft.server.resp_encoder import Value, encode
from redraft.server.split_commands import GroupRequest, for_slots, merge_errors, merge_replies
from redraft.topology.slots import SLOTS

if TYPE_CHECKING:
    from redraft.server.connection import Connection


def _scope(connection: Connection, *, write: bool) -> Sequence[int]:
    """Return the groups in the port's scope as of now, or clients that add up replies count keys twice."""
    connection.front.refresh()
    if write and connection.port.role != "master":
        raise CommandError(READ_ONLY)
    return list(connection.port.scope())


def _requests(connection: Connection, args: list[bytes], *, write: bool) -> list[GroupRequest]:
    """Return a request for each group in scope that has slots; there may be none."""
    groups = connection.port.leaders.groups
    in_scope = [groups[number] for number in _scope(connection, write=write)]
    return [(group.group_id, for_slots(group.slots, args)) for group in in_scope if group.slots]


def dbsize(connection: Connection, args: list[bytes]) -> int | Reply:
    """DBSIZE."""
    return _read(connection, args) or 0


def keys(connection: Connection, args: list[bytes]) -> list[bytes] | Reply:
    """KEYS pattern."""
    return _read(connection, args) or []


def _read(connection: Connection, args: list[bytes]) -> Reply | None:
    """Execute DBSIZE or KEYS; return None when no group is in scope."""
    requests = _requests(connection, args, write=False)
    if len(requests) < 2 or not connection.writes_several_groups:
        return _fan_out(connection, args, requests)
    connection.busy = True
    KeyspaceRead(connection.front.node, args, connection.reply).begin()
    return Reply.LATER


def flush(connection: Connection, args: list[bytes]) -> Reply:
    """FLUSHALL, FLUSHDB and SWAPDB: one transaction if there are several groups."""
    if connection.writes_several_groups and len(_scope(connection, write=True)) > 1:
        execute_command(connection, encode_request(args))
        return Reply.LATER
    reply = _fan_out(connection, args, _requests(connection, args, write=True), write=True)
    if reply is None:
        raise CommandError(SLOT_UNSERVED)
    return reply


def _fan_out(
    connection: Connection, args: list[bytes], requests: list[GroupRequest], *, write: bool = False
) -> Reply | None:
    """Send the requests, and reply with the merged replies; return None when there are no requests."""
    if not requests:
        return None
    name = args[0].lower()
    connection.fan_out(
        requests, write=write, then=lambda replies: connection.reply(merge_replies(name, replies))
    )
    return Reply.LATER


def randomkey(connection: Connection, args: list[bytes]) -> Reply | None:
    """RANDOMKEY: choose a group, weighted by its number of keys, and ask it for a key.

    Others are asked if it has none, but only uploads (`redraft.commands.strings.uploads`), or none any more.
    """
    sizes = _requests(connection, [b"DBSIZE", *args[1:]], write=False)
    if not sizes:
        return None
    requests = _requests(connection, args, write=False)
    weights: list[int] = []

    def then(replies: list[bytes]) -> None:
        failure = merge_errors(replies, write=False)
        if failure is not None:
            connection.reply(failure)
            return
        weights.extend(int(reply[1:-2]) for reply in replies)
        choose([encode(None, connection.proto)])

    def choose(replies: list[bytes]) -> None:
        if replies[0] not in NIL or not any(weights):
            connection.reply(replies[0])
            return
        (chosen,) = random.choices(range(len(weights)), weights)
        weights[chosen] = 0
        connection.fan_out([requests[chosen]], write=False, then=choose)

    connection.fan_out(sizes, write=False, then=then)
    return Reply.LATER


def scan(connection: Connection, args: list[bytes]) -> Value | Reply:
    """SCAN goes through the slots in order; the group that owns the cursor's slot answers."""
    scope = frozenset(_scope(connection, write=False))
    group_of_slot = connection.port.slot_map
    slot, _position = parse_cursor(args[1])
    served = _next_served(group_of_slot, scope, slot)
    if served == SLOTS:
        return ["0", []]
    if served != slot:
        args = [args[0], format_cursor(served, 0), *args[2:]]
    group = group_of_slot[served]

    def then(replies: list[bytes]) -> None:
        connection.reply(_skip_unserved(replies[0], group_of_slot, scope))

    connection.fan_out([(group, encode_request(args))], write=False, then=then)
    return Reply.LATER


def _next_served(group_of_slot: Sequence[int], scope: frozenset[int], slot: int) -> int:
    """Return the first slot from `slot` on that a group in scope owns, SLOTS when there is none."""
    while slot < SLOTS and group_of_slot[slot] not in scope:
        slot += 1
    return slot


def _skip_unserved(reply: bytes, group_of_slot: Sequence[int], scope: frozenset[int]) -> bytes:
    """Advance the cursor of a SCAN reply over slots that no group in scope owns."""
    if not reply.startswith(b"*2\r\n$"):
        return reply
    _two, _length, cursor, rest = reply.split(b"\r\n", 3)
    slot, _position = parse_cursor(cursor)
    if cursor == b"0":
        return reply
    served = _next_served(group_of_slot, scope, slot)
    if served == slot:
        return reply
    next_cursor = format_cursor(served, 0)
    return b"*2\r\n$%d\r\n%b\r\n%b" % (len(next_cursor), next_cursor, rest)


def digest(connection: Connection, args: list[bytes]) -> Value | Reply:
    """REDRAFT DIGEST: make every replica compute a digest of its state at the same entry.

    Replies with [[group, index of the entry], ...].
    """
    request = encode_request(args)
    requests = [(group, request) for group in _scope(connection, write=True)]

    def then(replies: list[bytes]) -> None:
        failure = merge_errors(replies, write=True)
        if failure is not None:
            connection.reply(failure)
            return
        rows = [[group, int(reply[1:-2])] for (group, _), reply in zip(requests, replies, strict=True)]
        connection.reply(encode(rows, connection.proto))

    connection.fan_out(requests, write=True, then=then)
    return Reply.LATER


SUBCOMMANDS: dict[bytes, Handler] = {b"digest": digest}
"""Of REDRAFT."""

HANDLERS: dict[bytes, Handler] = {
    b"dbsize": dbsize,
    b"flushall": flush,
    b"flushdb": flush,
    b"keys": keys,
    b"randomkey": randomkey,
    b"scan": scan,
    b"swapdb": flush,
}
