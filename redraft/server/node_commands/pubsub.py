"""SUBSCRIBE, PUBLISH, PUBSUB and related commands.  They involve no group and write no log entry.

A message is delivered at most once, to the clients that are subscribed when it reaches their node.  PUBLISH
and PUBSUB count the subscribers of all nodes, except on the cluster ports, where they count only this node's,
as in Redis Cluster.

Subscription confirmations are pushed like messages, so they stay in order with messages, and CLIENT REPLY
doesn't suppress them.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from redraft.accel.glob import matching_texts
from redraft.base.resp import CommandError
from redraft.commands.errors import subcommand_syntax
from redraft.node.transport.node_messages import Published
from redraft.server.clients.waiting import BlockedOn
from redraft.server.protocol.resp_encoder import Value
from redraft.server.pubsub.channels import ChannelKind, may_see
from redraft.server.sessions import subscriptions
from redraft.server.sessions.handler import Handler, Reply
from redraft.server.sessions.session import Session

CUT_OFF: Final = "CLUSTERDOWN This node is cut off from the majority, so it can't publish. Not executed"


def _subscribe(verb: bytes, kind: ChannelKind) -> Handler:
    def subscribe(connection: Session, args: list[bytes]) -> Reply:
        """(P|S)SUBSCRIBE name [name ...].  A shard channel needs a node that has its slot."""
        group = _groups_serving(connection, args[1:], subscribes=True)[0] if kind is ChannelKind.SHARD else 0
        user, slot_map = connection.user, connection.port.slot_map

        def add(names: Sequence[bytes]) -> None:
            """Subscribe to one slice of the names, rechecking permissions and slots if they have changed."""
            if connection.user is not user and (
                not connection.user or connection.user.check([verb, *names], 0)
            ):
                connection.close()
                return
            subscriptions.add(connection, verb, kind, names, group)
            if group and connection.port.slot_map is not slot_map:
                subscriptions.end_migrated(connection.front)

        connection.block(BlockedOn.PEERS)
        _change_subscriptions(connection, args[1:], add)
        return Reply.LATER

    return subscribe


def _unsubscribe(verb: bytes, kind: ChannelKind) -> Handler:
    def unsubscribe(connection: Session, args: list[bytes]) -> Reply:
        """(P|S)UNSUBSCRIBE [name ...].  Without names, end all subscriptions of this kind."""
        names = args[1:] or subscriptions.names(connection, kind)
        if names:
            remove = partial(subscriptions.remove, connection, verb, kind)
            connection.block(BlockedOn.PEERS)  # The client is still owed the messages that are held.
            connection.front.message_order.after_held(
                partial(_change_subscriptions, connection, names, remove)
            )
            return Reply.LATER
        subscriptions.confirm_none(connection, verb, kind)
        connection.reply(b"")
        return Reply.LATER

    return unsubscribe


def _change_subscriptions(
    connection: Session, names: Sequence[bytes], change: Callable[[Sequence[bytes]], None]
) -> None:
    """Call `change` on one slice of the names at a time, and then answer the client, which is blocked."""

    def change_slice(some: slice) -> None:
        if connection.closed:
            return
        if connection.port is not connection.front.sentinel_port:
            connection.front.peer_subscriptions.withhold(connection)
        change(names[some])
        if some.stop >= len(names):
            connection.reply(b"")  # An empty reply flushes the confirmations, unless they are withheld.

    subscriptions.in_slices(connection, len(names), change_slice)


def _publish(connection: Session, args: list[bytes], *, shard: bool = False) -> Value:
    # The message of a block with a stamp belongs to a commit that has already taken effect.
    if connection.front.confirmations.is_cut_off and connection.stamp is None:
        raise CommandError(CUT_OFF)
    here = connection.publish(Published(shard, args[1], args[2]))
    return here + _remote_receivers(connection, args[1], shard=shard)


def _spublish(connection: Session, args: list[bytes]) -> Value:
    _groups_serving(connection, args[1:2])
    return _publish(connection, args, shard=True)


def _remote_receivers(connection: Session, channel: bytes, *, shard: bool) -> int:
    if connection.port.cluster_enabled:
        return 0
    return connection.front.peer_subscriptions.count_receivers(channel, shard=shard)


def count_receivers(connection: Session, channel: bytes, *, shard: bool) -> int:
    """Return what PUBLISH or SPUBLISH would reply now."""
    here = connection.front.channels.count_receivers(channel, shard=shard)
    return here + _remote_receivers(connection, channel, shard=shard)


def _require_all_nodes(connection: Session) -> None:
    if not connection.port.cluster_enabled and (peers := connection.front.all_nodes.out_of_reach()):
        raise CommandError(f"TRYAGAIN No answer from node {peers[0]}, which may have subscribers")


def _names(connection: Session, kind: ChannelKind) -> list[bytes]:
    here = connection.front.channels.subscribers[kind]
    if connection.port.cluster_enabled:
        return list(here)
    _require_all_nodes(connection)
    return [*here, *connection.front.peer_subscriptions.names(kind).difference(here)]


def _groups_serving(connection: Session, channels: list[bytes], *, subscribes: bool = False) -> list[int]:
    groups = subscriptions.groups_serving(connection, channels, subscribes=subscribes)
    if isinstance(groups, bytes):
        raise CommandError.of(groups)
    return groups


def _channels(kind: ChannelKind) -> Handler:
    def channels(connection: Session, args: list[bytes]) -> Value:
        """PUBSUB (SHARD)CHANNELS [pattern]."""
        if len(args) > 3:
            raise CommandError(subcommand_syntax(args[0], args[1]))
        names = matching_texts(args[2] if len(args) > 2 else b"*", _names(connection, kind))
        return [name for name in names if may_see(connection, name)]

    return channels


def _numsub(kind: ChannelKind) -> Handler:
    def numsub(connection: Session, args: list[bytes]) -> Value:
        """PUBSUB (SHARD)NUMSUB [channel ...]."""
        front, counts = connection.front, list[Value]()
        _require_all_nodes(connection)
        for channel in args[2:]:
            remote = 0 if connection.port.cluster_enabled else front.peer_subscriptions.count(kind, channel)
            counts += (channel, front.channels.count(kind, channel) + remote)
        return counts

    return numsub


def _numpat(connection: Session, _args: list[bytes]) -> Value:
    return len(_names(connection, ChannelKind.PATTERN))


HANDLERS: dict[bytes, Handler] = {
    b"psubscribe": _subscribe(b"psubscribe", ChannelKind.PATTERN),
    b"publish": _publish,
    b"punsubscribe": _unsubscribe(b"punsubscribe", ChannelKind.PATTERN),
    b"spublish": _spublish,
    b"ssubscribe": _subscribe(b"ssubscribe", ChannelKind.SHARD),
    b"subscribe": _subscribe(b"subscribe", ChannelKind.CHANNEL),
    b"sunsubscribe": _unsubscribe(b"sunsubscribe", ChannelKind.SHARD),
    b"unsubscribe": _unsubscribe(b"unsubscribe", ChannelKind.CHANNEL),
}

SUBCOMMANDS: dict[bytes, Handler] = {
    b"channels": _channels(ChannelKind.CHANNEL),
    b"numpat": _numpat,
    b"numsub": _numsub(ChannelKind.CHANNEL),
    b"shardchannels": _channels(ChannelKind.SHARD),
    b"shardnumsub": _numsub(ChannelKind.SHARD),
}
