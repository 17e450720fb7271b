"""Commands on the whole keyspace, which go to every group in the port's scope and get one merged reply.

Each group is asked about the slots that it owns in the current map.  Slots that have since migrated are
requested from their new group (`redraft.server.execution.redirects`), so each slot is counted once.

The client port's scope is all groups.  The scope of the primary or replica port is the groups that this node
leads or follows, because cluster clients add up the replies of all nodes.  `redraft.server.ports.moved_slots`
allows for the slots that move meanwhile.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Sequence
from functools import partial
from math import inf
from typing import Final

from redraft.accel.scan import key_slot
from redraft.accel.words import split_request
from redraft.base.databases import split_database
from redraft.base.resp import CommandError, encode_request
from redraft.commands import arguments
from redraft.commands.errors import NO_LEADER, READ_ONLY, SLOT_UNSERVED, SYNTAX
from redraft.commands.generic.keyspace_commands import (
    format_cursor,
    parse_cursor,
    shown_cursor,
    stored_cursor,
)
from redraft.commands.reply import NIL, OK, array, bulk, bulk_array, integer
from redraft.commands.table.all_commands import COMMANDS_BY_NAME
from redraft.node.runtime.questions import send_all
from redraft.node.runtime.scheduler import wait_until
from redraft.server.clients.waiting import BlockedOn
from redraft.server.node_commands.slot_stats import parse_slot
from redraft.server.ports.moved_slots import ALL_SLOTS, Scan, bits_of, ranges_in
from redraft.server.protocol.resp_encoder import Encoded, Value
from redraft.server.protocol.selected_database import stored_words
from redraft.server.sessions.handler import (
    Handler,
    ask_groups,
    begin_wait,
    call_groups,
    in_task,
    run,
    wait_for,
)
from redraft.server.sessions.session import Session
from redraft.topology.slots import SLOTS
from redraft.transactions.requests.outcomes import Outcome
from redraft.transactions.requests.plan import ClientCommand
from redraft.transactions.requests.split_commands import GroupRequest, for_slots, merge_replies
from redraft.transactions.workspace.keyspace_reads import count_of_scan

SCAN_REQUESTS_MAX: Final = 64
"""The most requests that one SCAN call sends to groups.  They are sent one after another."""
_NO_NAMES: Final = b"*0\r\n"
_SCAN: Final = COMMANDS_BY_NAME[b"scan"]


def _scope(connection: Session, *, write: bool) -> Sequence[int]:
    """Return the groups in the port's scope.  A stale scope would make cluster clients count keys twice."""
    connection.front.refresh()
    if write and connection.port.role != "master":
        raise CommandError(READ_ONLY)
    return list(connection.port.scope())


def _own_slots(connection: Session) -> int:
    return sum(bits_of(connection.port.leaders.groups[each].slots) for each in connection.port.scope())


def _slots(connection: Session, *, is_summed: bool = False, write: bool = False) -> int:
    """Return the slots that a command covers.  Raises CommandError if the client must start again.

    They may overlap with those of other masters, unless the command writes or its replies are summed.
    """
    front, seen = connection.front, connection.seen_masters
    front.refresh()
    leaders, node = front.leaders, front.node
    if not connection.is_cluster_client:
        return ALL_SLOTS
    if seen is None:
        return _own_slots(connection)
    if leaders.is_presumed_master():  # The client may ask no other node about those slots.
        begin_wait(connection)
        if not wait_until(lambda: not leaders.is_presumed_master(), node.config.capped_leader_wait_ms):
            raise CommandError(NO_LEADER)
    reloads_map = connection.lib_name.startswith(b"go-redis")
    if not reloads_map:
        front.idle_clients.check(connection.host_and_library, seen, leaders.masters, node.now_ms())
    if not (is_summed or write):
        return seen.to_cover(leaders.masters, node.node_id)
    if is_summed or seen.may_leave_gap(leaders.masters, node.node_id, node.now_ms()):
        seen.check_sum(leaders.masters, node.node_id, node.now_ms(), reloads_map=reloads_map)
    return leaders.masters.slots.get(node.node_id, 0)


