"""Manages one connection's subscriptions, including subscriber mode and shard channels.

Invariants: `Services.channels` lists an open connection under exactly the names in its `subscriptions`.
Their memory is counted in `ClientMemory`.  If there are no subscriptions, `subscriptions` is None.

A RESP2 connection with subscriptions is in *subscriber mode*.  Messages look like replies in RESP2, so Redis
allows only a few commands in this mode.

A client subscribes to a shard channel on a node that has a replica of its slot.  On the cluster ports,
`end_migrated` ends the subscription and notifies the client when the slot moves elsewhere.  A leader change
ends nothing, because messages reach subscribers on any node.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from functools import partial

from redraft.accel.scan import key_slot
from redraft.base.resp import CommandError, error
from redraft.commands.errors import CROSSSLOT, not_while_subscribed
from redraft.commands.table.all_commands import COMMANDS, ids_of
from redraft.replica.state.execute import find_command
from redraft.server.ports.client_ports import RouteQuery
from redraft.server.protocol.resp_encoder import Push, encode
from redraft.server.pubsub.channels import ChannelKind, Channels
from redraft.server.sessions.session import Services, Session, Subscriptions

SUBSCRIPTION_COST = 128
"""The estimated memory of a subscription in bytes, excluding its name."""
SLICE_NAMES = 4096
"""The most names that a connection subscribes to or unsubscribes from per tick, taking about 10 ms."""
ALLOWED = ids_of(lambda command: command.while_subscribed)
"""The commands that are allowed in subscriber mode."""
CONFIRMED = ids_of(lambda command: command.while_subscribed and command.group == "pubsub")
"""The subscribe and unsubscribe commands.  Their replies queue up behind withheld confirmations."""


def names(connection: Session, kind: ChannelKind) -> Sequence[bytes]:
    """Return the channels or patterns of one kind that a connection is subscribed to."""
    subscriptions = connection.subscriptions
    return tuple(subscriptions.names[kind]) if subscriptions is not None else ()


def count(connection: Session, kind: ChannelKind) -> int:
    """Return the count for a confirmation: either shard channels, or channels plus patterns."""
    subscriptions = connection.subscriptions
    if subscriptions is None:
        return 0
    if kind is ChannelKind.SHARD:
        return len(subscriptions.names[kind])
    return len(subscriptions.names[ChannelKind.CHANNEL]) + len(subscriptions.names[ChannelKind.PATTERN])


def _channels_of(connection: Session) -> Channels:
    front = connection.front
    if connection.port is front.sentinel_port:
        return front.sentinel_port.channels[connection.audience]
    return front.channels


def in_slices(connection: Session, size: int, change: Callable[[slice], None], start: int = 0) -> None:
    """Call `change` on successive slices of `range(size)`: the first now, and then one per tick."""
    end = start + SLICE_NAMES
    change(slice(start, end))
    if end < size:
        connection.front.node.scheduler.call_later(partial(in_slices, connection, size, change, end))


def _confirmation(connection: Session, verb: bytes) -> bytes:
    """Return the %-template of a confirmation, to be filled with (name length, name, count)."""
    head = encode(Push((verb, b"", 0)), connection.proto).partition(b"$0\r\n")[0]
    return head + b"$%d\r\n%b\r\n:%d\r\n"


def add(connection: Session, verb: bytes, kind: ChannelKind, names: Sequence[bytes], group: int = 0) -> None:
    """Subscribe to the names, and confirm each one to the client, even if it was already subscribed."""
    subscriptions = connection.subscriptions or Subscriptions(forget)
    confirmation, before = _confirmation(connection, verb), count(connection, kind)
    held, added, confirmations = subscriptions.names[kind], [], []
    for name in names:
        if name not in held:
            added.append(name)
        held[name] = group
        confirmations.append(confirmation % (len(name), name, before + len(added)))
    _channels_of(connection).add(kind, added, connection)
    _update(connection, subscriptions, _cost(added))
    connection.push(b"".join(confirmations))


def remove(connection: Session, verb: bytes, kind: ChannelKind, names: Sequence[bytes]) -> None:
    """Unsubscribe from the names, and confirm each one to the client, even if it wasn't subscribed."""
    subscriptions = connection.subscriptions or Subscriptions(forget)
    confirmation, before = _confirmation(connection, verb), count(connection, kind)
    held, removed, confirmations = subscriptions.names[kind], [], []
    for name in names:
        if held.pop(name, None) is not None:
            removed.append(name)
        confirmations.append(confirmation % (len(name), name, before - len(removed)))
    _channels_of(connection).remove(kind, removed, connection)
    _update(connection, subscriptions, -_cost(removed))
    connection.push(b"".join(confirmations))


