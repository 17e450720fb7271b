"""Golden and generated messages between nodes."""

from __future__ import annotations

from hypothesis import strategies as st

from redraft.base.changes import KeyChange
from redraft.node.transport.client_messages import (
    AwaitPublications,
    CatchUp,
    ClientCommand,
    Confirm,
    DigestOf,
    Invalidate,
    Leaving,
    Monitored,
    Monitoring,
    OrderedCatchUp,
    PeerAnswer,
    PeerQuestion,
    Publishing,
    Settled,
    SharedChange,
    SharedChanges,
    Subscribed,
    Unconfirmed,
)
from redraft.node.transport.crash_messages import Decision, SetAside
from redraft.node.transport.frames import Message, encode
from redraft.node.transport.keyspace_messages import (
    EvictRequest,
    Hold,
    KeysChanged,
    KeysUsed,
    Listen,
    ProgressReply,
    ProgressRequest,
    Reserved,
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
    ForwardStatus,
    LoadReport,
    Missed,
    Ordered,
    PeerHosts,
    ProbeReply,
    ProbeRequest,
    Published,
    ReadIndexReply,
    ReadIndexRequest,
    ReadReply,
    RoleEpoch,
    Stamp,
    StillReading,
    TimeBasis,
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
    StoreFileList,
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
    OfferEntries,
    Ping,
    Pong,
    Received,
    ReleaseLease,
    RequestEntries,
    RequestVote,
    RevokeLease,
    Support,
    TimeoutNow,
    VoteReply,
    WithdrawSupport,
)
from redraft.topology.role import ClusterRole

