"""CLUSTER SLOT-STATS: the number of keys and bytes in each slot of the port's scope.

Groups already track both figures, so each group is simply asked about its slots.  CPU time and traffic aren't
measured by slot and are left out, as in Redis without `cluster-slot-stats-enabled`.
"""

from __future__ import annotations

from operator import itemgetter
from typing import Final, NamedTuple

from redraft.accel.words import split_request
from redraft.base.resp import CommandError
from redraft.commands import arguments
from redraft.commands.errors import SYNTAX, subcommand_syntax
from redraft.commands.generic.keyspace_commands import SLOT_FIGURES, SLOT_STATS
from redraft.server.protocol.resp_encoder import Encoded, Value
from redraft.server.sessions.handler import call_groups, in_task
from redraft.server.sessions.session import Session
from redraft.topology.slots import SLOTS
from redraft.transactions.requests.split_commands import for_slots, merge_replies

_METRICS: Final = {b"key-count": 1, b"memory-bytes": 2}
"""Maps each ORDERBY metric to its position in a `SLOT_FIGURES` record."""
_BAD_LIMIT: Final = f"ERR Limit has to lie in between 1 and {SLOTS} (maximum number of slots)."
_KEYS: Final = b"\r\n$9\r\nkey-count\r\n:%d\r\n"
_BYTES: Final = b"$12\r\nmemory-bytes\r\n:%d\r\n"
_ROW: Final = {2: b"*2\r\n:%d\r\n*4" + _KEYS + _BYTES, 3: b"*2\r\n:%d\r\n%%2" + _KEYS + _BYTES}
_ROW_WITHOUT_BYTES: Final = {2: b"*2\r\n:%d\r\n*2" + _KEYS, 3: b"*2\r\n:%d\r\n%%1" + _KEYS}


class _Query(NamedTuple):
    first: int = 0
    last: int = SLOTS - 1
    order_by: int = 0
    is_descending: bool = False
    limit: int = SLOTS


@in_task
def slot_stats(connection: Session, args: list[bytes]) -> Value:
    """CLUSTER SLOT-STATS SLOTSRANGE first last | ORDERBY metric [LIMIT limit] [ASC|DESC]."""
    query = _parse(args)
    connection.front.refresh()
    requests = []
    for group in connection.port.scope():
        ranges = [
            (max(first, query.first), min(last, query.last))
            for first, last in connection.port.leaders.groups[group].slots
            if first <= query.last and query.first <= last
        ]
        if ranges:
            requests.append((group, for_slots(ranges, [SLOT_STATS])))
    if not requests:
        return []
    merged = merge_replies(SLOT_STATS, call_groups(connection, requests, write=False))
    rows = sorted(SLOT_FIGURES.iter_unpack(b"".join(split_request(merged))))
    # The sort is stable, so ties stay in slot order.
    rows.sort(key=itemgetter(query.order_by), reverse=query.is_descending)
    del rows[query.limit :]
    whole, short = _ROW[connection.proto], _ROW_WITHOUT_BYTES[connection.proto]
    lines = [whole % row if row[2] >= 0 else short % row[:2] for row in rows]
    return Encoded(b"*%d\r\n" % len(rows) + b"".join(lines))


def _parse(args: list[bytes]) -> _Query:
    if args[2].lower() == b"slotsrange" and len(args) == 5:
        first, last = parse_slot(args[3]), parse_slot(args[4])
        if first > last:
            raise CommandError(f"ERR Start slot number {first} is greater than end slot number {last}")
        return _Query(first, last)
    if args[2].lower() != b"orderby":
        raise CommandError(subcommand_syntax(b"cluster", args[1]))
    if (metric := _METRICS.get(args[3].lower())) is None:
        raise CommandError("ERR Unrecognized sort metric for ORDERBY.")
    limits: list[int] = []
    orders: list[bytes] = []
    words = iter(args[4:])
    for word in map(bytes.lower, words):
        if word in {b"asc", b"desc"}:
            orders.append(word)
        elif word != b"limit" or (value := next(words, None)) is None:
            raise CommandError(SYNTAX)
        elif 1 <= (limit := arguments.parse_integer(value) or 0) <= SLOTS:
            limits.append(limit)
        else:
            raise CommandError(_BAD_LIMIT)
        if len(limits) > 1 or len(orders) > 1:
            raise CommandError("ERR Multiple filters of the same type are disallowed.")
    return _Query(order_by=metric, is_descending=orders != [b"asc"], limit=min(limits, default=SLOTS))


def parse_slot(word: bytes) -> int:
    """Parse a slot number, or raise CommandError."""
    slot = arguments.parse_integer(word)
    if slot is None or not 0 <= slot < SLOTS:
        raise CommandError("ERR Invalid or out of range slot")
    return slot