def _requests(connection: Session, args: list[bytes], slots: int) -> list[GroupRequest]:
    """Return a request for each group that has some of the slots.  The list may be empty."""
    leaders, requests = connection.port.leaders, list[GroupRequest]()
    for number in leaders.all_groups:
        ranges: Sequence[tuple[int, int]] = leaders.groups[number].slots
        if slots != ALL_SLOTS and (common := (owned := bits_of(ranges)) & slots) != owned:
            ranges = ranges_in(common)
        if ranges:
            requests.append((number, for_slots(ranges, args)))
    return requests


def _read_all(connection: Session, args: list[bytes]) -> Value:
    """Execute DBSIZE or KEYS over all groups in the port's scope."""
    requests = _requests(connection, args, _slots(connection, is_summed=True))
    if not requests:
        return 0 if args[0].lower() == b"dbsize" else []
    if len(requests) < 2 or not connection.port.splits_commands:
        return Encoded(merge_replies(args[0].lower(), ask_groups(connection, requests, write=False)))
    return Encoded(_at_one_instant(connection, args))


def _at_one_instant(connection: Session, args: list[bytes]) -> bytes:
    begin_wait(connection)
    return connection.front.whole_reads.read_keyspace(args, connection).reply


@in_task
def swapdb(connection: Session, args: list[bytes]) -> Value:
    """SWAPDB index1 index2."""
    return Encoded(_write_all(connection, args))


@in_task
def flush(connection: Session, args: list[bytes]) -> Value:
    """FLUSHALL and FLUSHDB.  As in Redis, the search indexes are dropped with the keys of database 0."""
    if split_database(args)[0]:
        return Encoded(_write_all(connection, args))
    catalog = connection.front.index_catalog
    begin_wait(connection)
    version = catalog.version_before_flush()
    reply = _write_all(connection, args)
    if reply == OK:
        catalog.drop_all(version, partial(_are_all_keys_gone, connection))
    return Encoded(reply)


def drop_indexes(connection: Session, version: float = inf) -> bytes:
    """Drop the search indexes after a flush in a transaction or a script.  Return OK or an error reply."""
    try:
        connection.front.index_catalog.drop_all(version)
    except CommandError as failure:
        return failure.reply
    return OK


def _are_all_keys_gone(connection: Session) -> bool:
    """Return whether a flush has emptied database 0.  A cluster client's has once its last master is done."""
    if not connection.is_cluster_client or _own_slots(connection) == ALL_SLOTS:
        return True
    requests = dict(_requests(connection, [b"DBSIZE"], ALL_SLOTS))
    sizes = send_all(connection.front.node.submit, requests, reroutes=True).result()
    return all(each.reply == integer(0) for each in sizes.values())


def _write_all(connection: Session, args: list[bytes]) -> bytes:
    """Execute a write in all groups in scope, as one transaction if there are several."""
    if len(_scope(connection, write=True)) > 1 and connection.port.splits_commands:
        command = ClientCommand(encode_request(args), connection.proto)
        outcome: Outcome = wait_for(
            connection, BlockedOn.GROUPS, partial(connection.front.coordinator.execute, [command])
        )
        return outcome.reply
    if not (requests := _requests(connection, args, _slots(connection, write=True))):
        if (seen := connection.seen_masters) and connection.front.node.node_id in seen.told.slots:
            return OK  # This master's slots have gone to others that the client knows.
        raise CommandError(SLOT_UNSERVED)
    return merge_replies(args[0].lower(), ask_groups(connection, requests, write=True))


def _randomkey(connection: Session, args: list[bytes]) -> Value:
    """RANDOMKEY: choose a group, weighted by its number of keys, and ask it for a key.

    Another group is tried if the chosen group has since become empty, or holds only unfinished uploads
    (`redraft.commands.strings.uploads`).  A null needs all groups to be empty at the same instant.
    """
    slots = _slots(connection)
    sizes = _requests(connection, [b"DBSIZE", *args[1:]], slots)
    requests = _requests(connection, args, slots)
    weights = [1]
    if len(requests) != 1:
        weights = [int(reply[1:-2]) for reply in call_groups(connection, sizes, write=False)]
    while any(weights):
        (chosen,) = random.choices(range(len(weights)), weights)
        weights[chosen] = 0
        [reply] = call_groups(connection, [requests[chosen]], write=False)
        if reply not in NIL:
            return Encoded(reply)
    if len(requests) < 2 or not connection.port.splits_commands:
        return None
    return None if (reply := _at_one_instant(connection, args)) in NIL else Encoded(reply)


