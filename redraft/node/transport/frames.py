"""The wire format between peers after the handshake, with its encoder and decoder.

    frame  = length u32, type u8, flags u8, group u16, body

All numbers are little-endian.  `length` is the length of the body, and group 65535 means no group.  The body
depends on the type:

    rows of _FIXED    the fields of the message's class, in order, packed with the row's struct format
    rows of _PACKED   the fields of the message's class as a MessagePack array (ClusterRole: as a map)
    APPEND_ENTRIES    term u64, prev_log_index u64, prev_log_term u64, commit_index u64, count u32,
                      { term u64, kind u8, length u32 } * count, data * count   (indexes continue from prev)
    INSTALL_SNAPSHOT  term u64, index u64, snapshot_term u64, size u64, offset u64, the chunk's bytes
    LEADER_CLAIMS     version u64, full u8, count u32, { group u16, term u64 } * count
    SUPPORT, WITHDRAW_SUPPORT   count u32, { group u16, term u64 } * count
    FORWARD_BATCH     the bytes of the request batch
    FORWARD_READ      request_id u64, 1 u32, commands << 1 | RESP3 u32, requests
    BATCH_REPLY       origin_incarnation u64, sequence u64, status u8, replies
    READ_REPLY        request_id u64, status u8, replies
    WAIT              ticket u64, waited_ms u64, request
    PUBLISHED         shard u8, length u32 of the channel, channel, message
    LOAD_REPORT       MessagePack (`redraft.node.balancer.load_reports`)
    CHUNK             with flag FIRST: total u64; then the next bytes of a frame of `total` bytes,
                      header included; flag LAST marks the last chunk

    replies = count u32, { length u32 } * count, reply * count
              with flag SAME: count u32, then a single reply that stands for all of them

A body on the wire has at most CHUNK_BYTES, so that a huge value can't delay heartbeats.  `send_queue` splits
a larger frame, of up to FRAME_BYTES_MAX, into CHUNK frames, and `frame_receiver` reassembles it.  Smaller
frames may be sent between the chunks.  Undecodable bytes raise FrameError, which is always the peer's fault.

`redraft.accel.frames` is a faster equivalent for small frames of the frequent types.  This module knows
nothing about links, nodes or the meaning of messages.  Before changing a message, read "Changes to the
protocol" in docs/internals/peer-protocol.md.
"""

from __future__ import annotations

import struct
import sys
from array import array
from collections.abc import Callable, Sequence
from functools import partial
from itertools import accumulate, pairwise
from typing import Any, Final, NamedTuple, TypeAlias

import msgspec
from msgspec.structs import astuple

from redraft.accel.frames import configure
from redraft.base.apply_format import LONG_READ_BYTES
from redraft.base.limits import FRAME_BYTES_MAX, LARGE_REPLY_BYTES
from redraft.base.long_reply import LongReply, Reply, join_replies, pieces_of, whole
from redraft.node.transport.client_messages import ClientMessage, PeerAnswer, PeerQuestion
from redraft.node.transport.crash_messages import CrashMessage, Decision, SetAside
from redraft.node.transport.keyspace_messages import (
    EvictRequest,
    Hold,
    KeysChanged,
    KeyspaceMessage,
    KeysUsed,
    Listen,
    ProgressReply,
    ProgressRequest,
    Reserved,
    SplitAnswer,
    SplitQuestion,
    WaitedSlots,
    Waiting,
)
from redraft.node.transport.node_messages import (
    AclVersion,
    BatchReply,
    BrokenLinks,
    CancelRead,
    CancelWait,
    DeferRead,
    Delegate,
    ExpireRequest,
    ExpireUrgently,
    ForwardBatch,
    ForwardRead,
    LoadReport,
    Missed,
    NodeMessage,
    Ordered,
    PeerHosts,
    ProbeReply,
    ProbeRequest,
    Published,
    ReadIndexReply,
    ReadIndexRequest,
    ReadReply,
    RoleEpoch,
    StillReading,
    TimeReport,
    Unlocked,
    VitalsReply,
    VitalsRequest,
    Wait,
    WaitingBatch,
    Wake,
)
from redraft.node.transport.snapshot_messages import (
    DelegatedOffer,
    SnapshotFloor,
    SnapshotNotice,
    SnapshotOffer,
    SnapshotRefusal,
    TransferMessage,
)
from redraft.raft.entry import Entry
from redraft.raft.messages import (
    AppendEntries,
    AppendReply,
    InstallSnapshot,
    InstallSnapshotReply,
    LeaderClaims,
    LeaseGrant,
    LeaseRequest,
    LivenessMessage,
    OfferEntries,
    Ping,
    Pong,
    RaftMessage,
    Received,
    ReleaseLease,
    RequestEntries,
    RequestVote,
    RevokeLease,
    SnapshotMessage,
    Support,
    TimeoutNow,
    VoteReply,
    WithdrawSupport,
)
from redraft.topology.role import ClusterRole

