"""What streams keep for nodes, CLAIM and IDMP: it stays consistent and bounded, and follows the clock."""

from __future__ import annotations

from collections import Counter
from random import Random
from typing import Any

import hiredis
import pytest

from redraft.accel.payload import encode_string
from redraft.base.apply_format import PURGED_IIDS_MAX
from redraft.base.configuration.entry_settings import EntrySettings
from redraft.commands.data_type import PART
from redraft.commands.gates import EXACT_STREAM_PARTS, UNIX_STREAM_TIMES
from redraft.commands.rdb.payload import FOOTER_BYTES, add_footer
from redraft.commands.semantics import NEWEST, RELEASE_0_2, RELEASE_0_3
from redraft.commands.streams import consumer_group, stream_payload
from redraft.commands.streams.stream import Stream
from redraft.commands.streams.stream_id import pack
from tests.support.campaign import seeds
from tests.support.commands.executors import executed, new_context
from tests.support.commands.newer_servers import drawn_requests
from tests.support.commands.oracle import context, execute_one, requests_of
from tests.support.requests.newer_streams import GROUP_FORMS, GROUP_POOLS, TWO_GROUPS

START_MS = 1_000_000


class State:
    """A keyspace with a clock and a version."""

    def __init__(self, *, fast: bool = True, **settings: int) -> None:
        self.ctx = new_context(fast=fast)
        self.ctx.keyspace.settings = EntrySettings(**settings)
        self.now_ms, self.version = START_MS, NEWEST

    def send(self, requests: list[list[bytes]]) -> list[Any]:
        self.ctx.begin(now_ms=self.now_ms, write=True, version=self.version)
        reader = hiredis.Reader()
        reader.feed(b"".join(executed(self.ctx, requests, 3)))
        return [reader.gets() for _ in requests]

    def do(self, script: str) -> Any:
        """Return the last reply."""
        return self.send(requests_of(script))[-1]

    def add(self, count: int) -> None:
        self.do("XADD a * f v|" * count)

    def info(self, *names: str) -> list[Any]:
        found = self.do("XINFO STREAM a")
        return [found[name.encode()] for name in names]

    def members(self) -> Counter[str]:
        """Return the number of members by the first letter of their names."""
        self.ctx.slot = -2
        return Counter(chr(name[0]) for name in Stream.existing(self.ctx, b"a").collection.members.names())


@pytest.mark.parametrize("fast", [True, False])
def test_entries_of_an_older_release_are_trimmed_as_before_and_later_ones_by_nodes(fast: bool) -> None:
    """The older ones are rounded down to a multiple of a node, also after an exact trim."""
    state = State(fast=fast, stream_node_max_entries=10)
    state.version = RELEASE_0_2
    state.add(35)
    assert state.members() == {"e": 35}
    state.version = RELEASE_0_3
    state.add(25)
    assert state.info("radix-tree-keys") == [6]
    trims = ("MAXLEN 57", "MAXLEN ~ 48", "MAXLEN ~ 40", "MAXLEN ~ 35 ACKED", "MAXLEN ~ 20", "MAXLEN 22")
    assert [state.do(f"XTRIM a {trim}") for trim in trims] == [3, 0, 10, 12, 10, 3]
    assert state.do("XTRIM a MAXLEN ~ 15") == 7
    assert state.members() == {"e": 15, "n": 1}


@pytest.mark.parametrize(
    "line",
    ["XADD a ACKED * f v", "XADD a IDMP p 1 * f v", "XTRIM a MAXLEN 0 DELREF", "XREAD STREAMS a +",
     "XREADGROUP GROUP g x CLAIM 0 STREAMS a >", "XNACK a g FAIL IDS 1 1", "XDELEX a IDS 1 1"],
)  # fmt: skip
def test_older_entry_knows_nothing_new(line: str) -> None:
    """Nodes of its release reply with an error."""
    state = State()
    state.version = RELEASE_0_2
    assert isinstance(state.do(f"XADD a 1 f v|XGROUP CREATE a g 0|{line}"), hiredis.ReplyError)


