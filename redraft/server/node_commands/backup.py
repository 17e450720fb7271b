"""The commands by which `redraft backup` reads a cluster (`redraft.tools.backup.download`)."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from redraft.base.resp import CommandError, encode_request
from redraft.commands import arguments, semantics
from redraft.commands.errors import not_upgraded
from redraft.node.node_api import NodeApi
from redraft.node.runtime.questions import send_all
from redraft.node.runtime.scheduler import sleep
from redraft.node.snapshots.backup_pins import BackupPins
from redraft.replica.state.stored_reads import INDEX_REQUEST, ConflictError, decode_answer
from redraft.server.protocol.resp_encoder import OK, Value
from redraft.server.sessions.handler import Handler, Reply, run_in_task
from redraft.server.sessions.session import Session
from redraft.storage.archive.frames import encode_entries
from redraft.storage.keyspace.group_votes import Branch
from redraft.topology.cluster_map import Group
from redraft.topology.records import encode_topology
from redraft.topology.slots import slots_in
from redraft.topology.state import TOPOLOGY_GROUP
from redraft.transactions.commit import Commit
from redraft.transactions.coordinator import Coordinator
from redraft.transactions.retries import Retries
from redraft.transactions.scripting.interpreter import AbortError

NAME_BYTES_MAX: Final = 64

_PREVIOUS_INDEX: Final = encode_request([b"WATCH", b"\xffno key: a backup asks for the index"])
"""In an entry, WATCH replies with the index of the entry before."""
_CHANGED: Final = "TRYAGAIN The groups have changed meanwhile"


def _arguments(args: list[bytes]) -> tuple[bytes, list[int]]:
    return args[2][:NAME_BYTES_MAX], list(map(arguments.non_negative, args[3:]))


def _with_holds(handle: Callable[..., Value]) -> Handler:
    """Return the handler of a command whose arguments are the name of a backup, and numbers."""

    def handler(connection: Session, args: list[bytes]) -> Value:
        name, numbers = _arguments(args)
        return handle(connection.front.node.backups, name, *numbers)

    return handler


def _snapshot(connection: Session, args: list[bytes]) -> Value | Reply:
    """A snapshot has all acknowledged writes, so a replica that lags or is cut off can't give an old one.

    Its size is not known; the command of 0.2 reads up to the size, or until a reply is empty.
    """
    node, (name, (group,)) = connection.front.node, _arguments(args)
    if node.semantics < semantics.RELEASE_0_2:
        raise CommandError(not_upgraded(b"redraft backup-snapshot"))

    def reply() -> Value:
        index = node.backups.stream_index(name, group)
        return None if index is None else [index, arguments.INT64_MAX]

    def begin() -> Value:
        node.backups.open_stream(name, group, _read_indexes(node, [group])[group])
        return reply()

    return reply() if node.backups.has_new_stream(name, group) else run_in_task(connection, begin)


def _read(connection: Session, args: list[bytes]) -> Value | Reply:
    """The reply waits until the stream has made more, and the pacer allows it."""
    name, numbers = _arguments(args)
    read = partial(connection.front.node.backups.read_snapshot, name, *numbers)

    def wait() -> Value:
        data = None
        while data is None and not connection.closed:
            sleep()
            data = None if connection.closed else read()
        return data

    return run_in_task(connection, wait) if (data := read()) is None else data


def _log(holds: BackupPins, name: bytes, group: int, after: int, last: int) -> Value:
    entries = holds.read_log(name, group, after, last)
    return [after + len(entries), encode_entries(entries)]


def _end(holds: BackupPins, name: bytes) -> Value:
    holds.release(name)
    return OK


def _read_indexes(node: NodeApi, groups: list[int]) -> dict[int, int]:
    replies = send_all(node.submit, dict.fromkeys(groups, INDEX_REQUEST)).result()
    if failure := next((reply for reply in replies.values() if not reply.startswith(b"$")), None):
        raise CommandError.of(failure) if failure.startswith(b"-") else CommandError(_CHANGED)
    return {group: decode_answer(each).index for group, each in replies.items()}


def _news(connection: Session, _args: list[bytes]) -> Reply:
    """Reply with an entry of each group that is after all writes which were acknowledged so far.

    The process of a replication stream also gets the messages that were published until then.
    """
    node, messages = connection.front.node, connection.front.rdb_sync.messages_for(connection)
    if node.semantics < semantics.RELEASE_0_2:
        raise CommandError(not_upgraded(b"redraft backup-news"))
    count = len(messages)

    def news() -> Value:
        indexes = _read_indexes(node, [TOPOLOGY_GROUP, *(group.group_id for group in node.groups)])
        pairs: list[Value] = [[group, index] for group, index in indexes.items()]
        return [pairs, messages.take(count)]

    return run_in_task(connection, news)


def _instant(connection: Session, _args: list[bytes]) -> Reply:
    """Reply with the time, the initial topology, and an entry of each group, as of one instant.

    All slots are locked for a moment.  Then no transaction is half done, no slot is between two groups, and
    no key has changed since the entry of its group's LOCK.  Groups without slots are read afterwards.
    """
    coordinator = connection.front.coordinator
    if coordinator.node.semantics < semantics.RELEASE_0_2:
        raise CommandError(not_upgraded(b"redraft backup-instant"))
    return run_in_task(connection, partial(_find_instant, coordinator))


def _find_instant(coordinator: Coordinator) -> Value:
    node, retries, indexes = coordinator.node, Retries(coordinator.node), dict[int, int]()
    try:
        while not indexes:
            slot_map = node.group_of_slot
            try:
                indexes = _lock_all(Commit(coordinator, retries), node.groups)
            except ConflictError as conflict:
                retries.wait_for_next(conflict)
    except AbortError as failure:
        raise CommandError.of(failure.reply) from None
    while TOPOLOGY_GROUP not in indexes:
        others = [group.group_id for group in node.groups if group.group_id not in indexes]
        indexes |= _read_indexes(node, others or [TOPOLOGY_GROUP])
    if node.group_of_slot != slot_map:
        raise CommandError(_CHANGED)
    pairs: list[Value] = [[group, index] for group, index in indexes.items()]
    return [int(node.wall_ms()), encode_topology(node.initial_topology), pairs]


def _lock_all(commit: Commit, groups: Sequence[Group]) -> dict[int, int]:
    """Return the entry in which each group with slots has locked them."""
    replies = commit.lock(
        {
            group.group_id: [Branch(sorted(slots_in(group.slots)), [], [_PREVIOUS_INDEX], whole_slots=True)]
            for group in groups
            if group.slots
        }
    )
    commit.unlock()
    return {group: int(reply[1:]) + 1 for group, (reply,) in replies.items()}


SUBCOMMANDS: dict[bytes, Handler] = {
    b"backup-end": _with_holds(_end),
    b"backup-instant": _instant,
    b"backup-log": _with_holds(_log),
    b"backup-news": _news,
    b"backup-read": _read,
    b"backup-snapshot": _snapshot,
}
