"""The command table's rows for Pub/Sub, which nodes execute without involving a Raft group."""

from __future__ import annotations

from functools import partial

from redraft.commands.command import Command, make_command

_pubsub = partial(make_command, group="pubsub", local=True, in_scripts=True)
_listen = partial(make_command, group="pubsub", local=True, no_multi=True, while_subscribed=True)
_SUBSCRIBE = "pubsub noscript loading stale"
_PUBLISH = "pubsub loading stale fast"
_DESCRIBE = "pubsub loading stale"
_N = "O(N)"

_PUBSUB = (
    _pubsub("pubsub|channels", -2, _DESCRIBE, since="2.8.0",
            summary="Lists the channels that have subscribers", complexity=_N, usage="[pattern]"),
    _pubsub("pubsub|help", 2, "loading stale", since="6.2.0", summary="Lists the PUBSUB subcommands"),
    _pubsub("pubsub|numpat", 2, _DESCRIBE, since="2.8.0",
            summary="Returns the number of patterns that have subscribers"),
    _pubsub("pubsub|numsub", -2, _DESCRIBE, since="2.8.0",
            summary="Returns the number of subscribers of channels", complexity=_N,
            usage="[channel [channel ...]]"),
    _pubsub("pubsub|shardchannels", -2, _DESCRIBE, since="7.0.0",
            summary="Lists the shard channels that have subscribers", complexity=_N,
            usage="[pattern]"),
    _pubsub("pubsub|shardnumsub", -2, _DESCRIBE, since="7.0.0",
            summary="Returns the number of subscribers of shard channels", complexity=_N,
            usage="[shardchannel [shardchannel ...]]"),
)  # fmt: skip

PUBSUB: tuple[Command, ...] = (
    _listen("psubscribe", -2, _SUBSCRIBE, since="2.0.0",
            summary="Subscribes to the channels that match patterns", complexity=_N,
            usage="pattern [pattern ...]", channels=slice(1, None), on_sentinel=True, open_on_sentinel=True),
    _pubsub("publish", 3, _PUBLISH, since="2.0.0", summary="Sends a message to the subscribers of a channel",
            complexity="O(N+M)", usage="channel message", may_replicate=True, channels=slice(1, 2),
            pipelined=True),
    _pubsub("pubsub", -2, since="2.8.0", summary="Describes the subscriptions",
            complexity="Depends on the subcommand", subcommands=_PUBSUB, pipelined=True),
    _listen("punsubscribe", -1, _SUBSCRIBE, since="2.0.0", summary="Unsubscribes from patterns",
            complexity=_N, usage="[pattern [pattern ...]]", on_sentinel=True, open_on_sentinel=True),
    _pubsub("spublish", 3, _PUBLISH, (1, 1, 1), "not_key", since="7.0.0",
            summary="Sends a message to the subscribers of a shard channel", complexity=_N,
            usage="shardchannel message", may_replicate=True, channels=slice(1, 2), pipelined=True),
    _listen("ssubscribe", -2, _SUBSCRIBE, (1, -1, 1), "not_key", since="7.0.0",
            summary="Subscribes to shard channels", complexity=_N, usage="shardchannel [shardchannel ...]",
            channels=slice(1, None)),
    _listen("subscribe", -2, _SUBSCRIBE, since="2.0.0", summary="Subscribes to channels", complexity=_N,
            usage="channel [channel ...]", channels=slice(1, None), on_sentinel=True, open_on_sentinel=True),
    _listen("sunsubscribe", -1, _SUBSCRIBE, (1, -1, 1), "not_key", since="7.0.0",
            summary="Unsubscribes from shard channels", complexity=_N,
            usage="[shardchannel [shardchannel ...]]"),
    _listen("unsubscribe", -1, _SUBSCRIBE, since="2.0.0", summary="Unsubscribes from channels", complexity=_N,
            usage="[channel [channel ...]]", on_sentinel=True, open_on_sentinel=True),
)  # fmt: skip
