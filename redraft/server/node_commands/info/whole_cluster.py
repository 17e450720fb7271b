"""The fields of INFO that cover the whole cluster on the client port.

Invariant: such a field is complete or absent.  Only INFO with the section `keyspace` named fails instead,
because clients and health checks need the other forms even without a quorum.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from redraft.base.limits import ANSWER_MS_MAX
from redraft.base.resp import CommandError
from redraft.commands.errors import not_upgraded
from redraft.commands.gates import ONE_SERVER
from redraft.node.node_api import NodeApi
from redraft.node.runtime.scheduler import wait
from redraft.node.snapshots.saves import last_save_of
from redraft.replica.statistics import keyspace_fields
from redraft.server.clients.waiting import BlockedOn
from redraft.server.cluster.totals import Figures
from redraft.server.pubsub.channels import ChannelKind
from redraft.server.sessions.session import Services

Sections = dict[str, dict[str, object]]

_COUNT_AS_BLOCKED: Final = (BlockedOn.PAUSE, BlockedOn.REPLICAS, BlockedOn.SAVE, BlockedOn.PEERS)
_CLIENTS: Final = (
    "connected_clients", "maxclients", "blocked_clients", "tracking_clients", "pubsub_clients",
    "watching_clients", "tls_clients",
)  # fmt: skip
_CHANNELS: Final = {
    "pubsub_channels": ChannelKind.CHANNEL,
    "pubsub_patterns": ChannelKind.PATTERN,
    "pubsubshard_channels": ChannelKind.SHARD,
}


def _total(figure: str, nodes: Figures) -> int:
    return sum(each[figure] for each in nodes)


_JOINED: Final[dict[str, Callable[[Figures], object]]] = {
    **{name: partial(_total, name) for name in _CLIENTS},
    **dict.fromkeys(
        ("rdb_bgsave_in_progress", "aof_rewrite_in_progress"),
        lambda nodes: min(1, _total("is_saving", nodes)),
    ),
    **dict.fromkeys(
        ("rdb_last_bgsave_status", "aof_last_bgrewrite_status"),
        lambda nodes: "err" if _total("has_failed", nodes) else "ok",
    ),
    "rdb_last_save_time": last_save_of,
}
"""Maps a field to the function that computes it from all nodes' `own_figures`."""


def count_blocked(front: Services) -> int:
    others = sum(len(front.clients.blocked(reason)) for reason in _COUNT_AS_BLOCKED)
    return front.blocked_clients.waiting_count + others


def own_figures(front: Services, _args: list[bytes]) -> dict[str, int]:
    """Return this node's part of the fields that all nodes contribute to."""
    connections, saves = front.connections.values(), front.node.saves
    return {
        "connected_clients": len(connections),
        "maxclients": front.node.share.maxclients,
        "blocked_clients": count_blocked(front),
        "tracking_clients": len(front.tracking.clients),
        "pubsub_clients": sum(each.subscriptions is not None for each in connections),
        "watching_clients": sum(each.watched is not None for each in connections),
        "tls_clients": sum(each.tls for each in connections),
        "is_saving": int(saves.began_ms is not None),
        "has_failed": int(saves.has_failed),
        **saves.times(),
    }


def widen(front: Services, found: Sections, named: set[str], *, is_in_script: bool) -> None:
    """Replace this node's fields with the cluster's.  Call it from a task.  May raise CommandError.

    A script would hold up other scripts, so it waits only for `named` sections.
    """
    node, has_peers, needs_keys = front.node, bool(front.node.peers), "keyspace" in named
    may_ask, keys = node.semantics >= ONE_SERVER, None
    end_ms = node.now_ms() + ANSWER_MS_MAX
    if may_ask and "Keyspace" in found and (needs_keys or (not is_in_script and _has_leaders(node))):
        keys = front.totals.of_groups.ask()
    if may_ask and has_peers and found.keys() & {"Clients", "Persistence"}:
        is_named = not named.isdisjoint({"clients", "persistence"})
        parts = front.totals.of_peers(may_be_recent=not is_named) if is_named or not is_in_script else None
        _join(found, None if parts is None else [own_figures(front, []), *parts])
    if "Stats" in found:
        for name, kind in _CHANNELS.items():
            here = front.channels.subscribers[kind]
            found["Stats"][name] = len(here) + len(front.peer_subscriptions.names(kind).difference(here))
    if "Keyspace" not in found:
        return
    patience_ms = node.config.capped_request_timeout_ms if needs_keys else max(0, end_ms - node.now_ms())
    if keys and wait(keys, patience_ms) and keys.value is not None:
        found["Keyspace"] = keyspace_fields(keys.value)
    elif not keys and (not has_peers or (not may_ask and _has_all_groups(node))):
        return
    elif not needs_keys:
        del found["Keyspace"]
    elif may_ask:
        raise CommandError("TRYAGAIN Some groups could not count their keys")
    else:
        raise CommandError(not_upgraded(b"info keyspace"))


def _has_leaders(node: NodeApi) -> bool:
    return all(node.has_leader(group.group_id) for group in node.groups if group.slots)


def _has_all_groups(node: NodeApi) -> bool:
    return all(group.group_id in node.replicas for group in node.groups if group.slots)


def _join(found: Sections, parts: Figures | None) -> None:
    for fields in found.values():
        for name in _JOINED.keys() & fields.keys():
            if parts is None:
                del fields[name]
            else:
                fields[name] = _JOINED[name](parts)