def confirm_none(connection: Session, verb: bytes, kind: ChannelKind) -> None:
    """Send the confirmation for an UNSUBSCRIBE without arguments that found nothing to remove."""
    connection.push(encode(Push((verb, None, count(connection, kind))), connection.proto))


def forget(connection: Session) -> None:
    """End all subscriptions without telling the client."""
    if (subscriptions := connection.subscriptions) is not None:
        for kind, held in subscriptions.names.items():
            _leave(connection, kind, list(held))
            held.clear()
        _update(connection, subscriptions, -subscriptions.size)


def _leave(connection: Session, kind: ChannelKind, names: list[bytes]) -> None:
    """Remove a connection from the node's channel table.

    A closed connection discards messages, so it can be removed over several ticks.  After RESET, the removal
    must be immediate.
    """
    channels = _channels_of(connection)
    if connection.closed:
        in_slices(connection, len(names), lambda some: channels.remove(kind, names[some], connection))
    else:
        channels.remove(kind, names, connection)


def _cost(names: Collection[bytes]) -> int:
    return sum(map(len, names)) + SUBSCRIPTION_COST * len(names)


def _update(connection: Session, subscriptions: Subscriptions, grown_bytes: int) -> None:
    subscriptions.size += grown_bytes
    connection.memory.buffered_bytes += grown_bytes
    connection.subscriptions = subscriptions if any(subscriptions.names.values()) else None
    update_subscriber_mode(connection)


# ---- subscriber mode ----


def update_subscriber_mode(connection: Session) -> None:
    """Enter or leave subscriber mode.  Call this when the subscriptions or the RESP version change."""
    connection.subscriber_mode = connection.subscriptions is not None and connection.proto == 2


def subscriber_mode_error(request: list[bytes], number: int) -> bytes | None:
    """Return an error if subscriber mode forbids a command, or else None."""
    if number in ALLOWED or not COMMANDS[number].accepts(len(request)):
        return None
    try:
        return error(not_while_subscribed(find_command(number, request).name))
    except CommandError as failure:
        return failure.reply


# ---- shard channels ----


def groups_serving(
    connection: Session, channels: Sequence[bytes], *, subscribes: bool = False
) -> list[int] | bytes:
    """Return each shard channel's group, or an error reply.  The client port serves all, and uses group 0.

    A client that `subscribes` may use either port of a voter.  Libraries renew their subscriptions at the
    same address after a failover, where Redis would still serve them, and many follow no MOVED then.
    """
    port = connection.port
    if not port.cluster_enabled:
        return [0] * len(channels)
    slots = {key_slot(channel) for channel in channels}
    if len(slots) > 1:
        return error(CROSSSLOT)
    (slot,) = slots
    group = port.slot_map[slot]
    if subscribes and (group in port.leaders.led or group in port.leaders.followed):
        return [group] * len(channels)
    # A replica serves its master's shard channels even without READONLY.
    where = port.route(RouteQuery(slot, group, write=False, readonly=True, audience=connection.audience))
    return where if isinstance(where, bytes) else [where] * len(channels)


def end_migrated(front: Services) -> None:
    """End the subscriptions to shard channels whose slots are served elsewhere now, and tell the clients."""
    if not front.channels.subscribers[ChannelKind.SHARD]:
        return
    here = frozenset((*front.leaders.led, *front.leaders.followed))
    for connection in list(front.connections.values()):
        subscriptions = connection.subscriptions
        if subscriptions is None or not connection.port.cluster_enabled:
            continue
        shard_channels, ended = subscriptions.names[ChannelKind.SHARD], []
        for channel, group in list(shard_channels.items()):
            owner = front.leaders.group_of_slot[key_slot(channel)]
            if owner == group and group in here:
                continue
            if owner in connection.port.scope():
                shard_channels[channel] = owner
            elif isinstance(groups_serving(connection, (channel,)), bytes):
                ended.append(channel)
        if ended:
            remove(connection, b"sunsubscribe", ChannelKind.SHARD, ended)
