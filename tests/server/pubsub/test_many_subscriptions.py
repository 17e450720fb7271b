"""Commands with many channels are executed in slices, between which the node serves its other clients."""

from __future__ import annotations

from itertools import pairwise

import pytest

from redraft.base.limits import TICK_MS
from redraft.server.pubsub import peer_subscriptions
from redraft.server.sessions import subscriptions
from tests.support.server.harness import request

SLICE = 10
NAMES = [f"name:{number}" for number in range(45)]


@pytest.fixture(autouse=True)
def _small_slices(monkeypatch):
    monkeypatch.setattr(subscriptions, "SLICE_NAMES", SLICE)


def subscribed_by_tick(served, ticks=5):
    counts = []
    for _ in range(ticks):
        served.cycle()
        counts.append(sum(map(len, served.fronts[1].channels.subscribers.values())))
        served.run(TICK_MS)
    return counts


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["", "p", "s"])
@pytest.mark.parametrize("ending", ["named", "all", "disconnect"])
def test_a_tick_changes_one_slice_of_subscriptions(served, kind, ending):
    client, other = served.client(1, proto=3), served.client(2)
    publish = "SPUBLISH" if kind == "s" else "PUBLISH"
    client.send(request(f"{kind}subscribe", *NAMES, NAMES[0]) + request("PING"))
    assert subscribed_by_tick(served) == [10, 20, 30, 40, 45]
    confirmed = [[f"{kind}subscribe", name, min(at, 45)] for at, name in enumerate([*NAMES, NAMES[0]], 1)]
    assert client.messages() == [*confirmed, "PONG"]
    assert other.call(publish, NAMES[-1], "text") == 1
    assert client.next()[-1] == "text"
    if ending == "disconnect":
        client.sock.close()
    else:
        client.post(f"{kind}unsubscribe", *(NAMES if ending == "named" else ()))
    assert subscribed_by_tick(served) == [35, 25, 15, 5, 0]
    if ending != "disconnect":
        assert [count for *_, count in client.messages()] == list(reversed(range(45)))
    assert other.call(publish, NAMES[-1], "text") == 0
    assert served.fronts[1].memory.buffered_bytes == 0


def test_a_right_that_is_revoked_between_slices_ends_the_connection(served):
    admin, client = served.client(1), served.client(1)
    admin.call("ACL", "SETUSER", "reader", "on", "nopass", "+@all", "&*")
    client.call("AUTH", "reader", "")
    client.post("SUBSCRIBE", *NAMES * 5, "secret", *NAMES)
    admin.call("ACL", "SETUSER", "reader", "resetchannels", "&name:*")
    assert not client.closed
    assert subscribed_by_tick(served, 30)[-1] == 0
    assert client.closed
    assert b"secret" not in client.read()


@pytest.mark.parametrize("cause", ["reset", "new link"])
def test_a_peer_learns_of_many_changes_at_a_message_for_each_tick(served, monkeypatch, cause):
    client, other = served.client(1), served.client(2)
    client.post("SUBSCRIBE", *NAMES)
    served.run(200)
    monkeypatch.setattr(peer_subscriptions, "UPDATE_BYTES_MAX", 100)
    if cause == "reset":
        client.post("RESET")
    else:
        served.cluster.disconnect(1, 2)
        served.run(200)
        served.cluster.connect(1, 2)
    known = [45 if cause == "reset" else 0]
    for _ in range(60):
        known.append(len(other.call("PUBSUB", "CHANNELS")))
        served.run(TICK_MS)
    assert known[-1] == 45 - known[0]
    assert max(abs(after - before) for before, after in pairwise(known)) == 5
