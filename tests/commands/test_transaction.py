"""EXEC and WATCH as one group executes them."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

import pytest

from redraft.accel.scan import key_slot
from redraft.base.resp import encode_request, error
from redraft.commands import semantics, transaction
from redraft.commands.context import Context
from redraft.commands.errors import TRANSACTION_REPLIES_TOO_LARGE
from redraft.commands.reply import array, bulk
from redraft.commands.strings.uploads import UPLOAD_MS, upload_name
from redraft.commands.table.all_commands import COMMAND_IDS
from redraft.replica.state import execute
from redraft.replica.state.execute import execute_batch
from redraft.storage.engine.hash_engine import HashEngine
from redraft.storage.keyspace import slot_deletion
from redraft.storage.keyspace.expiry import expire_due
from redraft.storage.keyspace.keyspace import ExpiredKeyError
from redraft.topology.slots import SLOTS
from tests.rules import checks, storage_rules, transaction_rules
from tests.support.commands.executors import CheckedKeyspace, check_counts, set_native_limits
from tests.support.storage.python_engines import PythonHashEngine

NOW_MS = 1_700_000_000_000


class Group:
    """A keyspace to which entries are applied, one per call."""

    def __init__(self, *, fast: bool) -> None:
        engine = HashEngine() if fast else PythonHashEngine()
        self.ctx = Context(CheckedKeyspace(engine, range(SLOTS)))  # type: ignore[arg-type]
        self.now_ms = NOW_MS

    def apply(self, *lines: str, deny_oom: bool = False, version: int = semantics.NEWEST) -> list[bytes]:
        """Execute requests as one entry."""
        return self.apply_words([line.encode().split() for line in lines], deny_oom=deny_oom, version=version)

    def apply_words(
        self,
        requests: Sequence[Sequence[bytes]],
        *,
        deny_oom: bool = False,
        version: int = semantics.NEWEST,
    ) -> list[bytes]:
        self.ctx.keyspace.index += 1
        self.ctx.begin(now_ms=self.now_ms, write=True, seed=7, deny_oom=deny_oom, version=version)
        replies = execute_batch(self.ctx, b"".join(map(encode_request, requests)), [(len(requests), 2)])
        check_counts(self.ctx.keyspace)
        return replies

    def read(self, *words: bytes) -> bytes:
        """Execute a read."""
        self.ctx.begin(now_ms=self.now_ms, write=False)
        return execute_batch(self.ctx, encode_request(words), [(1, 2)])[0]

    def watch(self, *keys: bytes) -> list[tuple[bytes, int]]:
        """Watch keys; return their indexes."""
        index = int(self.read(b"WATCH", *keys)[1:])
        return [(key, index) for key in keys]


@pytest.fixture(params=[True, False], ids=["fast", "handlers"])
def group(request: pytest.FixtureRequest) -> Group:
    """A group, with and without the executor's fast branches."""
    return Group(fast=request.param)


def exec_of(*lines: str, watched: Sequence[tuple[bytes, int]] = (), proto: int = 2) -> list[bytes]:
    """Return an EXEC with one segment."""
    requests = b"".join(encode_request(line.encode().split()) for line in lines)
    return transaction.encode_exec([(len(lines), proto, requests)], watched)


def test_exec_runs_in_order_within_its_entry(group: Group) -> None:
    """It sees the changes of earlier requests in its batch, and later ones see its changes."""
    requests = [[b"SET", b"a", b"1"], exec_of("INCR a", "GET a", "SET b x"), [b"INCR", b"a"], [b"GET", b"b"]]
    assert group.apply_words(requests) == [
        b"+OK\r\n",
        b"*3\r\n:2\r\n$1\r\n2\r\n+OK\r\n",
        b":3\r\n",
        b"$1\r\nx\r\n",
    ]


