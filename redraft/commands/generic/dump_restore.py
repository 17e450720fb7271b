"""DUMP and RESTORE, which serialize keys in Redis's RDB format.

`redraft.commands.rdb.payload` implements the shared framing, and each data type serializes its own values.
RESTORE parses the whole payload before it writes anything.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import closing
from typing import Final

from redraft.accel.crc64 import crc64
from redraft.accel.payload import encode_length
from redraft.base.apply_format import LOADED_MEMBER_BYTES, SPARSE_BYTES_MAX, VALUE_BYTES_MAX
from redraft.base.databases import MARK
from redraft.base.denial import ANY_TYPE
from redraft.base.long_reply import Reply
from redraft.base.resp import CommandError
from redraft.commands import arguments
from redraft.commands.arguments import INT64_MAX
from redraft.commands.collections.collection import is_long
from redraft.commands.collections.long_read import Slices, long_read, reply_of
from redraft.commands.context import Context
from redraft.commands.data_type import PART, SlicedDump, StoreValue
from redraft.commands.errors import SYNTAX, invalid_expire_time
from redraft.commands.gates import (
    LARGE_PAYLOADS,
    NEWER_RDB_TYPES,
    RESTORE_EVENTS,
    RESTORE_IN_PARTS,
    VALKEY_9_2_PAYLOADS,
)
from redraft.commands.generic.data_types import BY_RDB_TYPE, CLASS_OF, data_type_of
from redraft.commands.rdb.payload import (
    LACKED_TYPES,
    VERSION_7_2,
    VERSION_MAX,
    VERSION_VALKEY_9,
    VERSION_VALKEY_10,
    FormatError,
    LimitError,
    PayloadReader,
    add_footer,
    footer,
    verify_footer,
    version_in,
)
from redraft.commands.reply import NIL, OK, bulk
from redraft.commands.streams import stream_payload
from redraft.storage.engine.value_record import (
    STREAM,
    STRINGS,
    collection_id,
    collection_size,
    has_expiring_fields,
    type_of,
    with_key_deadline,
)

WRONG_FOOTER: Final = b"ERR DUMP payload version or checksum are wrong"


def read_payload(ctx: Context, data: bytes, *, is_part: bool = False) -> StoreValue:
    """Parse a payload; raises CommandError if it is invalid or its type is not supported."""
    takes_newer = ctx.semantics >= NEWER_RDB_TYPES
    takes_valkey_9_2 = ctx.semantics >= VALKEY_9_2_PAYLOADS
    newest = VERSION_VALKEY_10 if takes_valkey_9_2 else VERSION_MAX if takes_newer else VERSION_7_2
    contents = verify_footer(data, newest)
    if contents is None:
        raise CommandError(WRONG_FOOTER)
    reader = PayloadReader(contents, takes_newer=takes_newer)
    reader.is_before_0_4 = ctx.semantics < LARGE_PAYLOADS
    reader.budget = None if reader.is_before_0_4 else ctx.keyspace.budget
    ctx.keyspace.budget.spend(1)  # Fail before parsing if the request has already used up its budget.
    reader.is_of_valkey = version_in(data) >= VERSION_VALKEY_9
    try:
        type_ = reader.value_type(reader.byte())
        if takes_valkey_9_2 and type_ in LACKED_TYPES and version_in(data) > VERSION_VALKEY_9:
            raise LimitError(f"The value is {LACKED_TYPES[type_]}, which redraft does not support")
        known = BY_RDB_TYPE.get(type_)
        if (
            not known
            or not (parse := known.parse_part if is_part else known.parse)
            or known.semantics > ctx.semantics
            or (type_ in known.newer_rdb_types and not takes_newer)
        ):
            raise FormatError
        return parse(type_, reader)
    except FormatError as failure:
        if isinstance(failure, LimitError) and ctx.semantics >= LARGE_PAYLOADS:
            raise CommandError(f"ERR {failure}") from None
        raise CommandError(b"ERR Bad data format") from None


def dump(ctx: Context, args: list[bytes]) -> Reply:
    """DUMP key."""
    record = ctx.keyspace.find(ctx.slot_of(args[1]), args[1])
    if record is None:
        return NIL[ctx.proto]
    if type_of(record) not in STRINGS:
        count, size = collection_size(record)
        ctx.keyspace.budget.visit(count, size // (count or 1))
        ctx.keyspace.budget.need(count * LOADED_MEMBER_BYTES + 3 * size)
        if ctx.allows_long_reads and is_long(count, size) and (prepare := _dump_in_slices(record)):
            return long_read(ctx, _payload_slices(prepare(ctx, args[1])))
    dumped_bytes = data_type_of(record).dumped_bytes
    if dumped_bytes is not None and dumped_bytes(record) > VALUE_BYTES_MAX:
        is_sparse = collection_size(record)[1] <= SPARSE_BYTES_MAX
        if not is_sparse or ctx.semantics < LARGE_PAYLOADS:
            raise CommandError(b"ERR The value is too large for DUMP, as RESTORE could not take it")
    elif dumped_bytes is not None and 4 * collection_size(record)[1] >= dumped_bytes(record):
        ctx.keyspace.budget.need(3 * dumped_bytes(record))
    return bulk(payload_of(ctx, args[1], record))


def _dump_in_slices(record: bytes) -> Callable[[Context, bytes], SlicedDump] | None:
    """Return the data type's `dump_in_slices`, unless the value is packed or has fields that expire."""
    is_plain = collection_id(record) and not has_expiring_fields(record)
    return data_type_of(record).dump_in_slices if is_plain else None