@pytest.mark.parametrize("seed", seeds(5, 200))
def test_nothing_is_left_of_deleted_entries_and_groups(seed: int) -> None:
    """Meanwhile the counts are right, and a copy through DUMP shows the same."""
    state, rng = State(stream_node_max_entries=3), Random(seed)
    state.do(TWO_GROUPS.replace("CLAIM 0", "") if seed % 2 else TWO_GROUPS)
    forms = GROUP_FORMS + " | XADD a IDMPAUTO p<n> * f <n>" * (seed % 3 == 0)
    for words in drawn_requests(seed, 150, forms, **GROUP_POOLS):
        state.now_ms += rng.choice((0, 1, 20_000))
        state.send([words])
    members, groups = state.members(), state.do("XINFO STREAM a FULL COUNT 0")[b"groups"]
    pending, released = (sum(group[name] for group in groups) for name in (b"pel-count", b"nacked-count"))
    assert (members["p"], members["q"]) == (pending, pending - released)
    assert members["t"] <= pending
    assert members["n"] == max(0, state.info("radix-tree-keys")[0] - 1)
    state.send([[b"RESTORE", b"copy", b"0", state.do("DUMP a")]])
    assert state.do("XPENDING copy g - + 999") == state.do("XPENDING a g - + 999")
    ids = " ".join(each[0].decode() for each in state.do("XRANGE a - +"))
    state.do(
        "".join(f"XACK a g {each[0].decode()}|" for each in groups[0][b"pending"]) + "XGROUP DESTROY a h"
    )
    state.do(f"XDEL a 0-1 {ids}|XCFGSET a IDMP-MAXSIZE 7")
    assert state.members().keys() <= {"g", "c", "i"}
    assert (state.members()["i"], state.info("radix-tree-keys")) == (1, [0])


def test_queue_has_each_pending_entry() -> None:
    state = State(stream_node_max_entries=3)
    state.do("XGROUP CREATE a g 0 MKSTREAM|XREADGROUP GROUP g x CLAIM 0 STREAMS a >")
    state.do("XADD a MAXLEN ~ 4 * f v|" * 20 + "XREADGROUP GROUP g x STREAMS a >|XACK a g 1000000-19")
    assert state.members() == {"e": 5, "n": 1, "g": 1, "c": 1, "p": 4, "q": 4, "t": 4}


def test_claim_takes_a_bounded_number_of_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    """For entries that were pending before the first CLAIM, and for deleted ones."""
    monkeypatch.setattr(consumer_group, "QUEUE_STEPS_MAX", 4)
    state = State()
    state.add(10)
    state.do("XGROUP CREATE a g 0|XREADGROUP GROUP g x STREAMS a >")
    assert not state.members()["t"]
    claim, queued = "XREADGROUP GROUP g y CLAIM 10 STREAMS a >", []
    for _ in range(3):
        assert state.do(claim) is None
        queued.append(state.members()["t"])
    assert queued == [4, 7, 10]
    state.now_ms += 9
    assert state.do(f"XTRIM a MAXLEN 1|{claim}") is None
    assert state.members()["t"] == 10
    state.now_ms += 1
    found = [[b"1000000-9", [b"f", b"v"], 10, 1]]
    assert [state.do(claim) for _ in range(3)] == [None, None, {b"a": found}]
    assert (state.members()["t"], state.do("XPENDING a g")[0]) == (1, 10)


def test_iids_expire_by_the_clock_of_entries() -> None:
    """To the millisecond, and the stream keeps the cluster's settings of its first message."""
    state = State(stream_idmp_duration=2)
    first = state.do("XADD a IDMP q 1 * f v|XADD a IDMP p 1 * f v")
    state.ctx.keyspace.settings = EntrySettings()
    state.now_ms += 1999
    assert state.do("XADD a IDMP p 2 * f v|XADD a IDMP p 1 * f v") == first
    assert state.info("pids-tracked", "iids-tracked", "length") == [2, 3, 3]
    state.now_ms += 1
    assert state.info("pids-tracked", "iids-tracked") == [1, 1]
    assert state.do("XADD a IDMP p 1 * f v") == b"1002000-0"
    assert state.info("pids-tracked", "iids-tracked", "iids-added", "iids-duplicates") == [1, 2, 4, 1]


def test_producers_that_never_return_are_forgotten() -> None:
    """Each message of another deletes a bounded number of them."""
    state = State()
    state.do("|".join(f"XADD a MAXLEN 0 IDMP p{n} 1 * f v" for n in range(2 * PURGED_IIDS_MAX)))
    state.now_ms += 100_000
    sizes = []
    for number in range(2):
        state.do(f"XADD a MAXLEN 0 IDMP p{2 * PURGED_IIDS_MAX - 1} {1 + number} * f v")
        sizes.append(state.members()["i"])
    assert sizes == [1 + 5 * PURGED_IIDS_MAX, 1 + 2 + 3 * 2]


