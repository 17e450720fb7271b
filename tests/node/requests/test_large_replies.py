"""Large replies: made in parts, as their clients read them, wherever the reads are executed."""

from __future__ import annotations

import pytest

from redraft.base.long_reply import LongReply, whole
from redraft.base.resp import encode_request
from redraft.commands.reply import POSTPONED
from redraft.commands.transaction import encode_exec
from redraft.node.flush_cycle import NextFlush
from redraft.node.transport.node_messages import ReadReply
from tests.rules import checks, request_rules
from tests.support.node.cluster_in_memory import Cluster
from tests.support.node.large_requests import Memory, Reader, kinds_of_node

LIMIT = 2500
VALUE = b"x" * 1000
REPLY = b"$1000\r\n%b\r\n" % VALUE


@pytest.fixture
def cluster(monkeypatch: pytest.MonkeyPatch) -> Cluster:
    """Five nodes with a group on three of them, and low limits; `a` has a value of 1000 bytes."""
    monkeypatch.setattr("redraft.replica.apply.REPLIES_BYTES_MAX", LIMIT)
    monkeypatch.setattr("redraft.replica.apply.ENTRY_REPLIES_BYTES_MAX", LIMIT)
    monkeypatch.setattr("redraft.node.requests.read_executor.REPLIES_BYTES_MAX", LIMIT)
    monkeypatch.setattr("redraft.node.requests.read_executor.BATCH_REPLIES_BYTES_MAX", LIMIT)
    monkeypatch.setattr("redraft.node.requests.read_executor.REPLIES_BYTES_PER_TURN", 3 * LIMIT)
    monkeypatch.setattr("redraft.node.requests.read_executor.LARGE_REPLY_BYTES", len(VALUE) // 2)
    made = Cluster(size=5)
    made.elect()
    made.call(made.leader(), [b"SET", b"a", VALUE], write=True)
    return made


@pytest.mark.parametrize("kind", ["leader", "follower", "stranger"])
def test_reads_are_answered_in_parts(cluster: Cluster, kind: str) -> None:
    """Each part passes the limit with its last reply only; together they are what was asked for."""
    reader = Reader(cluster, kinds_of_node(cluster)[kind], [[b"GET", b"a"]] * 20)
    reader.submit()
    assert reader.all_replies() == [REPLY] * 20
    assert [len(part) for part in reader.parts] == [3] * 6


@pytest.mark.parametrize("kind", ["leader", "follower", "stranger"])
def test_one_reply_may_be_larger_than_the_limit(cluster: Cluster, kind: str) -> None:
    """At least one command is executed each time."""
    cluster.call(cluster.leader(), [b"SET", b"b", VALUE * 10], write=True)
    reader = Reader(cluster, kinds_of_node(cluster)[kind], [[b"GET", b"b"]] * 3)
    reader.submit()
    assert reader.all_replies() == [b"$10000\r\n%b\r\n" % (VALUE * 10)] * 3


@pytest.mark.parametrize("kind", ["leader", "follower", "stranger"])
def test_reads_behind_large_ones_are_all_answered(cluster: Cluster, kind: str) -> None:
    """Many connections with large replies share batches: more than is made in one turn."""
    node = kinds_of_node(cluster)[kind]
    readers = [Reader(cluster, node, [[b"GET", b"a"], [b"GET", b"none"]] * 4) for _ in range(30)]
    for reader in readers:
        reader.submit()
    for reader in readers:
        assert reader.all_replies() == [REPLY, b"$-1\r\n"] * 4


@pytest.mark.parametrize("kind", ["leader", "follower", "stranger"])
def test_each_part_has_a_read_index_of_its_own(cluster: Cluster, kind: str) -> None:
    """What was written before a part was asked for is in it."""
    reader = Reader(cluster, kinds_of_node(cluster)[kind], [[b"GET", b"a"]] * 6, waits=True)
    reader.submit()
    assert cluster.run(1000, until=lambda: bool(reader.parts))
    cluster.call(cluster.leader(), [b"SET", b"a", b"new"], write=True)
    reader.submit()
    assert reader.all_replies() == [REPLY] * 3 + [b"$3\r\nnew\r\n"] * 3


def test_leader_postpones_reads_of_a_peer_for_which_much_is_queued(cluster: Cluster) -> None:
    """The answer waits in the queue like any other, and then the peer asks again."""
    nodes = kinds_of_node(cluster)
    leader, stranger = nodes["leader"], nodes["stranger"]
    link = cluster.links[leader, stranger]
    link.queued_bytes = 1 << 30
    reader = Reader(cluster, stranger, [[b"GET", b"a"]] * 2)
    reader.submit()

    def postponed() -> bool:
        return any(isinstance(message, ReadReply) for _group, message in link.queue)

    cluster.settle(until=postponed)
    (answer,) = [message for _group, message in link.queue if isinstance(message, ReadReply)]
    assert answer.replies == [POSTPONED] * 2
    link.queued_bytes = 0
    assert reader.all_replies() == [REPLY] * 2


@checks(request_rules.POSTPONED_IN_ORDER)
@pytest.mark.parametrize("kind", ["leader", "follower", "stranger"])
def test_entry_has_a_limit_of_replies(cluster: Cluster, kind: str) -> None:
    """Reads between writes go through the log, where every replica makes and keeps their replies."""
    node = kinds_of_node(cluster)[kind]
    commands = [[b"INCR", b"n"], [b"GET", b"a"], [b"GET", b"a"], [b"INCR", b"n"], [b"GET", b"a"]] * 4
    readers = [Reader(cluster, node, commands, write=True) for _ in range(5)]
    for reader in readers:
        reader.submit()
    counts = []
    for reader in readers:
        replies = reader.all_replies()
        assert len(replies) == 20
        assert replies.count(REPLY) == 12
        counts += [int(reply[1:]) for reply in replies if reply != REPLY]
        assert all(sum(map(len, part)) < LIMIT + len(REPLY) + 100 for part in reader.parts)
    assert sorted(counts) == list(range(1, 41)), "every write is executed once"
    for each in cluster.nodes.values():
        if 1 in each.replicas:
            for session in each.replicas[1].applier.sessions._by_origin.values():
                for replies in session.replies.values():
                    assert sum(map(len, replies)) < LIMIT + len(REPLY) + 1000


def test_replies_of_one_turn_have_a_limit(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    """Also if each connection gets less than may be made for it."""
    node = kinds_of_node(cluster)["leader"]
    readers = [Reader(cluster, node, [[b"GET", b"a"]]) for _ in range(50)]
    turns = []
    flush = cluster.nodes[node].flush

    def counted() -> NextFlush:
        before = sum(reader.replies is not None for reader in readers)
        due = flush()
        turns.append(sum(reader.replies is not None for reader in readers) - before)
        return due

    monkeypatch.setattr(cluster.nodes[node], "flush", counted)
    for reader in readers:
        reader.submit()
    assert [reader.all_replies() for reader in readers] == [[REPLY]] * 50
    assert max(turns) <= (LIMIT + 3 * LIMIT) // len(REPLY) + 2, "each limit is passed by its last reply"


@pytest.mark.parametrize("kind", ["leader", "follower"])
def test_large_reads_wait_while_clients_hold_too_much(cluster: Cluster, kind: str) -> None:
    """Small ones go on, and those of other nodes: they are not in the way, and need none of this memory."""
    nodes = kinds_of_node(cluster)
    clients = cluster.nodes[nodes[kind]].api.clients = Memory()
    readers = [Reader(cluster, nodes[kind], [[b"GET", b"a"]] * 3) for _ in range(4)]
    for reader in readers:
        reader.submit()
    clients.over_memory = True
    cluster.run(200)
    assert not any(reader.replies for reader in readers)
    for node in nodes.values():
        small = Reader(cluster, node, [[b"GET", b"none"]])
        small.submit()
        assert small.all_replies() == [b"$-1\r\n"]
        if node != nodes[kind]:
            others = [Reader(cluster, node, [[b"GET", b"a"]] * 4) for _ in range(3)]
            for other in others:
                other.submit()
            assert [other.all_replies() for other in others] == [[REPLY] * 4] * 3
    clients.over_memory = False
    assert [reader.all_replies() for reader in readers] == [[REPLY] * 3] * 4


@pytest.mark.parametrize("write", [False, True], ids=["reads", "writes"])
@pytest.mark.parametrize("kind", ["leader", "follower", "stranger"])
@pytest.mark.slow
def test_waiting_for_memory_is_no_error(cluster: Cluster, kind: str, write: bool) -> None:
    """However long other clients need to read: the group has a leader all the time."""
    node = kinds_of_node(cluster)[kind]
    clients = cluster.nodes[node].api.clients = Memory()
    clients.over_memory = True
    commands = [[b"GET", b"a"]] * 3 + [[b"INCR", b"n"]] * write
    readers = [Reader(cluster, node, commands, write=write) for _ in range(4)]
    for reader in readers:
        reader.submit()
    cluster.run(3 * cluster.nodes[node].api.config.leader_wait_ms)
    clients.over_memory = False
    for reader in readers:
        assert reader.all_replies()[:3] == [REPLY] * 3


def test_expired_key_makes_no_room_for_large_replies(cluster: Cluster) -> None:
    """The other reads of its batch still wait for memory."""
    node = kinds_of_node(cluster)["leader"]
    cluster.call(node, [b"SET", b"old", b"x", b"PX", b"10"], write=True)
    clients = cluster.nodes[node].api.clients = Memory()
    clients.over_memory = True
    cluster.now += 15
    readers = [Reader(cluster, node, [[b"GET", key]] * 3) for key in (b"old", b"a", b"a", b"a")]
    for reader in readers:
        reader.submit()
    cluster.run(200)
    assert not any(reader.parts or reader.replies for reader in readers[1:])
    clients.over_memory = False
    assert readers[0].all_replies() == [b"$-1\r\n"] * 3
    for reader in readers[1:]:
        assert reader.all_replies() == [REPLY] * 3


@pytest.mark.parametrize("limit", [LIMIT, 250_000])
def test_only_the_last_reply_is_in_pieces(
    cluster: Cluster, limit: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The replies before it are joined when they are sent."""
    monkeypatch.setattr("redraft.node.requests.read_executor.REPLIES_BYTES_MAX", limit)
    monkeypatch.setattr("redraft.node.requests.read_executor.BATCH_REPLIES_BYTES_MAX", limit)

    class Client(Reader):
        takes_long_replies = True

    leader = cluster.leader()
    cluster.call(leader, [b"SETRANGE", b"long", b"100000", b"x"], write=True)
    reader = Client(cluster, leader, [[b"GET", b"long"], [b"GET", b"none"]] * 2 + [[b"GET", b"long"]])
    reader.submit()
    expected = b"$100001\r\n%bx\r\n" % bytes(100_000)
    replies = reader.all_replies()
    assert [whole(reply) for reply in replies] == [expected, b"$-1\r\n", expected, b"$-1\r\n", expected]
    for part in (*reader.parts, reader.replies or []):
        assert all(type(reply) is bytes for reply in part[:-1])
    assert any(type(reply) is LongReply for reply in replies)


def test_small_read_overtakes_large_ones(cluster: Cluster) -> None:
    """Also those that came before it, in the same batch."""
    large = [Reader(cluster, cluster.leader(), [[b"GET", b"a"]]) for _ in range(50)]
    before = []

    class Small(Reader):
        def complete(self, replies: list[bytes]) -> None:
            before.extend(reader for reader in large if reader.replies)
            super().complete(replies)

    small = Small(cluster, cluster.leader(), [[b"GET", b"none"]])
    for reader in (*large, small):
        reader.submit()
    assert small.all_replies() == [b"$-1\r\n"]
    assert len(before) == LIMIT // len(REPLY) + 1


@pytest.mark.parametrize("in_pieces", [True, False])
@pytest.mark.parametrize("kind", ["leader", "stranger"])
def test_entries_and_transactions_do_not_copy_long_strings(
    cluster: Cluster, kind: str, in_pieces: bool
) -> None:
    """The pieces are joined for those who need that: the node's own requests, snapshots and digests."""

    class Client(Reader):
        takes_long_replies = in_pieces

    node, value = kinds_of_node(cluster)[kind], b"$200001\r\n%bx\r\n" % bytes(200_000)
    transaction = encode_exec([(2, 2, encode_request([b"GET", b"long"]) * 2)], ())
    for command, expected in (
        ([b"GETDEL", b"long"], value),
        ([b"GETEX", b"long", b"EX", b"100"], value),
        ([b"GETSET", b"long", b""], value),
        ([b"GETRANGE", b"long", b"70001", b"-2"], b"$129999\r\n%b\r\n" % bytes(129_999)),
        ([b"MGET", b"long", b"long"], b"*2\r\n" + value * 2),
        (transaction, b"*2\r\n" + value * 2),
    ):
        cluster.call(node, [b"SETRANGE", b"long", b"200000", b"x"], write=True)
        client = Client(cluster, node, [command], write=True)
        client.submit()
        cluster.settle()
        (reply,) = client.replies or ()
        assert (type(reply) is LongReply, whole(reply)) == (in_pieces, expected)
        sessions = cluster.nodes[cluster.leader()].replicas[1].applier.sessions.copy_states()
        assert any([expected] in session.replies.values() for session in sessions)


def test_limit_of_mget_in_an_entry_counts_every_byte(cluster: Cluster) -> None:
    """Whether the reply is an error decides if the next commands are executed, so it must never change."""
    cluster.call(cluster.leader(), [b"SETRANGE", b"long", b"%d" % (2**20 - 1), b"x"], write=True)
    reader = Reader(cluster, cluster.leader(), [[b"MGET"] + [b"long"] * 512], write=True)
    reader.submit()
    assert reader.all_replies()[0][:27] == b"-ERR The reply is too large"
