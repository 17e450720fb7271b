"""The server side of `redraft backup`: the commands that `redraft.tools.backup.download` sends."""

from __future__ import annotations

import re
from contextlib import suppress
from typing import Final

import msgspec

from redraft.base.errors import ConfigError
from redraft.base.resp import CommandError
from redraft.commands import arguments, semantics
from redraft.commands.errors import LOADING
from redraft.node.node_api import NodeApi
from redraft.node.runtime.questions import send_all
from redraft.node.runtime.scheduler import sleep, wait_until
from redraft.node.snapshots.backup_pins import check_position
from redraft.raft.history import History, Position
from redraft.replica.state.group_transactions import CHANGED
from redraft.replica.state.stored_reads import (
    INDEX_REQUEST,
    NOW,
    STAMP_REQUEST,
    Answer,
    ConflictError,
    HistorySince,
    decode_answer,
    encode_fetch,
)
from redraft.replica.stored_scripts import LAST_BACKUP, OLD_FOLLOWER, versioned
from redraft.replica.topology_applier import topology_request
from redraft.server.protocol.resp_encoder import OK, Value
from redraft.server.sessions.handler import Handler, begin_wait, call_groups, in_task
from redraft.server.sessions.session import Session
from redraft.storage.archive.encryption import Keys
from redraft.storage.archive.frames import encode_entries
from redraft.storage.archive.locations import ObjectPath, location_of
from redraft.storage.archive.shared_files import SHARED, SHARED_NAME
from redraft.storage.keyspace.group_votes import Branch
from redraft.topology.records import encode_topology
from redraft.topology.scripts import StoreNewer
from redraft.topology.slots import slots_in
from redraft.topology.state import TOPOLOGY_GROUP
from redraft.transactions.commit.protocol import Commit
from redraft.transactions.coordinator import Coordinator
from redraft.transactions.requests.outcomes import AbortError
from redraft.transactions.requests.transaction import Retries

NAME_BYTES_MAX: Final = 64
OLD_FOLLOWER_NOTE_MS_MAX: Final = 10_000

_CHANGED: Final = "TRYAGAIN The groups have changed meanwhile"
_SYNTAX: Final = "ERR syntax error"

_Positions = list[tuple[int, Position]]
"""Pairs of a group and a position in its log.  A group may occur several times."""


def _arguments(args: list[bytes]) -> tuple[bytes, list[int]]:
    return args[2][:NAME_BYTES_MAX], list(map(arguments.non_negative, args[3:]))


@in_task
def _snapshot(connection: Session, args: list[bytes]) -> Value:
    """REDRAFT BACKUP-SNAPSHOT: open a stream of a group's snapshot, and reply with its index and size.

    The snapshot includes all acknowledged writes, so a lagging or partitioned replica can't supply a stale
    one.  The size isn't known yet and is reported as INT64_MAX, so the tool reads until a reply is empty.
    """
    node, (name, (group,)) = connection.front.node, _arguments(args)
    if not node.backups.has_new_stream(name, group):
        begin_wait(connection)
        node.backups.open_stream(name, group, _read_indexes(node, [group])[group])
    index = node.backups.stream_index(name, group)
    return None if index is None else [index, arguments.INT64_MAX]


@in_task
def _files(connection: Session, args: list[bytes]) -> Value:
    """REDRAFT BACKUP-FILES: copy a group's store, and reply with a `StoreCopy` once that is ready.

    BACKUP-READ then supplies the files one after another, and BACKUP-SEND uploads one.
    """
    node, (name, (group, checks)) = connection.front.node, _arguments(args)
    if not node.backups.has_new_stream(name, group, as_files=True):
        begin_wait(connection)
        node.backups.open_stream(name, group, _read_indexes(node, [group])[group], as_files=True)
    if (index := node.backups.stream_index(name, group)) is None:
        return None
    listed = node.backups.use_files(name, group, index, lambda copy: copy.describe(checks=bool(checks)))
    return None if listed is None else msgspec.msgpack.encode(listed)


