"""MULTI, DISCARD, WATCH and UNWATCH.  For EXEC, see `redraft.server.execution.queued_commands`."""

from __future__ import annotations

from redraft.accel.scan import SEVERAL, key_slot
from redraft.base.limits import TRANSACTION_BYTES_MAX
from redraft.base.resp import CommandError, encode_request
from redraft.commands.errors import CROSSSLOT, TRANSACTION_TOO_LARGE
from redraft.commands.reply import OK as OK_REPLY
from redraft.server.clients.pipeline import fan_out, single_commands
from redraft.server.clients.waiting import BlockedOn
from redraft.server.protocol.resp_encoder import OK, Value
from redraft.server.sessions.handler import Handler, Reply
from redraft.server.sessions.multi import WATCHED_KEY_COST, CommandQueue
from redraft.server.sessions.session import Session


def multi(connection: Session, _args: list[bytes]) -> Value:
    """MULTI: queue the following commands."""
    if connection.transaction is not None:
        raise CommandError("ERR MULTI calls can not be nested")
    connection.transaction = CommandQueue(connection.port.slot_map, connection.database)
    return OK


def discard(connection: Session, _args: list[bytes]) -> Value:
    """DISCARD: drop the queued commands and unwatch all keys."""
    if connection.transaction is None:
        raise CommandError("ERR DISCARD without MULTI")
    connection.end_transaction()
    return OK


def exec_without_multi(connection: Session, _args: list[bytes]) -> Value:
    """Reject an EXEC outside a transaction.  The planner itself handles an EXEC after MULTI."""
    assert connection.transaction is None
    raise CommandError("ERR EXEC without MULTI")


def unwatch(connection: Session, _args: list[bytes]) -> Value:
    connection.unwatch()
    return OK


def watch(connection: Session, args: list[bytes]) -> Reply:
    """WATCH key [key ...]: ask each group for its current log index, and watch the keys from that index."""
    if connection.transaction is not None:
        raise CommandError("ERR WATCH inside MULTI is not allowed")
    keys = args[1:]
    groups = _groups_of(connection, keys)
    size = sum(len(key) + WATCHED_KEY_COST for key in keys)
    if size + (connection.watched.size if connection.watched else 0) > TRANSACTION_BYTES_MAX:
        raise CommandError(TRANSACTION_TOO_LARGE)

    def then(replies: list[bytes]) -> None:
        failed = [reply for reply in replies if not reply.startswith(b":")]
        if failed:
            connection.reply(failed[0])
            return
        if not connection.closed:
            for part, own, reply in zip(parts, groups.values(), replies, strict=True):
                connection.watch(part.group, own, int(reply[1:-2]))  # A redirect may have changed the group.
        connection.reply(OK_REPLY)

    commands = [(group, encode_request([args[0], *own])) for group, own in groups.items()]
    parts = single_commands(commands, connection.proto, write=False, author=connection.author)
    connection.block(BlockedOn.GROUPS)
    fan_out(parts, connection.front.node.submit, then)
    return Reply.LATER


def _groups_of(connection: Session, keys: list[bytes]) -> dict[int, list[bytes]]:
    """Return the keys to watch, by group, or raise CommandError.

    Unless the port allows transactions over several groups, all watched keys must be in one group.
    """
    port = connection.port
    slot_map = port.slot_map
    groups: dict[int, list[bytes]] = {}
    for key in keys:
        groups.setdefault(slot_map[key_slot(key)], []).append(key)
    if len(groups) > 1 and 0 not in groups and port.splits_commands:
        return groups
    slots = {key_slot(key) for key in keys}
    slot = slots.pop() if len(slots) == 1 else SEVERAL
    group = next(iter(groups)) if len(groups) == 1 else SEVERAL
    where = connection.route(slot, group, write=False)
    if isinstance(where, bytes):
        raise CommandError.of(where)
    watched = connection.watched
    if (
        watched is not None
        and watched.groups != {where}
        and not watched.is_lost(slot_map)
        and not port.splits_commands
    ):
        raise CommandError(CROSSSLOT)
    return {where: keys}


HANDLERS: dict[bytes, Handler] = {
    b"discard": discard,
    b"exec": exec_without_multi,
    b"multi": multi,
    b"unwatch": unwatch,
    b"watch": watch,
}