Message: TypeAlias = (
    RaftMessage
    | SnapshotMessage
    | TransferMessage
    | LivenessMessage
    | NodeMessage
    | KeyspaceMessage
    | ClientMessage
    | CrashMessage
)
Buffer: TypeAlias = bytes | memoryview
Frame: TypeAlias = bytes | list[Buffer]
"""An encoded frame: a single bytes object if it is small, or else buffers that share the message's data."""

PROTOCOL_VERSION: Final = 1

HEADER: Final = struct.Struct("<IBBH")
FIRST: Final = 1
LAST: Final = 2
SAME: Final = 1
CHUNK: Final = 0x10
CHUNK_TOTAL: Final = struct.Struct("<Q")

APPEND_ENTRIES: Final = 0x22
INSTALL_SNAPSHOT: Final = 0x25
LEADER_CLAIMS: Final = 0x32
SUPPORT: Final = 0x33
WITHDRAW_SUPPORT: Final = 0x34
FORWARD_BATCH: Final = 0x40
BATCH_REPLY: Final = 0x41
FORWARD_READ: Final = 0x42
READ_REPLY: Final = 0x43
PUBLISHED: Final = 0x47
LOAD_REPORT: Final = 0x48
WAIT: Final = 0x49

# Each row has a frame type, a message class and the struct format of its fields.
_FIXED: Final[tuple[tuple[int, type[Any], str], ...]] = (
    (0x20, RequestVote, "Q?QQ?"),
    (0x21, VoteReply, "Q??"),
    (0x23, AppendReply, "Q?QQQ"),
    (0x24, TimeoutNow, "Q"),
    (0x26, InstallSnapshotReply, "QQQQ?"),
    (0x27, Received, "QQ"),
    (0x30, Ping, "QQQI"),
    (0x31, Pong, "QQQI"),
    (0x44, ReadIndexRequest, "Q"),
    (0x45, ReadIndexReply, "Q?QQ"),
    (0x46, ExpireRequest, "Q"),
    (0x4A, Wake, "Q"),
    (0x4B, CancelWait, "Q"),
    (0x4C, AclVersion, "Q"),
)

# C encodes and decodes small frames of these types.
_FREQUENT: Final[tuple[tuple[int, type[Any], str], ...]] = (
    (APPEND_ENTRIES, AppendEntries, "QQQQe"),
    (FORWARD_BATCH, ForwardBatch, "b"),
    (BATCH_REPLY, BatchReply, "QQBr"),
    (FORWARD_READ, ForwardRead, "QIIb"),
    (READ_REPLY, ReadReply, "QBr"),
    *_FIXED,
)