def _send(connection: Session, args: list[bytes]) -> Value:
    """REDRAFT BACKUP-SEND: upload a file of a copy, and reply with a `SharedFile` once it is stored."""
    (name, (group, index, number)), pool = _arguments(args[:6]), _shared(args[6], "")
    try:
        keys = Keys(each.decode(errors="replace") for each in args[7:])
    except ConfigError as error:
        raise CommandError(f"ERR {error}") from None
    sent = connection.front.node.backups.use_files(name, group, index, lambda it: it.send(number, pool, keys))
    return None if sent is None else msgspec.msgpack.encode(sent)


def _check(connection: Session, args: list[bytes]) -> Value:
    """REDRAFT BACKUP-CHECK: read a shared file back, and reply with 1 if it is intact, or 0 if it is not."""
    (name, (group, index)), path = _arguments(args[:5]), _shared(args[5], f"/{SHARED_NAME}")
    backups, sha256 = connection.front.node.backups, args[6].decode(errors="replace")
    is_intact = backups.use_files(name, group, index, lambda copy: copy.read_back(path, sha256))
    return None if is_intact is None else int(is_intact)


def _shared(url: bytes, ending: str) -> ObjectPath:
    """Parse a URL.  A client can't make the node use its disk, or any objects but the files of backups."""
    with suppress(ConfigError, UnicodeError):
        path = location_of(url.decode())
        if isinstance(path, ObjectPath) and re.search(rf"/{SHARED}/[0-9a-f]+{ending}\Z", str(path)):
            return path
    raise CommandError(f"ERR The URL must be that of a cluster's {SHARED} in a bucket")


@in_task
def _read(connection: Session, args: list[bytes]) -> Value:
    """REDRAFT BACKUP-READ: reply with a chunk of a snapshot, once it is ready and the pacer allows it."""
    name, numbers = _arguments(args)
    while not connection.closed:
        if (data := connection.front.node.backups.read_snapshot(name, *numbers)) is not None:
            return data
        begin_wait(connection)
        sleep()
    return None


def _log(connection: Session, args: list[bytes]) -> Value:
    """REDRAFT BACKUP-LOG: reply with the index of the last entry supplied, and the entries.

    With a position, the replica supplies nothing until it has reached that position, and adds the timeline of
    the last entry to its reply.
    """
    backups, (name, (group, after, last, *anchor)) = connection.front.node.backups, _arguments(args)
    if len(anchor) not in (0, 2):
        raise CommandError(_SYNTAX)
    history = backups.history(name, group)
    if anchor and history.last_index < anchor[0]:
        last = after
    elif anchor:
        check_position(group, history, Position(*anchor))
    entries = backups.read_log(name, group, after, last)
    reply: list[Value] = [index := after + len(entries), encode_entries(entries)]
    return [*reply, history.timeline_at(index)] if anchor else reply


def _end(connection: Session, args: list[bytes]) -> Value:
    connection.front.node.backups.release(args[2][:NAME_BYTES_MAX])
    return OK


def _read_indexes(node: NodeApi, groups: list[int]) -> dict[int, int]:
    return {group: answer.index for group, answer in read_groups(node, groups).items()}


def read_groups(node: NodeApi, groups: list[int]) -> dict[int, Answer]:
    """Return each group's log index and clock, using linearizable reads.  May raise CommandError."""
    return _fetch(node, dict.fromkeys(groups, INDEX_REQUEST))


def _fetch(node: NodeApi, requests: dict[int, bytes]) -> dict[int, Answer]:
    answers = send_all(node.submit, requests).result()
    if failure := next((answer for answer in answers.values() if not answer.is_bulk), None):
        raise CommandError.of(failure.reply) if failure.has_error() else CommandError(_CHANGED)
    return {group: decode_answer(each.reply) for group, each in answers.items()}