def test_exec_of_several_segments_keeps_their_protocols(group: Group) -> None:
    """Each segment has one bulk string; requests after EXEC use their own protocol."""
    segments = [
        (1, 2, encode_request([b"GET", b"a"])),
        (0, 3, b""),
        (2, 3, encode_request([b"GET", b"a"]) * 2),
    ]
    replies = group.apply_words([transaction.encode_exec(segments, ()), [b"GET", b"a"]])
    assert replies == [b"*3\r\n$5\r\n$-1\r\n\r\n$0\r\n\r\n$6\r\n_\r\n_\r\n\r\n", b"$-1\r\n"]


@checks(transaction_rules.ONLY_FAILED_COMMAND_UNDONE)
def test_exec_undoes_failed_commands_only(group: Group, monkeypatch: pytest.MonkeyPatch) -> None:
    """Even if a command fails because of a bug."""
    lines = ["SET a 1", "INCRBY a x", "MSETNX a 1 b 2", "HSET a f v", "APPEND a 2", "SET b 1 EX 0", "GET a"]
    reply = group.apply_words([exec_of(*lines)])[0]
    assert reply.startswith(b"*7\r\n+OK\r\n-ERR value is not an integer")
    assert reply.endswith(b"$2\r\n12\r\n")
    assert group.read(b"EXISTS", b"b") == b":0\r\n"

    def broken(ctx: Context, args: list[bytes]) -> bytes:
        ctx.keyspace.put(key_slot(args[1]), args[1], b":9\r\n")
        raise RuntimeError("a bug")

    number = COMMAND_IDS[b"pfmerge"]  # has no version in C
    monkeypatch.setitem(execute._PLAIN, number, replace(execute._PLAIN[number], handler=broken))
    reply = group.apply_words([exec_of("SET b 5", "PFMERGE b", "INCR b")])[0]
    assert reply == b"*3\r\n+OK\r\n-ERR internal error\r\n:6\r\n"
    assert len(group.ctx.bugs) == 1


@checks(transaction_rules.WATCH_MISSES_NO_CHANGE)
def test_watch_detects_changes_by_later_entries_only(group: Group) -> None:
    """Also changes earlier in the entry of the EXEC; by an EXEC, by fast branches and by handlers."""
    group.apply("SET a 1")
    for change in ("SET a 1", "INCR a", "DEL a", "APPEND a 1", "MSET z 1 a 2", "FLUSHALL"):
        watched = group.watch(b"a")
        unchanged = group.apply_words([exec_of("STRLEN a", watched=watched)])
        assert unchanged[0].startswith(b"*1\r\n:")
        requests = [change.encode().split(), exec_of("SET a 9", watched=watched)]
        assert group.apply_words(requests)[1] == b"*-1\r\n", change
        assert group.apply_words([exec_of("SET a 9", watched=watched)]) == [b"*-1\r\n"]
        group.apply("SET a 1")


def test_watch_ignores_commands_without_effect(group: Group) -> None:
    """Reads, failed writes, and writes that change nothing."""
    group.apply("SET a x", "SET n 1", "RPUSH {a}list 1 2 3", "ZADD {a}zset 1 x 2 y")
    watched = group.watch(b"a", b"none")
    lines = [
        "LTRIM {a}list 0 -1",
        "LREM {a}list 0 x",
        "ZREMRANGEBYSCORE {a}zset 5 6",
        "GET a",
        "INCR a",
        "SETNX a 1",
        "DEL none",
        "MSETNX a 1 none 2",
        "PERSIST a",
        "EXPIRE none 1",
        "TTL a",
    ]
    group.apply(*lines)
    group.apply_words([exec_of(*lines)])
    group.apply("INCR n", "FLUSHALL x")
    assert group.apply_words([exec_of(watched=watched)]) == [b"*0\r\n"]


@pytest.mark.parametrize(
    "line",
    ["SET {t}b 1", "INCR {t}b", "DEL {t}h", "HSET {t}h f 2", "RENAME {t}h {t}b", "COPY {t}a {t}b"],
)
def test_watch_is_by_key(group: Group, line: str) -> None:
    """Changes of other keys in the same slot don't count."""
    group.apply("SET {t}c 1", "HSET {t}h f 1")
    watched = group.watch(b"{t}a", b"{t}c")
    group.apply(line)
    assert group.apply_words([exec_of(watched=watched)]) == [b"*0\r\n"]


