"""The table of states in which a node refuses, or holds back, a whole class of requests.

`redraft status`, the live view, the metric `redraft_refusing` and its alert all read this table, so a new
state needs only a row here and one in the runbook.  Groups without a leader, replicas that are set aside and
sick nodes are reported with more detail elsewhere.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from redraft.base.limits import REFUSING_MS
from redraft.server.sessions.session import Services
from redraft.topology.role import FENCED, RETIRED

FULL_DISK: Final = "its disk is full"
_STATES: Final[dict[str, tuple[str, Callable[[Services], object]]]] = {
    "disk_full": (FULL_DISK, lambda front: front.node.health.is_full),
    "disk_short": (
        "its disk has no room for more data: delete keys, or add space",
        lambda front: front.node.health.room.is_short,
    ),
    "miscounted": (
        "a copy of its data has failed in the last minute, because keys or members are missing: see its log",
        lambda front: front.node.health.has_miscounts,
    ),
    "replicas_differ": (
        "a replica differs from the others, and no majority says which is right: see its log",
        lambda front: front.node.comparisons.undecided,
    ),
    "maxmemory": ("it is over maxmemory", lambda front: front.node.health.over_memory),
    "indexes_full": (
        "its search indexes are full, so writes of documents fail",
        lambda front: front.node.health.indexes_full,
    ),
    "index_dropped": (
        "it has dropped a search index, whose queries may fail",
        lambda front: front.node.health.has_dropped_index,
    ),
    "busy_script": (
        "it runs a long script, and answers BUSY",
        lambda front: front.scripts.long_scripts.is_busy,
    ),
    "client_pause": ("CLIENT PAUSE holds its clients", lambda front: front.pause.is_on),
    "connections": (
        "it has refused connections in the last minute",
        lambda front: front.listeners.room.shortage,
    ),
    "protected_mode": (
        "its protected mode has refused clients of other machines in the last minute",
        lambda front: front.node.now_ms() - front.logins.shut_out_ms < REFUSING_MS,
    ),
    "logins": (
        "it has refused logins in the last minute, after too many wrong passwords",
        lambda front: front.node.now_ms() - front.logins.limited_ms < REFUSING_MS,
    ),
    "overload": ("it is overloaded, so new connections wait", lambda front: front.clients.admission.is_on),
    "standby_loading": (
        "it refuses reads while the standby loads its source's data",
        lambda front: front.node.role.is_standby and front.node.role.is_loading,
    ),
    "switched_over": (
        "it refuses writes because of a switch to the standby, and reads once that is final",
        lambda front: front.node.role.is_standby and front.node.role.owner in {FENCED, RETIRED},
    ),
    # This node refuses nothing itself, but the cluster that its clients mean gets none of their requests.
    "other_cluster": (
        "it is alone, and the cluster in its join or cluster setting gets none of its writes",
        lambda front: front.node.health.is_in_wrong_cluster(),
    ),
}
REASONS: Final = tuple(_STATES)


def refusals(front: Services) -> dict[str, str]:
    """Return the states that the node is in, each with a clause that describes it to an operator."""
    found = {reason: clause for reason, (clause, holds) in _STATES.items() if holds(front)}
    if "disk_full" in found and (shortage := front.node.health.shortage):
        found["disk_full"] = f"it can't write: {shortage}"
    return found