GOLDEN: list[tuple[int, Message, str]] = [
    (1, RequestVote(5, True, 7, 4, False), "26:4 20 00 1:2 5:8 01 7:8 4:8 00"),
    (1, VoteReply(5, False, True), "10:4 21 00 1:2 5:8 00 01"),
    (
        2,
        AppendEntries(3, 10, 2, 9, (Entry(2, 11, 0, b""), Entry(3, 12, 1, b"ab"))),
        "64:4 22 00 2:2 3:8 10:8 2:8 9:8 2:4 2:8 00 0:4 3:8 01 2:4 6162",
    ),
    (2, AppendReply(3, False, 10, 8, 1), "33:4 23 00 2:2 3:8 00 10:8 8:8 1:8"),
    (2, TimeoutNow(3), "8:4 24 00 2:2 3:8"),
    (2, InstallSnapshot(3, 40, 2, 9, 7, b"ab"), "42:4 25 00 2:2 3:8 40:8 2:8 9:8 7:8 6162"),
    (2, InstallSnapshotReply(3, 40, 2, 9, True), "33:4 26 00 2:2 3:8 40:8 2:8 9:8 01"),
    (2, Received(3, 40), "16:4 27 00 2:2 3:8 40:8"),
    (2, LeaseRequest(3, 2.0), "11:4 28 00 2:2 92 03 cb4000000000000000"),
    (2, LeaseGrant(3, 2.0, 4.0, 5, 6), "22:4 29 00 2:2 95 03 cb4000000000000000 cb4010000000000000 05 06"),
    (2, RevokeLease(3), "2:4 2a 00 2:2 91 03"),
    (2, ReleaseLease(3), "2:4 2b 00 2:2 91 03"),
    (
        2,
        OfferEntries(3, 9, 4, 2, (Entry(3, 5, 1, b"x"),)),
        "34:4 2c 00 2:2 95 03 09 04 02 91 84 a47465726d 03 a5696e646578 05 a46b696e64 01 a464617461 c40178",
    ),
    (2, RequestEntries(3, 4, 2), "4:4 2d 00 2:2 93 03 04 02"),
    (0, Ping(1, 2, 3, 1), "28:4 30 00 0:2 1:8 2:8 3:8 1:4"),
    (0, Pong(1, 2, 3, 2), "28:4 31 00 0:2 1:8 2:8 3:8 2:4"),
    (0, LeaderClaims(6, True, ((1, 5),)), "23:4 32 00 0:2 6:8 01 1:4 1:2 5:8"),
    (0, Support(((1, 5),)), "14:4 33 00 0:2 1:4 1:2 5:8"),
    (0, WithdrawSupport(()), "4:4 34 00 0:2 0:4"),
    (9, ForwardBatch(b"part"), "4:4 40 00 9:2 70617274"),
    (
        9,
        BatchReply(2, 3, ForwardStatus.DONE, [b"+a\r\n", b":1\r\n"]),
        "37:4 41 00 9:2 2:8 3:8 00 2:4 4:4 4:4 2b610d0a 3a310d0a",
    ),
    (
        9,
        BatchReply(2, 3, ForwardStatus.DONE, [b"+a\r\n", b"+a\r\n"]),
        "25:4 41 01 9:2 2:8 3:8 00 2:4 2b610d0a",
    ),
    (9, BatchReply(2, 3, ForwardStatus.NOT_LEADER, []), "21:4 41 00 9:2 2:8 3:8 01 0:4"),
    (9, ForwardRead(4, 1, 5, b"get"), "19:4 42 00 9:2 4:8 1:4 5:4 676574"),
    (9, ReadReply(4, ForwardStatus.DONE, [b"_\r\n"]), "20:4 43 00 9:2 4:8 00 1:4 3:4 5f0d0a"),
    (9, ReadIndexRequest(4), "8:4 44 00 9:2 4:8"),
    (9, ReadIndexReply(4, True, 7, 8), "25:4 45 00 9:2 4:8 01 7:8 8:8"),
    (9, ExpireRequest(8), "8:4 46 00 9:2 8:8"),
    (0, Published(True, b"ab", b"c"), "8:4 47 00 0:2 01 2:4 6162 63"),
    (65535, LoadReport(b"load"), "4:4 48 00 65535:2 6c6f6164"),
    (9, Wait(4, 70, b"blpop"), "21:4 49 00 9:2 4:8 70:8 626c706f70"),
    (9, Wake(4), "8:4 4a 00 9:2 4:8"),
    (65535, Listen(True, 9, 2), "4:4 50 00 65535:2 93 c3 09 02"),
    (
        65535,
        KeysChanged(1, 2, 3, False, [KeyChange(3, [b"k"], [(b"e", b"k")], (4, 5, 6, 7))], 8),
        "26:4 51 00 65535:2 96 01 02 03 c2 91 94 03 91 c4 01 6b 91 92 c4 01 65 c4 01 6b 94 04 05 06 07 08",
    ),
    (65535, KeysUsed(b"u"), "4:4 52 00 65535:2 91 c4 01 75"),
    (1, EvictRequest(9), "2:4 53 00 1:2 91 09"),
    (65535, Hold(1, [b"k"]), "8:4 54 00 65535:2 93 01 91 c4 01 6b c4 00"),
    (1, Waiting([5, 6]), "4:4 5b 00 1:2 91 92 05 06"),
    (65535, WaitedSlots([5], [b"<"]), "7:4 57 00 65535:2 92 91 05 91 c4 01 3c"),
    (1, Reserved(5, b"k", True), "6:4 58 00 1:2 93 05 c4 01 6b c3"),
    (
        65535,
        PeerQuestion(7, Subscribed([(1, b"c", 2)], False)),
        "12:4 59 00 65535:2 9207 9301 91 9301c4016302 c2",
    ),
    (65535, PeerQuestion(7, ClientCommand([b"c"])), "8:4 59 00 65535:2 92 07 92 02 91 c4 01 63"),
    (65535, PeerQuestion(7, Monitoring()), "4:4 59 00 65535:2 92 07 91 0e"),
    (65535, PeerQuestion(7, DigestOf(1, 2)), "7:4 59 00 65535:2 92 07 94 13 01 02 c2"),
    (65535, PeerQuestion(7, Monitored(b"c")), "7:4 59 00 65535:2 92 07 92 0f c4 01 63"),
    (
        65535,
        PeerQuestion(7, SharedChanges([SharedChange("n", "v", (1, 2), {3: "w"})])),
        "17:4 59 00 65535:2 9207 920d 91 94 a16e a176 920102 8103a177",
    ),
    (65535, PeerQuestion(7, Invalidate(5, [None])), "7:4 59 00 65535:2 92 07 93 03 05 91 c0"),
    (
        65535,
        PeerQuestion(0, CatchUp([(2.0, False, b"c", b"m")])),
        "22:4 59 00 65535:2 9200 9204 91 94 cb4000000000000000 c2 c40163 c4016d",
    ),
    (65535, PeerQuestion(7, Confirm()), "4:4 59 00 65535:2 92 07 91 0b"),
    (
        65535,
        PeerQuestion(0, Unconfirmed(1, 2, 3, 4, [(False, b"c")], True)),
        "15:4 59 00 65535:2 92 00 97 0c 01 02 03 04 91 92 c2 c40163 c3",
    ),
    (65535, PeerQuestion(7, Settled(2, 3, None)), "7:4 59 00 65535:2 92 07 94 0a 02 03 c0"),
    (65535, PeerQuestion(0, Publishing(2)), "6:4 59 00 65535:2 92 00 93 09 02 c2"),
    (65535, PeerQuestion(7, Leaving()), "4:4 59 00 65535:2 92 07 91 08"),
    (65535, PeerAnswer(7, 1), "3:4 5a 00 65535:2 92 07 01"),
    (65535, ProgressRequest(), "1:4 55 00 65535:2 90"),
    (
        65535,
        ProgressReply({1: 2}, 3, 4, {5: 6}, is_staying=True, port_shift=7),
        "12:4 56 00 65535:2 97 81 01 02 03 04 81 05 06 c3 c2 07",
    ),
    (
        7,
        SetAside(9, 0, 1, False, "A", 0, True, [2], []),
        "12:4 72 00 7:2 99 09 00 01 c2 a1 41 00 c3 91 02 90",
    ),
    (7, Decision(9, 0, (1,)), "5:4 73 00 7:2 93 09 00 91 01"),
    (65535, ClusterRole(epoch=2), "8:4 74 00 65535:2 81 a5 65 70 6f 63 68 02"),
    (65535, RoleEpoch(2), "2:4 75 00 65535:2 91 02"),
    (65535, Missed([2, 3]), "4:4 70 00 65535:2 91 92 02 03"),
    (65535, ProbeRequest([2]), "4:4 76 00 65535:2 92 91 02 c2"),
    (65535, PeerHosts({2: "::1"}), "7:4 7e 00 65535:2 91 81 02 a3 3a 3a 31"),
    (65535, ProbeReply(2, {1: 5}), "5:4 77 00 65535:2 92 02 81 01 05"),
    (65535, BrokenLinks([2]), "3:4 78 00 65535:2 91 91 02"),
    (
        65535,
        TimeReport(2.0, 0.0, True, TimeBasis.KNOWN, 0.0),
        "31:4 6f 00 65535:2 96 cb 40 00 00 00 00 00 00 00 cb 0:8 c3 02 cb 0:8 c0",
    ),
    (9, CancelRead(3), "2:4 68 00 9:2 91 03"),
    (9, DeferRead(3), "2:4 6a 00 9:2 91 03"),
    (9, StillReading(3), "2:4 7c 00 9:2 91 03"),
    (
        65535,
        Ordered(False, b"c", b"m", 7, Stamp((1, 2, 3), [((0, 4, 5), [6])]), 8),
        "23:4 7d 00 65535:2 96 c2 c40163 c4016d 07 92 93010203 91 92 93000405 9106 08",
    ),
    (
        65535,
        PeerQuestion(0, OrderedCatchUp([(2.0, Ordered(False, b"c", b"m", 7, None, 0))])),
        "26:4 59 00 65535:2 9200 9206 91 92 cb4000000000000000 96 c2 c40163 c4016d 07 c0 00",
    ),
    (65535, PeerQuestion(1, AwaitPublications()), "4:4 59 00 65535:2 9201 9107"),
    (9, ExpireUrgently(), "1:4 69 00 9:2 90"),
    (9, WaitingBatch(b"k"), "4:4 7a 00 9:2 91 c4 01 6b"),
    (9, Unlocked([5], 2, {5: 0}), "7:4 7b 00 9:2 93 91 05 02 81 05 00"),
    (9, Delegate(1, 3, 2, b"k"), "7:4 79 00 9:2 94 01 03 02 c4 01 6b"),
    (65535, VitalsRequest(), "1:4 5e 00 65535:2 90"),
    (65535, VitalsReply(b"k"), "4:4 5f 00 65535:2 91 c4 01 6b"),
    (1, SnapshotOffer(1, 2, 3, 4, 5), "7:4 60 00 1:2 96 01 02 03 04 05 c0"),
    (
        1,
        SnapshotOffer(1, 2, 3, 4, 5, StoreFileList("f", 6, [("a", 5)])),
        "15:4 60 00 1:2 96 01 02 03 04 05 93 a1 66 06 91 92 a1 61 05",
    ),
    (1, DelegatedOffer(1, 2, 3, 4, 5), "7:4 66 00 1:2 96 01 02 03 04 05 c0"),
    (1, SnapshotNotice(1, 2, 3, 4, 5), "6:4 63 00 1:2 95 01 02 03 04 05"),
    (1, SnapshotRefusal(4, "w"), "4:4 61 00 1:2 92 04 a1 77"),
    (1, SnapshotFloor(9), "2:4 62 00 1:2 91 09"),
    (65535, AclVersion(4), "8:4 4c 00 65535:2 4:8"),
    (9, CancelWait(4), "8:4 4b 00 9:2 4:8"),
]