def _positions(words: list[bytes]) -> _Positions | None:
    """Parse `FROM [group index timeline ...]`, or return None if there are no words."""
    if not words:
        return None
    if words[0].upper() != b"FROM" or len(words) % 3 != 1:
        raise CommandError(_SYNTAX)
    numbers = list(map(arguments.non_negative, words[1:]))
    return [(numbers[at], Position(*numbers[at + 1 : at + 3])) for at in range(0, len(numbers), 3)]


def _checked_histories(node: NodeApi, firsts: dict[int, int], positions: _Positions) -> dict[int, History]:
    """Read the groups' histories from the given indexes on, and check that they contain the positions.

    The positions of other groups are ignored, because the topology group's history says which groups exist.
    """
    firsts, positions = firsts.copy(), [(group, each) for group, each in positions if group in firsts]
    for group, position in positions:
        firsts[group] = min(firsts[group], position.index)
    answers = _fetch(node, {group: encode_fetch(NOW, HistorySince(first)) for group, first in firsts.items()})
    histories = {group: msgspec.convert(each.found, History) for group, each in answers.items()}
    for group, position in positions:
        check_position(group, histories[group], position)
    return histories


def apply_topology_log(node: NodeApi) -> None:
    """Wait until this node has applied all acknowledged entries of the topology group."""
    index = _read_indexes(node, [TOPOLOGY_GROUP])[TOPOLOGY_GROUP]
    if not wait_until(
        lambda: node.applied_index(TOPOLOGY_GROUP) >= index, node.config.capped_request_timeout_ms
    ):
        raise CommandError("TRYAGAIN This node has not caught up with the topology")