_PACKED: Final[dict[type[Any], int]] = {
    LeaseRequest: 0x28,
    LeaseGrant: 0x29,
    RevokeLease: 0x2A,
    ReleaseLease: 0x2B,
    OfferEntries: 0x2C,
    RequestEntries: 0x2D,
    Listen: 0x50,
    KeysChanged: 0x51,
    KeysUsed: 0x52,
    EvictRequest: 0x53,
    Hold: 0x54,
    ProgressRequest: 0x55,
    ProgressReply: 0x56,
    WaitedSlots: 0x57,
    Reserved: 0x58,
    PeerQuestion: 0x59,
    PeerAnswer: 0x5A,
    Waiting: 0x5B,
    VitalsRequest: 0x5E,
    VitalsReply: 0x5F,
    SnapshotOffer: 0x60,
    SnapshotRefusal: 0x61,
    SnapshotFloor: 0x62,
    SnapshotNotice: 0x63,
    SplitQuestion: 0x64,
    SplitAnswer: 0x65,
    DelegatedOffer: 0x66,
    CancelRead: 0x68,
    ExpireUrgently: 0x69,
    DeferRead: 0x6A,
    TimeReport: 0x6F,
    Missed: 0x70,
    SetAside: 0x72,
    Decision: 0x73,
    ClusterRole: 0x74,
    RoleEpoch: 0x75,
    ProbeRequest: 0x76,
    ProbeReply: 0x77,
    BrokenLinks: 0x78,
    Delegate: 0x79,
    WaitingBatch: 0x7A,
    Unlocked: 0x7B,
    StillReading: 0x7C,
    Ordered: 0x7D,
    PeerHosts: 0x7E,
}

URGENT: Final = frozenset(
    {RequestVote, VoteReply, TimeoutNow, Ping, Pong, LeaderClaims, Support, WithdrawSupport, ClusterRole}
)
"""The message types that may overtake other queued frames, though never each other."""

_APPEND: Final = struct.Struct("<QQQQI")
_ENTRY: Final = struct.Struct("<QBI")
_INSTALL: Final = struct.Struct("<QQQQQ")
_LEADER_CLAIMS: Final = struct.Struct("<Q?I")
_COUNT: Final = struct.Struct("<I")
_PAIR: Final = struct.Struct("<HQ")
_READ: Final = struct.Struct("<QII")
_BATCH_REPLY: Final = struct.Struct("<QQB")
_READ_REPLY: Final = struct.Struct("<QB")
_WAIT: Final = struct.Struct("<QQ")
_PUBLISHED: Final = struct.Struct("<?I")
JOIN_BYTES_MAX: Final = 64 * 1024
"""Buffers are joined up to this total size, where copying is cheaper than handling them separately."""


class FrameError(ValueError):
    """A peer sent bytes that are not a valid frame."""


class _Fixed(NamedTuple):
    kind: int
    message: type[Any]
    layout: struct.Struct
    frame: struct.Struct


_FIXED_BY_CLASS: Final = {
    message: _Fixed(kind, message, struct.Struct("<" + fields), struct.Struct("<IBBH" + fields))
    for kind, message, fields in _FIXED
}
_FIXED_BY_KIND: Final = {row.kind: row for row in _FIXED_BY_CLASS.values()}
configure([(*row, row[1].__struct_fields__) for row in _FREQUENT], Entry, JOIN_BYTES_MAX)


def encode(group: int, message: Message) -> Frame:
    """Encode a message for a group."""
    fixed = _FIXED_BY_CLASS.get(type(message))
    if fixed is not None:
        return fixed.frame.pack(fixed.layout.size, fixed.kind, 0, group, *astuple(message))
    kind, flags, pieces = _ENCODERS[type(message)](message)
    length = sum(map(len, pieces))
    assert length <= FRAME_BYTES_MAX - HEADER.size, "the message is larger than a frame may be"
    header = HEADER.pack(length, kind, flags, group)
    if length <= JOIN_BYTES_MAX:
        return b"".join((header, *pieces))
    return [header, *pieces]