def test_watch_is_by_slot_before_all_nodes_know_better(group: Group) -> None:
    """What has changed before the first entry of the newer semantics is known by slot only."""
    group.apply("SET {t}a 1", version=1)
    since_1 = group.watch(b"{t}a")
    group.apply("SET {t}b 1", version=1)
    assert group.apply_words([exec_of(watched=since_1)], version=1) == [b"*-1\r\n"]
    since_2 = group.watch(b"{t}a")
    group.apply("SET {t}c 1", version=semantics.RELEASE_0_2)
    assert group.apply_words([exec_of(watched=since_1)]) == [b"*-1\r\n"]
    assert group.apply_words([exec_of(watched=since_2)]) == [b"*-1\r\n"]
    since_6 = group.watch(b"{t}a")
    group.apply("SET {t}b 1")
    assert group.apply_words([exec_of(watched=since_6)]) == [b"*0\r\n"]


@pytest.mark.parametrize("most", [1000, 0])
def test_watch_detects_flushall(group: Group, monkeypatch: pytest.MonkeyPatch, most: int) -> None:
    """As a change of the keys that it deletes; if these are many, as one of all keys in their slots."""
    monkeypatch.setattr(slot_deletion, "NAMED_KEYS_MAX", most)
    group.apply("SET {t}a 1", "SET {t}b 1", "DEL {t}b")
    deleted, missing = group.watch(b"{t}a"), group.watch(b"{t}b")
    group.apply("FLUSHALL")
    assert group.apply_words([exec_of(watched=deleted)]) == [b"*-1\r\n"]
    assert group.apply_words([exec_of(watched=missing)]) == [b"*0\r\n" if most else b"*-1\r\n"]


@checks(transaction_rules.WATCH_MISSES_NO_CHANGE)
def test_watch_in_a_collection(group: Group) -> None:
    """A changed member changes its key, even if the number of members stays the same."""
    group.apply("HSET h f 1")
    for line in ("HSET h f 2", "HINCRBY h f 1", "HSET h g 1", "HDEL h g", "HDEL h f"):
        watched = group.watch(b"h")
        assert group.apply_words([exec_of("HGET h f", watched=watched)]) != [b"*-1\r\n"]
        group.apply(line)
        assert group.apply_words([exec_of(watched=watched)]) == [b"*-1\r\n"], line


@pytest.mark.slow
@pytest.mark.parametrize(
    ("line", "count"),
    [
        ("SET a 2", 1),
        ("INCR a", 1),
        ("DEL a a b", 2),
        ("MSET c 1 a 1 a 2 b 1", 2),
        ("RENAME c a", 1),
        ("WATCH a c", 1),
        ("KEYS *", 2),
        ("EXPIRE c -1", 0),
        ("SUNIONSTORE d a c", 0),  # it fails, and is undone
    ],
)
@pytest.mark.parametrize("version", [semantics.RELEASE_0_2, semantics.RELEASE_0_3])
def test_keys_that_entries_find_expired_are_counted(
    group: Group, line: str, count: int, version: int
) -> None:
    """Older releases do not count them, and the count is in the digest."""
    group.apply("SET a 1 PX 100", "SET b 1 PX 100", "SET c 1 PX 101", version=version)
    group.now_ms += 100
    group.apply(line, version=version)
    assert group.ctx.keyspace.expired_keys == (count if version >= semantics.RELEASE_0_3 else 0)


@checks(transaction_rules.WATCH_MISSES_NO_CHANGE)
def test_watch_detects_expired_keys(group: Group) -> None:
    """A watched key that has expired counts as changed, in entries and in reads."""
    for write in (True, False):
        group.apply("SET a 1 PX 100")
        watched = group.watch(b"a")
        assert group.apply_words([exec_of(watched=watched)]) == [b"*0\r\n"]
        group.now_ms += 100
        words = exec_of(watched=watched)
        if not write:
            with pytest.raises(ExpiredKeyError):
                group.read(*words)
            with pytest.raises(ExpiredKeyError):
                group.watch(b"a")
            group.ctx.keyspace.index += 1
            assert expire_due(group.ctx.keyspace, group.now_ms, 10) == 1
            assert group.read(*words) == b"*-1\r\n"
        assert group.apply_words([words]) == [b"*-1\r\n"]
        assert group.ctx.keyspace.key_count == 0
        assert group.apply_words([exec_of(watched=group.watch(b"a"))]) == [b"*0\r\n"]


