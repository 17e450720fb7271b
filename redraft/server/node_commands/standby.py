"""REDRAFT STANDBY, by which `redraft standby` changes the cluster's role (docs/internals/standby.md)."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

import msgspec
from msgspec.structs import replace

from redraft.accel.words import split_request
from redraft.base.limits import STANDBY_NAME_BYTES_MAX
from redraft.base.resp import CommandError
from redraft.commands import arguments, reply
from redraft.commands.errors import ROLE_CHANGED, SYNTAX
from redraft.node.node_api import NodeApi
from redraft.node.runtime.scheduler import wait_until
from redraft.replica.stored_scripts import LOADED
from redraft.server.node_commands.backup import cut, read_groups
from redraft.server.protocol.resp_encoder import OK, Value
from redraft.server.sessions.handler import begin_wait, in_task
from redraft.server.sessions.session import Session
from redraft.topology.role import FENCED, RETIRED, ROLE_KEY, ClusterRole
from redraft.topology.scripts import StoreNewer
from redraft.topology.state import TOPOLOGY_GROUP
from redraft.transactions.versioned_hash import read, write

_NOT_OWNER: Final = "NOTOWNER The cluster is no standby, or has another owner"


@in_task
def standby(connection: Session, args: list[bytes]) -> Value:
    node = connection.front.node
    begin_wait(connection)
    match args[2].lower(), list(map(_name, args[3:])):
        case b"state", []:
            role = _current(node)
            return msgspec.json.encode(
                {
                    "role": role.name,
                    "owner": role.owner,
                    "source": role.source,
                    "instant_ms": role.instant_ms,
                    "loading": role.is_loading,
                    "cluster_id": node.cluster.cluster_id,
                    "last_indexes": dict(role.last_indexes),
                }
            )
        case b"limits", []:
            return msgspec.json.encode(node.standby_limits)
        case b"definitions", []:
            indexes = connection.front.index_catalog.current().values()
            return [
                list(split_request(read(node, [b"HKEYS", LOADED])[0])),
                [alias for each in indexes for alias in each.aliases],
            ]
        case b"attach", [owner]:
            connection.standby_owner = _owned(owner, _current(node)).owner
            connection.set_user(connection.user)
        case b"at", [owner, _]:
            _change(node, partial(_at, owner, arguments.non_negative(args[4])))
        case b"begin", [owner, source, *previous] if owner and len(previous) <= 1:
            return _fence(connection, partial(_begun, owner, source, previous, int(node.wall_ms())))
        case b"retire", [source, *numbers] if len(numbers) % 2 == 0:
            values = list(map(arguments.non_negative, args[4:]))
            last_indexes = tuple(zip(values[::2], values[1::2], strict=True))
            return _fence(connection, partial(_retired, source, last_indexes))
        case b"loading", [owner]:
            return _fence(connection, partial(_loading, owner))
        case b"promote", ([] | [_]) as expected:
            return _fence(connection, partial(_promoted, expected))
        case _:
            raise CommandError(SYNTAX)
    return OK


def _name(word: bytes) -> str:
    """Validate the name of a standby's owner or source.

    INFO shows the source, so it must be a single line, and must not contain a URL's password.
    """
    text = word.decode(errors="surrogateescape")
    if len(word) > STANDBY_NAME_BYTES_MAX or not text.isprintable() or "@" in text:
        raise CommandError(
            f"ERR An owner or a source is printable text of up to {STANDBY_NAME_BYTES_MAX} bytes without '@'"
        )
    return text


# ---- role transitions ----


def _owned(owner: str, role: ClusterRole) -> ClusterRole:
    if not role.is_standby or role.owner != owner:
        raise CommandError(_NOT_OWNER)
    return role


def _begun(owner: str, source: str, previous: list[str], wall_ms: int, role: ClusterRole) -> ClusterRole:
    if previous not in ([], [role.owner]) and not role.may_write(owner):  # The owner may repeat BEGIN.
        raise CommandError(_NOT_OWNER)
    return replace(
        role,
        epoch=role.epoch + 1,
        is_standby=True,
        owner=owner,
        source=source,
        instant_ms=role.instant_ms if role.is_standby and role.source == source else 0,
        held_ms=min(role.held_ms, wall_ms) if role.is_standby else wall_ms,
        last_indexes=(),
    )


def _retired(source: str, indexes: tuple[tuple[int, int], ...], role: ClusterRole) -> ClusterRole:
    return replace(_begun(RETIRED, source, [FENCED], role.held_ms, role), last_indexes=indexes)


def _loading(owner: str, role: ClusterRole) -> ClusterRole:
    return replace(_owned(owner, role), is_loading=True, loads=role.loads + 1)


def _at(owner: str, instant_ms: int, role: ClusterRole) -> ClusterRole:
    return replace(
        _owned(owner, role), is_loading=False, instant_ms=instant_ms, held_ms=max(role.held_ms, instant_ms)
    )


def _promoted(expected: list[str], role: ClusterRole) -> ClusterRole:
    if role.is_standby and expected not in ([], [role.owner]):
        raise CommandError(_NOT_OWNER)
    if role.is_loading:
        raise CommandError("ERR The standby is being loaded, so it has only a part of the data")
    if not role.is_standby:
        return role
    return replace(role, epoch=role.epoch + 1, is_standby=False, owner="", last_indexes=())


# ---- changes ----


def _wait(node: NodeApi, condition: Callable[[], bool]) -> None:
    if not wait_until(condition, node.config.capped_request_timeout_ms):
        raise CommandError("TIMEOUT This node has not caught up with the cluster's role. Repeat the command")


def _current(node: NodeApi) -> ClusterRole:
    """Return the cluster's standby role, including every change that has been acknowledged so far."""
    index = read_groups(node, [TOPOLOGY_GROUP])[TOPOLOGY_GROUP].index
    _wait(node, lambda: node.applied_index(TOPOLOGY_GROUP) >= index)
    node.role_fence.follow_log()
    return node.role


def _change(node: NodeApi, edit: Callable[[ClusterRole], ClusterRole]) -> None:
    """Store an edited version of the cluster's role.  Raises CommandError if another change came first."""
    before = _current(node)
    after = replace(edit(before), version=before.version + 1)
    _wait(node, lambda: not node.drains_writes)
    if write(node, StoreNewer(ROLE_KEY, after.version, msgspec.msgpack.encode(after))) != reply.OK:
        raise CommandError(ROLE_CHANGED)
    node.role_fence.adopt(after)


def _fence(connection: Session, edit: Callable[[ClusterRole], ClusterRole]) -> int:
    """Change the cluster's role, commit an entry in every group, and return their latest clock in Unix ms.

    Locking all slots waits for the transactions that were decided under the old role.
    """
    node = connection.front.node
    _change(node, edit)
    _wait(node, lambda: not node.drains_writes)
    # This write has no effect, but it commits after any pending change of scripts or users.
    write(node, StoreNewer(ROLE_KEY, 0, b""))
    answers = read_groups(node, list(cut(connection.front.coordinator))).values()
    return max(node.role.held_ms, *(each.clock_ms - each.clock_offset_ms for each in answers))