def decode(buffer: Buffer, start: int = 0, end: int | None = None) -> tuple[int, Message]:
    """Decode the complete frame at `buffer[start:end]` into (group, message).  Raises FrameError."""
    stop = len(buffer) if end is None else end
    try:
        length, kind, flags, group = HEADER.unpack_from(buffer, start)
        at = start + HEADER.size
        if at + length != stop:
            raise FrameError(f"a frame has {stop - at} bytes of body instead of {length}")
        fixed = _FIXED_BY_KIND.get(kind)
        if fixed is not None:
            if length != fixed.layout.size:
                raise FrameError(f"a frame of type {kind:#x} has a body of {length} bytes")
            return group, fixed.message(*fixed.layout.unpack_from(buffer, at))
        decoder = _DECODERS.get(kind)
        if decoder is None:
            raise FrameError(f"frame type {kind:#x} is unknown")
        return group, decoder(buffer, at, stop, flags)
    except struct.error as error:
        raise FrameError(f"a frame is too short: {error}") from None


# ---- bodies: encoders return (type, flags, pieces) ----

_Encoded: TypeAlias = tuple[int, int, Sequence[Buffer]]


def _encode_append_entries(message: AppendEntries) -> _Encoded:
    entries = message.entries
    assert not entries or entries[0].index == message.prev_log_index + 1
    head = _APPEND.pack(*astuple(message)[:4], len(entries))
    heads = [_ENTRY.pack(entry.term, entry.kind, len(entry.data)) for entry in entries]
    return APPEND_ENTRIES, 0, [head, *heads, *[entry.data for entry in entries]]


def _encode_install_snapshot(message: InstallSnapshot) -> _Encoded:
    return INSTALL_SNAPSHOT, 0, (_INSTALL.pack(*astuple(message)[:5]), message.data)


def _encode_leader_claims(message: LeaderClaims) -> _Encoded:
    head = _LEADER_CLAIMS.pack(message.version, message.full, len(message.groups))
    return LEADER_CLAIMS, 0, [head, *[_PAIR.pack(*pair) for pair in message.groups]]


def _encode_support(kind: int, message: Support | WithdrawSupport) -> _Encoded:
    return kind, 0, [_COUNT.pack(len(message.pairs)), *[_PAIR.pack(*pair) for pair in message.pairs]]


def _encode_forward_batch(message: ForwardBatch) -> _Encoded:
    return FORWARD_BATCH, 0, (message.batch,)


def _encode_forward_read(message: ForwardRead) -> _Encoded:
    return FORWARD_READ, 0, (_READ.pack(*astuple(message)[:3]), message.data)


def _encode_batch_reply(message: BatchReply) -> _Encoded:
    head = _BATCH_REPLY.pack(message.origin_incarnation, message.sequence, message.status)
    flags, pieces = _encode_replies(message.replies)
    return BATCH_REPLY, flags, (head, *pieces)


def _encode_read_reply(message: ReadReply) -> _Encoded:
    flags, pieces = _encode_replies(message.replies)
    return READ_REPLY, flags, (_READ_REPLY.pack(message.request_id, message.status), *pieces)


def _encode_wait(message: Wait) -> _Encoded:
    return WAIT, 0, (_WAIT.pack(message.ticket, message.waited_ms), message.request)


def _encode_published(message: Published) -> _Encoded:
    head = _PUBLISHED.pack(message.shard, len(message.channel))
    return PUBLISHED, 0, (head, message.channel, message.message)


def _encode_load_report(message: LoadReport) -> _Encoded:
    return LOAD_REPORT, 0, (message.data,)


def _encode_packed(message: KeyspaceMessage) -> _Encoded:
    return _PACKED[type(message)], 0, (msgspec.msgpack.encode(message),)


def _encode_ordered(message: Ordered) -> _Encoded:
    """Encode the same bytes as `_encode_packed`, but share a long payload instead of copying it."""
    payload, pack = message.message, msgspec.msgpack.encode
    if len(payload) <= JOIN_BYTES_MAX:
        return _PACKED[Ordered], 0, (pack(message),)
    head = b"\x96%b\xc6%b" % (pack((message.shard, message.channel))[1:], len(payload).to_bytes(4, "big"))
    return _PACKED[Ordered], 0, (head, payload, pack((message.connection, message.stamp, message.rank))[1:])