def whole(group: int, message: Message) -> bytes:
    """The frame as one bytes object."""
    frame = encode(group, message)
    return frame if isinstance(frame, bytes) else b"".join(frame)


u64 = st.integers(0, 2**64 - 1)
u32 = st.integers(0, 2**32 - 1)
groups = st.integers(0, 2**16 - 1)
pairs = st.lists(st.tuples(groups, u64), max_size=4).map(tuple)
replies = st.one_of(
    st.lists(st.binary(max_size=20), max_size=6), st.builds(lambda n: [b"+OK\r\n"] * n, st.integers(0, 9))
)
outcomes = st.sampled_from(ForwardStatus)


@st.composite
def appends(draw: st.DrawFn) -> AppendEntries:
    prev = draw(st.integers(0, 2**40))
    bodies = draw(st.lists(st.tuples(u64, st.integers(0, 255), st.binary(max_size=50)), max_size=5))
    entries = tuple(Entry(term, prev + at, kind, data) for at, (term, kind, data) in enumerate(bodies, 1))
    return AppendEntries(draw(u64), prev, draw(u64), draw(u64), entries)


messages = st.one_of(
    appends(),
    st.builds(RequestVote, u64, st.booleans(), u64, u64, st.booleans()),
    st.builds(VoteReply, u64, st.booleans(), st.booleans()),
    st.builds(AppendReply, u64, st.booleans(), u64, u64, u64),
    st.builds(TimeoutNow, u64),
    st.builds(Received, u64, u64),
    st.builds(InstallSnapshot, u64, u64, u64, u64, u64, st.binary(max_size=100)),
    st.builds(InstallSnapshotReply, u64, u64, u64, u64, st.booleans()),
    st.builds(Ping, u64, u64, u64, u32),
    st.builds(Pong, u64, u64, u64, u32),
    st.builds(LeaderClaims, u64, st.booleans(), pairs),
    st.builds(Support, pairs),
    st.builds(WithdrawSupport, pairs),
    st.builds(ForwardBatch, st.binary(max_size=100)),
    st.builds(BatchReply, u64, u64, outcomes, replies),
    st.builds(ForwardRead, u64, st.just(1), st.integers(0, 2**32 - 1), st.binary()),
    st.builds(ReadReply, u64, outcomes, replies),
    st.builds(ReadIndexRequest, u64),
    st.builds(ReadIndexReply, u64, st.booleans(), u64, u64),
    st.builds(ExpireRequest, u64),
    st.builds(Published, st.booleans(), st.binary(), st.binary()),
    st.builds(LoadReport, st.binary(max_size=60)),
)
