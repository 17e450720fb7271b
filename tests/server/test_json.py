"""JSON documents in a cluster: the log, events, tracking, users, migration, restarts and slow disks."""

from __future__ import annotations

import json

import pytest

from redraft.accel.scan import key_slot
from redraft.base.apply_format import JSON_PIECE_BYTES
from redraft.topology.group_changes import SplitGroup
from redraft.topology.slot_migrations import BeginMigration
from tests.support.node.slow_stores import Site, SlowStore
from tests.support.server.eviction import pipeline
from tests.support.server.served_cluster import ServedCluster

CALL = ("EVAL", "return redis.call(unpack(ARGV))", 0)


def large(count: int = 5000) -> dict:
    return {"a": [{"n": n} for n in range(count)], "o": {f"k{n}": n for n in range(400)}, "s": "text " * 2000}


def digests(served: ServedCluster, client) -> set:
    client.call("REDRAFT", "DIGEST")
    served.run(500)
    return {
        tuple(group["digest"] for group in each.node.status()["groups"]) for each in served.fronts.values()
    }


def test_small_edit_takes_little_room_in_the_log() -> None:
    """Also from a script or a transaction over several groups; every replica stores the same."""
    with ServedCluster() as served:
        client, value = served.client(), large()
        assert client.call("JSON.MSET", "a", "$", json.dumps(value), "b", "$", json.dumps(value)) == "OK"
        edit, logs = (
            ("JSON.ARRINSERT", "a", "a", 2500, 1),
            [served.cluster.disks[1].group(n) for n in (1, 2, 3)],
        )
        for commands, bytes_max in (
            ([edit], 700),
            ([["MULTI"], edit, ["JSON.SET", "b", "o.k7", 0], ["EXEC"]], 2000),
            ([(*CALL, *edit)], 2 * JSON_PIECE_BYTES),
            (
                [["MULTI"], (*CALL, *edit), (*CALL, "JSON.SET", "b", "o.k8", 0), ["EXEC"]],
                3 * JSON_PIECE_BYTES,
            ),
            ([["JSON.MSET", "a", "a[9].n", 0, "b", "o.k9", 0]], 2 * JSON_PIECE_BYTES),
        ):
            before = [each.last_index for each in logs]
            pipeline(client, commands)
            served.run(200)
            entries = [
                e
                for log, at in zip(logs, before, strict=True)
                for e in log.slice(at + 1, log.last_index + 1, 1 << 30)
            ]
            assert 0 < sum(len(entry.data) for entry in entries) < bytes_max, commands
        assert client.call("JSON.MGET", "a", "b", "$.a[2503,2504]") == [
            '[1,{"n":2500}]',
            '[{"n":2503},{"n":2504}]',
        ]
        (found,) = digests(served, client)
        assert all(found)


@pytest.mark.parametrize("prefix", [(), CALL], ids=["alone", "in a script"])
def test_changes_have_events_and_reach_watch_and_tracking(prefix: tuple) -> None:
    """In another database, and for a document in pieces, whose record may stay the same."""
    steps = [
        (f"JSON.SET b $ {json.dumps(large(9), separators=(',', ':')).replace(' ', '_')}", "new json.set"),
        ("JSON.SET b o.k1 2", "json.set"),
        ("JSON.SET b o.k1 3 NX", ""),
        ("JSON.NUMINCRBY b $.s 1", ""),
        ("JSON.MSET b o.k1 [] a $ 1", "json.mset"),
        ("JSON.ARRPOP b $.o.k1", ""),
        ("JSON.ARRAPPEND b o.k1 1", "json.arrappend"),
        ("JSON.FORGET b s", "json.del"),
        ("JSON.DEL b", "json.del del"),
    ]
    with ServedCluster(notify_keyspace_events="Kgdn") as served:
        client, listener, watcher = served.client(1), served.client(2), served.client(3, proto=3)
        listener.call("SUBSCRIBE", "__keyspace@2__:b")
        client.call("SELECT", 2)
        pipeline(watcher, [["SELECT", 2], ["CLIENT", "TRACKING", "on"]])
        for line, events in steps:
            pipeline(watcher, [["JSON.TYPE", "b"], ["WATCH", "b"]])
            client.call(*prefix, *line.split())
            served.run(100)
            assert [message[2] for message in listener.messages()] == events.split(), line
            assert watcher.messages() == [["invalidate", ["b"]]] * bool(events), line
            assert pipeline(watcher, [["MULTI"], ["EXEC"]])[-1] == (None if events else []), line


