"""Bloom filters work like any other value on the nodes of a cluster."""

from __future__ import annotations

from redraft.commands.acl.permissions import User
from redraft.commands.acl.rules import apply_rules, describe, new_user
from tests.support.server.key_events import invalidated, tracker
from tests.support.server.served_cluster import ServedCluster


def test_transactions_and_scripts_change_filters_of_several_groups(served: ServedCluster) -> None:
    """In another database; a script writes only the pieces that it has changed."""
    client, other = served.client(1), served.client(2)
    for each in (client, other):
        each.call("SELECT", 5)
    for line in ("MULTI", "BF.RESERVE a 0.01 800000000", "BF.MADD a x y", "BF.ADD b x", "BF.EXISTS a x"):
        client.call(*line.split())
    assert client.call("EXEC") == ["OK", [1, 1], 1, 1]
    script = "return {redis.call('BF.MADD', 'a', 'x', 'z'), redis.call('BF.INSERT', 'c', 'ITEMS', 'z')}"
    assert client.call("EVAL", script, 0) == [[0, 1], [1]]
    assert other.call("RENAME", "a", "b") == "OK"
    assert other.call("BF.MEXISTS", "b", "x", "y", "z", "w") == [1, 1, 1, 0]
    assert (other.call("BF.CARD", "c"), served.client(3).call("BF.CARD", "c")) == (1, 0)


def test_only_a_new_item_is_a_change() -> None:
    """For WATCH, tracking and notifications."""
    with ServedCluster(notify_keyspace_events="Ed") as served:
        writer, watcher, listener = map(served.client, (1, 2, 3))
        cache = tracker(served, 3)
        listener.call("PSUBSCRIBE", "*")
        writer.call("BF.RESERVE", "a", 0.01, 100)
        for is_new in (True, False):
            assert cache.call("BF.EXISTS", "a", "x") is not is_new
            watcher.call("WATCH", "a")
            assert writer.call("BF.ADD", "a", "x") == is_new
            assert [watcher.call(*line.split()) for line in ("MULTI", "BF.CARD a", "EXEC")][-1] == (
                None if is_new else [1]
            )
            served.run(100)
            assert invalidated(cache) == [["a"]] * is_new
        events = [channel.rpartition(":")[2] for _, _, channel, _ in listener.messages()]
        assert events == ["bloom.reserve", "bloom.add"]


def test_filter_counts_against_maxmemory_as_it_fills() -> None:
    with ServedCluster(maxmemory=200_000) as served:
        client = served.client()
        assert client.call("BF.RESERVE", "a", 0.01, 10_000_000) == "OK"
        assert client.call("BF.MADD", "a", *range(50)) == [1] * 50
        served.run(200)
        assert str(client.call("BF.ADD", "a", "x")).startswith("OOM")
        assert client.call("BF.EXISTS", "a", 1) == 1


def test_rules_name_filters_by_their_own_category_and_by_the_usual_ones() -> None:
    """Also as a saved user has them."""
    commands = [line.split() for line in (b"BF.ADD a x", b"BF.EXISTS a x", b"GET a")]
    for rules, allowed in {
        b"~* +@all": [True, True, True],
        b"~* +@bloom": [True, True, False],
        b"~* +@read": [False, True, True],
        b"~* +@write": [True, False, False],
        b"~* +@all -@bloom +bf.exists": [False, True, True],
        b"%R~a +@all": [False, True, True],
    }.items():
        saved = describe(apply_rules(new_user(b"u"), rules.split()))
        user = User(apply_rules(new_user(b"u"), saved.split()[2:]))
        assert [user.check(words, 0) is None for words in commands] == allowed, rules