def test_damaged_payload_of_redis_8_8_is_refused_or_usable() -> None:
    """Each byte is changed, and the payload is cut at each."""
    state = State()
    state.do(
        "XADD a IDMP p 1 * f v|XADD a IDMP p 2 * f v|XGROUP CREATE a g 0|XREADGROUP GROUP g x STREAMS a >"
    )
    contents = state.do("XNACK a g FAIL IDS 1 1000000-1|DUMP a")[:-FOOTER_BYTES]
    uses = requests_of(
        "XADD b IDMP p 3 * f v|XREADGROUP GROUP g y CLAIM 0 STREAMS b >|XINFO STREAM b FULL|DUMP b|DEL b"
    )
    outcomes: Counter[str] = Counter()
    for at in range(1, len(contents)):
        changed = (contents[:at] + bytes((byte,)) + contents[at + 1 :] for byte in (0, 0x32, 0x81))
        for damaged in (contents[:at], *changed):
            outcomes[str(state.send([[b"RESTORE", b"b", b"0", add_footer(damaged)], *uses])[0])] += 1
    assert outcomes.keys() == {"b'OK'", "ERR Bad data format"}


@pytest.mark.parametrize(
    "script",
    [
        "XCFGSET a IDMP-MAXSIZE 1000|" + "|".join(f"XADD a IDMP NAME {iid} * f v" for iid in range(300)),
        "XADD a * f v|" * 300 + "XGROUP CREATE a g 0|XREADGROUP GROUP g NAME STREAMS a >",
    ],
    ids=["producer", "consumer"],
)
def test_small_payload_is_refused_if_the_copies_of_a_long_name_would_be_too_large(script: str) -> None:
    """The payload has the name once; the stream would store it with each iid or pending entry."""
    state = State()
    contents = state.do(f"XADD a * f v|{script}|DUMP a")[:-FOOTER_BYTES]
    for size, reply in (
        (1000, "b'OK'"),
        (1_000_000, "ERR A payload is limited to 536870912 bytes once it is unpacked"),
    ):
        renamed = add_footer(contents.replace(encode_string(b"NAME"), encode_string(b"n" * size)))
        assert str(state.send([[b"RESTORE", b"b", b"0", renamed, b"REPLACE"]])[0]) == reply


@pytest.mark.parametrize("version", [UNIX_STREAM_TIMES - 1, UNIX_STREAM_TIMES])
def test_times_of_consumers_survive_a_move_to_a_clock_with_another_offset(version: int) -> None:
    source, target = context(), context()
    source.semantics = target.semantics = version
    source.clock_offset_ms, target.clock_offset_ms = 500, -700
    for line in (b"XADD x 1 f v", b"XGROUP CREATE x g 0", b"XREADGROUP GROUP g c STREAMS x >"):
        execute_one(source, line.split())
    dumped = execute_one(source, [b"DUMP", b"x"]).partition(b"\r\n")[2][:-2]
    assert execute_one(target, [b"RESTORE", b"x", b"0", dumped]) == b"+OK\r\n"
    wanted, found = (execute_one(each, b"XINFO STREAM x FULL".split()) for each in (source, target))
    assert (found == wanted) == (version == UNIX_STREAM_TIMES)


@pytest.mark.parametrize("version", [EXACT_STREAM_PARTS - 1, EXACT_STREAM_PARTS])
def test_a_part_resets_the_highest_deleted_id(version: int) -> None:
    ctx = context()
    ctx.semantics = version
    for line in (b"XADD x 1 f v", b"XADD x 2 f v", b"XDEL x 2"):
        execute_one(ctx, line.split())
    part = add_footer(stream_payload.encode(21, [], stream_payload.StreamMetadata(0, pack(2, 0))))
    assert execute_one(ctx, [b"RESTORE", b"x", b"0", part, b"REPLACE", PART]) == b"+OK\r\n"
    is_reset = b"max-deleted-entry-id\r\n$3\r\n0-0" in execute_one(ctx, b"XINFO STREAM x".split())
    assert is_reset == (version == EXACT_STREAM_PARTS)
