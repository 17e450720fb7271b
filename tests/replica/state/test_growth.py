"""A write must fit the room on the disks, however little its request says about that."""

from __future__ import annotations

from contextlib import closing
from functools import partial

import pytest

from redraft.base.resp import encode_request
from redraft.commands.command import CommandKind
from redraft.commands.context import Context
from redraft.commands.reply import POSTPONED, REFUSED
from redraft.commands.semantics import FLOOR, NEWEST
from redraft.commands.table.all_commands import COMMANDS
from redraft.node.runtime.disk_room import DiskRoom
from redraft.replica import tight_batches
from redraft.replica.proposals import Proposals
from redraft.replica.replica import Replica
from redraft.replica.request_batch import (
    RequestBatch,
    decode_batches,
    decode_header,
    encode_batch,
    encode_payload,
)
from redraft.storage.keyspace.budget import UNLIMITED
from tests.rules import checks, storage_rules
from tests.support.node.cluster_in_memory import leave_room
from tests.support.node.engines import Mixed
from tests.support.server.served_cluster import ServedCluster, call_lines

MIB = 1 << 20
LARGE = "x" * (MIB // 2)
REMOVING = """blmpop blpop brpop bzmpop bzpopmax bzpopmin del delex delifeq flushall flushdb getdel hdel
hgetdel json.arrpop json.arrtrim json.clear json.del json.forget lmpop lpop ltrim move rpop spop srem
unlink xack xackdel xdel xdelex xgroup|delconsumer xgroup|destroy xtrim zmpop zpopmax zpopmin zrem
zremrangebylex zremrangebyrank zremrangebyscore"""
"""MOVE reaches a group only if it is invalid.  It is RENAMENX otherwise."""


@pytest.fixture
def site(tmp_path):
    """The keys "b" and "f" are in one group, and "c" is in another.  The list "b" has 3 MiB."""
    with ServedCluster(kind=partial(Mixed, path=tmp_path, engines=("btree",))) as site, closing(site.cluster):
        assert site.client().call("RPUSH", "b", *[LARGE] * 6) == 6
        yield site


def leave(site, room, *, is_overdrawn=False):
    for node in site.cluster.nodes.values():
        node.room.is_overdrawn = is_overdrawn
        leave_room(node, room)
    site.run(1000)
    return site.client()


def send(client, lines):
    for line in lines.replace("MANY", " ".join(map(str, range(2000)))).split("; "):
        reply = client.call(*(LARGE * 10 if word == "LONG" else word for word in line.split()))
    return str(reply)


def entries(site):
    return sum(replica.raft.log.last_index for replica in site.cluster.nodes[1].replicas.values())


def logged_bytes(site):
    return sum(replica.raft.log.bytes for replica in site.cluster.nodes[1].replicas.values())


@checks(storage_rules.WRITES_FIT_THE_ROOM)
@pytest.mark.parametrize(
    "lines",
    [
        "RENAME b f",
        "RENAME b c",
        "COPY b f",
        "COPY b c",
        "SORT b ALPHA STORE f",
        "SETRANGE f 3000000 x",
        "BITFIELD f SET u8 24000000 1",
        "MULTI; SETRANGE {f}a 1500000 x; COPY {f}a f; EXEC",
        "MULTI; SET f 1; RENAME b f; EXEC",
        "MULTI; SET c 1; COPY b f; EXEC",
        "EVAL redis.call('RENAME',KEYS[1],KEYS[2]) 2 b f",
        "SET f LONG",
        "MSET f LONG c 1",
        "BF.INSERT f CAPACITY 5000000 ITEMS MANY",
        "MULTI; BF.RESERVE f 0.01 5000000; BF.MADD f MANY; EXEC",
        "MULTI; RENAME b {b}old; COPY {b}old f; EXEC",
        "MULTI; RENAME b {b}old; RENAME {b}old f; EXEC",
        "MULTI; " + "".join(f"SETRANGE {{f}}{each} 500000 x; " for each in range(9)) + "SET f 1; EXEC",
    ],
)
def test_write_that_does_not_fit_is_refused_whole_until_there_is_room(site, lines):
    client = leave(site, 5 * MIB)
    assert "MISCONF" in send(client, lines)
    assert (client.call("LLEN", "b"), client.call("EXISTS", "f", "c")) == (6, 0)
    assert "MISCONF" not in send(leave(site, 50 * MIB), lines)
    assert client.call("EXISTS", "f", "c")


@pytest.mark.parametrize("add", [["SADD", "{b}s"], ["ZADD", "{b}s", "1"], ["HSET", "{b}s", "field"]])
def test_members_that_a_script_moves_must_fit(site, add):
    client, script = site.client(), "redis.call('RENAME',KEYS[1],KEYS[2])"
    for number in range(6):
        client.call(*(word.replace("field", str(number)) for word in add), f"{number}{LARGE}")
    assert "MISCONF" in str(leave(site, 5 * MIB).call("EVAL", script, 2, "{b}s", "f"))
    assert (client.call("EXISTS", "{b}s"), client.call("EXISTS", "f")) == (1, 0)


def test_copies_add_up_before_the_disks_have_reported_them(site):
    client = leave(site, 14 * MIB)
    assert [str(client.call("COPY", "b", f"{{f}}{number}"))[:7] for number in range(3)] == [
        "1",
        "1",
        "MISCONF",
    ]
    assert "MISCONF" in send(
        leave(site, 14 * MIB), "MULTI; COPY b {f}a; COPY {f}a {f}b; COPY {f}b {f}c; EXEC"
    )


def test_steady_copies_stop_counting_once_the_disks_have_reported_them(site):
    client = leave(site, 60 * MIB)
    for _ in range(12):
        assert client.call("COPY", "b", "f", "REPLACE") == 1
        leave(site, 60 * MIB)


@pytest.mark.parametrize(
    "lines",
    [
        "SETBIT f 24000000 1; BITFIELD f INCRBY u8 23000000 1",
        "BF.MADD f " + " ".join(map(str, range(500))),
        "MULTI; " + "SETBIT f 24000000 1; " * 9 + "EXEC",
        "MULTI; COPY b f; " + "SINTERSTORE {f}a {f}b; JSON.SET {f}c $ 1; " * 9 + "EXEC",
    ],
    ids=["edit in place", "small filter", "one key grows once", "other keys"],
)
def test_write_is_charged_only_for_what_it_stores(site, lines):
    assert "MISCONF" not in send(leave(site, 10 * MIB), lines)
    assert site.client().call("EXISTS", "f")


@pytest.mark.parametrize("form", ["{}", "MULTI; {}; EXEC", "MULTI; SET c 1; {}; EXEC"])
def test_small_results_of_a_large_source_leave_the_room(site, form):
    assert site.client().call("LPUSH", "b", "a") == 7
    client = leave(site, 5 * MIB)
    for _ in range(5):
        assert "MISCONF" not in send(client, form.format("SORT b ALPHA LIMIT 0 1 STORE f"))
    assert client.call("LRANGE", "f", 0, -1) == ["a"]


def test_path_that_matches_many_places_must_fit(site):
    assert site.client().call("JSON.SET", "f", "$", str([0] * 4000)) == "OK"
    line = f'JSON.SET f $[*] "{"x" * 1000}"'
    assert "MISCONF" in send(leave(site, 5 * MIB), line)
    assert site.client().call("JSON.GET", "f", "$[0]") == "[0]"
    assert send(leave(site, 50 * MIB), line) == "OK"


def test_many_small_rewrites_are_cut_into_entries_unless_they_are_a_transaction(site):
    keys = [f"{{f}}{each}" for each in range(200)]
    for key in keys:
        assert site.client().call("SET", key, "x" * 60_000) == "OK"
    client, lines = leave(site, 5 * MIB), "|".join(f"EXPIRE {key} 99" for key in keys)
    assert "MISCONF" in str(call_lines(client, f"MULTI|{lines}|EXEC")[-1])
    assert client.call("TTL", keys[0]) == -1
    client, before = leave(site, 5 * MIB), entries(site)
    assert call_lines(client, lines) == [1] * len(keys)
    assert entries(site) - before >= 5


@pytest.mark.parametrize("line", ["LREM b 1 middle", "LINSERT b BEFORE middle x"])
def test_list_is_shifted_only_if_it_fits(site, line):
    assert site.client().call("LSET", "b", 3, "middle") == "OK"
    assert "MISCONF" in send(leave(site, 3 * MIB), line)
    assert send(leave(site, 50 * MIB), line) in {"1", "7"}


def test_element_that_does_not_fit_is_not_moved(site):
    assert site.client().call("RPUSH", "{f}long", LARGE * 7) == 1
    replies = call_lines(leave(site, 5 * MIB), "RPOPLPUSH {f}long f|SET {f}short 1")
    assert (str(replies[0])[:7], replies[1]) == ("MISCONF", "OK")
    assert leave(site, 50 * MIB).call("RPOPLPUSH", "{f}long", "f") == LARGE * 7


@pytest.mark.parametrize("other", ["{f}short", "c"], ids=["one group", "two groups"])
def test_short_transaction_that_moves_too_much_is_refused_whole(site, other):
    assert site.client().call("RPUSH", "{f}long", LARGE * 7) == 1
    client = leave(site, 5 * MIB)
    assert "MISCONF" in send(client, f"MULTI; SET {other} 1; RPOPLPUSH {{f}}long f; EXEC")
    assert client.call("EXISTS", other, "f") == 0


def test_writes_that_store_little_beside_large_keys_need_no_room(site):
    assert site.client().call("RPUSH", "f", *[LARGE] * 6) == 6
    assert call_lines(leave(site, MIB), "RPUSH b 1 2 3 4 5 6|RENAMENX b f|COPY b f") == [12, 0, 0]


def test_refusal_extends_beyond_the_cut_of_its_pipeline(site):
    for key in "{f}1", "{f}2":
        assert site.client().call("RPUSH", key, LARGE * 3) == 1
    ctx = Context(site.cluster.nodes[1].replicas[1].applier.keyspace)
    ctx.room_bytes = 1
    data = b"".join(encode_request([b"RPOPLPUSH", key, b"f"]) for key in (b"{f}1", b"{f}2", b"{f}2"))
    batch = RequestBatch(1, 1, 1, 1, False, [(2, 2), (1, 2)], data)
    part = tight_batches.fitting_part(ctx, batch)
    assert part.marks == [(1, 2)]
    assert tight_batches.extended([REFUSED], part, batch) == [REFUSED, REFUSED, POSTPONED]


def test_checkpoint_on_a_tight_disk_waits_until_a_long_reply_is_acknowledged(site, monkeypatch):
    kept, begin = [], Replica.begin_checkpoint
    monkeypatch.setattr(DiskRoom, "reply_bytes_max", MIB)
    client = site.client()
    site.run(1000)
    monkeypatch.setattr(
        Replica,
        "begin_checkpoint",
        lambda it, *more: kept.append(it.keeps_large_replies(MIB)) or begin(it, *more),
    )
    with monkeypatch.context() as silent:
        silent.setattr(Proposals, "owes_acknowledgement", property(lambda _: False, lambda *_: None))
        assert len(client.call("LPOP", "b", 6)) == 6
        for node in site.cluster.nodes.values():
            for group, replica in node.replicas.items():
                if replica.keeps_large_replies(MIB):
                    node.snapshots.checkpoints.request(group)
        site.run(100)
        assert kept == []
    assert client.call("SET", "f", 1) == "OK"
    site.run(1000)
    assert set(kept) == {False}


def test_small_rename_between_groups_stays_out_of_the_log_once_the_reserve_runs_low(site):
    assert site.client().call("SET", "f", "x" * 50_000) == "OK"
    client, before = leave(site, -1, is_overdrawn=True), logged_bytes(site)
    assert "MISCONF" in send(client, "RENAME f c")
    assert logged_bytes(site) - before < 1000
    assert send(leave(site, -1), "RENAME f c") == "OK"


@pytest.mark.parametrize("line", ["RENAME f c", "EXPIRE f 99", "EVAL redis.call('EXPIRE',KEYS[1],99) 1 f"])
@pytest.mark.parametrize("sparing", [1, 2, 3])
def test_one_node_that_can_spare_space_admits_no_rewrite_for_the_others(site, line, sparing):
    site.client().call("SET", "f", 1)
    leave(site, -1, is_overdrawn=True)
    node = site.cluster.nodes[sparing]
    node.room.is_overdrawn = False
    leave_room(node, 0)
    site.run(1000)
    assert "MISCONF" in send(site.client(sparing), line)


def test_swapdb_must_fit_too(site):
    assert site.client().call("SET", "f", LARGE * 6) == "OK"
    assert "MISCONF" in send(leave(site, 5 * MIB), "SWAPDB 0 1")
    assert send(leave(site, 50 * MIB), "SWAPDB 0 1") == "OK"


def test_rename_within_a_slot_needs_no_room(site):
    assert leave(site, 0).call("RENAME", "b", "{b}old") == "OK"


@checks(storage_rules.WRITES_FIT_THE_ROOM)
@pytest.mark.parametrize(
    "lines", ["SET f LONG", "MSET f LONG c LONG", "MSET f 1 c 1", "MULTI; SET f 1; EXEC"]
)
def test_denied_write_stays_out_of_the_log(site, lines):
    for node in site.cluster.nodes.values():  # Otherwise a block is refused as its commands are queued.
        node.api.group_denial = lambda _group: False
    client, before = leave(site, 0), logged_bytes(site)
    assert "MISCONF" in send(client, lines)
    assert logged_bytes(site) - before <= (200 if lines == "SET f LONG" else 0), "only an upload is discarded"


@pytest.mark.parametrize(
    "lines",
    [
        "EXPIRE b 99",
        "RENAME b {b}old",
        "MULTI; LPOP b; EXPIRE b 99; EXEC",
        "EVAL redis.call('EXPIRE',KEYS[1],99) 1 b",
    ],
)
def test_only_deletions_may_overdraw_the_reserve(site, lines):
    client = leave(site, -1, is_overdrawn=True)
    assert "MISCONF" in send(client, lines)
    assert client.call("LTRIM", "b", 1, -1) == "OK"
    assert client.call("LLEN", "b") == 5
    assert "MISCONF" not in send(leave(site, -1), lines)


def test_every_write_adds_or_rewrites_unless_it_is_known_to_remove():
    rows = [each for row in COMMANDS for each in row.subcommands or [row]]
    writes = [row for row in rows if row.kind is CommandKind.WRITE]
    assert {row.name for row in writes if not (row.denied_on_oom or row.rewrites)} == set(
        REMOVING.encode().split()
    )


@pytest.mark.parametrize(("version", "room"), [(NEWEST, 7), (FLOOR, UNLIMITED)])
def test_entry_has_the_room_once_all_members_can_read_it(version, room):
    batch = encode_batch(1, 1, 1, 1, False, [], [])
    payload = encode_payload(1, 2, {"hash": (b"a",)}, [batch], version, room_bytes=7)
    header = decode_header(payload)
    assert (header.room_bytes, header.deny_oom) == (room, {"hash": (b"a",)})
    assert len(decode_batches(payload, header)) == 1
