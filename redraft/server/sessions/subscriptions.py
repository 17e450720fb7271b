"""The subscriptions of one connection, and what follows from them.

Always true: `Services.channels` has an open connection under exactly these names; the bytes kept here
are counted in `ClientMemory`; a connection without subscriptions has `subscriptions` None.
A RESP2 connection with subscriptions is in *subscriber mode*: messages look like replies there, so Redis
allows few other commands.

A shard channel is subscribed to at a node that serves its slot.  On the cluster ports `end_migrated` ends
the subscription when the slot has another group, and tells the client.  A change of leader ends nothing, as
a message reaches its subscribers at any node.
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
"""Bytes that a subscription counts for, besides its name."""
SLICE_NAMES = 4096
"""A connection's subscriptions change by this many names in one tick, which takes about 10 ms."""
ALLOWED = ids_of(lambda command: command.while_subscribed)
"""The commands that are allowed in subscriber mode."""
CONFIRMED = ids_of(lambda command: command.while_subscribed and command.group == "pubsub")
"""Those whose replies are confirmations, which keep their place behind withheld ones."""


def names(connection: Session, kind: ChannelKind) -> Sequence[bytes]:
    """Return what a connection has subscribed to."""
    subscriptions = connection.subscriptions
    return tuple(subscriptions.names[kind]) if subscriptions is not None else ()


def count(connection: Session, kind: ChannelKind) -> int:
    """Return the count that clients are sent: of shard channels, or of channels and patterns together."""
    subscriptions = connection.subscriptions
    if subscriptions is None:
        return 0
    if kind is ChannelKind.SHARD:
        return len(subscriptions.names[kind])
    return len(subscriptions.names[ChannelKind.CHANNEL]) + len(subscriptions.names[ChannelKind.PATTERN])


def _channels_of(connection: Session) -> Channels:
    front = connection.front
    return front.sentinel_port.channels if connection.port is front.sentinel_port else front.channels


def in_slices(connection: Session, size: int, change: Callable[[slice], None], start: int = 0) -> None:
    """Call `change` with the first slice of `size` names now, and with another one in each tick."""
    end = start + SLICE_NAMES
    change(slice(start, end))
    if end < size:
        connection.front.node.scheduler.call_later(partial(in_slices, connection, size, change, end))


def _confirmation(connection: Session, verb: bytes) -> bytes:
    """Return the format of the message that confirms a name; it takes the length, the name and the count."""
    head = encode(Push((verb, b"", 0)), connection.proto).partition(b"$0\r\n")[0]
    return head + b"$%d\r\n%b\r\n:%d\r\n"


def add(connection: Session, verb: bytes, kind: ChannelKind, names: Sequence[bytes], group: int = 0) -> None:
    """Subscribe to names and confirm each to the client; doing so twice has no further effect."""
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
    """Unsubscribe from names, if there are such subscriptions, and confirm each to the client."""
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
    """Tell a client that wants to end all subscriptions that it has none."""
    connection.push(encode(Push((verb, None, count(connection, kind))), connection.proto))


def forget(connection: Session) -> None:
    """End all subscriptions without telling the client."""
    if (subscriptions := connection.subscriptions) is not None:
        for kind, held in subscriptions.names.items():
            _leave(connection, kind, list(held))
            held.clear()
        _update(connection, subscriptions, -subscriptions.size)


def _leave(connection: Session, kind: ChannelKind, names: list[bytes]) -> None:
    """A closed connection drops its messages, so it can leave in slices.  One that was RESET cannot."""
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
    """Enter or leave subscriber mode; to be called when subscriptions or the protocol have changed."""
    connection.subscriber_mode = connection.subscriptions is not None and connection.proto == 2


def subscriber_mode_error(request: list[bytes], number: int) -> bytes | None:
    """Return the error of a command that is not allowed in subscriber mode, None for others."""
    if number in ALLOWED or not COMMANDS[number].accepts(len(request)):
        return None
    try:
        return error(not_while_subscribed(find_command(number, request).name))
    except CommandError as failure:
        return failure.reply


# ---- shard channels ----


def groups_serving(connection: Session, channels: Sequence[bytes]) -> list[int] | bytes:
    """Return the group of each shard channel, 0 on the client port, which serves all; or an error reply."""
    port = connection.port
    if not port.cluster_enabled:
        return [0] * len(channels)
    slots = {key_slot(channel) for channel in channels}
    if len(slots) > 1:
        return error(CROSSSLOT)
    (slot,) = slots
    group = port.slot_map[slot]
    # a replica serves its master's shard channels, also without READONLY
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