def test_exec_over_the_memory_limit_is_refused_completely(group: Group) -> None:
    """One command that may need memory is enough to refuse all."""
    group.apply("SET a 1")
    replies = group.apply_words(
        [exec_of("DEL a", "SET b 1"), exec_of("GET a", "DEL a"), exec_of("GET a")], deny_oom=True
    )
    assert replies[0] == (
        b"-EXECABORT Transaction discarded because of: "
        b"OOM command not allowed when used memory > 'maxmemory'.\r\n"
    )
    assert replies[1:] == [b"*2\r\n$1\r\n1\r\n:1\r\n", b"*1\r\n$-1\r\n"]


def test_exec_uses_the_entrys_random_numbers(group: Group) -> None:
    """Commands inside and outside of EXEC share one sequence, so replicas agree."""
    group.apply(*(f"SET k{number} 1" for number in range(50)))
    plain = group.apply(*["RANDOMKEY"] * 6)
    mixed = group.apply_words([[b"RANDOMKEY"], exec_of(*["RANDOMKEY"] * 4), [b"RANDOMKEY"]])
    assert b"".join(mixed) == plain[0] + b"*4\r\n" + b"".join(plain[1:5]) + plain[5]


@checks(storage_rules.UNORDERED_RESULTS_NOT_LOGGED)
def test_exec_with_keys_does_not_depend_on_engine_order() -> None:
    """KEYS and RANDOMKEY give the same reply on replicas that created the keys in another order."""
    names = [f"{{t}}{number}" for number in range(30)]
    one, other = Group(fast=True), Group(fast=True)
    one.apply(*(f"SET {name} 1" for name in names))
    other.apply(*(f"SET {name} 1" for name in reversed(names)))
    words = exec_of("KEYS *", "RANDOMKEY", "RANDOMKEY", "SET a 1", "SCAN 0", "KEYS *")
    assert one.apply_words([words]) == other.apply_words([words])


def test_exec_has_a_limit_of_replies(group: Group, monkeypatch: pytest.MonkeyPatch) -> None:
    """Beyond it, reads get an error: the reply can't be sent in parts.  Writes are executed all the same."""
    monkeypatch.setattr(transaction, "TRANSACTION_REPLIES_BYTES_MAX", 1500)
    set_native_limits(monkeypatch, large_reply_bytes=1500)
    group.apply_words([[b"SET", b"a", b"x" * 1000]])
    lines = ["GET a", "INCR n", "GET a", "INCR n", "GET a", "SET b 1", "GET n"]
    (reply,) = group.apply_words([exec_of(*lines)])
    refused = error(TRANSACTION_REPLIES_TOO_LARGE)
    value = b"$1000\r\n%b\r\n" % (b"x" * 1000)
    assert reply == b"*7\r\n" + b"".join([value, b":1\r\n", value, b":2\r\n", refused, b"+OK\r\n", refused])
    assert group.read(b"GET", b"n") == b"$1\r\n2\r\n"
    assert group.read(*exec_of("GET a", "GET a", "GET a")) == b"*3\r\n" + value * 2 + refused


@pytest.mark.slow
def test_upload_is_no_change_for_watch_and_no_random_key(group: Group) -> None:
    """A part of a long value is stored in the slot of a watched key, but no command can see it."""
    group.apply("SET k 1")
    watched = group.watch(b"k")
    for number in range(20):
        name = upload_name(1, 1, number)
        upload = [b"REDRAFT", b"UPLOAD", b"%d" % key_slot(b"k"), name, b"0", b"part"]
        assert group.apply_words([upload]) == [b"+OK\r\n"]
    assert {group.read(b"RANDOMKEY") for _ in range(50)} == {b"$1\r\nk\r\n"}
    assert set(group.apply(*["RANDOMKEY"] * 50)) == {b"$1\r\nk\r\n"}
    assert group.apply_words([exec_of("INCR k", watched=watched)]) == [b"*1\r\n:2\r\n"]
    group.apply("DEL k")
    assert group.read(b"RANDOMKEY") == b"$-1\r\n"