def _encode_replies(replies: list[Reply]) -> tuple[int, Sequence[Buffer]]:
    count = len(replies)
    if count > 1 and 0 < len(replies[0]) <= LARGE_REPLY_BYTES and replies.count(replies[0]) == count:
        # Identical replies are common, as in a pipeline of SETs.
        return SAME, (_COUNT.pack(count), whole(replies[0]))
    lengths = array("I", map(len, replies))
    is_large = sum(lengths) > LARGE_REPLY_BYTES and max(lengths) > LARGE_REPLY_BYTES
    if sys.byteorder == "big":
        lengths.byteswap()
    pieces = pieces_of(replies) if is_large else (join_replies(replies),)
    return 0, (_COUNT.pack(count), lengths.tobytes(), *pieces)


# ---- bodies: decoders take (buffer, start of the body, end, flags) and check that nothing is left over ----


def _decode_append_entries(buffer: Buffer, at: int, end: int, _flags: int) -> AppendEntries:
    term, index, prev_log_term, commit_index, count = _APPEND.unpack_from(buffer, at)
    prev_log_index = index
    at += _APPEND.size
    entries: list[Entry] = []
    start = at + count * _ENTRY.size
    _check(start <= end)
    for entry_term, kind, length in _ENTRY.iter_unpack(buffer[at:start]):
        index += 1
        entries.append(Entry(entry_term, index, kind, bytes(buffer[start : start + length])))
        start += length
    _check(start == end)
    return AppendEntries(term, prev_log_index, prev_log_term, commit_index, tuple(entries))


def _decode_install_snapshot(buffer: Buffer, at: int, end: int, _flags: int) -> InstallSnapshot:
    term, index, snapshot_term, size, offset = _INSTALL.unpack_from(buffer, at)
    data = bytes(buffer[at + _INSTALL.size : end])
    return InstallSnapshot(term, index, snapshot_term, size, offset, data)


def _decode_leader_claims(buffer: Buffer, at: int, end: int, _flags: int) -> LeaderClaims:
    version, full, count = _LEADER_CLAIMS.unpack_from(buffer, at)
    return LeaderClaims(version, full, _decode_pairs(buffer, at + _LEADER_CLAIMS.size, end, count))


def _decode_support(
    kind: type[Support | WithdrawSupport], buffer: Buffer, at: int, end: int, _flags: int
) -> Message:
    (count,) = _COUNT.unpack_from(buffer, at)
    return kind(_decode_pairs(buffer, at + _COUNT.size, end, count))


def _decode_pairs(buffer: Buffer, at: int, end: int, count: int) -> tuple[tuple[int, int], ...]:
    _check(at + count * _PAIR.size == end)
    return tuple(_PAIR.iter_unpack(buffer[at:end]))


def _decode_forward_batch(buffer: Buffer, at: int, end: int, _flags: int) -> ForwardBatch:
    return ForwardBatch(bytes(buffer[at:end]))


def _decode_forward_read(buffer: Buffer, at: int, end: int, _flags: int) -> ForwardRead:
    _check(at + _READ.size <= end)
    request_id, mark_count, mark = _READ.unpack_from(buffer, at)
    return ForwardRead(request_id, mark_count, mark, bytes(buffer[at + _READ.size : end]))


def _decode_batch_reply(buffer: Buffer, at: int, end: int, flags: int) -> BatchReply:
    incarnation, sequence, status = _BATCH_REPLY.unpack_from(buffer, at)
    return BatchReply(
        incarnation, sequence, status, _decode_replies(buffer, at + _BATCH_REPLY.size, end, flags)
    )


def _decode_read_reply(buffer: Buffer, at: int, end: int, flags: int) -> ReadReply:
    request_id, status = _READ_REPLY.unpack_from(buffer, at)
    return ReadReply(request_id, status, _decode_replies(buffer, at + _READ_REPLY.size, end, flags))


def _decode_wait(buffer: Buffer, at: int, end: int, _flags: int) -> Wait:
    ticket, waited_ms = _WAIT.unpack_from(buffer, at)
    return Wait(ticket, waited_ms, bytes(buffer[at + _WAIT.size : end]))


