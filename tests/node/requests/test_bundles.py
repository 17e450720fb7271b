"""Bundles of reads at a real node: what concerns one connection does not concern the others."""

from __future__ import annotations

from redraft.base.apply_format import LONG_READ_MEMBERS
from redraft.commands.reply import bulk
from redraft.replica.request import Request
from tests.support.node.cluster_in_memory import Cluster, RecordedRequest

GET = [b"GET", b"a"]


class ReadBundle(Request):
    """One command of each of several connections; it has to be split, as it can't be completed."""

    is_bundle = True

    def __init__(self, *commands: list[bytes]) -> None:
        self.parts = [RecordedRequest(1, [command], write=False) for command in commands]
        self.connections = len(commands)
        super().__init__(1, b"".join(part.data for part in self.parts), len(commands), 2, write=False)

    def split(self) -> list[Request]:
        return list(self.parts)


def middle_reply(write: list[bytes], read: list[bytes]) -> list[bytes] | None:
    """Return the reply to a read between two GETs, which are answered without waiting for it."""
    cluster = Cluster()
    cluster.elect()
    cluster.call(cluster.leader(), [b"SET", b"a", b"1"], write, write=True)
    cluster.now += 10
    bundle = ReadBundle(GET, read, GET)
    first, middle, last = bundle.parts
    cluster.nodes[cluster.leader()].requests.submit(bundle)
    cluster.settle(until=lambda: last.replies is not None)
    assert [first.replies, middle.replies, last.replies] == [[bulk(b"1")], None, [bulk(b"1")]]
    cluster.settle()
    return middle.replies


def test_bundle_is_split_at_an_expired_key() -> None:
    """Only its reader waits for the entry that removes it."""
    assert middle_reply([b"SET", b"b", b"2", b"PX", b"5"], [b"GET", b"b"]) == [b"$-1\r\n"]


def test_bundle_is_split_at_a_long_read() -> None:
    """Only its client waits for the slices."""
    count = 3 * LONG_READ_MEMBERS
    replies = middle_reply([b"RPUSH", b"b", *[b"x"] * count], [b"LRANGE", b"b", b"0", b"-1"])
    assert replies == [b"*%d\r\n" % count + bulk(b"x") * count]