def _scan_in_scope(connection: Session, args: list[bytes]) -> Value:
    """SCAN cursor [MATCH pattern] [COUNT count] [TYPE type]."""
    connection.front.refresh()
    scans, masters = connection.front.scans.get(connection.port), connection.port.leaders.masters
    if scans is None:
        return _scan(connection, args, Scan(ALL_SLOTS, 0, masters))
    slot, position = parse_cursor(args[1])
    if slot or position:
        # An unknown cursor may date from before a restart, when this node had other slots.
        scan = scans.take(connection.number, format_cursor(slot, position))
        scan = scan or Scan(ALL_SLOTS, (1 << slot) - 1, masters)
    else:
        scan = Scan(_slots(connection), 0, masters)
        if connection.seen_masters is not None:
            connection.seen_masters.covered = masters
    return _scan(connection, args, scan, record=partial(scans.record, connection.number))


READ_TOGETHER: dict[bytes, Handler] = {
    b"dbsize": _read_all,
    b"randomkey": _randomkey,
    b"scan": _scan_in_scope,
}
"""The commands for `read_together`.  KEYS is not among them, because nothing bounds its reply."""


def read_together(connection: Session, calls: list[list[bytes]]) -> None:
    """Execute consecutive reads of a pipeline at the same time, so that they share their rounds."""
    names = [words[0].lower() for words in calls]
    # One count answers every DBSIZE, because each might otherwise come to lock all keys.
    answered_by = [names.index(name) if name == b"dbsize" else at for at, name in enumerate(names)]
    executed, replies = sorted(set(answered_by)), dict[int, bytes]()

    def execute(at: int) -> None:
        reply = run(connection, READ_TOGETHER[names[at]], calls[at])
        assert reply is not None
        replies[at] = reply
        if len(replies) == len(executed):
            connection.send_replies([replies[each] for each in answered_by])

    connection.block(BlockedOn.GROUPS)
    for at in executed:
        connection.front.node.scheduler.spawn(execute, at)


def keys_per_scan(args: list[bytes]) -> int:
    """Return the most keys that a SCAN asks for, although its options may be invalid."""
    try:
        return max(1, count_of_scan(args[2:]))
    except ValueError:
        return 1


@in_task
def clusterscan(connection: Session, args: list[bytes]) -> Value:
    """CLUSTERSCAN cursor [...] [SLOT slot]: scan all groups on any port, without redirecting the client."""
    slot: int | None = None
    options: list[bytes] = []
    if len(args) % 2:
        raise CommandError(SYNTAX)
    for name, value in zip(args[2::2], args[3::2], strict=True):
        if name.lower() == b"slot":
            if slot is not None:
                raise CommandError("ERR SLOT option can only be specified once")
            slot = parse_slot(value)
        elif name.lower() in {b"match", b"count", b"type"}:
            options += (name, value)
        else:
            raise CommandError(SYNTAX)
    cursor = stored_cursor(args[1])
    if slot is not None and parse_cursor(cursor) == (0, 0):
        cursor = format_cursor(slot, 0)
    elif slot is not None and parse_cursor(cursor)[0] != slot:
        raise CommandError("ERR Cursor slot mismatch with SLOT argument")
    words = stored_words(_SCAN, [b"SCAN", cursor, *options], connection.database, connection.databases)
    connection.front.refresh()
    return _scan(connection, words, Scan(ALL_SLOTS, 0, connection.port.leaders.masters), slot)