def _payload_slices(value: SlicedDump) -> Slices:
    """Build the reply to DUMP, yielding between slices."""
    pieces = [value.rdb_type.to_bytes() + encode_length(value.member_count)]
    checksum = crc64(pieces[0])
    with closing(value.slices) as slices:
        for piece in slices:
            pieces.append(piece)
            checksum = crc64(piece, checksum)
            yield
    pieces.append(footer(checksum))
    return reply_of(b"$%d\r\n" % sum(map(len, pieces)), [*pieces, b"\r\n"])


def payload_of(ctx: Context, key: bytes, record: bytes) -> bytes:
    """Return the DUMP payload of a key, given its record."""
    return add_footer(data_type_of(record).dump(ctx, key))


def exact_payload_of(ctx: Context, key: bytes, record: bytes) -> bytes:
    """Return a key's payload for another redraft cluster, with what DUMP omits for the sake of Redis 7.0."""
    if type_of(record) == STREAM:
        return add_footer(stream_payload.write(ctx, key, is_exact=True))
    return payload_of(ctx, key, record)


def created_by(args: Sequence[bytes]) -> tuple[bytes, str]:
    """Return the key of a RESTORE, and the command group of its type if the payload's first byte shows it."""
    known = BY_RDB_TYPE.get(args[3][0]) if args[3] else None
    return args[1], known.commands[0].group if known else ANY_TYPE


def restore(ctx: Context, args: list[bytes]) -> bytes:
    """RESTORE key ttl serialized-value [REPLACE] [ABSTTL] [IDLETIME seconds] [FREQ frequency].

    A node that has executed commands on a copy of the key may append MARK and their keyspace events.
    """
    seen: set[bytes] = set()
    idle_s = frequency = None
    rest = iter(args[4:])
    for word in rest:
        option = word.lower()
        if option in {b"replace", b"absttl"} or (word == PART and ctx.semantics >= RESTORE_IN_PARTS):
            seen.add(option)
        elif option == b"idletime" and b"freq" not in seen and (argument := next(rest, None)) is not None:
            if (idle_s := arguments.integer(argument)) < 0:
                raise CommandError(b"ERR Invalid IDLETIME value, must be >= 0")
            seen.add(option)
        elif option == b"freq" and b"idletime" not in seen and (argument := next(rest, None)) is not None:
            if not 0 <= (frequency := arguments.integer(argument)) <= 255:
                raise CommandError(b"ERR Invalid FREQ value, must be >= 0 and <= 255")
            seen.add(option)
        elif word == MARK and ctx.semantics >= RESTORE_EVENTS:
            for event in filter(CLASS_OF.__contains__, next(rest, b"").split()):
                ctx.keyspace.notify(event, args[1])
        else:
            raise CommandError(SYNTAX)
    key, slot = args[1], ctx.slot_of(args[1])
    if b"replace" not in seen and ctx.keyspace.find(slot, key) is not None:
        raise CommandError(b"BUSYKEY Target key name already exists.")
    time_ms = arguments.integer(args[2])
    if time_ms < 0:
        raise CommandError(b"ERR Invalid TTL value, must be >= 0")
    store = read_payload(ctx, args[3], is_part=PART in seen)
    if b"absttl" in seen:
        time_ms = max(1, ctx.from_unix(time_ms)) if time_ms else 0
    elif time_ms:
        time_ms += ctx.now_ms
        if time_ms > INT64_MAX:
            raise CommandError(invalid_expire_time(b"restore"))
    store(ctx, key)
    if ctx.on_restored is not None and (idle_s, frequency) != (None, None):
        ctx.on_restored(key, idle_s, frequency)
    # The key is missing if it was a hash whose fields have all expired.
    if time_ms and (record := ctx.keyspace.engine.get(slot, key)) is not None:
        ctx.keyspace.put(slot, key, with_key_deadline(record, time_ms))
    return OK