def _decode_published(buffer: Buffer, at: int, end: int, _flags: int) -> Published:
    shard, length = _PUBLISHED.unpack_from(buffer, at)
    start = at + _PUBLISHED.size
    middle = start + length
    _check(middle <= end)
    return Published(shard, bytes(buffer[start:middle]), bytes(buffer[middle:end]))


def _decode_load_report(buffer: Buffer, at: int, end: int, _flags: int) -> LoadReport:
    return LoadReport(bytes(buffer[at:end]))


def _decode_packed(
    read: Callable[[Buffer], Message], buffer: Buffer, at: int, end: int, _flags: int
) -> Message:
    try:
        return read(buffer[at:end])
    except msgspec.MsgspecError as error:
        raise FrameError(f"a frame is malformed: {error}") from None


def _decode_replies(buffer: Buffer, at: int, end: int, flags: int) -> list[Reply]:
    (count,) = _COUNT.unpack_from(buffer, at)
    at += _COUNT.size
    if flags & SAME:
        _check(count <= REPLIES_MAX)
        return [bytes(buffer[at:end])] * count
    start = at + 4 * count
    _check(start <= end)
    lengths = array("I")
    lengths.frombytes(buffer[at:start])
    if sys.byteorder == "big":
        lengths.byteswap()
    edges = list(accumulate(lengths, initial=start))
    _check(edges[-1] == end)
    if isinstance(buffer, bytes):
        return [buffer[low:high] for low, high in pairwise(edges)]
    return [_reply_in(buffer[low:high]) for low, high in pairwise(edges)]


def _reply_in(view: memoryview) -> Reply:
    """Extract a reply from a frame.  A long reply refers to the frame's memory instead of copying it."""
    if len(view) <= LONG_READ_BYTES:
        return bytes(view)
    rest = [view[at : at + LONG_READ_BYTES] for at in range(LARGE_REPLY_BYTES, len(view), LONG_READ_BYTES)]
    return LongReply.of(view[:LARGE_REPLY_BYTES], rest)


def _check(holds: bool) -> None:
    if not holds:
        raise FrameError("the counts and lengths in a frame contradict its size")


REPLIES_MAX: Final = 16 * 1024 * 1024
"""The maximum reply count in a frame with flag SAME, so that a tiny frame can't use unbounded memory."""

_ENCODERS: Final[dict[type[Any], Callable[[Any], _Encoded]]] = {
    AppendEntries: _encode_append_entries,
    InstallSnapshot: _encode_install_snapshot,
    LeaderClaims: _encode_leader_claims,
    Support: partial(_encode_support, SUPPORT),
    WithdrawSupport: partial(_encode_support, WITHDRAW_SUPPORT),
    ForwardBatch: _encode_forward_batch,
    BatchReply: _encode_batch_reply,
    ForwardRead: _encode_forward_read,
    ReadReply: _encode_read_reply,
    Wait: _encode_wait,
    Published: _encode_published,
    LoadReport: _encode_load_report,
    **dict.fromkeys(_PACKED, _encode_packed),
    Ordered: _encode_ordered,
}
_DECODERS: Final[dict[int, Callable[[Buffer, int, int, int], Message]]] = {
    APPEND_ENTRIES: _decode_append_entries,
    INSTALL_SNAPSHOT: _decode_install_snapshot,
    LEADER_CLAIMS: _decode_leader_claims,
    SUPPORT: partial(_decode_support, Support),
    WITHDRAW_SUPPORT: partial(_decode_support, WithdrawSupport),
    FORWARD_BATCH: _decode_forward_batch,
    BATCH_REPLY: _decode_batch_reply,
    FORWARD_READ: _decode_forward_read,
    READ_REPLY: _decode_read_reply,
    WAIT: _decode_wait,
    PUBLISHED: _decode_published,
    LOAD_REPORT: _decode_load_report,
    **{kind: partial(_decode_packed, msgspec.msgpack.Decoder(each).decode) for each, kind in _PACKED.items()},
}