def _scan(
    connection: Session,
    args: list[bytes],
    scan: Scan,
    only_slot: int | None = None,
    record: Callable[[bytes, Scan], None] | None = None,
) -> Value:
    """Scan the wanted slots in order, asking the group that owns the cursor's slot.

    Where one group's slots end, the scan continues with the next group, until it has COUNT keys.  A group
    also stops silently at a slot that a transaction has locked, so each group may get a second request, which
    waits for the lock.

    A scan with `record` takes on the slots that move, and returns at the end to those that it had passed.
    """
    group_of_slot = connection.port.slot_map
    options = split_database(args)[1][2:]
    found: list[bytes] = []
    asked_twice: set[int] = set()
    count_option: list[bytes] = []

    def advance(cursor: bytes | None) -> bytes | None:
        nonlocal scan
        if record is not None:
            connection.front.refresh()
            scan = scan.following(connection.port.leaders.masters)
        left = scan.wanted & ~scan.done
        ahead = None if cursor is None else _skip_unserved(cursor, group_of_slot, left)
        return _skip_unserved(b"0", group_of_slot, left) if ahead is None and record is not None else ahead

    cursor = advance(b"0" if scan.rewinds else args[1])
    for _ in range(SCAN_REQUESTS_MAX):
        if cursor is None or connection.closed:
            break
        group = group_of_slot[first := parse_cursor(cursor)[0]]
        words = [args[0], cursor, *options, *count_option, *args[2 + len(options) :]]
        [reply] = ask_groups(connection, [(group, encode_request(words))], write=False)
        if not reply.startswith(b"*2\r\n$"):
            if count_option:
                break  # An error after the first request is left for the next SCAN call.
            return Encoded(reply)
        _two, _length, shown, names = reply.split(b"\r\n", 3)
        following = stored_cursor(shown)
        if names != _NO_NAMES:
            found += split_request(names)
        slot = parse_cursor(following)[0]
        if only_slot is not None and (following == b"0" or slot != only_slot):
            return _scan_reply(b"0", [each for each in found if key_slot(each) == only_slot])
        end = SLOTS if following == b"0" else slot
        scan = scan._replace(done=scan.done | (1 << end) - (1 << first))
        cursor = advance(None if following == b"0" else following)
        missing, is_same_group = count_of_scan(options) - len(found), group_of_slot[slot] == group
        if missing <= 0 or (is_same_group and group in asked_twice):
            break
        if is_same_group:
            asked_twice.add(group)
        count_option = [b"COUNT", b"%d" % missing]
    if cursor is not None and record is not None:
        rewinds = cursor == b"0"
        cursor = format_cursor(0, 1) if rewinds else format_cursor(*parse_cursor(cursor))
        record(cursor, scan._replace(rewinds=rewinds))
    return _scan_reply(b"0" if cursor is None else cursor, found)


def _scan_reply(cursor: bytes, keys: list[bytes]) -> Encoded:
    return Encoded(array([bulk(shown_cursor(*parse_cursor(cursor))), bulk_array(keys)]))


def _skip_unserved(cursor: bytes, group_of_slot: Sequence[int], slots: int) -> bytes | None:
    """Advance a cursor to the next of `slots` that a group owns.  Return None if there is none."""
    slot = served = parse_cursor(cursor)[0]
    while ahead := slots >> served:
        served += (ahead & -ahead).bit_length() - 1
        if group_of_slot[served]:
            return cursor if served == slot else format_cursor(served, 0)
        while served < SLOTS and not group_of_slot[served]:
            served += 1
    return None


@in_task
def digest(connection: Session, args: list[bytes]) -> Value:
    """REDRAFT DIGEST [group ...]: make every replica compute a digest of its state at the same entry.

    The reply is [[group, index of the entry], ...].  It omits groups that don't exist.
    """
    request, named = encode_request(args[:2]), set(map(arguments.non_negative, args[2:]))
    requests = [(group, request) for group in _scope(connection, write=True) if group in named or not named]
    replies = call_groups(connection, requests, write=True)
    return [[group, int(reply[1:-2])] for (group, _), reply in zip(requests, replies, strict=True)]


SUBCOMMANDS: dict[bytes, Handler] = {b"digest": digest}
"""This module's subcommands of REDRAFT."""

HANDLERS: dict[bytes, Handler] = {
    b"clusterscan": clusterscan,
    b"flushall": flush,
    b"flushdb": flush,
    b"keys": in_task(_read_all),
    b"swapdb": swapdb,
    **{name: in_task(handler) for name, handler in READ_TOGETHER.items()},
}