def test_users_and_maxmemory_limit_json_commands() -> None:
    """The path of JSON.MGET is no key."""
    with ServedCluster(size=1, maxmemory=100_000) as served:
        admin, user = served.client(), served.client()
        admin.call("ACL", "SETUSER", "u", "on", "nopass", "~a", "~b", "+@json", "-@write")
        assert admin.call("JSON.SET", "a", "$", json.dumps(large())) == "OK"
        user.call("AUTH", "u", "any")
        assert user.call("JSON.MGET", "a", "b", "o.k1") == ["1", None]
        assert user.call("JSON.DEBUG", "MEMORY", "a") > 100_000
        for line in ("JSON.MGET a c $", "JSON.DEBUG MEMORY c", "JSON.DEL a", "GET a"):
            assert str(user.call(*line.split())).startswith("NOPERM"), line
        served.run(400)
        assert str(admin.call("JSON.ARRAPPEND", "a", "a", 1)).startswith("OOM")
        assert admin.call("JSON.DEL", "a", "o") == 1
        served.run(400)
        assert admin.call("JSON.ARRAPPEND", "a", "a", 1) == 5001


@pytest.mark.slow
@pytest.mark.parametrize("is_split", [False, True], ids=["migration", "split"])
def test_document_moves_while_it_is_edited(is_split: bool) -> None:
    """Afterwards a node restarts."""
    with ServedCluster() as served:
        client, value, slots = served.client(), large(), ((key_slot(b"b"),) * 2,)
        client.call("JSON.SET", "b", "$", json.dumps(value))
        served.cluster.change(1, SplitGroup(1, slots) if is_split else BeginMigration(slots, 1, 2))
        for number in range(60):
            value["a"].insert(70 * number, "x" * 900)
            del value["o"][f"k{number}"]
            edits = [
                ["JSON.ARRINSERT", "b", "a", 70 * number, f'"{"x" * 900}"'],
                ["JSON.DEL", "b", f"o.k{number}"],
            ]
            assert pipeline(client, edits) == [len(value["a"]), 1]
            served.run(40)
        assert served.fronts[1].node.group_of_slot[key_slot(b"b")] == (4 if is_split else 2)
        served.restart(2)
        assert json.loads(served.client(2).call("JSON.GET", "b")) == value
        assert len(digests(served, client)) == 1


def test_no_command_makes_a_node_wait_for_its_disk() -> None:
    """Whose pieces are found level by level; a text of many pieces is read in slices."""
    value = {**large(), "deep": [[[n] * 1100] for n in range(20)]}
    with Site(1) as site, ServedCluster(1) as in_memory:
        client, expected = site.client(), in_memory.client()
        for each in (client, expected):
            each.call("JSON.SET", "b", "$", json.dumps(value))
        for line in (
            "JSON.GET b a[4000].n", "JSON.SET b a[77].n 1", "JSON.ARRINSERT b deep[3][0] 600 1", "JSON.GET b",
            'JSON.STRAPPEND b s "!"', "JSON.MGET b c o.k5", "JSON.DEL b a", "JSON.OBJKEYS b o",
            "JSON.DEL b o",
        ):  # fmt: skip
            site.checkpoint()
            site.node.replicas[1].applier.keyspace.engine.reader.note_wait()
            assert client.call(*line.split()) == expected.call(*line.split()), line
            assert not SlowStore.waits, line