def _note_old_follower(node: NodeApi, delay_ms: int) -> None:
    """Postpone the switch to newer semantics, several times in each `upgrade_delay_ms`."""
    (version, seen_ms), now_ms = versioned(node.script_record(OLD_FOLLOWER)), int(node.wall_ms())
    if delay_ms and abs(now_ms - int(seen_ms or 0)) >= min(delay_ms // 4, OLD_FOLLOWER_NOTE_MS_MAX):
        request = topology_request(StoreNewer(OLD_FOLLOWER, version + 1, b"%d" % now_ms))
        send_all(node.submit, {TOPOLOGY_GROUP: request}, write=True).result()


@in_task
def _news(connection: Session, args: list[bytes]) -> Value:
    """REDRAFT BACKUP-NEWS: reply with a log index for each group that covers all acknowledged writes.

    The child process of a replication stream also gets the messages published so far.  With STAMP, each group
    first logs an entry, whose timestamp tells a standby that no earlier write can follow.  With FROM, the
    given positions must lie in the groups' histories, and each index is followed by its timeline.  KNOWS
    names the newest semantics version that the replicator can execute.
    """
    words, known = args[2:], semantics.FLOOR
    if stamps := bool(words) and words[0].upper() == b"STAMP":
        words = words[1:]
        if len(words) > 1 and words[0].upper() == b"KNOWS":
            known, words = arguments.non_negative(words[1]), words[2:]
    positions = _positions(words)
    node, messages = connection.front.node, connection.front.rdb_sync.messages_for(connection)
    begin_wait(connection)
    if stamps and max(known, node.semantics) < semantics.NEWEST:
        _note_old_follower(node, connection.front.config.upgrade_delay_ms)
    if stamps:
        send_all(node.submit, {each.group_id: STAMP_REQUEST for each in node.groups}, write=True).result()
    count = len(messages)
    groups = [TOPOLOGY_GROUP, *(group.group_id for group in node.groups)]
    if positions is None:
        rows: list[Value] = [[group, index] for group, index in _read_indexes(node, groups).items()]
    else:
        histories = _checked_histories(node, dict.fromkeys(groups, arguments.INT64_MAX), positions)
        rows = [[group, each.end.index, each.end.timeline] for group, each in histories.items()]
    return [rows, messages.take(count)]


@in_task
def _instant(connection: Session, args: list[bytes]) -> Value:
    """REDRAFT BACKUP-INSTANT: reply with the time, the initial topology and a consistent cut of all logs.

    FROM has the same effect as in BACKUP-NEWS.
    """
    positions = _positions(args[2:])
    node, role = connection.front.node, connection.front.node.role
    begin_wait(connection)
    indexes, unix_ms = _timed_cut(connection.front.coordinator)
    if positions is None:
        rows: list[Value] = [[group, index] for group, index in indexes.items()]
    else:
        histories = _checked_histories(node, indexes, positions)
        rows = [[group, index, histories[group].timeline_at(index)] for group, index in indexes.items()]
    if role.is_loading or role.loads != node.role.loads:
        raise CommandError(LOADING)
    return [unix_ms, encode_topology(node.initial_topology), rows]


def cut(coordinator: Coordinator) -> dict[int, int]:
    """Return a consistent cut: the log index of each group at a single instant.  May raise CommandError.

    All slots are locked briefly.  At that point no transaction is half done, no slot is between two groups,
    and no key has changed since its group's LOCK entry.  Groups without slots are read afterwards.
    """
    return _timed_cut(coordinator)[0]


def _timed_cut(coordinator: Coordinator) -> tuple[dict[int, int], int]:
    node, retries, indexes = coordinator.node, Retries(coordinator.node), dict[int, int]()
    try:
        while not indexes:
            slot_map = node.group_of_slot
            try:
                indexes, unix_ms = _lock_all(Commit(coordinator.steps, retries), node)
            except ConflictError as conflict:
                retries.wait_for_next(conflict)
    except AbortError as failure:
        raise CommandError.of(failure.reply) from None
    while TOPOLOGY_GROUP not in indexes:
        others = [group.group_id for group in node.groups if group.group_id not in indexes]
        indexes |= _read_indexes(node, others or [TOPOLOGY_GROUP])
    node.wait_for_topology()
    if node.group_of_slot != slot_map:
        raise CommandError(_CHANGED)
    return indexes, unix_ms


def _lock_all(commit: Commit, node: NodeApi) -> tuple[dict[int, int], int]:
    """Lock and unlock all slots.  Return the index of each group's LOCK entry, and a time in between."""
    replies = commit.lock(
        {
            group.group_id: [Branch(sorted(slots_in(group.slots)), [], [STAMP_REQUEST], whole_slots=True)]
            for group in node.groups
            if group.slots
        }
    )
    unix_ms = int(node.wall_ms())
    commit.unlock()
    return {group: int(reply[1:]) + 1 for group, (reply,) in replies.items()}, unix_ms


@in_task
def _verified(connection: Session, args: list[bytes]) -> Value:
    """REDRAFT BACKUP-VERIFIED: record the time of the latest verified backup.

    The last call wins, so a time from a wrong clock hides failures only until the next backup.
    """
    node = connection.front.node
    unix_ms = min(arguments.non_negative(args[2]), int(node.wall_ms()))
    version, _value = versioned(node.script_record(LAST_BACKUP))
    request = topology_request(StoreNewer(LAST_BACKUP, version + 1, b"%d" % unix_ms))
    if call_groups(connection, [(TOPOLOGY_GROUP, request)], write=True) == [CHANGED]:
        raise CommandError("TRYAGAIN Another backup was recorded meanwhile")
    return OK


SUBCOMMANDS: dict[bytes, Handler] = {
    b"backup-check": _check,
    b"backup-end": _end,
    b"backup-files": _files,
    b"backup-instant": _instant,
    b"backup-log": _log,
    b"backup-news": _news,
    b"backup-read": _read,
    b"backup-send": _send,
    b"backup-snapshot": _snapshot,
    b"backup-verified": _verified,
}