def test_a_client_may_have_a_key_with_the_name_of_an_upload(group: Group) -> None:
    name, other = upload_name(1, 1, 1), upload_name(1, 1, 2)
    uploads = [[b"REDRAFT", b"UPLOAD", b"%d" % key_slot(b"k"), each, b"0", b"part"] for each in (name, other)]
    replies = group.apply_words([*uploads, [b"GET", name], [b"SET", name, b"mine"], [b"DEL", other]])
    assert replies[2:] == [b"$-1\r\n", b"+OK\r\n", b":0\r\n"]
    for listed in (group.read(b"KEYS", b"*"), group.read(b"RANDOMKEY"), *group.apply("KEYS *")):
        assert name in listed
        assert other not in listed
    group.apply("SWAPDB 0 1")
    assert group.apply_words([[b"GET", name], [*uploads[0][:4], b"4", b"more"]]) == [b"$-1\r\n", b"+OK\r\n"]


@pytest.mark.parametrize("command", ["SWAPDB 0 1", "FLUSHDB"])
def test_an_upload_does_not_follow_a_key_of_its_name(group: Group, command: str) -> None:
    """The upload's slot comes first, and has keys of two databases."""
    name = next(each for n in range(99) if key_slot(each := upload_name(1, 1, n)) > key_slot(b"k"))
    upload = [b"REDRAFT", b"UPLOAD", b"%d" % key_slot(b"k"), name]
    group.apply("SET {k}other 1", "SWAPDB 0 1", "SET k 1")
    group.apply_words([[*upload, b"0", b"part"], [b"SET", name, b"mine"]])
    assert group.apply(command) == [b"+OK\r\n"]
    assert group.apply_words([[b"GET", name], [*upload, b"4", b"more"]]) == [b"$-1\r\n", b"+OK\r\n"]


def test_upload_that_begins_again_after_its_expiry_frees_its_old_pieces(group: Group) -> None:
    upload = [b"REDRAFT", b"UPLOAD", b"%d" % key_slot(b"k"), upload_name(1, 1, 1), b"0", b"part"]
    for _ in range(2):
        assert group.apply_words([upload]) == [b"+OK\r\n"]
        assert not group.ctx.keyspace.dropped
        group.now_ms += UPLOAD_MS


def test_segments_of_exec_share_the_limit_of_replies(group: Group, monkeypatch: pytest.MonkeyPatch) -> None:
    """Local commands between the reads make no room for more."""
    monkeypatch.setattr(transaction, "TRANSACTION_REPLIES_BYTES_MAX", 1500)
    set_native_limits(monkeypatch, large_reply_bytes=1500)
    group.apply_words([[b"SET", b"a", b"x" * 1000]])
    get, incr = encode_request([b"GET", b"a"]), encode_request([b"INCR", b"n"])
    words = transaction.encode_exec([(1, 2, get)] * 3 + [(2, 2, incr + get)], ())
    reply = group.apply_words([words])[0]
    refused = error(TRANSACTION_REPLIES_TOO_LARGE)
    value = b"$1000\r\n%b\r\n" % (b"x" * 1000)
    assert reply == array([bulk(each) for each in (value, value, refused, b":1\r\n" + refused)])


def test_read_that_watches_changes_no_state() -> None:
    """Only some replicas execute a read, and all must find the same keys changed later."""
    groups = [Group(fast=True) for _ in range(2)]
    groups[0].read(*exec_of("GET a", watched=groups[0].watch(b"a")))
    for group in groups:
        group.apply("SET a 1")
    states = [group.ctx.keyspace.recent_writes.dump() for group in groups]
    assert states[0] == states[1]
